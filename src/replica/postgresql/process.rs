//! The postmaster: its start, its end, and a session with it.

use std::fmt::Display;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tokio::process::{Child, Command};
use tokio::time::error::Elapsed;

use super::Postgresql;
use super::access::AccessRules;
use super::config::{Dynamic, literal};
use super::sql::{QUICK, Session, Slot, as_json, parse};
use crate::engine::replication::{CopyId, Orders};
use crate::host::clock::boot_now;
use crate::replica::controller::Fatal;

pub(super) struct Server {
    postmaster: Child,
    psql: PathBuf,
    /// The socket directory, once the server accepts connections.
    socket: Option<String>,
    session: Option<Session>,
    port: String,
    access: AccessRules,
    /// The copy that it was started on.
    pub id: Option<CopyId>,
    /// It runs with higher limits than are configured.
    pub has_raised_limits: bool,
    /// A stop was interrupted.
    pub is_stopping: bool,
}

/// The role that a server starts in.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Start {
    Replica,
    /// Replays only the local WAL of its own timeline.
    Isolated,
    /// Restarts a promoted server.
    Primary,
}

impl Postgresql {
    pub(super) async fn start_server(&mut self, orders: &Orders, start: Start) -> Result<()> {
        let (port, hba) = (self.setting("port").await?, PathBuf::from(self.setting("hba_file").await?));
        let raised = if start == Start::Primary { Vec::new() } else { self.raised_limits().await? };
        let timeline = if start == Start::Isolated { "current" } else { "latest" };
        let mut settings = self.fixed_settings().await?;
        settings.extend(raised.iter().cloned().chain([format!("recovery_target_timeline={timeline}")]));
        let upstream = orders.upstream.clone().filter(|_| start == Start::Replica);
        self.write_settings(&self.replica_settings(&Orders { upstream, ..orders.clone() }))?;
        self.shared.observe(|seen| seen.port = port.parse().ok());
        let access = AccessRules::prepare(hba, &orders.peers)?;
        if start != Start::Primary {
            self.directory.mark_as_standby()?;
        }
        // No process uses the data, and the process id in an old lock file could be taken for a live one.
        let _ = std::fs::remove_file(self.directory.data.join("postmaster.pid"));
        let mut postgres = Command::new(PathBuf::from(self.database.bin()).join("postgres"));
        postgres.arg("-D").arg(&self.directory.config).args(settings.iter().flat_map(|setting| ["-c", setting]));
        // SAFETY: prctl is safe to call between fork and exec.
        unsafe { postgres.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGQUIT)?)) };
        self.server = Some(Server {
            postmaster: postgres.stdin(Stdio::null()).process_group(0).spawn().context("cannot run postgres")?,
            psql: PathBuf::from(self.database.bin()).join("psql"),
            socket: None,
            session: None,
            port,
            access,
            id: self.directory.identity().map(|(id, _)| id),
            has_raised_limits: !raised.is_empty(),
            is_stopping: false,
        });
        Ok(())
    }

    pub(super) fn server(&mut self) -> Result<&mut Server> {
        self.server.as_mut().context("the server is not running")
    }

    /// Whether the server accepts connections. It is an error if it has exited, or if its data is gone.
    pub(super) fn is_server_ready(&mut self) -> Result<bool> {
        let (id, lock) = (self.directory.identity().map(|(id, _)| id), self.directory.lock_file());
        let server = self.server()?;
        if let Some(status) = server.postmaster.try_wait()? {
            bail!(has_exited(status));
        }
        if id != server.id {
            bail!(Fatal("the data directory was wiped or replaced while the server was running".to_owned()));
        }
        if server.socket.is_none() && lock.get(7).is_some_and(|status| status == "ready") {
            let socket = lock.get(4).filter(|socket| !socket.is_empty());
            server.socket = Some(socket.context("unix_socket_directories must name a directory")?.clone());
        }
        Ok(server.is_ready())
    }
}

impl Server {
    pub(super) fn admit_peers(&mut self, orders: &Orders) -> Result<()> {
        if self.access.maintain(&orders.peers, boot_now())? {
            self.signal(Signal::SIGHUP)?;
        }
        Ok(())
    }

    pub(super) fn is_ready(&self) -> bool {
        self.socket.is_some() && !self.is_stopping
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.postmaster.id().context("the server has exited")?;
        Ok(kill(Pid::from_raw(i32::try_from(pid)?), signal)?)
    }

    pub(super) async fn stop(&mut self) -> Result<()> {
        (self.session, self.is_stopping) = (None, true);
        // It may have exited already.
        let _ = self.signal(Signal::SIGINT);
        self.postmaster.wait().await?;
        Ok(())
    }

    pub(super) async fn exited(&mut self) -> Fatal {
        self.postmaster.wait().await.map_or_else(has_exited, has_exited)
    }

    /// A new session, which has read the current configuration.
    pub(super) async fn connect(&self) -> Result<Session> {
        match self.connect_in(Slot::Client).await {
            Err(error) if !error.is::<Elapsed>() => self.connect_in(Slot::WalSender).await.map_err(|_| error),
            result => result,
        }
    }

    async fn connect_in(&self, slot: Slot) -> Result<Session> {
        let mut psql = Command::new(&self.psql);
        let socket = self.socket.as_ref().context("the server does not accept connections yet")?;
        psql.args(["-h", socket, "-p", &self.port, "-d", &format!("dbname=postgres {}", slot.keyword())]);
        Ok(Session::open(psql)?.run("SELECT", QUICK).await?.0)
    }

    /// Fails if the postmaster does not answer a new connection. A refusal, such as at `max_connections`, is an answer.
    pub(super) async fn check_postmaster(&self) -> Result<()> {
        match self.connect_in(Slot::Client).await {
            Err(error) if error.is::<Elapsed>() => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(super) async fn execute(&mut self, sql: &str, limit: Duration) -> Result<String> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.connect().await?,
        };
        let (session, output) = session.run(sql, limit).await?;
        self.session = Some(session);
        Ok(output)
    }

    pub(super) async fn query<T: DeserializeOwned>(&mut self, query: &str) -> Result<T> {
        parse(&self.execute(&as_json(query), QUICK).await?)
    }

    /// Changes settings of the running server. They take effect shortly afterwards.
    pub(super) async fn alter(&mut self, settings: &Dynamic) -> Result<()> {
        let statements =
            settings.iter().map(|(name, value)| format!("ALTER SYSTEM SET {name} = E{};\n", literal(value)));
        self.execute(&statements.chain(["SELECT pg_reload_conf()".to_owned()]).collect::<String>(), QUICK)
            .await
            .map(drop)
    }
}

fn has_exited(status: impl Display) -> Fatal {
    Fatal(format!("PostgreSQL has exited ({status}); see `pkgctl logs`"))
}
