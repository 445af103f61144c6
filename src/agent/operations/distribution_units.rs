//! Keeps the distribution's systemd units away from the data of a replicated resource.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::AsyncRuntime;

use crate::agent::platform::Platform;
use crate::engine::reporting::output::quoted;
use crate::package::PackageName;
use crate::resource::ProgramSpec;

/// PostgreSQL's unit does a fast shutdown, which includes a checkpoint.
const STOPS_WITHIN: Duration = Duration::from_secs(300);
const STOP_RETRY: Duration = Duration::from_secs(1);
/// The copy gets no orders meanwhile.
const MASKED_WITHIN: Duration = Duration::from_secs(10);

/// Stops the unit that still runs a database which an operator has seeded or rebuilt.
pub(super) async fn stop<P: Platform>(platform: &P, package: &PackageName, unit: &str) {
    let is_active = systemctl(platform, "is-active", unit, STOPS_WITHIN).await;
    if is_active && systemctl(platform, "stop", unit, STOPS_WITHIN).await {
        platform.log_line(package, &format!("stopped {unit} to take over its database"));
    } else {
        P::Rt::sleep(STOP_RETRY).await;
    }
}

/// Masks the first of `units` that is installed. It keeps running, because only the controller can make sure that its data is saved.
///
/// Otherwise a reboot or a configuration manager could start a primary with old data, which the replicas would copy.
pub(super) async fn mask<P: Platform>(platform: &P, package: &PackageName, units: &[String]) {
    for unit in units {
        if has_load_state(platform, unit, "not-found").await {
            continue;
        }
        // It is masked already, or the host has no systemd.
        if !has_load_state(platform, unit, "loaded").await {
            return;
        }
        // Its socket unit would hold the port.
        let socket = unit.replace(".service", ".socket");
        if socket != *unit && has_load_state(platform, &socket, "loaded").await {
            systemctl(platform, "stop", &socket, MASKED_WITHIN).await;
            systemctl(platform, "mask", &socket, MASKED_WITHIN).await;
        }
        let is_disabled = systemctl(platform, "disable", unit, MASKED_WITHIN).await;
        let line = if systemctl(platform, "mask", unit, MASKED_WITHIN).await && is_disabled {
            format!("disabled and masked {unit}, which would run a second server on the same data")
        } else {
            format!("cannot mask {unit}; make sure that nothing starts it")
        };
        return platform.log_line(package, &line);
    }
}

async fn has_load_state<P: Platform>(platform: &P, unit: &str, state: &str) -> bool {
    let command = program(&["systemctl", "show", "--property=LoadState", "--value", "--", unit]);
    let ran = platform.run_on_host(&command, MASKED_WITHIN).await;
    ran.is_some_and(|ran| ran.is_ok_and(|ran| ran.said == quoted(state)))
}

/// Returns whether the command has succeeded.
async fn systemctl<P: Platform>(platform: &P, verb: &str, unit: &str, limit: Duration) -> bool {
    let ran = platform.run_on_host(&program(&["systemctl", verb, "--quiet", "--", unit]), limit).await;
    ran.is_some_and(|ran| ran.is_ok_and(|ran| ran.code == Some(0)))
}

fn program(words: &[&str]) -> ProgramSpec {
    ProgramSpec {
        command: words.iter().map(|word| (*word).to_owned()).collect(),
        credentials: None,
        working_directory: "/".to_owned(),
        environment: BTreeMap::new(),
        log: String::new(),
        ends_whole: false,
    }
}
