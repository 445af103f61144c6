//! Load generation: defines and runs many packages, each with an address and a program. Reports how many are up, which
//! were restarted, and the CPU time that pkgctl used.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;

use super::{Lab, NodeProcess, spec};
use crate::api::route::{Route, Target};
use crate::api::types::Status;
use crate::engine::model::state::ResourceState;
use crate::engine::{SessionId, Token};
use crate::package::{PackageName, parse};

/// Number of concurrent requests.
const CLIENTS: usize = 16;
/// Saturated cores can cause an election, which leaves the outcome of a request unknown. All requests here are idempotent.
const ATTEMPTS: usize = 3;
/// Timeout of an API request.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// Addresses used per /24, avoiding .0 and .255.
const HOSTS: usize = 250;

/// Many packages on a lab cluster. Each may run on every node; the preferred node rotates.
pub struct Crowd<'l> {
    lab: &'l Lab,
    nodes: Vec<String>,
    /// The number of packages.
    pub size: usize,
}

/// A snapshot of the running packages and their owners, as one node reports them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roll {
    /// Packages whose resources are all up: owner, token, and each resource's detail, which identifies a program's
    /// process.
    pub up: BTreeMap<PackageName, (String, Token, Vec<String>)>,
    /// The nodes' sessions.
    pub sessions: BTreeMap<String, Option<SessionId>>,
}

impl Roll {
    /// The number of packages that are up on `nodes`.
    pub fn up_on(&self, nodes: &[&str]) -> usize {
        self.up.values().filter(|(owner, ..)| nodes.contains(&owner.as_str())).count()
    }

    /// The number of packages that are up under a newer token than in `before`. The token matters because a failed
    /// owner's packages are reported as up until its session expires.
    pub fn up_anew(&self, before: &Roll) -> usize {
        let is_new = |(name, (_, token, _)): &(&PackageName, &(String, Token, Vec<String>))| {
            before.up.get(*name).is_none_or(|(_, old, _)| old < token)
        };
        self.up.iter().filter(is_new).count()
    }

    /// The packages that ran on `nodes` in `before` and have since stopped, restarted or changed ownership.
    pub fn disturbed(&self, before: &Roll, nodes: &[&str]) -> Vec<PackageName> {
        let stayed = |name: &PackageName, was: &(String, Token, Vec<String>)| self.up.get(name) == Some(was);
        let there = before.up.iter().filter(|(_, (owner, ..))| nodes.contains(&owner.as_str()));
        there.filter(|(name, was)| !stayed(name, was)).map(|(name, _)| name.clone()).collect()
    }
}

impl<'l> Crowd<'l> {
    /// Describes `size` packages without defining them yet.
    pub fn new(lab: &'l Lab, nodes: &[&str], size: usize) -> Self {
        Self { lab, nodes: nodes.iter().map(|node| (*node).to_owned()).collect(), size }
    }

    fn name(number: usize) -> String {
        format!("p{number}")
    }

    fn text(&self, number: usize) -> String {
        let mut nodes = self.nodes.clone();
        nodes.rotate_left(number % self.nodes.len());
        let [a, b, ..] = spec::node_address(0).octets();
        let part = u8::try_from(1 + number / HOSTS).unwrap_or(u8::MAX);
        let address = Ipv4Addr::new(a, b, part, u8::try_from(1 + number % HOSTS).unwrap_or(u8::MAX));
        format!(
            "name = \"{}\"\nnodes = {nodes:?}\n[[resource]]\nkind = \"ip\"\naddress = \"{address}/24\"\ndevice = \
             \"eth0\"\n[[resource]]\nkind = \"program\"\ncommand = [\"/bin/sleep\", \"infinity\"]\n",
            Self::name(number)
        )
    }

    /// Defines every package through that node.
    ///
    /// # Errors
    /// The node's response to the first rejected request.
    pub fn define(&self, node: &str) -> Result<()> {
        self.each(|number| {
            let definition = parse("crowd", &self.text(number)).map_err(|e| Error::other(e.to_string()))?;
            let Target { method, path } = Route::DefinePackage.of(&Self::name(number));
            self.request(node, method.as_str(), &path, &json!({ "definition": definition }).to_string()).map(drop)
        })
    }

