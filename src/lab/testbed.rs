//! `pkgctl lab-bed`: the single-threaded process that owns a lab's namespaces and executes its requests.
//!
//! Its standard input is the control socket. When the controlling process exits for any reason, the socket closes, and
//! the testbed powers all nodes off, removes the scratch directories and exits. If the testbed itself is killed,
//! PDEATHSIG ends every node's init, which releases the namespaces.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufReader, Result};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;

use nix::mount::{MsFlags, mount};
use nix::sys::prctl;
use nix::unistd::setsid;

use super::cut::LinkFaults;
use super::moment::Moment;
use super::node::Running;
use super::order::{Cable, Order, TestbedNode, TestbedResponse, TestbedSpec, receive, send};
use super::{bridge, lock, node, process, userns};
use crate::host::sched;

/// Serves one lab until the control socket closes.
pub fn main(_args: &[String]) -> ExitCode {
    match serve() {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("lab-bed: {e}; it is started by pkgctl itself, with a socket as its standard input");
            ExitCode::FAILURE
        }
    }
}

fn serve() -> Result<()> {
    // Ctrl-C must reach only the controlling process, so that the testbed can clean up when the socket closes.
    let _ = setsid();
    let socket = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned()?);
    let mut orders = BufReader::new(socket.try_clone()?);
    let Some(spec) = receive::<TestbedSpec>(&mut orders)? else { return Ok(()) };
    let scratch = spec.scratch.clone();
    let served = lab(spec, &socket, &mut orders);
    for dir in scratch {
        // `Lab` also removes them, so they may already be gone.
        let _ = fs::remove_dir_all(dir);
    }
    served
}

fn lab(spec: TestbedSpec, socket: &UnixStream, orders: &mut BufReader<UnixStream>) -> Result<()> {
    let _lock = match lock::acquire(spec.is_alone, |holder| {
        send(socket, &TestbedResponse::Waiting { holder: holder.to_owned() })
    }) {
        Ok(lock) => lock,
        Err(e) => {
            let reason = format!("cannot acquire the lab lock ({e}); nothing was changed");
            return send(socket, &TestbedResponse::NotPermitted { reason });
        }
    };
    let privileged = match prepare(&spec) {
        Ok(privileged) => privileged,
        Err(reason) => return send(socket, &TestbedResponse::NotPermitted { reason }),
    };
    send(socket, &TestbedResponse::Ready { privileged, realtime: realtime() })?;
    let mut testbed = Testbed::new(spec);
    let served = testbed.serve(socket, orders);
    testbed.power_everything_off();
    served
}

/// Creates the namespaces and the bridge. Returns whether that needed no user namespace.
fn prepare(spec: &TestbedSpec) -> std::result::Result<bool, String> {
    if spec.is_loopback {
        // Adopts the processes of a node whose init is killed.
        prctl::set_child_subreaper(true).map_err(|e| format!("cannot become a subreaper ({e})"))?;
        return Ok(false);
    }
    let privileged = userns::isolate()?;
    for (dir, bytes) in &spec.small {
        mount_size_limited(dir, *bytes)
            .map_err(|e| format!("cannot mount a size-limited filesystem at {} ({e})", dir.display()))?;
    }
    bridge::build().map_err(|e| {
        format!(
            "cannot create a bridge with nftables in a private namespace ({e}); root needs CAP_NET_ADMIN, and the \
             kernel the modules bridge and nf_tables"
        )
    })?;
    Ok(privileged)
}

/// Mounts a size-limited tmpfs, which all nodes inherit and which survives power-off.
fn mount_size_limited(dir: &Path, bytes: u64) -> Result<()> {
    fs::create_dir_all(dir)?;
    // The agent refuses a directory that other users can read.
    let options = format!("size={bytes},mode=700");
    Ok(mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some(options.as_str()))?)
}

/// Tests whether real-time scheduling is permitted by briefly requesting it.
fn realtime() -> bool {
    sched::prefer_fifo(1).is_fifo() && sched::ordinary().is_ok()
}

