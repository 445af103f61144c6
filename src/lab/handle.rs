//! [`Lab`], the handle through which tests and the demo control a lab. A separate testbed process executes its
//! requests.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{BufReader, Error, ErrorKind};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::unistd::Pid;
use tempfile::TempDir;
use thiserror::Error;

use super::moment::Moment;
use super::order::{Cable, Direction, Order, TestbedNode, TestbedResponse, TestbedSpec, receive, send};
use super::spec::{self, CLIENT, LabNode, LabSpec, MAX_NODES};
use super::userns::Restrictions;
use super::{beats, process};
use crate::host::process::Process;
use crate::host::process::die_with_parent;

/// How long to wait for another lab on this machine to finish.
const LOCK_LIMIT: Duration = Duration::from_secs(1800);
/// How long the testbed may take to handle a request or to exit.
const TESTBED_LIMIT: Duration = Duration::from_secs(60);

/// A failed lab operation.
#[derive(Debug, Error)]
pub enum LabError {
    /// This user cannot create a lab on this machine. A test should skip instead of failing.
    #[error("cannot create a lab (test cluster) on this machine: {reason}")]
    NotPermitted { reason: String },
    #[error(
        "another lab (demo or test cluster) has been running on this machine for half an hour ({holder}); stop it, \
         then try again"
    )]
    Busy { holder: String },
    #[error("the lab has no running node {node}; power it on first")]
    NotRunning { node: String },
    #[error("{reason}; the lab is still running")]
    Refused { reason: String },
    #[error("on {node}, {what} timed out after {limit:?} and was killed; it printed: {printed}")]
    TimedOut { node: String, what: String, limit: Duration, printed: String },
    #[error("the lab cannot {what}: {source}")]
    Io { what: &'static str, source: Error },
}

fn io(what: &'static str) -> impl FnOnce(Error) -> LabError {
    move |source| LabError::Io { what, source }
}

/// Builds the command that a node runs.
type CommandOf = Box<dyn Fn(&LabNode) -> Vec<String> + Send + Sync>;

/// A cluster of nodes and a client in namespaces on this machine. Dropping it stops and removes everything.
///
/// All methods are thread-safe. Requests to the testbed are serialized.
pub struct Lab {
    testbed: Mutex<Testbed>,
    places: BTreeMap<String, LabNode>,
    command: CommandOf,
    inits: Mutex<BTreeMap<String, i32>>,
    privileged: bool,
    realtime: bool,
    is_loopback: bool,
    // Declared after `testbed`, so the directories are removed after it has exited.
    scratch: TempDir,
    shared: TempDir,
}

struct Testbed {
    process: Child,
    orders: Option<BufReader<UnixStream>>,
    /// The nodes outlive a killed testbed briefly, and can create files until they have exited.
    inits: Vec<Process>,
}

impl Lab {
    /// Builds a lab and, by default, powers its nodes on. Waits for any conflicting lab on this machine, and reports
    /// the wait on standard error.
    pub fn build(spec: LabSpec) -> Result<Self, LabError> {
        assert!(spec.nodes.len() <= MAX_NODES, "a lab has at most {MAX_NODES} nodes");
        let scratch = directory(&scratch_parent())?;
        let shared = directory(Path::new("/dev/shm")).or_else(|_| directory(scratch.path()))?;
        let beats = shared.path().join("beats");
        beats::create(&beats).map_err(io("create its heartbeat map"))?;
        let places = places(&spec, scratch.path(), &beats)?;
        let testbed_spec = testbed_spec(&spec, &places, vec![scratch.path().into(), shared.path().into()]);
        let mut testbed = Testbed::start(&spec.binary, &testbed_spec)?;
        let (privileged, realtime) = testbed.ready()?;
        let lab = Self {
            testbed: Mutex::new(testbed),
            places,
            command: spec.command,
            inits: Mutex::default(),
            privileged,
            realtime,
            is_loopback: spec.loopback.is_some(),
            scratch,
            shared,
        };
        // Some containers permit namespaces, but not a new /proc or a veth pair.
        lab.power_on(CLIENT).map_err(|error| match error {
            LabError::Refused { reason } => {
                LabError::NotPermitted { reason: format!("{reason}; {}", Restrictions::read().remedy()) }
            }
            other => other,
        })?;
        if spec.powered {
            for node in &spec.nodes {
                lab.power_on(node)?;
            }
        }
        Ok(lab)
    }

    /// Whether root built the lab without a user namespace.
    pub fn privileged(&self) -> bool {
        self.privileged
    }

