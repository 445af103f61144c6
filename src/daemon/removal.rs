//! Handles this node's removal from its cluster. The node learns of it from the first member that it contacts;
//! non-voters poll every 5 s. It accepts the report only from a member, and only for its current cluster and id. It
//! then re-executes to discard its in-memory state.
//!
//! `removed.json`, next to the store, names the removed identity, and is ignored if `node.json` has another one. The
//! old store is moved to `removed/CLUSTER-nID/`, and deleted only on request (`erase`).

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::time::{MissedTickBehavior, interval};

use super::history::HISTORY_DIR;
use super::timing;
use crate::agent::Agent;
use crate::agent::ask::AgentRequest;
use crate::agent::platform::Platform;
use crate::api::types::credentials::KEPT_SECRETS;
use crate::config::{Places, REMOVAL_FILE};
use crate::engine::base::codec;
use crate::engine::{ClusterId, LogIndex, NodeId, WallMillis};
use crate::host::own_files;
use crate::net::peers::TlsPeers;
use crate::net::removed::Removed;
use crate::raft::store::disk::{RealDisk, sync_directory};
use crate::raft::store::identity::{IDENTITY_FILE, STORE_DIR, write_file};
use crate::raft::{PeerCall, Peers};

/// The archive of former stores and identities, in the state directory.
pub(super) const ARCHIVE_DIR: &str = "removed";
/// The identity's directory in the state directory.
pub(super) const IDENTITY_DIR: &str = "identity";
/// Interval for asking a member whether this node was removed. A voter finds out when it campaigns, but a non-voter
/// never campaigns.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// How a node's membership ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum How {
    /// The cluster removed it.
    #[default]
    Removed,
    /// It left on its own, and the cluster may not know.
    Left,
}

/// The persistent record of this node's removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(super) cluster: ClusterId,
    /// The cluster's name, or empty if this node never learned it.
    pub(super) name: String,
    /// This node's former ID.
    pub(super) node: NodeId,
    /// The entry that removed it, or the last one it knew when it left.
    pub(super) index: LogIndex,
    #[serde(default)]
    pub(super) how: How,
    /// The node or user that reported or requested the removal, for display.
    pub(super) by: String,
    /// When this node learned of the removal.
    pub(super) since: WallMillis,
    /// The number of the archive directory for the store; see [`next_archive_number`].
    #[serde(default)]
    pub(super) turn: u32,
}

impl Record {
    /// A message that explains the removal and how to rejoin.
    pub(super) fn message(&self) -> String {
        self.describe(&format!(
            "Its old store is kept, and with it {KEPT_SECRETS}; `pkgctl cluster erase` deletes them"
        ))
    }

    fn describe(&self, store: &str) -> String {
        let Self { cluster, name, node, index, how, by, since: _, turn: _ } = self;
        let (what, advice) = match how {
            How::Removed => (
                format!("was removed from cluster {name} ({cluster}) at log entry {index}, according to {by}"),
                format!("the cluster continues without it. {store}. To rejoin as a new node, run "),
            ),
            How::Left => (
                format!("has left cluster {name} ({cluster}) at the request of {by}; its last log entry was {index}"),
                format!(
                    "if that cluster has other members, remove this node there with `pkgctl cluster remove`. {store}. To \
                     join a cluster as a new node, run "
                ),
            ),
        };
        format!(
            "this node (id {node}) {what}. It runs nothing, holds no lease and no longer votes; {advice}`pkgctl cluster token` \
             on a member, then `pkgctl cluster join TOKEN` here"
        )
    }

    /// Like [`Self::message`], but the store may have been erased since.
    pub(super) fn current_message(&self, places: &Places) -> String {
        if super::erase::has_store(places) { self.message() } else { self.describe("Its old store is erased") }
    }

