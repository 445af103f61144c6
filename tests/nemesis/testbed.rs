//! The testbed: five nodes in a lab, and ten packages whose node lists are generated from the seed.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use pkgctl::api::types::{DefineRequest, IssuedToken};
use pkgctl::lab::{Lab, LabError, LabNode, LabSpec, NodeProcess, floating_address, wait_until};
use pkgctl::package::{Package, parse};

use crate::api_client::{ApiClient, Response};
use crate::check::alive::headline;
use crate::disks::Disks;
use crate::resources::Resources;
use test_support::{ClusterBuilder, Random};

pub const PKGCTL: &str = env!("CARGO_BIN_EXE_pkgctl");
/// Every node votes: two may be lost.
pub const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
/// The node whose state is on a filesystem small enough to fill up.
pub const SMALL: &str = "n5";
const SMALL_BYTES: u64 = 64 << 20;
const STATE: &str = "var/lib/pkgctl";
pub const PACKAGES: usize = 10;
/// Packages that never run. Clients use their descriptions as registers.
pub const REGISTERS: [&str; 2] = ["register1", "register2"];
const PORT: u16 = 8080;
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);
/// The time for an agent to answer, or a package to start, in the absence of faults.
const SETUP_WITHIN: Duration = Duration::from_secs(120);

/// One package that runs.
pub struct Target {
    pub name: String,
    pub nodes: Vec<&'static str>,
    /// The program's listening address.
    pub at: SocketAddr,
    /// The shared map in which only this package's programs record their heartbeats.
    pub beats: PathBuf,
    resources: Resources,
}

/// The cluster, healthy when it is built.
pub struct Testbed {
    pub lab: Lab,
    pub targets: Vec<Target>,
}

/// The testbed's agents. Faults can remove any of them, so a token comes from whichever member issues one.
struct Agents<'a> {
    testbed: &'a Testbed,
    api: &'a ApiClient,
}

impl ClusterBuilder for Agents<'_> {
    type Error = anyhow::Error;

    fn founder(&self) -> &str {
        NODES[0]
    }

    fn run_pkgctl(&self, node: &str, words: &[&str]) -> Result<String> {
        self.testbed.ctl(node, words)
    }

    fn wait_for_agent(&self, node: &str) -> Result<()> {
        self.testbed.agent_up(node, self.api)
    }

    fn token_for(&self, node: &str) -> Result<String> {
        self.testbed.token(self.api, node)
    }
}

fn agent(place: &LabNode) -> Vec<String> {
    let (disk, listen) = (place.disk.display().to_string(), format!("{}:7420", place.address));
    [PKGCTL, "--root", &disk, "agent", "--name", &place.name, "--listen", &listen].map(str::to_owned).to_vec()
}

/// A node whose leases are not enforced. `lab-unleased` runs the keeper in place of the agent.
fn unleased(place: &LabNode) -> Vec<String> {
    let role = [PKGCTL.to_owned(), "lab-unleased".to_owned(), place.disk.display().to_string()];
    role.into_iter().chain(agent(place)).chain(["--no-keeper".to_owned()]).collect()
}

impl Testbed {
    /// Builds the nodes without creating a cluster. Disabling `leased` tests that the checks detect a split-brain.
    /// Returns `None` if namespaces are unavailable.
    pub fn build(random: &mut Random, leased: bool) -> Result<Option<Self>> {
        let disks: Vec<Option<Disks>> = (0..PACKAGES).map(Disks::for_package).collect();
        let attach = |node| disks.iter().flatten().map(|disks| disks.attach(node)).collect::<String>();
        let boot: BTreeMap<&str, String> = NODES.into_iter().zip((0..).map(attach)).collect();
        let command = move |place: &LabNode| {
            let script = format!("{}exec \"$@\"", boot[place.name.as_str()]);
            let shell = ["/bin/sh", "-ec", &script, "boot"].map(str::to_owned);
            shell.into_iter().chain(if leased { agent(place) } else { unleased(place) }).collect()
        };
        let spec = LabSpec::new(PKGCTL, &NODES).command(command).small(SMALL, STATE, SMALL_BYTES);
        let lab = match Lab::build(spec) {
            Ok(lab) => lab,
            Err(LabError::NotPermitted { reason }) => {
                test_support::skip!("{reason}");
                return Ok(None);
            }
            Err(e) => return Err(e.into()),
        };
        let targets = disks
            .into_iter()
            .enumerate()
            .map(|(number, disks)| target(&lab, number, disks, random))
            .collect::<Result<_>>()?;
        Ok(Some(Self { lab, targets }))
    }

