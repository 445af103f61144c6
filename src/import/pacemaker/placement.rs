//! The placement keys of each package: nodes, failback, priority, capacity, dependencies and ping.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;

use super::Model;
use super::cib::id;
use super::grouping::{Graph, Group, reachable};
use super::resources::Member;
use super::values::{add_scores, number, score};
use crate::import::draft::{Draft, ImportOutcome};

const PRIORITY_MAX: i64 = crate::package::constraints::PRIORITY_MAX as i64;

pub(crate) fn add_keys(model: &Model<'_>, groups: &[Group], drafts: &mut [Draft]) {
    let known = |name| ["default", "utilization", "balanced", "minimal"].into_iter().find(|known| *known == name);
    let strategy = model.cluster.properties.read("placement-strategy", known).unwrap_or("default");
    let names: Vec<String> = drafts.iter().map(|draft| draft.name.clone()).collect();
    let priorities = priorities(model, groups);
    let mut nodes: Vec<Vec<usize>> = Vec::new();
    let mut capacities = BTreeSet::new();
    let mut companions = Graph::new();
    for (index, group) in groups.iter().enumerate().filter(|(_, group)| group.has_influence) {
        group.with.iter().for_each(|base| _ = companions.entry(*base).or_default().insert(index));
    }
    let mut pings = pings(model, groups);
    for (index, (group, draft)) in groups.iter().zip(drafts).enumerate() {
        let mut own = allowed(model, group);
        // A clone runs only on the nodes of the package that contains it.
        own.retain(|node| group.clones.iter().all(|(_, runner)| *runner == index || nodes[*runner].contains(node)));
        report_lost_nodes(model, group, &own);
        // A companion's preferences and stickiness count for its base.
        let moving: Vec<&Group> = reachable(&companions, index).into_iter().map(|other| &groups[other]).collect();
        own.sort_by_key(|node| -preference(model, &moving, *node));
        let spec = &mut draft.spec;
        spec.nodes = own.iter().map(|node| model.cluster.hosts[*node].name.clone()).collect();
        spec.placement = preference_keys(model, group, &moving, &own, strategy, groups.len() > moving.len());
        spec.placement.extend((priorities[index] != 0).then(|| ("priority", priorities[index].into())));
        let needs = if strategy == "default" { toml::Table::new() } else { needs(model, group, &mut capacities) };
        spec.placement.extend((!needs.is_empty()).then(|| ("needs", needs.into())));
        for (key, others) in [("after", &group.after), ("with", &group.with), ("apart_from", &group.apart)] {
            let others: Vec<&str> = others.iter().map(|other| names[*other].as_str()).collect();
            spec.placement.extend((!others.is_empty()).then(|| (key, others.into())));
        }
        spec.placement.extend(pings.remove(&index).map(|addresses| ("ping", Vec::from_iter(addresses).into())));
        nodes.push(own);
    }
    report_anti_colocation(model, groups, &nodes, &names);
    report_capacities(model, &capacities);
}

fn members(model: &Model<'_>, group: &Group) -> Vec<usize> {
    model.active(group.all_units()).collect()
}

/// The nodes that every resource of the package may run on.
pub fn allowed(model: &Model<'_>, group: &Group) -> Vec<usize> {
    let members = members(model, group);
    (0..model.cluster.hosts.len())
        .filter(|node| members.iter().all(|member| model.locations.allows(*member, *node)))
        .collect()
}

fn preference(model: &Model<'_>, groups: &[&Group], node: usize) -> i64 {
    // A companion that cannot run on the node has no preference for it.
    let can_run = |group: &&&Group| members(model, group).iter().all(|member| model.locations.allows(*member, node));
    model
        .active(groups.iter().filter(can_run).flat_map(|group| group.units.clone()))
        .flat_map(|member| model.locations.preferences(member, node))
        .fold(0, add_scores)
}

