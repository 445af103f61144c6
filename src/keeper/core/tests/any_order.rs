//! Property test: the safety rules hold for arbitrary sequences of events.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// A random event. Numeric fields select among the existing resources or event kinds.
#[derive(Clone, Debug)]
enum Step {
    Time(u64),
    Frozen(u64),
    Renewed,
    Attach,
    Upgrade { after_ms: u64 },
    Hang,
    Alive,
    Register,
    Expire,
    Retire,
    Terminate,
    Start { resource: u8, token: u64 },
    StartUnleased { resource: u8 },
    StopUnleased { resource: u8 },
    StartIp { resource: u8, token: u64 },
    SetIp { resource: u8, token: u64 },
    StartStorage { resource: u8, token: u64 },
    Stop { resource: u8, token: u64 },
    StopStorage { resource: u8, token: u64 },
    StopIp { resource: u8, token: u64 },
    Release { token: u64 },
    Program { which: usize, event: u8 },
    Address { which: usize, event: u8 },
    Storage { which: usize, good: bool },
    Datagram { from: u64, kind: u8, session: u64, seq: u64 },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let (resource, token) = (0..3u8, 1..30u64);
    let unleased = resource.clone();
    let place = (resource, token);
    prop::collection::vec(
        prop_oneof![
            3 => (1..200u64).prop_map(Step::Time),
            1 => prop_oneof![9 => 1..200u64, 1 => 200..4000u64].prop_map(Step::Frozen),
            20 => Just(Step::Renewed),
            1 => Just(Step::Attach),
            1 => Just(Step::Hang),
            2 => prop_oneof![9 => 0..100u64, 1 => 0..2000u64].prop_map(|after_ms| Step::Upgrade { after_ms }),
            3 => Just(Step::Alive),
            6 => Just(Step::Register),
            1 => prop_oneof![7 => Just(Step::Alive), 2 => Just(Step::Expire), 1 => Just(Step::Retire)],
            1 => prop_oneof![19 => Just(Step::Attach), 1 => Just(Step::Terminate)],
            5 => place.clone().prop_map(|(resource, token)| Step::Start { resource, token }),
            2 => unleased.clone().prop_map(|resource| Step::StartUnleased { resource }),
            1 => unleased.prop_map(|resource| Step::StopUnleased { resource }),
            2 => place.clone().prop_map(|(resource, token)| Step::StartIp { resource, token }),
            2 => place.clone().prop_map(|(resource, token)| Step::SetIp { resource, token }),
            4 => place.clone().prop_map(|(resource, token)| Step::StartStorage { resource, token }),
            2 => place.clone().prop_map(|(resource, token)| Step::StopStorage { resource, token }),
            6 => (0..8usize, any::<bool>()).prop_map(|(which, good)| Step::Storage { which, good }),
            3 => place.clone().prop_map(|(resource, token)| Step::Stop { resource, token }),
            2 => place.prop_map(|(resource, token)| Step::StopIp { resource, token }),
            2 => (1..12u64).prop_map(|token| Step::Release { token }),
            8 => (0..8usize, 0..4u8).prop_map(|(which, event)| Step::Program { which, event }),
            4 => (0..8usize, 0..5u8).prop_map(|(which, event)| Step::Address { which, event }),
            2 => datagram(0..8),
            2 => datagram(0..2),
        ],
        1..200,
    )
}

/// A datagram of one of `kinds` from an arbitrary sender.
fn datagram(kinds: std::ops::Range<u8>) -> impl Strategy<Value = Step> {
    let drawn = (0..5u64, kinds, 0..12u64, 0..6u64);
    drawn.prop_map(|(from, kind, session, seq)| Step::Datagram { from, kind, session, seq })
}

/// A program that runs on every node.
fn unleased(resource: u8) -> Place {
    place("p", ["a", "b", "c"][usize::from(resource)], 0, SessionId::NONE)
}

/// A storage helper's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doing {
    Do,
    Undo,
}

