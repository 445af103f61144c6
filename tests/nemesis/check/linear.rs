//! Check 3: each register's history is linearizable, and no acknowledged write is lost.
//!
//! Values are unique and every write names the value that it replaced, so the writes that took effect form a chain with
//! a known order. A write precedes the reads of its value. The history is linearizable exactly if no operation ended
//! before the start of one that precedes it in this order. This is decided in O(n log n), for histories of any length
//! and with open operations (those with an unknown outcome) at any time.
//!
//! As a cross-check, `stateright`'s tester searches all orders. The history is split at moments when no operation is in
//! progress and the value is therefore known, and each piece that is small enough is searched.
//!
//! Splitting the history into windows is sound too. Each window ends with a read after all responses have arrived. An
//! open write that has not been observed can take effect later only if the value that it replaces is still current.
//! Exactly those writes are carried into the next window.

use std::collections::BTreeMap;

use pkgctl::lab::Moment;
use stateright::semantics::register::{Register, RegisterOp, RegisterRet};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester};

use crate::history::{Op, OpKind, Outcome, Value};

/// The largest piece for the exhaustive search, which can take exponential time on an incorrect history.
const SEARCH_MAX: usize = 24;

/// The result for a linearizable window.
#[derive(Debug, Default)]
pub struct Linear {
    /// Open writes that may yet take effect.
    pub carried: Vec<Op>,
    /// The number of operations that the search also checked. `unsearched` counts those in pieces that were too large.
    pub searched: usize,
    pub unsearched: usize,
}

/// An operation that took effect. `place` is the index in the chain of the value that it read or wrote.
struct Placed<'a> {
    op: &'a Op,
    place: usize,
    writes: bool,
    /// The latest moment at which it can have taken effect.
    by: Moment,
}

/// Judges the operations on one register that began in a window, or were carried into it. `first` is the value at its
/// beginning, `last` the value at its end.
pub fn check(first: Value, ops: &[Op], last: Value) -> Result<Linear, String> {
    let chain = chain(first, ops, last)?;
    let places: BTreeMap<Value, usize> = chain.iter().enumerate().map(|(place, value)| (*value, place)).collect();
    let mut placed = place(ops, &places)?;
    if chain.last() != Some(&last) {
        return Err(format!(
            "a write is lost: the last value is {last}, although the values went on from it: {chain:?}"
        ));
    }
    in_order(&placed)?;
    refusals_have_a_reason(ops, &placed, &places)?;
    bound_open_writes(&mut placed);
    let (searched, unsearched) = search(first, &placed, &chain)?;
    let may_come = |op: &&Op| {
        op.write()
            .is_some_and(|(from, to, outcome)| outcome == Outcome::Open && from == last && !places.contains_key(&to))
    };
    Ok(Linear { carried: ops.iter().filter(may_come).cloned().collect(), searched, unsearched })
}

/// The values in the order in which they replaced one another.
fn chain(first: Value, ops: &[Op], last: Value) -> Result<Vec<Value>, String> {
    let seen = |value: Value| {
        let by = |op: &Op| match op.what {
            OpKind::Read(read) => read == value,
            OpKind::Write { from, .. } => from == value,
        };
        value == last || ops.iter().any(by)
    };
    let mut next: BTreeMap<Value, &Op> = BTreeMap::new();
    for op in ops {
        let Some((from, to, outcome)) = op.write() else { continue };
        let effective = match outcome {
            Outcome::Done => true,
            Outcome::Open => seen(to),
            Outcome::Refused | Outcome::NotTaken => {
                if seen(to) {
                    return Err(format!("a write that was refused took effect: {op:?}"));
                }
                false
            }
        };
        if effective && let Some(other) = next.insert(from, op) {
            return Err(format!("a write is lost: two replaced the same value: {other:?} and {op:?}"));
        }
    }
    let mut values = vec![first];
    while let Some(op) = values.last().and_then(|value| next.remove(value)) {
        values.extend(op.write().map(|(_, to, _)| to));
    }
    match next.into_values().next() {
        None => Ok(values),
        Some(op) => {
            Err(format!("a write replaced a value that was never there (or is lost): {op:?}, values {values:?}"))
        }
    }
}

