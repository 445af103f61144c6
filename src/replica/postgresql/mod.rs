//! The driver for PostgreSQL. It uses the server's own programs, and runs as the database's user.
//!
//! - Files: `installation`, `directory`, `locations` and `own_files`; `wal` and `timeline` read the log.
//! - Damage: `origin`, `relations` and `write_monitor` find it; `damage` stores it.
//! - Data from elsewhere: `adoption` accepts a standby or a backup, and `relocation` verifies a moved copy.
//! - Configuration: `config`, `settings` and `access` write it; `trial`, `inspector`, `logins`, `survey` and
//!   `fingerprints` check it. `exposure` compares the `host_rules` with the node's networks before a takeover.
//! - The server: `process`, `handover`, `shutdown`, `sql` and `readiness`.
//! - Roles: `standby`, `upstream`, `divergence`, `rebuild` with `space`, `seed`, `numbering`, `promotion` and `primary`; `slots` and
//!   `archive` serve third parties.
//!
//! # Design
//!
//! - `sync_state = 'sync'` does not prove that commits wait, because the checkpointer switches waiting on. If the wait
//!   set was empty, two checkpoints therefore precede the barrier (R6), which is a logical WAL message.
//! - A diverged replica can appear to stream, so it joins only once it replays the primary's current timeline.
//! - Two promoted siblings can get the same timeline number. After `--accept-loss`, copies are therefore cloned and
//!   never rewound.
//! - The copy's id includes the inode and birth time of `pkgctl.id`, so a copied directory has another id (R2).
//! - Permanent replication slots can fill a disk, so WAL is kept by size.

mod access;
mod adoption;
mod archive;
mod config;
mod damage;
mod directory;
mod divergence;
mod exposure;
mod fingerprints;
mod handover;
mod host_rules;
mod inspector;
mod installation;
mod lineage;
mod locations;
mod logins;
mod numbering;
mod origin;
mod own_files;
mod primary;
mod process;
mod promotion;
mod readiness;
mod rebuild;
mod relations;
mod relocation;
mod seed;
mod settings;
mod shutdown;
mod slots;
mod space;
mod sql;
mod standby;
mod survey;
mod timeline;
mod trial;
mod upstream;
mod wal;
mod write_monitor;

use std::cell::Cell;
use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::FutureExt;
use futures::future::RemoteHandle;

pub(crate) use self::adoption::run as adopter_main;
use self::archive::Archiver;
pub(super) use self::directory::{birth_time, digest};
pub(super) use self::inspector::findings;
use self::installation::Installation;
pub(super) use self::lineage::lineage;
use self::locations::Defect;
use self::primary::Leadership;
use self::process::Server;
use self::readiness::Readiness;
use self::settings::Rejection;
use self::sql::Link;
use self::standby::Standby;
use self::survey::Survey;
use self::write_monitor::WriteMonitor;
use super::disk::Disk;
use super::driver::{Driver, Fatal, Resigned, log};
use super::server::Shared;
use super::user::become_user;
use crate::engine::BootTime;
use crate::engine::replication::{CopyId, Guidance, Orders, Positions, Upstream, Warning};
use crate::host::clock::boot_now;
use crate::host::health_port;
use crate::package::kind::{Configuration, PostgresqlResource};
use crate::resource::Credentials;

/// The default socket directory of most distributions, which their own units create.
const RUN_DIRECTORY: &str = "/run/postgresql";

pub(super) struct Postgresql {
    database: PostgresqlResource,
    package: String,
    node: String,
    shared: Rc<Shared>,
    site: Installation,
    server: Option<Server>,
    standby: Standby,
    adopted: adoption::Adopted,
    leadership: Leadership,
    /// The session with the primary.
    upstream: Option<(Upstream, Link)>,
    disk: Disk,
    archiver: Archiver,
    survey: Survey,
    readiness: Readiness,
    /// None without fanotify.
    write_monitor: Option<WriteMonitor>,
    /// The defect of the stopped copy.
    defect: Option<Defect>,
    /// The copy on which the last server has stopped, if it was intact then.
    stopped_intact: Option<CopyId>,
    seed_warning: Option<Warning>,
    /// The package's configuration that is in force.
    configuration: Configuration,
    rejection: Option<Rejection>,
    /// The socket of `read_port` until it is served, and until when it reports a usable replica.
    read_socket: Option<OwnedFd>,
    readable_until: Rc<Cell<Option<BootTime>>>,
}

