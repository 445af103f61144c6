//! A session with the local server, through a long-running `psql`.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::engine::output::quoted;

/// Overrides settings of the user's that would block these sessions, or log their statements and the password.
pub(super) const OPTIONS: &str = "-c synchronous_commit=local -c statement_timeout=0 -c idle_session_timeout=0 \
    -c default_transaction_read_only=off -c search_path=pg_catalog -c client_min_messages=error -c log_statement=none \
    -c log_min_duration_statement=-1 -c log_min_error_statement=panic -c password_encryption=scram-sha-256 \
    -c pg_stat_statements.track_utility=off -c default_transaction_isolation=read\\ committed";
/// Unaligned tuples only, without a startup file or a password prompt.
pub(super) const FLAGS: &str = "-AtqwX";
const END: &str = "end of result";
/// The limit for statements that only read or change settings.
pub(super) const QUICK: Duration = Duration::from_secs(5);

/// Which limit of the server a connection counts against.
///
/// While commits wait for a missing copy, clients soon use up `max_connections`. The steps that end the wait must not need one
/// of those connections.
#[derive(Clone, Copy)]
pub(super) enum Slot {
    Client,
    /// Counts against `max_wal_senders`. It accepts SQL, but not the extended protocol that `pg_rewind` uses.
    WalSender,
}

impl Slot {
    /// The keyword for a connection string.
    pub(super) fn keyword(self) -> &'static str {
        match self {
            Self::Client => "replication=false",
            Self::WalSender => "replication=database",
        }
    }
}

pub(super) struct Session {
    psql: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Session {
    /// A failure to connect shows in the first statement.
    pub(super) fn open(mut psql: Command) -> Result<Self> {
        psql.args([FLAGS, "-vON_ERROR_STOP=1"]).env("PGOPTIONS", OPTIONS).env("PGAPPNAME", "pkgctl");
        psql.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut psql = psql.spawn().context("cannot run psql")?;
        let (input, output) = psql.stdin.take().zip(psql.stdout.take()).context("the pipes are missing")?;
        Ok(Self { psql, input, output: BufReader::new(output).lines() })
    }

    /// Runs statements and returns their output. The session ends with an error, a timeout or a cancellation, so that a
    /// late result is never taken for the next one.
    pub(super) async fn run(mut self, sql: &str, limit: Duration) -> Result<(Self, String)> {
        // If psql has exited, the next read tells why.
        let _ = self.input.write_all(format!("{sql};\n\\echo {END}\n").as_bytes()).await;
        let mut result = String::new();
        while let Some(line) = timeout(limit, self.output.next_line()).await.context("the server does not answer")?? {
            if line == END {
                return Ok((self, result));
            }
            result += &line;
        }
        let said = String::from_utf8_lossy(&self.psql.wait_with_output().await?.stderr).into_owned();
        bail!("a statement failed: {}", quoted(said.lines().next().unwrap_or("the connection was closed")))
    }
}

/// Wraps a query so that its single row is printed as JSON.
pub(super) fn as_json(query: &str) -> String {
    format!("SELECT row_to_json(result) FROM ({query}) result")
}

pub(super) fn parse<T: DeserializeOwned>(row: &str) -> Result<T> {
    serde_json::from_str(row).context("unexpected result of a query")
}
