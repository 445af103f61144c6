//! The `--yes-i-know` option, shared by the subcommands that ask for confirmation.

use clap::Parser;

/// Confirmation of a dangerous operation.
#[derive(Debug, Parser)]
pub struct Typed {
    /// Skip the confirmation prompt. NAME is the name that the prompt would ask for: the node for `fence confirm NODE`
    /// and `cluster erase`,
    /// the package for `drill`, and otherwise the cluster
    #[arg(long = "yes-i-know", value_name = "NAME")]
    pub name: Option<String>,
}
