//! The reasons for assigning, moving or preempting a package, as structured data and as text.
//!
//! The state stores only the data, and the text is rendered for display. Two releases can therefore word it differently
//! and still have equal states.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine::apply::clip;
use crate::engine::reporting::marker::Marker;
use crate::engine::scheduling::placement::Obstacle;
use crate::package::{NodeName, PackageName, Preference};

/// The reason for a decision. `owner` is the previous owner, and `next` the new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The package was unowned, and `node` is first in its list.
    Preferred { node: NodeName },
    /// The package was unowned, and `node` is the first eligible one in its list.
    FirstEligible { node: NodeName },
    /// The package was unowned, and `node` best matches its placement policy.
    Wished { node: NodeName, placement: Preference },
    /// The package must run with another one, which is on `node`.
    Follows { node: NodeName, with: PackageName },
    /// The owner became unresponsive and its lease expired.
    Silent { owner: NodeName, next: NodeName },
    /// Like `Silent`, but the owner's agent still responds.
    Unheard {
        owner: NodeName,
        /// The UDP port from which no datagrams arrive.
        port: u16,
        next: NodeName,
    },
    /// The package cannot stay, for example because its owner is shutting down or being removed.
    Leaves { owner: NodeName, obstacle: Obstacle, next: NodeName },
    /// The package runs, but its owner cannot serve clients.
    Unreached { owner: NodeName, why: String, next: NodeName },
    /// An operator requested the move.
    Asked { from: NodeName, to: NodeName, by: String },
    /// Failback to a more preferred node.
    Home { owner: NodeName, next: NodeName },
    /// The package is preempted by one with a higher priority.
    GivesWay {
        /// The preempting package.
        to: PackageName,
        node: NodeName,
    },
    /// Free text: any other reason, and every reason that was stored at level 1.
    #[serde(untagged)]
    Words(String),
}

/// Describes an owner whose agent responds but whose datagrams do not arrive.
pub fn unheard(owner: &impl fmt::Display, port: u16) -> String {
    format!(
        "no heartbeats arrive from UDP port {port} of {owner}, although its TCP port {port} responds (a firewall \
         between the nodes, or a stalled keeper)"
    )
}

