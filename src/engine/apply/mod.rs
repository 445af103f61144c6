//! The replicated state machine: one entry at a time, deterministic and total (I6).
//!
//! Every command checks its preconditions when it is applied, and changes nothing unless all of them hold. This module
//! reads no clock, random number or host state. Timestamps come from the proposer, and safety never depends on them.
//! Text that is composed here and stored is frozen for released levels: see `engine::apply::wording`.
//!
//! `dispatch` maps each command to the submodule that applies it. `step` holds the context that all commands share.
//! A package's commands are in `definition` (checked by `validation`), `package`, `owner` and `rollout`. `cleanup` removes what
//! the state holds about a deleted package or node.
//! The rules may use every other folder. `batch` orders changes to several packages, and `backup` builds the commands of a restore.

pub(crate) mod backup;
pub(crate) mod batch;
mod cleanup;
mod cluster;
mod containment;
mod contradiction;
mod copy_history;
mod credentials;
mod definition;
mod everywhere;
mod expire;
mod fence;
mod hooks;
mod jobs;
mod keep_running;
mod keys;
mod kv;
mod lease_set;
mod links;
mod maintenance;
mod node;
mod notice;
mod operator;
mod outage;
mod owed_stop;
mod owner;
mod package;
mod readiness;
mod reboot;
mod recovery;
mod replication;
mod roll;
mod rollout;
mod session;
mod standalone;
mod step;
mod switchover;
mod sync;
mod two_node;
mod validation;
pub(super) mod wording;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

pub(crate) use self::cluster::removal_waits_for_nobody;
pub(crate) use self::definition::check_same_database;
pub use self::replication::check_removal;
use self::step::Step;
pub(crate) use self::step::{clip, matches_clipped};
pub(crate) use self::two_node::{PeerOff, check_two_node, take_over};
use super::kv::Key;
use super::lease::{Fact, Rules};
use super::{Command, LogIndex, NodeId, Rejected, Reply, State};
use crate::engine::model::command::Entry;
use crate::engine::reporting::event::Event;

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The reply to the proposer.
    pub reply: Reply,
    /// The changes that keepers must learn (rule 7); empty for most entries.
    pub facts: Vec<Fact>,
    /// The keys that were written or deleted, for watchers.
    pub touched: Vec<Key>,
    /// The events that the entry has recorded, for the history and the notifications.
    pub events: Vec<Event>,
}

impl Applied {
    /// A success without facts or changed keys.
    pub fn done() -> Self {
        Self { reply: Reply::Done, facts: Vec::new(), touched: Vec::new(), events: Vec::new() }
    }

    fn rejected(rejected: Rejected) -> Self {
        Self { reply: Reply::Rejected(rejected), ..Self::done() }
    }
}

/// Applies one entry. An entry at or below `state.applied` is refused and changes nothing.
pub fn apply(state: &mut State, index: LogIndex, entry: &Entry) -> Applied {
    apply_under(&Rules::ALL, state, index, entry)
}

/// Like [`apply`], but enforces only `rules`. The simulation disables a rule to show that it is necessary.
pub fn apply_under(rules: &Rules, state: &mut State, index: LogIndex, entry: &Entry) -> Applied {
    if index <= state.applied {
        let why = format!("entry {index} was applied already; the state is at {}", state.applied);
        return Applied::rejected(Rejected::Invalid(why));
    }
    state.applied = index;
    let mut step = Step::new(state, index, entry, *rules);
    match dispatch(&mut step, &entry.command) {
        Ok(reply) => {
            rollout::settle(&mut step);
            credentials::settle(&mut step);
            step.applied(reply)
        }
        Err(rejected) => Applied::rejected(rejected),
    }
}

/// Applies an entry without a command (Raft's own).
pub(crate) fn apply_blank(state: &mut State, index: LogIndex) {
    state.applied = state.applied.max(index);
}

