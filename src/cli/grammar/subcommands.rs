//! The top-level subcommands, with their help texts.

use clap::Subcommand;

use super::{ClusterCommand, NodeCommand, RaftCommand, ReplicaCommand, examples};
use crate::cli::administration::fence::FenceArgs;
use crate::cli::administration::{fence, kv, raft, replica};
use crate::cli::definitions::apply::Apply;
use crate::cli::definitions::edit::Edit;
use crate::cli::definitions::import;
use crate::cli::definitions::init::Delete;
use crate::cli::definitions::new::New;
use crate::cli::definitions::show::Show;
use crate::cli::definitions::sync::SyncFiles;
use crate::cli::definitions::target::{CheckCommand, InitCommand};
use crate::cli::everyday::exec::Exec;
use crate::cli::everyday::logs::Logs;
use crate::cli::everyday::maintenance;
use crate::cli::everyday::reload::Reload;
use crate::cli::everyday::rollout::Restart;
use crate::cli::everyday::run::{Clear, RunCommand};
use crate::cli::everyday::status::StatusArgs;
use crate::cli::everyday::stop::{HaltCommand, Stop};
use crate::cli::everyday::switch::Move;
use crate::cli::installation::agent::AgentArgs;
use crate::cli::installation::first_boot::{self, FirstBoot};
use crate::cli::installation::manual::Completions;
use crate::cli::installation::serve::{self, Serve};
use crate::cli::installation::setup::SetupArgs;
use crate::cli::installation::witness;
use crate::cli::monitoring::doctor::Doctor;
use crate::cli::monitoring::{history, plan, ui};
use crate::cli::testing::{drill, notify, tune};
use crate::lab::demo::DemoArgs;

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a package from its file, or update it with --update
    ///
    /// A new package is halted until `pkgctl run`.
    #[command(after_help = examples::INIT)]
    Init(InitCommand),
    /// List the packages with their states, owners and nodes
    #[command(after_help = examples::LIST)]
    List,
    /// Print a package's stored definition as a package file
    #[command(after_help = examples::SHOW)]
    Show(Show),
    /// Edit a package's stored definition in $VISUAL or $EDITOR
    ///
    /// Comments are not stored. A failed edit is kept in a file, which the error names; it can contain secrets, so delete
    /// it afterwards.
    #[command(after_help = examples::EDIT)]
    Edit(Edit),
    /// Create and update packages from a directory of package files
    ///
    /// All files are validated before anything is changed. New packages are halted until `pkgctl run`.
    #[command(after_help = examples::APPLY)]
    Apply(Apply),
    /// Copy a package's files and units from one node to its others
    ///
    /// It copies what differs in `compare_files` and in the package's units and drop-ins. It keeps the replaced versions,
    /// deletes nothing, and restarts no service. A node on which `validate` fails gets its previous files back.
    #[command(after_help = crate::cli::definitions::sync::EXAMPLES)]
    Sync(SyncFiles),
    /// Check that a package's nodes meet its requirements (read-only)
    #[command(after_help = examples::CHECK)]
    Check(CheckCommand),
    /// Start a package and re-enable its nodes (alias: start)
    ///
    /// Undoes `pkgctl stop` and `pkgctl halt`, and resets the package's failure counts and retry delays.
    #[command(alias = "start", after_help = examples::RUN)]
    Run(RunCommand),
    /// Stop a package on its active node, so that a standby takes over
    ///
    /// The node stays disabled for the package until `pkgctl run`. If no standby is eligible, the package stays down.
    /// The package's replicated and `on = "every-node"` resources also stop on that node; `pkgctl move` keeps them
    /// running. To stop the package on all nodes, use `pkgctl halt`.
    #[command(after_help = examples::STOP)]
    Stop(Stop),
    /// Stop a package on all nodes until `pkgctl run`
    #[command(after_help = examples::HALT)]
    Halt(HaltCommand),
    /// Move a package to another node gracefully (switchover)
    #[command(after_help = examples::MOVE)]
    Move(Move),
    /// Restart a package; it may move to a standby
    ///
    /// A package restarts on its current node, unless it has replicated or `on = "every-node"` resources. Those restart
    /// one node at a time, standbys first, and the package moves to a healthy standby if there is one. Dependent
    /// packages stop first and start again afterwards.
    #[command(after_help = examples::RESTART)]
    Restart(Restart),
    /// Reload a package's services without stopping them
    ///
    /// A program, container or PostgreSQL server receives SIGHUP, a script or OCF agent runs its `reload` action, a
    /// systemd unit gets `systemctl reload`, and DRBD gets `drbdadm adjust`.
    #[command(after_help = examples::RELOAD)]
    Reload(Reload),
    /// Run a command inside a package's namespace
    ///
    /// You must be root on the node where the resource runs. The command runs as root in the resource's PID and mount
    /// namespaces, with the resource's environment. For a `systemd` or `container` resource, it runs on the host,
    /// without the unit's or container's environment. pkgctl exits with the command's exit code.
    #[command(after_help = examples::EXEC)]
    Exec(Exec),
    /// End the retry delay of a package that failed on a node
    ///
    /// The node may then run the package again. The failure count is kept; `pkgctl run` resets it.
    #[command(after_help = examples::CLEAR)]
    Clear(Clear),
    /// Delete a package that is new or was stopped with `halt`
    #[command(after_help = examples::DELETE)]
    Delete(Delete),
    /// Show the cluster and its packages, or one package in detail
    #[command(after_help = examples::STATUS)]
    Status(StatusArgs),
    /// Show a package's log: program output and pkgctl's messages
    #[command(after_help = examples::LOGS)]
    Logs(Logs),
    /// Monitor and manage the cluster in the terminal
    #[command(after_help = examples::TOP)]
    Top,
    /// Monitor and manage the cluster in the web UI
    #[command(after_help = examples::UI)]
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
    #[command(after_help = examples::WHY)]
    Why(plan::WhyArgs),
    /// Check whether a failover would work now
    ///
    /// Each finding is either a problem or advice. Exits with 1 if there is a problem, and otherwise with 0.
    #[command(after_help = examples::DOCTOR)]
    Doctor(Doctor),
    /// Create or join a cluster; manage members and remote users
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Inspect Raft and manage leadership
    #[command(subcommand, after_help = raft::EXAMPLES)]
    Raft(RaftCommand),
    /// Read and write the replicated key-value store
    #[command(subcommand, after_help = kv::verbs::EXAMPLES)]
    Kv(kv::verbs::Kv),
    /// Configure fence devices (ClusterLabs agents) and fence nodes
    #[command(subcommand, after_help = fence::EXAMPLES)]
    Fence(FenceArgs),
    /// List the nodes; start, stop or drain one, or set its capacities
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show, seed and rebuild the copies of replicated data
    #[command(subcommand, after_help = replica::EXAMPLES)]
    Replica(ReplicaCommand),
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
    Demo(DemoArgs),
    /// Generate shell completions
    ///
    /// Example: `pkgctl completions bash > /etc/bash_completion.d/pkgctl`
    Completions(Completions),
    /// Run this node's agent (used by pkgctl-agent.service)
    Agent(AgentArgs),
    New(New),
}

