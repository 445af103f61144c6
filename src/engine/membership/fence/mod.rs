//! External fencing: powering off a node whose resources may outlive its lease.
//!
//! A package waits for fencing only if it has such a resource and its old owner has a fence device. `wait` has the waits without
//! a device. This module holds the state and validation, and performs no I/O.

pub mod call;
pub(crate) mod distrust;
pub(crate) mod levels;
pub mod metadata;
pub mod secret;
pub(crate) mod turns;
pub(crate) mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::distrust::PowerTest;
pub use self::levels::LeveledDevice;
use self::secret::{secrets_of, shown, strike};
use crate::engine::base::backoff::Backoff;
use crate::engine::{Feature, LogIndex, NodeId, SessionId, State, WallMillis};
use crate::package::{Millis, NodeName, PackageName};

/// Maximum number of options per device.
pub(crate) const OPTIONS_MAX: usize = 64;
/// Longest name or value of an option, and longest path of an agent, in bytes.
pub(crate) const OPTION_MAX_BYTES: usize = 1024;
/// Minimum timeout of one action. No fence agent could work with less.
pub const TIMEOUT_MIN: Millis = Millis::from_secs(1);
/// Maximum timeout of one action.
pub(crate) const TIMEOUT_MAX: Millis = Millis::from_secs(600);
/// Default timeout of one action.
pub const TIMEOUT_DEFAULT: Millis = Millis::from_secs(60);
/// Pause after the first attempt that failed; each further one doubles it, up to [`RETRY_MAX`].
pub(crate) const RETRY_FIRST: Millis = Millis::from_secs(5);
/// Longest pause between two attempts.
pub(crate) const RETRY_MAX: Millis = Millis::from_secs(80);
pub(crate) const BACKOFF: Backoff = Backoff { first: RETRY_FIRST.duration(), max: RETRY_MAX.duration() };
/// How a node is fenced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum FenceAction {
    /// Power off, verified with `status`.
    #[default]
    Off,
    /// Off and on again.
    Reboot,
}

impl FenceAction {
    /// The action name passed to the fence agent.
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// A node's fence device. Its `Debug` output masks secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceDevice {
    /// The fence agent, an absolute path.
    pub agent: String,
    /// The options passed to the agent.
    pub options: BTreeMap<String, String>,
    pub action: FenceAction,
    /// The timeout of one action.
    pub timeout: Millis,
    /// The delay before the action.
    #[serde(default)]
    pub delay: Millis,
}

impl FenceDevice {
    /// A copy with its secrets masked, for display.
    pub fn masked(&self) -> Self {
        let options = self.options.iter().map(|(name, value)| (name.clone(), shown(name, value))).collect();
        Self { options, ..self.clone() }
    }

    /// A copy with only the options' values that are known to be harmless.
    pub(crate) fn harmless(&self) -> Self {
        let shown = |(name, value): (&String, &String)| (name.clone(), secret::shown_if_harmless(name, value));
        Self { options: self.options.iter().map(shown).collect(), ..self.clone() }
    }

    /// Masks this device's secrets in `text`.
    pub(crate) fn censor(&self, text: &str) -> String {
        let secrets: Vec<String> = self.options.iter().flat_map(|(name, value)| secrets_of(name, value)).collect();
        strike(text, secrets.iter().map(String::as_str))
    }

    /// The validation errors that do not depend on the agent's metadata.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !self.agent.starts_with('/') || self.agent.len() > OPTION_MAX_BYTES || self.agent.contains('\0') {
            problems.push("the fence agent must be an absolute path, like /usr/sbin/fence_ipmilan".to_owned());
        }
        if self.options.len() > OPTIONS_MAX {
            problems.push(format!("too many options: {}; the limit is {OPTIONS_MAX}", self.options.len()));
        }
        for (name, value) in &self.options {
            let plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
            if name.is_empty() || name.len() > OPTION_MAX_BYTES || !name.chars().all(plain) {
                problems.push(format!(
                    "'{}' is not a valid option name: use letters, digits, _ and -",
                    name.escape_debug()
                ));
            }
            if value.len() > OPTION_MAX_BYTES || value.contains(['\n', '\r', '\0']) {
                problems.push(format!("the value of '{name}' must be one line of at most {OPTION_MAX_BYTES} bytes"));
            }
            if matches!(name.as_str(), "action" | "nodename") {
                problems.push(format!("option '{name}' is set by pkgctl; remove it"));
            }
        }
        if !(TIMEOUT_MIN..=TIMEOUT_MAX).contains(&self.timeout) {
            let given = self.timeout;
            problems.push(format!("the timeout must be between {TIMEOUT_MIN} and {TIMEOUT_MAX}, not {given}"));
        }
        if self.delay > TIMEOUT_MAX {
            problems.push(format!("the delay must be at most {TIMEOUT_MAX}, not {}", self.delay));
        }
        problems
    }

    /// The agent's standard input.
    pub fn input(&self, node: &NodeName, action: &str) -> String {
        let options = self.options.iter().map(|(name, value)| format!("{name}={value}\n"));
        let own = [format!("nodename={node}\n"), format!("action={action}\n")];
        options.chain(own).collect()
    }
}

