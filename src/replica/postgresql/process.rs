//! The postmaster: its start, its signals, and a session with it.

use std::fmt::Display;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use super::access::AccessRules;
use super::relations::InventoryCache;
use super::sql::{Link, QUICK};
use super::{Postgresql, locations, numbering, relocation};
use crate::engine::BootTime;
use crate::engine::replication::{CopyId, Orders};
use crate::host::clock::boot_now;
use crate::replica::driver::{Fatal, SOON};

/// A replica that has run this long without accepting connections is managed without SQL.
const OPENS_WITHIN: Duration = Duration::from_secs(3);
/// The protocol's request for TLS, which a new server process answers before it reads any table.
const SSL_REQUEST: u64 = 8 << 32 | 0x04d2_162f;
const NOT_OPEN: &str = "the server does not accept connections yet";

pub(super) struct Server {
    postmaster: Child,
    /// When the postmaster was first seen to handle signals.
    initialized: Option<BootTime>,
    /// The path of the socket, and the session, once the server accepts connections.
    connection: Option<(String, Link)>,
    pub access: AccessRules,
    pub start: Start,
    /// The copy that it was started on.
    pub id: Option<CopyId>,
    /// It was started on an operator's seed.
    pub is_seed: bool,
    /// The limits that it runs with although they are configured lower.
    pub raised_limits: Vec<String>,
    /// A file has vanished that the primary still has. Only the catalog of this server can tell whether it is lost.
    pub may_lack_files: bool,
    pub inventory: InventoryCache,
    pub must_reload: bool,
    pub is_stopping: bool,
}

/// The purpose of a start.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Start {
    Replica,
    /// A replica that is about to be promoted, and ignores a configured delay.
    Candidate,
    /// A replica that also uses `restore_command`, for the primary's timeline. The archive may have later, foreign ones.
    FromArchive(u32),
    /// A seed that was a replica. With `restore_command`, it avoids the timeline numbers that the archive already has.
    Seed,
    /// Replays only the local WAL of its own timeline.
    Isolated,
    /// Recovers a backup to the operator's target, without network clients.
    Restore,
    Primary,
}

impl Postgresql {
    pub(super) async fn start_server(&mut self, orders: &Orders, start: Start) -> Result<()> {
        // If this fails, as on a full disk, the server only keeps as much WAL as before.
        let _ = self.set_stopped_setting(None);
        self.accept_configuration().await?;
        let upstream = if start == Start::Isolated { None } else { orders.upstream.clone() };
        // Later backups must not inherit the target of a completed restore.
        let is_obsolete = |name: &str| start == Start::Primary && name.starts_with("recovery_target");
        self.write_settings(&self.settings(&Orders { upstream, ..orders.clone() }), is_obsolete).await?;
        let (port, hba, mut settings) =
            tokio::try_join!(self.site.setting("port"), self.site.setting("hba_file"), self.fixed_settings(start))?;
        let raised = self.raised_limits(start).await?;
        settings.extend(raised.iter().cloned());
        self.shared.observe(|seen| seen.port = port.parse().ok());
        let access = AccessRules::prepare(hba.into(), &self.access_block(orders))?;
        let directory = &self.site.directory;
        locations::remember(directory, self.site.version)?;
        relocation::forget(directory)?;
        numbering::clean_up_promotion(directory)?;
        match start {
            Start::Primary => directory.mark_as_primary()?,
            Start::Restore => directory.remove_standby_signal()?,
            Start::Replica | Start::Candidate | Start::FromArchive(_) | Start::Seed | Start::Isolated => {
                directory.mark_as_standby()?
            }
        }
        self.set_following(None);
        (self.standby.scanned, self.standby.progress, self.standby.target, self.standby.failed_start) =
            Default::default();
        // No process uses the data, and the process id in an old lock file could be taken for a live one.
        let _ = std::fs::remove_file(self.site.directory.data.join("postmaster.pid"));
        let mut postgres = self.site.postgres(&[]);
        postgres.args(settings.iter().flat_map(|setting| ["-c", setting]));
        // SAFETY: prctl is safe to call between fork and exec.
        unsafe { postgres.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGQUIT)?)) };
        self.server = Some(Server {
            postmaster: postgres.stdin(Stdio::null()).process_group(0).spawn().context("cannot run postgres")?,
            initialized: None,
            connection: None,
            start,
            is_seed: orders.is_seed(),
            may_lack_files: false,
            inventory: InventoryCache::default(),
            must_reload: false,
            access,
            id: self.site.directory.id(),
            raised_limits: raised,
            is_stopping: false,
        });
        if let Some(monitor) = &mut self.write_monitor {
            monitor.arm();
        }
        Ok(())
    }

    /// Starts a replica that replays only its own WAL, and waits until its recovery has begun.
    pub(super) async fn start_isolated(&mut self, orders: &Orders) -> Result<()> {
        let is_hot = self.slots_need_hot_standby();
        self.start_server(orders, Start::Isolated).await?;
        while self.site.directory.lock_file().get(7).is_none_or(|status| status != "standby") {
            // A hot standby never reports that status, and may accept no sessions until it is promoted.
            if self.is_server_ready()? || (is_hot && self.server()?.has_settled()) {
                break;
            }
            sleep(SOON).await;
        }
        Ok(())
    }

    pub(super) fn server(&mut self) -> Result<&mut Server> {
        self.server.as_mut().context("the server is not running")
    }

    /// Whether the server accepts connections. It is an error if it has exited, or if its data is gone.
    pub(super) fn is_server_ready(&mut self) -> Result<bool> {
        let id = self.site.directory.id();
        let lock = self.site.directory.lock_file();
        let server = self.server.as_mut().context("the server is not running")?;
        if let Some(status) = server.postmaster.try_wait()? {
            bail!(has_exited(status));
        }
        if id != server.id {
            bail!(Fatal("the data directory was wiped or replaced while the server was running".to_owned()));
        }
        if let ([_, _, _, port, directory, _, _, status, ..], None) = (lock.as_slice(), &server.connection) {
            server.initialized.get_or_insert(boot_now());
            if status == "ready" {
                anyhow::ensure!(!directory.is_empty(), "unix_socket_directories must name a directory");
                let path = directory.strip_prefix('@').map_or_else(|| directory.clone(), |name| format!("\0{name}"));
                server.connection = Some((format!("{path}/.s.PGSQL.{port}"), Link::local(&self.site, directory, port)));
            }
        }
        Ok(server.is_ready())
    }

    /// The postmaster has passed the signal on by the time that it answers the next connection.
    pub(super) async fn reload_server(&mut self) -> Result<()> {
        self.survey.repeat();
        self.server()?.signal(Signal::SIGHUP)?;
        self.server()?.check_postmaster().await
    }
}

