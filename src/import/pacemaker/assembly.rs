//! Gives each package its name, its nodes, and its resources in start order.

use std::collections::{BTreeMap, BTreeSet};

use super::Model;
use super::cib::id;
use super::grouping::Group;
use super::resources::{Outcome, STORAGE, Shape};
use super::source::Source;
use crate::import::command::is_active;
use crate::import::draft::{Draft, DraftSpec, Part, sanitize_name, unique_name};
use crate::import::route::Route;

pub(crate) fn drafts(model: &Model<'_>, groups: &[Group]) -> Vec<Draft> {
    let mut names = BTreeSet::new();
    let mut drafts = Vec::new();
    for (index, group) in groups.iter().enumerate() {
        let mut spec = DraftSpec { lacks: group.lacks.clone(), ..DraftSpec::default() };
        add_clones(model, group, index, &drafts, &mut spec);
        add_members(model, group, &mut spec);
        let name = unique_name(&sanitize_name(name(model, group)), &names);
        names.insert(name.clone());
        drafts.push(Draft::new(&name, spec));
    }
    protect_storage(model, groups, &mut drafts);
    drafts
}

/// The id of the first group, or else of the first primitive.
fn name<'d>(model: &Model<'d>, group: &Group) -> &'d str {
    let elements = || group.units.iter().map(|unit| model.resources.units[*unit].element);
    let tagged =
        ["group", "primitive"].into_iter().find_map(|tag| elements().find(|element| element.has_tag_name(tag)));
    tagged.or(elements().next()).map_or("", id)
}

fn add_clones(model: &Model<'_>, group: &Group, index: usize, earlier: &[Draft], spec: &mut DraftSpec) {
    for member in start_order(model, &group.clones.iter().map(|(clone, _)| *clone).collect::<Vec<_>>()) {
        let member = &model.resources.members[member];
        let runner = group.clones.iter().find(|(clone, runner)| *clone == member.unit && *runner != index);
        match (&member.outcome, runner.map(|(_, runner)| &earlier[*runner].name)) {
            (Outcome::Part(part), _) if part.every_node => spec.resources.push(part.clone()),
            (Outcome::Part(part), None) if part.has_processes() => {
                spec.resources.push(Part { every_node: true, ..part.clone() })
            }
            (Outcome::Part(part), Some(runner)) if part.has_processes() => {
                let what = format!("{} (run by {runner}, needed by {})", id(member.element), name(model, group));
                if let Some(unit) = part.text("unit") {
                    model.cib.differs(
                        member.element,
                        &what,
                        "one package runs this clone and the others only check it, so halting that package stops the \
                         service for all of them",
                    );
                    let mut check = part
                        .keys
                        .iter()
                        .find(|(key, _)| *key == "check")
                        .and_then(|(_, check)| check.as_table().cloned())
                        .unwrap_or_default();
                    check.entry("command").or_insert(is_active(unit).into());
                    spec.resources.push(Part::placeholder(unit, None, check));
                } else {
                    let why = "another package runs this clone, so this one would stay on a node where it has failed: \
                         add a `check` with `tcp` or `http`";
                    model.cib.must_resolve(model.resources.units[group.units[0]].element, member.element, &what, why);
                }
            }
            (Outcome::Part(_) | Outcome::Route(_) | Outcome::Source(_), _) => {
                model.cib.omit(
                    member.element,
                    id(member.element),
                    "pkgctl cannot run this kind of resource on every node",
                );
                spec.lacks.push(id(member.element).to_owned());
            }
            _ => spec.lacks.push(id(model.resources.units[member.unit].element).to_owned()),
        }
    }
}

fn add_members(model: &Model<'_>, group: &Group, spec: &mut DraftSpec) {
    let members: Vec<_> =
        start_order(model, &group.units).into_iter().map(|member| &model.resources.members[member]).collect();
    for member in &members {
        let unit = &model.resources.units[member.unit];
        match &member.outcome {
            Outcome::Part(part) => spec.resources.push(part.clone()),
            Outcome::Missing if unit.shape == Shape::Promotable => spec.lacks.push(id(unit.element).to_owned()),
            Outcome::Missing => spec.lacks.push(id(member.element).to_owned()),
            Outcome::Route(_) | Outcome::Source(_) | Outcome::Ping(_) | Outcome::Needless | Outcome::Stopped => {}
        }
    }
    for member in &members {
        if matches!(&member.outcome, Outcome::Route(route) if !route.add_to(&mut spec.resources)) {
            model.cib.omit(member.element, id(member.element), Route::UNSUPPORTED);
            spec.lacks.push(id(member.element).to_owned());
        }
        if matches!(&member.outcome, Outcome::Source(source) if !source.add_to(&mut spec.resources)) {
            model.cib.omit(member.element, id(member.element), Source::UNSUPPORTED);
            spec.lacks.push(id(member.element).to_owned());
        }
        if member.kind() == Some("drbd")
            && (assume_first_drbd_device(model, &mut spec.resources) || !name_drbd_device(&mut spec.resources))
        {
            let why = "the CIB does not give its device number, so /dev/drbd0 is assumed. If `drbdadm sh-dev` shows \
                 another, pkgctl refuses to promote it until you correct `device`";
            model.cib.differs(member.element, id(member.element), why);
        }
    }
}

fn is_on_drbd(part: &Part) -> bool {
    part.kind == "filesystem" && part.text("device").is_some_and(|path| path.starts_with("/dev/drbd"))
}

