//! Location constraints: the score of each resource on each node, and rules about ping resources.

use std::collections::BTreeMap;

use regex_lite::Regex;

use super::cib::{Cib, Element, children, id};
use super::cluster::Cluster;
use super::primitive::Primitive;
use super::resources::{Outcome, Resources, Shape, Span};
use super::rules;
use super::values::{INFINITY, Role, add_scores, parse_bool, role, score};

/// The score on each node, where a constraint gives one.
type Scores = Vec<Option<i64>>;

/// A rule that keeps resources on nodes that reach some addresses.
pub(crate) struct PingRule<'d> {
    pub constraint: Element<'d>,
    pub resource: Span,
    pub addresses: Vec<&'d str>,
}

pub(crate) struct Locations<'d> {
    /// By the bounds of the resource's span, and whether the score is only for its promotion.
    scores: BTreeMap<(usize, usize, bool), Scores>,
    /// Whether a resource runs only where a constraint gives it a score.
    is_opt_in: bool,
    pub pings: Vec<PingRule<'d>>,
}

impl<'d> Locations<'d> {
    pub fn read(cib: &'d Cib<'d>, cluster: &Cluster<'d>, resources: &Resources<'d>) -> Self {
        let is_opt_in = cluster.properties.read("symmetric-cluster", parse_bool) == Some(false);
        let mut all = Self { scores: BTreeMap::new(), is_opt_in, pings: Vec::new() };
        for constraint in cib.entries("constraints", "rsc_location") {
            if let Err(why) = all.add(cib, cluster, resources, constraint) {
                cib.omit(constraint, id(constraint), why);
            }
        }
        for member in &resources.members {
            if matches!(member.outcome, Outcome::Ping(_)) && !cib.is_covered(member.element) {
                cib.omit(
                    member.element,
                    id(member.element),
                    "no imported rule uses it: to prefer nodes that reach these hosts, set the package key `ping`",
                );
            }
        }
        all
    }

    fn add(
        &mut self,
        cib: &'d Cib<'d>,
        cluster: &Cluster<'d>,
        resources: &Resources<'d>,
        constraint: Element<'d>,
    ) -> Result<(), &'static str> {
        if id(constraint).starts_with("cli-prefer-") {
            return Err("a preference left by a move is not imported: reorder `nodes` if it is meant to last");
        }
        let spans = targets(cib, resources, constraint).ok_or("it refers to an unknown resource")?;
        let omit_mandatory = |element, why| {
            cib.cover(element);
            for span in spans.iter() {
                cib.must_resolve(resources.element_of(span), element, id(constraint), why);
            }
        };
        if id(constraint).starts_with("drbd-fence-by-handler-") {
            let why = "DRBD has marked the other copy as outdated: run `pkgctl replica seed PACKAGE --from NODE` with \
                 the node in this constraint";
            omit_mandatory(constraint, why);
            return Ok(());
        }
        if spans.is_empty() {
            // Any member can run a fence agent.
            cib.ignore(constraint);
            return Ok(());
        }
        cib.read(constraint, "resource-discovery", |mode| matches!(mode, "always" | "never").then_some(()));
        let mut found: Vec<(Option<Role>, Scores)> = Vec::new();
        if let Some(uname) = cib.text(constraint, "node") {
            let node = cluster.find(uname).ok_or("its node was not imported: check the package key `nodes`")?;
            let score = cib.read(constraint, "score", score).ok_or("its score is missing or invalid")?;
            found.push((None, (0..cluster.hosts.len()).map(|index| (index == node).then_some(score)).collect()));
        }
        for rule in children(constraint, "rule").filter_map(|rule| cib.resolve(rule)) {
            if let Some(addresses) = pinged(cib, resources, rule) {
                self.pings.extend(spans.iter().map(|span| PingRule {
                    constraint,
                    resource: span.clone(),
                    addresses: addresses.clone(),
                }));
            } else if let Some(scores) = evaluate(cib, cluster, rule) {
                found.push((cib.read(rule, "role", role), scores));
            } else {
                let why = "rules about the time or transient node attributes are not imported, so any listed node can run the \
                     package: adjust `nodes`, set `ping`, or test the condition in a health check";
                match rule.attribute("score").and_then(score) {
                    Some(0..INFINITY) if !self.is_opt_in => cib.omit(rule, id(constraint), why),
                    Some(_) | None => omit_mandatory(rule, why),
                }
            }
        }
        if !found.is_empty() && ["cli-ban-", "cli-standby-"].iter().any(|start| id(constraint).starts_with(start)) {
            cib.differs(
                constraint,
                id(constraint),
                "this ban was left by a move or ban command, and is now permanent: to lift it, add the node to \
                 `nodes`",
            );
        }
        let general = cib.read(constraint, "role", role);
        for ((role, scores), span) in found.iter().flat_map(|found| spans.iter().map(move |span| (found, span))) {
            let is_promotable = resources.shape_of(span) == Shape::Promotable;
            let for_promotion = match role.or(general) {
                None | Some(Role::Started | Role::Unpromoted) => false,
                Some(Role::Promoted) if is_promotable => true,
                Some(Role::Promoted | Role::Stopped) => {
                    return Err("the resource never has the role in this constraint");
                }
            };
            let sums =
                self.scores.entry((span.start, span.end, for_promotion)).or_insert_with(|| vec![None; scores.len()]);
            for (sum, score) in sums.iter_mut().zip(scores) {
                *sum = score.map(|score| add_scores(sum.unwrap_or(0), score)).or(*sum);
            }
        }
        Ok(())
    }

    /// The scores of the resources that contain a member, each with whether it is only for promotion.
    fn of(&self, member: usize, node: usize) -> impl Iterator<Item = (i64, bool)> {
        let containing = self.scores.iter().filter(move |((start, end, _), _)| (*start..*end).contains(&member));
        containing.filter_map(move |((.., for_promotion), scores)| Some((scores[node]?, *for_promotion)))
    }

    /// Whether Pacemaker certainly allows the member on the node.
    pub fn allows(&self, member: usize, node: usize) -> bool {
        self.may_allow(member, node) && self.of(member, node).all(|(score, _)| score >= 0)
    }

    /// Whether it allows the member there at least as an unpromoted copy.
    pub(crate) fn allows_copy(&self, member: usize, node: usize) -> bool {
        self.may_allow(member, node) && self.of(member, node).all(|(score, for_promotion)| score >= 0 || for_promotion)
    }

    /// Whether it does so if the preferences of other resources outweigh negative scores.
    pub(crate) fn may_allow(&self, member: usize, node: usize) -> bool {
        let scores = || self.of(member, node).filter(|(_, for_promotion)| !for_promotion);
        scores().all(|(score, _)| score > -INFINITY) && (!self.is_opt_in || scores().next().is_some())
    }

    /// The scores that the resources starting at a member give a node.
    pub(crate) fn preferences(&self, member: usize, node: usize) -> impl Iterator<Item = i64> {
        self.scores.range((member, 0, false)..(member + 1, 0, false)).filter_map(move |(_, scores)| scores[node])
    }
}

