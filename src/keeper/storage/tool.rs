//! Runs system tools for a storage helper. They are killed when the helper dies.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use itertools::Itertools;
use nix::sys::prctl;
use nix::sys::signal::Signal;

/// The search path.
const DIRECTORIES: [&str; 2] = ["/sbin", "/usr/sbin"];
/// Maximum characters of a tool's output quoted in a message.
const OUTPUT_MAX_CHARS: usize = 300;

/// The result of running a tool.
#[derive(Debug)]
pub struct Ran {
    /// Its exit code; none after a signal.
    pub code: Option<i32>,
    /// Its standard output.
    pub output: String,
    /// Standard output and error as a single truncated line.
    pub summary: String,
    /// Standard error as a single truncated line.
    errors: String,
}

impl Ran {
    /// Describes the exit status, such as `exit code 5`.
    pub(crate) fn describe_exit(&self) -> String {
        self.code.map_or_else(|| "a signal".to_owned(), |code| format!("exit code {code}"))
    }

    /// Standard error, or the standard output if that is empty.
    pub(crate) fn error_text(&self) -> &str {
        if self.errors.is_empty() { &self.summary } else { &self.errors }
    }
}

/// Runs a tool to completion.
///
/// # Errors
/// The tool is missing or cannot be executed.
pub fn run(name: &str, arguments: &[&str]) -> Result<Ran, String> {
    let paths = DIRECTORIES.iter().map(|dir| PathBuf::from(dir).join(name));
    let Some(path) = paths.into_iter().find(|path| path.exists()) else {
        return Err(format!("{name} is not installed on this node; install it"));
    };
    let mut command = Command::new(path);
    command.args(arguments).stdin(Stdio::null()).env("LC_ALL", "C");
    // SAFETY: one system call, between fork and exec.
    unsafe { command.pre_exec(|| prctl::set_pdeathsig(Signal::SIGKILL).map_err(io::Error::from)) };
    let Output { status, stdout, stderr } = command.output().map_err(|e| format!("cannot run {name}: {e}"))?;
    let summary = in_a_line(&[&stdout[..], &stderr[..]].concat());
    let errors = in_a_line(&stderr);
    Ok(Ran { code: status.code(), output: String::from_utf8_lossy_owned(stdout), summary, errors })
}

fn in_a_line(text: &[u8]) -> String {
    let line = String::from_utf8_lossy(text).split_whitespace().join(" ");
    line.chars().take(OUTPUT_MAX_CHARS).collect()
}