/// A model of the core's environment.
struct World {
    bench: Bench,
    /// Leashes that are not gone.
    leashes: BTreeSet<Place>,
    /// Unleased programs that are not gone, and whether the core may terminate each.
    unleased: BTreeMap<Place, bool>,
    terminated: bool,
    /// Addresses the worker holds or works on.
    addresses: BTreeSet<Place>,
    /// Storage that may be at least partly active, with the operation in progress.
    storages: BTreeMap<Place, Option<Doing>>,
    /// The largest token released with an answer of Ok.
    released: Token,
    over: BTreeSet<SessionId>,
    sessions: Vec<SessionId>,
    /// The largest seq that this voter acked of each session.
    acked: BTreeMap<SessionId, u64>,
    /// The last renewal sent and not acked.
    renewal: Option<(SessionId, u64)>,
    exited: bool,
}

impl World {
    fn new() -> Self {
        let (bench, session) = Bench::leased();
        let (leashes, addresses, over) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let storages = BTreeMap::new();
        let released = Token(0);
        Self {
            bench,
            leashes,
            unleased: BTreeMap::new(),
            terminated: false,
            addresses,
            storages,
            released,
            over,
            sessions: vec![session],
            acked: BTreeMap::new(),
            renewal: None,
            exited: false,
        }
    }

    fn place(&self, resource: u8, token: u64) -> Place {
        let session = *self.sessions.last().unwrap();
        place("p", ["a", "b", "c"][usize::from(resource)], token, session)
    }

    fn step(&mut self, step: Step) {
        let b = &mut self.bench;
        match step {
            Step::Time(ms) => b.run(ms),
            Step::Frozen(ms) => b.frozen(ms),
            Step::Renewed => {
                if let Some((session, seq)) = self.renewal.take() {
                    b.ack(2, session, seq);
                }
                b.run(100);
            }
            Step::Attach => drop(b.attach()),
            Step::Upgrade { after_ms } => {
                if b.upgrade(after_ms) {
                    b.attach();
                }
            }
            Step::Hang => b.input(Input::AgentGone),
            Step::Alive => b.frame(ToKeeper::Alive),
            Step::Register => self.register(),
            Step::Expire => {
                let session = *self.sessions.last().unwrap();
                b.learn(Fact::Expired { session });
            }
            Step::Retire => b.frame(ToKeeper::Retire { why: "test".to_owned() }),
            Step::Terminate => {
                self.terminated = true;
                b.input(Input::Terminate);
            }
            Step::StartUnleased { resource } => {
                self.bench.op(Op::StartProgram { place: unleased(resource), program: program() });
            }
            Step::StopUnleased { resource } => {
                let place = unleased(resource);
                self.unleased.entry(place.clone()).and_modify(|may_end| *may_end = true);
                self.bench.op(Op::StopProgram { place, signal: 15, grace: Millis(300) });
            }
            Step::Start { resource, token } => {
                let place = self.place(resource, token);
                self.bench.op(Op::StartProgram { place, program: program() });
            }
            Step::StartIp { resource, token } => {
                let place = self.place(resource, token);
                self.bench.op(Op::StartIp { place, ip: ip() });
            }
            Step::SetIp { resource, token } => {
                let place = self.place(resource, token);
                self.bench.op(Op::SetIp { place, ip: ip(), vacated: false });
            }
            Step::StartStorage { resource, token } => {
                let place = self.place(resource, token);
                self.bench.op(Op::StartStorage { place, storage: filesystem() });
            }
            Step::StopStorage { resource, token } => {
                let place = self.place(resource, token);
                self.bench.op(Op::StopStorage { place, within: Millis(300) });
            }
            Step::Storage { which, good } => self.storage(which, good),
            Step::Stop { resource, token } => {
                let place = self.place(resource, token);
                self.bench.op(Op::StopProgram { place, signal: 15, grace: Millis(300) });
            }
            Step::StopIp { resource, token } => {
                let place = self.place(resource, token);
                self.bench.op(Op::StopIp { place });
            }
            Step::Release { token } => self.release(Token(token)),
            Step::Program { which, event } => self.program(which, event),
            Step::Address { which, event } => self.address(which, event),
            Step::Datagram { from, kind, session, seq } => self.datagram(NodeId(from), kind, SessionId(session), seq),
        }
        self.check_effects();
    }

