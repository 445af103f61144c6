//! Package definitions: the subcommands that write, check, store and delete them.

pub(super) mod apply;
pub(super) mod check;
pub(super) mod edit;
pub mod import;
pub(super) mod init;
pub(super) mod new;
pub(super) mod offline;
pub(super) mod revisions;
pub(super) mod show;
pub(super) mod sync;
pub(super) mod target;
