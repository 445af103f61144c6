//! Starts the keeper and agent. On failure it quotes the journal, because `systemctl` rarely gives the cause.

use std::io;
use std::process::{Command, Output};

use crate::cli::exit::Failed;
use crate::engine::WallMillis;
use crate::host::clock::wall_now;

const UNITS: [&str; 2] = ["pkgctl-keeper.service", "pkgctl-agent.service"];
/// How many journal lines to quote.
const LINES: &str = "--lines=5";

/// Enables and starts the services.
pub(super) fn start() -> Result<(), Failed> {
    let [keeper, agent] = UNITS;
    systemctl(&[&["daemon-reload"], &["enable", "--quiet", keeper, agent]])?;
    let begun = wall_now();
    systemctl(&[&["start", keeper, agent]]).map_err(|failed| match recent_journal(begun) {
        Some(words) => failed.and(&words),
        None => failed,
    })
}

/// Runs `systemctl` with each argument list, stopping at the first failure.
pub(super) fn systemctl(each: &[&[&str]]) -> Result<(), Failed> {
    for words in each {
        if let Some(why) = failure_reason(Command::new("systemctl").args(*words).output()) {
            let what = format!(
                "`systemctl {}` failed: {why}. The steps above were completed; see `journalctl -u pkgctl-agent` for \
                 details",
                words.join(" ")
            );
            return Err(Failed::outcome(what));
        }
    }
    Ok(())
}

/// Why a command failed: its standard error, or else its exit status.
fn failure_reason(ended: io::Result<Output>) -> Option<String> {
    match ended {
        Ok(ended) if ended.status.success() => None,
        Ok(ended) => Some(match String::from_utf8_lossy(&ended.stderr).trim() {
            "" => ended.status.to_string(),
            said => said.to_owned(),
        }),
        Err(e) => Some(e.to_string()),
    }
}

/// The journal messages since the given time of the first service that is not running.
fn recent_journal(since: WallMillis) -> Option<String> {
    let runs = |unit: &str| Command::new("systemctl").args(["is-active", "--quiet", unit]).status();
    let written = |unit: &&str| {
        let of = format!("_SYSTEMD_UNIT={unit}");
        let since = format!("--since=@{}", since.0 / 1000);
        let words = ["--quiet", "--no-pager", "--output=cat", LINES, &since, &of];
        let said = Command::new("journalctl").args(words).output().ok()?;
        format_journal(unit, &String::from_utf8_lossy(&said.stdout))
    };
    UNITS.iter().filter(|unit| !runs(unit).is_ok_and(|ended| ended.success())).find_map(written)
}

/// Formats journal lines without duplicates, since a restarting service repeats its messages.
fn format_journal(unit: &str, said: &str) -> Option<String> {
    let mut lines: Vec<&str> = Vec::new();
    for line in said.lines().filter(|line| !line.trim().is_empty()) {
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    (!lines.is_empty()).then(|| format!("{unit} logged:\n  {}", lines.join("\n  ")))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn a_failure_has_a_reason_also_where_systemctl_gives_none() {
        let ended = |code: i32, said: &str| {
            let status = ExitStatus::from_raw(code << 8);
            failure_reason(Ok(Output { status, stdout: Vec::new(), stderr: said.as_bytes().to_vec() }))
        };
        assert_eq!(ended(0, "Created symlink"), None);
        assert_eq!(ended(1, "Job failed.\n").as_deref(), Some("Job failed."));
        assert_eq!(ended(1, "\n").as_deref(), Some("exit status: 1"));
        let said = "its mode is 0755\nits mode is 0755\n\n";
        assert_eq!(format_journal("a.service", said).as_deref(), Some("a.service logged:\n  its mode is 0755"));
        assert_eq!(format_journal("a.service", "\n"), None);
    }
}
