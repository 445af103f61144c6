//! Checks that this node can activate a volume group.

use super::{CHECK_TIMEOUT, Problem, unmet};
use crate::engine::membership::fence::call::CommandOutcome;
use crate::host::block::lvm_system_id;
use crate::host::command::{self, Keep};

/// Checks that LVM has a system ID and can see the group, whichever node owns it.
pub(super) async fn check_volume_group(group: &str) -> Result<(), Problem> {
    check_system_id().await?;
    match lvm(&["vgs", "--foreign", "--noheadings", "-o", "vg_name", group]).await {
        CommandOutcome::Ran { code: 0, .. } | CommandOutcome::Absent => Ok(()),
        CommandOutcome::Ran { output: why, .. } | CommandOutcome::Failed { why } => unmet(
            format!("LVM cannot find volume group {group}: {why}"),
            "attach the group's devices to that node; `vgs --foreign` and `pvs` list what is available",
        ),
    }
}

/// Checks that LVM is installed and has a system ID. Any other failure is left to the search for the group.
async fn check_system_id() -> Result<(), Problem> {
    match lvm(&["systemid"]).await {
        CommandOutcome::Absent => unmet("LVM is not installed", "install lvm2 on that node"),
        CommandOutcome::Ran { code: 0, output } if lvm_system_id(&output).is_none() => unmet(
            "LVM has no system ID, which it needs to record which node owns a volume group",
            "set system_id_source = \"uname\" in /etc/lvm/lvm.conf on that node",
        ),
        CommandOutcome::Ran { .. } | CommandOutcome::Failed { .. } => Ok(()),
    }
}

async fn lvm(arguments: &[&str]) -> CommandOutcome {
    command::run("lvm", arguments, CHECK_TIMEOUT, Keep::End).await
}
