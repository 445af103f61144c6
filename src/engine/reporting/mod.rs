//! Everything that operators see: events, status, outages and notifications. It may read the state of any subject, and never starts,
//! stops or moves a package.
//!
//! - [`event`], [`reason`] and [`ledger`]: the event log. [`incident`]: failovers, switchovers and restarts derived from it.
//! - [`recent`]: the events that this node has applied, on their way to its history. [`scan`]: a selection from that history.
//! - `event_kind`: the table of all kinds of event.
//! - `serving`: whether a package serves its clients. [`recovery`]: the stored facts about failures that it needs.
//! - [`view`]: package status. [`outage`]: when an outage is announced. [`notice`]: notifications.
//! - [`outcome`]: how an operation has ended. `standby`: whether a node could take over a package.
//! - [`check_warning`]: health checks that fail, or have no result, while their resource counts as healthy.
//! - `drift`: the files that differ between the nodes.
//! - `marker`: facts that released formats carry as text.
//! - [`output`] and `package_log`: the output of programs, and the format of a package's log. `log_times`: when its lines were captured.

pub(crate) mod check_warning;
pub mod drift;
pub mod event;
mod event_kind;
pub mod incident;
pub mod ledger;
pub(crate) mod log_times;
pub(crate) mod marker;
pub mod notice;
pub mod outage;
pub mod outcome;
pub mod output;
pub(crate) mod package_log;
pub mod reason;
pub mod recent;
pub mod recovery;
pub mod scan;
pub(crate) mod serving;
pub(crate) mod standby;
pub mod view;
