//! Records the hooks that are running, so that this agent or its successor can end them before the node's role changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::process::signal_all;
use super::procfs;
use crate::atomic_file;
use crate::resource::ProgramSpec;

/// How long a hook gets to exit after each signal.
const GRACE: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(10);

/// A directory with one file for each hook.
#[derive(Clone)]
pub(crate) struct RunningHooks(PathBuf);

#[derive(Serialize, Deserialize)]
struct Record {
    package: String,
    resource: String,
    pid: i32,
    started_us: u64,
}

impl Record {
    fn is_running(&self) -> bool {
        procfs::stat(Pid::from_raw(self.pid)).is_some_and(|stat| stat.started_us == self.started_us)
    }
}

impl RunningHooks {
    pub(crate) fn new(run_dir: &Path) -> Self {
        Self(run_dir.join("hooks"))
    }

    /// `pid` leads a process group.
    pub(super) fn add(&self, spec: &ProgramSpec, pid: Pid) {
        let Some(stat) = procfs::stat(pid) else { return };
        let variable = |name: &str| spec.environment.get(name).cloned().unwrap_or_default();
        let record = Record {
            package: variable("PKG_NAME"),
            resource: variable("PKG_RESOURCE"),
            pid: pid.as_raw(),
            started_us: stat.started_us,
        };
        let write = || {
            fs::create_dir_all(&self.0)?;
            atomic_file::write(&self.0.join(pid.to_string()), &serde_json::to_vec(&record)?)
        };
        if let Err(error) = write() {
            tracing::warn!("cannot record a hook in {}, so it may outlast this role: {error}", self.0.display());
        }
    }

    /// Ends the unfinished hooks of a resource with their children, and returns whether there were any. The process group of a
    /// finished hook is left alone, because it holds the daemons that the hook has started.
    pub(crate) async fn end(&self, package: &str, resource: &str) -> bool {
        let mut running = Vec::new();
        for file in fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.path()) {
            match fs::read(&file).ok().and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok()) {
                Some(record) if !record.is_running() => drop(fs::remove_file(file)),
                Some(record) if record.package == package && record.resource == resource => running.push(record),
                Some(_) | None => {}
            }
        }
        let mut processes: Vec<Pid> = running.iter().map(|record| Pid::from_raw(record.pid)).collect();
        let is_alive = |pid: &Pid| procfs::stat(*pid).is_some();
        for signal in [Signal::SIGTERM, Signal::SIGKILL] {
            // A wrapper such as timeout(1) leaves the hook's process group.
            processes = procfs::with_descendants(processes.into_iter().filter(is_alive));
            signal_all(&processes, signal);
            for record in &running {
                let _ = killpg(Pid::from_raw(record.pid), signal);
            }
            let exited = async {
                while processes.iter().any(is_alive) {
                    sleep(POLL_EVERY).await;
                }
            };
            let _ = timeout(GRACE, exited).await;
        }
        !running.is_empty()
    }
}
