//! A real cluster in the lab, with an agent on every node. `testpkg1` may run on the first two nodes.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::engine::Profile;
use crate::lab::{Lab, LabNode, LabSpec, Moment, Observer, floating_address, loopback, wait_until};
use crate::package::On;

/// The package that the demo observes.
pub const PACKAGE: &str = "testpkg1";
/// The port of the package's program.
const PORT: u16 = 8080;
/// Local restarts before a failover; more than a benchmark can cause in ten minutes.
const RESTARTS: u32 = 1000;
/// The port of every agent.
const AGENT_PORT: u16 = 7420;
/// Timeout of a pkgctl subcommand.
const SUBCOMMAND_TIMEOUT: Duration = Duration::from_secs(90);
/// Timeout for the cluster to recover fully.
pub const WHOLE_WITHIN: Duration = Duration::from_secs(60);

/// A cluster in the lab.
pub struct DemoCluster {
    pub lab: Lab,
    /// Its nodes, in order of preference.
    pub nodes: Vec<String>,
    binary: PathBuf,
    /// Where the package's program runs.
    program_on: Cell<On>,
    /// Where the program listens in a loopback lab, which has no floating address.
    loopback_service: Option<SocketAddr>,
}

pub(super) fn agent(place: &LabNode) -> Vec<String> {
    agent_at(place, AGENT_PORT)
}

fn agent_at(place: &LabNode, port: u16) -> Vec<String> {
    let words = [
        place.binary.display().to_string(),
        "--root".into(),
        place.disk.display().to_string(),
        "agent".into(),
        "--name".into(),
        place.name.clone(),
        "--listen".into(),
        format!("{}:{port}", place.address),
    ];
    words.to_vec()
}

/// The command of a node that does not enforce leases. `lab-unleased` acts as the keeper, so the agent starts none.
fn unleased(place: &LabNode) -> Vec<String> {
    let binary = place.binary.display().to_string();
    let root = place.disk.display().to_string();
    let role = [binary, "lab-unleased".into(), root];
    role.into_iter().chain(agent(place)).chain(["--no-keeper".into()]).collect()
}

impl DemoCluster {
    /// Builds the lab, creates the cluster, joins the other nodes and runs the package. `progress` receives progress
    /// messages.
    pub fn build(binary: PathBuf, nodes: &[&str], profile: Profile, progress: &dyn Fn(&str)) -> Result<Self> {
        Self::build_of(agent, binary, nodes, profile, progress)
    }

    /// Like [`Self::build`], without lease enforcement, so an isolated node stays active. Used to test the observer.
    pub(crate) fn build_unleased(
        binary: PathBuf,
        nodes: &[&str],
        profile: Profile,
        progress: &dyn Fn(&str),
    ) -> Result<Self> {
        Self::build_of(unleased, binary, nodes, profile, progress)
    }

    fn build_of(
        command: fn(&LabNode) -> Vec<String>,
        binary: PathBuf,
        nodes: &[&str],
        profile: Profile,
        progress: &dyn Fn(&str),
    ) -> Result<Self> {
        Self::form(command, binary, nodes, profile, progress)?.with_package()
    }

    /// Like [`Self::build`], without namespaces. The program listens on the same loopback address on every node.
    pub(super) fn build_loopback(
        binary: PathBuf,
        nodes: &[&str],
        profile: Profile,
        progress: &dyn Fn(&str),
    ) -> Result<Self> {
        let spec = LabSpec::new(binary, nodes).on_loopback().beside_others();
        let free_port = |address| loopback::free_port(spec.in_network(address)).context("cannot listen on loopback");
        let service = free_port(floating_address(0))?;
        let port = free_port(floating_address(1))?.port();
        let cluster = Self::form_in(spec.command(move |place| agent_at(place, port)), profile, progress)?;
        Self { loopback_service: Some(service), ..cluster }.with_package()
    }

    fn with_package(self) -> Result<Self> {
        self.define(&self.owner_only_definition(&self.nodes[0]))?;
        self.verb(&self.nodes[0], &["run", PACKAGE])?;
        Ok(self)
    }

    /// Removes the package from the cluster, and leaves its file in the lab's directory.
    pub(super) fn delete_package(&self) -> Result<()> {
        self.verb(&self.nodes[0], &["halt", PACKAGE])?;
        self.verb(&self.nodes[0], &["delete", PACKAGE]).map(drop)
    }

    pub(super) fn service(&self) -> SocketAddr {
        self.loopback_service.unwrap_or(SocketAddr::from((floating_address(0), PORT)))
    }

    /// A cluster without a package.
    pub(super) fn form(
        command: impl Fn(&LabNode) -> Vec<String> + Send + Sync + 'static,
        binary: PathBuf,
        nodes: &[&str],
        profile: Profile,
        progress: &dyn Fn(&str),
    ) -> Result<Self> {
        Self::form_in(LabSpec::new(binary, nodes).command(command), profile, progress)
    }