    /// Whether processes of the lab may have SCHED_FIFO; without it leases are best-effort and the fast profile refused.
    pub fn realtime(&self) -> bool {
        self.realtime
    }

    /// The address and paths of a node or the client. Panics on an unknown name.
    pub fn place(&self, node: &str) -> &LabNode {
        self.places.get(node).unwrap_or_else(|| panic!("the lab was built without a node {node}"))
    }

    /// The address of a node's interface.
    pub fn address(&self, node: &str) -> Ipv4Addr {
        self.place(node).address
    }

    /// Directory of the lab, removed with it.
    pub fn scratch(&self) -> &Path {
        self.scratch.path()
    }

    /// Everything the node's init and command have printed so far.
    pub fn console(&self, node: &str) -> String {
        fs::read(&self.place(node).console).map_or_default(String::from_utf8_lossy_owned)
    }

    /// All incarnations of demo programs so far, with their heartbeats.
    pub fn lives(&self) -> Result<Vec<beats::Life>, LabError> {
        beats::read_lives(&self.place(CLIENT).beats).map_err(io("read the heartbeat map"))
    }

    /// Boots the node in new namespaces, with its existing disk directory, and starts its command.
    pub fn power_on(&self, node: &str) -> Result<Moment, LabError> {
        let command = if node == CLIENT { Vec::new() } else { (self.command)(self.place(node)) };
        let (at, pid) = self.order(&Order::PowerOn { node: node.to_owned(), command })?;
        if let Some(pid) = pid {
            self.inits().insert(node.to_owned(), pid);
        }
        Ok(at)
    }

    /// Simulates a power failure and waits until the node's processes are gone. The disk directory is kept, except for
    /// the volatile `run`. Returns the time just before the first effect.
    pub fn power_off(&self, node: &str) -> Result<Moment, LabError> {
        let (at, _) = self.order(&Order::PowerOff { node: node.to_owned() })?;
        self.inits().remove(node);
        match std::fs::remove_dir_all(self.place(node).disk.join("run")) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(io("clear a node's runtime directory")(e)),
            Ok(()) | Err(_) => Ok(at),
        }
    }

    /// Cuts the node's link on the bridge side, so that its carrier stays up. Replaces earlier link faults.
    pub fn cut(&self, node: &str, direction: Direction) -> Result<Moment, LabError> {
        self.cable(node, Cable { cut: Some(direction), ..Cable::default() })
    }

    /// Clears all faults on the node's link.
    pub fn heal(&self, node: &str) -> Result<Moment, LabError> {
        self.cable(node, Cable::default())
    }

    /// Replaces the faults on the node's link. The node's carrier stays up.
    pub fn cable(&self, node: &str, cable: Cable) -> Result<Moment, LabError> {
        self.order(&Order::Cable { node: node.to_owned(), cable }).map(|(at, _)| at)
    }

    /// Creates a separate heartbeat map, for programs that must be evaluated separately.
    pub fn beats_for(&self, name: &str) -> Result<PathBuf, LabError> {
        let path = self.shared.path().join(format!("beats-{name}"));
        beats::create(&path).map_err(io("create a heartbeat map"))?;
        Ok(path)
    }

    /// The host PID of the node's init, for `pkgctl lab-enter`.
    pub fn init_pid(&self, node: &str) -> Result<i32, LabError> {
        let inits = self.inits();
        inits.get(node).copied().ok_or_else(|| LabError::NotRunning { node: node.to_owned() })
    }

    /// The node's processes, oldest first, without its init and without zombies.
    pub fn processes(&self, node: &str) -> Result<Vec<process::NodeProcess>, LabError> {
        Ok(process::of_node(self.init_pid(node)?))
    }

    /// Builds a command that runs in the node's namespaces. The caller configures its standard streams.
    pub fn command_in(&self, node: &str, argv: &[&str]) -> Result<Command, LabError> {
        let init = self.init_pid(node)?;
        let mut command = if self.is_loopback
            && let Some(program) = argv.first()
        {
            let mut command = Command::new(program);
            let parent = Pid::this();
            // SAFETY: two system calls, allowed between fork and exec.
            unsafe { command.args(&argv[1..]).pre_exec(move || Ok(die_with_parent(parent)?)) };
            command
        } else {
            let mut command = Command::new(&self.place(node).binary);
            command.arg("lab-enter").arg(init.to_string()).args(argv);
            command
        };
        // These override --root, and would direct the command to a real cluster.
        command.env_remove("PKGCTL_SOCKET").env_remove("PKGCTL_CLIENT");
        Ok(command)
    }

    /// Runs a command inside the node to completion, and kills it after `limit`.
    pub fn run_in(&self, node: &str, argv: &[&str], limit: Duration) -> Result<Output, LabError> {
        // Files, not pipes: a daemon that the command leaves behind may hold its outputs open for ever.
        let open = || tempfile::tempfile_in(self.scratch()).map_err(io("create a file for a command's output"));
        let out = open()?;
        let err = open()?;
        let mut command = self.command_in(node, argv)?;
        let clone = |file: &fs::File| file.try_clone().map_err(io("share a command's output"));
        let mut child = command
            .stdin(Stdio::null())
            .stdout(clone(&out)?)
            .stderr(clone(&err)?)
            .spawn()
            .map_err(io("start a command in a node"))?;
        let ended =
            Process::open(Pid::from_raw(child.id().cast_signed())).and_then(|handle| handle.wait_for_exit(limit));
        if !matches!(ended, Ok(true)) {
            // PDEATHSIG then kills its child inside the node.
            let _ = child.kill();
        }
        let status = child.wait().map_err(io("wait for a command in a node"))?;
        let output = Output { code: status.code(), stdout: text(out), stderr: text(err) };
        if ended.map_err(Into::into).map_err(io("wait for a command in a node"))? {
            Ok(output)
        } else {
            Err(LabError::TimedOut {
                node: node.to_owned(),
                what: argv.join(" "),
                limit,
                printed: output.stdout + &output.stderr,
            })
        }
    }

    fn inits(&self) -> MutexGuard<'_, BTreeMap<String, i32>> {
        self.inits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn order(&self, order: &Order) -> Result<(Moment, Option<i32>), LabError> {
        let mut testbed = self.testbed.lock().unwrap_or_else(PoisonError::into_inner);
        match testbed.request(order)? {
            TestbedResponse::Done { at, pid } => {
                testbed.inits.retain(|init| !init.ended());
                testbed.inits.extend(pid.and_then(|pid| Process::open(Pid::from_raw(pid)).ok()));
                Ok((at, pid))
            }
            TestbedResponse::Failed { reason } | TestbedResponse::NotPermitted { reason } => {
                Err(LabError::Refused { reason })
            }
            answer @ (TestbedResponse::Waiting { .. } | TestbedResponse::Ready { .. }) => {
                Err(unexpected_response(&answer))
            }
        }
    }
}

