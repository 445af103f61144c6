//! Checks the key/value store: responses are linearizable, each request id is executed once, no acknowledged write is
//! lost, and no write succeeds under an outdated token (I2).
//!
//! At the end of a run, each request is retried until its outcome is known. An outcome gives the write's revision and
//! the revision that it replaced, so the writes of a key must form one unbroken chain to its final value. An unreported
//! revision reveals a duplicate or spurious write, and a write without a successor was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pkgctl::engine::kv::{Change, Changed, Guard, Outcome, Txn};
use pkgctl::engine::{LogIndex, Token};
use pkgctl::package::PackageName;

use super::linear::{Answer, Request, check_one};
use crate::keys::{KEYS, key};

/// The tokens under which each package has been active.
pub type Tokens = BTreeMap<PackageName, BTreeSet<Token>>;

/// A definite response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The transaction was evaluated.
    CarriedOut(Outcome),
    /// The transaction's token is not the current owner's.
    Refused,
}

#[derive(Clone, Debug)]
struct Submitted {
    txn: Txn,
    value: u64,
    invoked: u64,
    response: Option<(u64, Response)>,
}

#[derive(Default)]
struct Inner {
    values: u64,
    asked: Vec<Submitted>,
    reads: Vec<Request>,
    broken: Option<String>,
}

/// All key/value requests of a run.
#[derive(Default)]
pub struct History(Mutex<Inner>);

impl History {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A value that was never written before.
    pub fn next_value(&self) -> u64 {
        let mut inner = self.lock();
        inner.values += 1;
        inner.values
    }

    /// Records the start of a transaction and returns its id.
    pub fn begin(&self, txn: Txn, at: u64) -> usize {
        let mut inner = self.lock();
        let value = put_by(&txn).unwrap_or_default();
        inner.asked.push(Submitted { txn, value, invoked: at, response: None });
        inner.asked.len() - 1
    }

    /// Records a response. A retry must get the same response as the first attempt.
    pub fn answer(&self, id: usize, response: Response, at: u64) {
        let mut inner = self.lock();
        let asked = &mut inner.asked[id];
        match &asked.response {
            None => asked.response = Some((at, response)),
            Some((_, first)) if *first == response || (changed_nothing(first) && changed_nothing(&response)) => {}
            Some((_, first)) => {
                let what = format!("a request was told {first:?}, and when it was repeated {response:?}");
                inner.broken.get_or_insert(what);
            }
        }
    }

    /// Records the result of a read.
    pub fn seen(&self, number: usize, (revision, value): (u64, u64), invoked: u64, at: u64) {
        let answered = Some((at, Answer::Seen { revision, value }));
        self.lock().reads.push(Request { register: number, write: None, invoked, answered });
    }

    /// Requests whose outcome is not known.
    pub fn open(&self) -> Vec<(usize, Txn)> {
        let inner = self.lock();
        let open = inner.asked.iter().enumerate().filter(|(_, asked)| asked.response.is_none());
        open.map(|(id, asked)| (id, asked.txn.clone())).collect()
    }

    /// The number of requests with a definite response.
    pub fn answered(&self) -> usize {
        let inner = self.lock();
        inner.reads.len() + inner.asked.iter().filter(|asked| asked.response.is_some()).count()
    }

    /// Checks the history once every outcome is known, and returns the first violation. `last` has each key's final
    /// revision and value.
    pub fn check(&self, last: &[(u64, u64)], tokens: &Tokens, now: u64) -> Result<(), String> {
        let inner = self.lock();
        if let Some(broken) = &inner.broken {
            return Err(broken.clone());
        }
        for (number, (revision, value)) in last.iter().enumerate().take(KEYS) {
            let mut of_key = requests(&inner, number);
            let end = Answer::Seen { revision: *revision, value: *value };
            of_key.push(Request { register: number, write: None, invoked: now, answered: Some((now, end)) });
            one_chain(&of_key, *revision)
                .and_then(|()| check_one(&of_key))
                .map_err(|what| format!("k{number}: {what}"))?;
        }
        inner.asked.iter().try_for_each(|asked| under_its_token(asked, tokens))
    }
}

