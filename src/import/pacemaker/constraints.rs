//! What runs together, in which order, and on which nodes.

use std::collections::BTreeMap;

use roxmltree::Node;

use super::values::{self, INFINITY as ALWAYS, add_scores, truth};
use super::{Cib, id, property};
use crate::import::draft::{ImportOutcome, Imported};

/// Constraints that `crm_resource --move` and `--ban` leave behind.
const LEFT_BY_MOVES: [&str; 4] = ["cli-prefer-", "cli-ban-", "cli-standby-", "drbd-fence-by-handler-"];

type Element<'d> = Node<'d, 'd>;

/// The constraints on what stands directly in `<resources>`.
pub struct Constraints<'d> {
    tops: Vec<Element<'d>>,
    /// Which package each of them is in.
    package: Vec<usize>,
    /// Which one starts before which.
    before: Vec<(usize, usize)>,
    /// Which ones never share a node.
    apart: Vec<(usize, usize)>,
    /// How much each of them wants each node.
    scores: BTreeMap<(usize, &'d str), i64>,
    /// Whether a node may have only what wants it.
    is_opt_in: bool,
}

fn score(node: Element<'_>) -> i64 {
    match node.attribute("score").or_else(|| node.attribute("kind")).unwrap_or("INFINITY") {
        "Mandatory" => ALWAYS,
        other => values::score(other),
    }
}