impl Testbed {
    fn start(binary: &Path, spec: &TestbedSpec) -> Result<Self, LabError> {
        let (ours, theirs) = UnixStream::pair().map_err(io("create a socket"))?;
        let process = Command::new(binary)
            .arg("lab-bed")
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .spawn()
            .map_err(io("start pkgctl lab-bed"))?;
        let mut testbed = Self { process, orders: Some(BufReader::new(ours)), inits: Vec::new() };
        send(testbed.socket()?.get_mut(), spec).map_err(io("write to its testbed"))?;
        Ok(testbed)
    }

    fn socket(&mut self) -> Result<&mut BufReader<UnixStream>, LabError> {
        self.orders.as_mut().ok_or_else(testbed_exited)
    }

    fn ready(&mut self) -> Result<(bool, bool), LabError> {
        let mut waiting = None;
        loop {
            let limit = if waiting.is_some() { LOCK_LIMIT } else { TESTBED_LIMIT };
            match self.next(limit) {
                Ok(TestbedResponse::Ready { privileged, realtime }) => return Ok((privileged, realtime)),
                Ok(TestbedResponse::NotPermitted { reason } | TestbedResponse::Failed { reason }) => {
                    return Err(LabError::NotPermitted { reason });
                }
                Ok(TestbedResponse::Waiting { holder }) => {
                    eprintln!("waiting for another lab (demo or test cluster) on this machine to finish ({holder})");
                    waiting = Some(holder);
                }
                Ok(answer @ TestbedResponse::Done { .. }) => return Err(unexpected_response(&answer)),
                Err(LabError::Io { source, .. }) if source.kind() == ErrorKind::WouldBlock && waiting.is_some() => {
                    // The testbed is blocked on the lock and would not notice the socket closing.
                    let _ = self.process.kill();
                    return Err(LabError::Busy { holder: waiting.unwrap_or_default() });
                }
                Err(e) => return Err(e),
            }
        }
    }

