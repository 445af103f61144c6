//! Runs a resource's health check. The supervisor decides how to react to the result.
//!
//! Check commands run in the program's leash, so they share its namespaces and die with it, unless they set `on_host`.

use super::{Host, OperationError, ProgramSpec, Target, program, verbs};
use crate::package::kind::{Hold, Verb};
use crate::package::{Check, CheckMethod};

/// A failed health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckFailure {
    /// The observed failure.
    pub why: String,
    /// The resource is known to have stopped completely.
    pub is_gone: bool,
}

impl From<String> for CheckFailure {
    fn from(why: String) -> Self {
        Self { why, is_gone: false }
    }
}

/// Runs the health check once.
///
/// # Errors
/// The resource is unhealthy.
pub async fn ask<H: Host>(host: &H, target: &Target, check: &Check) -> Result<(), CheckFailure> {
    let hold = target.resource.hold();
    let command = match (&check.question, hold) {
        (CheckMethod::Tcp(_) | CheckMethod::Http(_) | CheckMethod::Request(_), _) => {
            return Ok(host.ask(check.question.clone(), check.timeout).await?);
        }
        (CheckMethod::Own, Hold::Verbs(verbs)) => return verbs::ask(host, target, verbs, check.timeout).await,
        (CheckMethod::Own, Hold::Unit(service)) => {
            return Ok(host.unit_ask(service.unit.clone(), check.timeout).await?);
        }
        (CheckMethod::Own, _) => return Ok(()),
        (CheckMethod::Command(command) | CheckMethod::HostCommand(command), _) => command,
    };
    let spec = match hold {
        Hold::Program(settings) => {
            program::spec(host, target, settings, command).map_err(|trouble| trouble.to_string())?
        }
        Hold::Verbs(verbs) => verbs::spec(host, target, verbs, Verb::Ask, command.clone()),
        Hold::Unit(_) | Hold::Replica(_) => program::as_root(host, target, command.clone()),
        // Package validation rejects check commands for these kinds.
        Hold::Address(_) | Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => return Ok(()),
    };
    // Checks repeat indefinitely, so their leftover processes would accumulate unless killed.
    let spec = ProgramSpec { ends_whole: true, ..spec };
    let name = command.first().map_or("", String::as_str);
    let ran = match hold.unit() {
        _ if matches!(check.question, CheckMethod::HostCommand(_)) => host.run_uncontained(spec, check.timeout).await,
        Some(_) => host.run_beside_unit(target.place(), spec, check.timeout).await,
        None => host.run(target.place(), spec, check.timeout).await,
    };
    match ran {
        Ok(ran) if ran.code == Some(0) => Ok(()),
        Ok(ran) if ran.said.is_empty() => Err(format!("{name} failed with {}", ran.how).into()),
        Ok(ran) => Err(format!("{name} failed with {}: {}", ran.how, ran.said).into()),
        Err(OperationError::Failed(why) | OperationError::Refused(why)) => Err(format!("{name}: {why}").into()),
    }
}
