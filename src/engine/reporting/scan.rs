//! Selects the events that are read from a node's history.

use futures::stream::BoxStream;

use crate::engine::reporting::event::Event;
use crate::engine::{LogIndex, WallMillis};
use crate::package::PackageName;

/// Events in log order. Each batch is small, and may be empty or end within an entry. After an error, the events that are
/// still in memory follow.
pub type EventStream = BoxStream<'static, Result<Vec<Event>, Unreadable>>;

#[derive(Debug, thiserror::Error)]
#[error("cannot read the history of this node: {why}; check its disk, or ask another node")]
pub struct Unreadable {
    pub why: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// Only the events of later entries.
    pub after: LogIndex,
    /// Only the events up to this entry.
    pub up_to: Option<LogIndex>,
    /// Events before this time may be omitted.
    pub since: WallMillis,
    pub packages: Packages,
}

/// Whose events are read in addition to those of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Packages {
    #[default]
    All,
    One(PackageName),
    None,
}

impl Scan {
    pub fn selects(&self, event: &Event) -> bool {
        let is_of_package = match (&self.packages, &event.package) {
            (Packages::All, _) | (_, None) => true,
            (Packages::One(wanted), Some(package)) => wanted == package,
            (Packages::None, Some(_)) => false,
        };
        event.index > self.after && self.up_to.is_none_or(|last| event.index <= last) && is_of_package
    }
}
