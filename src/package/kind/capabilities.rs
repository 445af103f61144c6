//! What the engine may assume about a replicated service.

use super::ReplicationMode;
use crate::package::{Millis, NodeName};

/// Each driver states every field, in its own file. There is no default, because a wrong one could lose data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capabilities<'s> {
    pub mode: ReplicationMode,
    /// The copies that must have a write before it is acknowledged.
    pub min_copies: u32,
    /// The nodes whose copies are never promoted.
    pub followers: &'s [NodeName],
    /// The restarts in place that are allowed, and the window in which they are counted.
    pub restarts: (u32, Millis),
    /// pkgctl creates, clones and rewinds the data itself.
    pub manages_files: bool,
    /// A copy can be overwritten on request. Otherwise it resynchronizes itself.
    pub can_rebuild: bool,
    /// A copy keeps its data across a restart.
    pub is_persistent: bool,
    /// The copies are asynchronous, and the positions that they report decide which is promoted (R19).
    pub promotes_by_position: bool,
    /// The primary waits for any one acknowledgement, so only one replica is in sync (R25).
    pub has_one_acknowledger: bool,
    /// A position means the same on every copy, so the floor outlasts a primary.
    pub has_common_positions: bool,
    /// A replica accepts the writes of some clients, so the promotion precedes the start of the package's addresses.
    pub is_promoted_first: bool,
    /// After a halt, the last primary starts first.
    pub resumes_after_halt: bool,
    /// The controller needs `Guidance` besides its orders.
    pub takes_guidance: bool,
    /// The controller reports `Details`, which are stored.
    pub reports_details: bool,
    /// A running copy's warnings mean that clients may be refused now.
    pub has_urgent_warnings: bool,
    /// The driver verifies the result of a reload.
    pub verifies_reload: bool,
    /// A first seed compares the copies, and refuses to replace data that the chosen one lacks.
    pub has_lineage: bool,
    /// The product's name, if `pkgctl check` inspects its installation.
    pub inspected_product: Option<&'static str>,
    /// The key of an inspection's result that, on any node, refuses a first seed.
    pub seed_obstacle: Option<&'static str>,
    /// The key of an inspection's result that, on any node, refuses a restart.
    pub restart_obstacle: Option<&'static str>,
}