struct Testbed {
    nodes: BTreeMap<String, TestbedNode>,
    running: BTreeMap<String, Running>,
    link_faults: BTreeMap<String, LinkFaults>,
    is_loopback: bool,
}

impl Testbed {
    fn new(spec: TestbedSpec) -> Self {
        let nodes = spec.nodes.into_iter().map(|node| (node.name.clone(), node)).collect();
        Self { nodes, running: BTreeMap::new(), link_faults: BTreeMap::new(), is_loopback: spec.is_loopback }
    }

    fn serve(&mut self, socket: &UnixStream, orders: &mut BufReader<UnixStream>) -> Result<()> {
        while let Some(order) = receive::<Order>(&mut *orders)? {
            let answer = self.execute(order).unwrap_or_else(|reason| TestbedResponse::Failed { reason });
            send(socket, &answer)?;
        }
        Ok(())
    }

    fn execute(&mut self, order: Order) -> std::result::Result<TestbedResponse, String> {
        match order {
            Order::PowerOn { node, command } => self.power_on(&node, command),
            Order::PowerOff { node } => self.power_off(&node),
            Order::Cable { .. } if self.is_loopback => Err("a loopback lab has no network links".to_owned()),
            Order::Cable { node, cable } => self.set_link_faults(&node, &cable),
        }
    }

    fn node(&self, name: &str) -> std::result::Result<TestbedNode, String> {
        self.nodes.get(name).cloned().ok_or_else(|| format!("the lab has no node {name}"))
    }

    fn power_on(&mut self, name: &str, command: Vec<String>) -> std::result::Result<TestbedResponse, String> {
        let node = self.node(name)?;
        if self.running.contains_key(name) {
            return Err(format!("{name} is already on"));
        }
        let at = Moment::now();
        let running =
            node::power_on(&node, command, self.is_loopback).map_err(|e| format!("cannot power on {name}: {e}"))?;
        let pid = Some(running.pid());
        self.running.insert(name.to_owned(), running);
        Ok(TestbedResponse::Done { at, pid })
    }

    /// Also clears the node's link faults, because the next power-on creates a new link.
    fn power_off(&mut self, name: &str) -> std::result::Result<TestbedResponse, String> {
        let node = self.node(name)?;
        let running = self.running.remove(name).ok_or_else(|| format!("{name} is already off"))?;
        let at = Moment::now();
        let off = node::power_off(&node, running, &self.link_faults.remove(name).unwrap_or_default());
        off.map_err(|e| format!("cannot power off {name}: {e}"))?;
        Ok(TestbedResponse::Done { at, pid: None })
    }

    fn set_link_faults(&mut self, name: &str, cable: &Cable) -> std::result::Result<TestbedResponse, String> {
        let node = self.node(name)?;
        if !self.running.contains_key(name) {
            return Err(format!("{name} is off, so it has no network link"));
        }
        let at = Moment::now();
        let apart = cable.apart_from.iter().map(|other| self.node(other).map(|other| other.wiring.mac));
        let faults = LinkFaults {
            cut: cable.cut,
            loss_percent: cable.loss_percent,
            apart_from: apart.collect::<std::result::Result<_, _>>()?,
        };
        let from = self.link_faults.get(name).cloned().unwrap_or_default();
        bridge::change(&node.wiring, &from, &faults)
            .map_err(|e| format!("cannot change the network link of {name}: {e}"))?;
        self.link_faults.insert(name.to_owned(), faults);
        Ok(TestbedResponse::Done { at, pid: None })
    }

    fn power_everything_off(&mut self) {
        for name in self.running.keys().cloned().collect::<Vec<_>>() {
            if let Err(reason) = self.power_off(&name) {
                eprintln!("lab-bed: {reason}; the node stops when this process exits");
            }
        }
        if self.is_loopback {
            process::kill_descendants();
        }
    }
}
