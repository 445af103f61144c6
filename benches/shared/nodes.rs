//! Runs commands and pkgctl on the nodes of a lab.

#![allow(dead_code, reason = "each benchmark uses a part")]

use std::time::Duration;

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode, wait_until};
use test_support::{ClusterBuilder, paced};

const PATIENCE: Duration = Duration::from_secs(60);
/// Conditions start programs, so faster polling would disturb what is measured.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Runs a command on a node and returns its standard output.
pub fn run(lab: &Lab, node: &str, words: &[&str]) -> Result<String> {
    let output = lab.run_in(node, words, PATIENCE)?;
    ensure!(output.success(), "`{}` failed on {node}: {}{}", words.join(" "), output.stdout, output.stderr);
    Ok(output.stdout)
}

/// Repeats `attempt` until it succeeds. After the timeout, a last attempt provides the error.
pub fn retry<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    wait_until(PATIENCE, paced(POLL_EVERY, || attempt().ok())).map_or_else(&attempt, Ok)
}

pub fn write_file(lab: &Lab, node: &str, path: &str, text: &str) -> Result<()> {
    run(lab, node, &["sh", "-c", r#"umask 022 && printf %s "$1" >"$0""#, path, text]).map(drop)
}

/// The agents of a lab, in which n1 founds the cluster.
pub struct Agents<'a>(pub &'a Lab);

impl ClusterBuilder for Agents<'_> {
    type Error = anyhow::Error;

    fn founder(&self) -> &str {
        "n1"
    }

    fn run_pkgctl(&self, node: &str, words: &[&str]) -> Result<String> {
        pkgctl(self.0, node, words)
    }

    fn wait_for_agent(&self, node: &str) -> Result<()> {
        retry(|| pkgctl(self.0, node, &["status"])).map(drop)
    }
}

fn command_line(place: &LabNode, words: &[&str]) -> Vec<String> {
    let prefix = [place.binary.display().to_string(), "--root".to_owned(), place.disk.display().to_string()];
    prefix.into_iter().chain(words.iter().map(ToString::to_string)).collect()
}

pub fn pkgctl(lab: &Lab, node: &str, words: &[&str]) -> Result<String> {
    run(lab, node, &command_line(lab.place(node), words).iter().map(String::as_str).collect::<Vec<_>>())
}

/// The command of a node that runs pkgctl.
pub fn agent(place: &LabNode) -> Vec<String> {
    command_line(place, &["agent", "--name", &place.name, "--listen", &format!("{}:7420", place.address)])
}
