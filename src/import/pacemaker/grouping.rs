//! Decides which units form one package, and how the packages depend on each other.

use std::collections::{BTreeMap, BTreeSet};

use super::Model;
use super::cib::id;
use super::relations::Relation;
use super::resources::{Member, Outcome, Shape};
use super::values::parse_bool;
use crate::import::ImportOutcome;

/// A future package. Other packages are given by their index.
#[derive(Default)]
pub struct Group {
    /// The units that run on its owner.
    pub units: Vec<usize>,
    /// The clones that must run on its node, each with the package that runs them.
    pub clones: Vec<(usize, usize)>,
    pub with: BTreeSet<usize>,
    /// Whether its failures and preferences can move the packages in `with`.
    pub has_influence: bool,
    pub after: BTreeSet<usize>,
    pub apart: BTreeSet<usize>,
    /// The ids of resources that it needs, and that are not imported.
    pub lacks: Vec<String>,
}

impl Group {
    /// Its units and its clones.
    pub(crate) fn all_units(&self) -> impl Iterator<Item = usize> {
        self.units.iter().copied().chain(self.clones.iter().map(|(clone, _)| *clone))
    }
}

/// Edges from dependents to bases.
pub type Graph = BTreeMap<usize, BTreeSet<usize>>;

pub fn reachable(graph: &Graph, from: usize) -> BTreeSet<usize> {
    let mut seen = BTreeSet::from([from]);
    let mut pending = vec![from];
    while let Some(next) = pending.pop() {
        pending.extend(graph.get(&next).into_iter().flatten().filter(|base| seen.insert(**base)));
    }
    seen
}

impl<'d> Model<'d> {
    /// The members of units that belong in a package.
    pub(super) fn active(&self, units: impl IntoIterator<Item = usize>) -> impl Iterator<Item = usize> {
        let members = units.into_iter().flat_map(|unit| self.resources.units[unit].members.clone());
        members.filter(|member| self.resources.members[*member].is_active())
    }

    /// The units of a relation's dependent and base, if it joins two units and both resources are active.
    pub(super) fn ends(&self, relation: &Relation<'d>) -> Option<(usize, usize)> {
        let spans = [&relation.dependent, &relation.base];
        let [dependent, base] = spans.map(|span| self.resources.unit_of(span));
        let is_active =
            spans.iter().all(|span| (*span).clone().any(|member| self.resources.members[member].is_active()));
        (is_active && dependent != base).then_some((dependent, base))
    }

    fn is_clone(&self, unit: usize) -> bool {
        self.resources.units[unit].shape == Shape::EveryNode
    }

