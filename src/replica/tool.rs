//! Runs a program for a driver. Dropping the future kills it together with its process group.

use std::ffi::OsString;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::engine::membership::fence::secret::strike;
use crate::engine::reporting::output::quoted;
use crate::host::killed::CheckRun;
use crate::resource::secrets;

/// How much of each output is kept.
const KEPT_BYTES: usize = 2048;
/// How much of it an error quotes.
const QUOTED_WORDS: usize = 40;
/// How long output is awaited after the exit. A daemon that the program has started keeps the pipes open.
const DRAIN: Duration = Duration::from_millis(20);

/// The exit status and output of a program.
pub(super) struct Ran {
    /// The program's name, and its first argument unless that is an option.
    words: String,
    pub code: Option<i32>,
    pub stdout: String,
    stderr: String,
}

impl Ran {
    /// The standard output, or an error that quotes the program's message.
    pub(super) fn output(self) -> Result<String> {
        if self.code != Some(0) {
            bail!("{} failed with {}", self.words, self.ending());
        }
        Ok(self.stdout.trim().to_owned())
    }

    /// The program with its exit code and message, for a result that need not be a failure of the program itself.
    pub(super) fn summary(&self) -> String {
        format!("{} ended with {}", self.words, self.ending())
    }

    fn ending(&self) -> String {
        let how = self.code.map_or_else(|| "a signal".to_owned(), |code| format!("exit code {code}"));
        with_message(how, &self.stdout, &self.stderr)
    }
}

/// The end of each output so far.
#[derive(Default)]
struct Output {
    stdout: String,
    stderr: String,
}

/// Appends the end of a program's message. It can become a failure reason, which is replicated and sent in notifications.
fn with_message(text: String, stdout: &str, stderr: &str) -> String {
    let lossy = |text: OsString| text.to_string_lossy().into_owned();
    let environment: Vec<_> = std::env::vars_os().map(|(name, value)| (lossy(name), lossy(value))).collect();
    let secrets = secrets::of_environment(&environment);
    let message = strike(if stderr.trim().is_empty() { stdout } else { stderr }, secrets.iter().map(String::as_str));
    let words: Vec<&str> = message.split_whitespace().collect();
    let end = quoted(&words[words.len().saturating_sub(QUOTED_WORDS)..].join(" "));
    if end.is_empty() { text } else { format!("{text}: {end}") }
}

struct KillGroup(Option<Pid>);

impl Drop for KillGroup {
    fn drop(&mut self) {
        let _ = self.0.map(|group| killpg(group, Signal::SIGKILL));
    }
}

/// Runs a program for at most `limit`.
pub(super) async fn run(command: &mut Command, limit: Duration) -> Result<Ran> {
    run_within(command, limit, None).await
}

/// Like [`run`], for a health check, which is not started while its previous run lives.
pub(super) async fn run_check(command: &mut Command, limit: Duration) -> Result<Ran> {
    let check = CheckRun::begin(command).await.map_err(|why| anyhow!("{}: {why}", describe(command)))?;
    let ran = run_within(command, limit, Some(&check)).await?;
    check.exited();
    Ok(ran)
}

async fn run_within(command: &mut Command, limit: Duration, check: Option<&CheckRun>) -> Result<Ran> {
    let words = describe(command);
    let mut output = Output::default();
    let ran = timeout(limit, execute(command, check, &mut output, |_| ())).await;
    ran.with_context(|| {
        let text = format!("{words} timed out after {}", humantime::format_duration(limit));
        with_message(text, &output.stdout, &output.stderr)
    })?
}

/// Runs a program without a limit, and passes each line of its standard error to `on_line`.
pub(super) async fn run_reporting(command: &mut Command, on_line: impl Fn(&str)) -> Result<Ran> {
    execute(command, None, &mut Output::default(), on_line).await
}

async fn execute(
    command: &mut Command,
    check: Option<&CheckRun>,
    output: &mut Output,
    on_line: impl Fn(&str),
) -> Result<Ran> {
    let words = describe(command);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut child = command.spawn().with_context(|| format!("cannot run {words}"))?;
    if let Some(check) = check {
        check.started(&child);
    }
    let mut group = KillGroup(child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw));
    let (mut out, mut err) = child.stdout.take().zip(child.stderr.take()).context("the pipes are missing")?;
    let Output { stdout, stderr } = output;
    let is_drained = tokio::select! {
        _ = async { tokio::join!(read_tail(&mut out, stdout, |_| ()), read_tail(&mut err, stderr, on_line)) } => true,
        _ = async { (child.wait().await, sleep(DRAIN).await) } => false,
    };
    let code = child.wait().await?.code();
    group.0 = None;
    if !is_drained {
        tokio::task::spawn_local(async move { tokio::join!(forward(out), forward(err)) });
    }
    Ok(Ran { words, code, stdout: std::mem::take(stdout), stderr: std::mem::take(stderr) })
}

fn describe(command: &Command) -> String {
    let command = command.as_std();
    let program = std::path::Path::new(command.get_program()).file_name().unwrap_or_default().to_string_lossy();
    let action = command.get_args().next().map(|word| word.to_string_lossy()).filter(|word| !word.starts_with('-'));
    action.map_or_else(|| program.to_string(), |action| format!("{program} {action}"))
}

async fn read_tail(from: impl AsyncRead + Unpin, kept: &mut String, on_line: impl Fn(&str)) {
    let mut lines = BufReader::new(from).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = String::from_utf8_lossy(&line);
        on_line(&line);
        kept.extend([&line, "\n"]);
        kept.drain(..kept.ceil_char_boundary(kept.len().saturating_sub(KEPT_BYTES)));
    }
}

/// Passes a daemon's output on to the package's log.
async fn forward(from: impl AsyncRead + Unpin) {
    read_tail(from, &mut String::new(), |line| eprintln!("{line}")).await;
}
