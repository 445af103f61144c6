//! Why a package was given to a node, or taken from it: data, and the sentence that everybody shows of it.
//!
//! The state keeps the data, and whoever shows it makes the sentence, so that members of two releases may word it
//! differently and still come to equal states.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::apply::clip;
use super::placement::Obstacle;
use crate::package::{NodeName, PackageName, Preference};

/// Why it was decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// Nobody had it, and this is the first node of its list.
    Preferred {
        /// Who gets it.
        node: NodeName,
    },
    /// Nobody had it, and this is the first node of its list that may.
    FirstEligible {
        /// Who gets it.
        node: NodeName,
    },
    /// Nobody had it, and of the nodes of its list this one fits its wish best.
    Wished {
        /// Who gets it.
        node: NodeName,
        /// The wish.
        placement: Preference,
    },
    /// It runs with another package, which is there.
    Follows {
        /// Who gets it.
        node: NodeName,
        /// Which one.
        with: PackageName,
    },
    /// Its owner's lease has ended without a word.
    Silent {
        /// Who had it.
        owner: NodeName,
        /// Who gets it.
        next: NodeName,
    },
    /// The same, while its agent answers.
    Unheard {
        /// Who had it.
        owner: NodeName,
        /// The port whose datagrams do not come.
        port: u16,
        /// Who gets it.
        next: NodeName,
    },
    /// Its owner is about to end, or is being removed.
    Leaves {
        /// Who has it.
        owner: NodeName,
        /// Which of them.
        obstacle: Obstacle,
        /// Who gets it.
        next: NodeName,
    },
    /// It runs, and clients get no answer there.
    Unreached {
        /// Who has it.
        owner: NodeName,
        /// Why they get none.
        why: String,
        /// Who gets it.
        next: NodeName,
    },
    /// An operator moves it.
    Asked {
        /// Who has it.
        from: NodeName,
        /// Who gets it.
        to: NodeName,
        /// Who asked.
        by: String,
    },
    /// It goes back to a node that stands before its own in the list.
    Home {
        /// Who has it.
        owner: NodeName,
        /// Who gets it.
        next: NodeName,
    },
    /// It stops for one of higher priority, for which there is no room beside it.
    GivesWay {
        /// For which.
        to: PackageName,
        /// Where.
        node: NodeName,
    },
    /// In words alone: everything else, and all that was written before every member could read the others.
    #[serde(untagged)]
    Words(String),
}

/// What is said of an owner whose datagrams alone do not come.
pub fn unheard(owner: &impl fmt::Display, port: u16) -> String {
    format!(
        "no heartbeats arrive from UDP port {port} of {owner}, although its TCP port {port} responds (a firewall \
         between the nodes, or a stalled keeper)"
    )
}

impl Reason {
    /// One word for machines.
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

    /// Whether members of the first level can read it.
    pub fn is_words(&self) -> bool {
        matches!(self, Reason::Words(_))
    }

    /// The same in words.
    #[must_use]
    pub fn in_words(&self) -> Self {
        Reason::Words(self.to_string())
    }

    /// As the state keeps it: no text in it is longer than it may be.
    #[must_use]
    pub fn clipped(&self) -> Self {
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
    use crate::engine::codec::{decode, encode};

    #[test]
    fn words_are_stored_as_the_text_that_they_always_were_and_data_reads_back_the_same() {
        let node = |name: &str| NodeName::new(name).unwrap();
        let words = Reason::from("n1 is silent");
        assert_eq!(encode(&words), encode(&"n1 is silent"));
        let silent = Reason::Silent { owner: node("n1"), next: node("n2") };
        let leaves = Reason::Leaves { owner: node("n1"), obstacle: Obstacle::Ending, next: node("n2") };
        // A text may be the word of a variant.
        for reason in [words, silent, leaves, Reason::from("silent"), Reason::from("")] {
            assert_eq!(decode::<Reason>(&encode(&reason)).unwrap(), reason);
            let json = serde_json::to_string(&reason).unwrap();
            assert_eq!(serde_json::from_str::<Reason>(&json).unwrap(), reason, "{json}");
        }
    }
}
