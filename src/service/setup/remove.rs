//! `pkgctl setup --remove`: uninstalls what `pkgctl setup` installed, but keeps the node's data.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::start::systemctl;
use super::{Done, PROGRAM, UNIT_FILES, UNITS, is_packaged, manual, needrestart, print_line, shared, shell_help};
use crate::cli::exit::Failed;
use crate::cli::grammar::GlobalOptions;
use crate::config::Places;
use crate::daemon::removal::Record;
use crate::host::units::bond;

/// Kept for a reinstallation or for troubleshooting.
const KEPT_DIRECTORIES: &str = "/etc/pkgctl /var/lib/pkgctl /var/log/pkgctl";

/// Stops the node and removes the binary, units and templates. Refuses while the node is a member.
pub(super) fn remove(args: &GlobalOptions) -> Result<Done, Failed> {
    let (first, _) = UNIT_FILES[0];
    if is_packaged() {
        let what = "pkgctl was installed by the package manager: use `apt remove pkgctl` or `dnf remove pkgctl`; nothing \
             was changed";
        return Err(Failed::usage(what.to_owned()));
    }
    let state = Places::under(None).state_dir();
    // A removed node still has its old store, along with a removal record.
    let was_removed = matches!(Record::read(&state), Ok(Some(_)));
    if state.join("node.json").exists() && !was_removed {
        let what = "this machine is still a cluster member; nothing was changed. Remove it gracefully with `pkgctl cluster \
             remove NODE` on another member, or run `pkgctl cluster leave --export DIR` if it is the last one";
        return Err(Failed::rejected(what.to_owned()));
    }
    if Path::new(UNITS).join(first).exists() {
        stop_services()?;
    }
    let units = UNIT_FILES.iter().map(|(name, _)| Path::new(UNITS).join(name));
    let shared_dir = Path::new(shared::DIR);
    let manual_dir = Path::new(manual::DIR);
    let shell_help = shell_help::paths(Path::new("/"));
    let mut removed = Vec::new();
    for path in units
        .chain(shared::paths(shared_dir))
        .chain(manual::paths(manual_dir))
        .chain(shell_help.iter().cloned())
        .chain([needrestart::PATH.into(), PROGRAM.into()])
    {
        removed.extend(remove_if_present(&path)?.then_some(path));
    }
    // Without the lease unit, a bound service could never start again.
    bond::all().and_then(|bound| bound.keys().try_for_each(|unit| bond::remove(unit))).map_err(Failed::outcome)?;
    shared::remove_empty(shared_dir, shared::paths(shared_dir));
    shared::remove_empty(manual_dir, manual::paths(manual_dir));
    systemctl(&[&["daemon-reload"]])?;
    if !args.json {
        print_removed(&removed, &shell_help);
    }
    Ok(Done { removed, ..Done::default() })
}

/// Stops the keeper last and on its own. Otherwise the other units' `ExecStop` would take this for a shutdown of the node,
/// try to move its packages, and fail because the node is not in a cluster.
fn stop_services() -> Result<(), Failed> {
    // Patterns, because earlier releases did not install the shutdown unit, and a stopped unit may not be loaded.
    systemctl(&[
        &["disable", "--quiet", "--now", "pkgctl-agent.service"],
        &["stop", "pkgctl-shutdown.*"],
        &["disable", "--quiet", "--now", "pkgctl-keeper.service"],
        // systemd would list a unit that failed earlier even after its file is gone.
        &["reset-failed", "pkgctl-agent.*", "pkgctl-keeper.*", "pkgctl-shutdown.*"],
    ])
}

fn print_removed(removed: &[PathBuf], shell_help: &[PathBuf]) {
    if removed.iter().any(|path| path.starts_with(manual::DIR)) {
        print_line(&format!("removed the manual from {}", manual::DIR));
    }
    if removed.iter().any(|path| shell_help.contains(path)) {
        print_line("removed the man pages and shell completions");
    }
    for path in removed {
        if !path.starts_with(manual::DIR) && !shell_help.contains(path) {
            print_line(&format!("removed {}", path.display()));
        }
    }
    print_line(&format!("configuration, logs and data were kept; to delete them: rm -r {KEPT_DIRECTORIES}"));
}

/// Removes a file, and returns whether it existed.
fn remove_if_present(path: &Path) -> Result<bool, Failed> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(e) => Err(Failed::outcome(format!(
            "cannot remove {}: {e}; the removal is incomplete, and it is safe to run the command again",
            path.display()
        ))),
    }
}
