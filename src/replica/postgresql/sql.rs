//! A session with a server, through a long-running `psql`.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::installation::Installation;
use crate::engine::reporting::output::quoted;

/// Overrides settings of the user's that would block these sessions, or log their statements and the password. Event triggers
/// are skipped, because they can fail with this `search_path`.
const OPTIONS: &str = "-c synchronous_commit=local -c log_duration=off -c session_replication_role=replica \
    -c default_transaction_read_only=off -c search_path=pg_catalog -c client_min_messages=error -c log_statement=none \
    -c log_min_duration_statement=-1 -c log_min_error_statement=panic -c password_encryption=scram-sha-256 \
    -c pg_stat_statements.track_utility=off -c default_transaction_isolation=read\\ committed";
/// The same for settings that need no superuser.
const LIMITS: &str = "-c statement_timeout=0 -c idle_session_timeout=0 -c lock_timeout=0 -c jit=off -c role=none";
/// Unaligned tuples only, without a startup file or a password prompt.
const FLAGS: &str = "-AtqwX";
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
    fn keyword(self) -> &'static str {
        match self {
            Self::Client => "replication=false",
            Self::WalSender => "replication=database",
        }
    }
}

/// A session that reconnects after an error.
pub(super) struct Link {
    psql: PathBuf,
    target: String,
    options: String,
    session: Option<Session>,
    /// Why the session could not connect as an ordinary client.
    pub client_error: Option<String>,
}

impl Link {
    /// To the local server, as its superuser.
    pub(super) fn local(site: &Installation, socket: &str, port: &str) -> Self {
        let link = Self::remote(site, format!("host={} port={port} dbname=postgres", connection_value(socket)));
        // A login trigger is often set to fire in every replication role.
        let triggers = if site.version >= 17 { " -c event_triggers=off" } else { "" };
        Self { options: format!("{} {OPTIONS}{triggers}", link.options), ..link }
    }

    pub(super) fn remote(site: &Installation, target: String) -> Self {
        let options = [LIMITS, if site.version >= 17 { " -c transaction_timeout=0" } else { "" }].concat();
        Self { psql: site.bin.join("psql"), target, options, session: None, client_error: None }
    }

    /// Another link to the same server.
    pub(super) fn duplicate(&self) -> Self {
        Self {
            psql: self.psql.clone(),
            target: self.target.clone(),
            options: self.options.clone(),
            session: None,
            client_error: None,
        }
    }

    /// A link to another database of the same server.
    pub(super) fn to_database(&self, name: &str) -> Self {
        Self { target: format!("{} dbname={}", self.target, connection_value(name)), ..self.duplicate() }
    }

    pub(super) async fn connect(&self, slot: Slot) -> Result<Session> {
        let mut psql = Command::new(&self.psql);
        psql.args(["-d", &format!("{} {}", self.target, slot.keyword())]).env("PGOPTIONS", &self.options);
        Ok(Session::open(psql)?.run("SELECT", QUICK).await?.0)
    }

    pub(super) async fn execute(&mut self, sql: &str, limit: Duration) -> Result<String> {
        let session = match self.session.take() {
            Some(session) => session,
            None => match self.connect(Slot::Client).await {
                Err(error) if !error.is::<Elapsed>() => {
                    self.client_error = Some(format!("{error:#}"));
                    self.connect(Slot::WalSender).await.map_err(|_| error)?
                }
                result => result?,
            },
        };
        let (session, output) = session.run(sql, limit).await?;
        self.session = Some(session);
        Ok(output)
    }

    /// Runs a query that returns one row. Passes repeat their query, so the session keeps its plan.
    pub(super) async fn query<T: DeserializeOwned>(&mut self, query: &str) -> Result<T> {
        if self.session.as_ref().is_none_or(|session| session.prepared != query) {
            let prepare = format!("DEALLOCATE ALL;\nPREPARE poll AS SELECT row_to_json(result) FROM ({query}) result");
            self.execute(&prepare, QUICK).await?;
            self.session.iter_mut().for_each(|session| query.clone_into(&mut session.prepared));
        }
        let row = self.execute("EXECUTE poll", QUICK).await?;
        serde_json::from_str(&row).context("unexpected result of a query")
    }
}

pub(super) struct Session {
    psql: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    prepared: String,
}

impl Session {
    /// A failure to connect shows in the first statement.
    fn open(mut psql: Command) -> Result<Self> {
        psql.args([FLAGS, "-vON_ERROR_STOP=1"]).env("PGAPPNAME", "pkgctl");
        psql.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut psql = psql.spawn().context("cannot run psql")?;
        let (input, output) = psql.stdin.take().zip(psql.stdout.take()).context("the pipes are missing")?;
        Ok(Self { psql, input, output: BufReader::new(output).lines(), prepared: String::new() })
    }

    /// Runs statements and returns their output. The session ends with an error, a timeout or a cancellation, so that a
    /// late result is never taken for the next one.
    async fn run(mut self, sql: &str, limit: Duration) -> Result<(Self, String)> {
        // If psql has exited, the next read tells why.
        let _ = self.input.write_all(format!("{sql};\n\\echo {END}\n").as_bytes()).await;
        let mut result = String::new();
        while let Some(line) = timeout(limit, self.output.next_line()).await.context("the server does not answer")?? {
            if line == END {
                return Ok((self, result));
            }
            result += &line;
        }
        let said = String::from_utf8_lossy_owned(self.psql.wait_with_output().await?.stderr);
        bail!("a statement failed: {}", quoted(said.lines().next().unwrap_or("the connection was closed")))
    }
}

/// Quotes a value for a connection string.
pub(super) fn connection_value(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}
