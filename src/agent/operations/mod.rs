//! Keeper requests and their responses, and the `Host` implementation that resource operations use.
//!
//! - `lifecycle`: starts and stops, with cleanup outside the leash. `interrupt`: ends probes and host checks before a stop.
//! - `check`: health checks. `steering`: calls to a cloud provider. `devices`: waits for devices that appear late.
//! - `replica`: starts and stops replicated resources. `replication`: keeps their in-sync sets current.
//! - `distribution_units`: stops or masks the units that would run such a resource's server too.
//! - `hooks`: commands for changes of this node's role. `hook_runs`: their execution and results.
//! - `secrets`: values from files in the environment of commands.

pub(super) mod check;
pub(super) mod devices;
mod distribution_units;
mod hook_runs;
pub(super) mod hooks;
mod interrupt;
mod lifecycle;
mod replica;
pub(super) mod replication;
mod requirements;
pub(super) mod secrets;
mod steering;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};

use futures::channel::oneshot;

use self::hooks::Roles;
use self::interrupt::Interruptions;
use self::secrets::Secrets;
use crate::agent::platform::Platform;
use crate::agent::tasks::Tasks;
use crate::engine::VoterTime;
use crate::engine::network::steering::Schedule;
use crate::engine::reporting::output::quoted;
use crate::keeper_protocol::{AddressStep, Note, Op, OperationOutcome, Running, RunningKind, ToKeeper};
use crate::package::kind::IpOptions;
use crate::package::{CheckMethod, IpResource, Millis, PackageName};
use crate::resource::{Credentials, Host, OperationError, Place, ProgramSpec, Ran, Storage};

/// Tracks pending keeper operations by ID, and the open leashes.
#[derive(Clone, Default)]
pub(crate) struct Ops {
    inner: Arc<Mutex<OpsState>>,
    pub(crate) roles: Roles,
    /// Held while a result of hooks is committed.
    pub(crate) hook_reports: Arc<futures::lock::Mutex<()>>,
    pub(crate) interruptions: Interruptions,
    /// The keeper is shutting down. The log does not tell that from `node leave`, which can be undone.
    pub(crate) is_keeper_leaving: Arc<AtomicBool>,
}

#[derive(Default)]
struct OpsState {
    last_id: u64,
    answers: BTreeMap<u64, oneshot::Sender<OperationOutcome>>,
    /// Resources whose stop has timed out, until its outcome arrives.
    killed: BTreeSet<(PackageName, String)>,
    /// The main process of each open leash.
    pids: BTreeMap<Place, i32>,
    /// The calls to the provider of each open `cloud_ip` leash.
    schedules: BTreeMap<Place, Schedule>,
}