impl fmt::Debug for FenceDevice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = self.masked();
        let Self { agent, options, action, timeout, delay } = &shown;
        let mut fields = f.debug_struct("FenceDevice");
        fields.field("agent", agent).field("options", options).field("action", action);
        fields.field("timeout", timeout).field("delay", delay).finish()
    }
}

/// A package that has lost its owner, and waits until that node is fenced or has stopped it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Awaiting {
    /// The node that may still run the package.
    pub node: NodeId,
    /// The expired session. Any proof that its resources have stopped ends the wait.
    pub session: SessionId,
    pub since: WallMillis,
    /// The wait also ends after this time. It needs level 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<Millis>,
}

/// The progress of fencing one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fencing {
    /// The entry that began the last attempt; 0 before the first.
    pub begun: LogIndex,
    /// An operator's order, until it is carried out or has failed.
    pub ordered: Option<FenceAction>,
    /// Whether the last attempt is in progress.
    pub under_way: bool,
    /// Whether an operator ordered the last attempt.
    #[serde(default)]
    pub by_order: bool,
    /// When the last attempt began or failed.
    pub since: WallMillis,
    /// The number of consecutive failures, excluding attempts that an operator ordered.
    pub failures: u32,
    /// The error of the last failure.
    pub failure: Option<String>,
}

impl Fencing {
    /// Describes the last failure, if any.
    pub fn failed(&self) -> Option<String> {
        let why = self.failure.as_ref()?;
        Some(match self.failures {
            _ if self.by_order => format!("manual fencing failed: {why}"),
            1 => format!("failed once: {why}"),
            failures => format!("failed {failures} times, last error: {why}"),
        })
    }

    /// The backoff before the next attempt.
    pub fn pause(&self) -> Millis {
        BACKOFF.nth(self.failures.saturating_sub(1)).into()
    }
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceOutcome {
    /// The machine was powered off or rebooted after the attempt began.
    Fenced {
        action: FenceAction,
        /// The node that ran the fence agent.
        by: NodeId,
    },
    /// The machine's state is unknown.
    Failed {
        /// The agents' errors, with secrets masked.
        why: String,
    },
}

impl State {
    /// Whether the package must wait for fencing when its owner's session expires: a resource may outlive the lease,
    /// the node has a fence device, and no attempt that began after the session's registration has succeeded.
    pub(crate) fn must_fence(&self, package: &PackageName, node: NodeId, session: SessionId) -> bool {
        // The owner may still run an older definition.
        let unenforced = self.packages.get(package).is_some_and(|entry| {
            let was = self.was_unenforced.get(package) == Some(&entry.last_token);
            was || entry.definition.unenforced().is_some() || self.is_uncontained(package, node)
        });
        unenforced && self.has_fence_device(node) && !self.was_fenced_after(node, session)
    }

    /// Whether the node was fenced or confirmed off after this session began.
    fn was_fenced_after(&self, node: NodeId, session: SessionId) -> bool {
        self.fenced.get(&node).is_some_and(|begun| begun.0 > session.0)
    }

    /// The nodes that are to be fenced: packages wait for it, or an operator ordered it.
    pub(crate) fn to_be_fenced(&self) -> BTreeSet<NodeId> {
        let ordered = self.fencing.iter().filter(|(_, fencing)| fencing.ordered.is_some()).map(|(node, _)| *node);
        self.awaiting.values().map(|awaiting| awaiting.node).chain(ordered).collect()
    }

    /// A node whose fencing is in progress or about to start. One that waits for a retry or for an operator does not count.
    pub(crate) fn being_fenced(&self) -> Option<NodeId> {
        let is_active = |fencing: &Fencing| fencing.under_way || fencing.ordered.is_some() || fencing.failures == 0;
        let mut nodes = self.to_be_fenced().into_iter();
        nodes.find(|node| self.has_fence_device(*node) && self.fencing.get(node).is_none_or(is_active))
    }

    /// The packages that wait until a node is fenced.
    pub(crate) fn waiting_for(&self, node: NodeId) -> Vec<&PackageName> {
        self.awaiting.iter().filter(|(_, awaiting)| awaiting.node == node).map(|(package, _)| package).collect()
    }

    /// The action with which the node would be fenced now.
    pub fn fence_action(&self, node: NodeId) -> Option<FenceAction> {
        let device = self.first_fence_device(node)?;
        Some(self.fencing.get(&node).and_then(|fencing| fencing.ordered).unwrap_or(device.action))
    }

