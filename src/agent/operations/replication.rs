//! One task per running copy: gives its controller the orders that follow from the state, and proposes what it observes.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{Either, select};
use openraft::AsyncRuntime;

use super::{KeeperHost, distribution_units};
use crate::agent::context::PROPOSAL_WITHIN;
use crate::agent::platform::Platform;
use crate::engine::model::command::Entry;
use crate::engine::replication::{
    Change, Details, FailedChecks, Group, Monitor, Observation, Orders, ServerSearch, controller_orders,
};
use crate::engine::reporting::marker::Author;
use crate::engine::{Command, LogIndex, NodeId, Reply, SessionId, State, Token};
use crate::package::{PackageName, ResourceName};
use crate::raft::Consensus;
use crate::resource::Place;
use crate::resource::replica::Request;

/// Pause after a failed exchange or a refused entry.
const RETRY: Duration = Duration::from_millis(20);

/// The place of a replicated resource's controller.
pub(crate) fn copy_place(package: &PackageName, resource: &ResourceName) -> Place {
    Place { package: package.clone(), resource: resource.clone(), token: Token::NONE, session: SessionId::NONE }
}

/// Runs until the controller has exited. `report_check` receives each change in the results of the controller's own health check.
pub(crate) async fn monitor<P: Platform>(
    keeper_host: &KeeperHost<P>,
    consensus: &Consensus<P::Rt, P::Peers>,
    place: &Place,
    report_check: impl Fn(Option<FailedChecks>),
) {
    let platform = &keeper_host.platform;
    let package = &place.package;
    let me = consensus.node();
    let mut monitor = Monitor::default();
    let mut known = None::<Observation>;
    let mut is_unit_masked = false;
    let mut needs_search = false;
    let mut failed_checks = None;
    let current = || consensus.read(|state| controller_orders(state, package, me));
    while let (Some(pid), Some(orders)) = (keeper_host.ops.pid(place), current()) {
        // The unit would restart a server that the controller stops, so this precedes the orders.
        if !is_unit_masked && let Some(units) = consensus.read(|state| units_to_mask(state, package)) {
            distribution_units::mask(platform, package, &units).await;
            is_unit_masked = true;
        }
        let search = if needs_search { search(keeper_host, consensus, package).await } else { None };
        let details = describe(keeper_host, consensus, package, pid, search).await;
        let description = consensus.read(|state| description(state, package, me, details?));
        // Without a known observation, the controller responds immediately.
        if description.is_some() {
            known = None;
        }
        let request = Request::Exchange { orders: Some(Box::new(orders.clone())), known: known.clone().map(Box::new) };
        let changed = async {
            let mut applied = consensus.read(|state| state.applied);
            while current().as_ref() == Some(&orders) {
                applied = consensus.applied_after(applied, PROPOSAL_WITHIN).await;
            }
        };
        let seen = match select(pin!(platform.ask_replica(package, pid, request)), pin!(changed)).await {
            Either::Left((Ok(seen), _)) => seen,
            Either::Left((Err(_), _)) => {
                P::Rt::sleep(RETRY).await;
                continue;
            }
            Either::Right(_) => continue,
        };
        needs_search = seen.needs_search;
        if failed_checks != seen.failed_checks {
            failed_checks.clone_from(&seen.failed_checks);
            report_check(failed_checks.clone());
        }
        let now = platform.now();
        let password = || platform.datagram_key().into();
        let (commands, by) = consensus.read(|state| {
            (monitor.decide(state, (package, me), &seen, now, password), Author::Agent.on(state.name_of(me)))
        });
        // Do not wait for a new observation after a proposal, because another may be due immediately.
        known = commands.is_empty().then(|| seen.clone());
        for command in commands.into_iter().chain(description) {
            let entry = Entry { wall: platform.wall(), by: by.clone(), command };
            match consensus.submit(entry, PROPOSAL_WITHIN).await {
                Ok(done) if done.reply == Reply::Done => {
                    consensus.applied_after(LogIndex(done.index.0 - 1), PROPOSAL_WITHIN).await;
                }
                Ok(_) | Err(_) => P::Rt::sleep(RETRY).await,
            }
        }
        if seen.is_in_use
            && let Some(unit) = consensus.read(|state| unit_to_stop(state, package, &orders))
        {
            distribution_units::stop(platform, package, &unit).await;
        }
    }
}

/// Looks for a running server that has the data of the package's copy.
async fn search<P: Platform>(
    keeper_host: &KeeperHost<P>,
    consensus: &Consensus<P::Rt, P::Peers>,
    package: &PackageName,
) -> Option<ServerSearch> {
    let definition = consensus.read(|state| Some(state.packages.get(package)?.definition.clone()))?;
    keeper_host.platform.search_server(definition).await
}

/// Gives a controller its current guidance, and returns its details.
pub(crate) async fn describe<P: Platform>(
    keeper_host: &KeeperHost<P>,
    consensus: &Consensus<P::Rt, P::Peers>,
    package: &PackageName,
    pid: i32,
    search: Option<ServerSearch>,
) -> Option<Details> {
    let is_leaving = keeper_host.ops.is_keeper_leaving.load(Ordering::Relaxed);
    let mut guidance = consensus
        .read(|state| Group::of(state, state.packages.get(package)?)?.guidance(consensus.node(), is_leaving))?;
    if let Some(search) = search {
        guidance.set_running_server(search);
    }
    keeper_host.platform.describe_replica(package, pid, guidance).await
}

/// The entry that stores a copy's details, if they have changed. A script or OCF agent has none.
pub(super) fn description(state: &State, package: &PackageName, node: NodeId, details: Details) -> Option<Command> {
    let group = Group::of(state, state.packages.get(package)?)?;
    if !group.capabilities.reports_details {
        return None;
    }
    let details = details.at_level(state.level);
    (group.details(node) != Some(&details)).then(|| Command::ChangeReplication {
        package: package.clone(),
        revision: group.stored.revision,
        change: Change::Describe { node, details: Box::new(details) },
    })
}

/// The unit that may still run the server of a database which an operator has seeded or rebuilt on this node.
fn unit_to_stop(state: &State, package: &PackageName, orders: &Orders) -> Option<String> {
    if orders.state.is_none() || state.maintenance.of(package).is_some() {
        return None;
    }
    Group::of(state, state.packages.get(package)?)?.service.unit_to_stop()
}

/// The names that the distribution's unit for a seeded service may have.
fn units_to_mask(state: &State, package: &PackageName) -> Option<Vec<String>> {
    let group = Group::of(state, state.packages.get(package)?).filter(|group| group.is_seeded())?;
    group.service.units_to_mask()
}
