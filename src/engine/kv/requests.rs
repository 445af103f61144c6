//! The outcomes of recent requests, so that a client that missed a reply can retry safely.

use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use super::{Changed, Outcome, RequestId, Txn};
use crate::engine::base::codec;

/// Maximum number of remembered requests. One that is repeated after this many others is executed again.
pub(crate) const REQUESTS_MAX: usize = 65_536;
/// Memory limit for remembered requests. Fewer are kept if their outcomes are large.
pub const REQUESTS_MAX_BYTES: u64 = 32 << 20;
/// The fixed overhead counted per request, as measured by `tests/kv_memory.rs`.
const REQUEST_COST_BYTES: u64 = 320;

/// The outcomes of the most recent requests that had an id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub(crate) struct Requests {
    outcomes: OrdMap<RequestId, Remembered>,
    oldest_first: Vector<RequestId>,
    #[serde(skip)]
    bytes: u64,
}

/// The form of [`Requests`] in a snapshot.
#[derive(Deserialize)]
struct Stored {
    outcomes: OrdMap<RequestId, Remembered>,
    oldest_first: Vector<RequestId>,
}

/// A request's outcome and fingerprint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Remembered {
    #[serde(flatten)]
    outcome: Outcome,
    /// `None` if an older version stored the outcome; the id alone then identifies the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    of: Option<Fingerprint>,
}

/// Detects accidental reuse of a request id. It does not resist deliberate collisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Fingerprint {
    crc: u32,
    bytes: u64,
}

impl Fingerprint {
    /// Covers the whole transaction except its id, and is independent of the node and route that received it.
    fn of(txn: &Txn) -> Self {
        let Txn { when, then, otherwise, guard, request: _ } = txn;
        let encoded = codec::encode(&(when, then, otherwise, guard));
        Self { crc: crc32fast::hash(&encoded), bytes: encoded.len() as u64 }
    }
}

/// The request id was already used for a different transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameTaken(pub RequestId);

impl From<Stored> for Requests {
    fn from(Stored { outcomes, oldest_first }: Stored) -> Self {
        let bytes = outcomes.values().map(|remembered| cost(&remembered.outcome)).sum();
        Self { outcomes, oldest_first, bytes }
    }
}

impl Requests {
    /// The request's outcome, if it was already executed.
    ///
    /// # Errors
    /// [`NameTaken`] if a different transaction used the same id.
    pub fn outcome(&self, request: RequestId, txn: &Txn) -> Result<Option<&Outcome>, NameTaken> {
        let Some(remembered) = self.outcomes.get(&request) else { return Ok(None) };
        if remembered.of.is_some_and(|of| of != Fingerprint::of(txn)) {
            return Err(NameTaken(request));
        }
        Ok(Some(&remembered.outcome))
    }

    pub(crate) fn len(&self) -> usize {
        self.oldest_first.len()
    }

    /// Stores an outcome and evicts the oldest ones beyond the limits. The newest is always kept.
    pub(crate) fn remember(&mut self, request: RequestId, txn: &Txn, outcome: Outcome) {
        self.bytes += cost(&outcome);
        match self.outcomes.insert(request, Remembered { outcome, of: Some(Fingerprint::of(txn)) }) {
            Some(before) => self.bytes -= cost(&before.outcome),
            None => self.oldest_first.push_back(request),
        }
        while self.oldest_first.len() > REQUESTS_MAX || (self.bytes > REQUESTS_MAX_BYTES && self.len() > 1) {
            let Some(oldest) = self.oldest_first.pop_front() else { return };
            self.bytes -= self.outcomes.remove(&oldest).map_or(0, |before| cost(&before.outcome));
        }
    }
}

/// The memory charged for an outcome. A found value counts in full, because the tree shares it only until it is
/// overwritten.
fn cost(outcome: &Outcome) -> u64 {
    let found = outcome
        .unmet
        .as_ref()
        .map_or(0, |unmet| unmet.key.as_str().len() + unmet.found.as_ref().map_or(0, |kept| kept.value.bytes().len()));
    REQUEST_COST_BYTES + (found + size_of::<Changed>() * outcome.changed.len()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::LogIndex;
    use crate::engine::kv::{Change, Kept, Key, Unmet, VALUE_MAX_BYTES};

    fn outcome_of(n: u64) -> Outcome {
        Outcome { unmet: None, changed: vec![Changed::Deleted { keys: n }], revision: LogIndex(n) }
    }

    fn deletes(key: &str) -> Txn {
        Txn { then: vec![Change::Delete { key: Key::new(key).unwrap() }], ..Txn::default() }
    }

    #[test]
    fn stored_requests_are_compatible_with_versions_without_fingerprints() {
        #[derive(Serialize, Deserialize, PartialEq, Debug)]
        struct Older {
            outcomes: OrdMap<RequestId, Outcome>,
            oldest_first: Vector<RequestId>,
        }
        let name = RequestId(9);
        let older = Older { outcomes: OrdMap::unit(name, outcome_of(3)), oldest_first: Vector::unit(name) };
        let read: Requests = codec::decode(&codec::encode(&older)).unwrap();
        for any in ["a", "b"] {
            assert_eq!(read.outcome(name, &deletes(any)), Ok(Some(&outcome_of(3))));
        }
        let mut now = Requests::default();
        now.remember(name, &deletes("a"), outcome_of(3));
        assert_eq!(codec::decode::<Older>(&codec::encode(&now)).unwrap(), older);
        let copy: Requests = codec::decode(&codec::encode(&now)).unwrap();
        for requests in [now, copy] {
            assert_eq!(requests.outcome(name, &deletes("a")), Ok(Some(&outcome_of(3))));
            assert_eq!(requests.outcome(name, &deletes("b")), Err(NameTaken(name)));
        }
    }

    #[test]
    fn large_outcomes_are_evicted_sooner_also_after_a_snapshot() {
        let value = vec![b'x'; VALUE_MAX_BYTES];
        let found = |n: u64| Kept { value: value.as_slice().into(), revision: LogIndex(n) };
        let unmet = |n| Unmet { at: 0, key: Key::new("k").unwrap(), found: Some(found(n)) };
        let outcome = |n| Outcome { unmet: Some(unmet(n)), changed: Vec::new(), revision: LogIndex(n) };
        let mut requests = Requests::default();
        let txn = Txn::default();
        (0..300).for_each(|n| requests.remember(RequestId(n.into()), &txn, outcome(n)));
        assert_eq!(requests.len(), 255, "each counts a bit more than its 128 KiB");
        let mut copy: Requests = codec::decode(&codec::encode(&requests)).unwrap();
        assert_eq!(copy, requests);
        for both in [&mut requests, &mut copy] {
            both.remember(RequestId(7), &txn, outcome(7));
            both.remember(RequestId(299), &txn, outcome(300));
            assert_eq!((both.outcome(RequestId(45), &txn), both.len()), (Ok(None), 255));
            assert_eq!(both.outcome(RequestId(299), &txn), Ok(Some(&outcome(300))));
        }
        assert_eq!(copy, requests);
    }
}
