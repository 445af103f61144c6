//! Imports keepalived.conf files. Each VRRP instance or sync group becomes a package.
//!
//! - `expand`, `syntax`: the preprocessor and the parser. A parsed line records which of its words were consumed.
//! - `machine`: one machine's configuration.
//! - `address`: virtual addresses and routes.
//! - `tracked`: tracked scripts, processes and interfaces. `notify`: notify scripts. `script`: their command lines.
//! - `differences`: differences between two machines' files.
//! - `vocabulary`: known keywords, and notes for those without an equivalent.

mod address;
mod differences;
mod expand;
mod machine;
mod notify;
mod script;
mod syntax;
mod tracked;
mod vocabulary;

use std::collections::BTreeSet;

use itertools::Itertools;

pub use self::expand::uncommented;
use self::machine::{Group, Instance, Machine};
use super::draft::{Conversion, Draft, DraftSpec, ImportOutcome, Part, sanitize_name, unique_name};
use super::route::Route;
use super::{ImportOptions, Source, Unread, limit};
use crate::package::{Millis, NodeName};

/// Top-level keywords that identify a keepalived file.
pub(crate) const BLOCKS: &[&str] = &[
    "global_defs",
    "vrrp_instance",
    "vrrp_script",
    "vrrp_sync_group",
    "vrrp_track_process",
    "virtual_server",
    "virtual_server_group",
];

/// The `router_id` in keepalived's sample configuration.
const SAMPLE_ID: &str = "LVS_DEVEL";

/// One machine's version of a package.
struct Member<'m> {
    node: &'m str,
    machine: &'m Machine,
    group: Group<'m>,
}

pub fn import(sources: &[Source], options: &ImportOptions) -> Result<Conversion, Unread> {
    let mut imported = Conversion::default();
    let mut machines = Vec::new();
    for (index, source) in sources.iter().enumerate() {
        let hosts = syntax::hosts(&source.text);
        limit(
            (&source.name, hosts.last().map_or(1, |(line, _)| *line)),
            hosts.len(),
            syntax::HOSTS_MAX,
            "@HOST names",
        )?;
        for host in hosts_to_evaluate(&hosts, index, sources, options) {
            let directives = syntax::read(&source.name, &source.text, &host)?;
            let host_condition = hosts.iter().any(|(_, known)| *known == host).then_some(host);
            machines.push(Machine::read(&source.name, host_condition, &directives, &mut imported)?);
        }
    }
    report_unknown_hosts(sources, &machines, &mut imported);
    if machines.iter().all(|machine| machine.instances.is_empty()) {
        for machine in &machines {
            for blocker in &machine.blockers {
                imported.note((&machine.file, blocker.line), ImportOutcome::LeftOut, &blocker.what, blocker.why);
            }
        }
        return Ok(imported);
    }
    let names = names(&machines, options, &mut imported);
    // A group normally appears in every machine's file. The package is generated from its first appearance.
    let mut packages: Vec<Vec<Member<'_>>> = Vec::new();
    for (machine, node) in machines.iter().zip(&names) {
        for group in machine.groups() {
            let is_same = |members: &&mut Vec<Member<'_>>| {
                members[0]
                    .group
                    .addresses()
                    .any(|(_, known)| group.addresses().any(|(_, address)| address.is_same(known)))
            };
            match packages.iter_mut().find(is_same) {
                Some(members) => members.push(Member { node, machine, group }),
                None => packages.push(vec![Member { node, machine, group }]),
            }
        }
    }
    for members in &packages {
        let ranked = ranked(&machines, &names, &members[0].group);
        let spec = DraftSpec {
            nodes: order(&ranked, &names, options),
            placement: failback(&ranked, notify::units(members).is_none(), &mut imported),
            ..DraftSpec::default()
        };
        package(members, spec, options, &mut imported);
    }
    Ok(imported)
}

/// The hosts for which a file is evaluated: its own host or, for a single file with `@HOST` conditions, each host.
fn hosts_to_evaluate(
    hosts: &[(usize, &str)],
    index: usize,
    sources: &[Source],
    options: &ImportOptions,
) -> Vec<String> {
    let own =
        options.nodes.get(index).map_or_else(|| host_from_path(&sources[index].name).to_owned(), ToString::to_string);
    if hosts.is_empty() || sources.len() > 1 {
        return vec![own];
    }
    let requested: Vec<String> = options.nodes.iter().map(ToString::to_string).collect();
    let named: Vec<String> =
        requested.iter().filter(|node| hosts.iter().any(|(_, host)| host == node)).cloned().collect();
    match (named.len(), requested.is_empty()) {
        (_, true) => hosts.iter().map(|(_, host)| (*host).to_owned()).collect(),
        (0 | 1, false) => requested,
        (_, false) => named,
    }
}