/// Whether the transaction's condition failed. The store does not deduplicate such requests, because they changed
/// nothing. Revisions never recur, so a retry cannot succeed either.
fn changed_nothing(response: &Response) -> bool {
    matches!(response, Response::CarriedOut(Outcome { unmet: Some(_), .. }))
}

fn put_by(txn: &Txn) -> Option<u64> {
    txn.then.iter().find_map(|change| match change {
        Change::Put { value, .. } => value.text()?.parse().ok(),
        Change::Delete { .. } | Change::DeleteRange { .. } => None,
    })
}

/// Converts the requests for one key into register operations.
fn requests(inner: &Inner, number: usize) -> Vec<Request> {
    let mut all: Vec<Request> = inner.reads.iter().filter(|read| read.register == number).cloned().collect();
    for asked in &inner.asked {
        let Some((at, Response::CarriedOut(outcome))) = &asked.response else { continue };
        let request = |replaces: u64, answer| Request {
            register: number,
            write: Some((asked.value, replaces)),
            invoked: asked.invoked,
            answered: Some((*at, answer)),
        };
        let revision = |of: Option<LogIndex>| of.map_or(0, |index| index.0);
        if let Some(unmet) = &outcome.unmet {
            let current = revision(unmet.found.as_ref().map(|kept| kept.revision));
            all.extend((unmet.key == key(number)).then(|| request(0, Answer::Moved { current })));
            continue;
        }
        for (change, changed) in asked.txn.then.iter().zip(&outcome.changed) {
            if let (Change::Put { key: of, .. }, Changed::Put { replaced }) = (change, changed)
                && *of == key(number)
            {
                all.push(request(revision(*replaced), Answer::Written { revision: outcome.revision.0 }));
            }
        }
    }
    all
}

/// Checks that each write replaces the previous one, that the last one is the final value, and that no other revision
/// was observed.
fn one_chain(requests: &[Request], last: u64) -> Result<(), String> {
    let mut writes = BTreeMap::new();
    for request in requests {
        let (Some((value, replaces)), Some((_, Answer::Written { revision }))) = (request.write, request.answered)
        else {
            continue;
        };
        if let Some((other, _)) = writes.insert(revision, (value, replaces)) {
            return Err(format!("values {other} and {value} were both written by entry {revision}"));
        }
    }
    let mut before = 0;
    for (revision, (value, replaces)) in &writes {
        if *replaces != before {
            return Err(format!(
                "value {value} of entry {revision} replaced entry {replaces}, and the last one that anybody was told of is \
                 {before}"
            ));
        }
        before = *revision;
    }
    let seen = requests.iter().filter_map(|request| match request.answered?.1 {
        Answer::Seen { revision, .. } | Answer::Moved { current: revision } => Some(revision),
        Answer::Written { .. } | Answer::Unknown => None,
    });
    let unknown = seen.filter(|revision| *revision != 0).find(|revision| !writes.contains_key(revision));
    match unknown {
        Some(revision) => Err(format!("entry {revision} was seen, and nobody was told that it wrote anything")),
        None if before != last => Err(format!("entry {before} wrote it last, and it holds what {last} wrote")),
        None => Ok(()),
    }
}

/// Checks that no newer token was issued before a guarded write. Tokens are log indexes, so they are comparable with
/// revisions.
fn under_its_token(asked: &Submitted, tokens: &Tokens) -> Result<(), String> {
    let (Some(Guard { package, token }), Some((_, Response::CarriedOut(outcome)))) =
        (&asked.txn.guard, &asked.response)
    else {
        return Ok(());
    };
    let later = tokens.get(package).and_then(|all| all.range(Token(token.0 + 1)..=Token(outcome.revision.0)).next());
    later.map_or(Ok(()), |later| {
        Err(format!(
            "I2 does not hold: entry {} wrote value {} under token {token} of {package}, after token {later} was given",
            outcome.revision, asked.value
        ))
    })
}
