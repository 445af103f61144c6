//! Checks the agent's operations against the lease rules and dispatches them.

use super::Core;
use super::outbox::Outbox;
use super::ports::{Effect, Now};
use super::survey::Subject;
use super::waiter::Waiter;
use crate::engine::{NodeId, Token};
use crate::keeper::storage::Task;
use crate::keeper_protocol::{AddressStep, Op, OperationOutcome, Place, Storage};
use crate::package::kind::IpOptions;
use crate::package::{IpResource, Millis, PackageName};
use crate::resource::reservation::ReservationKey;

/// Identifies operation `id` of the current connection.
pub(super) fn waiter(out: &Outbox, id: u64) -> Waiter {
    Waiter { connection: out.connection(), id }
}

impl Core {
    pub(super) fn operate(&mut self, waiter: Waiter, op: Op, now: Now) {
        match op {
            Op::SetIp { place, ip, vacated } => {
                self.take_address(place, ip, IpOptions::default(), AddressStep::Set { vacated }, waiter, now);
            }
            Op::StartIp { place, ip } => {
                self.take_address(place, ip, IpOptions::default(), AddressStep::Open, waiter, now)
            }
            Op::TakeIp { place, ip, options, step } => self.take_address(place, ip, options, step, waiter, now),
            Op::StartProgram { place, program } => match self.admit_program(&place, now) {
                Ok(()) => self.holdings.at(&place).start_program(place, program, waiter, &mut self.out),
                Err(why) => self.out.answer(waiter, OperationOutcome::Refused { why }),
            },
            Op::Run { place, command, within } => {
                let begun = if self.holdings.at(&place).has_program(&place) {
                    self.runs.begin(place, command, within, waiter, now.holder)
                } else {
                    Err("cannot run the command: the resource is not running on this node".to_owned())
                };
                match begun {
                    Ok(effect) => self.out.push(effect),
                    Err(why) => self.out.answer(waiter, OperationOutcome::Refused { why }),
                }
            }
            Op::StartStorage { place, storage } => self.start_storage(place, storage, waiter, now),
            Op::StopStorage { place, within } => {
                self.holdings.leased.stop_storage(&place, within, waiter, now.holder, &mut self.out);
            }
            Op::StopIp { place } => self.holdings.leased.stop_address(&place, waiter, now.holder, &mut self.out),
            Op::StopProgram { place, signal, grace } => {
                self.holdings.at(&place).stop_program(&place, signal, grace, waiter, now.holder, &mut self.out);
            }
            Op::Release { package, token } => {
                let outcome = self.release(&package, token);
                self.out.answer(waiter, outcome);
            }
            Op::Announce => {
                self.out.push(Effect::Announce);
                self.out.answer(waiter, OperationOutcome::Ok);
            }
            Op::Reach { nodes } => self.survey(Subject::Reach, waiter, nodes, now),
            Op::AskSets { nodes } => self.survey(Subject::Sets, waiter, nodes, now),
        }
    }

    /// The stop timeout of a stopping program; zero for any other resource.
    pub(crate) fn stop_grace(&mut self, place: &Place) -> Millis {
        self.holdings.at(place).stop_grace(place).unwrap_or_default()
    }

    fn take_address(
        &mut self,
        place: Place,
        ip: IpResource,
        options: IpOptions,
        step: AddressStep,
        waiter: Waiter,
        now: Now,
    ) {
        match self.admit(&place, now) {
            Ok(()) => self.holdings.leased.start_address(place, ip, options, step, waiter, &mut self.out),
            Err(why) => self.out.answer(waiter, OperationOutcome::Refused { why }),
        }
    }

    fn start_storage(&mut self, place: Place, storage: Storage, waiter: Waiter, now: Now) {
        let begun = self.admit(&place, now).and_then(|()| self.task(&place, storage));
        match begun {
            Ok(task) => self.holdings.leased.start_storage(place, task, waiter, &mut self.out),
            Err(why) => self.out.answer(waiter, OperationOutcome::Refused { why }),
        }
    }

    /// Builds the storage helper's task. A LUN's reservation key encodes the cluster, node and fencing token.
    fn task(&self, place: &Place, storage: Storage) -> Result<Task, String> {
        match storage {
            Storage::Filesystem(filesystem) => Ok(Task::Filesystem(filesystem)),
            Storage::ForcedFilesystem(filesystem) => Ok(Task::ForcedFilesystem(filesystem)),
            Storage::VolumeGroup(group) => Ok(Task::VolumeGroup(group)),
            Storage::Lun(lun) => {
                let own =
                    self.configuration.as_ref().ok_or("the keeper has not received the cluster configuration yet")?;
                let key = ReservationKey::of(own.cluster, own.node, place.token).map_err(|e| e.to_string())?;
                Ok(Task::Lun { lun, key })
            }
        }
    }

    /// Checks that a program may start. Programs are the only resources that can run without a lease.
    fn admit_program(&mut self, place: &Place, now: Now) -> Result<(), String> {
        if place.is_leased() { self.admit(place, now) } else { self.why_no_starts().map_or(Ok(()), Err) }
    }

    /// Checks that a leased resource may start (rules 13 and 20).
    fn admit(&mut self, place: &Place, now: Now) -> Result<(), String> {
        if let Some(why) = self.why_no_starts() {
            return Err(why);
        }
        let held = self.own_session.held().ok_or("this node holds no lease")?;
        if held != place.session {
            return Err("the package was assigned to this node under a lease that the node no longer holds".to_owned());
        }
        let deadline = self.leash_deadline().ok_or("this node has no lease yet")?;
        if deadline <= now.holder {
            return Err("this node's lease is about to expire".to_owned());
        }
        self.holdings.leased.admit(place)?;
        self.tokens.admit(&place.package, place.token)
    }

    /// Records a token as released, provided that all of the package's leased resources have stopped (rule 20).
    fn release(&mut self, package: &PackageName, token: Token) -> OperationOutcome {
        if self.holdings.leased.has_any_of(package) {
            let why = format!(
                "cannot release '{package}': some of its resources are still active on this node; stop them first"
            );
            return OperationOutcome::Refused { why };
        }
        self.tokens.release(package, token);
        self.holdings.leased.discard_exits(package);
        OperationOutcome::Ok
    }

    fn survey(&mut self, subject: Subject, waiter: Waiter, nodes: Vec<NodeId>, now: Now) {
        if let Err(why) = self.surveys.begin(subject, waiter, nodes, now.voter) {
            self.out.answer(waiter, OperationOutcome::Refused { why });
        }
    }
}
