//! Three nodes, and the cost of a call to n1.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use nix::unistd::Pid;
use pkgctl::lab::{Lab, LabSpec, Moment};
use test_support::ClusterBuilder;

use crate::nodes::{Agents, agent};

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// With the node's own files, they fill the default limit of 64 MiB.
const HISTORY_FILES: usize = 26;
const HISTORY_FILE_BYTES: usize = 2 << 20;

pub struct Cluster {
    pub lab: Lab,
    /// The agent and the keeper of each node.
    pub daemons: Vec<Pid>,
}

#[derive(Clone, Copy)]
pub struct Cost {
    pub cpu: Duration,
    pub wall: Duration,
}

impl Cluster {
    pub fn build(binary: &Path) -> Result<Self> {
        let lab = Lab::build(LabSpec::new(binary, &NODES).command(agent))?;
        // Three nodes share the cores, and a lost lease would distort the figures.
        Agents(&lab).form_cluster(&NODES[1..], &["--name", "commands", "--profile", "vm"])?;
        let mut daemons = Vec::new();
        for node in NODES {
            let processes = lab.processes(node)?;
            for role in ["agent", "keeper"] {
                let found = processes.iter().find(|it| it.is_ours() && it.argv.iter().any(|word| word == role));
                daemons.push(Pid::from_raw(found.with_context(|| format!("{node} has no {role}"))?.pid));
            }
        }
        Ok(Self { lab, daemons })
    }

    pub fn root(&self) -> &Path {
        &self.lab.place(NODES[0]).disk
    }

    pub fn package_directory(&self) -> PathBuf {
        self.lab.scratch().join("packages")
    }

    /// Runs a command whose words are separated by spaces, and returns all of its output. Findings are no failure.
    pub fn command(&self, line: &str) -> Result<String> {
        let mut command = Command::new(&self.lab.place(NODES[0]).binary);
        command.arg("--root").arg(self.root()).args(line.split(' ')).current_dir(self.lab.scratch());
        let output = command.env("EDITOR", "true").stdin(Stdio::null()).output()?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let reports_findings = ["doctor", "status --check", "plan"].iter().any(|it| line.starts_with(it));
        let is_finding = reports_findings && output.status.code() == Some(1);
        ensure!(output.status.success() || is_finding, "`{line:.60}` failed with {}: {text:.2000}", output.status);
        Ok(text)
    }

    /// Returns the body of any answer but a server error.
    pub fn request(&self, method: &str, path: &str, body: &str) -> Result<String> {
        let mut stream = UnixStream::connect(self.root().join("run/pkgctl/api.sock"))?;
        write!(stream, "{method} {path} HTTP/1.0\r\nHost: pkgctl\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        let response = String::from_utf8_lossy(&response);
        let (head, answer) = response.split_once("\r\n\r\n").context("the answer has no header")?;
        ensure!(head.split(' ').nth(1).is_some_and(|code| code < "500"), "{method} {path}: {response}");
        Ok(answer.to_owned())
    }

    pub fn cost(&self, call: impl FnOnce() -> Result<()>) -> Result<Cost> {
        let (before, began) = (self.cpu_time()?, Moment::now());
        call()?;
        Ok(Cost { wall: Moment::now().since(began), cpu: self.cpu_time()? - before })
    }

    /// Of the daemons, and of the commands that have ended.
    fn cpu_time(&self) -> Result<Duration> {
        let commands = getrusage(UsageWho::RUSAGE_CHILDREN)?;
        let mut time =
            Duration::from_micros((commands.user_time() + commands.system_time()).num_microseconds().try_into()?);
        for daemon in &self.daemons {
            time += Duration::from(nix::time::clock_getcpuclockid(*daemon)?.now()?);
        }
        Ok(time)
    }

    /// Puts files with copies of n1's events before its own.
    pub fn fill_history(&self) -> Result<()> {
        let directory = self.root().join("var/lib/pkgctl/history");
        let files = fs::read_dir(&directory)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
        let first = files.into_iter().min().context("there is no history")?;
        let events = fs::read_to_string(&first)?;
        fs::rename(first, directory.join(format!("{:020}.jsonl", HISTORY_FILES + 1)))?;
        let text = events.repeat((HISTORY_FILE_BYTES / events.len()).max(1));
        for number in 1..=HISTORY_FILES {
            fs::write(directory.join(format!("{number:020}.jsonl")), &text)?;
        }
        Ok(())
    }
}
