//! Pacemaker's rules for booleans, scores and sets of attributes.

use std::cmp::Reverse;

use roxmltree::Node;

/// The score that means "must"; its negative means "must not".
pub const INFINITY: i64 = 1_000_000;

pub fn truth(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

pub fn score(text: &str) -> i64 {
    match text.trim() {
        "INFINITY" | "+INFINITY" => INFINITY,
        "-INFINITY" => -INFINITY,
        other => other.parse().unwrap_or(0).clamp(-INFINITY, INFINITY),
    }
}

/// A ban outweighs everything, even INFINITY.
pub fn add_scores(one: i64, other: i64) -> i64 {
    match (one.min(other), one.max(other)) {
        (least, _) if least <= -INFINITY => -INFINITY,
        (_, most) if most >= INFINITY => INFINITY,
        _ => (one + other).clamp(-INFINITY, INFINITY),
    }
}

/// The effective names and values in an element's own `instance_attributes` or `meta_attributes`. The set with the highest score
/// wins, and among equals the first. Conditional sets are ignored.
pub fn pairs<'d>(node: Node<'d, 'd>, tag: &'static str) -> impl Iterator<Item = (&'d str, &'d str)> {
    let sets = node.children().filter(|child| child.has_tag_name(tag)).filter_map(resolve);
    let mut sets: Vec<_> = sets.filter(|set| !is_conditional(*set)).collect();
    sets.sort_by_key(|set| Reverse(set.attribute("score").map_or(0, score)));
    let mut found: Vec<(&str, &str)> = Vec::new();
    for pair in sets.iter().flat_map(Node::descendants).filter_map(resolve) {
        let pair = pair.attribute("name").zip(pair.attribute("value"));
        found.extend(pair.filter(|(name, _)| found.iter().all(|(known, _)| known != name)));
    }
    found.into_iter()
}

/// Whether a set of attributes applies only where its rule holds.
pub fn is_conditional(set: Node<'_, '_>) -> bool {
    set.children().any(|child| child.has_tag_name("rule"))
}

/// The element itself, or the one that its `id-ref` names.
fn resolve<'d>(node: Node<'d, 'd>) -> Option<Node<'d, 'd>> {
    let Some(name) = node.attribute("id-ref") else { return Some(node) };
    node.document().descendants().find(|other| other.attribute("id") == Some(name))
}
