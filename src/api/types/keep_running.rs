//! The state of `maintenance on --all --keep-running`, as the API and `status` show it.

use std::collections::BTreeSet;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::engine::{LogIndex, State};

/// `GET /v1/maintenance/keep-running`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeepRunning {
    /// The last entry applied on the responding node.
    pub applied: LogIndex,
    /// Whether the mode is on.
    pub on: bool,
    /// While the mode is on, the owners that are not extending their leases yet. Afterwards, the owners whose packages
    /// cannot fail over yet.
    pub waiting_for: BTreeSet<String>,
}

impl KeepRunning {
    pub(crate) fn of(state: &State) -> Self {
        Self { applied: state.applied, on: state.coverage.is_on(), waiting_for: state.keep_running_waits_for() }
    }

    /// The awaited nodes, separated by commas.
    pub(crate) fn names(&self) -> String {
        self.waiting_for.iter().join(", ")
    }

    /// What the operator needs to know and do; none when failover works normally.
    pub(crate) fn warning(&self) -> Option<String> {
        let names = self.names();
        let text = match (self.on, self.waiting_for.len()) {
            (false, 0) => return None,
            (true, 0) => ": packages keep running without quorum, and no node takes over from a failed owner (restore \
                          failover with `pkgctl maintenance off --all`)"
                .to_owned(),
            (true, _) => format!(
                ", but the packages on {names} may still stop if quorum is lost: --keep-running is not confirmed there. \
                 Run `pkgctl status` on {names} to check the connection and the keeper's version"
            ),
            (false, count) => {
                let node = if count == 1 { names.as_str() } else { "NODE" };
                format!(
                    " for the packages on {names}: the end of --keep-running is not acknowledged there, so the \
                     packages may still be running. Reconnect {node}, or verify that it is powered off and run `pkgctl \
                     fence confirm {node}`"
                )
            }
        };
        Some(format!("failover is off{text}"))
    }
}
