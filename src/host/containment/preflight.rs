//! Finds escapes that are visible in a definition or a unit file, so that `init` refuses them before anything starts.

use std::time::Duration;

use tokio::time::timeout;

use super::{copies, host_commands};
use crate::host::clock::boot_now;
use crate::host::units::inspect;
use crate::package::examination::OUTDATED_UNIT_KEY;
use crate::package::kind::Hold;
use crate::package::{Advice, Examination, NodeProblem, Package, Resource};
use crate::resource::launch::{Launch, daemon_problem};

/// The escapes, and the timeouts that the package's units advise.
pub(in crate::host) async fn examine(package: &Package, within: Duration) -> Examination {
    let deadline = boot_now() + within;
    let units: Vec<&str> = package.resources.iter().filter_map(|resource| resource.hold().unit()).collect();
    let mut all = Examination::default();
    for resource in &package.resources {
        all.findings.extend(host_commands::refusal(package, resource).await);
        let stock_unit = timeout(deadline.since(boot_now()), copies::in_place_of_replica(resource)).await;
        all.findings.extend(stock_unit.ok().flatten());
        let hold = resource.hold();
        if let Hold::Program(program) = hold {
            let escape = Launch::daemon_client(&program.command).as_deref().map(daemon_problem);
            all.findings.extend(refusal(resource, "command", escape));
        } else if let Some(unit) = hold.unit()
            && resource.kind.container().is_none()
        {
            let answer = timeout(deadline.since(boot_now()), inspect::preflight(unit, &units)).await;
            let found = match answer.unwrap_or_else(|_| Err("systemd did not answer".to_owned())) {
                Ok(found) => found,
                Err(why) => {
                    let what = format!("the check of {unit} did not complete ({why})");
                    all.findings.push(NodeProblem::incomplete(resource.name.clone(), &what));
                    break;
                }
            };
            all.findings.extend(refusal(resource, "unit", found.escape));
            all.findings.extend(found.unsuitable.map(|(what, remedy)| NodeProblem {
                resource: resource.name.clone(),
                key: "unit".to_owned(),
                what,
                remedy,
                wrong: true,
                prevents_start: true,
            }));
            if resource.on.is_owner() && !resource.is_unfenced() {
                for (what, remedy) in &found.triggers {
                    all.findings.push(NodeProblem::warning(resource.name.clone(), "unit", what, remedy));
                }
            }
            for (what, remedy) in &found.outdated {
                all.findings.push(NodeProblem::warning(resource.name.clone(), OUTDATED_UNIT_KEY, what, remedy));
            }
            for (key, time) in [("start_timeout", found.start_timeout), ("stop_timeout", found.stop_timeout)] {
                all.advice.extend(time.map(|time| Advice { resource: resource.name.clone(), key: key.into(), time }));
            }
        }
    }
    all
}

fn refusal(resource: &Resource, key: &str, escape: Option<(String, String)>) -> Option<NodeProblem> {
    let (what, remedy) = escape?;
    if !resource.has_leased_processes() || resource.is_unfenced() {
        return None;
    }
    // A resource stored by an earlier release still starts, so the finding must not block a switchover.
    Some(NodeProblem {
        resource: resource.name.clone(),
        key: key.to_owned(),
        what,
        remedy,
        wrong: true,
        prevents_start: false,
    })
}