/// Replaces udev's link to the cluster's only DRBD resource by the default device, and returns whether it did. A wrong number
/// cannot mount other data, because the replica compares it with DRBD's configuration before a promotion.
fn assume_first_drbd_device(model: &Model<'_>, parts: &mut [Part]) -> bool {
    let is_only = model.resources.members.iter().filter(|member| member.kind() == Some("drbd")).count() == 1;
    if !is_only {
        return false;
    }
    let Some(resource) = parts.iter().find_map(|part| part.text("resource")) else { return false };
    let link = format!("/dev/drbd/by-res/{resource}");
    let is_link = |path: &str| matches!(path.strip_prefix(&link), Some("" | "/0"));
    let mut keys = parts.iter_mut().flat_map(|part| &mut part.keys);
    let Some((_, device)) = keys.find(|(key, path)| *key == "device" && path.as_str().is_some_and(is_link)) else {
        return false;
    };
    *device = "/dev/drbd0".into();
    true
}

/// Copies the device from the filesystem to the `drbd` resource. False if no filesystem names one.
fn name_drbd_device(parts: &mut [Part]) -> bool {
    const BY_NUMBER: &str =
        "write /dev/drbdN, as `drbdadm sh-dev` shows it, here and in the drbd or filesystem resource";
    let Some(filesystem) = parts.iter_mut().find(|part| is_on_drbd(part)) else { return false };
    filesystem.remedies.push(("device", BY_NUMBER));
    let device = filesystem.text("device").unwrap_or_default().to_owned();
    if let Some(drbd) = parts.iter_mut().find(|part| part.kind == "drbd" && part.text("device").is_none()) {
        drbd.keys.insert(1, ("device", device.into()));
        drbd.remedies.push(("device", BY_NUMBER));
    }
    true
}

/// The active members of some units, ordered by groups and constraints, then storage first, then as in the file.
fn start_order(model: &Model<'_>, units: &[usize]) -> Vec<usize> {
    let Model { resources, relations, .. } = model;
    let spans = || units.iter().map(|unit| resources.units[*unit].members.clone());
    let mut waits: BTreeMap<usize, BTreeSet<usize>> = spans()
        .flat_map(|span| span.clone().map(move |member| (member, (span.start..member).last().into_iter().collect())))
        .collect();
    for relation in relations.after.iter().chain(&relations.optional_after) {
        let first = relation.base.end - 1;
        if waits.contains_key(&first) && !relation.base.contains(&relation.dependent.start) {
            waits.entry(relation.dependent.start).and_modify(|earlier| _ = earlier.insert(first));
        }
    }
    let rank = |member: usize| {
        STORAGE.iter().position(|kind| resources.members[member].kind() == Some(kind)).unwrap_or(STORAGE.len())
    };
    let mut sorted = Vec::new();
    while let Some((&next, earlier)) =
        waits.iter().min_by_key(|(member, earlier)| (!earlier.is_empty(), rank(**member)))
    {
        if !earlier.is_empty() {
            let element = resources.members[next].element;
            model.cib.differs(
                element,
                id(element),
                "its ordering constraints form a cycle: check the order of the resources",
            );
        }
        waits.remove(&next);
        for earlier in waits.values_mut() {
            _ = earlier.remove(&next)
        }
        sorted.push(next);
    }
    sorted.retain(|member| resources.members[*member].is_active());
    sorted
}

/// Protects shared storage as Pacemaker did, by reservations or by fence devices. Otherwise `init` refuses the package.
fn protect_storage(model: &Model<'_>, groups: &[Group], drafts: &mut [Draft]) {
    let has = |draft: &Draft, kinds: &[&str]| draft.spec.resources.iter().any(|part| kinds.contains(&part.kind));
    let is_on_san = |draft: &Draft| has(draft, &["volume_group", "filesystem"]) && !has(draft, &["drbd"]);
    if let Some((device, luns)) = &model.fencing.luns {
        if let [only] = &mut drafts.iter_mut().filter(|draft| is_on_san(draft)).collect::<Vec<_>>()[..] {
            only.spec.resources.splice(..0, luns.iter().map(|lun| Part::new("lun", "lun").with("device", *lun)));
            let why = "imported as `lun` resources. Once Pacemaker has stopped, clear its reservation keys with `sg_persist --out \
                 --clear --param-rk=KEY DEVICE`";
            model.cib.differs(*device, id(*device), why);
            model.cib.cover(*device);
        } else {
            model.cib.omit(*device, id(*device), "add a `lun` resource to each package that uses one of its devices");
        }
    }
    for (group, draft) in groups.iter().zip(drafts) {
        let is_fenced = super::placement::allowed(model, group).iter().all(|node| model.fencing.fenced.contains(node));
        let is_protected = has(draft, &["lun", "drbd"]);
        let has_group = has(draft, &["volume_group"]);
        let lacks_resources = !draft.spec.lacks.is_empty();
        if !is_fenced || lacks_resources {
            continue;
        }
        let needs_fencing = |part: &&mut Part| match part.kind {
            "network_mount" => !part.keys.iter().any(|(key, value)| {
                *key == "options" && value.as_array().is_some_and(|all| all.contains(&"ro".into()))
            }),
            "volume_group" => !is_protected,
            "filesystem" => !is_protected && !has_group && !is_on_drbd(part),
            _ => false,
        };
        for part in draft.spec.resources.iter_mut().filter(needs_fencing) {
            part.keys.push(("unfenced", true.into()));
            part.remark = "Only the fence devices protect this storage: configure them before running the package.";
            let why = "as in Pacemaker, only fencing protects this storage: run the `pkgctl fence` commands in this \
                 report before `pkgctl run`. On a SAN, a `lun` resource is safer";
            model.cib.differs(model.resources.units[group.units[0]].element, &part.name, why);
        }
    }
}
