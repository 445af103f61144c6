//! Tests that exactly one complete store is current, wherever the swap is interrupted.

use std::fs;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use openraft::impls::TokioRuntime;

use super::super::super::removal::How;
use super::*;
use crate::engine::apply::tests::{Log, alone};
use crate::engine::kv::{Change, Key, Txn};
use crate::engine::lease::Message;
use crate::engine::membership::standalone::{Alone, INDEX_GAP, go_standalone};
use crate::engine::model::command::{Entry, NewNode};
use crate::engine::{Command, Nonce, Profile, Reply, WallMillis};
use crate::net::datagram::{Dropped, Keys, open, seal};
use crate::net::identity::Credentials;
use crate::raft::record::{LogMark, LogRecord, Member, Membership, Payload, Vote};
use crate::raft::store::Chosen;
use crate::raft::store::disk::Part;
use crate::raft::store::writer::Done;
use crate::raft::{Consensus, Options, create_store};
use crate::raft::{PeerCall, PeerError, Peers};

const OLD: Identity = Identity { cluster: ClusterId(7), node: NodeId(1), profile: Profile::Default };
const NEW: ClusterId = ClusterId(0x0700);

/// A disk that fails once, at call number `at`.
struct Failing {
    at: u32,
    calls: AtomicU32,
}

impl Failing {
    fn call(&self) -> io::Result<()> {
        let failed = self.calls.fetch_add(1, Ordering::Relaxed) == self.at;
        if failed { Err(io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) }
    }
}

impl Disk for Failing {
    fn admit(&self, _part: Part, _bytes: usize) -> io::Result<()> {
        self.call()
    }

    fn sync(&self, part: Part, file: &fs::File) -> io::Result<()> {
        self.call()?;
        RealDisk.sync(part, file)
    }
}

/// A state directory of the old cluster, with the CA and state of the new one.
struct Node {
    dir: tempfile::TempDir,
    old: Credentials,
    ca: Authority,
    state: Arc<State>,
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        create_store(dir.path(), OLD).unwrap();
        let files = IdentityDir::open(dir.path().join(IDENTITY_DIR)).unwrap();
        let of_old = Authority::create(OLD.cluster, "test").unwrap();
        let certificate = of_old.sign(&files.key().unwrap().request(), OLD.node, &name()).unwrap();
        let old = files.store(&certificate, of_old.certificate_pem()).unwrap();
        let ca = Authority::create(NEW, "test").unwrap();
        let log = Log::three();
        let state = go_standalone(&log.state, log.nodes[0], Alone { cluster: NEW, ..alone() }).unwrap();
        Self { dir, old, ca, state: Arc::new(state) }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn prepare(&self, disk: Arc<dyn Disk>) -> Result<StagedStore> {
        let old = OLD;
        let name = &name();
        let address = "127.0.0.1:7420".parse().unwrap();
        let state = self.state.clone();
        let end = LogEnd::default();
        prepare(self.path(), &StoreInputs { old, name, address, state, ca: &self.ca, end }, disk)
    }

    fn identity(&self) -> ClusterId {
        crate::raft::identity(self.path()).unwrap().unwrap().cluster
    }

    fn credentials(&self) -> Credentials {
        IdentityDir::open(self.path().join(IDENTITY_DIR)).unwrap().load().unwrap().unwrap()
    }

    /// Asserts that the old store is current and that no staged files remain.
    fn assert_old(&self) {
        assert_eq!(finish(self.path()).unwrap(), None);
        assert_eq!((self.identity(), self.credentials().bearer().cluster), (OLD.cluster, OLD.cluster));
        assert!(!self.path().join(NEW_DIR).exists() && !self.path().join("removed").exists());
    }

    /// Asserts that the new store is current and that the old one is archived.
    fn assert_new(&self) {
        self.assert_new_with_archive(0);
    }

    /// The same, for the archive with the given number.
    fn assert_new_with_archive(&self, turn: u32) {
        assert_eq!((self.identity(), self.credentials().bearer().cluster), (NEW, NEW));
        let archive_dir = archive_path(self.path(), OLD.cluster, OLD.node, turn);
        assert_eq!(crate::raft::identity(&archive_dir).unwrap(), Some(OLD));
        let kept = IdentityDir::open(archive_dir.join(IDENTITY_DIR)).unwrap().load().unwrap().unwrap();
        assert_eq!(kept.bearer().cluster, OLD.cluster);
        assert!(archive_dir.join(STORE_DIR).is_dir() && archive_dir.join(MARKER_FILE).exists());
        assert!(!self.path().join(NEW_DIR).exists() && !self.path().join(MARKER_FILE).exists());
    }
}

fn name() -> NodeName {
    NodeName::new("n1").unwrap()
}