    /// Like an agent, registers a session only if the previous one is over.
    fn register(&mut self) {
        if self.sessions.last().is_none_or(|last| self.over.contains(last)) {
            let session = self.bench.register();
            self.sessions.push(session);
        }
    }

    fn release(&mut self, token: Token) {
        let package = PackageName::new("p").unwrap();
        // Sampled before the request, which must not succeed while any resource is up.
        let up = self.is_up();
        let id = self.bench.op(Op::Release { package, token });
        let released = self.bench.said.iter().any(|effect| {
            let Effect::Tell(FromKeeper::Done { id: done, outcome }) = effect else { return false };
            *done == id && *outcome == OperationOutcome::Ok
        });
        assert!(!(released && up), "rule 20: released with {}", self.shown());
        if released {
            self.released = self.released.max(token);
        }
    }

    fn program(&mut self, which: usize, event: u8) {
        let all: Vec<Place> = self.leashes.iter().chain(self.unleased.keys()).cloned().collect();
        let Some(place) = all.get(which % all.len().max(1)).cloned() else { return };
        if event != 0 {
            self.unleased.entry(place.clone()).and_modify(|may_end| *may_end = true);
        }
        let event = match event {
            0 => ProgramEvent::Started { pid: 7 },
            1 => ProgramEvent::Failed { why: "test".to_owned() },
            2 => ProgramEvent::Exited { exit: Exit::Code(1), left_others: false },
            _ => {
                self.leashes.remove(&place);
                self.unleased.remove(&place);
                ProgramEvent::Gone { by_deadline: which.is_multiple_of(2) }
            }
        };
        self.bench.program(&place, event);
    }

    fn address(&mut self, which: usize, event: u8) {
        let Some(place) = self.addresses.iter().nth(which % self.addresses.len().max(1)).cloned() else { return };
        let why = "test".to_owned();
        let (event, left) = match event {
            0 => (AddressEvent::Up, true),
            3 => (AddressEvent::Set, true),
            1 => (AddressEvent::Stuck { why }, true),
            _ => (AddressEvent::Down, false),
        };
        // The worker emits these events only in response to a request.
        if !left {
            self.addresses.remove(&place);
        }
        self.bench.address(&place, event);
    }

    fn storage(&mut self, which: usize, good: bool) {
        let in_progress: Vec<_> =
            self.storages.iter().filter_map(|(place, doing)| Some((place.clone(), (*doing)?))).collect();
        let Some((place, doing)) = in_progress.get(which % in_progress.len().max(1)).cloned() else { return };
        let why = "test".to_owned();
        let event = match (doing, good) {
            (Doing::Do, true) => StorageEvent::Up,
            (Doing::Do, false) => StorageEvent::Failed { why },
            (Doing::Undo, true) => StorageEvent::Down,
            (Doing::Undo, false) => StorageEvent::Stuck { why },
        };
        // A failed operation may leave state behind. Only a successful undo does not.
        match event {
            StorageEvent::Down => drop(self.storages.remove(&place)),
            _ => drop(self.storages.insert(place.clone(), None)),
        }
        self.bench.storage(&place, event);
    }

    /// Checks that a resource has only one operation at a time.
    fn begin(&mut self, place: Place, doing: Doing) {
        let before = self.storages.insert(place.clone(), Some(doing)).flatten();
        assert_eq!(before, None, "two operations at a time for {place:?}");
    }

    fn is_up(&self) -> bool {
        !self.leashes.is_empty() || !self.addresses.is_empty() || !self.storages.is_empty()
    }

    fn shown(&self) -> String {
        format!("{:?} {:?} {:?} up", self.leashes, self.addresses, self.storages)
    }

