//! The `--profile` option, shared by the subcommands that create a cluster.

use clap::ValueEnum;

use crate::engine::Profile;

/// The values of `--profile`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ProfileArg {
    /// A lease of 1500 ms
    Default,
    /// A lease of 400 ms; needs SCHED_FIFO on every node
    Fast,
    /// A lease of 4 s, for virtual machines that may stall for a second
    Vm,
    /// A lease of 10 s, for nodes at different sites
    Wan,
    /// A lease of 250 ms; needs SCHED_FIFO on every node, and machines that `pkgctl tune` finds safe for it
    Fastest,
}

impl From<ProfileArg> for Profile {
    fn from(word: ProfileArg) -> Self {
        match word {
            ProfileArg::Default => Profile::Default,
            ProfileArg::Fast => Profile::Fast,
            ProfileArg::Vm => Profile::Vm,
            ProfileArg::Wan => Profile::Wan,
            ProfileArg::Fastest => Profile::Fastest,
        }
    }
}
