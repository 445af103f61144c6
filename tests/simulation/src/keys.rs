//! The key/value workload: puts, compare-and-sets, two-key transactions, and writes guarded by a current or outdated
//! token. Each change has a request id. It is retried with that id if the response is lost, and sometimes even if it is
//! not.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::backend::Backend;
use pkgctl::engine::Rejected;
use pkgctl::engine::kv::{Change, Compare, Condition, Guard, Key, RequestId, Test, Txn};
use pkgctl::engine::model::command::{Command, Reply};
use pkgctl::engine::{LogIndex, State, Token};
use pkgctl::package::PackageName;

use crate::check::keys::{History, Response};
use crate::members::{any_agent, read_linearizable, read_stale};
use crate::plant::Plant;
use crate::world::{World, now, sleep};

/// The number of keys, kept small to cause contention.
pub const KEYS: usize = 3;
/// The timeout of one attempt. The request can still take effect later.
const ATTEMPT: Duration = Duration::from_secs(2);
/// The maximum number of attempts per request while faults are injected.
const ATTEMPTS: usize = 4;
/// The time allowed for resolving open requests after the faults have ended.
const SETTLED_WITHIN: Duration = Duration::from_secs(45);

pub fn key(number: usize) -> Key {
    Key::new(&format!("k{number}")).expect("it is a key")
}

/// Sends random requests until the given time.
pub async fn work(world: Arc<World>, history: Arc<History>, packages: usize, until: u64) {
    let mut tokens = Vec::new();
    while now() < until {
        sleep(world.pause(10_000, 250_000)).await;
        if world.chance().chance(300) {
            read(&world, &history).await;
            continue;
        }
        let txn = drawn(&world, &history, packages, &mut tokens);
        let id = history.begin(txn.clone(), now());
        for _ in 0..ATTEMPTS {
            let response = ask(&world, &txn).await;
            let known = response.is_some();
            if let Some(response) = response {
                history.answer(id, response, now());
            }
            if known && !world.chance().chance(200) {
                break;
            }
            sleep(world.pause(1_000, 200_000)).await;
        }
    }
}

/// A linearizable read of one key.
async fn read(world: &Arc<World>, history: &History) {
    let number = world.chance().index(KEYS);
    let begun = now();
    if let Some(seen) = read_linearizable(world, move |state| held(state, number)).await {
        history.seen(number, seen, begun, now());
    }
}

/// A key's revision and value, or zeroes if the key does not exist.
fn held(state: &State, number: usize) -> (u64, u64) {
    let item = state.kv.get(&key(number));
    let value = item.and_then(|item| item.value.text()?.parse().ok()).unwrap_or_default();
    (item.map_or(0, |item| item.revision.0), value)
}

/// Reads the revision and value of every key.
pub async fn all(world: &Arc<World>) -> Vec<(u64, u64)> {
    loop {
        match read_linearizable(world, |state| (0..KEYS).map(|number| held(state, number)).collect()).await {
            Some(all) => return all,
            None => sleep(Duration::from_millis(100)).await,
        }
    }
}

fn drawn(world: &World, history: &History, packages: usize, tokens: &mut Vec<Guard>) -> Txn {
    let (kind, number, package, request) = {
        let mut chance = world.chance();
        let request = RequestId(u128::from(chance.next()) << 64 | u128::from(chance.next()));
        (chance.below(4), chance.index(KEYS), chance.index(packages), request)
    };
    let value = history.next_value();
    let put = |number: usize| Change::Put { key: key(number), value: value.to_string().into() };
    let plain = Txn { then: vec![put(number)], request: Some(request), ..Txn::default() };
    match kind {
        0 => plain,
        1 => Txn { when: unmoved(world, number), ..plain },
        2 => Txn { when: unmoved(world, number), then: vec![put(number), put((number + 1) % KEYS)], ..plain },
        _ => Txn { guard: guard(world, package, tokens), ..plain },
    }
}

/// A condition that the key still has the revision that a random node shows.
fn unmoved(world: &World, number: usize) -> Vec<Condition> {
    let revision = read_stale(world, |state| held(state, number).0).unwrap_or_default();
    vec![Condition { key: key(number), test: Test::Revision(Compare::Equal, LogIndex(revision)) }]
}

/// The current token of a package according to a random node, or a token seen earlier.
fn guard(world: &World, package: usize, seen: &mut Vec<Guard>) -> Option<Guard> {
    let package = PackageName::new(format!("p{}", package + 1)).ok()?;
    let current = read_stale(world, |state| Some(state.packages.get(&package)?.owner.as_ref()?.token)).flatten();
    seen.extend(current.map(|token: Token| Guard { package, token }));
    let mut chance = world.chance();
    let at = if chance.chance(500) { seen.len().checked_sub(1) } else { Some(chance.index(seen.len())) };
    at.and_then(|at| seen.get(at)).cloned()
}

/// Submits a transaction once. None if the outcome is unknown.
async fn ask(world: &Arc<World>, txn: &Txn) -> Option<Response> {
    let mut txn = txn.clone();
    if world.has(Plant::Nameless) {
        txn.request = None;
    }
    if world.has(Plant::Unguarded) {
        txn.guard = None;
    }
    let life = any_agent(world)?;
    let agent = life.agent()?;
    let done = life.ask(ATTEMPT, async move { agent.submit(Command::Kv(txn), "keys".to_owned()).await }).await;
    match done?.ok()?.1 {
        Reply::Kv(outcome) => Some(Response::CarriedOut(outcome)),
        Reply::Rejected(Rejected::TokenMoved { .. }) => Some(Response::Refused),
        other => {
            world.broken(format!("a change of keys was answered {other:?}"));
            None
        }
    }
}

/// Retries every open request until its outcome is known. Fails after `SETTLED_WITHIN`.
pub async fn settle(world: &Arc<World>, history: &History) -> Result<(), String> {
    let until = now() + SETTLED_WITHIN.as_nanos() as u64;
    for (id, txn) in history.open() {
        loop {
            if let Some(response) = ask(world, &txn).await {
                history.answer(id, response, now());
                break;
            }
            if now() > until {
                return Err(format!("I4 does not hold: a change of keys is not answered after {SETTLED_WITHIN:?}"));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}