/// Applies a membership entry of Raft: copies its voters, because lease sets follow them (rule 14).
pub fn apply_membership(state: &mut State, index: LogIndex, voters: BTreeSet<NodeId>) -> Applied {
    apply_blank(state, index);
    let mut applied = Applied::done();
    if state.raft_voters != voters {
        applied.events.push(step::record_voters(state, index, &voters));
        state.raft_voters = voters;
    }
    applied
}

fn dispatch(step: &mut Step, command: &Command) -> Result<Reply, Rejected> {
    if let Command::CreateCluster { cluster, node } = command {
        return cluster::create(step, cluster, node);
    }
    if step.state.cluster.is_none() {
        return Err(Rejected::NoCluster);
    }
    match command {
        Command::CreateCluster { .. } => Err(Rejected::ClusterExists),
        Command::IssueToken { digest, expires } => cluster::issue_token(step, digest, *expires),
        Command::AddNode { node, token, request } => cluster::add_node(step, node, token, *request),
        Command::RemoveNode { node } => cluster::remove_node(step, node),
        Command::KeepNode { node } => cluster::keep_node(step, node),
        Command::ForgetNode { node } => cluster::forget_node(step, *node),
        Command::VoterUp { voter, nonce } => session::voter_up(step, *voter, *nonce),
        Command::Register { node, nonce, ttl, supersedes } => session::register(step, *node, *nonce, *ttl, *supersedes),
        Command::ExpireSession { session, agreed, moves, timeline } => {
            expire::expire(step, *session, agreed, moves, *timeline)
        }
        Command::SetFence { node, device } => fence::set(step, node, device),
        Command::AddFence { node, added } => fence::add(step, node, added),
        Command::DeleteFence { node } => fence::delete(step, node),
        Command::OrderFence { node, action, force } => fence::order(step, node, *action, *force),
        Command::BeginFence { node, after, why } => fence::begin(step, *node, *after, why),
        Command::EndFence { node, begun, outcome } => fence::end(step, *node, *begun, outcome),
        Command::ConfirmFence { node } => fence::confirm(step, node),
        Command::ConfirmUnlisted => standalone::confirm_unlisted(step),
        Command::EndStandalone => standalone::end_standalone(step),
        Command::ReportWatchdog { node, watchdog } => node::report_watchdog(step, *node, watchdog.as_ref()),
        Command::ReportInterfaces { node, dead, contested } => node::report_network(step, *node, dead, contested),
        Command::ReportLocalHealth { package, node, report, steps } => {
            everywhere::report_condition(step, package, *node, report.as_ref(), steps)
        }
        Command::ReportContainment { package, node, report } => containment::report(step, package, *node, report),
        Command::ReportReadiness { package, node, problem } => {
            readiness::report_readiness(step, package, *node, problem.as_deref())
        }
        Command::ChangeReplication { package, revision, change } => {
            replication::change(step, package, *revision, change)
        }
        Command::ReportShutdown { session, ends, stops } => session::shutdown(step, *session, ends.then_some(*stops)),
        Command::DrainNode { node, until } => node::drain(step, node, *until),
        Command::UndrainNode { node } => node::undrain(step, node),
        Command::BeginMaintenance { scope, until } => maintenance::begin(step, scope, *until),
        Command::WarnOfMaintenance { scope } => maintenance::warn(step, scope),
        Command::BeginKeepRunning { until } => keep_running::begin(step, *until),
        Command::ReportKeepRunning { report } => keep_running::report(step, *report),
        Command::EndMaintenance { scope } => maintenance::end(step, scope),
        Command::SetCapacities { node, capacities } => node::set_capacities(step, node, capacities),
        Command::GiveWay { package, token, why } => owner::give_way(step, package, *token, why),
        Command::RaiseLevel { to } => cluster::raise_level(step, *to),
        Command::RaiseTokens { above } => cluster::raise_tokens(step, *above),
        Command::ReportNotifier { node, has_target } => node::report_notifier(step, *node, *has_target),
        Command::ReportRestarts { package, token, report } => recovery::report_restarts(step, package, *token, report),
        Command::ReportChecks { package, node, warnings } => recovery::report_checks(step, package, *node, warnings),
        Command::ReportHttp { node, address } => node::report_http(step, *node, *address),
        Command::AddLeaseSet { members, after } => lease_set::add(step, members, *after),
        Command::RetireLeaseSet { set } => lease_set::retire(step, *set),
        Command::DefinePackage { definition, replaces } => definition::define(step, definition, *replaces),
        Command::RestartPackage { package } => rollout::restart(step, package),
        Command::AdvanceRollout { package, stage, failure: why } => {
            rollout::advance(step, package, *stage, why.as_deref())
        }
        Command::DeletePackage { package, revision } => definition::delete(step, package, *revision),
        Command::RunPackage { package, node } => package::run(step, package, node.as_ref()),
        Command::StopPackage { package, scope } => package::stop(step, package, scope),
        Command::AdmitOperator { name, grant } => operator::admit(step, name, grant.as_ref()),
        Command::RevokeOperator { name } => operator::revoke(step, name),
        Command::ReportStop { package, node, owed } => owed_stop::report(step, package, *node, owed.as_ref()),
        Command::ReportProbes { node, results } => readiness::report_probes(step, *node, results),
        Command::ReportHooks { package, result } => hooks::report(step, package, result),
        Command::EndStopWait { package, session } => Ok(fence::end_stop_wait(step, package, *session)),
        Command::ReportPowerOff { node, took } => fence::report_power_off(step, *node, *took),
        Command::ReportPowerTest { node, test } => fence::report_power_test(step, *node, test),
        Command::ReportPeers { node, report } => node::report_peers(step, *node, report),
        Command::ReportLinks { node, report } => links::report(step, *node, report),
        Command::ReportQuorumLoss { node, loss } => outage::report_quorum_loss(step, *node, loss),
        Command::ReportService { problems } => Ok(outage::report_service(step, problems)),
        Command::ReportOutages { changes } => Ok(outage::report(step, changes)),
        Command::ReportDelivery { target, up_to, lost } => {
            notice::report_delivery(step, target, *up_to, lost.as_deref())
        }
        Command::SetTwoNode { on, fence_delay, choices } => two_node::set(step, *on, *fence_delay, *choices),
        Command::SetProfile { profile } => cluster::set_profile(step, *profile),
        Command::Retime { session, ttl, after } => session::retime(step, *session, *ttl, *after),
        Command::ChangeCredentials(change) => credentials::change(step, change),
        Command::RecordSync { package, from, to, paths } => sync::record(step, package, from, to, paths),
        Command::ChangeRoll(change) => roll::change(step, change),
        Command::ReportTimer { package, token, resource, reading } => {
            jobs::report(step, package, *token, resource, reading)
        }
        Command::RotateKey => keys::rotate(step),
        Command::AddKey { id, key } => keys::add(step, *id, key),
        Command::HaveKeys { node, nonce, at } => keys::confirm(step, *node, *nonce, *at),
        Command::UseKey { id } => keys::activate(step, *id),
        Command::DropKeys { keep } => keys::drop_others(step, *keep),
        Command::Kv(txn) => kv::txn(step, txn),
        Command::ClearFailure { package, node } => package::clear_failure(step, package, node),
        Command::MovePackage { package, token, to, why } => owner::switch(step, package, *token, *to, why, &[]),
        Command::MoveDisplacing { package, token, to, why, displaced } => {
            owner::switch(step, package, *token, *to, why, displaced)
        }
        Command::Assign { package, last, session, why } => owner::assign(step, package, *last, *session, why),
        Command::Release { package, token, session, outcome, steps } => {
            owner::release(step, package, *token, *session, outcome, steps)
        }
        Command::Report { package, token, phase, resources, after, note, steps } => {
            let reported = owner::OwnerReport { phase: *phase, resources, after: *after, note, steps };
            owner::report(step, package, *token, &reported)
        }
    }
}