impl Reason {
    /// The machine-readable name.
    pub fn word(&self) -> &'static str {
        match self {
            Reason::Preferred { .. } => "preferred",
            Reason::FirstEligible { .. } => "first_eligible",
            Reason::Wished { .. } => "wished",
            Reason::Follows { .. } => "follows",
            Reason::Silent { .. } => "silent",
            Reason::Unheard { .. } => "unheard",
            Reason::Leaves { .. } => "leaves",
            Reason::Unreached { .. } => "unreached",
            Reason::Asked { .. } => "asked",
            Reason::Home { .. } => "home",
            Reason::GivesWay { .. } => "gives_way",
            Reason::Words(_) => "other",
        }
    }

    /// Whether a switchover with this reason is a failover. An update also moves a package off every-node resources that it restarts.
    pub(crate) fn is_failover(&self) -> bool {
        matches!(self, Reason::Unreached { why, .. } if !Marker::PlannedRestart.marks(why))
    }

    /// Whether this is free text, the only form that level 1 can decode.
    pub(crate) fn is_words(&self) -> bool {
        matches!(self, Reason::Words(_))
    }

    /// Converts the reason to free text.
    #[must_use]
    pub(crate) fn in_words(&self) -> Self {
        Reason::Words(self.to_string())
    }

    /// The text for a decision that has been carried out. The conditions that led to it may have ended since.
    pub(crate) fn in_retrospect(&self) -> String {
        let left = |cause: String, next: &NodeName| format!("{cause}; {next} was the next eligible node");
        match self {
            Reason::FirstEligible { node } | Reason::Wished { node, placement: Preference::Listed } => {
                format!("{node} was the first eligible node")
            }
            Reason::Wished { node, placement: Preference::Fewest } => {
                format!("{node} had the fewest packages among the eligible nodes")
            }
            Reason::Wished { node, placement: Preference::Free } => format!("{node} had the most free capacity"),
            Reason::Silent { owner, next } => left(format!("{owner} was unresponsive"), next),
            Reason::Unheard { owner, port, next } => left(
                format!(
                    "no heartbeats arrived from UDP port {port} of {owner}, although its TCP port {port} responded (a \
                     firewall between the nodes, or a stalled keeper)"
                ),
                next,
            ),
            Reason::Leaves { owner, obstacle, next } => {
                let cause = match obstacle {
                    Obstacle::Leaving => format!("{owner} was being removed"),
                    Obstacle::Ending => format!("{owner} was shutting down"),
                    Obstacle::Apart { other } => format!("{owner} ran '{other}', which must be on a different node"),
                    Obstacle::Full { what } => format!("{owner} lacked capacity ({what})"),
                    Obstacle::Stopped { .. }
                    | Obstacle::Failed { .. }
                    | Obstacle::Drained { .. }
                    | Obstacle::Maintained { .. } => format!("{owner} {obstacle}"),
                    _ => format!("moved off {owner} (at that time: it {obstacle})"),
                };
                left(cause, next)
            }
            Reason::Unreached { owner, next, .. } if !self.is_failover() => {
                left(format!("moved off {owner} for a planned restart"), next)
            }
            Reason::Unreached { owner, why, next } => {
                left(format!("moved off {owner}, which could not serve clients (at that time: {why})"), next)
            }
            Reason::Home { owner, next } => {
                format!("failback: {next} is preferred over {owner} and had been healthy for long enough")
            }
            Reason::Preferred { .. }
            | Reason::Follows { .. }
            | Reason::Asked { .. }
            | Reason::GivesWay { .. }
            | Reason::Words(_) => self.to_string(),
        }
    }

    /// A copy with its strings truncated for storage in the state.
    #[must_use]
    pub(crate) fn clipped(&self) -> Self {
        match self {
            Reason::Words(text) => Reason::Words(clip(text)),
            Reason::Unreached { owner, why, next } => {
                Reason::Unreached { owner: owner.clone(), why: clip(why), next: next.clone() }
            }
            Reason::Asked { from, to, by } => Reason::Asked { from: from.clone(), to: to.clone(), by: clip(by) },
            Reason::Leaves { owner, obstacle, next } => {
                Reason::Leaves { owner: owner.clone(), obstacle: obstacle.clipped(), next: next.clone() }
            }
            short @ (Reason::Preferred { .. }
            | Reason::FirstEligible { .. }
            | Reason::Silent { .. }
            | Reason::Follows { .. }
            | Reason::Wished { .. }
            | Reason::Home { .. }
            | Reason::GivesWay { .. }
            | Reason::Unheard { .. }) => short.clone(),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = |f: &mut fmt::Formatter<'_>, next: &NodeName| write!(f, "; {next} is the next eligible node");
        match self {
            Reason::Preferred { node } => write!(f, "{node} is the preferred node"),
            Reason::FirstEligible { node } => write!(f, "{node} is the first eligible node"),
            Reason::Wished { node, placement } => match placement {
                Preference::Listed => write!(f, "{node} is the first eligible node"),
                Preference::Fewest => write!(f, "{node} has the fewest packages among the eligible nodes"),
                Preference::Free => write!(f, "{node} has the most free capacity"),
            },
            Reason::Follows { node, with } => write!(f, "it must run with '{with}', which is on {node}"),
            Reason::Silent { owner, next: to } => {
                write!(f, "{owner} is unresponsive")?;
                next(f, to)
            }
            Reason::Unheard { owner, port, next: to } => {
                f.write_str(&unheard(owner, *port))?;
                next(f, to)
            }
            Reason::Leaves { owner, obstacle, next: to } => {
                write!(f, "{owner} {obstacle}")?;
                next(f, to)
            }
            Reason::Unreached { owner, why, next: to } => {
                write!(f, "moved off {owner}, which cannot serve clients: {why}")?;
                next(f, to)
            }
            Reason::Asked { from, to, by } => write!(f, "moved from {from} to {to} by {by}"),
            Reason::Home { owner, next } => {
                write!(f, "failback: {next} is preferred over {owner} and has been healthy for long enough")
            }
            Reason::GivesWay { to, node } => {
                write!(f, "preempted on {node} by '{to}', which has a higher priority")
            }
            Reason::Words(text) => f.write_str(text),
        }
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Self {
        Reason::Words(text)
    }
}

impl From<&str> for Reason {
    fn from(text: &str) -> Self {
        Reason::Words(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::base::codec::{decode, encode};

    #[test]
    fn free_text_is_stored_as_a_plain_string_and_all_reasons_round_trip() {
        let node = |name: &str| NodeName::new(name).unwrap();
        let words = Reason::from("n1 is silent");
        assert_eq!(encode(&words), encode(&"n1 is silent"));
        let silent = Reason::Silent { owner: node("n1"), next: node("n2") };
        let leaves = Reason::Leaves { owner: node("n1"), obstacle: Obstacle::Ending, next: node("n2") };
        // Free text may equal a variant's name.
        for reason in [words, silent, leaves, Reason::from("silent"), Reason::from("")] {
            assert_eq!(decode::<Reason>(&encode(&reason)).unwrap(), reason);
            let json = serde_json::to_string(&reason).unwrap();
            assert_eq!(serde_json::from_str::<Reason>(&json).unwrap(), reason, "{json}");
        }
    }
}
