//! The global options and the list of subcommands. Each subcommand's module defines its own arguments.

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use super::administration::{fence, kv, raft};
use super::client::Client;
use super::definitions::import;
use super::everyday::maintenance;
use super::exit::Failed;
use super::installation::{first_boot, serve, witness};
use super::monitoring::{history, plan, ui};
use super::reach::{Endpoints, Selection, endpoint};
use super::testing::{drill, notify, tune};
pub use crate::cli::compat::in_args::*;
use crate::config::Places;

pub use super::administration::cluster::{ClusterArgs, ClusterInit, ClusterJoin, ClusterRemove};
pub use super::administration::fence::{FenceActionArg, FenceArgs, FenceConfirm, FenceEnd, FenceNode, FenceSetArgs};
pub use super::administration::introduction::ClusterSecret;
pub use super::administration::leave::ClusterLeave;
pub use super::administration::members::RaftAdd;
pub use super::administration::node::{Leave, NodeArgs};
pub use super::administration::raft::{Raft, StepDown};
pub use super::administration::standalone::ForceStandalone;
pub use super::confirm::Typed;
pub use super::definitions::apply::Apply;
pub use super::definitions::check::CheckArgs;
pub use super::definitions::edit::Edit;
pub use super::definitions::init::{Delete, Init, InitOptions};
pub use super::definitions::show::{Show, ShowOptions};
pub use super::everyday::exec::Exec;
pub use super::everyday::logs::Logs;
pub use super::everyday::reload::Reload;
pub use super::everyday::rollout::Restart;
pub use super::everyday::run::{Clear, RunArgs};
pub use super::everyday::status::StatusArgs;
pub use super::everyday::stop::{Halt, Stop};
pub use super::everyday::switch::Move;
pub use super::installation::agent::AgentArgs;
pub use super::installation::first_boot::FirstBoot;
pub use super::installation::manual::Completions;
pub use super::installation::serve::{Like, Serve};
pub use super::installation::setup::SetupArgs;
pub use super::monitoring::doctor::Doctor;
pub use super::profile::ProfileArg;

/// The help heading of the global options.
const GLOBAL: &str = "Global options";

/// Failover cluster manager: runs each package (addresses, storage and programs) on one node, and fails it over to a standby.
#[derive(Debug, Parser)]
#[command(name = "pkgctl", version, max_term_width = 110, after_help = EXAMPLES)]
pub struct Args {
    /// The API socket of this node's pkgctl-agent daemon [default: $PKGCTL_SOCKET, then <root>/run/pkgctl/api.sock]
    #[arg(long, global = true, value_name = "PATH", help_heading = GLOBAL)]
    pub socket: Option<PathBuf>,
    /// Connect to this member instead of the local agent, with the certificate from the client configuration or, if
    /// there is none, this node's certificate. A comma-separated list is tried in order
    #[arg(long, global = true, value_name = "HOST[:PORT]", value_parser = endpoint, value_delimiter = ',', help_heading = GLOBAL)]
    pub endpoint: Vec<String>,
    /// Client configuration with endpoints and a certificate [default: $PKGCTL_CLIENT, then
    /// ~/.config/pkgctl/client.toml if the local agent's socket is not usable]
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    pub client: Option<PathBuf>,
    /// Use this directory instead of / as the root of all pkgctl files
    #[arg(long, global = true, value_name = "DIR", help_heading = GLOBAL)]
    pub root: Option<PathBuf>,
    /// Print output as JSON
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub json: bool,
    /// The subcommand
    #[command(subcommand)]
    pub verb: VerbArgs,
}

impl Args {
    fn selection(&self) -> Selection<'_> {
        Selection {
            endpoint: &self.endpoint,
            socket: self.socket.as_deref(),
            client: self.client.as_deref(),
            root: self.root.as_deref(),
        }
    }

    /// A client for the agents that the global options select.
    pub(super) fn api_client(&self) -> Result<Client, Failed> {
        Client::select(&self.selection(), self.json)
    }
}

impl Endpoints {
    /// The agents that the global options, the environment or the client configuration select.
    pub fn find(args: &Args, places: &Places) -> Result<Self, Failed> {
        Self::select(&args.selection(), places)
    }
}

const EXAMPLES: &str = "\
Examples:
  pkgctl new testpkg1 --ip 10.0.0.100/24 --unit nginx
  pkgctl init testpkg1            store ./testpkg1.toml; the package is halted
  pkgctl run testpkg1             start it on its first eligible node
  pkgctl status testpkg1          show its resources and eligible nodes
  pkgctl move testpkg1 --to n2    planned switchover
  pkgctl stop testpkg1            stop it on its owner; a standby takes over
  pkgctl stop testpkg1 --everywhere