    /// If the package awaits fencing, a message with the progress and the remedy.
    pub(crate) fn fence_wait(&self, package: &PackageName) -> Option<String> {
        let awaiting = self.awaiting.get(package)?;
        let node = self.name_of(awaiting.node);
        let confirm = format!("if you have verified that {node} is off, run `pkgctl fence confirm {node}`");
        if let Some(limit) = self.wait_limit(awaiting) {
            return Some(format!("waiting up to {limit} for {node} to stop the service; {confirm}"));
        }
        if self.supports(Feature::ConfirmedTakeovers) && !self.has_fence_device(awaiting.node) {
            return Some(format!(
                "waiting until {node} confirms its stop, because it has no fence device; bring it back or, {confirm}"
            ));
        }
        let progress = match self.fencing.get(&awaiting.node) {
            _ if !self.has_fence_device(awaiting.node) => "its fence device was deleted".to_owned(),
            Some(fencing) if fencing.under_way => "in progress".to_owned(),
            Some(Fencing { by_order: true, failure: Some(why), .. }) => {
                format!("manual fencing failed: {why}; automatic attempts continue")
            }
            Some(Fencing { failures, failure: Some(why), .. }) => format!("attempt {failures} failed: {why}"),
            Some(_) | None => "about to start".to_owned(),
        };
        Some(format!("waiting until {node} is fenced ({progress}); {confirm}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(options: &[(&str, &str)]) -> FenceDevice {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let agent = "/usr/sbin/fence_ipmilan".to_owned();
        FenceDevice { agent, options, action: FenceAction::Off, timeout: TIMEOUT_DEFAULT, delay: Millis(0) }
    }

    #[test]
    fn debug_masked_and_censor_all_hide_secrets() {
        let device = device(&[("ip", "10.0.0.9"), ("passwd", "hunter2"), ("u", "https://a:tr0ub@b"), ("apikey", "k9")]);
        let said = device.censor("login failed for admin:hunter2 (k9) and tr0ub");
        for shown in [format!("{device:?}"), format!("{:?}", device.masked()), said] {
            assert!(!shown.contains("hunter2") && !shown.contains("tr0ub") && !shown.contains("k9"), "{shown}");
        }
        assert!(format!("{device:?}").contains("10.0.0.9"));
        assert_eq!(device.masked().options["passwd"], secret::MASK);
    }

    #[test]
    fn the_agent_reads_options_as_lines_and_the_action_last() {
        let input = device(&[("ip", "10.0.0.9"), ("plug", "1")]).input(&NodeName::new("n1").unwrap(), "off");
        assert_eq!(input, "ip=10.0.0.9\nplug=1\nnodename=n1\naction=off\n");
    }

    #[test]
    fn all_problems_of_a_device_are_reported_together() {
        let mut bad = device(&[("ip", "a\nb"), ("action", "on"), ("x y", "1")]);
        bad.agent = "fence_ipmilan".to_owned();
        bad.timeout = Millis(0);
        assert_eq!(bad.problems().len(), 5, "{:?}", bad.problems());
        assert!(device(&[("ip", "10.0.0.9")]).problems().is_empty());
    }

    #[test]
    fn a_timeout_out_of_range_is_refused() {
        for (ms, good) in [(1, false), (999, false), (1_000, true), (600_000, true), (600_001, false)] {
            let problems = FenceDevice { timeout: Millis(ms), ..device(&[]) }.problems();
            assert_eq!(problems.is_empty(), good, "{ms}: {problems:?}");
        }
    }

    #[test]
    fn failures_are_counted_in_good_english() {
        let failed = |failures, by_order| {
            Fencing { failures, by_order, failure: Some("x".to_owned()), ..Fencing::default() }.failed().unwrap()
        };
        assert_eq!(failed(1, false), "failed once: x");
        assert_eq!(failed(2, false), "failed 2 times, last error: x");
        assert_eq!(failed(2, true), "manual fencing failed: x");
        assert_eq!(Fencing::default().failed(), None);
    }

    #[test]
    fn a_node_is_being_fenced_only_until_an_attempt_fails() {
        let mut state = State::default();
        let node = NodeId(3);
        let awaiting = Awaiting { node, session: SessionId(4), since: WallMillis(0), limit: None };
        state.awaiting.insert(PackageName::new("web").unwrap(), awaiting);
        assert_eq!(state.being_fenced(), None, "without a device, only an operator can end the wait");
        state.fence_devices.insert(node, device(&[]));
        assert_eq!(state.being_fenced(), Some(node));
        for (under_way, expected) in [(false, None), (true, Some(node))] {
            state.fencing.insert(node, Fencing { failures: 1, under_way, ..Fencing::default() });
            assert_eq!(state.being_fenced(), expected);
        }
    }

    #[test]
    fn the_retry_pause_doubles_up_to_its_limit() {
        let pause = |failures| Fencing { failures, ..Fencing::default() }.pause();
        assert_eq!([1, 2, 3, 5, 6, u32::MAX].map(|n| pause(n).0 / 1000), [5, 10, 20, 80, 80, 80]);
    }
}
