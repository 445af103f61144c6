//! The driver for PostgreSQL. It uses the server's own programs, and runs as the database's user.
//!
//! - `directory`: the data directory and its identity. `config`: settings and credentials. `access`: `pg_hba.conf`.
//! - `process`: the postmaster. `sql`: sessions.
//! - `standby`: the passes of a replica. `rebuild`: rewinding and cloning. `primary`: promotion and the wait set.
//!
//! # Design
//!
//! - `sync_state = 'sync'` does not prove that commits wait, because the checkpointer switches waiting on. If the wait
//!   set was empty, two checkpoints therefore precede the barrier (R6), which is a logical WAL message.
//! - A diverged replica can appear to stream, so it joins only once it streams on the primary's current timeline.
//! - Two promoted siblings can get the same timeline number. After `--accept-loss`, copies are therefore cloned and
//!   never rewound.
//! - The copy's id includes the inode and birth time of `pkgctl.id`, so a copied directory has another id (R2).
//! - Permanent replication slots can fill a disk, so WAL is kept by size.

mod access;
mod config;
mod directory;
mod primary;
mod process;
mod rebuild;
mod sql;
mod standby;

use std::fs;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use tokio::process::Command;

use self::directory::Directory;
pub(super) use self::directory::digest;
use self::primary::Leadership;
use self::process::Server;
use self::standby::Standby;
use super::controller::Driver;
use super::server::Shared;
use crate::engine::BootTime;
use crate::engine::replication::{Orders, Positions, Role};
use crate::host::clock::boot_now;
use crate::package::kind::PostgresqlResource;
use crate::resource::Credentials;

/// The default socket directory of most distributions, which their own units create.
const RUN_DIRECTORY: &str = "/run/postgresql";
const FILES_CHECK_EVERY: Duration = Duration::from_secs(5);
/// Errors that make the server ignore every reload, including a change of the wait set.
const FILE_ERRORS: &str = "SELECT format('%s in %s, line %s', error, sourcefile, sourceline) FROM pg_file_settings
    WHERE error ~ '^(syntax error|unrecognized|could not open)' LIMIT 1";

pub(super) struct Postgresql {
    database: PostgresqlResource,
    node: String,
    shared: Rc<Shared>,
    directory: Directory,
    server: Option<Server>,
    standby: Standby,
    leadership: Leadership,
    /// The first error in the configuration files, or an empty string, and when it was read.
    file_error: Option<(String, BootTime)>,
}

impl Postgresql {
    /// Must be called while the process has one thread.
    pub(super) fn new(database: PostgresqlResource, credentials: &Credentials, shared: Rc<Shared>) -> Result<Self> {
        if fs::DirBuilder::new().mode(0o755).create(RUN_DIRECTORY).is_ok() {
            let _ = chown(RUN_DIRECTORY, Some(credentials.uid), Some(credentials.gid));
            fs::set_permissions(RUN_DIRECTORY, fs::Permissions::from_mode(0o2775))?;
        }
        become_user(credentials).with_context(|| format!("cannot become user {}", database.user))?;
        umask(Mode::S_IRWXG | Mode::S_IRWXO);
        let directory = Directory::locate(&database)?;
        shared.observe(|seen| seen.positions = Some(Positions::default()));
        let node = std::env::var("PKG_NODE").unwrap_or_default();
        let (standby, leadership) = Default::default();
        Ok(Self { database, node, shared, directory, server: None, standby, leadership, file_error: None })
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(Path::new(&self.database.bin()).join(name));
        command.env("LC_MESSAGES", "C");
        command
    }

    fn set_activity(&self, activity: Option<String>) {
        self.shared.observe(|seen| seen.activity = activity);
    }

    async fn check_files(&mut self) -> Result<()> {
        let Some(server) = self.server.as_mut().filter(|server| server.is_ready()) else { return Ok(()) };
        if self.file_error.as_ref().is_none_or(|(_, at)| *at + FILES_CHECK_EVERY <= boot_now()) {
            // The next pass reports a server that does not answer.
            self.file_error = Some((server.execute(FILE_ERRORS, sql::QUICK).await.unwrap_or_default(), boot_now()));
        }
        let error = self.file_error.as_ref().map_or("", |(error, _)| error);
        ensure!(
            error.is_empty(),
            "{error}; correct the configuration file. Until then this server cannot restart, and the loss of another \
             copy can block commits"
        );
        Ok(())
    }

    /// A fast shutdown.
    async fn shut_down(&mut self) -> Result<()> {
        self.shared.observe(|seen| {
            (seen.role, seen.following, seen.positions) = (Role::Stopped, None, Some(Positions::default()));
        });
        if let Some(server) = &mut self.server {
            server.stop().await?;
        }
        self.server = None;
        Ok(())
    }
}

impl Driver for Postgresql {
    async fn replicate(&mut self, orders: &Orders) -> Result<Duration> {
        let pause = self.replica_pass(orders).await?;
        self.check_files().await.map(|()| pause)
    }

    async fn promote(&mut self, orders: &Orders) -> Result<()> {
        self.become_primary(orders).await
    }

    async fn lead(&mut self, orders: &Orders) -> Result<Duration> {
        let pause = self.primary_pass(orders).await?;
        self.check_files().await.map(|()| pause)
    }

    async fn demote(&mut self) -> Result<()> {
        // A hung server would ignore the request to stop.
        self.server()?.check_postmaster().await?;
        // It only shortens the downtime.
        let _ = self.prepare_shutdown().await;
        self.shut_down().await?;
        // From here on, even a start by hand cannot make it a second primary.
        self.directory.mark_as_standby()
    }

    async fn stop(&mut self) -> Result<()> {
        self.shut_down().await
    }

    async fn reload(&mut self) -> Result<()> {
        self.file_error = None;
        self.server.as_ref().context("the server is not running")?.signal(Signal::SIGHUP)
    }

    async fn crashed(&mut self) -> anyhow::Error {
        // A replica's next pass judges the exit, because a stale copy may only need a rewind.
        match self.server.as_mut().filter(|server| server.is_ready()) {
            Some(server) => server.exited().await.into(),
            None => std::future::pending().await,
        }
    }
}

fn become_user(credentials: &Credentials) -> Result<()> {
    let (uid, gid) = (credentials.uid, credentials.gid);
    match setgid(Gid::from_raw(gid)) {
        // A user namespace that maps only root, as in the demo. PostgreSQL refuses to run as root.
        Err(Errno::EINVAL) => {
            unshare(CloneFlags::CLONE_NEWUSER)?;
            let maps = [
                ("setgroups", "deny".to_owned()),
                ("uid_map", format!("{uid} 0 1")),
                ("gid_map", format!("{gid} 0 1")),
            ];
            Ok(maps.into_iter().try_for_each(|(file, text)| fs::write(format!("/proc/self/{file}"), text))?)
        }
        result => {
            result?;
            setgroups(&credentials.groups.iter().copied().map(Gid::from_raw).collect::<Vec<_>>())?;
            setuid(Uid::from_raw(uid))?;
            // Otherwise /proc/self would belong to root.
            Ok(nix::sys::prctl::set_dumpable(true)?)
        }
    }
}