/// Notes `@HOST` conditions that match none of the machines.
fn report_unknown_hosts(sources: &[Source], machines: &[Machine], imported: &mut Conversion) {
    let is_known = |host: &str| machines.iter().any(|machine| machine.host_condition.as_deref() == Some(host));
    for source in sources {
        let hosts = syntax::hosts(&source.text);
        let all = hosts.iter().map(|(_, host)| host).join(",");
        for (line, host) in hosts.iter().filter(|(_, host)| !is_known(host)) {
            let why = format!(
                "no node is named {host}, so its lines are skipped: use the node names from the file with --nodes \
                 {all}"
            );
            imported.note((&source.name, *line), ImportOutcome::ToFillIn, &format!("@{host}"), why);
        }
    }
}

/// Chooses a node name for each machine.
fn names(machines: &[Machine], options: &ImportOptions, imported: &mut Conversion) -> Vec<String> {
    let ids: Vec<Option<&str>> = machines.iter().map(|machine| machine.id.as_deref()).collect();
    let mut names: Vec<String> = Vec::new();
    for (index, machine) in machines.iter().enumerate() {
        let is_one = |id: &&str| ids.iter().filter(|other| **other == Some(*id)).count() == 1;
        let id = ids[index].filter(|id| *id != SAMPLE_ID && NodeName::new(*id).is_ok()).filter(is_one);
        let requested = options.nodes.get(index).map(ToString::to_string);
        let taken = names.iter().cloned().collect();
        names.push(match (&machine.host_condition, requested, id) {
            (Some(name), _, _) => unique_name(&sanitize_name(name), &taken),
            (None, Some(name), _) => name,
            (None, None, Some(id)) => id.to_owned(),
            (None, None, None) => unique_name(&sanitize_name(host_from_path(&machine.file)), &taken),
        });
    }
    let is_requested = |name: &str| options.nodes.iter().any(|node| node.to_string() == name);
    for (machine, name) in machines.iter().zip(&names).filter(|(_, name)| !is_requested(name)) {
        let why = format!(
            "assumed to be this node's name; if it is wrong, import again with corrected names in --nodes {}",
            names.join(",")
        );
        imported.note((&machine.file, 1), ImportOutcome::Differs, name, why);
    }
    let known = names.len().max(options.nodes.len());
    let peer_count =
        machines.iter().flat_map(|machine| &machine.instances).map(|one| peer_count(machines, &one.name)).max();
    let at = (machines[0].file.as_str(), 1);
    match peer_count.filter(|peer_count| *peer_count > known.max(2)) {
        Some(peer_count) => {
            let why = format!("only {known} of them known: pass each machine's file, or list all nodes with --nodes");
            imported.note(at, ImportOutcome::ToFillIn, &format!("unicast_peer: {peer_count} machines"), why);
        }
        None if known == 2 => imported.two_machines(at),
        None => {}
    }
    if known == 1 {
        let why = "a package needs a standby: pass the other machine's file too, or list both nodes with --nodes";
        imported.note(at, ImportOutcome::ToFillIn, "only one machine", why);
    }
    names
}

/// The number of machines in an instance, according to the `unicast_peer` lists.
fn peer_count(machines: &[Machine], instance: &str) -> usize {
    let same = || machines.iter().flat_map(|machine| &machine.instances).filter(|one| one.name == instance);
    let named: BTreeSet<&String> = same().flat_map(|one| &one.peers).collect();
    // A single machine's list does not include that machine.
    named.len() + usize::from(same().count() == 1)
}

/// Derives a host name from a path such as `lb1.conf` or `lb1/keepalived.conf`.
fn host_from_path(path: &str) -> &str {
    let mut parts = path.rsplit('/').map(|part| part.split('.').next().unwrap_or_default());
    parts.find(|part| !matches!(*part, "" | "keepalived")).unwrap_or("node")
}

/// A node, its machine, and that machine's instance for a group's addresses.
type Ranked<'m> = (&'m String, &'m Machine, &'m Instance);

/// The machines that have a group's addresses, the highest priority first.
fn ranked<'m>(machines: &'m [Machine], names: &'m [String], group: &Group<'_>) -> Vec<Ranked<'m>> {
    let is_same =
        |instance: &&Instance| instance.addresses.iter().any(|a| group.addresses().any(|(_, b)| a.is_same(b)));
    let best = |(machine, name): (&'m Machine, &'m String)| {
        Some((name, machine, machine.instances.iter().filter(is_same).max_by_key(|instance| instance.priority)?))
    };
    let mut ranked: Vec<Ranked<'m>> = machines.iter().zip(names).filter_map(best).collect();
    ranked.sort_by_key(|(.., instance)| -instance.priority);
    ranked
}