    fn request(&mut self, order: &Order) -> Result<TestbedResponse, LabError> {
        send(self.socket()?.get_mut(), order).map_err(io("write to its testbed"))?;
        self.next(TESTBED_LIMIT)
    }

    fn next(&mut self, limit: Duration) -> Result<TestbedResponse, LabError> {
        let socket = self.socket()?;
        socket.get_mut().set_read_timeout(Some(limit)).map_err(io("write to its testbed"))?;
        receive(socket).map_err(io("read from its testbed"))?.ok_or_else(testbed_exited)
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        self.orders = None;
        let ended = Process::open(Pid::from_raw(self.process.id().cast_signed()))
            .and_then(|testbed| testbed.wait_for_exit(TESTBED_LIMIT));
        if !matches!(ended, Ok(true)) {
            let _ = self.process.kill();
        }
        let _ = self.process.wait();
        for init in &self.inits {
            let _ = init.wait_for_exit(TESTBED_LIMIT);
        }
    }
}

fn testbed_exited() -> LabError {
    io("read from its testbed")(Error::new(
        ErrorKind::UnexpectedEof,
        "the testbed process exited, which stopped every node",
    ))
}

fn unexpected_response(answer: &TestbedResponse) -> LabError {
    LabError::Refused { reason: format!("unexpected response from the testbed ({answer:?})") }
}

/// The output and exit status of a command that ran in a node.
#[derive(Debug)]
pub struct Output {
    /// `None` if a signal killed the `lab-enter` wrapper itself; 128 + n if signal n killed the command.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    pub fn success(&self) -> bool {
        self.code == Some(0)
    }
}

fn text(mut file: fs::File) -> String {
    use std::io::{Read, Seek, SeekFrom};
    let mut bytes = Vec::new();
    let _ = file.seek(SeekFrom::Start(0)).and_then(|_| file.read_to_end(&mut bytes));
    String::from_utf8_lossy_owned(bytes)
}

/// `TMPDIR`, unless the nodes' sockets below it would exceed the 107 bytes that a socket's path may have.
fn scratch_parent() -> PathBuf {
    const BYTES_MAX: usize = 48;
    let preferred = std::env::temp_dir();
    if preferred.as_os_str().len() <= BYTES_MAX { preferred } else { "/tmp".into() }
}

/// Creates a temporary directory that every user can traverse.
fn directory(parent: &Path) -> Result<TempDir, LabError> {
    tempfile::Builder::new()
        .prefix("pkgctl-lab-")
        .permissions(Permissions::from_mode(0o755))
        .tempdir_in(parent)
        .map_err(io("create its scratch directory"))
}

fn places(spec: &LabSpec, scratch: &Path, beats: &Path) -> Result<BTreeMap<String, LabNode>, LabError> {
    let numbered =
        spec.nodes.iter().enumerate().map(|(i, name)| (name.clone(), spec.in_network(spec::node_address(i))));
    let nodes: Vec<(String, Ipv4Addr)> = numbered.collect();
    let client = (CLIENT.to_owned(), spec.in_network(spec::client_address()));
    let mut places = BTreeMap::new();
    for (name, address) in nodes.iter().cloned().chain([client]) {
        let disk: PathBuf = scratch.join(&name);
        fs::create_dir(&disk).map_err(io("create a node's disk"))?;
        let place = LabNode {
            address,
            disk,
            console: scratch.join(format!("{name}.console")),
            beats: beats.into(),
            binary: spec.binary.clone(),
            nodes: nodes.clone(),
            name: name.clone(),
        };
        places.insert(name, place);
    }
    Ok(places)
}

fn testbed_spec(spec: &LabSpec, places: &BTreeMap<String, LabNode>, scratch: Vec<PathBuf>) -> TestbedSpec {
    let node = |place: &LabNode| {
        let aliases = spec.aliases.iter().filter(|(node, _)| *node == place.name).map(|(_, address)| *address);
        let far = spec.far.iter().find(|(node, _)| *node == place.name);
        let wiring =
            spec::wiring(place.address, aliases, far.map_or(Duration::ZERO, |(_, round_trip)| *round_trip / 2));
        TestbedNode { name: place.name.clone(), wiring, console: place.console.clone() }
    };
    let small = spec.small.iter().map(|(name, below, bytes)| (places[name].disk.join(below), *bytes)).collect();
    let nodes = places.values().map(node).collect();
    TestbedSpec { nodes, scratch, small, is_alone: spec.is_alone, is_loopback: spec.loopback.is_some() }
}
