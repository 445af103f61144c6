//! Plots are scripted fault sequences that random faults would rarely produce. Each is safe only because of a
//! particular rule, most of them in docs/internals/leases.md. A seed selects at most one plot, which runs before each
//! storm.
//!
//! [`roles`] assigns the machines' roles. The other modules implement the plots.

mod dance;
mod drift;
mod rekeyed;
mod released;
mod replay;
mod roles;
mod shrink;
mod stale;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use pkgctl::engine::Profile;

use crate::clock::Clocks;
use crate::run::Shape;
use crate::world::World;
use test_support::Random;

use self::roles::UnmetPrecondition;

/// A scripted fault sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plot {
    /// The owner has the slowest clocks that are allowed, all others the fastest, and it is cut off.
    Drift,
    /// One voter misses renewals, agrees to the expiry, and receives renewals again. Then another voter misses them.
    Dance,
    /// Like `Dance`, but the first voter's keeper restarts in between.
    RestartDance,
    /// Like `RestartDance`, but the restarted keeper's `VoterUp` does not reach the log.
    MuteDance,
    /// A host does not learn that its never-renewed session has expired. Then the voters restart and receive its
    /// renewals.
    StaleHost,
    /// Two members are removed together. Neither they nor the owner learn of the new lease set.
    Shrink,
    /// The owner is cut off, and its earlier renewals are replayed continuously.
    Replays,
    /// Like `Replays`, but all other keepers also restart.
    RestartReplays,
    /// The owner can send datagrams but not receive them.
    Deaf,
    /// A package fails to start; before its release is in the log, the agent restarts.
    Released,
    /// The datagram key is rotated while up to two keepers are cut off from their agents, and leadership may move.
    Rekeyed,
}

/// Each plot is chosen by one in this many seeds. The remaining seeds have no plot.
const SEEDS_PER_PLOT: u64 = 12;

impl Plot {
    pub const ALL: [Self; 11] = [
        Self::Drift,
        Self::Dance,
        Self::RestartDance,
        Self::MuteDance,
        Self::StaleHost,
        Self::Shrink,
        Self::Replays,
        Self::RestartReplays,
        Self::Deaf,
        Self::Released,
        Self::Rekeyed,
    ];

    /// Chooses a random plot, or none.
    pub fn drawn(chance: &mut Random) -> Option<Self> {
        Self::ALL.get(chance.index(SEEDS_PER_PLOT as usize)).copied()
    }

    /// Adjusts the cluster to the plot's requirements.
    pub fn shape(self, shape: &mut Shape) {
        match self {
            Self::Drift => {
                shape.members = 3;
                shape.clocks = Clocks::FirstSlow;
                // With a shorter lease, the combined clock error would be less than the time of a takeover.
                shape.profile = Profile::Default;
            }
            Self::Dance | Self::RestartDance | Self::MuteDance | Self::Shrink => {
                shape.members = 5;
                shape.spare = false;
            }
            Self::StaleHost | Self::Replays | Self::RestartReplays | Self::Deaf | Self::Released | Self::Rekeyed => {
                shape.members = shape.members.max(3);
            }
        }
    }

    /// Runs the plot. The caller must revert the faults that remain.
    ///
    /// # Errors
    /// Fails if no standby takes over (I4) or a harmless operation interrupts a resource (I5). `acts` checks I1 and I2.
    pub async fn play(self, world: &Arc<World>) -> Result<(), String> {
        let played = match self {
            Self::Drift => drift::play(world).await,
            Self::Dance => dance::play(world, dance::Between::Nothing).await,
            Self::RestartDance => dance::play(world, dance::Between::Restart).await,
            Self::MuteDance => dance::play(world, dance::Between::MuteRestart).await,
            Self::StaleHost => stale::play(world).await,
            Self::Shrink => shrink::play(world).await,
            Self::Replays => replay::replays(world, false).await,
            Self::RestartReplays => replay::replays(world, true).await,
            Self::Deaf => replay::deaf(world).await,
            Self::Released => released::play(world).await,
            Self::Rekeyed => rekeyed::play(world).await,
        };
        match played {
            Ok(()) => Ok(()),
            Err(PlotError::UnmetPrecondition(UnmetPrecondition(what))) => {
                world.log(format_args!("{self} is not played to its end: {what}"));
                Ok(())
            }
            Err(PlotError::Violation(what)) => Err(what),
        }
    }
}

/// The reason why a plot ended early.
enum PlotError {
    /// A precondition was not met.
    UnmetPrecondition(UnmetPrecondition),
    /// An invariant was violated.
    Violation(String),
}

impl From<UnmetPrecondition> for PlotError {
    fn from(absent: UnmetPrecondition) -> Self {
        Self::UnmetPrecondition(absent)
    }
}

impl fmt::Display for Plot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl FromStr for Plot {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|plot| plot.to_string() == name);
        found.ok_or_else(|| format!("no such plot; there are {}", Self::ALL.map(|plot| plot.to_string()).join(", ")))
    }
}
