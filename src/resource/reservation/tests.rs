//! Explores all interleavings of acquisitions. Wherever a node pauses, the newest ownership can acquire the LUN, and a
//! preempted owner never writes again.

use std::assert_matches;
use std::collections::BTreeSet;

use super::comeback::Comeback;
use super::leave::GiveUp;
use super::memory::{MemoryLun, Nexus};
use super::take::ROUNDS_MAX;
use super::*;
use crate::engine::{ClusterId, NodeId, Token};

const CLUSTER: ClusterId = ClusterId(77);
const POLICY: Policy = Policy { abort: Abort::Yes, preempt_foreign: false };

fn key(node: u64, token: u64) -> ReservationKey {
    ReservationKey::of(CLUSTER, NodeId(node), Token(token)).unwrap()
}

/// A node with one ownership, and its progress through the protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    paths: Vec<Nexus>,
    key: ReservationKey,
    phase: Phase,
    /// The recovery of its last path, which is down during the acquisition and returns afterwards.
    recovery: Option<Comeback>,
    /// It has acquired the LUN at some point.
    has_owned: bool,
    /// A newer owner acquired the LUN while this one was frozen with the LUN mounted.
    is_overtaken: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Taking(Take),
    /// It has acquired the LUN, and may mount it and write.
    Owning,
    Refused(TakeError),
    Leaving(GiveUp),
    Gone,
}

impl Node {
    fn new(number: u8, token: u64) -> Self {
        Self::over(&[number], number, token)
    }

    fn over(paths: &[u8], number: u8, token: u64) -> Self {
        let key = key(number.into(), token);
        Self {
            paths: paths.iter().copied().map(Nexus).collect(),
            key,
            phase: Phase::Taking(Take::new(key, POLICY)),
            recovery: None,
            has_owned: false,
            is_overtaken: false,
        }
    }

    /// A node whose second path is down and blocked until it has acquired the LUN.
    fn with_a_lost_path(lun: &mut MemoryLun, number: u8, token: u64) -> Self {
        let node = Self::over(&[number, number + 100], number, token);
        lun.ports(&node.paths).bar(1).unwrap();
        lun.set_dead(node.paths[1], true);
        node
    }

    /// Performs the next step, or returns false if there is none. With `may_leave`, an owner begins its release.
    fn step(&mut self, lun: &mut MemoryLun, may_leave: bool) -> bool {
        let mut port = lun.ports(&self.paths);
        match &mut self.phase {
            Phase::Taking(take) => match take.step(&mut port) {
                StepOutcome::More => {}
                StepOutcome::Done => {
                    (self.phase, self.has_owned) = (Phase::Owning, true);
                    if let [_, lost] = self.paths[..] {
                        lun.set_dead(lost, false);
                        self.recovery = Some(Comeback::new(1, self.key));
                    }
                }
                StepOutcome::Failed(why) => self.phase = Phase::Refused(why),
            },
            Phase::Leaving(leave) => match leave.step(&mut port) {
                StepOutcome::More => {}
                StepOutcome::Done => self.phase = Phase::Gone,
                StepOutcome::Failed(fault) => panic!("{fault}"),
            },
            Phase::Owning | Phase::Refused(_) if may_leave => {
                (self.phase, self.recovery) = (Phase::Leaving(GiveUp::new(self.key)), None);
            }
            Phase::Owning | Phase::Refused(_) | Phase::Gone => return false,
        }
        true
    }

    /// Performs the next step of the path recovery, or returns false if there is none.
    fn step_recovery(&mut self, lun: &mut MemoryLun) -> bool {
        let Some(recovery) = self.recovery.as_mut().filter(|recovery| recovery.settled().is_none()) else {
            return false;
        };
        assert!(!matches!(recovery.step(&mut lun.ports(&self.paths)), StepOutcome::Failed(_)));
        true
    }

    fn writes(&self, lun: &MemoryLun) -> bool {
        self.paths.iter().any(|path| lun.may_write(*path))
    }

    /// Whether the node can write over every path that it uses.
    fn writes_on_all_paths(&self, lun: &MemoryLun) -> bool {
        self.writes(lun) && self.paths.iter().all(|path| lun.may_write(*path) || !lun.is_used(*path))
    }
}

