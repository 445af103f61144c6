//! Runs a tool, script or agent, with limits on its run time and retained output.
//!
//! The program gets its own process group and environment. When it exits or times out, the rest of the group is killed,
//! without waiting for the pipes to close.

pub(super) mod output;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use self::output::{CapturedOutput, last_lines};
use super::killed::CheckRun;
use super::process::signal_all;
use super::procfs;
use crate::blocking;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::membership::fence::secret::secrets_of;

/// How long to read buffered output after the program has exited.
const DRAIN: Duration = Duration::from_millis(200);
/// How long exec, and the exit after SIGKILL, may take. Both can hang on a filesystem.
const KERNEL_WAIT: Duration = Duration::from_secs(10);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Which part of the output is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// The start of standard output, up to the size limit for metadata.
    Beginning,
    /// The last lines of standard error and standard output.
    End,
}

/// Runs a program with arguments.
pub(crate) async fn run(program: &str, arguments: &[&str], within: Duration, keep: Keep) -> CommandOutcome {
    run_with(program, arguments, &BTreeMap::new(), within, keep).await
}

/// Runs a program with arguments and additional environment variables.
pub(crate) async fn run_with(
    program: &str,
    arguments: &[&str],
    environment: &BTreeMap<String, String>,
    within: Duration,
    keep: Keep,
) -> CommandOutcome {
    run_fed(program, arguments, environment, "", within, keep).await
}

/// Like [`run_with`], and writes `input` to the program's standard input.
pub(crate) async fn run_fed(
    program: &str,
    arguments: &[&str],
    environment: &BTreeMap<String, String>,
    input: &str,
    within: Duration,
    keep: Keep,
) -> CommandOutcome {
    let mut command = prepare(program);
    command.args(arguments).envs(environment);
    run_prepared(program, command, input, Vec::new(), within, keep).await
}

/// Like [`run_with`], for a health check, which is not started while its previous run lives.
pub(crate) async fn run_check(
    program: &str,
    arguments: &[&str],
    environment: &BTreeMap<String, String>,
    within: Duration,
) -> CommandOutcome {
    let mut command = prepare(program);
    command.args(arguments).envs(environment);
    let (child, check) = match spawn_check(program, command).await {
        Ok(started) => started,
        Err(CheckNotStarted::StillRunning(why)) => return CommandOutcome::Failed { why: why.to_owned() },
        Err(CheckNotStarted::Spawn(why)) => return not_started(program, &why),
    };
    let outcome = supervise(child, "", Vec::new(), within, Keep::End).await;
    if matches!(outcome, CommandOutcome::Ran { .. }) {
        check.exited();
    }
    outcome
}

/// Why [`spawn_check`] has failed.
pub(super) enum CheckNotStarted {
    /// The previous run still has a process.
    StillRunning(&'static str),
    Spawn(std::io::Error),
}

/// Starts a health check, unless its previous run lives. The caller reports an exit to the [`CheckRun`].
pub(super) async fn spawn_check(program: &str, command: Command) -> Result<(Child, CheckRun), CheckNotStarted> {
    let check = CheckRun::begin(&command).await.map_err(CheckNotStarted::StillRunning)?;
    let child = spawn(program, command).await.map_err(CheckNotStarted::Spawn)?;
    check.started(&child);
    Ok((child, check))
}

/// A child that starts after the timeout gets no input and is killed when it is dropped.
pub(super) async fn spawn(program: &str, mut command: Command) -> std::io::Result<Child> {
    let runtime = tokio::runtime::Handle::current();
    let spawned = blocking::run(format!("exec {program}"), move || {
        let _context = runtime.enter();
        command.spawn()
    });
    timeout(KERNEL_WAIT, spawned).await??
}

/// Runs a command from [`prepare`]. Masks `hidden` in the output, besides the secrets in `input`.
pub(super) async fn run_prepared(
    program: &str,
    command: Command,
    input: &str,
    hidden: Vec<String>,
    within: Duration,
    keep: Keep,
) -> CommandOutcome {
    match spawn(program, command).await {
        Ok(child) => supervise(child, input, hidden, within, keep).await,
        Err(why) => not_started(program, &why),
    }
}

fn not_started(program: &str, why: &std::io::Error) -> CommandOutcome {
    if why.kind() == ErrorKind::NotFound {
        return CommandOutcome::Absent;
    }
    CommandOutcome::Failed { why: format!("cannot run {program}: {why}") }
}

/// Waits for the child, and then kills whatever it has left behind.
async fn supervise(mut child: Child, input: &str, hidden: Vec<String>, within: Duration, keep: Keep) -> CommandOutcome {
    let group = ProcessGroup::of(&child);
    let outcome = communicate(&mut child, input, hidden, within, keep).await;
    // The group is usually empty by now.
    drop(group);
    let _ = timeout(KERNEL_WAIT, child.wait()).await;
    outcome
}

/// Kills a child's process group and descendants when it is dropped, also if the caller is cancelled.
pub(super) struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    /// The ID cannot be reused while the group has members, and the kernel does not reuse IDs immediately.
    pub(super) fn of(child: &Child) -> Self {
        Self(child.id().map(|pid| Pid::from_raw(pid.cast_signed())))
    }