impl Server {
    pub(super) fn is_ready(&self) -> bool {
        self.connection.is_some() && !self.is_stopping
    }

    pub(super) fn has_settled(&self) -> bool {
        self.initialized.is_some_and(|at| at + OPENS_WITHIN <= boot_now())
    }

    pub(super) fn is_running(&mut self) -> bool {
        matches!(self.postmaster.try_wait(), Ok(None))
    }

    pub(super) fn pid(&self) -> Result<Pid> {
        Ok(Pid::from_raw(self.postmaster.id().context("the server has exited")?.try_into()?))
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(self.pid()?, signal)?)
    }

    pub(super) fn request_stop(&mut self) {
        (self.connection, self.is_stopping) = (None, true);
        // It may have exited already.
        let _ = self.signal(Signal::SIGINT);
    }

    pub(super) async fn exited(&mut self) -> Fatal {
        self.postmaster.wait().await.map_or_else(has_exited, has_exited)
    }

    /// Fails if the postmaster does not answer a new connection. A refusal is an answer.
    pub(super) async fn check_postmaster(&self) -> Result<()> {
        let Some((socket, _)) = &self.connection else { return Ok(()) };
        let ask = async {
            let mut stream = UnixStream::connect(socket).await?;
            stream.write_u64(SSL_REQUEST).await?;
            stream.read_u8().await
        };
        timeout(QUICK, ask).await.map(drop).context("the server does not answer")
    }

    /// A link whose session will have read the current configuration.
    pub(super) fn new_link(&self) -> Result<Link> {
        Ok(self.connection.as_ref().context(NOT_OPEN)?.1.duplicate())
    }

    /// The controller's own link, whose session is already open.
    pub(super) fn own_link(&mut self) -> Result<&mut Link> {
        Ok(&mut self.connection.as_mut().context(NOT_OPEN)?.1)
    }

    pub(super) async fn execute(&mut self, sql: &str, limit: Duration) -> Result<String> {
        self.own_link()?.execute(sql, limit).await
    }

    pub(super) async fn query<T: DeserializeOwned>(&mut self, query: &str) -> Result<T> {
        self.connection.as_mut().context(NOT_OPEN)?.1.query(query).await
    }
}

fn has_exited(status: impl Display) -> Fatal {
    Fatal(format!("PostgreSQL has exited ({status}); see `pkgctl logs`"))
}
