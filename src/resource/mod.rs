//! Starts, stops and checks a single resource according to its [`Hold`]. This is async code over a narrow host interface
//! that is independent of resource kinds.
//!
//! - [`port`]: the host interface.
//! - `ip`, `program`, `verbs`, `unit`, `storage`: start and stop for each type of hold.
//! - `outcome`: whether a stop was graceful or forced, and why.
//! - [`replica`]: the processes of a replicated resource, which the agent starts itself.
//! - [`check`]: health checks. `reload`: reload commands. `secrets`: the values to mask in a command's output.
//! - `instance`, `launch`, `inspector`: detection of processes that would survive lease expiry.
//! - [`reservation`]: the persistent reservation protocol that takes over a LUN from its previous owner.

pub mod check;
// For the simulation.
pub mod inspector;
// For the simulation.
pub mod instance;
pub mod ip;
pub(crate) mod launch;
mod outcome;
pub mod port;
pub mod program;
pub(crate) mod reload;
pub mod replica;
pub mod reservation;
pub(crate) mod secrets;
pub mod storage;
pub mod unit;
pub mod verbs;

pub(crate) use outcome::{ForceCause, StopOutcome};
pub use port::{Credentials, Host, OperationError, Place, ProgramSpec, Ran, Storage};

use crate::engine::{SessionId, Token};
use crate::package::kind::Hold;
use crate::package::{NodeName, PackageName, Resource};

/// One resource of one ownership on one node.
#[derive(Clone, Debug)]
pub struct Target {
    pub package: PackageName,
    pub resource: Resource,
    /// The fencing token of the ownership.
    pub token: Token,
    /// The owner's session.
    pub session: SessionId,
    /// This node.
    pub node: NodeName,
    /// The previous owner has just released the package, so duplicate address detection can be skipped.
    pub vacated: bool,
}

impl Target {
    /// The identifier of this resource in keeper operations.
    pub fn place(&self) -> Place {
        Place {
            package: self.package.clone(),
            resource: self.resource.name.clone(),
            token: self.token,
            session: self.session,
        }
    }
}

/// Starts the resource, unless it is already up under this ownership. Returns a status detail for display.
///
/// # Errors
/// The start failed, or a lease rule refused it.
pub async fn start<H: Host>(host: &H, target: &Target) -> Result<String, OperationError> {
    match target.resource.hold() {
        Hold::Address(ip) => ip::start(host, target, ip).await,
        Hold::Program(program) => program::start(host, target, program).await,
        Hold::Verbs(verbs) => verbs::start(host, target, verbs).await,
        Hold::Unit(service) => unit::start(host, target, service).await,
        Hold::Reservation(lun) => storage::reserve(host, target, lun).await,
        Hold::Volumes(group) => storage::activate(host, target, group).await,
        Hold::Mount(filesystem) => storage::mount(host, target, filesystem).await,
        Hold::Replica(_) => {
            Err(OperationError::Failed("internal error: replica started as an ordinary resource".to_owned()))
        }
    }
}

/// Completes a two-phase [`start`] by unblocking an address. For a systemd unit, permits manual starts.
///
/// # Errors
/// The operation failed, or a lease rule refused it.
pub async fn open<H: Host>(host: &H, target: &Target) -> Result<String, OperationError> {
    match target.resource.hold() {
        Hold::Address(ip) => ip::open(host, target, ip).await,
        Hold::Unit(service) => unit::allow_manual_start(host, target, service).await,
        Hold::Program(_) | Hold::Verbs(_) | Hold::Replica(_) => Ok(String::new()),
        Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => Ok(String::new()),
    }
}

/// Stops the resource gracefully. Success means that no part of it remains.
///
/// # Errors
/// Part of the resource is still up, as described in the error.
pub async fn stop<H: Host>(host: &H, target: &Target) -> Result<String, OperationError> {
    stop_with_outcome(host, target).await.map(StopOutcome::into_detail)
}

/// Like [`stop`], with the outcome as a value. The stop of an address or of storage never counts as forced.
pub(crate) async fn stop_with_outcome<H: Host>(host: &H, target: &Target) -> Result<StopOutcome, OperationError> {
    match target.resource.hold() {
        Hold::Address(_) => ip::stop(host, target).await.map(|_| StopOutcome::Graceful),
        Hold::Program(program) => program::stop_with_outcome(host, target, program).await,
        Hold::Verbs(verbs) => verbs::stop_with_outcome(host, target, verbs).await,
        Hold::Unit(service) => unit::stop_with_outcome(host, target, service).await,
        Hold::Replica(_) => replica::stop(host, target).await,
        Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => {
            storage::stop(host, target).await.map(|_| StopOutcome::Graceful)
        }
    }
}