fn order(ranked: &[Ranked<'_>], names: &[String], options: &ImportOptions) -> Vec<String> {
    // An instance without an address is reported elsewhere.
    let having =
        if ranked.is_empty() { names.to_vec() } else { ranked.iter().map(|(name, ..)| (*name).clone()).collect() };
    let further = options.nodes.iter().map(ToString::to_string).filter(|node| !names.contains(node));
    having.into_iter().chain(further).collect()
}

/// Preemption becomes failback. Only a machine with a higher priority than another can preempt.
fn failback(ranked: &[Ranked<'_>], has_hooks: bool, imported: &mut Conversion) -> Vec<(&'static str, toml::Value)> {
    let lowest = match ranked {
        [_, .., (.., last)] => Some(last.priority),
        _ => None,
    };
    let mut higher = ranked.iter().filter(|(.., instance)| Some(instance.priority) != lowest);
    let Some((best, machine, Instance { line, name, preempts, advertises_every, .. })) = higher.next() else {
        return Vec::new();
    };
    if preempts.is_some() {
        let why = "failback waits until the package has not moved for a minute";
        imported.note((&machine.file, *line), ImportOutcome::Differs, &format!("failback of {name}"), why);
    }
    for (_, machine, instance) in higher.filter(|(.., instance)| instance.preempts != *preempts) {
        let why = format!("a package has one failback setting, which was taken from {best}");
        imported.note(
            (&machine.file, instance.line),
            ImportOutcome::Differs,
            &format!("preemption of {}", instance.name),
            why,
        );
    }
    // A returning machine stays BACKUP for three advertisements, in which a script's replica may be catching up.
    let as_backup = if has_hooks { advertises_every.0.saturating_mul(3) } else { 0 };
    let keys = |delay: Millis| {
        let delay = Millis(delay.0.saturating_add(as_backup));
        vec![("failback", "automatic".into()), ("failback_after", delay.max(Millis(1000)).to_string().into())]
    };
    preempts.map_or_default(keys)
}

/// Adds the addresses of the instances, with their routes.
fn add_addresses(
    file: &str,
    instances: &[&Instance],
    options: &ImportOptions,
    spec: &mut DraftSpec,
    imported: &mut Conversion,
) {
    for address in instances.iter().flat_map(|instance| &instance.addresses) {
        let device = address.device.as_ref().or(options.device.as_ref()).cloned();
        spec.resources.push(Part::ip("ip", address.text.as_str(), device).with_some("label", address.label.clone()));
    }
    for Instance { line, name, tracked_interface, preempts, .. } in instances {
        if *preempts != instances[0].preempts {
            let why = "the instances of the sync group have different preemption settings, but a package has only \
                 one: check `failback`";
            imported.note((file, *line), ImportOutcome::Differs, &format!("preemption of {name}"), why);
        }
        let is_unused = |name: &&String| spec.resources.iter().all(|part| part.text("device") != Some(name));
        if let Some(name) = tracked_interface.as_ref().filter(is_unused) {
            imported.note((file, *line), ImportOutcome::Differs, &format!("interface {name}"), machine::UNWATCHED);
        }
    }
    for (line, text, route) in instances.iter().flat_map(|instance| &instance.routes) {
        let what = format!("virtual_routes {text}");
        if route.as_ref().is_some_and(|route| route.add_to(&mut spec.resources)) {
            imported.note((file, *line), ImportOutcome::Differs, &what, Route::DIFFERS)
        } else {
            spec.must_resolve((file, *line), &what, Route::UNSUPPORTED)
        }
    }
}

fn package(members: &[Member<'_>], mut spec: DraftSpec, options: &ImportOptions, imported: &mut Conversion) {
    let Member { machine, group, .. } = &members[0];
    for later in &members[1..] {
        differences::note((machine, group), (later.machine, &later.group), &mut spec, imported);
    }
    for Member { machine, group, .. } in members {
        for blocker in machine.blockers.iter().filter(|blocker| blocker.affects(group)) {
            spec.must_resolve((&machine.file, blocker.line), &blocker.what, blocker.why);
        }
    }
    let units = notify::units(members);
    let checks = tracked::translate(members, units.as_deref().unwrap_or_default(), &mut spec, imported);
    add_addresses(&machine.file, &group.instances, options, &mut spec, imported);
    if units.is_none() {
        notify::add_hooks(members, &mut spec, imported);
    }
    if units.is_some() {
        for notify in &group.notify {
            let Some(unit) = notify.started_unit() else { continue };
            if imported.packages.iter().any(|package| package.has_unit(unit)) {
                let why =
                    "another package contains this unit, which can belong to only one: remove it from one of them";
                spec.must_resolve((&machine.file, notify.line), &notify.what, why);
            }
            let check = checks.iter().find(|(service, _)| *service == unit).map(|(_, check)| check.clone());
            if spec.resources.iter().all(|part| part.text("unit") != Some(unit)) {
                spec.resources.push(Part::new("systemd", unit).with("unit", unit).with_some("check", check));
            }
        }
    }
    imported.packages.push(Draft::new(&group.name, spec));
}
