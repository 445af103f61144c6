//! Raft records as stored and transmitted. They are independent of openraft's types, so either can change separately.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::engine::Command;
use crate::engine::NodeId;
use crate::engine::model::command::Entry;

/// One position in the log together with the term that wrote it. Later terms override earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogMark {
    pub term: u64,
    pub index: u64,
}

impl fmt::Display for LogMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (term {})", self.index, self.term)
    }
}

/// The last vote this node gave, or the leader it follows. A node that forgets it can elect two leaders of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub term: u64,
    /// The node that received the vote.
    pub node: NodeId,
    /// Whether a quorum granted it, which makes that node the term's leader.
    pub committed: bool,
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.committed { "leader" } else { "candidate" };
        write!(f, "term {}, {what} {}", self.term, self.node)
    }
}

/// How a member is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The agent's TCP address.
    pub address: SocketAddr,
}

impl Default for Member {
    fn default() -> Self {
        Self { address: SocketAddr::from(([0, 0, 0, 0], 0)) }
    }
}

/// The Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The voter sets. During a change there are two, and a majority of each is needed.
    pub configs: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    pub members: BTreeMap<NodeId, Member>,
}

impl Membership {
    /// All voters, from both sets during a change.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.configs.iter().flatten().copied().collect()
    }

    /// Members that do not vote.
    pub fn learners(&self) -> BTreeSet<NodeId> {
        let voters = self.voters();
        self.members.keys().filter(|id| !voters.contains(id)).copied().collect()
    }
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Payload {
    /// The empty first entry of a new leader.
    Blank,
    /// A pkgctl command.
    Command(Arc<Entry>),
    /// A new membership.
    Membership(Membership),
}

impl Payload {
    /// Whether this is a key/value transaction, which affects no keeper, package or member.
    pub(crate) fn is_about_keys(&self) -> bool {
        matches!(self, Payload::Command(entry) if matches!(entry.command, Command::Kv(_)))
    }
}

/// One entry of Raft's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRecord {
    pub mark: LogMark,
    pub payload: Payload,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::base::codec::{decode, encode};

    #[test]
    fn membership_round_trips_with_ipv4_and_ipv6() {
        let members = [(NodeId(1), "10.0.0.1:1"), (NodeId(2), "[fd00::1]:2")];
        let membership = Membership {
            configs: vec![[NodeId(1)].into(), [NodeId(1), NodeId(2)].into()],
            members: members.map(|(id, at)| (id, Member { address: at.parse().unwrap() })).into(),
        };
        let record =
            LogRecord { mark: LogMark { term: 3, index: 9 }, payload: Payload::Membership(membership.clone()) };
        assert_eq!(decode::<LogRecord>(&encode(&record)), Ok(record));
        assert_eq!(membership.voters(), [NodeId(1), NodeId(2)].into());
        assert_eq!(membership.learners(), BTreeSet::new());
    }

    #[test]
    fn a_later_term_overrides_a_longer_log() {
        assert!(LogMark { term: 2, index: 1 } > LogMark { term: 1, index: 9 });
    }
}