type World = (MemoryLun, Vec<Node>);

/// Checks every state that is reachable when nodes step in any order, release gracefully or stall indefinitely.
fn explore(start: World, check: impl Fn(&World)) -> usize {
    let mut seen = BTreeSet::from([start.clone()]);
    let mut open = vec![start];
    while let Some(world) = open.pop() {
        check(&world);
        let mut next = Vec::new();
        for at in 0..world.1.len() {
            let (mut lun, mut nodes) = world.clone();
            if let Phase::Taking(_) = nodes[at].phase {
                // The storage helper is killed at this point, and the keeper undoes its work.
                let mut killed = nodes.clone();
                killed[at].phase = Phase::Leaving(GiveUp::new(killed[at].key));
                if at + 1 < killed.len() {
                    next.push((lun.clone(), killed));
                }
            }
            let (mut lun_too, mut watching) = world.clone();
            if watching[at].step_recovery(&mut lun_too) {
                next.push((lun_too.clone(), watching.clone()));
                // The recovery is killed at this point and restarted.
                watching[at].recovery = Some(Comeback::new(1, watching[at].key));
                next.push((lun_too, watching));
            }
            let had_owned = nodes[at].has_owned;
            if !nodes[at].step(&mut lun, true) {
                continue;
            }
            if nodes[at].has_owned && !had_owned {
                for old in &mut nodes[..at] {
                    old.is_overtaken |= old.phase == Phase::Owning;
                }
            }
            next.push((lun, nodes));
        }
        open.extend(next.into_iter().filter(|world| seen.insert(world.clone())));
    }
    seen.len()
}

/// The invariant for every state. The last node has the newest ownership.
fn newest_wins((lun, nodes): &World) {
    // Once a newer owner has acquired the LUN, a resumed owner's writes are rejected permanently, even after the newer
    // one releases it. A node that is still acquiring has nothing mounted, and so cannot write.
    for old in nodes.iter().filter(|old| old.is_overtaken && old.phase == Phase::Owning) {
        assert!(!old.writes(lun), "{old:?} writes beside {nodes:?}: {lun:?}");
    }
    let (newest, older) = nodes.split_last().unwrap();
    if newest.phase == Phase::Owning {
        assert!(newest.writes_on_all_paths(lun), "the owner cannot write: {lun:?}");
    }
    if newest.has_owned && newest.phase != Phase::Owning {
        return;
    }
    // Even if all other nodes stall here, the newest completes its acquisition and holds the reservation.
    let mut lun = lun.clone();
    let mut newest = newest.clone();
    while newest.step(&mut lun, false) || newest.step_recovery(&mut lun) {}
    assert_eq!(newest.phase, Phase::Owning);
    assert!(newest.paths.iter().all(|path| lun.may_write(*path)), "a path stays behind: {lun:?}");
    let held = lun.ports(&newest.paths).reservation().unwrap().expect("it is reserved");
    assert!(held.key.is_of(newest.key) && held.kind == ReservationKind::WriteExclusiveRegistrantsOnly, "{held:?}");
    // If the older nodes then resume, they terminate without gaining write access.
    for old in &mut older.to_vec() {
        let before = old.phase.clone();
        while old.step(&mut lun, false) || old.step_recovery(&mut lun) {}
        let newly_owns = old.phase == Phase::Owning && before != Phase::Owning;
        assert!(!newly_owns, "{before:?} came to act after the newest did");
        assert!(old.phase != Phase::Owning || !old.writes(&lun), "{old:?} writes");
    }
    assert!(newest.writes_on_all_paths(&lun));
}

#[test]
fn old_owner_paused_at_any_step_loses_the_lun_and_cannot_write() {
    let worlds = explore((MemoryLun::new(), vec![Node::new(1, 5), Node::new(2, 7)]), newest_wins);
    assert!(worlds > 100, "only {worlds} worlds");
}

