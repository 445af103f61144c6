//! A session with a server. It stays open, because clients may exhaust `max_connections`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use mysql_async::prelude::{FromRow, FromValue, Queryable};
use mysql_async::{Conn, Opts, OptsBuilder, Row, Value};
use tokio::time::timeout;

use super::accounts;
use super::gtid::Gtids;

/// The limit of a statement that waits for nothing.
pub(super) const QUICK: Duration = Duration::from_secs(3);

/// The controller's statements have passwords and must not be replicated. One that waits for a lock must not take
/// effect after [`QUICK`]. The rest undoes the administrator's defaults.
const OWN_SESSION: &str = "SET sql_log_bin = 0, sql_log_off = 1, slow_query_log = 0, sql_mode = '', autocommit = 1, \
                           lock_wait_timeout = 2, max_statement_time = 0, sql_select_limit = 18446744073709551615";

pub(super) struct Link {
    options: Opts,
    connection: Option<Conn>,
}

/// A row of the process list.
pub(super) struct Session {
    pub user: String,
    command: String,
}

impl Session {
    /// It belongs to a client or a scheduled event.
    pub(super) fn is_client(&self) -> bool {
        self.user != "system user" && self.command != "Daemon" && !self.is_replica() && !accounts::is_own(&self.user)
    }

    /// It sends the binary log to a replica.
    pub(super) fn is_replica(&self) -> bool {
        self.command == "Binlog Dump"
    }

    /// It receives the primary's binary log.
    pub(super) fn is_receiver(&self) -> bool {
        self.command == "Slave_IO"
    }
}

impl Link {
    pub(super) fn local(socket: &Path, user: &str, password: Option<&str>) -> Self {
        let options = OptsBuilder::default().socket(Some(socket.to_string_lossy())).init(vec![OWN_SESSION]);
        Self::new(options.user(Some(user)).pass(password))
    }

    pub(super) fn remote(address: SocketAddr, user: &str, password: &str) -> Self {
        let options = OptsBuilder::default().ip_or_hostname(address.ip().to_string()).tcp_port(address.port());
        Self::new(options.user(Some(user)).pass(Some(password)))
    }

    fn new(options: OptsBuilder) -> Self {
        Self { options: options.prefer_socket(false).into(), connection: None }
    }

    /// A statement that times out or is cancelled closes the session.
    pub(super) async fn rows_within(&mut self, sql: &str, limit: Duration) -> Result<Vec<Row>> {
        let run = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => Conn::new(self.options.clone()).await?,
            };
            let rows = connection.query(sql).await;
            if !rows.as_ref().is_err_and(mysql_async::Error::is_fatal) {
                self.connection = Some(connection);
            }
            rows
        };
        match timeout(limit, run).await.ok().context("the server does not answer")? {
            Ok(rows) => Ok(rows),
            Err(mysql_async::Error::Server(error)) => Err(error.into()),
            // Its chain of causes repeats the same text.
            Err(error) => Err(anyhow!("{}", anyhow::Error::from(error).root_cause())),
        }
    }

    pub(super) async fn execute(&mut self, sql: &str) -> Result<()> {
        self.rows_within(sql, QUICK).await.map(drop)
    }

    pub(super) async fn all<T: FromRow>(&mut self, sql: &str) -> Result<Vec<T>> {
        self.rows_within(sql, QUICK).await?.into_iter().map(|row| Ok(T::from_row_opt(row)?)).collect()
    }

    pub(super) async fn one<T: FromRow>(&mut self, sql: &str) -> Result<T> {
        self.all(sql).await?.pop().context("the server has returned no row")
    }

    pub(super) async fn gtids(&mut self, variable: &str) -> Result<Gtids> {
        self.one::<String>(&format!("SELECT @@global.{variable}")).await?.parse()
    }

    /// The IDs of the matching sessions. `information_schema.processlist` would need space for a temporary table.
    pub(super) async fn sessions(&mut self, matches: impl Fn(&Session) -> bool) -> Result<Vec<u64>> {
        let mut ids = Vec::new();
        for row in self.all("SHOW PROCESSLIST").await? {
            if matches(&Session { user: column(&row, "User")?, command: column(&row, "Command")? }) {
                ids.push(column(&row, "Id")?);
            }
        }
        Ok(ids)
    }

    /// Closes the sockets of these sessions, which then end by themselves. Returns their IDs.
    pub(super) async fn kill(&mut self, matches: impl Fn(&Session) -> bool) -> Result<Vec<u64>> {
        const NO_SUCH_THREAD: u16 = 1094;
        let sessions = self.sessions(matches).await?;
        for id in &sessions {
            match self.execute(&format!("KILL CONNECTION {id}")).await {
                Err(error) if error_code(&error) != Some(NO_SUCH_THREAD) => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(sessions)
    }
}

pub(super) fn error_code(error: &anyhow::Error) -> Option<u16> {
    Some(error.downcast_ref::<mysql_async::ServerError>()?.code)
}

pub(super) fn column<T: FromValue>(row: &Row, name: &str) -> Result<T> {
    row.get_opt(name).and_then(Result::ok).with_context(|| format!("the server's answer has no valid {name}"))
}

pub(super) fn literal(text: &str) -> String {
    Value::from(text).as_sql(false)
}

pub(super) fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