/// The resources that a constraint applies to. None if it names an unknown one.
fn targets<'d>(cib: &Cib<'d>, resources: &Resources<'d>, constraint: Element<'d>) -> Option<Vec<Span>> {
    if let Some(pattern) = cib.text(constraint, "rsc-pattern") {
        let (is_inverted, pattern) = pattern.strip_prefix('!').map_or((false, pattern), |rest| (true, rest));
        let pattern = Regex::new(pattern).ok()?;
        let units = resources.units.iter().filter(|unit| pattern.is_match(id(unit.element)) != is_inverted);
        return Some(units.map(|unit| unit.members.clone()).collect());
    }
    let sets = children(constraint, "resource_set").inspect(|set| cib.touch(*set));
    let in_sets = sets.flat_map(|set| children(set, "resource_ref")).filter_map(|one| cib.text(one, "id"));
    let named: Vec<Vec<Span>> = cib
        .text(constraint, "rsc")
        .into_iter()
        .chain(in_sets)
        .map(|name| resources.named(cib, name))
        .collect::<Option<_>>()?;
    (!named.is_empty()).then(|| named.concat())
}

fn evaluate<'d>(cib: &Cib<'d>, cluster: &Cluster<'d>, rule: Element<'d>) -> Option<Scores> {
    let on = |host| {
        let score = match cib.read(rule, "score", score) {
            Some(score) => score,
            None => {
                rules::attribute(cluster, cib.text(rule, "score-attribute")?, host)?.map_or(Some(-INFINITY), score)?
            }
        };
        Some(rules::holds(cib, cluster, rule, host)?.then_some(score))
    };
    cluster.hosts.iter().map(on).collect()
}

/// The addresses of the ping resource whose attribute a rule tests.
fn pinged<'d>(cib: &'d Cib<'d>, resources: &Resources<'d>, rule: Element<'d>) -> Option<Vec<&'d str>> {
    let name = rules::prefers_positive(rule, rule.attribute("score").and_then(score))?;
    let ping = resources.members.iter().find(|member| matches!(member.outcome, Outcome::Ping(its) if its == name))?;
    let addresses = Primitive::read(cib, ping.element).parameters.any(&["host_list"])?;
    // The note for the rule gives pkgctl's own timing and threshold.
    cib.cover(ping.element);
    cib.cover(rule);
    Some(addresses.split_whitespace().collect())
}
