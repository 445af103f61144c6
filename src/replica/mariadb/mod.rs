//! The driver for MariaDB. It uses GTIDs and semi-synchronous replication, and runs as the database's user.
//!
//! - Files: `options` reads the configuration, and `directory` identifies the copy. `binlog` and `gtid` give positions.
//! - The server: `process`, `sql`, `accounts` and `events`.
//! - Roles: `standby`, `source`, `rebuild` with `clone`, `promotion`, and `primary` with `followers`.
//! - Before a takeover: `inspector` and `exposure`.
//!
//! # Design
//!
//! - The primary accepts an acknowledgement from any replica. A replica therefore acknowledges only through an account
//!   that is named after its copy, and the primary has only the account of its wait set's member (R25).
//! - Acknowledged commits may exist only in a relay log, which MariaDB discards at the next start of replication. The
//!   copy gets a new id whenever that can happen (R26).
//! - A server always starts as a replica and claims once it runs, so the wait set of a promotion has no in-sync copy.
//! - A copy has an even `server_id`, and a new odd one for each promotion. A GTID with the even one proves a local write.
//!   No GTID is ever issued twice, so a primary that has a copy's last GTIDs has all of its transactions.
//! - `SHOW MASTER STATUS` blocks while commits wait for a replica, so the primary reads its position from the files.

mod accounts;
mod binlog;
mod clone;
mod directory;
mod events;
mod exposure;
mod followers;
mod gtid;
mod inspector;
mod options;
mod primary;
mod process;
mod promotion;
mod rebuild;
mod source;
mod sql;
mod standby;

use std::fs;
use std::os::unix::fs::chown;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use self::directory::{Directory, Note};
pub(super) use self::inspector::{findings, lineage};
use self::options::Options;
use self::primary::Leadership;
use self::process::Server;
use self::standby::Standby;
use super::disk::Disk;
use super::driver::Driver;
use super::server::Shared;
use super::user::become_user;
use crate::engine::replication::{Guidance, Orders, Positions};
use crate::package::kind::MariadbResource;
use crate::resource::Credentials;

/// As in the distribution's unit.
const OPEN_FILES: u64 = 32768;

pub(super) struct Mariadb {
    database: MariadbResource,
    package: String,
    node: String,
    shared: Rc<Shared>,
    options: Options,
    directory: Directory,
    /// Equal to the note on disk.
    note: Note,
    server: Option<Server>,
    standby: Standby,
    leadership: Option<Leadership>,
    disk: Disk,
}

impl Mariadb {
    /// Must be called while the process has one thread.
    pub(super) fn new(database: MariadbResource, credentials: &Credentials, shared: Rc<Shared>) -> Result<Self> {
        let options = Options::read(&database)?;
        // The distribution's unit or its tmpfiles entry would create them.
        for directory in options.own_directories() {
            create_directory(&directory, credentials)
                .with_context(|| format!("cannot create {}", directory.display()))?;
        }
        let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
        // A container may forbid a higher limit.
        setrlimit(Resource::RLIMIT_NOFILE, OPEN_FILES, limit.max(OPEN_FILES))
            .or_else(|_| setrlimit(Resource::RLIMIT_NOFILE, limit, limit))?;
        become_user(credentials).with_context(|| format!("cannot become user {}", database.user))?;
        shared.observe(|seen| (seen.positions, seen.port) = (Some(Positions::default()), Some(options.port)));
        shared.driver_reports_binding.set(true);
        let directory = Directory::new(options.data.clone());
        let driver = Self {
            package: std::env::var("PKG_NAME").unwrap_or_default(),
            node: std::env::var("PKG_NODE").unwrap_or_default(),
            note: directory.note(),
            disk: Disk::new(options.data.clone(), |_| Vec::new()),
            server: None,
            standby: Standby::default(),
            leadership: None,
            database,
            shared,
            options,
            directory,
        };
        // Otherwise the first report would withdraw them.
        driver.report_kept_commits();
        Ok(driver)
    }

    fn guidance(&self) -> Option<Rc<Guidance>> {
        self.shared.inputs.borrow().guidance.clone()
    }

    fn set_activity(&self, activity: Option<String>) {
        self.shared.observe(|seen| seen.activity = activity);
    }

    fn set_stuck(&self, is_stuck: bool) {
        self.shared.details.borrow_mut().is_stuck = is_stuck;
    }

    /// Changes the note durably.
    fn change_note(&mut self, change: impl FnOnce(&mut Note)) -> Result<()> {
        let mut note = self.note.clone();
        change(&mut note);
        if note != self.note {
            self.directory.write_note(&note)?;
            self.note = note;
            self.report_kept_commits();
        }
        Ok(())
    }

    fn report_kept_commits(&self) {
        let mut details = self.shared.details.borrow_mut();
        details.has_outside_writes = self.note.has_local_writes;
        details.kept = self.directory.kept();
    }
}

impl Driver for Mariadb {
    async fn replicate(&mut self, orders: &Orders) -> Result<Duration> {
        self.replica_pass(orders).await
    }

    async fn promote(&mut self, _orders: &Orders) -> Result<()> {
        self.become_primary().await
    }

    async fn lead(&mut self, orders: &Orders) -> Result<Duration> {
        self.primary_pass(orders).await
    }

    async fn demote(&mut self) -> Result<()> {
        self.become_replica().await
    }

    async fn stop(&mut self) -> Result<()> {
        self.shut_down().await
    }

    /// MariaDB reads its option files only when it starts.
    async fn reload(&mut self) -> Result<()> {
        let Some(server) = self.server.as_mut().filter(|server| server.is_ready) else { return Ok(()) };
        server.link.execute("FLUSH LOCAL ERROR LOGS, SLOW LOGS, GENERAL LOGS").await
    }

    async fn crashed(&mut self) -> anyhow::Error {
        match self.server.as_mut().filter(|server| !server.is_stopping) {
            Some(server) => server.exited().await.into(),
            None => std::future::pending().await,
        }
    }
}

fn create_directory(directory: &Path, owner: &Credentials) -> std::io::Result<()> {
    if directory.exists() {
        return Ok(());
    }
    fs::create_dir(directory)?;
    chown(directory, Some(owner.uid), Some(owner.gid))
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes);
    filled.ok().context("cannot generate a random number")?;
    Ok(bytes)
}