Exit codes: 0 success, 1 failure, 2 invalid input, 3 unreachable, 4 refused,
5 in progress or incomplete, 6 outcome unknown, 7 manual step required.

Files that messages name as docs/… are in /usr/share/doc/pkgctl.";

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum VerbArgs {
    /// Create a package from its file, or update it with --update
    ///
    /// A new package is halted until `pkgctl run`.
    #[command(name = "init")]
    InitWithOptions(InitOptions),
    /// `init` without `--force`, for programs that construct their arguments
    #[command(skip)]
    Init(Init),
    /// List the packages with their states, owners and nodes
    List,
    /// Print a package's stored definition as a package file
    #[command(name = "show")]
    ShowWithOptions(ShowOptions),
    /// `show` without `--stale`
    #[command(skip)]
    Show(Show),
    /// Edit a package's stored definition in $VISUAL or $EDITOR
    ///
    /// Comments are not stored. A failed edit is kept in a file, which the error names; it can contain secrets, so delete
    /// it afterwards.
    Edit(Edit),
    /// Create and update packages from a directory of package files
    ///
    /// All files are validated before anything is changed. New packages are halted until `pkgctl run`.
    Apply(Apply),
    /// Check that a package's nodes meet its requirements (read-only)
    Check(CheckArgs),
    /// Start a package and re-enable its nodes (alias: start)
    ///
    /// Undoes `pkgctl stop` and `pkgctl halt`, and resets the package's failure counts and retry delays.
    #[command(alias = "start")]
    Run(RunArgs),
    /// Stop a package on its active node, so that a standby takes over
    ///
    /// The node stays disabled for the package until `pkgctl run`. If no standby is eligible, the package stays down.
    /// The package's replicated and `on = "every-node"` resources also stop on that node; `pkgctl move` keeps them
    /// running. To stop the package on all nodes, use --everywhere.
    Stop(Stop),
    /// Stop a package on all nodes until `pkgctl run`
    Halt(Halt),
    /// Move a package to another node gracefully (switchover)
    #[command(name = "move")]
    Switchover(super::everyday::switch::Switchover),
    /// `move` without `--force`, for callers of the library.
    #[command(skip)]
    Move(Move),
    /// Restart a package; it may move to a standby
    ///
    /// A package restarts on its current node, unless it has replicated or `on = "every-node"` resources. Those restart
    /// one node at a time, standbys first, and the package moves to a healthy standby if there is one. Dependent
    /// packages stop first and start again afterwards.
    Restart(Restart),
    /// Reload a package's services without stopping them
    ///
    /// A program, container or PostgreSQL server receives SIGHUP, a script or OCF agent runs its `reload` action, a
    /// systemd unit gets `systemctl reload`, and DRBD gets `drbdadm adjust`.
    Reload(Reload),
    /// Run a command inside a package's namespace
    ///
    /// You must be root on the node where the resource runs. The command runs as root in the resource's PID and mount
    /// namespaces, with the resource's environment. For a `systemd` or `container` resource, it runs on the host,
    /// without the unit's or container's environment. pkgctl exits with the command's exit code.
    Exec(Exec),
    /// End the retry delay of a package that failed on a node
    ///
    /// The node may then run the package again. The failure count is kept; `pkgctl run` resets it.
    Clear(Clear),
    /// Delete a package that is new or was stopped with `halt`
    Delete(Delete),
    /// Show the cluster and its packages, or one package in detail
    Status(StatusArgs),
    /// Show a package's log: program output and pkgctl's messages
    Logs(Logs),
    /// Monitor and manage the cluster in the terminal
    Top,
    /// Monitor and manage the cluster in the web UI
    Ui(ui::UiArgs),
    /// Show past incidents, or the timeline of one failover
    #[command(after_help = history::EXAMPLES)]
    History(history::HistoryArgs),
    /// Preview the effect of a node failure, drain or package update
    #[command(after_help = plan::EXAMPLES)]
    Plan(plan::PlanArgs),
    /// Suspend management of a package, a node or the cluster
    #[command(after_help = maintenance::EXAMPLES)]
    Maintenance(maintenance::MaintenanceArgs),
    /// Explain a package's placement and each node's eligibility
    Why(plan::WhyArgs),
    /// Check whether a failover would work now
    ///
    /// Each finding is either a problem or advice. Exits with 1 if there is a problem, and otherwise with 0.
    Doctor(Doctor),
    /// Create or join a cluster; manage members and remote users
    #[command(subcommand)]
    Cluster(ClusterArgs),
    /// Inspect Raft and manage leadership
    #[command(subcommand, after_help = raft::EXAMPLES)]
    Raft(Raft),
    /// Read and write the replicated key-value store
    #[command(subcommand, after_help = kv::verbs::EXAMPLES)]
    Kv(kv::verbs::Kv),
    /// Configure fence devices (ClusterLabs agents) and fence nodes
    #[command(subcommand, after_help = fence::EXAMPLES)]
    Fence(FenceArgs),
    /// Start, stop or drain a node, or set its capacities
    #[command(subcommand)]
    Node(NodeArgs),
    /// Show, seed and rebuild the copies of replicated data
    #[command(subcommand, after_help = super::administration::replica::EXAMPLES)]
    Replica(super::administration::replica::ReplicaArgs),
    /// Test a switchover and measure downtime (interrupts service)
    Drill(drill::DrillArgs),
    /// Measure stalls and I/O latency, and choose a safe lease duration
    Tune(tune::TuneArgs),
    /// Send a test notification
    #[command(subcommand)]
    Notify(notify::NotifyArgs),
    /// Convert a keepalived, Pacemaker or Serviceguard configuration
    ///
    /// Writes package files, and option files for fence devices. The cluster is not changed.
    #[command(after_help = import::EXAMPLES)]
    Import(import::ImportArgs),
    /// Install and start pkgctl on this machine
    ///
    /// Installs the binary, the systemd units and agent.toml. The node is then ready to create or join a cluster.
    Setup(SetupArgs),
    /// Run a node in the foreground, without systemd
    ///
    /// Runs both pkgctl daemons (the agent and the keeper), and keeps all of the node's files in one directory.
    #[command(after_help = serve::EXAMPLES)]
    Serve(Serve),
    /// Run a quorum witness for one or more two-node clusters
    ///
    /// The witness provides a third vote, so that a cluster survives the loss of either node. All clusters share one port.
    #[command(after_help = witness::EXAMPLES)]
    Witness(witness::WitnessArgs),
    /// Bootstrap a cluster from conf/cluster_nodes (run once per node)
    #[command(after_help = first_boot::EXAMPLES)]
    FirstBoot(FirstBoot),
    /// Demonstrate failover in a temporary cluster on this machine
    ///
    /// Uses network namespaces, and needs neither root nor an installation. Exits with 0 only if the cluster recovered
    /// from every fault without split-brain. Without --fault or --postgresql, it first runs with leases disabled, to show
    /// that split-brain would be detected.
    ///
    /// Where namespaces are denied, it runs on loopback addresses, without a floating IP, network faults or that self-test.
    #[command(name = "demo")]
    DemoWithOptions(crate::lab::demo::DemoOptions),
    /// `demo` without the options that were added after 0.2.0.
    #[command(skip)]
    Demo(crate::lab::demo::DemoArgs),
    /// Generate shell completions
    ///
    /// Example: `pkgctl completions bash > /etc/bash_completion.d/pkgctl`
    Completions(Completions),
    /// Run this node's agent (used by pkgctl-agent.service)
    Agent(AgentArgs),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::administration::{leave, standalone};

    #[test]
    fn examples_fit_a_narrow_terminal_and_show_commands_that_parse() {
        let all = [
            EXAMPLES,
            fence::EXAMPLES,
            raft::EXAMPLES,
            crate::cli::definitions::new::EXAMPLES,
            leave::EXAMPLES,
            standalone::EXAMPLES,
            serve::EXAMPLES,
            first_boot::EXAMPLES,
            kv::verbs::EXAMPLES,
            history::EXAMPLES,
            maintenance::EXAMPLES,
            plan::EXAMPLES,
            witness::EXAMPLES,
            crate::cli::administration::replica::EXAMPLES,
        ]
        .join("\n");
        for line in all.lines() {
            assert!(line.chars().count() <= 80, "{line}");
        }
        let whole = all.replace(" \\\n      ", " ");
        let examples: Vec<&str> = whole.lines().filter_map(|line| line.strip_prefix("  pkgctl ")).collect();
        assert!(examples.len() > 20, "{examples:?}");
        for example in examples {
            // Two spaces separate the command from its description.
            let words = example.split("  ").next().unwrap().split_whitespace();
            let parsed = crate::cli::help::command().try_get_matches_from(std::iter::once("pkgctl").chain(words));
            assert!(parsed.is_ok(), "{example}: {parsed:?}");
        }
    }
}
