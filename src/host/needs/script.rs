//! Reads a script to find out whether it can run, which actions it has, and which timeouts it recommends.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::{CHECK_TIMEOUT, Problem, unmet};
use crate::blocking;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::host::command::{self, Keep};
use crate::package::Millis;

/// How long a script may take to print one of its timeouts.
const SCRIPT_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Read limits for a script and for its first line. The latter matches the kernel's.
const SCRIPT_MAX_BYTES: u64 = 1 << 20;
const FIRST_LINE_MAX_BYTES: u64 = 256;

/// The variables in which a legacy control script declares its timeouts, with the corresponding keys of a resource.
const TIMEOUT_VARIABLES: [(&str, &str); 3] =
    [("start_timeout", "start_timeout"), ("stop_timeout", "stop_timeout"), ("timeout", "check")];

/// Checks that the kernel can run an executable's `#!` line.
pub(super) fn check_shebang(path: &str) -> Result<(), Problem> {
    let text = read_prefix(path, FIRST_LINE_MAX_BYTES);
    // Unlike `lines`, `split` keeps a carriage return.
    let first_line = text.split('\n').next().unwrap_or_default();
    let Some(words) = first_line.strip_prefix("#!") else { return Ok(()) };
    if words.ends_with('\r') {
        let remedy = format!("run `sed -i 's/\\r$//' {path}` on that node");
        return unmet(format!("{path} has Windows line endings and cannot be run"), remedy);
    }
    if let Some(interpreter) = words.split_whitespace().next()
        && !Path::new(interpreter).exists()
    {
        return unmet(
            format!("{path} needs the interpreter {interpreter}, which does not exist"),
            "install the interpreter, or correct the script's first line",
        );
    }
    Ok(())
}

/// Checks that a script has a `status` action. Scripts for cluster managers that monitor processes themselves lack one.
/// A script that sources other files passes, because they may define it.
pub(super) fn check_status_action(path: &str) -> Result<(), Problem> {
    let text = read_prefix(path, SCRIPT_MAX_BYTES);
    let sources_files =
        text.lines().map(str::trim_start).any(|line| line.starts_with(". ") || line.starts_with("source "));
    if text.contains("start)") && !text.contains("status") && !sources_files {
        return unmet(
            format!("{path} has no `status` action, which pkgctl uses to check whether the service is running"),
            "add a `status)` case that exits with 0 if the service is running and 1 if it is stopped",
        );
    }
    Ok(())
}

/// Whether a script declares itself an LSB init script.
pub(crate) async fn has_lsb_header(script: &str) -> bool {
    let text = timeout(CHECK_TIMEOUT, script_text(script)).await.unwrap_or_default();
    text.lines().any(|line| line.trim() == "### BEGIN INIT INFO")
}

/// The timeouts that a legacy control script recommends, by key. A script is run only if it sets the variable and
/// handles `echo`, because others may treat any argument as `start`.
pub(super) async fn timeouts(script: &str) -> Vec<(&'static str, Millis)> {
    let text = script_text(script).await;
    if !text.contains("echo)") {
        return Vec::new();
    }
    let mut queries = Vec::new();
    for (variable, key) in TIMEOUT_VARIABLES {
        if text.lines().any(|line| sets_variable(line, variable)) {
            queries.push(async move { query_timeout(script, variable).await.map(|time| (key, time)) });
        }
    }
    join_all(queries).await.into_iter().flatten().collect()
}

/// Runs `SCRIPT echo VARIABLE`, which prints seconds.
async fn query_timeout(script: &str, variable: &str) -> Option<Millis> {
    let outcome = command::run(script, &["echo", variable], SCRIPT_QUERY_TIMEOUT, Keep::End).await;
    let CommandOutcome::Ran { code: 0, output } = outcome else { return None };
    Some(Millis::from_secs(output.trim().parse().ok()?))
}

/// Whether a line of shell code is `VARIABLE=…` or `export VARIABLE=…`.
fn sets_variable(line: &str, variable: &str) -> bool {
    let line = line.trim_start();
    let assignment = line.trim_prefix("export ").trim_start();
    assignment.strip_prefix(variable).is_some_and(|rest| rest.starts_with('='))
}

/// Reads a script on a thread, because its filesystem can hang.
async fn script_text(script: &str) -> String {
    let path = script.to_owned();
    blocking::run(script, move || read_prefix(&path, SCRIPT_MAX_BYTES)).await.unwrap_or_default()
}

/// The start of a file. An unreadable file yields an empty string and has its own finding.
fn read_prefix(path: &str, max_bytes: u64) -> String {
    let mut bytes = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(max_bytes).read_to_end(&mut bytes));
    String::from_utf8_lossy_owned(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_without_a_status_action_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("control").to_str().unwrap().to_owned();
        let found = |text: &str| {
            std::fs::write(&path, text).unwrap();
            check_status_action(&path).map_err(|(what, _)| what)
        };
        assert!(found("case $1 in\nstart) run ;;\nstop) halt ;;\nesac").unwrap_err().contains("has no `status`"));
        for text in ["case $1 in start) a ;; status) b ;; esac", ". /lib/lsb/init-functions\nstart) a ;;", "\u{7f}ELF"]
        {
            assert_eq!(found(text), Ok(()), "{text}");
        }
    }
}
