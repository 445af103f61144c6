//! Asks systemd whether this node is being stopped, as opposed to its agent alone.

use std::process::Command;
use std::time::Duration;

use tokio::time::sleep;

/// One `systemctl stop` submits a job for each unit in turn, and the agent's job begins before the next is submitted.
const NEXT_JOB_WITHIN: Duration = Duration::from_millis(250);

/// Whether the system is shutting down, or the keeper is about to be stopped or restarted.
pub(super) async fn is_node_stopping() -> bool {
    if systemctl(&["is-system-running"]).trim() == "stopping" {
        return true;
    }
    let jobs = list_jobs();
    if is_stopping(&jobs, "pkgctl-keeper.service") {
        return true;
    }
    if !is_stopping(&jobs, "pkgctl-agent.service") {
        return false;
    }
    sleep(NEXT_JOB_WITHIN).await;
    is_stopping(&list_jobs(), "pkgctl-keeper.service")
}

fn list_jobs() -> String {
    systemctl(&["list-jobs", "--no-legend", "--full", "pkgctl-*"])
}

/// Each line has a job's number, unit, type and state.
fn is_stopping(jobs: &str, unit: &str) -> bool {
    let stops = |line: &str| matches!(line.split_whitespace().collect::<Vec<_>>()[..], [_, name, "stop" | "restart" | "try-restart", _] if name == unit);
    jobs.lines().any(stops)
}

fn systemctl(arguments: &[&str]) -> String {
    let output = Command::new("systemctl").args(arguments).output();
    output.map_or_default(|output| String::from_utf8_lossy_owned(output.stdout))
}