impl Ops {
    fn with<T>(&self, act: impl FnOnce(&mut OpsState) -> T) -> T {
        act(&mut self.inner.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends an operation and waits for its outcome. Returns `Refused` if the connection breaks: the outcome is then
    /// unknown, but starts and stops are safe to retry.
    pub(crate) async fn execute(&self, to: &async_channel::Sender<ToKeeper>, op: Op) -> OperationOutcome {
        let (answer, answered) = oneshot::channel();
        let id = self.with(|w| {
            w.last_id += 1;
            w.answers.insert(w.last_id, answer);
            w.last_id
        });
        let lost = || OperationOutcome::Refused { why: "the connection to the keeper was lost".to_owned() };
        if to.send(ToKeeper::Do { id, op }).await.is_err() {
            self.with(|w| w.answers.remove(&id));
            return lost();
        }
        answered.await.unwrap_or_else(|_| lost())
    }

    /// Delivers an outcome to the waiting caller.
    pub(crate) fn done(&self, id: u64, outcome: OperationOutcome) {
        if let Some(answer) = self.with(|w| w.answers.remove(&id)) {
            // The caller may have stopped waiting.
            let _ = answer.send(outcome);
        }
    }

    /// Records a note of the keeper's if it reports a kill.
    pub(crate) fn note(&self, package: &PackageName, text: &str) {
        if let Note::Killed { resource } = Note::decode(text) {
            self.with(|w| w.killed.insert((package.clone(), resource.to_owned())));
        }
    }

    pub(crate) fn pid(&self, place: &Place) -> Option<i32> {
        self.with(|w| w.pids.get(place).copied())
    }

    pub(crate) fn set_pid(&self, place: &Place, pid: Option<i32>) {
        self.with(|w| match pid {
            Some(pid) => w.pids.insert(place.clone(), pid),
            None => w.pids.remove(place),
        });
        self.with(|w| w.schedules.remove(place));
    }

    pub(crate) fn schedule(&self, place: &Place) -> Schedule {
        self.with(|w| w.schedules.get(place).cloned().unwrap_or_default())
    }

    /// Stores a schedule, and drops those of earlier ownerships.
    pub(crate) fn set_schedule(&self, place: Place, schedule: Schedule) {
        self.with(|w| {
            w.schedules.retain(|other, _| other.package != place.package || other.token >= place.token);
            w.schedules.insert(place, schedule);
        });
    }

    /// Replaces the known processes with the keeper's inventory.
    pub(crate) fn adopt_pids(&self, running: &[Running]) {
        let alive = running.iter().filter_map(|one| match one.what {
            RunningKind::Program { pid, exited: None } => Some((one.place.clone(), pid)),
            RunningKind::Program { .. } | RunningKind::Ip(_) | RunningKind::Storage(_) => None,
        });
        self.with(|w| w.pids = alive.collect());
    }

    /// Fails all pending operations after the connection was lost.
    pub(crate) fn fail_pending(&self) {
        self.with(|w| w.answers.clear());
    }
}

/// Implements `Host` by sending operations to the keeper.
#[derive(Clone)]
pub(crate) struct KeeperHost<P> {
    pub(crate) platform: P,
    pub(crate) ops: Ops,
    pub(crate) keeper: async_channel::Sender<ToKeeper>,
    pub(crate) tasks: Tasks,
}

impl<P: Platform> KeeperHost<P> {
    pub(crate) async fn execute(&self, op: Op) -> OperationOutcome {
        self.ops.execute(&self.keeper, op).await
    }

    async fn execute_checked(&self, op: Op) -> Result<Option<i32>, OperationError> {
        match self.execute(op).await {
            OperationOutcome::Ok => Ok(None),
            OperationOutcome::Started { pid } => Ok(Some(pid)),
            OperationOutcome::Failed { why } => Err(OperationError::Failed(why)),
            OperationOutcome::Refused { why } => Err(OperationError::Refused(why)),
            OperationOutcome::Reached(_) | OperationOutcome::Sets(_) | OperationOutcome::Ran { .. } => {
                Err(OperationError::Failed("unexpected response from the keeper".into()))
            }
        }
    }

    pub(crate) fn with_instance_variables(&self, place: &Place, mut command: ProgramSpec) -> ProgramSpec {
        let names = self.platform.inspector().and_then(|host| host.instances().update(place, |one| one.variables()));
        for name in names.into_iter().flatten() {
            command.environment.entry(name.to_owned()).or_insert_with(|| "1".to_owned());
        }
        command
    }

    /// Has the keeper record a token as released, once all resources are down (rule 20).
    pub(crate) async fn record_release(
        &self,
        package: PackageName,
        token: crate::engine::Token,
    ) -> Result<(), OperationError> {
        self.finish_ended(&package).await?;
        self.execute_checked(Op::Release { package, token }).await.map(|_| ())
    }
}

impl<P: Platform> Host for KeeperHost<P> {
    async fn ip_set(&self, place: Place, ip: IpResource, vacated: bool) -> Result<(), OperationError> {
        self.execute_checked(Op::SetIp { place, ip, vacated }).await.map(|_| ())
    }

    async fn ip_up(&self, place: Place, ip: IpResource) -> Result<(), OperationError> {
        self.execute_checked(Op::StartIp { place, ip }).await.map(|_| ())
    }

    async fn ip_take(
        &self,
        place: Place,
        ip: IpResource,
        options: IpOptions,
        step: AddressStep,
    ) -> Result<(), OperationError> {
        self.execute_checked(Op::TakeIp { place, ip, options, step }).await.map(|_| ())
    }

    async fn ip_down(&self, place: Place) -> Result<(), OperationError> {
        self.execute_checked(Op::StopIp { place }).await.map(|_| ())
    }

    async fn program_up(&self, place: Place, program: ProgramSpec) -> Result<i32, OperationError> {
        let mut program = self.with_instance_variables(&place, program);
        Secrets::resolve(&self.platform, &mut program, false).await?;
        let pid = self.execute_checked(Op::StartProgram { place: place.clone(), program }).await?;
        self.ops.set_pid(&place, pid);
        if let Some(inspector) = self.platform.inspector() {
            inspector.instances().update(&place, |instance| instance.leash = pid);
        }
        pid.ok_or_else(|| OperationError::Failed("the keeper did not return a process ID".to_owned()))
    }

    async fn program_down(&self, place: Place, signal: i32, grace: Millis) -> Result<(), OperationError> {
        self.ops.set_pid(&place, None);
        self.execute_checked(Op::StopProgram { place, signal, grace }).await.map(|_| ())
    }

    async fn stop_gracefully(&self, place: Place, signal: i32, grace: Millis) -> Result<bool, OperationError> {
        let key = (place.package.clone(), place.resource.to_string());
        self.ops.with(|w| w.killed.remove(&key));
        self.program_down(place, signal, grace).await?;
        Ok(!self.ops.with(|w| w.killed.remove(&key)))
    }

    fn now(&self) -> VoterTime {
        self.platform.now()
    }

    async fn run(&self, place: Place, command: ProgramSpec, within: Millis) -> Result<Ran, OperationError> {
        let mut command = self.with_instance_variables(&place, command);
        let secrets = Secrets::resolve(&self.platform, &mut command, true).await?;
        match self.execute(Op::Run { place, command, within }).await {
            OperationOutcome::Ran { exit, said } => {
                Ok(Ran { code: exit.code(), how: exit.to_string(), said: quoted(&secrets.mask(&said)) })
            }
            OperationOutcome::Refused { why } => Err(OperationError::Refused(why)),
            OperationOutcome::Failed { why } => Err(OperationError::Failed(why)),
            OperationOutcome::Ok
            | OperationOutcome::Started { .. }
            | OperationOutcome::Reached(_)
            | OperationOutcome::Sets(_) => Err(OperationError::Failed("unexpected response from the keeper".into())),
        }
    }

    async fn run_beside_unit(&self, place: Place, command: ProgramSpec, within: Millis) -> Result<Ran, OperationError> {
        match self.platform.run_on_host(&command, within.duration()).await {
            Some(result) => result,
            None => self.run(place, command, within).await,
        }
    }

    async fn run_uncontained(&self, mut command: ProgramSpec, within: Millis) -> Result<Ran, OperationError> {
        Secrets::resolve(&self.platform, &mut command, true).await?;
        self.platform.run_uncontained(&command, within.duration()).await
    }

    async fn ask(&self, question: CheckMethod, within: Millis) -> Result<(), String> {
        self.platform.ask(question, within.duration()).await
    }

    async fn unit_up(
        &self,
        unit: String,
        leash: impl Future<Output = Result<(), OperationError>> + Send,
        within: Millis,
    ) -> Result<String, OperationError> {
        self.platform.unit_up(unit, leash, within.duration()).await
    }

    async fn unit_down(&self, unit: String, within: Millis) -> Result<(), OperationError> {
        self.platform.unit_down(unit, within.duration()).await.map_err(OperationError::Failed)
    }

    async fn unit_ask(&self, unit: String, within: Millis) -> Result<(), String> {
        self.platform.unit_ask(unit, within.duration()).await
    }

    async fn storage_up(&self, place: Place, storage: Storage) -> Result<(), OperationError> {
        self.execute_checked(Op::StartStorage { place, storage }).await.map(|_| ())
    }

    async fn storage_down(&self, place: Place, within: Millis) -> Result<(), OperationError> {
        self.execute_checked(Op::StopStorage { place, within }).await.map(|_| ())
    }

    async fn resolve_user(&self, user: &str, within: Millis) -> Result<(), OperationError> {
        self.platform.resolve_user(user, within.duration()).await
    }

    fn credentials(&self, user: &str) -> Result<Credentials, OperationError> {
        self.platform.credentials(user)
    }

    fn user_variables(&self, user: &str) -> BTreeMap<String, String> {
        self.platform.user_variables(user)
    }

    async fn has_lsb_header(&self, script: &str) -> bool {
        self.platform.has_lsb_header(script).await
    }

    fn make_directory(&self, path: &str) {
        self.platform.make_directory(path);
    }

    fn log_file(&self, package: &PackageName) -> String {
        self.platform.log_file(package)
    }
}