/// Pacemaker can run the first resources of a package on a node where the others must stay stopped.
fn report_lost_nodes(model: &Model<'_>, group: &Group, nodes: &[usize]) {
    let Model { locations, resources, .. } = model;
    let units: Vec<usize> = group.all_units().collect();
    let follows = |unit: usize| {
        let mut ends = model.relations.together.iter().filter_map(|relation| model.ends(relation));
        ends.any(|(dependent, base)| dependent == unit && units.contains(&base))
    };
    let mut firsts: Vec<usize> =
        units.iter().copied().filter(|unit| !follows(*unit)).filter_map(|unit| model.active([unit]).next()).collect();
    if firsts.is_empty() {
        firsts = members(model, group);
    }
    let is_preferred = |node| {
        members(model, group).into_iter().flat_map(|member| locations.preferences(member, node)).any(|score| score > 0)
    };
    for first in firsts {
        let could_run = |node: &usize| {
            locations.allows_copy(first, *node) || (locations.may_allow(first, *node) && is_preferred(*node))
        };
        let lost = (0..model.cluster.hosts.len()).filter(|node| !nodes.contains(node)).filter(could_run);
        let lost: Vec<&str> = lost.map(|node| model.cluster.hosts[node].name.as_str()).collect();
        if !lost.is_empty() {
            let element = resources.members[first].element;
            let why = "Pacemaker can also run it there, but a package runs only on nodes that are allowed for all its \
                 resources";
            model.cib.differs(element, &format!("{} on {}", id(element), lost.join(", ")), why);
        }
    }
}

/// `placement` or `failback`, for nodes in order of preference. `moving` is the package and its companions.
fn preference_keys(
    model: &Model<'_>,
    group: &Group,
    moving: &[&Group],
    nodes: &[usize],
    strategy: &str,
    has_neighbours: bool,
) -> Vec<(&'static str, toml::Value)> {
    let stickiness = moving
        .iter()
        .flat_map(|group| members(model, group))
        .filter_map(|member| model.resources.members[member].meta.read("resource-stickiness", score));
    let stickiness = stickiness.fold(0, add_scores);
    let scores: Vec<i64> = nodes.iter().map(|node| preference(model, moving, *node)).collect();
    let (Some(best), Some(worst), true) = (scores.first(), scores.last(), group.with.is_empty()) else {
        return Vec::new();
    };
    if best == worst {
        return match strategy {
            "balanced" => vec![("placement", "free".into())],
            "default" | "utilization" if has_neighbours => vec![("placement", "fewest".into())],
            _ => Vec::new(),
        };
    }
    let returns = |from: i64, to: i64| to > add_scores(from, stickiness);
    let element = model.resources.units[group.units[0]].element;
    if strategy == "balanced" {
        model.cib.differs(
            element,
            id(element),
            "it has preferred nodes, so the order of `nodes` decides instead of free capacity",
        );
    }
    if !returns(*worst, *best) {
        return Vec::new();
    }
    if !scores.windows(2).all(|pair| returns(pair[1], pair[0])) {
        model.cib.differs(
            element,
            id(element),
            "failback returns the package to any node that is earlier in `nodes`, regardless of scores and stickiness",
        );
    }
    let why = "failback waits until the package has not moved for a minute, and needs no cleanup to return to a node \
         where it has failed";
    model.cib.differs(element, id(element), why);
    vec![("failback", "automatic".into()), ("failback_after", "1s".into())]
}

/// The dependent and the base of each anti-colocation.
fn apart_pairs(groups: &[Group]) -> impl Iterator<Item = (usize, usize)> {
    groups.iter().enumerate().flat_map(|(index, group)| group.apart.iter().map(move |base| (index, *base)))
}

/// In an anti-colocation, Pacemaker always stops the dependent. pkgctl stops the package with the lower priority.
fn priorities(model: &Model<'_>, groups: &[Group]) -> Vec<i64> {
    let in_range = |text| score(text).filter(|priority| priority.abs() <= PRIORITY_MAX);
    let own = |group: &Group| {
        model
            .active(group.units.clone())
            .filter_map(|member| model.resources.members[member].meta.read("priority", in_range))
            .max()
    };
    let mut priorities: Vec<i64> = groups.iter().map(|group| own(group).unwrap_or(0)).collect();
    // A failing companion moves its base unless it has a lower priority.
    for _ in 0..groups.len() {
        for (index, group) in groups.iter().enumerate() {
            let Some(base) = group.with.first().map(|base| priorities[*base]) else { continue };
            priorities[index] = if group.has_influence {
                priorities[index].max(base)
            } else {
                priorities[index].min(base - 1).max(-PRIORITY_MAX)
            };
        }
    }
    // The rounds are limited because anti-colocations can form a circle.
    for _ in 0..groups.len() {
        for (index, base) in apart_pairs(groups) {
            if !groups[base].apart.contains(&index) {
                priorities[index] = priorities[index].min(priorities[base] - 1).max(-PRIORITY_MAX);
            }
        }
    }
    priorities
}

