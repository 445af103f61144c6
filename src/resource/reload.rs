//! Reloads scripts, OCF agents and units by their own commands.

use super::{Host, ProgramSpec, Target, program, verbs};
use crate::package::kind::container::PODMAN;
use crate::package::kind::{Hold, Verb};
use crate::package::parse::signal::word;

/// The environment and working directory of a resource's processes, for a command that runs as root.
pub(crate) fn context<H: Host>(host: &H, target: &Target) -> ProgramSpec {
    match target.resource.hold() {
        Hold::Verbs(commands) => verbs::spec(host, target, commands, Verb::Start, Vec::new()),
        Hold::Program(settings) => ProgramSpec {
            working_directory: settings.working_directory.clone().unwrap_or_else(|| "/".to_owned()),
            environment: program::environment(target, &settings.environment),
            ..program::as_root(host, target, Vec::new())
        },
        _ => program::as_root(host, target, Vec::new()),
    }
}

/// Runs the reload command within the resource's `start_timeout`. Returns what was done, or why it failed.
pub(crate) async fn run<H: Host>(host: &H, target: &Target, signal: Option<i32>) -> Result<String, String> {
    let hold = target.resource.hold();
    if hold.timer().is_some() {
        return Ok("a timer has nothing to reload".to_owned());
    }
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    let command = match (hold, signal) {
        (Hold::Unit(_), Some(libc::SIGKILL)) => {
            return Err("SIGKILL would kill the service, so no signal was sent; use `pkgctl restart`".to_owned());
        }
        // The unit's main process is Podman's monitor, which would exit instead of passing the signal on.
        (_, signal) if let Some(container) = target.resource.kind.container() => {
            words(&[PODMAN, "kill", &format!("--signal={}", signal.unwrap_or(libc::SIGHUP)), &container.name()])
        }
        (Hold::Unit(service), None) => words(&["systemctl", "reload", "--", &service.unit]),
        (Hold::Unit(service), Some(signal)) => {
            let signal = format!("--signal={}", word(signal));
            words(&["systemctl", "kill", "--kill-who=main", &signal, "--", &service.unit])
        }
        (Hold::Verbs(commands), None) => commands.reload_command(),
        _ => return Err("this kind of resource does not support --signal; omit it, or use `pkgctl exec`".to_owned()),
    };
    let shown = command.join(" ");
    let within = target.resource.start_timeout;
    let spec = ProgramSpec { command, ..context(host, target) };
    let ran = match hold.unit() {
        Some(_) => host.run_beside_unit(target.place(), spec, within).await,
        None => host.run(target.place(), spec, within).await,
    };
    match ran.map_err(|trouble| format!("`{shown}`: {trouble}"))? {
        ran if ran.code == Some(0) => Ok(format!("ran `{shown}`")),
        ran if ran.said.is_empty() => Err(format!("`{shown}` failed with {}", ran.how)),
        ran => Err(format!("`{shown}` failed with {}: {}", ran.how, ran.said)),
    }
}
