//! Runs a systemd service under a leash. An idle anchor process holds the leash open, and the service's lease unit
//! depends on it (`keeper::unit`).

use super::{ForceCause, Host, OperationError, ProgramSpec, StopOutcome, Target, program};
use crate::package::{Millis, SystemdResource};

const SIGKILL: i32 = 9;
/// How long a killed unit may take to stop.
const FORCED_WITHIN: Millis = Millis::from_secs(10);

/// Opens a leash and starts the service under it.
///
/// # Errors
/// The service did not start. The leash is then closed again.
pub async fn start<H: Host>(host: &H, target: &Target, service: &SystemdResource) -> Result<String, OperationError> {
    let leash = async { host.program_up(target.place(), anchor(host, target, service)).await.map(drop) };
    match host.unit_up(service.unit.clone(), leash, target.resource.start_timeout).await {
        Ok(shown) => Ok(shown),
        Err(trouble) => {
            host.program_down(target.place(), SIGKILL, Millis(0)).await?;
            Err(trouble)
        }
    }
}

/// Opens the leash without starting the service, so that the operator can start it during maintenance.
pub(super) async fn allow_manual_start<H: Host>(
    host: &H,
    target: &Target,
    service: &SystemdResource,
) -> Result<String, OperationError> {
    host.program_up(target.place(), anchor(host, target, service)).await?;
    Ok("controlled with systemctl during maintenance".to_owned())
}

/// Stops the service gracefully, and then closes its leash, which kills any remaining processes.
///
/// # Errors
/// Part of the service is still running.
pub async fn stop<H: Host>(host: &H, target: &Target, service: &SystemdResource) -> Result<String, OperationError> {
    stop_with_outcome(host, target, service).await.map(StopOutcome::into_detail)
}

/// Like [`stop`], with the outcome as a value.
pub(super) async fn stop_with_outcome<H: Host>(
    host: &H,
    target: &Target,
    service: &SystemdResource,
) -> Result<StopOutcome, OperationError> {
    let asked = host.unit_down(service.unit.clone(), target.resource.stop_timeout).await;
    host.program_down(target.place(), SIGKILL, Millis(0)).await?;
    match asked {
        Ok(()) => Ok(StopOutcome::Graceful),
        Err(trouble) => {
            host.unit_down(service.unit.clone(), FORCED_WITHIN).await?;
            Ok(StopOutcome::Forced(ForceCause::UnitStopFailed(trouble)))
        }
    }
}

fn anchor<H: Host>(host: &H, target: &Target, service: &SystemdResource) -> ProgramSpec {
    let words = ["/proc/self/exe".to_owned(), "anchor".to_owned(), service.unit.clone()];
    program::as_root(host, target, words.to_vec())
}
