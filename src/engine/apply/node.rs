//! Applies drains, capacities, and a node's reports on its watchdog, network and HTTP address.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::contradiction::unplaceable;
use super::reboot::qualified;
use super::step::{NewEvent, Step, clip};
use crate::engine::apply::wording;
use crate::engine::membership::peer_report::PeerReport;
use crate::engine::model::state::Watchdog;
use crate::engine::network::interfaces::{ContestedAddresses, DeadInterfaces};
use crate::engine::reporting::event::EventKind;
use crate::engine::scheduling::maintenance::Directive;
use crate::engine::{Feature, NodeId, Rejected, Reply, State, WallMillis};
use crate::package::constraints::{CAPACITY_RULE, is_capacity};
use crate::package::{NodeName, Package, addresses};

/// Stores the watchdog state that a node's keeper reports. A change is an event.
pub(super) fn report_watchdog(step: &mut Step, node: NodeId, reported: Option<&Watchdog>) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let reported = reported.map(bounded);
    if step.state.watchdogs.get(&node) == reported.as_ref() {
        return Ok(Reply::Already);
    }
    let why = match &reported {
        Some(watchdog) => format!("{name} {}", watchdog.message_at(step.state.level)),
        None => wording::watchdog_removed(step.state.level, &name),
    };
    match reported {
        Some(watchdog) => drop(step.state.watchdogs.insert(node, watchdog)),
        None => drop(step.state.watchdogs.remove(&node)),
    }
    step.record(NewEvent::new(EventKind::Watchdog, why).node(Some(name)));
    Ok(Reply::Done)
}

/// Stores a node's plain HTTP address. This is not an event.
pub(super) fn report_http(step: &mut Step, node: NodeId, address: Option<SocketAddr>) -> Result<Reply, Rejected> {
    step.member(node)?;
    let before = match address {
        Some(address) => step.state.http.insert(node, address),
        None => step.state.http.remove(&node),
    };
    Ok(if before == address { Reply::Already } else { Reply::Done })
}

/// Stores whether a node has a notification target. This is not an event.
pub(super) fn report_notifier(step: &mut Step, node: NodeId, has_target: bool) -> Result<Reply, Rejected> {
    step.member(node)?;
    let is_new = if has_target { step.state.notifiers.insert(node) } else { step.state.notifiers.remove(&node) };
    Ok(if is_new { Reply::Done } else { Reply::Already })
}

/// Stores a node's dead interfaces and unanswered pings. A change is an event.
fn report_interfaces(step: &mut Step, node: NodeId, dead: &DeadInterfaces) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let before = step.state.interfaces.get(&node).cloned().unwrap_or_default();
    if before == *dead {
        return Ok(Reply::Already);
    }
    // An unanswered ping only restarts the wait for failback, because it concerns only the packages that list the address.
    if dead.has_interface() {
        step.state.well_since.remove(&node);
    } else {
        step.state.well_since.insert(node, step.wall);
    }
    let why = if dead.is_empty() {
        step.state.interfaces.remove(&node);
        if before.has_interface() { wording::interfaces_work(&name) } else { wording::pings_answered(&name) }
    } else {
        step.state.interfaces.insert(node, dead.clone());
        qualified(step.state, node, describe_dead(&name, dead))
    };
    step.record(NewEvent::new(EventKind::Interfaces, why).node(Some(name)));
    Ok(Reply::Done)
}

/// Stores the node's addresses that other machines also claim. Each new conflict is an event of the address's package.
fn report_conflicts(step: &mut Step, node: NodeId, reported: &ContestedAddresses) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let before = step.state.contested.get(&node).cloned().unwrap_or_default();
    if before == *reported {
        return Ok(Reply::Already);
    }
    let reports_end = step.state.supports(Feature::ConflictEndEvents);
    let ended = before.iter().filter(|(address, _)| reports_end && !reported.has(**address));
    for (address, by) in ended.chain(reported.iter().filter(|(address, _)| !before.has(**address))) {
        let has = |package: &Package| addresses(package).any(|(_, held)| held == *address);
        let package = step.state.packages.values().map(|entry| &entry.definition).find(|package| has(package));
        let package = package.map(|package| package.name.clone());
        let mut event = if reported.has(*address) {
            NewEvent::new(EventKind::Contested, wording::address_conflict(step.state.level, address, by, &name))
        } else {
            NewEvent::new(EventKind::Uncontested, format!("{name} no longer detects a conflict for {address}"))
        };
        event.package = package;
        step.record(event.node(Some(name.clone())));
    }
    if reported.is_empty() {
        step.state.contested.remove(&node)
    } else {
        step.state.contested.insert(node, reported.clone())
    };
    Ok(Reply::Done)
}

pub(super) fn report_network(
    step: &mut Step,
    node: NodeId,
    dead: &DeadInterfaces,
    contested: &ContestedAddresses,
) -> Result<Reply, Rejected> {
    let contested = report_conflicts(step, node, contested)?;
    let interfaces = report_interfaces(step, node, dead)?;
    Ok(if contested == Reply::Done { contested } else { interfaces })
}

