//! Checks that this node can run a container image.

use std::path::Path;

use super::{CHECK_TIMEOUT, Problem};
use crate::engine::membership::fence::call::CommandOutcome;
use crate::host::command::{self, Keep};
use crate::package::kind::container::PODMAN;

/// The ID of an image. None if Podman is missing, which has its own finding.
pub(super) async fn id(image: &str) -> Result<Option<String>, Problem> {
    if !crate::host::systemd::is_booted() || !Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        let remedy = "run the node with systemd, and boot it with systemd.unified_cgroup_hierarchy=1";
        return Err(("containers need systemd and cgroups v2".to_owned(), remedy.to_owned()));
    }
    let arguments = ["--log-level=error", "image", "inspect", "--format={{.Id}}", image];
    match command::run(PODMAN, &arguments, CHECK_TIMEOUT, Keep::End).await {
        CommandOutcome::Ran { code: 0, output } => Ok(output.split_whitespace().last().map(str::to_owned)),
        CommandOutcome::Absent => Ok(None),
        CommandOutcome::Ran { output: why, .. } | CommandOutcome::Failed { why } => Err((
            format!("the image {image} is not available: {}", why.trim()),
            format!("run `podman pull {image}` or `podman load` as root on that node; pkgctl never pulls"),
        )),
    }
}
