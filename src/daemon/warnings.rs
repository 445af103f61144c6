//! The current problems of the agent's background tasks, for `status` and the agent's log.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use crate::api::types::health::{Finding, FindingKind};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Sampling,
    Limit,
    Sending,
    CaRotation,
    /// The history cannot be written.
    History,
    /// The agent must restart, but not during fencing.
    Restart,
    /// agent.toml has settings that apply only at join time.
    Configuration,
    /// The node would not return after a reboot.
    InvalidConfiguration,
    /// This address cannot be bound.
    Listener(SocketAddr),
    /// The task with this name has crashed.
    Crash(&'static str),
}

/// At most one warning per topic. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Warnings(Arc<Mutex<BTreeMap<Topic, String>>>);

impl Warnings {
    /// Sets or clears a topic's warning, and logs it when it appears.
    pub(super) fn set(&self, topic: Topic, warning: Option<String>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = all.remove(&topic).is_none();
        all.extend(warning.clone().map(|warning| (topic, warning)));
        drop(all);
        if is_new && let Some(warning) = warning {
            tracing::warn!("{warning}");
        }
    }

    pub(super) fn all(&self) -> Vec<Finding> {
        let finding = |(topic, warning): (&Topic, &String)| match topic {
            Topic::InvalidConfiguration => {
                Finding::new(FindingKind::InvalidConfiguration, warning).hint("correct the file and restart the agent")
            }
            _ => Finding::new(FindingKind::Agent, warning),
        };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().map(finding).collect()
    }
}
