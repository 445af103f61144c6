//! Asking a resource how it is. What an answer means is its supervisor's to judge.
//!
//! Check commands run in the program's leash, so they share its namespaces and die with it.

use super::{Host, ProgramSpec, Target, Trouble, program, verbs};
use crate::package::kind::{Hold, Verb};
use crate::package::{Check, Question};

/// It is not as it should be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unwell {
    /// What was seen.
    pub why: String,
    /// Nothing of it runs, for certain.
    pub is_gone: bool,
}

impl From<String> for Unwell {
    fn from(why: String) -> Self {
        Self { why, is_gone: false }
    }
}

/// Asks it once.
///
/// # Errors
/// What was seen, if it is not as it should be.
pub async fn ask<H: Host>(host: &H, target: &Target, check: &Check) -> Result<(), Unwell> {
    let hold = target.resource.kind.hold();
    let command = match (&check.question, hold) {
        (Question::Tcp(_) | Question::Http(_) | Question::Request(_), _) => {
            return Ok(host.ask(check.question.clone(), check.timeout).await?);
        }
        (Question::Own, Hold::Verbs(verbs)) => return verbs::ask(host, target, verbs, check.timeout).await,
        (Question::Own, Hold::Unit(service)) => return Ok(host.unit_ask(service.unit.clone(), check.timeout).await?),
        (Question::Own, _) => return Ok(()),
        (Question::Command(command), _) => command,
    };
    let spec = match hold {
        Hold::Program(settings) => {
            program::spec(host, target, settings, command).map_err(|trouble| trouble.to_string())?
        }
        Hold::Verbs(verbs) => verbs::spec(host, target, verbs, Verb::Ask, command.clone()),
        Hold::Unit(_) | Hold::Replica(_) => program::as_root(host, target, command.clone()),
        // A package file gives a command to nothing else.
        Hold::Address(_) | Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => return Ok(()),
    };
    // Asked for as long as it runs, what each leaves would pile up.
    let spec = ProgramSpec { ends_whole: true, ..spec };
    let name = command.first().map_or("", String::as_str);
    let ran = match hold.unit() {
        Some(_) => host.run_beside_unit(target.place(), spec, check.timeout).await,
        None => host.run(target.place(), spec, check.timeout).await,
    };
    match ran {
        Ok(ran) if ran.code == Some(0) => Ok(()),
        Ok(ran) if ran.said.is_empty() => Err(format!("{name} failed with {}", ran.how).into()),
        Ok(ran) => Err(format!("{name} failed with {}: {}", ran.how, ran.said).into()),
        Err(Trouble::Failed(why) | Trouble::Refused(why)) => Err(format!("{name}: {why}").into()),
    }
}
