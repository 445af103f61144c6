//! Reports what a starting keeper is waiting for, to systemd and to the agent. The agent reads a file, because the
//! socket does not exist yet.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use crate::atomic_file;
use crate::host::systemd::Systemd;

/// The status file exists only while the keeper is waiting.
#[derive(Debug)]
pub struct StartupStatus<'s> {
    systemd: &'s Systemd,
    path: PathBuf,
}

impl<'s> StartupStatus<'s> {
    /// Clears any status left by a previous keeper.
    pub fn new(systemd: &'s Systemd, path: PathBuf) -> Self {
        let status = Self { systemd, path };
        status.clear();
        status
    }

    /// Publishes the current status. A failure does not abort the startup.
    pub fn set(&self, what: &str) {
        self.systemd.status(what);
        if let Err(error) = self.write(what) {
            tracing::warn!(
                "cannot write {}: {error}; the agent cannot report what the keeper is waiting for",
                self.path.display()
            );
        }
    }

    /// Replaces the file atomically, because the agent may read it at any time.
    fn write(&self, what: &str) -> io::Result<()> {
        atomic_file::write(&self.path, what.as_bytes())
    }

    /// Removes the status file.
    pub fn clear(&self) {
        match fs::remove_file(&self.path) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                tracing::warn!("cannot remove {}: {e}", self.path.display());
            }
            Ok(()) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_holds_only_the_current_status() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keeper.waits");
        fs::write(&path, "what an earlier keeper said").unwrap();
        let systemd = Systemd::of_environment();
        let status = StartupStatus::new(&systemd, path.clone());
        assert!(!path.exists());
        status.set("unmounting /srv/a");
        status.set("/srv/a: busy");
        assert_eq!(fs::read_to_string(&path).unwrap(), "/srv/a: busy");
        status.clear();
        assert!(!path.exists());
    }
}