    /// Creates the cluster and runs every package.
    pub fn create_cluster(&self, api: &ApiClient) -> Result<()> {
        Agents { testbed: self, api }.form_cluster(&NODES[1..], &["--name", "nemesis"])?;
        for name in REGISTERS {
            let text =
                format!("name = {name:?}\ndescription = \"0\"\nnodes = {NODES:?}\n{}", program(&["/bin/true"], 3));
            self.define(api, &text)?;
        }
        for (number, target) in self.targets.iter().enumerate() {
            self.define(api, &target.text(if number % 2 == 0 { 1000 } else { 3 })?)?;
            self.must(api, "POST", &format!("/v1/packages/{}/run", target.name), b"{}".to_vec())?;
        }
        let mut down = Vec::new();
        let up = wait_until(SETUP_WITHIN, || {
            let packages = NODES.iter().find_map(|node| api.status(&self.socket(node)))?.packages;
            let of = |target: &Target| packages.iter().find(|p| p.name.as_str() == target.name);
            let due = self.targets.iter().filter(|target| of(target).is_none_or(|p| p.state.word() != "running"));
            down = due.map(|target| of(target).map_or_else(|| target.name.clone(), headline)).collect();
            down.is_empty().then_some(())
        });
        up.with_context(|| format!("not every package came up in a healthy cluster: {down:?}"))
    }

    fn define(&self, api: &ApiClient, text: &str) -> Result<()> {
        let definition: Package = parse("drawn.toml", text).map_err(|problems| anyhow!("{problems}"))?;
        let path = format!("/v1/packages/{}", definition.name);
        self.must(api, "PUT", &path, serde_json::to_vec(&DefineRequest { definition, replaces: None })?)
    }

    fn must(&self, api: &ApiClient, method: &str, path: &str, body: Vec<u8>) -> Result<()> {
        match api.request(&self.socket(NODES[0]), method, path, Some(body)) {
            Response::Answer { status: 200, .. } => Ok(()),
            other => bail!("{method} {path} in a healthy cluster: {other:?}"),
        }
    }

    /// The node's API socket.
    pub fn socket(&self, node: &str) -> PathBuf {
        self.lab.place(node).disk.join("run/pkgctl/api.sock")
    }

    /// The node's state directory, as its own processes see it.
    pub fn state(&self, node: &str) -> PathBuf {
        self.lab.place(node).disk.join(STATE)
    }

    pub fn is_on(&self, node: &str) -> bool {
        self.lab.init_pid(node).is_ok()
    }

    pub fn agent_up(&self, node: &str, api: &ApiClient) -> Result<()> {
        let answers = || matches!(api.request(&self.socket(node), "GET", "/v1/status", None), Response::Answer { .. });
        wait_until(SETUP_WITHIN, || answers().then_some(()))
            .with_context(|| format!("the agent of {node} is not there"))
    }

    /// Joins a node with a token from any member.
    pub fn join(&self, node: &str, api: &ApiClient) -> Result<()> {
        Agents { testbed: self, api }.join_cluster(node)
    }

    /// A join token from the first other node that issues one.
    pub fn token(&self, api: &ApiClient, node: &str) -> Result<String> {
        let mut others = NODES.iter().filter(|other| **other != node && self.is_on(other));
        let issued = others.find_map(|member| {
            let response = api.request(&self.socket(member), "POST", "/v1/cluster/token", Some(b"{}".to_vec()));
            let Response::Answer { status: 200, body } = response else { return None };
            serde_json::from_slice::<IssuedToken>(&body).ok()
        });
        issued.map(|issued| issued.token).context("no other node gives a join token")
    }