    /// Whether any active member of some units passes a test.
    pub(super) fn has(&self, units: &[usize], test: impl Fn(&Member<'d>) -> bool) -> bool {
        self.active(units.iter().copied()).any(|member| test(&self.resources.members[member]))
    }

    /// Whether the dependent of a colocation can move its base.
    pub(super) fn has_influence(&self, relation: &Relation<'d>) -> bool {
        let influence = self.cib.read(relation.constraint, "influence", parse_bool);
        influence.unwrap_or_else(|| self.resources.members[relation.dependent.start].is_critical())
    }

    /// Whether colocated units can be a package of their own, whose failure leaves the base running.
    fn can_be_companion(&self, dependent: &[usize], base: &[usize], starts_later: bool) -> bool {
        // The base would be placed without regard to the state of the replicas.
        let is_replicated = dependent.iter().any(|unit| self.resources.units[*unit].shape == Shape::Promotable);
        // A route belongs to an address, and a resource that is not imported could be storage.
        if is_replicated || self.has(dependent, |member| member.kind().is_none()) {
            return false;
        }
        let base_has_service = self.has(base, Member::is_service);
        let base_has_address = self.has(base, Member::is_address);
        let has_storage = self.has(dependent, Member::is_storage);
        // Storage must be in the package of its users and of the storage on top of it.
        if self.has(base, Member::is_storage) && (has_storage || !base_has_service) {
            return false;
        }
        if self.has(dependent, Member::is_service) {
            return base_has_service || base_has_address;
        }
        // A service is useless without its only address, and may bind to any that does not start after it.
        !has_storage && base_has_address && (starts_later || !base_has_service)
    }
}

pub fn groups(model: &Model<'_>) -> Vec<Group> {
    let leaders = merge(model);
    let mut groups: Vec<Group> = Vec::new();
    let mut by_leader = BTreeMap::new();
    for unit in (0..leaders.len()).filter(|unit| !model.is_clone(*unit) && model.active([*unit]).next().is_some()) {
        let index = *by_leader.entry(leaders[unit]).or_insert(groups.len());
        groups.resize_with(groups.len().max(index + 1), Group::default);
        groups[index].units.push(unit);
    }
    // A package needs at least one resource.
    groups.retain(|group| {
        model.active(group.units.clone()).any(|member| model.resources.members[member].kind().is_some())
    });
    let mut group_of: BTreeMap<usize, usize> =
        groups.iter().zip(0..).flat_map(|(group, index)| group.units.iter().map(move |unit| (*unit, index))).collect();
    attach_clones(model, &mut groups, &mut group_of);
    for unit in (0..leaders.len()).filter(|unit| !group_of.contains_key(unit)) {
        if model.active([unit]).any(|member| !matches!(model.resources.members[member].outcome, Outcome::Missing)) {
            let element = model.resources.units[unit].element;
            let why = "no imported resource has to run with it: enable it at boot on every node instead";
            model.cib.note(element, ImportOutcome::ToFillIn, id(element), why);
            model.cib.cover(element);
        }
    }
    relate(model, &mut groups, &group_of);
    groups
}

/// Gives units that share a package the same number.
fn merge(model: &Model<'_>) -> Vec<usize> {
    let edges = |relations: &[Relation<'_>]| {
        let ends = relations.iter().filter_map(|relation| model.ends(relation));
        ends.filter(|(dependent, base)| !model.is_clone(*dependent) && !model.is_clone(*base)).collect::<Vec<_>>()
    };
    let together = edges(&model.relations.together);
    let after = edges(&model.relations.after);
    let mut leaders: Vec<usize> = (0..model.resources.units.len()).collect();
    loop {
        let graph_of = |edges: &mut dyn Iterator<Item = &(usize, usize)>| {
            let mut graph = Graph::new();
            for (dependent, base) in edges.filter(|(dependent, base)| leaders[*dependent] != leaders[*base]) {
                graph.entry(leaders[*dependent]).or_default().insert(leaders[*base]);
            }
            graph
        };
        let with = graph_of(&mut together.iter());
        let all = graph_of(&mut together.iter().chain(&after));
        let mut units: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        leaders.iter().zip(0..).for_each(|(leader, unit)| units.entry(*leader).or_default().push(unit));
        // `with` neither brings two bases together, nor lets a base wait for its companion.
        let must_merge = |(dependent, base): &&(usize, usize)| {
            let from = leaders[*dependent];
            let to = leaders[*base];
            from != to
                && (with[&from].len() > 1
                    || !model.can_be_companion(&units[&from], &units[&to], after.contains(&(*dependent, *base)))
                    || reachable(&all, to).contains(&from))
        };
        let merges: Vec<&(usize, usize)> = together.iter().filter(must_merge).collect();
        if merges.is_empty() {
            return leaders;
        }
        for (dependent, base) in merges {
            let from = leaders[*dependent];
            let to = leaders[*base];
            leaders.iter_mut().filter(|leader| **leader == from).for_each(|leader| *leader = to);
        }
    }
}

/// A clone belongs to the first package that is colocated with it.
fn attach_clones(model: &Model<'_>, groups: &mut [Group], group_of: &mut BTreeMap<usize, usize>) {
    let mut needs = Graph::new();
    for (dependent, base) in model.relations.together.iter().filter_map(|relation| model.ends(relation)) {
        needs.entry(dependent).or_default().extend(model.is_clone(base).then_some(base));
    }
    for (index, group) in groups.iter_mut().enumerate() {
        let clones: BTreeSet<usize> = group.units.iter().flat_map(|unit| reachable(&needs, *unit)).collect();
        let clones = clones.into_iter().filter(|unit| model.is_clone(*unit));
        group.clones = clones.map(|clone| (clone, *group_of.entry(clone).or_insert(index))).collect();
    }
}

/// Sets the dependencies between packages, and reports those that pkgctl cannot express.
fn relate(model: &Model<'_>, groups: &mut [Group], group_of: &BTreeMap<usize, usize>) {
    let Model { cib, relations, resources, .. } = model;
    let name = |unit: usize| id(resources.units[unit].element);
    let mut graph = Graph::new();
    let needed = relations.together.iter().map(|one| (one, true)).chain(relations.after.iter().map(|one| (one, false)));
    for (relation, is_with) in needed {
        let Some((dependent, base)) = model.ends(relation) else { continue };
        let Some(&from) = group_of.get(&dependent) else { continue };
        let constraint = relation.constraint;
        let to = group_of.get(&base).copied();
        let is_missing =
            relation.base.clone().any(|member| matches!(resources.members[member].outcome, Outcome::Missing));
        let omit = |why| {
            let what = format!("{} ({} after {})", id(constraint), name(dependent), name(base));
            cib.must_resolve(resources.units[dependent].element, constraint, &what, why);
        };
        match to {
            _ if to == Some(from) || groups[from].clones.iter().any(|(clone, _)| *clone == base) => {}
            _ if (model.is_clone(base) && !is_missing) || model.is_clone(dependent) => {
                omit(
                    "the resource no longer waits, because clones are ordered only within a package: verify that it \
                     tolerates starting first",
                );
            }
            Some(to) if model.is_clone(base) || reachable(&graph, to).contains(&from) => {
                omit(
                    "the resource cannot wait, because the packages would form a dependency cycle: merge them, or verify \
                     that it tolerates starting first",
                );
                groups[from].lacks.extend(is_missing.then(|| name(base).to_owned()));
            }
            Some(to) => {
                graph.entry(from).or_default().insert(to);
                report_wider_effect(model, &groups[from], relation);
                groups[from].has_influence |= is_with && model.has_influence(relation);
                let Group { with, after, .. } = &mut groups[from];
                if is_with || with.contains(&to) { with } else { after }.insert(to);
            }
            None => groups[from].lacks.push(name(base).to_owned()),
        }
    }
    for relation in &relations.optional_after {
        if model.ends(relation).is_some_and(|(dependent, base)| group_of.get(&dependent) != group_of.get(&base)) {
            let why = "optional ordering is not supported: `after` always makes a package wait for another";
            cib.omit(relation.constraint, id(relation.constraint), why);
        }
    }

    let colocated: Graph = groups.iter().zip(0..).map(|(group, index)| (index, group.with.clone())).collect();
    for relation in &relations.apart {
        let [from, to] = [&relation.dependent, &relation.base].map(|span| {
            let group = *group_of.get(&resources.unit_of(span))?;
            if resources.members[span.start].is_active() { Some(group) } else { None }
        });
        let Some((from, to)) = from.zip(to) else { continue };
        if reachable(&colocated, from).is_disjoint(&reachable(&colocated, to)) {
            groups[from].apart.insert(to);
            report_wider_effect(model, &groups[from], relation);
        } else {
            let why = "other constraints put these resources on the same node: split the package, or remove `with`";
            cib.omit_mandatory(resources.element_of(&relation.dependent), relation.constraint, why);
        }
    }
}

/// A constraint between packages affects all their resources, but in Pacemaker only the dependent and those that need it.
fn report_wider_effect(model: &Model<'_>, group: &Group, relation: &Relation<'_>) {
    let unit = model.resources.unit_of(&relation.dependent);
    let mut dependents = Graph::new();
    if group.units.len() > 1 {
        let internal = model.relations.together.iter().chain(&model.relations.after);
        for (dependent, base) in internal.filter_map(|relation| model.ends(relation)) {
            dependents.entry(base).or_default().insert(dependent);
        }
    }
    let affected = reachable(&dependents, unit);
    let is_unaffected = |member: &usize| match model.resources.members[*member].unit {
        own if own == unit => *member < relation.dependent.start,
        other => !affected.contains(&other),
    };
    if let Some(member) = model.active(group.units.clone()).find(is_unaffected) {
        let what = format!("{} (affects {})", id(relation.constraint), id(model.resources.members[member].element));
        model.cib.differs(relation.constraint, &what, "this constraint now applies to the whole package");
    }
}