    /// Runs every package through that node, all at once.
    ///
    /// # Errors
    /// As for [`Crowd::define`].
    pub fn run(&self, node: &str) -> Result<()> {
        self.each(|number| {
            let Target { method, path } = Route::RunPackage.of(&Self::name(number));
            self.request(node, method.as_str(), &path, "{}").map(drop)
        })
    }

    fn each(&self, act: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
        let next = AtomicUsize::new(0);
        let failed = Mutex::new(None);
        std::thread::scope(|scope| {
            for _ in 0..CLIENTS {
                scope.spawn(|| {
                    loop {
                        let number = next.fetch_add(1, Ordering::Relaxed);
                        if number >= self.size {
                            return;
                        }
                        if let Err(why) = act(number) {
                            next.store(self.size, Ordering::Relaxed);
                            failed.lock().unwrap_or_else(std::sync::PoisonError::into_inner).get_or_insert(why);
                        }
                    }
                });
            }
        });
        failed.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner).map_or(Ok(()), Err)
    }

    /// Queries `node` for the running packages; `None` if it does not respond or has no leader.
    pub fn roll(&self, node: &str) -> Option<Roll> {
        let status: Status =
            serde_json::from_slice(self.request(node, "GET", Route::Status.pattern(), "").ok()?.as_bytes()).ok()?;
        if status.stale {
            return None;
        }
        let sessions = status.cluster?.nodes.into_iter().map(|node| (node.name.to_string(), node.session)).collect();
        let up = status.packages.into_iter().filter_map(|package| {
            let all_up = package.resources.iter().all(|resource| resource.state == ResourceState::Up);
            if !all_up {
                return None;
            }
            let details = package.resources.iter().map(|resource| resource.detail.clone()).collect();
            let owner = package.owner?.to_string();
            Some((package.name, (owner, package.token?, details)))
        });
        Some(Roll { up: up.collect(), sessions })
    }

    fn request(&self, node: &str, method: &str, path: &str, body: &str) -> Result<String> {
        for _ in 1..ATTEMPTS {
            match self.request_once(node, method, path, body) {
                Err(error) if error.kind() == ErrorKind::TimedOut => {}
                result => return result,
            }
        }
        self.request_once(node, method, path, body)
    }

    fn request_once(&self, node: &str, method: &str, path: &str, body: &str) -> Result<String> {
        let mut stream = UnixStream::connect(self.lab.place(node).disk.join("run/pkgctl/api.sock"))?;
        stream.set_read_timeout(Some(ANSWER_WITHIN))?;
        let length = body.len();
        write!(
            stream,
            "{method} {path} HTTP/1.0\r\nHost: pkgctl\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
        )?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, answer) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
        let kind = match head.split(' ').nth(1) {
            Some("200") => return Ok(answer.to_owned()),
            Some("504") => ErrorKind::TimedOut,
            _ => ErrorKind::Other,
        };
        Err(Error::new(kind, format!("{method} {path} on {node}: {response}")))
    }

    /// Processor time that the node's own processes have used so far: agent, keeper and leashes, not the programs.
    ///
    /// # Errors
    /// The node is off.
    pub fn processor_time(&self, node: &str) -> std::result::Result<BTreeMap<String, Duration>, super::LabError> {
        let mut times: BTreeMap<String, Duration> = BTreeMap::new();
        for process in self.lab.processes(node)?.into_iter().filter(NodeProcess::is_ours) {
            let role =
                ["agent", "keeper", "leash"].into_iter().find(|role| process.argv.iter().any(|word| word == role));
            *times.entry(role.unwrap_or("other").to_owned()).or_default() += run_time(process.pid);
        }
        Ok(times)
    }

    /// The nodes' names.
    pub fn nodes(&self) -> BTreeSet<&str> {
        self.nodes.iter().map(String::as_str).collect()
    }
}

/// The CPU time of a process, including its threads that have exited.
fn run_time(pid: i32) -> Duration {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid));
    clock.and_then(nix::time::ClockId::now).map_or_default(Duration::from)
}