    /// Moves a node's state aside, so that it can join as a new node. The node must be off.
    pub fn discard_state(&self, node: &str) -> Result<()> {
        let state = self.state(node);
        let old = (1_u32..).map(|number| state.with_extension(format!("given-up-{number}"))).find(|to| !to.exists());
        fs::rename(&state, old.context("no name is left")?).with_context(|| format!("put the state of {node} aside"))
    }

    /// Runs a subcommand that must succeed.
    pub fn ctl(&self, node: &str, words: &[&str]) -> Result<String> {
        let disk = self.lab.place(node).disk.display().to_string();
        let argv: Vec<&str> = [PKGCTL, "--root", &disk].into_iter().chain(words.iter().copied()).collect();
        let output = self.lab.run_in(node, &argv, COMMAND_TIMEOUT)?;
        let response = format!("{}{}", output.stdout, output.stderr);
        if output.success() { Ok(response) } else { bail!("pkgctl {words:?} on {node}: {response}") }
    }

    /// A node's pkgctl processes with one of these roles: agent, keeper, leash or init.
    pub fn of_role(&self, node: &str, roles: &[&str]) -> Vec<NodeProcess> {
        let all = self.lab.processes(node).unwrap_or_default();
        all.into_iter().filter(|p| p.is_ours() && p.argv.iter().take(4).any(|w| roles.contains(&w.as_str()))).collect()
    }

    /// The package's programs, wherever they run.
    pub fn programs(&self, target: &Target) -> Vec<(&'static str, NodeProcess)> {
        let address = target.at.to_string();
        let on =
            NODES.iter().flat_map(|node| self.lab.processes(node).unwrap_or_default().into_iter().map(|p| (*node, p)));
        on.filter(|(_, p)| p.role() == Some("demo-program") && p.argv.contains(&address)).collect()
    }

    /// Copies every log to a directory that outlives the lab.
    pub fn keep_logs(&self, to: &Path) -> Result<()> {
        for node in NODES {
            let into = to.join(node);
            fs::create_dir_all(&into)?;
            fs::write(into.join("console"), self.lab.console(node))?;
            copy(&self.lab.place(node).disk.join("var/log/pkgctl"), &into)?;
        }
        Ok(())
    }
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let Ok(entries) = fs::read_dir(from) else { return Ok(()) };
    for entry in entries {
        let entry = entry?;
        let into = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            fs::create_dir_all(&into)?;
            copy(&entry.path(), &into)?;
        } else {
            fs::copy(entry.path(), into)?;
        }
    }
    Ok(())
}

fn target(lab: &Lab, number: usize, disks: Option<Disks>, random: &mut Random) -> Result<Target> {
    let mut nodes = NODES.to_vec();
    // The first few of a shuffled list: at least two, so that one may be lost.
    for at in (1..nodes.len()).rev() {
        nodes.swap(at, random.index(at + 1));
    }
    nodes.truncate(2 + random.index(NODES.len() - 1));
    let name = format!("pkg{number}");
    let address: Ipv4Addr = floating_address(u8::try_from(number)?);
    let resources = Resources::new(number, &name, disks, lab.scratch());
    Ok(Target { beats: lab.beats_for(&name)?, name, nodes, at: SocketAddr::from((address, PORT)), resources })
}

impl Target {
    fn text(&self, restarts: u32) -> Result<String> {
        Ok(format!(
            "name = {:?}\ndescription = \"0\"\nnodes = {:?}\n[[resource]]\nkind = \"ip\"\naddress = \"{}/24\"\ndevice = \"eth0\"\n{}",
            self.name,
            self.nodes,
            self.at.ip(),
            self.resources.to_toml(self.at, &self.beats, restarts)?
        ))
    }
}

fn program(command: &[&str], restarts: u32) -> String {
    format!("[[resource]]\nkind = \"program\"\nrestarts = {restarts}\ncommand = {command:?}\n")
}
