//! Process faults: freezing, thawing and killing individual processes of a node.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::handle::{Lab, LabError};
use super::moment::{Moment, wait_until};
use super::process::NodeProcess;

/// Timeout for SIGSTOP to take effect.
const STOP_LIMIT: Duration = Duration::from_secs(10);

impl Lab {
    /// Sends SIGSTOP and waits until each process has stopped or exited. Returns the time just before the first signal.
    pub fn freeze(&self, processes: &[NodeProcess]) -> Result<Moment, LabError> {
        let at = Moment::now();
        for process in processes {
            signal(process, Signal::SIGSTOP)?;
        }
        let stopped = |p: &NodeProcess| p.again().is_none_or(|now| matches!(now.state, 'T' | 't' | 'D'));
        wait_until(STOP_LIMIT, || processes.iter().all(stopped).then_some(())).ok_or_else(|| LabError::Refused {
            reason: format!("not all of {} processes stopped within {STOP_LIMIT:?}", processes.len()),
        })?;
        Ok(at)
    }

    /// Freezes the node's pkgctl processes (agent, keeper, leashes and their inits), but no package programs. Returns
    /// the frozen processes for [`Lab::thaw`].
    pub fn freeze_ours(&self, node: &str) -> Result<(Moment, Vec<NodeProcess>), LabError> {
        let at = Moment::now();
        let mut frozen: Vec<NodeProcess> = Vec::new();
        loop {
            // A process may fork between the listing and the signal, so repeat until no new process appears.
            let known = |p: &NodeProcess| frozen.iter().any(|f| f.pid == p.pid);
            let new: Vec<NodeProcess> =
                self.processes(node)?.into_iter().filter(|p| p.is_ours() && !known(p)).collect();
            if new.is_empty() {
                return Ok((at, frozen));
            }
            self.freeze(&new)?;
            frozen.extend(new);
        }
    }

    /// Resumes frozen processes, ignoring those that have exited.
    pub fn thaw(&self, processes: &[NodeProcess]) -> Result<Moment, LabError> {
        let at = Moment::now();
        for process in processes {
            signal(process, Signal::SIGCONT)?;
        }
        Ok(at)
    }

    /// Sends SIGKILL without waiting. Returns the time just before the signal.
    pub fn kill(&self, process: &NodeProcess) -> Result<Moment, LabError> {
        let at = Moment::now();
        signal(process, Signal::SIGKILL)?;
        Ok(at)
    }
}

fn signal(process: &NodeProcess, signal: Signal) -> Result<bool, LabError> {
    process.send(signal).map_err(|source| LabError::Io { what: "signal a process", source })
}
