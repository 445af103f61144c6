//! The intervals of consensus follow the cluster's profile, and whether it has a witness: an agent whose cluster has changed in that
//! begins again, as after an upgrade, and nothing that runs notices.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::platform::HostPlatform;
use crate::agent::Agent;
use crate::api::backend::Backend;
use crate::engine::{Profile, State};
use crate::raft::store::disk::RealDisk;
use crate::raft::store::identity::write_file;

/// In the state directory, once the timing is another one than that of the profile with which the cluster was made.
pub(super) const FILE: &str = "profile";
/// Members begin again one after the other, so that a majority is always there.
const TURN: Duration = Duration::from_secs(3);
/// How many more turns are waited for members that are not there: then one of them is lost, and not beginning again.
const TURNS_MORE: u32 = 20;

/// What the intervals follow from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timing {
    /// The cluster's profile.
    pub(super) profile: Profile,
    /// Whether a member is a witness, which may be far away.
    pub(super) witness: bool,
}

/// Follows the profile's word in the file where there is one.
const WITNESS: &str = "witness";

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.profile.word())?;
        if self.witness { write!(f, " {WITNESS}") } else { Ok(()) }
    }
}

impl Timing {
    /// That of a cluster which is as this state says; none where it knows of no cluster.
    fn of(state: &State) -> Option<Self> {
        let profile = state.cluster.as_ref()?.profile;
        Some(Self { profile, witness: state.nodes.values().any(|node| node.witness) })
    }

    /// What this agent goes by, whose cluster was made with that profile.
    pub(super) fn read(state_dir: &Path, made_with: Profile) -> Self {
        let text = std::fs::read_to_string(state_dir.join(FILE)).unwrap_or_default();
        let mut words = text.split_whitespace();
        let profile = words.next().and_then(|word| word.parse().ok()).unwrap_or(made_with);
        Self { profile, witness: words.next() == Some(WITNESS) }
    }

    /// Goes by this from the next start on.
    pub(super) fn write(self, state_dir: &Path) -> Result<()> {
        let path = state_dir.join(FILE);
        write_file(&path, format!("{self}\n").as_bytes(), &RealDisk)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Waits until the cluster asks for other timing than that, and it is this node's turn to begin again.
pub(super) async fn changed(agent: &Agent<HostPlatform>, present: Timing) -> Timing {
    let other = || agent.read(Timing::of).filter(|now| *now != present);
    // Waiting on Raft's metrics would wake the agent's main task at every tick, a hundred times a second.
    let mut changes = agent.consensus.changes();
    loop {
        if let Some(now) = other() {
            // Whoever leads is the last: an election by mixed timing is spared.
            let place = agent.read(|state| state.nodes.keys().filter(|id| **id < agent.me).count());
            let last = agent.read(|state| state.nodes.len());
            let turns = if agent.raft().is_leader() { last } else { place };
            tokio::time::sleep(TURN * u32::try_from(turns).unwrap_or(u32::MAX)).await;
            for _ in 0..TURNS_MORE {
                if agent.all_answer().await {
                    break;
                }
                tokio::time::sleep(TURN).await;
            }
            if other() == Some(now) {
                return now;
            }
        }
        if changes.next().await.is_none() {
            return std::future::pending().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_and_a_release_before_wrote_the_profile_alone() {
        let dir = tempfile::tempdir().unwrap();
        let timing = |profile, witness| Timing { profile, witness };
        assert_eq!(Timing::read(dir.path(), Profile::Vm), timing(Profile::Vm, false));
        for written in [timing(Profile::Wan, true), timing(Profile::Default, false)] {
            written.write(dir.path()).unwrap();
            assert_eq!(Timing::read(dir.path(), Profile::Vm), written);
        }
        std::fs::write(dir.path().join(FILE), "fast\n").unwrap();
        assert_eq!(Timing::read(dir.path(), Profile::Vm), timing(Profile::Fast, false));
    }
}