    /// Reads the record. It is ignored if the state directory now holds a different identity.
    pub(crate) fn read(state_dir: &Path) -> Result<Option<Self>> {
        let path = state_dir.join(REMOVAL_FILE);
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(e).with_context(|| format!("cannot read {}", path.display())),
        };
        let record: Self = serde_json::from_slice(&text).with_context(|| {
            format!(
                "cannot parse {}; rename the file and restart the agent. The cluster will then report the removal again",
                path.display()
            )
        })?;
        let now = crate::raft::identity(state_dir)?;
        Ok(now.is_none_or(|now| (now.cluster, now.node) == (record.cluster, record.node)).then_some(record))
    }

    /// Writes the record durably.
    pub(super) fn keep(&self, state_dir: &Path) -> Result<()> {
        let path = state_dir.join(REMOVAL_FILE);
        let text = serde_json::to_string_pretty(self)? + "\n";
        write_file(&path, text.as_bytes(), &RealDisk).with_context(|| format!("cannot write {}", path.display()))
    }

    fn archive_dir(&self, state_dir: &Path) -> PathBuf {
        archive_path(state_dir, self.cluster, self.node, self.turn)
    }

    /// Archives the store and identity, and returns the archive directory. `node.json` moves last, so that an
    /// interrupted call can be resumed. The record stays until [`Self::close`].
    pub(super) fn archive_state(&self, state_dir: &Path) -> Result<PathBuf> {
        let archive_dir = self.archive_dir(state_dir);
        create_archive(&archive_dir)?;
        if state_dir.join(IDENTITY_FILE).exists() {
            for part in [IDENTITY_DIR, STORE_DIR, HISTORY_DIR, timing::FILE, IDENTITY_FILE] {
                rename_once(&state_dir.join(part), &archive_dir.join(part))?;
            }
        }
        sync(&archive_dir)?;
        sync(state_dir)?;
        Ok(archive_dir)
    }

    /// Moves the record into the archive, once the node is a member of a cluster again.
    pub(super) fn close(&self, state_dir: &Path) -> Result<()> {
        rename_once(&state_dir.join(REMOVAL_FILE), &self.archive_dir(state_dir).join(REMOVAL_FILE))?;
        sync(state_dir)
    }
}

/// The archive directory for a node's former store and identity. All but the first have a numeric suffix.
pub(super) fn archive_path(state_dir: &Path, cluster: ClusterId, node: NodeId, turn: u32) -> PathBuf {
    let again = if turn == 0 { String::new() } else { format!(".{}", turn + 1) };
    state_dir.join(ARCHIVE_DIR).join(format!("{cluster}-n{node}{again}"))
}

/// The first unused archive number. A node has several archives if an operator restores one and the node is then
/// removed again. Choose the number once and persist it, or an interrupted move could not find its files.
pub(super) fn next_archive_number(state_dir: &Path, cluster: ClusterId, node: NodeId) -> u32 {
    (0..u32::MAX).find(|turn| !archive_path(state_dir, cluster, node, *turn).exists()).unwrap_or(u32::MAX)
}

pub(super) fn create_archive(archive_dir: &Path) -> Result<()> {
    own_files::dir(archive_dir.parent().unwrap_or(archive_dir), 0o700)?;
    own_files::dir(archive_dir, 0o700)?;
    Ok(())
}

/// Renames `from`, unless it is missing or `to` already exists.
pub(super) fn rename_once(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        return Ok(());
    }
    match std::fs::rename(from, to) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(e).with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) fn sync(dir: &Path) -> Result<()> {
    sync_directory(&RealDisk, dir).with_context(|| format!("cannot sync {}", dir.display()))
}

/// Waits until this node learns that it was removed, from a member's rejection or from its own log.
pub(super) async fn wait_until_removed<P: Platform>(agent: &Agent<P>, peers: &TlsPeers, state_dir: &Path) -> Record {
    let me = agent.me;
    let identity = agent.consensus.identity();
    let (removed, by) = tokio::select! {
        told = peers.removed() => told,
        index = poll_members(agent, peers) => (Removed { cluster: identity.cluster, node: me, index }, me),
    };
    let (name, by) = agent.consensus.read(|state| {
        let name = state.cluster.as_ref().map_or_default(|cluster| cluster.name.clone());
        (name, if by == me { "its own log".to_owned() } else { state.name_of(by) })
    });
    let cluster = removed.cluster;
    let index = removed.index;
    let since = agent.platform.wall();
    let turn = next_archive_number(state_dir, cluster, me);
    Record { cluster, name, node: me, index, how: How::Removed, by, since, turn }
}

