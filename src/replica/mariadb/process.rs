//! The server process: its start, its stop, and the session with it.

use std::fmt::Display;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::{Child, Command};

use super::accounts::{self, ADMINISTRATOR, Accounts};
use super::options::{Options, program};
use super::sql::Link;
use super::standby::Standby;
use super::{Mariadb, random};
use crate::engine::BootTime;
use crate::engine::replication::Role;
use crate::host::clock::boot_now;
use crate::replica::driver::{Fatal, log};

const INIT_FILE: &str = "init.sql";
const CHECK_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Server {
    process: Child,
    pub link: Link,
    /// The password of [`ADMINISTRATOR`].
    pub password: String,
    /// The accounts that it is known to have.
    accounts: Option<Accounts>,
    /// The rows of those accounts.
    account_rows: Vec<String>,
    checked: Option<BootTime>,
    /// It has accepted a connection.
    pub is_ready: bool,
    pub is_stopping: bool,
}

/// What crash recovery does with the transactions that are in the binary log, but not committed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Recovery {
    Commit,
    /// After a power loss, they can include acknowledged ones, so another copy must have been promoted (R27).
    Truncate,
}

impl Mariadb {
    pub(super) fn start_server(&mut self, recovery: Recovery) -> Result<()> {
        let options = Options::read(&self.database)?;
        if (&options.data, options.port) != (&self.options.data, self.options.port) {
            bail!(Fatal("datadir or port has changed in the option files".to_owned()));
        }
        self.options = options;
        if let Some(obstacle) = self.options.obstacles().into_iter().find(|obstacle| !obstacle.is_overridden) {
            bail!("{}; {}", obstacle.what, obstacle.remedy);
        }
        let password = accounts::password_from(&hex::encode(random::<24>()?));
        let init_file = self.directory.write_secret(INIT_FILE, &accounts::init_file(&password))?;
        let mut command = Command::from(program("mariadbd"));
        command.args(self.options.server_arguments());
        command.arg(format!("--server-id={}", self.note.replica_id));
        command.arg(format!("--init-file={}", init_file.display()));
        if recovery == Recovery::Truncate {
            command.arg("--init-rpl-role=SLAVE");
        }
        // SAFETY: prctl is safe to call between fork and exec.
        unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?)) };
        self.server = Some(Server {
            process: command.stdin(Stdio::null()).process_group(0).spawn().context("cannot run mariadbd")?,
            link: Link::local(&self.options.socket, ADMINISTRATOR, Some(&password)),
            password,
            accounts: None,
            account_rows: Vec::new(),
            checked: None,
            is_ready: false,
            is_stopping: false,
        });
        Ok(())
    }

    pub(super) fn server(&mut self) -> Result<&mut Server> {
        self.server.as_mut().context("the server is not running")
    }

    pub(super) fn link(&mut self) -> Result<&mut Link> {
        Ok(&mut self.server()?.link)
    }

    /// Whether the server has finished its start. It is an error if it has exited, or if its data is gone.
    pub(super) async fn is_server_ready(&mut self) -> Result<bool> {
        if self.directory.id().is_none() {
            bail!(Fatal("the data directory was wiped or replaced while the server was running".to_owned()));
        }
        let server = self.server.as_mut().context("the server is not running")?;
        if let Some(status) = server.process.try_wait()? {
            bail!(has_exited(status));
        }
        if !server.is_ready {
            match server.link.execute("DO 0").await {
                Ok(()) => server.is_ready = true,
                Err(error) if error.is::<mysql_async::ServerError>() => {
                    return Err(error.context("cannot log in to the server; see `pkgctl logs`"));
                }
                // It listens only after its recovery.
                Err(_) => return Ok(false),
            }
            std::fs::remove_file(self.directory.work.join(INIT_FILE))?;
        }
        Ok(true)
    }

    pub(super) async fn shut_down(&mut self) -> Result<()> {
        self.end_server(Signal::SIGTERM).await
    }

    pub(super) async fn end_server(&mut self, signal: Signal) -> Result<()> {
        let Some(server) = &mut self.server else { return Ok(()) };
        server.signal(signal)?;
        self.shared.observe(|seen| (seen.role, seen.following) = (Role::Stopped, None));
        server.process.wait().await?;
        self.server = None;
        self.standby = Standby { verdict: self.standby.verdict, ..Standby::default() };
        Ok(())
    }
}

impl Server {
    pub(super) fn signal(&mut self, signal: Signal) -> Result<()> {
        self.is_stopping = true;
        let Some(pid) = self.process.id() else { return Ok(()) };
        Ok(kill(Pid::from_raw(pid.try_into()?), signal)?)
    }

    pub(super) async fn exited(&mut self) -> Fatal {
        self.process.wait().await.map_or_else(has_exited, has_exited)
    }

    pub(super) async fn ensure_accounts(&mut self, wanted: Accounts) -> Result<()> {
        self.accounts.take_if(|known| *known != wanted);
        if self.accounts.is_none() {
            wanted.apply(&mut self.link).await.context("cannot set up the replication accounts")?;
            self.account_rows = accounts::rows(&mut self.link).await?;
            self.accounts = Some(wanted);
        }
        Ok(())
    }

    /// Undoes what `SET GLOBAL`, or the restore of a dump, has done to pkgctl's settings and accounts.
    pub(super) async fn undo_changes(&mut self, role: Role) -> Result<()> {
        if self.checked.is_some_and(|at| boot_now() < at + CHECK_EVERY) {
            return Ok(());
        }
        self.checked = Some(boot_now());
        let read_only = (role == Role::Replica).then_some("read_only");
        for name in ["sync_binlog", "innodb_flush_log_at_trx_commit", "gtid_strict_mode"].into_iter().chain(read_only) {
            if self.link.one(&format!("SELECT CONCAT(@@global.{name}) NOT IN ('1', 'ON')")).await? {
                self.link.execute(&format!("SET GLOBAL {name} = 1")).await?;
                log(&format!("{name} was changed outside pkgctl, and is 1 again"));
            }
        }
        if self.accounts.is_some() && accounts::rows(&mut self.link).await? != self.account_rows {
            self.link.execute(&accounts::administrator(&self.password)).await?;
            self.doubt_accounts();
            log("pkgctl's accounts were changed, and are set up again");
        }
        Ok(())
    }

    /// Has the next [`Self::ensure_accounts`] restore accounts that an administrator has changed.
    pub(super) fn doubt_accounts(&mut self) {
        self.accounts = None;
    }
}

fn has_exited(status: impl Display) -> Fatal {
    Fatal(format!("MariaDB has exited ({status}); see `pkgctl logs`"))
}
