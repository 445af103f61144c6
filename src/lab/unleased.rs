//! `pkgctl lab-unleased ROOT AGENT…`: runs a lab node's keeper with lease enforcement off, and starts the given agent.
//!
//! The demo and a test use it to show that the observer detects split-brain. It refuses to run outside a lab node. No
//! other code can disable enforcement, which a test verifies by scanning the sources.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use nix::sys::prctl;
use nix::sys::signal::Signal;

use crate::config::{AGENT_GRACE_DEFAULT, Places, Scheduling};
use crate::keeper::core::Enforcement;
use crate::keeper::daemon::{Options, command};

/// Exit code for a usage error, or for running outside a lab node.
const REFUSED: u8 = 2;

/// Starts the agent, and runs the keeper in this process.
pub fn main(args: &[String]) -> ExitCode {
    let [root, agent, arguments @ ..] = args else {
        eprintln!("usage: pkgctl lab-unleased ROOT AGENT [ARGUMENT…]   (on a lab node only); nothing was started");
        return ExitCode::from(REFUSED);
    };
    if !on_a_lab_node() {
        eprintln!("lab-unleased: leases can be disabled only on lab nodes; nothing was started");
        return ExitCode::from(REFUSED);
    }
    let mut start = Command::new(agent);
    start.args(arguments);
    // SAFETY: one system call, allowed between fork and exec.
    unsafe {
        start.pre_exec(|| Ok(prctl::set_pdeathsig(Signal::SIGKILL)?));
    }
    // The agent is never reaped here: it dies with this process, and init restarts both.
    let agent = match start.spawn() {
        Ok(agent) => agent,
        Err(e) => {
            eprintln!("lab-unleased: {agent} cannot be started: {e}");
            return ExitCode::FAILURE;
        }
    };
    eprintln!("lab-unleased: leases are not enforced on this node; its agent is process {}", agent.id());
    let options = Options {
        inherited: None,
        places: Places::under(Some(Path::new(root))),
        scheduling: Scheduling::Auto,
        agent_grace: AGENT_GRACE_DEFAULT.duration(),
        watchdog: None,
        enforcement: Enforcement::Off,
    };
    command::serve(&options, "info")
}

/// Whether PID 1 is this executable running as `lab-init`, which is true only inside a lab node.
fn on_a_lab_node() -> bool {
    let file = |of: &str| fs::metadata(format!("/proc/{of}/exe")).map(|m| (m.dev(), m.ino()));
    let same = matches!((file("1"), file("self")), (Ok(init), Ok(own)) if init == own);
    let words = fs::read("/proc/1/cmdline").unwrap_or_default();
    same && words.split(|byte| *byte == 0).nth(1) == Some(b"lab-init")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_process_is_not_on_a_lab_node() {
        assert!(!on_a_lab_node());
    }
}
