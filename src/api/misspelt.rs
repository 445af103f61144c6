//! Suggests the package or node that a misspelt name stands for.

use itertools::Itertools;

use crate::engine::access::operator::Grant;
use crate::engine::model::state::State;

/// A name in a refused request that may be misspelt.
#[derive(Clone, Debug)]
pub(crate) enum Suspect {
    Package(String),
    Node(String),
}

impl Suspect {
    /// See [`suggestion`]. A user whose grant names packages is offered only those.
    pub(super) fn suggestion(&self, state: &State, grant: &Grant) -> String {
        match self {
            Suspect::Package(given) => {
                let granted = state.packages.keys().filter(|it| grant.covers(it));
                suggestion(given, granted.map(|name| name.as_str()))
            }
            Suspect::Node(given) => {
                // A package may list a node that has not joined yet.
                let mut listed = state.packages.values().flat_map(|entry| entry.definition.nodes.iter());
                if listed.any(|node| node.as_str() == given) {
                    return String::new();
                }
                suggestion(given, state.nodes.values().map(|node| node.name.as_str()))
            }
        }
    }
}

/// The end of an error message, such as `; did you mean 'web'?`. It is empty unless one known name is clearly the nearest.
pub(crate) fn suggestion<'k>(given: &str, known: impl Iterator<Item = &'k str>) -> String {
    let known: Vec<&str> = known.collect();
    nearest(given, &known).map_or_default(|meant| format!("; did you mean '{meant}'?"))
}

fn nearest<'k>(given: &str, known: &[&'k str]) -> Option<&'k str> {
    if known.contains(&given) {
        return None;
    }
    let given = given.to_lowercase();
    let distances = known.iter().map(|name| (*name, strsim::osa_distance(&given, &name.to_lowercase())));
    let closest = distances.min_set_by_key(|(_, distance)| *distance);
    // Names are often numbered, and `n9` says nothing about whether `n1` or `n2` was meant.
    let [(meant, least)] = closest[..] else { return None };
    let length = meant.len().min(given.len());
    (least < length && least <= 1 + length / 5).then_some(meant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_clearly_nearest_name_is_suggested() {
        let known = ["web", "Postgres", "n1", "n2", "a"];
        for (given, meant) in [
            ("wbe", Some("web")),
            ("WEB", Some("web")),
            ("postgre", Some("Postgres")),
            ("N2", Some("n2")),
            ("n9", None),
            ("b", None),
            ("mail", None),
            ("web", None),
        ] {
            assert_eq!(nearest(given, &known), meant, "{given}");
        }
    }
}