/// Polls the members in turn, so that one can report the removal. Returns if this node's own log shows it.
async fn poll_members<P: Platform>(agent: &Agent<P>, peers: &TlsPeers) -> LogIndex {
    let mut turns = interval(POLL_INTERVAL);
    turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for turn in 0_usize.. {
        turns.tick().await;
        let (removed, others) = agent.consensus.read(|state| {
            let others = state.nodes.iter().filter(|(id, _)| **id != agent.me).map(|(id, node)| (*id, node.address));
            (state.removed(agent.me), others.collect::<Vec<_>>())
        });
        if let Some(index) = removed {
            return index;
        }
        if let Some((id, address)) = others.get(turn % others.len().max(1)) {
            // The result is irrelevant. A removal is reported through `peers.removed()`.
            let _ = peers.call(*id, *address, PeerCall::Ask, codec::encode(&AgentRequest::Waits), POLL_TIMEOUT).await;
        }
    }
    unreachable!("the loop above has no end")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::engine::Profile;
    use crate::raft::{Identity, create_store};

    fn record(node: u64) -> Record {
        Record {
            cluster: ClusterId(7),
            name: "test".to_owned(),
            node: NodeId(node),
            index: LogIndex(90),
            how: How::Removed,
            by: "n1".to_owned(),
            since: WallMillis(5),
            turn: 0,
        }
    }

    fn a_node(dir: &Path, node: u64) {
        create_store(dir, Identity { cluster: ClusterId(7), node: NodeId(node), profile: Profile::Default }).unwrap();
        own_files::dir(&dir.join(IDENTITY_DIR), 0o700).unwrap();
        fs::write(dir.join(IDENTITY_DIR).join("node.key"), format!("key of {node}")).unwrap();
    }

    #[test]
    fn removal_record_persists_and_is_ignored_for_a_new_identity() {
        let dir = tempfile::tempdir().unwrap();
        a_node(dir.path(), 20);
        assert_eq!(Record::read(dir.path()).unwrap(), None);
        record(20).keep(dir.path()).unwrap();
        assert_eq!(Record::read(dir.path()).unwrap(), Some(record(20)));
        record(9).keep(dir.path()).unwrap();
        assert_eq!(Record::read(dir.path()).unwrap(), None, "it is about an earlier life");
        fs::write(dir.path().join(REMOVAL_FILE), "{").unwrap();
        assert!(format!("{:#}", Record::read(dir.path()).unwrap_err()).contains("rename the file"));
    }

    #[test]
    fn interrupted_archiving_resumes_and_preserves_the_old_store() {
        let dir = tempfile::tempdir().unwrap();
        a_node(dir.path(), 20);
        let store: Vec<_> = fs::read_dir(dir.path().join(STORE_DIR)).unwrap().map(|f| f.unwrap().file_name()).collect();
        record(20).keep(dir.path()).unwrap();
        // Simulate an attempt that moved only the identity, whose directory the next start recreates.
        let archive_dir = record(20).archive_dir(dir.path());
        own_files::dir(&archive_dir, 0o700).unwrap();
        fs::rename(dir.path().join(IDENTITY_DIR), archive_dir.join(IDENTITY_DIR)).unwrap();
        own_files::dir(&dir.path().join(IDENTITY_DIR), 0o700).unwrap();

        for _ in 0..2 {
            assert_eq!(record(20).archive_state(dir.path()).unwrap(), archive_dir);
            assert_eq!(Record::read(dir.path()).unwrap(), Some(record(20)), "it is told until there is another life");
        }
        assert_eq!(fs::read_to_string(archive_dir.join(IDENTITY_DIR).join("node.key")).unwrap(), "key of 20");
        let kept: Vec<_> = fs::read_dir(archive_dir.join(STORE_DIR)).unwrap().map(|f| f.unwrap().file_name()).collect();
        assert_eq!(kept, store);
        a_node(dir.path(), 95);
        record(20).close(dir.path()).unwrap();
        assert_eq!(Record::read(dir.path()).unwrap(), None);
        assert!(archive_dir.join(REMOVAL_FILE).exists());
        assert_eq!(fs::read_to_string(dir.path().join(IDENTITY_DIR).join("node.key")).unwrap(), "key of 95");
    }

    #[test]
    fn restored_store_gets_a_new_archive_when_removed_again() {
        let dir = tempfile::tempdir().unwrap();
        for turn in 0..3 {
            a_node(dir.path(), 20);
            assert_eq!(next_archive_number(dir.path(), ClusterId(7), NodeId(20)), turn);
            let again = Record { turn, ..record(20) };
            again.keep(dir.path()).unwrap();
            let archive_dir = again.archive_state(dir.path()).unwrap();
            assert!(!dir.path().join(IDENTITY_FILE).exists() && !dir.path().join(STORE_DIR).exists());
            assert!(
                archive_dir.join(IDENTITY_FILE).exists() && archive_dir.join(STORE_DIR).exists(),
                "{}",
                archive_dir.display()
            );
            again.close(dir.path()).unwrap();
            assert!(archive_dir.join(REMOVAL_FILE).exists() && !dir.path().join(REMOVAL_FILE).exists());
        }
    }

    #[test]
    fn record_without_an_archive_number_uses_the_first_archive() {
        let mut text = serde_json::to_value(record(20)).unwrap();
        text.as_object_mut().unwrap().remove("turn").unwrap();
        assert_eq!(serde_json::from_value::<Record>(text).unwrap(), record(20));
    }
}