#[test]
fn newest_of_three_owners_wins_in_every_interleaving() {
    let nodes = vec![Node::new(1, 5), Node::new(2, 7), Node::new(3, 9)];
    let worlds = explore((MemoryLun::new(), nodes), newest_wins);
    assert!(worlds > 1000, "only {worlds} worlds");
}

#[test]
fn only_the_newest_owner_writes_over_a_recovered_path() {
    let mut lun = MemoryLun::new();
    let nodes = vec![Node::with_a_lost_path(&mut lun, 1, 5), Node::with_a_lost_path(&mut lun, 2, 7)];
    let worlds = explore((lun, nodes), newest_wins);
    assert!(worlds > 1000, "only {worlds} worlds");
}

#[test]
fn recovering_path_must_be_blocked_to_keep_a_preempted_owner_out() {
    for is_barred in [true, false] {
        let mut lun = MemoryLun::new();
        let mut old = Node::with_a_lost_path(&mut lun, 1, 5);
        while old.step(&mut lun, false) {}
        // The old owner blocks the path, confirms that it holds the LUN, and stalls.
        for _ in 0..2 {
            assert!(old.step_recovery(&mut lun));
        }
        if !is_barred {
            lun.ports(&old.paths).admit(1).unwrap();
        }
        take(&mut lun.port(Nexus(2)), key(2, 7), POLICY).unwrap();
        assert!(!old.writes(&lun) && old.step_recovery(&mut lun), "it goes on, and registers");
        assert_eq!(old.writes(&lun), !is_barred);
        while old.step_recovery(&mut lun) {}
        assert!(!old.writes(&lun) && !lun.is_registered(old.paths[1]));
    }
}

#[test]
fn acquisition_uses_working_paths_and_release_unregisters_all() {
    let paths: Vec<Nexus> = (1..=8).map(Nexus).collect();
    for dead in [&paths[..0], &paths[..1], &paths[3..5], &paths[..7], &paths[1..]] {
        let mut lun = MemoryLun::new();
        let set = |lun: &mut MemoryLun, is_dead| {
            for path in dead {
                lun.set_dead(*path, is_dead);
            }
        };
        // The paths are down during the acquisition and up during the release, and then the reverse.
        for (first, then) in [(true, false), (false, true)] {
            set(&mut lun, first);
            take(&mut lun.ports(&paths), key(1, 5), POLICY).unwrap();
            assert!(paths.iter().all(|path| lun.may_write(*path) != (first && dead.contains(path))), "{lun:?}");
            set(&mut lun, then);
            give_up(&mut lun.ports(&paths), key(1, 5)).unwrap();
            assert!(!paths.iter().any(|path| lun.is_registered(*path)), "{lun:?}");
            set(&mut lun, false);
        }
    }
    let mut lun = MemoryLun::new();
    for path in &paths {
        lun.set_dead(*path, true);
    }
    let none = take(&mut lun.ports(&paths), key(1, 5), POLICY);
    assert_matches!(none, Err(TakeError::Device { .. }));
}

#[test]
fn an_owner_whose_holding_path_has_died_takes_the_lun_again() {
    let paths = [Nexus(1), Nexus(2)];
    let mut lun = MemoryLun::new();
    take(&mut lun.ports(&paths), key(1, 5), POLICY).unwrap();
    lun.set_dead(paths[0], true);
    take(&mut lun.ports(&paths), key(1, 9), POLICY).unwrap();
    assert!(lun.may_write(paths[1]) && !lun.is_registered(paths[0]));
}

#[test]
fn new_ownership_on_the_same_node_replaces_its_old_key() {
    let mut lun = MemoryLun::new();
    take(&mut lun.port(Nexus(1)), key(1, 5), POLICY).unwrap();
    take(&mut lun.port(Nexus(1)), key(1, 9), POLICY).unwrap();
    assert_eq!(lun.port(Nexus(1)).keys().unwrap(), [key(1, 9).heir()]);
    assert!(lun.may_write(Nexus(1)) && !lun.may_write(Nexus(2)));
}