impl<'d> Constraints<'d> {
    pub fn read(cib: &Cib<'_, 'd>, tops: &[Element<'d>], nodes: &[String], imported: &mut Imported) -> Self {
        let package = (0..tops.len()).collect();
        let is_opt_in = property(cib, "symmetric-cluster").and_then(truth) == Some(false);
        let mut all = Self {
            tops: tops.to_vec(),
            package,
            before: Vec::new(),
            apart: Vec::new(),
            scores: BTreeMap::new(),
            is_opt_in,
        };
        let constraints = cib.elements("constraints").next();
        let constraints = constraints.iter().flat_map(|all| all.children()).filter(Node::is_element);
        // Who is together is known before an order between them is read.
        let (orders, others): (Vec<_>, Vec<_>) = constraints.partition(|one| one.has_tag_name("rsc_order"));
        for constraint in others.into_iter().chain(orders) {
            let left_out = match constraint.tag_name().name() {
                "rsc_colocation" => all.colocate(constraint),
                "rsc_order" => all.order(constraint),
                "rsc_location" => all.locate(constraint, nodes),
                _ => None,
            };
            if let Some(why) = left_out {
                imported.note((cib.file, cib.line(constraint)), ImportOutcome::LeftOut, id(constraint), why);
            }
        }
        all
    }

    /// The one that a resource is in, by its own name or by that of what it is in.
    fn find(&self, name: &str) -> Option<usize> {
        self.tops.iter().position(|top| top.descendants().any(|node| node.attribute("id") == Some(name)))
    }

    /// Members of the sets of a constraint, in their order.
    fn in_sets(&self, constraint: Element<'d>) -> Vec<usize> {
        let named = constraint.descendants().filter(|node| node.has_tag_name("resource_ref")).map(id);
        named.filter_map(|name| self.find(name)).collect()
    }

    /// Whom a constraint is about: its two ends, or members of its sets.
    fn members(&self, constraint: Element<'d>, ends: [&str; 2]) -> Vec<usize> {
        let ends = ends.into_iter().filter_map(|end| constraint.attribute(end));
        let mut members: Vec<usize> = ends.filter_map(|name| self.find(name)).collect();
        members.extend(self.in_sets(constraint));
        members
    }

    fn colocate(&mut self, constraint: Element<'d>) -> Option<&'static str> {
        let members = self.members(constraint, ["rsc", "with-rsc"]);
        match score(constraint) {
            ALWAYS => {
                for pair in members.windows(2) {
                    let (from, to) = (self.package[pair[1]], self.package[pair[0]]);
                    self.package.iter_mut().filter(|package| **package == from).for_each(|package| *package = to);
                }
                None
            }
            score if score <= -ALWAYS => {
                self.apart.extend(members.windows(2).map(|pair| (pair[0], pair[1])));
                None
            }
            score if score < 0 => {
                Some("advisory anti-colocation is not supported: `apart_from` always keeps packages on different nodes")
            }
            _ => Some("advisory colocation is not supported: `with` always runs a package on the same node as another"),
        }
    }

    fn order(&mut self, constraint: Element<'d>) -> Option<&'static str> {
        let members = self.members(constraint, ["first", "then"]);
        if constraint.attribute("kind") == Some("Serialize") {
            return Some("serialization is not supported: packages can start at the same time");
        }
        let is_between = members.windows(2).any(|pair| self.package[pair[0]] != self.package[pair[1]]);
        if is_between && score(constraint) < ALWAYS {
            return Some("optional ordering is not supported: `after` always makes a package wait for another");
        }
        let mut stages = self.stages(constraint);
        // An order of stops is that of starts, reversed.
        if constraint.attribute("first-action") == Some("stop") {
            stages.reverse();
        }
        for pair in stages.windows(2) {
            self.before.extend(pair[0].iter().flat_map(|first| pair[1].iter().map(move |then| (*first, *then))));
        }
        let is_asymmetric = is_between && constraint.attribute("symmetrical").and_then(truth) == Some(false);
        is_asymmetric
            .then_some("symmetrical=false is not supported: `after` also stops a package before the other stops")
    }

    /// The members of an order, in groups that start one after the other.
    fn stages(&self, constraint: Element<'d>) -> Vec<Vec<usize>> {
        let ends = ["first", "then"].into_iter().filter_map(|end| self.find(constraint.attribute(end)?));
        let mut stages: Vec<Vec<usize>> = ends.map(|one| vec![one]).collect();
        for set in constraint.children().filter(|node| node.has_tag_name("resource_set")) {
            match set.attribute("sequential").and_then(truth) {
                Some(false) => stages.push(self.in_sets(set)),
                Some(true) | None => stages.extend(self.in_sets(set).into_iter().map(|one| vec![one])),
            }
        }
        stages.retain(|stage| !stage.is_empty());
        stages
    }

    fn locate(&mut self, constraint: Element<'d>, nodes: &[String]) -> Option<&'static str> {
        if LEFT_BY_MOVES.iter().any(|start| id(constraint).starts_with(start)) {
            return Some("constraints left by a move or ban are not imported: adjust `nodes` if it is meant to last");
        }
        let Some(top) = constraint.attribute("rsc").and_then(|name| self.find(name)) else {
            let is_fence = constraint.attribute("rsc").is_some();
            return (!is_fence)
                .then_some("resource name patterns are not imported: set the order of `nodes` in each package");
        };
        if let Some(node) = constraint.attribute("node") {
            return self.add_score(top, node, score(constraint), nodes);
        }
        let mut left_out = None;
        // As crmsh and pcs write "on this node": a rule with one expression about its name.
        for rule in constraint.children().filter(|node| node.has_tag_name("rule")) {
            let expressions: Vec<_> = rule.children().filter(Node::is_element).collect();
            let node = match expressions.as_slice() {
                [one] if one.attribute("attribute") == Some("#uname") && one.attribute("operation") == Some("eq") => {
                    one.attribute("value")
                }
                _ => None,
            };
            let Some(node) = node else {
                return Some(
                    "rules are not imported: a health check in the package may be able to test the same condition",
                );
            };
            left_out = left_out.or(self.add_score(top, node, score(rule), nodes));
        }
        left_out
    }

    fn add_score(&mut self, top: usize, node: &'d str, score: i64, nodes: &[String]) -> Option<&'static str> {
        let sum = self.scores.entry((top, node)).or_default();
        *sum = add_scores(*sum, score);
        let is_unknown = !nodes.iter().any(|known| known == node);
        is_unknown.then_some("no imported node has the name in this constraint: adjust `nodes` in the package")
    }

    /// What has to run before some that run together, and what never shares their node.
    pub fn others(&self, together: &[Element<'d>]) -> [Vec<Element<'d>>; 2] {
        let is_in = |one: usize| together.contains(&self.tops[one]);
        let before = self.before.iter().filter(|(first, then)| is_in(*then) && !is_in(*first)).map(|(first, _)| *first);
        let apart = self.apart.iter().filter(|(one, other)| is_in(*one) && !is_in(*other)).map(|(_, other)| *other);
        [before.collect::<Vec<_>>(), apart.collect()].map(|found| found.into_iter().map(|one| self.tops[one]).collect())
    }

    /// What has to run together, each in the order of its starts.
    pub fn packages(&self) -> Vec<Vec<Element<'d>>> {
        let mut packages: Vec<Vec<usize>> = Vec::new();
        for (index, package) in self.package.iter().enumerate() {
            match packages.iter_mut().find(|members| self.package[members[0]] == *package) {
                Some(members) => members.push(index),
                None => packages.push(vec![index]),
            }
        }
        packages
            .into_iter()
            .map(|members| self.sorted(members).into_iter().map(|index| self.tops[index]).collect())
            .collect()
    }

    /// As the orders have it, and else as the file has it.
    fn sorted(&self, mut left: Vec<usize>) -> Vec<usize> {
        let mut sorted = Vec::new();
        while !left.is_empty() {
            let waits = |one: &usize| {
                self.before.iter().any(|(first, then)| then == one && first != one && left.contains(first))
            };
            // Orders in a circle have no first.
            let next = left.iter().position(|one| !waits(one)).unwrap_or(0);
            sorted.push(left.remove(next));
        }
        sorted
    }

    /// Nodes that they may run on, the wanted ones first.
    pub fn nodes(&self, together: &[Element<'d>], all: &[String]) -> Vec<String> {
        let members: Vec<usize> =
            together.iter().filter_map(|top| self.tops.iter().position(|other| other == top)).collect();
        // Any member can forbid a node: by a negative score, or in an opt-in cluster by having none.
        let wanted = |node: &String| {
            members.iter().try_fold(0, |sum, top| {
                let own = self.scores.get(&(*top, node.as_str())).copied().or((!self.is_opt_in).then_some(0));
                own.filter(|own| *own >= 0).map(|own| add_scores(sum, own))
            })
        };
        let mut nodes: Vec<(i64, &String)> = all.iter().filter_map(|node| Some((-wanted(node)?, node))).collect();
        nodes.sort_by_key(|(unwanted, _)| *unwanted);
        nodes.into_iter().map(|(_, node)| node.clone()).collect()
    }

    /// What a package is called: by its group, if there is one.
    pub fn name(&self, together: &[Element<'d>]) -> &'d str {
        let group = together.iter().find(|top| top.has_tag_name("group"));
        let primitive = together.iter().find(|top| top.has_tag_name("primitive"));
        group.or(primitive).or(together.first()).map_or("", |top| id(*top))
    }
}