impl Postgresql {
    /// Must be called while the process has one thread.
    pub(super) fn new(database: PostgresqlResource, credentials: &Credentials, shared: Rc<Shared>) -> Result<Self> {
        if fs::DirBuilder::new().mode(0o755).create(RUN_DIRECTORY).is_ok() {
            let _ = chown(RUN_DIRECTORY, Some(credentials.uid), Some(credentials.gid));
            fs::set_permissions(RUN_DIRECTORY, fs::Permissions::from_mode(0o2775))?;
        }
        let listen =
            |port| health_port::listen_everywhere(port).with_context(|| format!("cannot listen on read_port {port}"));
        let read_socket = database.read_port.map(listen).transpose()?;
        let write_events = write_monitor::open_events();
        become_user(credentials).with_context(|| format!("cannot become user {}", database.user))?;
        let site = Installation::locate(&database)?;
        shared.observe(|seen| seen.positions = Some(Positions::default()));
        shared.driver_reports_binding.set(true);
        {
            // Otherwise the first report would withdraw them.
            let mut details = shared.details.borrow_mut();
            details.has_outside_writes = site.directory.has_outside_writes();
            details.kept = site.directory.kept();
        }
        Ok(Self {
            package: std::env::var("PKG_NAME").unwrap_or_default(),
            node: std::env::var("PKG_NODE").unwrap_or_default(),
            server: None,
            standby: Standby::default(),
            adopted: adoption::Adopted::default(),
            leadership: Leadership::default(),
            upstream: None,
            disk: Disk::new(site.directory.data.clone(), |data| locations::links(data).into_values().collect()),
            archiver: Archiver::default(),
            survey: Survey::default(),
            readiness: Readiness::default(),
            write_monitor: write_events.map(|events| WriteMonitor::new(events, &site)),
            defect: None,
            stopped_intact: None,
            seed_warning: None,
            configuration: settings::accepted(&site.directory),
            rejection: None,
            readable_until: Rc::default(),
            read_socket,
            database,
            shared,
            site,
        })
    }

    fn guidance(&self) -> Option<Rc<Guidance>> {
        self.shared.inputs.borrow().guidance.clone()
    }

    /// None unless the copy on disk is the one that the log names.
    fn guidance_for_copy(&self) -> Option<Rc<Guidance>> {
        self.guidance().filter(|it| it.copy.is_some() && it.copy == self.site.directory.id())
    }

    fn has_standby(&self) -> bool {
        self.guidance().is_some_and(|guidance| guidance.has_standby)
    }

    fn set_activity(&self, activity: Option<String>) {
        self.shared.observe(|seen| seen.activity = activity);
    }

    fn set_stuck(&self, is_stuck: bool) {
        self.shared.details.borrow_mut().is_stuck = is_stuck;
    }

    fn hung_disk(&self) -> String {
        format!("a disk of the database has completed no write for {}", self.database.disk_timeout())
    }

    fn begin_pass(&mut self) {
        if let Some(database) = self.guidance().as_ref().and_then(|guidance| guidance.database.as_ref()) {
            self.database.take_live_keys(database);
        }
        if let Some(socket) = self.read_socket.take() {
            let until = self.readable_until.clone();
            tokio::task::spawn_local(health_port::serve(socket, move || until.get() > Some(boot_now())));
        }
    }

    /// The background work continues even if the pass has failed.
    fn end_pass(&mut self, passed: Result<Duration>) -> Result<Duration> {
        // During a rebuild, the configuration files may be missing.
        if self.server.is_some() || passed.is_err() {
            self.archive();
        }
        self.check_readiness();
        match (self.survey(), passed) {
            (_, Err(error)) if error.is::<Fatal>() || error.is::<Resigned>() => Err(error),
            // An error in a configuration file is the cause of other failures.
            (surveyed, passed) => surveyed.and(passed),
        }
    }
}

impl Driver for Postgresql {
    async fn replicate(&mut self, orders: &Orders) -> Result<Duration> {
        self.begin_pass();
        let passed =
            if self.is_being_adopted() { self.adopted_pass(orders).await } else { self.replica_pass(orders).await };
        self.end_pass(passed)
    }

    async fn promote(&mut self, orders: &Orders) -> Result<()> {
        self.upstream = None;
        self.become_primary(orders).await
    }

    async fn lead(&mut self, orders: &Orders) -> Result<Duration> {
        self.begin_pass();
        let passed = self.primary_pass(orders).await;
        self.end_pass(passed)
    }

    async fn demote(&mut self) -> Result<()> {
        self.stop_primary().await
    }

    async fn stop(&mut self) -> Result<()> {
        self.shut_down(shutdown::ARCHIVER_GRACE).await?;
        if let Err(error) = self.retain_wal_while_stopped().await {
            log(&format!("a server that is started by hand may not keep its WAL: {error:#}"));
        }
        if let Err(error) = self.record_sizes().await {
            log(&format!("the copy cannot be adopted if it is moved: {error:#}"));
        }
        self.archiver.finish(self.stop_plan().archive.duration()).await;
        Ok(())
    }

    async fn reload(&mut self) -> Result<()> {
        self.reload_server().await?;
        self.verify_reload().await
    }

    async fn crashed(&mut self) -> anyhow::Error {
        // A replica's next pass judges the exit, because a stale copy may only need a rewind.
        match self.server.as_mut().filter(|server| server.is_ready()) {
            Some(server) => server.exited().await.into(),
            None => std::future::pending().await,
        }
    }
}

/// Runs concurrently with the passes until the handle is dropped.
fn in_background<T: 'static>(work: impl Future<Output = T> + 'static) -> RemoteHandle<T> {
    let (task, handle) = work.remote_handle();
    tokio::task::spawn_local(task);
    handle
}
