//! The control protocol between `Lab` and its testbed process: JSON lines over a socket.

use std::collections::BTreeSet;
use std::io::{BufRead, Error, ErrorKind, Result, Write};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::moment::Moment;
use super::spec::Wiring;

/// Which traffic a cut stops, as the node that is cut off sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// All traffic.
    Both,
    /// Only incoming traffic.
    In,
    /// Only outgoing traffic.
    Out,
}

/// The faults on a node's link. The default is a healthy link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cable {
    /// The direction in which all traffic is dropped.
    pub cut: Option<Direction>,
    /// Random packet loss in each direction, in percent.
    pub loss_percent: u8,
    /// Nodes from which this node is partitioned, in both directions.
    pub apart_from: BTreeSet<String>,
}

/// The first message to the testbed, which describes the lab.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TestbedSpec {
    pub nodes: Vec<TestbedNode>,
    /// Directories that the testbed removes when it exits.
    pub scratch: Vec<PathBuf>,
    /// Directories on which to mount a size-limited filesystem, with the limit in bytes.
    pub small: Vec<(PathBuf, u64)>,
    /// Whether the lab takes the machine-wide lock exclusively.
    pub is_alone: bool,
    /// Whether the nodes run without namespaces.
    pub is_loopback: bool,
}

/// The testbed's description of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct TestbedNode {
    pub name: String,
    pub wiring: Wiring,
    pub console: PathBuf,
}

/// A request to the testbed, which sends exactly one response.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    PowerOn {
        node: String,
        command: Vec<String>,
    },
    PowerOff {
        node: String,
    },
    /// Replaces the faults on the node's link.
    Cable {
        node: String,
        cable: Cable,
    },
}

/// A message from the testbed. `Waiting`, `Ready` and `NotPermitted` respond to the [`TestbedSpec`], the others to an
/// [`Order`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TestbedResponse {
    /// Another lab is on this machine; this one waits for it. `Ready` follows.
    Waiting {
        holder: String,
    },
    /// The lab is set up. `privileged`: no user namespace is used. `realtime`: SCHED_FIFO is permitted.
    Ready {
        privileged: bool,
        realtime: bool,
    },
    /// A lab cannot be created on this machine.
    NotPermitted {
        reason: String,
    },
    /// Success. `at` is the time just before the first effect, and `pid` is the host PID of the node's init.
    Done {
        at: Moment,
        pid: Option<i32>,
    },
    Failed {
        reason: String,
    },
}

/// Writes one line.
pub(super) fn send<T: Serialize>(mut to: impl Write, message: &T) -> Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line)
}

/// Reads one line; `None` if the peer has closed the socket.
pub(super) fn receive<T: DeserializeOwned>(mut from: impl BufRead) -> Result<Option<T>> {
    let mut line = String::new();
    if from.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    serde_json::from_str(&line).map(Some).map_err(|e| Error::new(ErrorKind::InvalidData, e))
}