    fn form_in(spec: LabSpec, profile: Profile, progress: &dyn Fn(&str)) -> Result<Self> {
        let binary = spec.binary.clone();
        let nodes = spec.nodes.clone();
        let lab = Lab::build(spec)?;
        if profile.needs_real_time() && !lab.realtime() {
            bail!(
                "the {} profile needs SCHED_FIFO (real-time scheduling), which is not permitted here (not root, or in \
                 a container); run as root on the host, or omit --profile",
                profile.word()
            );
        }
        let cluster =
            Self { lab, nodes: nodes.clone(), binary, program_on: Cell::new(On::Owner), loopback_service: None };
        let first = nodes.first().context("a cluster needs a node")?;
        cluster.wait_for_agent(first)?;
        cluster.verb(first, &["cluster", "init", "--name", "demo", "--profile", profile.word()])?;
        progress(&format!("{first} created the cluster"));
        for node in &nodes[1..] {
            cluster.wait_for_agent(node)?;
            let token = cluster.verb(first, &["cluster", "token"])?;
            cluster.verb(node, &["cluster", "join", token.lines().next().unwrap_or_default()])?;
            progress(&format!("{node} joined as a voter"));
        }
        Ok(cluster)
    }

    /// The package file in which the program runs only on the owner.
    fn owner_only_definition(&self, node: &str) -> String {
        let owners = self.owners();
        let service = self.service();
        let address = match self.loopback_service {
            Some(_) => String::new(),
            None => format!("[[resource]]\nkind = \"ip\"\naddress = \"{}/24\"\ndevice = \"eth0\"\n\n", service.ip()),
        };
        format!(
            "name = \"{PACKAGE}\"\nnodes = {owners:?}\n\n{address}[[resource]]\nkind = \"program\"\ncommand = [{:?}, \
             \"demo-program\", \"--listen\", \"{service}\", \"--beats\", {:?}]\nrestarts = {RESTARTS}\n",
            self.binary.display().to_string(),
            self.lab.place(node).beats.display().to_string(),
        )
    }

    /// The package file in which the program runs on every node. It records no heartbeats, which would not identify the
    /// owner.
    fn every_node_definition(&self) -> String {
        let owners = self.owners();
        format!(
            "name = \"{PACKAGE}\"\nnodes = {owners:?}\n\n[[resource]]\nkind = \"program\"\non = \"every-node\"\ncommand = \
             [{:?}, \"demo-program\", \"--listen\", \"0.0.0.0:{PORT}\"]\n\n[[resource]]\nkind = \"ip\"\naddress = \
             \"{}/24\"\ndevice = \"eth0\"\n",
            self.binary.display().to_string(),
            floating_address(0)
        )
    }

    fn owners(&self) -> Vec<&String> {
        self.nodes.iter().take(2).collect()
    }

    /// Redefines where the package's program runs, and waits until it runs there.
    pub(crate) fn run_program_on(&self, on: On) -> Result<()> {
        if self.program_on.replace(on) == on {
            return Ok(());
        }
        let node = self.nodes.first().context("a cluster needs a node")?;
        let text = match on {
            On::Owner => self.owner_only_definition(node),
            On::EveryNode => self.every_node_definition(),
        };
        self.define(&text)?;
        let runs = wait_until(WHOLE_WITHIN, || {
            let view = self.view().ok()?;
            let is_healthy = on == On::Owner || self.well_nodes(&view).len() == self.owners().len();
            (view["state"] == "running" && is_healthy).then_some(())
        });
        runs.context("the package is not running with its latest definition")
    }

    /// Stores a new definition of the package, allowing a restart.
    pub fn define(&self, text: &str) -> Result<()> {
        let node = self.nodes.first().context("a cluster needs a node")?;
        let file = self.lab.scratch().join(format!("{PACKAGE}.toml"));
        std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
        self.verb(node, &["init", PACKAGE, "--update", "--restart", "-f", &file.display().to_string()]).map(|_| ())
    }

    fn wait_for_agent(&self, node: &str) -> Result<()> {
        let up = wait_until(WHOLE_WITHIN, || self.verb(node, &["status"]).ok());
        up.map(|_| ()).with_context(|| format!("the agent of {node} does not answer: {}", self.lab.console(node)))
    }

    /// Runs a pkgctl subcommand on a node and returns its standard output.
    pub fn verb(&self, node: &str, words: &[&str]) -> Result<String> {
        let binary = self.binary.display().to_string();
        let disk = self.lab.place(node).disk.display().to_string();
        let argv: Vec<&str> = [binary.as_str(), "--root", &disk].into_iter().chain(words.iter().copied()).collect();
        let output = self.lab.run_in(node, &argv, SUBCOMMAND_TIMEOUT)?;
        if !output.success() {
            bail!("pkgctl {} on {node}: {}{}", words.join(" "), output.stdout, output.stderr);
        }
        Ok(output.stdout)
    }