/// Both managers place greedily, but in different orders, so they can disagree if not every package fits.
fn report_anti_colocation(model: &Model<'_>, groups: &[Group], nodes: &[Vec<usize>], names: &[String]) {
    let pairs: Vec<(usize, usize)> = apart_pairs(groups).collect();
    let is_base = |index: usize| groups.iter().any(|group| group.with.contains(&index) || group.after.contains(&index));
    let mut degree: BTreeMap<usize, usize> = BTreeMap::new();
    pairs.iter().flat_map(|pair| [pair.0, pair.1]).for_each(|index| *degree.entry(index).or_default() += 1);
    let is_simple = |index: usize| {
        degree[&index] == 1
            && nodes[index].len() == model.cluster.hosts.len()
            && groups[index].with.is_empty()
            && !is_base(index)
    };
    for (dependent, base) in pairs.iter().filter(|(dependent, base)| !is_simple(*dependent) || !is_simple(*base)) {
        let what = format!("{} apart from {}", names[*dependent], names[*base]);
        let why = "pkgctl moves a package to make room only for one of higher priority, so it can leave a package \
             stopped that Pacemaker would run: order `nodes` so that each has a node of its own";
        model.cib.differs(model.resources.units[groups[*dependent].units[0]].element, &what, why);
    }
}

fn capacity_name(name: &str) -> String {
    name.to_ascii_lowercase().replace('-', "_")
}

/// The sum of the utilization of the package's resources. Adds the names to `capacities`.
fn needs<'d>(model: &Model<'d>, group: &Group, capacities: &mut BTreeSet<&'d str>) -> toml::Table {
    let mut sums: BTreeMap<String, i64> = BTreeMap::new();
    for member in model.active(group.units.clone()) {
        let element = model.resources.members[member].element;
        let template = element.attribute("template").and_then(|name| model.cib.named(name));
        let utilization = model.cib.settings([element].into_iter().chain(template), "utilization");
        for (name, count) in
            utilization.names().into_iter().filter_map(|name| Some((name, utilization.read(name, number)?)))
        {
            capacities.insert(name);
            *sums.entry(capacity_name(name)).or_default() += i64::from(count);
        }
    }
    sums.into_iter().map(|(name, count)| (name, count.into())).collect()
}

/// A capacity that a node does not declare is 0 in Pacemaker, but unlimited in pkgctl.
fn report_capacities(model: &Model<'_>, names: &BTreeSet<&str>) {
    if names.is_empty() {
        return;
    }
    for host in &model.cluster.hosts {
        let declared = model.cib.settings(host.element, "utilization");
        let mut each =
            names.iter().map(|name| format!("{}={}", capacity_name(name), declared.read(name, number).unwrap_or(0)));
        let why = format!(
            "run `pkgctl node set {} {}`. If capacity is short, pkgctl and Pacemaker can choose different packages to run",
            host.name,
            each.join(" ")
        );
        model.cib.note(
            host.element.unwrap_or(model.cib.root),
            ImportOutcome::ToFillIn,
            &format!("capacity of {}", host.name),
            why,
        );
    }
}

/// The addresses to ping, by package. A companion without an `ip` resource passes its own on to its base.
fn pings<'d>(model: &Model<'d>, groups: &[Group]) -> BTreeMap<usize, BTreeSet<&'d str>> {
    let mut addresses: BTreeMap<usize, BTreeSet<&str>> = BTreeMap::new();
    for (index, group) in groups.iter().enumerate() {
        let members = members(model, group);
        for rule in model.locations.pings.iter().filter(|rule| members.contains(&rule.resource.start)) {
            let mut bases = std::iter::successors(Some(index), |index| groups[*index].with.first().copied());
            if let Some(index) = bases.find(|index| model.has(&groups[*index].units, Member::is_address)) {
                let why = "imported as `ping`: the package prefers nodes where any one address answers within about \
                     3 s, and keeps running if there is no such node";
                model.cib.differs(rule.constraint, id(rule.constraint), why);
                addresses.entry(index).or_default().extend(&rule.addresses);
            } else {
                let why = "`ping` needs an ip resource in the package: test the connection in a `check` instead";
                model.cib.omit_mandatory(model.resources.units[group.units[0]].element, rule.constraint, why);
            }
        }
    }
    addresses
}
