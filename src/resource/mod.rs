//! Starts, stops and checks a single resource according to its [`Hold`]. This is async code over a narrow host interface
//! that is independent of resource kinds.
//!
//! - [`port`]: the host interface.
//! - `ip`, `program`, `verbs`, `unit`, `storage`: start and stop for each type of hold.
//! - [`replica`]: the processes of a replicated resource, which the agent starts itself.
//! - [`check`]: health checks. `reload`: reload commands.
//! - `instance`, `launch`, `inspector`: detection of processes that would survive lease expiry.
//! - [`reservation`]: the persistent reservation protocol that takes over a LUN from its previous owner.

pub mod check;
mod compat;
pub(crate) mod inspector;
pub(crate) mod instance;
pub mod ip;
pub(crate) mod launch;
pub mod port;
pub mod program;
pub(crate) mod reload;
pub mod replica;
pub mod reservation;
pub mod storage;
pub mod unit;
pub mod verbs;

pub use port::{Credentials, Host, Place, ProgramSpec, Ran, Storage, Trouble};

use crate::engine::{SessionId, Token};
use crate::package::kind::Hold;
use crate::package::{NodeName, PackageName, Resource};

/// One resource of one ownership on one node.
#[derive(Clone, Debug)]
pub struct Target {
    /// Its package.
    pub package: PackageName,
    /// As defined.
    pub resource: Resource,
    /// The ownership.
    pub token: Token,
    /// Its session.
    pub session: SessionId,
    /// This node.
    pub node: NodeName,
    /// The owner before this one has just given it up for this node, so nobody else has its address.
    pub vacated: bool,
}

impl Target {
    /// The resource's place for the keeper.
    pub fn place(&self) -> Place {
        Place {
            package: self.package.clone(),
            resource: self.resource.name.clone(),
            token: self.token,
            session: self.session,
        }
    }
}

/// Brings it up; what is up already under this ownership is found, not started twice. Answers what to show.
///
/// # Errors
/// [`Trouble`] says whether it failed or a rule refused it.
pub async fn start<H: Host>(host: &H, target: &Target) -> Result<String, Trouble> {
    match target.resource.kind.hold() {
        Hold::Address(ip) => ip::start(host, target, ip).await,
        Hold::Program(program) => program::start(host, target, program).await,
        Hold::Verbs(verbs) => verbs::start(host, target, verbs).await,
        Hold::Unit(service) => unit::start(host, target, service).await,
        Hold::Reservation(lun) => storage::reserve(host, target, lun).await,
        Hold::Volumes(group) => storage::activate(host, target, group).await,
        Hold::Mount(filesystem) => storage::mount(host, target, filesystem).await,
        Hold::Replica(_) => Err(Trouble::Failed("internal error: replica started as an ordinary resource".to_owned())),
    }
}

/// Ends what [`start`] began, where that only laid the ground.
///
/// # Errors
/// [`Trouble`] says whether it failed or a rule refused it.
pub async fn open<H: Host>(host: &H, target: &Target) -> Result<String, Trouble> {
    match target.resource.kind.hold() {
        Hold::Address(ip) => ip::open(host, target, ip).await,
        Hold::Unit(service) => unit::allow_manual_start(host, target, service).await,
        Hold::Program(_) | Hold::Verbs(_) | Hold::Replica(_) => Ok(String::new()),
        Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => Ok(String::new()),
    }
}

/// Takes it down in good order; done means that nothing of it is left.
///
/// # Errors
/// [`Trouble`] says what is still there.
pub async fn stop<H: Host>(host: &H, target: &Target) -> Result<String, Trouble> {
    match target.resource.kind.hold() {
        Hold::Address(_) => ip::stop(host, target).await,
        Hold::Program(program) => program::stop(host, target, program).await,
        Hold::Verbs(verbs) => verbs::stop(host, target, verbs).await,
        Hold::Unit(service) => unit::stop(host, target, service).await,
        Hold::Replica(_) => replica::stop(host, target).await,
        Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => storage::stop(host, target).await,
    }
}

#[doc(hidden)]
#[expect(deprecated, reason = "keeps the paths of 0.1.0")]
pub use compat::{filesystem, guarantee, lun};