    fn datagram(&mut self, from: NodeId, kind: u8, session: SessionId, seq: u64) {
        let (ttl, nonce, set, incarnation) = (TTL, Nonce(session.0), SetId(1), Incarnation(9));
        // Some datagrams are addressed to an earlier keeper process.
        let life = if seq == 5 { Nonce(NONCE.0 - 1) } else { NONCE };
        let message = match kind {
            0 => Message::Renew { session, seq, ttl, life },
            1 => Message::Query { session, seq, life },
            2 => Message::Ack { session, seq, promised: true, set, members: vec![from] },
            3 => Message::Ask { session, ttl },
            4 => Message::Agreed { session, incarnation },
            5 => Message::Ping { nonce },
            6 => Message::Pong { nonce, ready: true },
            _ => Message::KnowsSet { nonce, set: Some(set) },
        };
        self.bench.input(Input::Datagram { from, message });
    }

    /// Consumes the core's effects and checks the safety rules.
    fn check_effects(&mut self) {
        let now = HolderTime::from_millis(self.bench.ms);
        for effect in std::mem::take(&mut self.bench.said) {
            match effect {
                Effect::Spawn { place, deadline: None, .. } => {
                    assert!(!place.is_leased(), "{place:?} would outlive its lease");
                    assert_eq!(self.unleased.insert(place, false), None, "a namespace shared with leftovers");
                }
                Effect::Signal { place, .. } | Effect::Kill { place } if !place.is_leased() => {
                    let may_end = self.terminated || self.unleased.get(&place).is_none_or(|may_end| *may_end);
                    assert!(may_end, "{place:?} ends although nobody asked");
                }
                Effect::Spawn { place, deadline: Some(deadline), .. } => {
                    assert!(place.token > self.released, "rule 20: {place:?} after {:?}", self.released);
                    assert!(deadline <= now + Duration::from_millis(LEASE_MS - MARGIN_MS), "rule 22");
                    assert!(!self.over.contains(&place.session), "under a session that is over");
                    let taken = self.leashes.iter().any(|other| other.resource == place.resource);
                    assert!(!taken, "a namespace shared with leftovers: {place:?} of {:?}", self.leashes);
                    self.leashes.insert(place);
                }
                Effect::StartAddress { place, .. } => {
                    assert!(place.token > self.released, "rule 20");
                    self.addresses.insert(place);
                }
                Effect::StartStorage { place, deadline, .. } => {
                    assert!(place.token > self.released, "rule 20");
                    let deadline = deadline.expect("it dies with the lease");
                    assert!(deadline <= now + Duration::from_millis(LEASE_MS - MARGIN_MS), "rule 22");
                    assert!(!self.over.contains(&place.session), "under a session that is over");
                    self.begin(place, Doing::Do);
                }
                Effect::StopStorage { place, .. } => self.begin(place, Doing::Undo),
                Effect::Send { message: Message::Renew { session, seq, .. }, .. } => {
                    assert!(!self.over.contains(&session), "rule 8a: renewed after it was over");
                    self.renewal = Some((session, seq));
                }
                Effect::Send { message: Message::Query { session, seq, .. }, .. } => {
                    assert!(!self.over.contains(&session), "rule 8a: asked after it was over");
                    self.renewal = Some((session, seq));
                }
                Effect::Send { message: Message::Ack { session, seq, .. }, .. } => {
                    let before = self.acked.insert(session, seq);
                    assert!(Some(seq) > before && seq != 5, "rule 6a: {session} {seq} after {before:?}");
                }
                Effect::Tell(FromKeeper::Lease(view)) if view.over => {
                    assert!(!self.is_up(), "rule 5: over with {}", self.shown());
                    self.over.extend(view.session);
                }
                Effect::Exit => {
                    assert!(!self.is_up() && self.unleased.is_empty(), "it ends with {}", self.shown());
                    self.exited = true;
                }
                _ => {}
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(6), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_event_sequences_break_no_rule(steps in steps()) {
        let mut world = World::new();
        for step in steps {
            world.step(step);
            if world.exited {
                break;
            }
        }
    }
}
