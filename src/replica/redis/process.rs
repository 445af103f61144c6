//! The server process: its start as the server's user, and its output without passwords.

use std::collections::VecDeque;
use std::io;
use std::process::{ExitStatus, Stdio};

use anyhow::{Context, Result};
use itertools::Itertools;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Pid, Uid, geteuid, setgid, setgroups, setuid};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::engine::reporting::output::quoted;
use crate::package::kind::{MASK, RedisResource};
use crate::replica::driver::STEADY;
use crate::resource::Credentials;

/// As in the distributions' units. Redis lowers `maxclients` to fit.
const OPEN_FILES: u64 = 65_535;
/// Redis explains an error in its configuration in this many lines.
const KEPT_LINES: usize = 3;
/// Masking a shorter password would garble ordinary words, and thereby reveal it.
const MASKED_PASSWORD_MIN: usize = 4;
/// How Redis begins to quote a line of its configuration, and a rule of a user.
const QUOTED_LINE: &str = ">>> '";
const QUOTED_RULE: &str = "Error in user declaration";

/// Where the server's output goes, besides being kept for an error message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    Log,
    Discard,
}

pub(super) struct Process {
    child: Child,
    last_lines: watch::Receiver<VecDeque<String>>,
}

impl Process {
    /// Runs the server on its configuration file, followed by `lines`. They go through a pipe, because they may have a password.
    pub(super) async fn start(
        redis: &RedisResource,
        credentials: &Credentials,
        lines: &str,
        passwords: Vec<String>,
        output: Output,
    ) -> Result<Self> {
        let (reader, writer) = io::pipe()?;
        let mut command = command(&redis.server, credentials)?;
        command.args([&redis.config, "-"]).stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        let mut child = command.spawn().with_context(|| format!("cannot run {}", redis.server))?;
        let (kept, last_lines) = watch::channel(VecDeque::new());
        tokio::task::spawn_local(read_output(pipe::Receiver::from_owned_fd(reader.into())?, passwords, output, kept));
        if let Some(mut input) = child.stdin.take() {
            // The file may not end with a newline. If the write fails, the server has exited, and its output says why.
            let _ = input.write_all(format!("\n{lines}").as_bytes()).await;
        }
        Ok(Self { child, last_lines })
    }

    pub(super) fn terminate(&self) {
        if let Some(pid) = self.child.id().and_then(|id| i32::try_from(id).ok()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
    }

    pub(super) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// The end of the output of a server that has exited, as a quotation.
    pub(super) async fn last_output(&mut self) -> String {
        // A process that writes a snapshot can outlive the server, and keep the pipe open.
        let _ = timeout(STEADY, self.last_lines.wait_for(|_| false)).await;
        quoted(&self.last_lines.borrow().iter().join(" "))
    }
}

/// A program that runs as the server's user, with the server's limits.
pub(super) fn command(program: &str, credentials: &Credentials) -> Result<Command> {
    let uid = Uid::from_raw(credentials.uid);
    let gid = Gid::from_raw(credentials.gid);
    let groups: Vec<Gid> = credentials.groups.iter().copied().map(Gid::from_raw).collect();
    let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let prepare = move || {
        umask(Mode::S_IRWXO);
        setrlimit(Resource::RLIMIT_NOFILE, OPEN_FILES.min(files_max), files_max)?;
        if uid != geteuid() {
            setgroups(&groups)?;
            setgid(gid)?;
            setuid(uid)?;
        }
        Ok(())
    };
    let mut command = Command::new(program);
    command.current_dir("/").kill_on_drop(true);
    // SAFETY: `prepare` only makes system calls, and allocates nothing.
    unsafe { command.pre_exec(prepare) };
    Ok(command)
}

async fn read_output(
    from: pipe::Receiver,
    passwords: Vec<String>,
    output: Output,
    kept: watch::Sender<VecDeque<String>>,
) {
    let mut lines = BufReader::new(from).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        let line = without_passwords(String::from_utf8_lossy(&line).trim_end(), &passwords);
        if line.is_empty() {
            continue;
        }
        if output == Output::Log {
            eprintln!("{line}");
        }
        kept.send_modify(|kept| {
            kept.push_back(line);
            kept.drain(..kept.len().saturating_sub(KEPT_LINES));
        });
    }
}

/// Redis quotes an invalid line in full. Any of its arguments may be a password, since the directive may be misspelt.
pub(super) fn without_passwords(line: &str, passwords: &[String]) -> String {
    let mut line = match line.strip_prefix(QUOTED_LINE) {
        Some(invalid) => match invalid.split_once([' ', '\t', '=', ':']) {
            Some((directive, _)) => format!("{QUOTED_LINE}{directive} {MASK}'"),
            None => format!("{QUOTED_LINE}{MASK}'"),
        },
        None if line.starts_with(QUOTED_RULE) => {
            format!("{QUOTED_RULE}:{}", line.rsplit_once("':").map_or("", |(_, cause)| cause))
        }
        None => line.to_owned(),
    };
    for password in passwords.iter().filter(|password| password.len() >= MASKED_PASSWORD_MIN) {
        line = line.replace(password, MASK);
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_names_a_bad_directive_but_no_password() {
        for (line, shown) in [
            (">>> 'requirepas sesame'", ">>> 'requirepas ***'"),
            (">>> 'requirepass=sesame'", ">>> 'requirepass ***'"),
            (">>> 'sesame'", ">>> '***'"),
            ("Error in user declaration 'sesame': Syntax error", "Error in user declaration: Syntax error"),
            ("argv[1]: 'known'", "argv[1]: '***'"),
            ("Ready to accept connections", "Ready to accept connections"),
        ] {
            assert_eq!(without_passwords(line, &["known".to_owned(), "e".to_owned()]), shown);
        }
    }
}
