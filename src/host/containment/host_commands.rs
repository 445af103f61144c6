//! Finds hooks and `on_host` checks that would silently have no effect, so that `init` refuses them.

use std::fs::{self, File};
use std::io::Read;

use tokio::time::timeout;

use super::PROCFS_WITHIN;
use crate::blocking;
use crate::package::{CheckMethod, NodeProblem, Package, Resource};

const SCRIPT_MAX_BYTES: u64 = 64 << 10;

pub(super) async fn refusal(package: &Package, resource: &Resource) -> Option<NodeProblem> {
    let finding = |key: &str, what: String, remedy: &str| NodeProblem {
        resource: resource.name.clone(),
        key: key.to_owned(),
        what,
        remedy: remedy.to_owned(),
        wrong: true,
        prevents_start: false,
    };
    let mut nodes = resource.hooks().into_iter().flatten().filter_map(|hook| hook.node.as_ref());
    if let Some(node) = nodes.find(|node| !package.constraints.all_nodes && !package.nodes.contains(node)) {
        let what = format!("a hook is for {node}, which is not in 'nodes'");
        return Some(finding("hooks", what, "correct the name, or remove the hook"));
    }
    let CheckMethod::HostCommand(command) = &resource.check.as_ref()?.question else { return None };
    let line = command.join(" ");
    let search = blocking::run(format!("check script {}", package.name), move || {
        stops_keepalived(&line) || words(&line).filter_map(read_script).any(|script| stops_keepalived(&script))
    });
    timeout(PROCFS_WITHIN, search).await.ok()?.ok()?.then(|| {
        let what = "the check's script stops keepalived to cause a failover, but pkgctl acts only on its exit code";
        finding("check", what.to_owned(), "add `exit 1` directly after that command, on every node")
    })
}

fn read_script(path: &str) -> Option<String> {
    fs::metadata(path).ok().filter(|file| path.starts_with('/') && file.is_file())?;
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(SCRIPT_MAX_BYTES).read_to_end(&mut bytes).ok()?;
    (!bytes.contains(&0)).then(|| String::from_utf8_lossy_owned(bytes))
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| c.is_whitespace() || "()`'\";".contains(c)).filter(|word| !word.is_empty())
}

/// Whether a shell script stops keepalived without then exiting with an error.
fn stops_keepalived(script: &str) -> bool {
    let mut has_stopped = false;
    for command in commands(script) {
        if has_no_effect(&command) {
            continue;
        }
        let fails = matches!(command[..], ["exit", code, ..] if code != "0");
        if has_stopped && !fails {
            return true;
        }
        has_stopped = is_stop(&command);
    }
    has_stopped
}

/// The words of each command, without comments and without the directories of paths.
fn commands(script: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = script.lines().filter_map(|line| line.split('#').next());
    let commands = lines.flat_map(|line| line.split([';', '&'])).flat_map(|list| list.split("||"));
    commands.map(|command| words(command).filter_map(|word| word.rsplit('/').next()).collect())
}

/// Whether a command may stand between the stop and the `exit`.
fn has_no_effect(command: &[&str]) -> bool {
    match command {
        [] | ["echo" | "logger", ..] => true,
        // What remains of the redirections `2>&1` and `&>/dev/null`.
        ["1"] | [.., "null"] => !is_stop(command),
        _ => false,
    }
}

fn is_stop(words: &[&str]) -> bool {
    let has = |any: &[&str]| words.iter().any(|word| any.contains(word));
    has(&["keepalived", "keepalived.service", "keepalived.pid"])
        && has(&["stop", "kill", "killall", "pkill"])
        && !has(&["echo", "logger"])
}

#[cfg(test)]
mod tests {
    use super::stops_keepalived;

    #[test]
    fn a_script_that_stops_keepalived_must_also_fail() {
        for stop in
            ["systemctl stop keepalived", "/etc/init.d/keepalived stop >/dev/null 2>&1", "kill $(pidof keepalived)"]
        {
            assert!(stops_keepalived(&format!("if ! pidof nginx; then\n {stop}\nfi\nexit 1")), "{stop}");
            assert!(!stops_keepalived(&format!("if ! pidof nginx; then\n {stop}\n exit 1\nfi")), "{stop}");
            assert!(!stops_keepalived(&format!("# {stop}\necho '{stop}'")), "{stop}");
        }
    }
}
