//! The subcommands that run or install the agent: `agent`, `serve`, `witness`, `node start`, `node stop` and `setup`.
//!
//! [`home`] supervises a node in a directory, without systemd. [`setup`] installs a node under systemd.

pub mod home;
pub mod setup;

use std::process::ExitCode;

use crate::cli::grammar::GlobalOptions;
use crate::cli::installation::agent::AgentArgs;
use crate::daemon;

/// Runs `pkgctl agent`.
pub fn run(args: &GlobalOptions, agent: &AgentArgs) -> ExitCode {
    let options = daemon::Options {
        root: args.root.clone(),
        config: agent.config.clone(),
        name: agent.name.clone(),
        listen: agent.listen,
        no_keeper: agent.no_keeper,
        with_parent: agent.with_parent,
    };
    // Only the machine's own node under systemd may write to /etc.
    let is_system_node = args.root.is_none() && agent.no_keeper;
    daemon::run(&options, is_system_node.then_some(setup::needrestart::install_if_needed))
}