#[test]
fn disk_failure_before_the_marker_keeps_the_old_store() {
    let node = Node::new();
    for at in 0.. {
        let disk = Arc::new(Failing { at, calls: AtomicU32::new(0) });
        let prepared = node.prepare(disk.clone());
        if disk.calls.load(Ordering::Relaxed) <= at {
            prepared.unwrap();
            assert!(at > 8, "only {at} calls of the disk");
            break;
        }
        assert!(prepared.is_err(), "call {at} failed, and nobody noticed");
        node.assert_old();
    }
    // The store is staged but was never committed.
    node.assert_old();
}

#[test]
fn power_failure_after_the_marker_still_activates_the_new_store() {
    let mut stop_after = 0;
    loop {
        let node = Node::new();
        let staged = node.prepare(Arc::new(RealDisk)).unwrap();
        staged.commit(node.path()).unwrap();
        let marker = read(node.path()).unwrap().unwrap();
        let mut more = true;
        for _ in 0..stop_after {
            more = step(node.path(), &marker).unwrap();
        }
        if more {
            assert_eq!(finish(node.path()).unwrap(), Some(marker));
        }
        node.assert_new();
        assert_eq!(finish(node.path()).unwrap(), None, "it happens once");
        node.assert_new();
        if !more {
            break;
        }
        stop_after += 1;
    }
    assert_eq!(stop_after, 7, "two for each part, and the end");
}

/// How an operator may restore an archived store.
#[derive(Clone, Copy, Debug)]
enum Restore {
    Copied,
    Moved,
    CopiedWithAll,
    MovedWithAll,
}

impl Node {
    /// Deletes the current store and restores the first archive.
    fn restore(&self, how: Restore) {
        let run = |program: &str, words: &[&Path]| {
            assert!(std::process::Command::new(program).args(words).status().unwrap().success(), "{program} {words:?}");
        };
        let archive_dir = archive_path(self.path(), OLD.cluster, OLD.node, 0);
        for part in PARTS {
            run("rm", &[Path::new("-r"), &self.path().join(part)]);
        }
        let parts: Vec<&str> = match how {
            Restore::Copied | Restore::Moved => PARTS.to_vec(),
            Restore::CopiedWithAll | Restore::MovedWithAll => PARTS.into_iter().chain([MARKER_FILE]).collect(),
        };
        for part in parts {
            match how {
                Restore::Copied | Restore::CopiedWithAll => {
                    run("cp", &[Path::new("-a"), &archive_dir.join(part), self.path()]);
                }
                Restore::Moved | Restore::MovedWithAll => run("mv", &[&archive_dir.join(part), self.path()]),
            }
        }
    }
}

#[test]
fn restored_store_ignores_its_old_marker_and_can_go_standalone_again() {
    for how in [Restore::Copied, Restore::Moved, Restore::CopiedWithAll, Restore::MovedWithAll] {
        let node = Node::new();
        let go = || {
            let staged = node.prepare(Arc::new(RealDisk)).unwrap();
            staged.commit(node.path()).unwrap();
            (staged.kept(node.path()), finish(node.path()).unwrap().unwrap())
        };
        let (first, _) = go();
        node.assert_new();
        node.restore(how);
        for _ in 0..2 {
            assert_eq!(finish(node.path()).unwrap(), None, "{how:?}");
            assert_eq!((node.identity(), node.credentials().bearer().cluster), (OLD.cluster, OLD.cluster), "{how:?}");
            assert!(!node.path().join(MARKER_FILE).exists() && first.join(MARKER_FILE).exists(), "{how:?}");
        }
        let (second, marker) = go();
        assert_eq!((marker.to, second == first), (NEW, false), "{how:?}");
        node.assert_new_with_archive(1);
        assert_eq!(finish(node.path()).unwrap(), None, "{how:?}: it happens once");
    }
}

#[test]
fn marker_of_another_cluster_does_not_activate_the_staged_store() {
    let node = Node::new();
    let staged = node.prepare(Arc::new(RealDisk)).unwrap();
    let other = Marker { to: ClusterId(9), ..staged.marker };
    StagedStore { marker: other, end: staged.end }.commit(node.path()).unwrap();
    assert_eq!(finish(node.path()).unwrap(), None);
    assert_eq!((node.identity(), node.credentials().bearer().cluster), (OLD.cluster, OLD.cluster));
    assert!(!node.path().join(NEW_DIR).exists());
}

#[tokio::test]
async fn standalone_node_elects_itself_and_uses_new_log_indexes() {
    let node = Node::new();
    node.prepare(Arc::new(RealDisk)).unwrap().commit(node.path()).unwrap();
    finish(node.path()).unwrap();
    for round in 1..=2 {
        let consensus: Consensus<TokioRuntime, NoPeers> =
            Consensus::start(Options::new(node.path().to_owned()), NoPeers).await.unwrap();
        let entry = Entry { wall: WallMillis(5), by: "test".to_owned(), command: Command::ConfirmUnlisted };
        let committed = consensus.submit(entry, Duration::from_secs(20)).await.unwrap();
        assert!(committed.index.0 > INDEX_GAP);
        assert_eq!(committed.reply, if round == 1 { Reply::Done } else { Reply::Already });
        assert_eq!(consensus.whole_log().unwrap().cluster.as_ref().unwrap().id, NEW);
        consensus.shutdown().await;
    }
}