#[test]
fn older_owner_withdraws_without_affecting_the_newer_one() {
    let mut lun = MemoryLun::new();
    take(&mut lun.port(Nexus(2)), key(2, 9), POLICY).unwrap();
    let why = take(&mut lun.port(Nexus(1)), key(1, 5), POLICY).unwrap_err();
    assert_eq!(why, TakeError::Newer { key: key(2, 9), token: Token(9) });
    assert!(!lun.is_registered(Nexus(1)) && lun.may_write(Nexus(2)));
    let same = take(&mut lun.port(Nexus(3)), key(3, 9), POLICY);
    assert_matches!(same, Err(TakeError::Newer { .. }), "two nodes that claim one ownership: neither steals");
}

#[test]
fn another_clusters_lun_is_not_stolen_unless_the_package_says_so() {
    let foreign_keys = [ReservationKey(0xABCD), ReservationKey::of(ClusterId(78), NodeId(1), Token(1)).unwrap()];
    for foreign_key in foreign_keys {
        let mut lun = MemoryLun::new();
        lun.occupy(Nexus(9), foreign_key, Some(ReservationKind::WriteExclusive));
        let before = lun.clone();
        let why = take(&mut lun.port(Nexus(1)), key(1, 5), POLICY).unwrap_err();
        assert_eq!(lun, before, "nothing was changed");
        let text = why.to_string();
        assert!(text.contains(&foreign_key.to_string()) && text.contains("preempt_foreign = true"), "{text}");
        let policy = Policy { preempt_foreign: true, ..POLICY };
        take(&mut lun.port(Nexus(1)), key(1, 5), policy).unwrap();
        assert!(lun.may_write(Nexus(1)) && !lun.may_write(Nexus(9)));
    }
}

#[test]
fn graceful_release_leaves_no_registrations() {
    let mut lun = MemoryLun::new();
    for (node, token) in [(1, 5), (2, 9)] {
        take(&mut lun.port(Nexus(node)), key(node.into(), token), POLICY).unwrap();
        give_up(&mut lun.port(Nexus(node)), key(node.into(), token)).unwrap();
        assert_eq!(lun, MemoryLun::new());
    }
    give_up(&mut lun.port(Nexus(2)), key(2, 9)).unwrap();
}

#[test]
fn preempted_lun_stays_reserved_after_release() {
    let mut lun = MemoryLun::new();
    take(&mut lun.port(Nexus(1)), key(1, 5), POLICY).unwrap();
    for (node, token) in [(2, 9), (3, 11)] {
        take(&mut lun.port(Nexus(node)), key(node.into(), token), POLICY).unwrap();
        give_up(&mut lun.port(Nexus(node)), key(node.into(), token)).unwrap();
        assert!(!lun.may_write(Nexus(1)), "frozen with it mounted, and thawed now");
    }
    // The first owner resumes and releases a LUN that it no longer holds, which changes nothing.
    give_up(&mut lun.port(Nexus(1)), key(1, 5)).unwrap();
    assert_eq!(lun.port(Nexus(1)).keys().unwrap(), [key(3, 11).heir()]);
    take(&mut lun.port(Nexus(1)), key(1, 12), POLICY).unwrap();
    assert!(lun.may_write(Nexus(1)) && !lun.may_write(Nexus(3)));
}

/// A device that refuses some commands.
struct Refusing<'l>(memory::Port<'l>, fn(&str) -> Option<PrFault>);

impl Refusing<'_> {
    fn or<T>(
        &mut self,
        what: &str,
        act: impl FnOnce(&mut memory::Port<'_>) -> Result<T, PrFault>,
    ) -> Result<T, PrFault> {
        self.1(what).map_or_else(|| act(&mut self.0), Err)
    }
}

impl Reservations for Refusing<'_> {
    fn paths(&self) -> usize {
        self.0.paths()
    }
    fn register(&mut self, path: usize, key: ReservationKey) -> Result<(), PrFault> {
        self.or("register", |lun| lun.register(path, key))
    }
    fn unregister(&mut self, path: usize, key: ReservationKey) -> Result<(), PrFault> {
        self.or("unregister", |lun| lun.unregister(path, key))
    }
    fn reserve(&mut self, key: ReservationKey) -> Result<(), PrFault> {
        self.or("reserve", |lun| lun.reserve(key))
    }
    fn preempt(&mut self, own: ReservationKey, victim: ReservationKey, abort: Abort) -> Result<(), PrFault> {
        self.or("preempt", |lun| lun.preempt(own, victim, abort))
    }
    fn clear(&mut self, key: ReservationKey) -> Result<(), PrFault> {
        self.or("clear", |lun| lun.clear(key))
    }
    fn keys(&mut self) -> Result<Vec<ReservationKey>, PrFault> {
        self.or("keys", |lun| lun.keys())
    }
    fn reservation(&mut self) -> Result<Option<Reservation>, PrFault> {
        self.or("reservation", |lun| lun.reservation())
    }
}