    /// A subcommand's JSON output on `node`; `None` if it fails or is stale.
    fn json(&self, node: &str, words: &[&str]) -> Option<Value> {
        let words: Vec<&str> = words.iter().copied().chain(["--json"]).collect();
        let said = self.verb(node, &words).ok()?;
        let value: Value = said.lines().find_map(|line| serde_json::from_str(line).ok())?;
        (value["stale"] != true).then_some(value)
    }

    /// A subcommand's JSON output from any node that can provide it.
    fn query(&self, words: &[&str]) -> Result<Value> {
        let powered = || self.nodes.iter().filter(|n| self.lab.init_pid(n).is_ok());
        let found = wait_until(WHOLE_WITHIN, || powered().find_map(|node| self.json(node, words)));
        found.with_context(|| format!("no node answers `pkgctl {}`", words.join(" ")))
    }

    /// The package's view from `status`.
    pub fn view(&self) -> Result<Value> {
        Ok(self.query(&["status", PACKAGE])?["view"].clone())
    }

    /// The eligible nodes on which all every-node resources are up.
    pub fn well_nodes(&self, view: &Value) -> Vec<String> {
        let is_up = |resource: &Value| resource["state"] == "up";
        let is_healthy = |node: &&Value| {
            node["eligible"] == true && node["resources"].as_array().is_some_and(|all| all.iter().all(is_up))
        };
        let nodes = view["nodes"].as_array().into_iter().flatten().filter(is_healthy);
        nodes.filter_map(|node| node["name"].as_str().map(str::to_owned)).collect()
    }

    /// The package's owner, token and reason.
    pub fn owner(&self) -> Result<(String, u64, String)> {
        let view = self.view()?;
        let text = |key: &str| view[key].as_str().unwrap_or_default().to_owned();
        Ok((text("owner"), view["token"].as_u64().unwrap_or_default(), text("reason")))
    }

    /// The package's events, oldest first.
    pub fn ledger(&self) -> Result<Vec<Value>> {
        Ok(self.query(&["status", PACKAGE])?["events"].as_array().cloned().unwrap_or_default())
    }

    /// Like [`Self::ledger`], from one node and without retrying.
    pub(crate) fn ledger_of(&self, node: &str) -> Option<Vec<Value>> {
        self.json(node, &["status", PACKAGE])?["events"].as_array().cloned()
    }

    /// The leader's name.
    pub fn leader(&self) -> Result<String> {
        Ok(self.query(&["status"])?["cluster"]["leader"].as_str().unwrap_or_default().to_owned())
    }

    /// The keeper's scheduling mode on the first responding node: `fifo` or `best-effort`.
    pub fn scheduling(&self) -> Result<String> {
        Ok(self.query(&["status"])?["local"]["scheduling"].as_str().unwrap_or_default().to_owned())
    }

    /// Moves the package to a node, if it is not there already.
    pub fn move_to(&self, node: &str) -> Result<()> {
        if self.owner()?.0 != node {
            self.verb(node, &["move", PACKAGE, "--to", node])?;
        }
        Ok(())
    }

    /// The lease duration of the first node.
    pub(super) fn lease(&self) -> Result<Duration> {
        let lease = self.query(&["status"])?["cluster"]["nodes"][0]["lease"].clone();
        Ok(serde_json::from_value::<crate::package::Millis>(lease).context("the first node has no lease")?.duration())
    }

    /// Waits for a leader and a responsive session on every node, then makes every node eligible again.
    pub fn whole(&self) -> Result<()> {
        let whole = wait_until(WHOLE_WITHIN, || {
            let status = self.query(&["status"]).ok()?;
            let nodes = status["cluster"]["nodes"].as_array()?.clone();
            let live = nodes.iter().all(|n| n["session"].is_u64() && n["silent"] == false);
            (live && nodes.len() == self.nodes.len() && status["cluster"]["leader"].is_string()).then_some(())
        });
        whole.context("the cluster did not recover in time")?;
        // The node's agent may still be restarting.
        let ran = wait_until(WHOLE_WITHIN, || self.verb(&self.nodes[0], &["run", PACKAGE]).ok());
        ran.map(|_| ()).with_context(|| format!("the agent of {} does not answer", self.nodes[0]))
    }

    /// Starts probing the package from the client at the given interval, and waits for the first response.
    pub fn watch(&self, every: Duration) -> Result<Observer> {
        let since = Moment::now();
        let observer = Observer::start_every(&self.lab, self.service(), every)?;
        observer.wait_for_answer(since, WHOLE_WITHIN, |_| true).context("the package does not answer the client")?;
        Ok(observer)
    }

    /// Kills every process with that word on its command line, on one node.
    pub fn kill(&self, node: &str, word: &str) -> Result<Moment> {
        let at = Moment::now();
        let all = self.lab.processes(node)?;
        let mut of_role = all.iter().filter(|p| p.argv.iter().any(|w| w == word)).peekable();
        of_role.peek().with_context(|| format!("no {word} runs on {node}"))?;
        of_role.try_for_each(|process| process.send(Signal::SIGKILL).map(|_| ())).context("cannot kill the process")?;
        Ok(at)
    }
}
