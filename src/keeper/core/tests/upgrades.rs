//! In-place upgrades: taking and restoring snapshots.

use super::*;
use crate::engine::base::codec;

/// A snapshot written by 0.2.0. Every later release must either read it or decline the upgrade beforehand.
const SNAPSHOT_0_2_0: &[u8] = include_bytes!("left-by-0.2.0");

impl Bench {
    /// Simulates an upgrade that takes `after_ms`. Returns false if the core is not idle.
    pub(super) fn upgrade(&mut self, after_ms: u64) -> bool {
        let Some(left) = self.core.snapshot() else { return false };
        self.ms += after_ms;
        let read = codec::decode(&codec::encode(&left)).unwrap();
        assert_eq!(left, read);
        self.core = Core::resume(settings(Enforcement::Kernel), read, now(self.ms));
        self.input(Input::Tick);
        true
    }
}

/// A node with one active resource of each kind.
fn busy() -> (Bench, SessionId) {
    let (mut b, session) = Bench::leased();
    let at = |resource, token| place("p", resource, token, session);
    b.start_storage(&at("data", 3));
    b.storage(&at("data", 3), StorageEvent::Up);
    b.running(&at("db", 3), 7);
    b.start_ip(&at("ip", 3));
    b.address(&at("ip", 3), AddressEvent::Up);
    b.running(&place("q", "web", 0, SessionId::NONE), 8);
    b.op(Op::Release { package: PackageName::new("r").unwrap(), token: Token(5) });
    b.renewed();
    (b, session)
}

#[test]
fn an_upgrade_preserves_the_lease_tokens_and_resources() {
    let (mut b, session) = busy();
    let (before, shown) = (b.core.lease_view(now(b.ms)), b.attach().running);
    assert!(b.upgrade(50));
    let done = b.done();
    assert!(done.iter().any(|effect| effect.starts_with("lease Some")), "the guard hears of the lease: {done:?}");
    assert!(done.iter().any(|effect| effect.starts_with("arm")), "and so do the leashes: {done:?}");
    let Message::Renew { session: renewed, .. } = b.next_renewal() else { panic!("no renewal") };
    assert_eq!(renewed, session);
    let welcome = b.attach();
    assert_eq!((welcome.nonce, welcome.lease.session), (NONCE, before.session));
    assert_eq!(welcome.running, shown);
    assert_eq!(welcome.released.values().collect::<Vec<_>>(), [&Token(5)]);
    // As before the upgrade, the lease lasts only while it is renewed.
    b.live(5000);
    assert!(b.core.is_settled());
    b.run(LEASE_MS);
    let done = b.done();
    assert!(done.contains(&"kill db".to_owned()) && done.contains(&"down ip".to_owned()), "{done:?}");
    assert!(!done.contains(&"kill web".to_owned()), "that is under no lease: {done:?}");
}

#[test]
fn an_upgrade_waits_for_operations_in_progress() {
    let (mut b, session) = busy();
    let web = place("q", "web", 0, SessionId::NONE);
    b.op(Op::Run { place: web.clone(), command: program(), within: Millis(1000) });
    assert!(b.core.is_settled() && !b.upgrade(0), "a command runs");
    b.program(&web, ProgramEvent::Ran { number: 1, how: Ok(Exit::Code(0)), said: String::new() });
    let started = place("s", "db", 9, session);
    b.op(Op::StartProgram { place: started.clone(), program: program() });
    assert!(!b.core.is_settled() && !b.upgrade(0), "a program is being started");
    b.program(&started, ProgramEvent::Started { pid: 9 });
    b.op(Op::StopProgram { place: started.clone(), signal: 15, grace: Millis(1000) });
    assert!(!b.upgrade(0), "it is being ended");
    b.gone(&started);
    assert!(b.upgrade(0));
    b.attach();
    b.input(Input::Terminate);
    assert!(!b.upgrade(0), "the keeper is to end");
}

#[test]
fn a_lease_that_expires_during_an_upgrade_is_lost() {
    let (mut b, session) = busy();
    assert!(b.upgrade(LEASE_MS + 1));
    let done = b.done();
    assert!(done.contains(&"kill db".to_owned()) && done.contains(&"down ip".to_owned()), "{done:?}");
    assert!(b.sent_to(2).iter().all(|sent| !is_renewal(sent)), "session {session} is not renewed any more");
}

/// Run this for a release that changes the snapshot. It adds a fixture named after the version.
#[test]
#[ignore = "writes what later releases are held against"]
fn write_snapshot_fixture() {
    let left = codec::encode(&busy().0.core.snapshot().unwrap());
    let name = format!("src/keeper/core/tests/left-by-{}", env!("CARGO_PKG_VERSION"));
    std::fs::write(std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(name), left).unwrap();
}

#[test]
fn the_snapshot_of_0_2_0_can_be_restored() {
    let read: Snapshot = codec::decode(SNAPSHOT_0_2_0).unwrap();
    let (mut b, _) = busy();
    b.core = Core::resume(settings(Enforcement::Kernel), read, now(b.ms));
    assert_eq!(b.attach().running.len(), 4);
}