impl Command {
    /// Whether `--verbose` was given.
    pub(super) fn is_verbose(&self) -> bool {
        match self {
            Self::Run(args) => args.verbose,
            Self::Stop(args) => args.verbose,
            Self::Halt(args) => args.verbose,
            Self::Move(args) => args.verbose,
            Self::Restart(args) => args.verbose,
            Self::Drill(args) => args.verbose,
            Self::Cluster(ClusterCommand::Join(args)) => args.verbose,
            Self::Cluster(ClusterCommand::Remove(args)) | Self::Raft(RaftCommand::Remove(args)) => args.verbose,
            Self::Node(NodeCommand::Stop(args)) => args.verbose,
            Self::Node(NodeCommand::Leave(args)) => args.verbose,
            Self::Node(NodeCommand::Drain(args)) => args.verbose,
            _ => false,
        }
    }

    /// The subcommand's name, if it acts only on the local machine.
    pub(super) fn local_name(&self) -> Option<&'static str> {
        match self {
            Self::Agent(_) => Some("agent"),
            Self::Serve(_) => Some("serve"),
            Self::Witness(_) => Some("witness"),
            Self::FirstBoot(_) => Some("first-boot"),
            Self::Demo(_) => Some("demo"),
            Self::Setup(_) => Some("setup"),
            Self::Node(NodeCommand::Start) => Some("node start"),
            Self::Node(NodeCommand::Stop(_)) => Some("node stop"),
            _ => None,
        }
    }
}
