//! The `--yes-i-know` option, shared by the subcommands that ask for confirmation.

use clap::Parser;

/// Confirmation of a dangerous operation.
#[derive(Debug, Parser)]
pub struct Typed {
    /// Skip the confirmation prompt. NAME is the cluster's name; for `fence confirm NODE`, the node's; for `drill`,
    /// the package's
    #[arg(long = "yes-i-know", value_name = "NAME")]
    pub name: Option<String>,
}