/// Stores a node's observations of other members. The loss and the return of its `listen` network are events.
pub(super) fn report_peers(step: &mut Step, node: NodeId, report: &PeerReport) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let before = step.state.peer_reports.remove(&node).unwrap_or_default();
    if *report != PeerReport::default() {
        step.state.peer_reports.insert(node, report.clone());
    }
    if before.is_isolated != report.is_isolated {
        let why = if report.is_isolated {
            qualified(step.state, node, describe_isolation(&name))
        } else {
            step.state.well_since.entry(node).and_modify(|since| *since = step.wall);
            wording::listen_works(&name)
        };
        step.record(NewEvent::new(EventKind::Interfaces, why).node(Some(name)));
    }
    Ok(if before == *report { Reply::Already } else { Reply::Done })
}

fn describe_dead(name: &NodeName, dead: &DeadInterfaces) -> String {
    format!("on {name}, {}", dead.sentence())
}

fn describe_isolation(name: &NodeName) -> String {
    format!("{name} reaches the other nodes only over `links`, and finds nothing on its `listen` network")
}

/// The events for the network problems that the node currently reports.
pub(super) fn network_problems(state: &State, node: NodeId, name: &NodeName) -> Vec<NewEvent> {
    let dead = state.interfaces.get(&node).map(|dead| describe_dead(name, dead));
    let isolation = state.peer_reports.get(&node).filter(|it| it.is_isolated).map(|_| describe_isolation(name));
    dead.into_iter().chain(isolation).map(|why| NewEvent::new(EventKind::Interfaces, why)).collect()
}

pub(super) fn drain(step: &mut Step, node: &NodeName, until: Option<WallMillis>) -> Result<Reply, Rejected> {
    let id = step.named(node)?;
    let drained = Directive::new(clip(step.by), step.wall, until);
    let retries = super::switchover::draining(step.state, id);
    let was_rolls = super::roll::release_drain(step.state, node);
    let before = step.state.drained.get(&id);
    if !was_rolls && before.is_some_and(|before| before.until == until) {
        return Ok(if retries { Reply::Done } else { Reply::Already });
    }
    let why = wording::node_drained(step.state.level, node);
    step.state.drained.insert(id, drained);
    step.record(NewEvent::new(EventKind::Drained, why).node(Some(node.clone())));
    Ok(Reply::Done)
}

pub(super) fn undrain(step: &mut Step, node: &NodeName) -> Result<Reply, Rejected> {
    let id = step.named(node)?;
    super::roll::release_drain(step.state, node);
    if step.state.drained.remove(&id).is_none() {
        return Ok(Reply::Already);
    }
    step.state.well_since.insert(id, step.wall);
    step.record(
        NewEvent::new(EventKind::Undrained, wording::node_undrained(step.state.level, node)).node(Some(node.clone())),
    );
    Ok(Reply::Done)
}

/// Sets a node's capacities; `None` removes a limit.
pub(super) fn set_capacities(
    step: &mut Step,
    node: &NodeName,
    capacities: &BTreeMap<String, Option<u32>>,
) -> Result<Reply, Rejected> {
    let id = step.named(node)?;
    if let Some(bad) = capacities.keys().find(|name| !is_capacity(name)) {
        return Err(Rejected::Invalid(format!("'{}' is not a valid capacity name: {CAPACITY_RULE}", clip(bad))));
    }
    let before = step.state.capacities.get(&id).cloned().unwrap_or_default();
    let mut after = before.clone();
    for (name, count) in capacities {
        match count {
            Some(count) => after.insert(name.clone(), *count),
            None => after.remove(name),
        };
    }
    if after.len() > CAPACITIES_MAX {
        return Err(Rejected::Invalid(format!("a node can have at most {CAPACITIES_MAX} capacities")));
    }
    if after == before {
        return Ok(Reply::Already);
    }
    let shown: Vec<String> = after.iter().map(|(name, count)| format!("{name} = {count}")).collect();
    let has = if shown.is_empty() { "no limits".to_owned() } else { shown.join(", ") };
    let unplaceable_before = unplaceable(step.state, node);
    store_capacities(step, id, after);
    if let Some((_, why)) =
        unplaceable(step.state, node).into_iter().find(|(name, _)| !unplaceable_before.contains_key(name))
    {
        store_capacities(step, id, before);
        return Err(Rejected::Invalid(format!("{why}. The capacities of {node} are unchanged")));
    }
    step.record(NewEvent::new(EventKind::Capacities, format!("{node} has {has}")).node(Some(node.clone())));
    Ok(Reply::Done)
}

fn store_capacities(step: &mut Step, node: NodeId, capacities: BTreeMap<String, u32>) {
    if capacities.is_empty() {
        step.state.capacities.remove(&node);
    } else {
        step.state.capacities.insert(node, capacities);
    }
}

/// Maximum number of capacities per node.
const CAPACITIES_MAX: usize = 64;

fn bounded(reported: &Watchdog) -> Watchdog {
    match reported {
        Watchdog::Armed { timeout } => Watchdog::Armed { timeout: *timeout },
        Watchdog::Unusable { why } => Watchdog::Unusable { why: clip(why) },
        Watchdog::Starved { why } => Watchdog::Starved { why: clip(why) },
    }
}