    /// Lets the group live on, and returns its ID.
    pub(super) fn release(&mut self) -> Option<Pid> {
        self.0.take()
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let Some(group) = self.0 else { return };
        // A wrapper such as timeout(1) has its own group. Its parent leads to it only while the leader is alive.
        signal_all(&procfs::with_descendants(procfs::stat(group).map(|_| group)), Signal::SIGKILL);
        let _ = killpg(group, Signal::SIGKILL);
    }
}

/// A command with its own process group, a minimal environment, and pipes for all three streams.
pub(super) fn prepare(program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .envs([("PATH", PATH), ("LANG", "C.UTF-8")])
        .current_dir("/")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    command
}

/// Writes the child's input and reads its output, until it exits or times out.
async fn communicate(
    child: &mut Child,
    input: &str,
    hidden: Vec<String>,
    within: Duration,
    keep: Keep,
) -> CommandOutcome {
    let mut stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let secrets: Vec<String> = secrets(input).chain(hidden).collect();
    let longest_secret = secrets.iter().map(|secret| secret.len()).max().unwrap_or(0);
    let mut out = CapturedOutput::new(keep, longest_secret);
    let mut err = CapturedOutput::new(Keep::End, longest_secret);
    let feeding = async {
        if let Some(mut pipe) = stdin.take() {
            // A program that does not read its input is judged by its exit code.
            let _ = pipe.write_all(input.as_bytes()).await;
        }
    };
    let ended = {
        let reading = async {
            tokio::join!(out.read(stdout), err.read(stderr));
        };
        tokio::pin!(reading);
        let mut read = false;
        let ending = async {
            let (_, ended) = tokio::join!(feeding, exit_code(child));
            ended
        };
        let bounded = timeout(within, ending);
        tokio::pin!(bounded);
        let ended = loop {
            tokio::select! {
                ended = &mut bounded => break ended,
                () = &mut reading, if !read => read = true,
            }
        };
        if !read {
            // The program's children may keep the pipes open indefinitely.
            let _ = timeout(DRAIN, reading).await;
        }
        ended
    };
    let output = match keep {
        Keep::Beginning => out.text(),
        // Mask secrets first: truncating or sanitising one would make it unrecognisable.
        Keep::End => last_lines(&[err.masked(&secrets), out.masked(&secrets)]),
    };
    match ended {
        Ok(Ok(code)) => CommandOutcome::Ran { code, output },
        Ok(Err(why)) => CommandOutcome::Failed { why },
        Err(_elapsed) => {
            let said = if output.is_empty() {
                String::new()
            } else {
                format!("; output so far: {}", crate::engine::reporting::output::quoted(&output))
            };
            CommandOutcome::Failed {
                why: format!("the command timed out after {}{said}", humantime::format_duration(within)),
            }
        }
    }
}

async fn exit_code(child: &mut Child) -> Result<i32, String> {
    let status = child.wait().await.map_err(|why| why.to_string())?;
    status.code().ok_or_else(|| format!("the command was killed ({status})"))
}

/// The secret values in input that consists of `name=value` lines, as a fence agent's does.
fn secrets(input: &str) -> impl Iterator<Item = String> {
    let options = input.lines().filter_map(|line| line.split_once('='));
    options.flat_map(|(name, value)| secrets_of(name, value))
}