fn place<'a>(ops: &'a [Op], places: &BTreeMap<Value, usize>) -> Result<Vec<Placed<'a>>, String> {
    let mut placed = Vec::new();
    for op in ops {
        let (value, writes) = match op.what {
            OpKind::Read(value) => (value, false),
            OpKind::Write { to, outcome: Outcome::Done | Outcome::Open, .. } => (to, true),
            OpKind::Write { outcome: Outcome::Refused | Outcome::NotTaken, .. } => continue,
        };
        let by = op.returned.unwrap_or(Moment(u64::MAX));
        match places.get(&value) {
            Some(place) => placed.push(Placed { op, place: *place, writes, by }),
            None if writes => {}
            None => return Err(format!("a value was read that nobody wrote, or that was lost: {op:?}")),
        }
    }
    Ok(placed)
}

/// No operation ended before another began that comes earlier in the order.
fn in_order(placed: &[Placed]) -> Result<(), String> {
    let mut by_beginning: Vec<&Placed> = placed.iter().collect();
    by_beginning.sort_by_key(|p| p.op.invoked);
    let mut by_end: Vec<&Placed> = placed.iter().collect();
    by_end.sort_by_key(|p| p.by);
    let mut ended = by_end.into_iter().peekable();
    let mut furthest: Option<&Placed> = None;
    for later in by_beginning {
        while let Some(earlier) = ended.next_if(|earlier| earlier.by < later.op.invoked) {
            if furthest.is_none_or(|f| f.place < earlier.place) {
                furthest = Some(earlier);
            }
        }
        let stale = |earlier: &&Placed| earlier.place > later.place || (later.writes && earlier.place == later.place);
        if let Some(earlier) = furthest.filter(stale) {
            return Err(format!("not linearizable (stale): {:?} had ended before {:?} began", earlier.op, later.op));
        }
    }
    Ok(())
}

/// If a write was refused for an outdated revision, the write that replaced that revision must have begun before the
/// response.
fn refusals_have_a_reason(ops: &[Op], placed: &[Placed], places: &BTreeMap<Value, usize>) -> Result<(), String> {
    for op in ops {
        let Some((from, _, Outcome::Refused)) = op.write() else { continue };
        let Some(place) = places.get(&from) else {
            return Err(format!("a write was refused over a value that was never there: {op:?}"));
        };
        let replaced = |p: &Placed| {
            p.writes && p.place == place + 1 && op.returned.is_some_and(|returned| p.op.invoked <= returned)
        };
        if !placed.iter().any(replaced) {
            return Err(format!("a write was refused although nobody had replaced what it found: {op:?}"));
        }
    }
    Ok(())
}

/// Bounds each open write by the end of the first operation that observed its effect.
fn bound_open_writes(placed: &mut [Placed]) {
    let seen = |write: &Placed| {
        let after = |p: &&Placed| p.place > write.place || (p.place == write.place && !p.writes);
        placed.iter().filter(after).map(|p| p.by).min()
    };
    let ends: Vec<_> = placed.iter().map(|p| if p.op.returned.is_none() { seen(p) } else { None }).collect();
    for (open, end) in placed.iter_mut().zip(ends) {
        open.by = open.by.min(end.unwrap_or(open.by));
    }
}

/// Runs the exhaustive search on each piece between two moments when no operation is in progress.
fn search(first: Value, placed: &[Placed], chain: &[Value]) -> Result<(usize, usize), String> {
    let mut ops: Vec<&Placed> = placed.iter().collect();
    ops.sort_by_key(|p| p.op.invoked);
    let (mut searched, mut unsearched, mut value, mut from) = (0, 0, first, 0);
    let mut busy_until = Moment(0);
    for at in 0..=ops.len() {
        let quiet = ops.get(at).is_none_or(|next| next.op.invoked > busy_until);
        if quiet && at > from {
            let piece = &ops[from..at];
            if piece.len() > SEARCH_MAX {
                unsearched += piece.len();
            } else if tested(value, piece, chain) {
                searched += piece.len();
            } else {
                let piece: Vec<&Op> = piece.iter().map(|p| p.op).collect();
                return Err(format!("not linearizable, by the search: from {value}, {piece:?}"));
            }
            value = piece.iter().filter(|p| p.writes).map(|p| p.place).max().map_or(value, |place| chain[place]);
            from = at;
        }
        if let Some(next) = ops.get(at) {
            busy_until = busy_until.max(next.by);
        }
    }
    Ok((searched, unsearched))
}