#[test]
fn device_failure_unregisters_unless_the_key_keeps_an_old_owner_out() {
    fn broken() -> PrFault {
        PrFault::Failed { what: "a command", why: "input/output error".to_owned() }
    }
    let refusals: [fn(&str) -> Option<PrFault>; 5] = [
        |what| (what == "keys").then(broken),
        |what| (what == "register").then(broken),
        |what| (what == "preempt").then(broken),
        |what| (what == "reserve").then(broken),
        |what| (what == "reservation").then(broken),
    ];
    for refuse in refusals {
        let mut lun = MemoryLun::new();
        let outcome = take(&mut Refusing(lun.port(Nexus(1)), refuse), key(1, 5), POLICY);
        assert_matches!(outcome, Err(TakeError::Device { .. }) | Ok(()));
        assert!(outcome.is_ok() || !lun.is_registered(Nexus(1)));
        // An old owner either still holds the LUN, or stays locked out.
        let mut lun = MemoryLun::new();
        take(&mut lun.port(Nexus(2)), key(2, 3), POLICY).unwrap();
        let outcome = take(&mut Refusing(lun.port(Nexus(1)), refuse), key(1, 5), POLICY);
        assert_eq!(outcome, Err(TakeError::Device { fault: broken() }));
        assert!(lun.is_registered(Nexus(2)) || lun.is_registered(Nexus(1)), "{lun:?}");
        assert!(lun.port(Nexus(1)).reservation().unwrap().is_some());
    }
}

#[test]
fn an_heir_that_acquires_again_keeps_the_old_owner_out() {
    let refusals: [fn(&str) -> Option<PrFault>; 2] =
        [|_| None, |what| (what == "reserve").then(|| PrFault::Failed { what: "reserve", why: "timeout".to_owned() })];
    for token in [9, 11] {
        for refuse in refusals {
            let mut lun = MemoryLun::new();
            take(&mut lun.port(Nexus(1)), key(1, 5), POLICY).unwrap();
            take(&mut lun.port(Nexus(2)), key(2, 9), POLICY).unwrap();
            let outcome = take(&mut Refusing(lun.port(Nexus(2)), refuse), key(2, token), POLICY);
            assert_eq!(outcome.is_ok(), refuse("reserve").is_none());
            give_up(&mut lun.port(Nexus(2)), key(2, token)).unwrap();
            assert!(!lun.may_write(Nexus(1)), "token {token}, {outcome:?}: {lun:?}");
        }
    }
}

#[test]
fn acquisition_fails_after_too_many_conflicts() {
    let mut lun = MemoryLun::new();
    let restless = |what: &str| (what == "reserve").then_some(PrFault::Conflict { what: "reserve" });
    let outcome = take(&mut Refusing(lun.port(Nexus(1)), restless), key(1, 5), POLICY);
    assert_eq!(outcome, Err(TakeError::Restless), "{ROUNDS_MAX} rounds");
    assert!(!lun.is_registered(Nexus(1)));
}

#[test]
fn kinds_map_from_linux_and_scsi_codes() {
    let kind = ReservationKind::WriteExclusiveRegistrantsOnly;
    assert_eq!((ReservationKind::of_linux(3), ReservationKind::of_scsi(5)), (Some(kind), Some(kind)));
    assert_eq!(ReservationKind::of_scsi(8), Some(ReservationKind::ExclusiveAccessAllRegistrants));
    assert!(ReservationKind::of_linux(0).is_none() && ReservationKind::of_scsi(2).is_none());
}