/// Appends entries that are not known to be committed.
fn write_unconfirmed(dir: &Path, payloads: Vec<Payload>) {
    let store = crate::raft::store::load::open::<Chosen>(dir, Arc::new(RealDisk)).unwrap();
    store.writer.spawn_thread().unwrap();
    let mark = |index| LogMark { term: 3, index };
    let records = payloads.into_iter().zip(0..).map(|(payload, index)| LogRecord { mark: mark(index), payload });
    let answered = |ask: &dyn Fn(Done) -> io::Result<()>| {
        let (told, heard) = std::sync::mpsc::channel();
        ask(Box::new(move |done| told.send(done).unwrap())).unwrap();
        heard.recv().unwrap().unwrap();
    };
    let vote = Vote { term: 3, node: NodeId(2), committed: true };
    let records = records.collect::<Vec<_>>();
    answered(&|done| store.log.save_vote(vote, done));
    answered(&|done| store.log.append(records.clone(), done));
    answered(&|done| {
        store.log.close(done);
        Ok(())
    });
}

#[tokio::test]
async fn whole_log_includes_entries_not_known_to_be_committed() {
    let dir = tempfile::tempdir().unwrap();
    create_store(dir.path(), OLD).unwrap();
    let log = Log::three();
    let members = log.nodes.iter().map(|id| (*id, Member::default())).collect();
    let voters = Membership { configs: vec![log.nodes.iter().copied().collect()], members };
    let command = |command| Payload::Command(Arc::new(Entry { wall: WallMillis(5), by: "test".to_owned(), command }));
    let cluster = log.state.cluster.clone().unwrap();
    let node = NewNode { name: name(), address: "127.0.0.1:7420".parse().unwrap(), links: Vec::new(), witness: false };
    let then = vec![Change::Put { key: Key::new("a").unwrap(), value: "1".to_owned().into() }];
    let put = Txn { when: vec![], then, otherwise: vec![], guard: None, request: None };
    let create = Command::CreateCluster { cluster, node };
    write_unconfirmed(dir.path(), vec![Payload::Membership(voters), command(create), command(Command::Kv(put))]);

    let options = Options::new(dir.path().to_owned());
    let consensus: Consensus<TokioRuntime, NoPeers> = Consensus::start(options, NoPeers).await.unwrap();
    assert!(consensus.read(|state| state.cluster.is_none()), "nothing of it is applied");
    let whole = consensus.whole_log().unwrap();
    assert_eq!((whole.kv.len(), whole.raft_voters.len(), whole.applied.0), (1, 3, 2));
    let end = consensus.log_end().unwrap();
    assert!(end.is_where(&consensus.log_end().unwrap()) && !end.is_where(&LogEnd::default()));
    consensus.shutdown().await;
}

#[test]
fn neither_cluster_takes_a_datagram_or_a_certificate_of_the_other() {
    let node = Node::new();
    let log = Log::three();
    let old = log.state.cluster.clone().unwrap();
    let new = node.state.cluster.clone().unwrap();
    let ping = Message::Ping { nonce: Nonce(1) };
    for (from, to) in [(&old, &new), (&new, &old)] {
        let sealed = seal(&Keys::new(&from.datagram_keys), from.id, NodeId(1), NodeId(2), &ping);
        let keys = Keys::new(&to.datagram_keys);
        assert_eq!(open(&keys, to.id, NodeId(2), &sealed), Err(Dropped::Cluster));
        // Even with the same cluster ID, the key and its ID would differ.
        assert_eq!(open(&keys, from.id, NodeId(2), &sealed), Err(Dropped::Key));
    }
    node.prepare(Arc::new(RealDisk)).unwrap().commit(node.path()).unwrap();
    finish(node.path()).unwrap();
    let new = node.credentials();
    assert_ne!(new.authority(), node.old.authority());
    assert_ne!(new.key().secret_der(), node.old.key().secret_der());
}

#[test]
fn leaving_and_removal_have_different_messages() {
    let record = |how| super::super::super::removal::Record {
        cluster: OLD.cluster,
        name: "test".to_owned(),
        node: OLD.node,
        index: crate::engine::LogIndex(9),
        how,
        by: "root@n1".to_owned(),
        since: WallMillis(5),
        turn: 0,
    };
    let left = record(How::Left).message();
    let removed = record(How::Removed).message();
    assert!(left.contains("has left cluster test") && left.contains("pkgctl cluster remove"), "{left}");
    assert!(removed.contains("was removed from cluster test") && removed.contains("at log entry 9"), "{removed}");
}

/// A transport for a single-node cluster. Every call fails.
#[derive(Clone)]
struct NoPeers;

impl Peers for NoPeers {
    async fn call(
        &self,
        node: NodeId,
        address: std::net::SocketAddr,
        _call: PeerCall,
        _body: Vec<u8>,
        _within: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        Err(PeerError::Unreachable { node, address, why: "the cluster has one member".to_owned() })
    }
}