fn tested(first: Value, piece: &[&Placed], chain: &[Value]) -> bool {
    // Each operation gets its own thread ID, because a client continues after an open write.
    let mut edges: Vec<(Moment, bool, usize)> = Vec::new();
    for (thread, p) in piece.iter().enumerate() {
        edges.push((p.op.invoked, false, thread));
        // Starts sort before ends, so operations that meet at the same moment are concurrent.
        edges.push((p.by.max(p.op.invoked), true, thread));
    }
    edges.sort_unstable();
    let mut tester = LinearizabilityTester::new(Register(first));
    for (_, ends, thread) in edges {
        let p = piece[thread];
        let told = match (ends, p.writes) {
            (false, true) => tester.on_invoke(thread, RegisterOp::Write(chain[p.place])),
            (false, false) => tester.on_invoke(thread, RegisterOp::Read),
            (true, true) => tester.on_return(thread, RegisterRet::WriteOk),
            (true, false) => tester.on_return(thread, RegisterRet::ReadOk(chain[p.place])),
        };
        if told.is_err() {
            return false;
        }
    }
    tester.is_consistent()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(client: usize, from: u64, to: u64, what: OpKind) -> Op {
        let returned = (to > 0).then_some(Moment(to));
        Op { client, node: "n1", register: "r", invoked: Moment(from), returned, what }
    }

    fn read(from: u64, to: u64, value: Value) -> Op {
        op(1, from, to, OpKind::Read(value))
    }

    fn write(from: u64, to: u64, old: Value, new: Value, outcome: Outcome) -> Op {
        op(2, from, to, OpKind::Write { from: old, to: new, outcome })
    }

    fn refused(ops: &[Op], last: Value, because: &str) {
        let why = check(0, ops, last).expect_err(because);
        assert!(why.contains(because), "{why}");
    }

    #[test]
    fn a_history_that_is_in_order_passes_and_the_search_agrees() {
        let ops = [
            read(1, 2, 0),
            write(3, 9, 0, 1, Outcome::Done),
            read(4, 5, 0),
            read(6, 7, 1),
            write(10, 0, 1, 2, Outcome::Open),
            read(11, 12, 1),
            write(13, 14, 1, 3, Outcome::Refused),
            read(15, 16, 2),
        ];
        let linear = check(0, &ops, 2).unwrap();
        assert_eq!((linear.carried.len(), linear.searched, linear.unsearched), (0, 7, 0));
    }

    #[test]
    fn a_stale_read_is_caught() {
        refused(&[write(1, 2, 0, 1, Outcome::Done), read(3, 4, 0)], 1, "stale");
        refused(&[write(1, 9, 0, 1, Outcome::Done), read(2, 3, 1), read(4, 5, 0)], 1, "stale");
        // Also after an open write that another read has observed.
        refused(&[write(1, 0, 0, 1, Outcome::Open), read(2, 3, 1), read(4, 5, 0)], 1, "stale");
    }

    #[test]
    fn the_search_by_itself_catches_a_stale_read_too() {
        let ops = [write(1, 2, 0, 1, Outcome::Done), read(3, 4, 0)];
        let stale = [
            Placed { op: &ops[0], place: 1, writes: true, by: Moment(2) },
            Placed { op: &ops[1], place: 0, writes: false, by: Moment(4) },
        ];
        assert!(!tested(0, &[&stale[0], &stale[1]], &[0, 1]));
        assert!(tested(0, &[&stale[1], &stale[0]][..1], &[0, 1]));
    }

    #[test]
    fn a_lost_write_is_caught() {
        refused(&[write(1, 2, 0, 1, Outcome::Done)], 0, "lost");
        refused(&[write(1, 2, 0, 1, Outcome::Done), write(3, 4, 0, 2, Outcome::Done)], 2, "lost");
        refused(&[write(1, 2, 0, 1, Outcome::Done), write(3, 4, 1, 2, Outcome::Done)], 1, "lost");
        refused(&[write(1, 2, 7, 8, Outcome::Done)], 0, "never there");
    }

    #[test]
    fn an_applied_or_unjustified_refusal_is_caught() {
        refused(&[write(1, 2, 0, 1, Outcome::NotTaken), read(3, 4, 1)], 1, "refused took effect");
        refused(&[write(1, 2, 0, 1, Outcome::Refused)], 0, "nobody had replaced");
    }

    #[test]
    fn a_value_from_nowhere_is_caught() {
        refused(&[read(1, 2, 5)], 0, "nobody wrote");
    }

    #[test]
    fn an_open_write_is_carried_over_only_while_its_old_value_is_current() {
        let open = write(1, 0, 0, 1, Outcome::Open);
        assert_eq!(check(0, std::slice::from_ref(&open), 0).unwrap().carried.len(), 1);
        let overtaken = [open.clone(), write(2, 3, 0, 2, Outcome::Done)];
        assert_eq!(check(0, &overtaken, 2).unwrap().carried.len(), 0);
        assert_eq!(check(0, &[open, read(2, 3, 1)], 1).unwrap().carried.len(), 0);
    }
}
