//! The result of checking a definition on one node, as agents exchange it and the API shows it.

use serde::{Deserialize, Serialize};

use super::{Millis, Outcome, Requirement, ResourceName};

/// A problem that a node found while checking a definition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeProblem {
    pub resource: ResourceName,
    /// The package file key that the problem concerns.
    pub key: String,
    /// A description of the problem.
    pub what: String,
    pub remedy: String,
    /// The definition is invalid regardless of what is installed on the node.
    pub wrong: bool,
    /// The problem would make a start on that node fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prevents_start: bool,
}

/// What a [`NodeProblem`] means. Members of 0.7.0 have no field for it, so it is encoded in the text and the key, which
/// they pass on unchanged. The constructors below write it, and only [`NodeProblem::meaning`] reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning<'a> {
    /// A requirement is not met.
    Defect,
    /// A risk that does not prevent the package from running.
    Warning,
    /// A check did not complete, as described. It is shown as a warning, and the node is asked again.
    Incomplete(&'a str),
    /// Not a problem: it carries an image's ID to the node that compares the IDs.
    ImageId(&'a str),
}

/// Begins the text of [`Meaning::Warning`] and [`Meaning::Incomplete`].
const WARNING: &str = "warning: ";

/// The key of [`Meaning::Incomplete`].
const INCOMPLETE_KEY: &str = "bin";

/// The key of the warning that a unit has changed on disk.
pub(crate) const OUTDATED_UNIT_KEY: &str = "unit_file";

/// Begins the text of [`Meaning::ImageId`].
const IMAGE_ID: &str = "image ID: ";

impl NodeProblem {
    /// A risk that does not prevent the package from running.
    pub(crate) fn warning(resource: ResourceName, key: &str, what: &str, remedy: &str) -> Self {
        Self {
            resource,
            key: key.to_owned(),
            what: format!("{WARNING}{what}"),
            remedy: remedy.to_owned(),
            wrong: false,
            prevents_start: false,
        }
    }

    /// A check that did not complete, for which the node is asked again.
    pub(crate) fn incomplete(resource: ResourceName, what: &str) -> Self {
        Self::warning(resource, INCOMPLETE_KEY, what, "check the node's disks and load, and retry")
    }

    /// None if the outcome is nothing to report.
    pub(crate) fn of(requirement: &Requirement, outcome: Outcome) -> Option<Self> {
        let Requirement { resource, key, .. } = requirement;
        let unmet = |what, remedy| Self {
            resource: resource.clone(),
            key: (*key).to_owned(),
            what,
            remedy,
            wrong: false,
            prevents_start: false,
        };
        Some(match outcome {
            Outcome::Met | Outcome::Recommends(..) => return None,
            Outcome::Blocks(what, remedy) => Self { prevents_start: true, ..unmet(what, remedy) },
            Outcome::Unmet(what, remedy) => unmet(what, remedy),
            Outcome::BadParameter { what, remedy, is_invalid } => {
                Self { key: "parameters".to_owned(), wrong: is_invalid, ..unmet(what, remedy) }
            }
            Outcome::Risk(what, remedy) => Self::warning(resource.clone(), key, &what, &remedy),
            Outcome::Unknown(why) => {
                let what = format!("cannot verify '{resource}': {why}");
                Self::warning(resource.clone(), key, &what, "only a start of the package on this node can verify it")
            }
            Outcome::Image(id) => unmet(format!("{IMAGE_ID}{id}"), String::new()),
        })
    }

    /// Decodes what the constructors above have written.
    pub(crate) fn meaning(&self) -> Meaning<'_> {
        if let Some(id) = self.what.strip_prefix(IMAGE_ID) {
            return Meaning::ImageId(id);
        }
        let Some(description) = self.what.strip_prefix(WARNING) else { return Meaning::Defect };
        if self.key == INCOMPLETE_KEY { Meaning::Incomplete(description) } else { Meaning::Warning }
    }

    /// Whether it is shown as a warning.
    pub(crate) fn is_warning(&self) -> bool {
        match self.meaning() {
            Meaning::Warning | Meaning::Incomplete(_) => true,
            Meaning::Defect | Meaning::ImageId(_) => false,
        }
    }

    /// The description of [`Meaning::Warning`].
    pub(crate) fn risk(&self) -> Option<&str> {
        match self.meaning() {
            Meaning::Warning => self.what.strip_prefix(WARNING),
            Meaning::Defect | Meaning::Incomplete(_) | Meaning::ImageId(_) => None,
        }
    }

    /// The description, if this is the warning that a unit has changed on disk.
    pub(crate) fn outdated_unit(&self) -> Option<&str> {
        if self.key == OUTDATED_UNIT_KEY { self.risk() } else { None }
    }

    /// The description of [`Meaning::Incomplete`].
    pub(crate) fn incomplete_check(&self) -> Option<&str> {
        match self.meaning() {
            Meaning::Incomplete(description) => Some(description),
            Meaning::Defect | Meaning::Warning | Meaning::ImageId(_) => None,
        }
    }

    /// The problem and its remedy in one phrase.
    pub(crate) fn with_remedy(&self) -> String {
        format!("{} ({})", self.what, self.remedy)
    }
}

/// A timeout that an agent or script recommends. It applies if the package file sets none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Advice {
    pub resource: ResourceName,
    /// `start_timeout`, `stop_timeout`, or `check` for its `timeout`.
    pub key: String,
    /// The recommended minimum.
    pub time: Millis,
}

/// The result of checking a definition on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examination {
    /// In the order of the file.
    pub findings: Vec<NodeProblem>,
    pub advice: Vec<Advice>,
}

impl Examination {
    /// Adds the outcome of a requirement's check.
    pub(crate) fn add(&mut self, requirement: &Requirement, outcome: Outcome) {
        match outcome {
            Outcome::Recommends(key, time) => {
                self.advice.push(Advice { resource: requirement.resource.clone(), key: key.to_owned(), time });
            }
            outcome => self.findings.extend(NodeProblem::of(requirement, outcome)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::Prerequisite;

    #[test]
    fn meanings_keep_their_released_encoding() {
        let need = Requirement::lookup("web".parse().unwrap(), "image", Prerequisite::Image("web".to_owned()));
        let missing = |need| NodeProblem::of(need, Outcome::Unmet("missing".to_owned(), String::new())).unwrap();
        let resource = || need.resource.clone();
        let cases = [
            (missing(&need), "image", "missing", Meaning::Defect, false),
            (NodeProblem::warning(resource(), "image", "old", ""), "image", "warning: old", Meaning::Warning, true),
            (NodeProblem::incomplete(resource(), "slow"), "bin", "warning: slow", Meaning::Incomplete("slow"), true),
            (
                NodeProblem::of(&need, Outcome::Image("1a".to_owned())).unwrap(),
                "image",
                "image ID: 1a",
                Meaning::ImageId("1a"),
                false,
            ),
        ];
        for (finding, key, what, meaning, is_warning) in cases {
            assert_eq!((finding.key.as_str(), finding.what.as_str()), (key, what));
            assert_eq!((finding.meaning(), finding.is_warning()), (meaning, is_warning));
        }
        let program = Requirement { key: "bin", ..need.clone() };
        assert_eq!(missing(&program).meaning(), Meaning::Defect);
    }
}
