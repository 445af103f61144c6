//! `pkgctl setup`: installs a node from the binary alone, ready to create or join a cluster.
//!
//! - `address`: chooses the listen address. `firewall`: suggests how to open the port.
//! - `start`: starts the services and explains failures. `shared`: templates and examples. `remove`: uninstalls.
//! - `needrestart`: services that a library upgrade must not restart.
//! - `kernel`: warnings about missing kernel features. `manual`: the documentation.
//! - `shell_help`: man pages and completion scripts.

mod address;
mod firewall;
mod kernel;
mod manual;
pub(super) mod needrestart;
mod remove;
mod shared;
mod shell_help;
mod start;

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::Serialize;

use self::firewall::Firewall;
use crate::atomic_file::{AtomicFile, PRIVATE};
use crate::bounded;
use crate::cli::exit::Failed;
use crate::cli::grammar::GlobalOptions;
use crate::cli::installation::setup::SetupArgs;
use crate::cli::report;
use crate::config::{Config, FILE_LIMIT, PORT_DEFAULT, Places};

/// The path of the binary in the unit files.
const PROGRAM: &str = "/usr/bin/pkgctl";
/// The running binary.
const RUNNING_PROGRAM: &str = "/proc/self/exe";
const CONFIG: &str = "/etc/pkgctl/agent.toml";
const UNITS: &str = "/etc/systemd/system";
/// Where distribution packages install their units.
const UNITS_OF_PACKAGES: [&str; 2] = ["/usr/lib/systemd/system", "/lib/systemd/system"];
const CONFIG_TEMPLATE: &str = include_str!("../../../conf/agent.toml");
const UNIT_FILES: [(&str, &str); 4] = [
    ("pkgctl-keeper.service", include_str!("../../../systemd/pkgctl-keeper.service")),
    ("pkgctl-agent.service", include_str!("../../../systemd/pkgctl-agent.service")),
    ("pkgctl-lease@.service", include_str!("../../../systemd/pkgctl-lease@.service")),
    ("pkgctl-shutdown.service", include_str!("../../../systemd/pkgctl-shutdown.service")),
];

/// The result, for `--json`.
#[derive(Debug, Default, Serialize)]
struct Done {
    /// The listen address in `agent.toml`.
    listen: String,
    /// Files that were written.
    written: Vec<PathBuf>,
    /// The commands that open the port. Empty if no firewall was detected.
    open: Vec<String>,
    /// Whether agent and keeper were started.
    started: bool,
    /// Files that were removed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed: Vec<PathBuf>,
    /// Whether a file was written or removed, or the agent was not running before.
    changed: bool,
    /// Kernel requirements that this machine does not meet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<kernel::Warning>,
}

/// Runs `pkgctl setup`, printing each step.
pub fn run(args: &GlobalOptions, verb: &SetupArgs) -> ExitCode {
    let was_running = UnixStream::connect(Places::under(None).api_socket()).is_ok();
    match set_up(args, verb) {
        Ok(mut done) if args.json => {
            done.changed = !done.written.is_empty() || !done.removed.is_empty() || (done.started && !was_running);
            print_line(&serde_json::to_string(&done).unwrap_or_default());
            ExitCode::SUCCESS
        }
        Ok(_) => ExitCode::SUCCESS,
        Err(failed) => report(args, &failed),
    }
}

fn set_up(args: &GlobalOptions, verb: &SetupArgs) -> Result<Done, Failed> {
    if args.root.is_some() {
        return Err(Failed::usage(
            "setup cannot be used with --root; to run a node from a directory, use `pkgctl serve DIR`; nothing was changed".into(),
        ));
    }
    if !nix::unistd::geteuid().is_root() {
        return Err(Failed::usage(
            "`pkgctl setup` writes to /etc and starts services: run it as root; nothing was changed".into(),
        ));
    }
    if !verb.configure_only && !crate::host::systemd::is_booted() {
        return Err(Failed::usage(
            "systemd is not running; nothing was changed. `pkgctl serve DIR` runs a node in the foreground".into(),
        ));
    }
    if verb.remove {
        return remove::remove(args);
    }
    if let Some((listen, file)) =
        verb.listen.and_then(|listen| Some((listen, address::floating_ip_config(listen.ip())?)))
    {
        return Err(Failed::usage(format!(
            "{} is a floating address (configured in {file}): specify this machine's own address; nothing was changed",
            listen.ip()
        )));
    }
    let progress = |text: &str| {
        if !args.json {
            print_line(text)
        }
    };
    let detail = |text: &str| {
        if verb.verbose {
            progress(text);
        }
    };
    let existing = configured()?;
    let listen = match existing.as_ref().and_then(|config| config.listen) {
        Some(listen) if verb.listen.is_none_or(|wanted| wanted == listen) => listen,
        Some(listen) => {
            let what =
                format!("{CONFIG} already sets listen = \"{listen}\"; nothing was changed. Edit the file to change it");
            return Err(Failed::usage(what));
        }
        None => verb.listen.map_or_else(|| address::own(PORT_DEFAULT), Ok)?,
    };
    let mut written = Vec::new();
    if existing.is_some() {
        detail(&format!("kept the existing {CONFIG}"));
        make_private(Path::new(CONFIG))?;
    } else {
        let text = CONFIG_TEMPLATE.replace("listen = \"10.0.0.1:7420\"", &format!("listen = \"{listen}\""));
        write(Path::new(CONFIG), text.as_bytes(), PRIVATE)?;
        progress(&format!("wrote {CONFIG}: the other nodes reach this one at {listen}"));
        written.push(PathBuf::from(CONFIG));
    }
    if verb.configure_only {
        return Ok(Done { listen: listen.to_string(), written, ..Done::default() });
    }
    // Print the warnings first, since they may explain a failed start.
    let warnings = kernel::check();
    for warning in &warnings {
        progress(&format!("warning: {warning}"));
    }
    let is_upgrade = Path::new(PROGRAM).exists();
    let program = install_program()?.inspect(|path| detail(&format!("wrote {}", path.display())));
    let is_upgrade = is_upgrade && program.is_some();
    written.extend(program);
    for (name, text) in UNIT_FILES {
        written.extend(install_unit(name, text)?.inspect(|path| detail(&format!("wrote {}", path.display()))));
    }
    let mut shared = shared::install(Path::new(shared::DIR))?;
    if !is_packaged() {
        shared.extend(manual::install(Path::new(manual::DIR))?);
        shared.extend(shell_help::install(Path::new("/"))?);
    }
    for path in shared.into_iter().chain(needrestart::install(needrestart::PATH.as_ref())?) {
        detail(&format!("wrote {}", path.display()));
        written.push(path);
    }
    start::start()?;
    progress("the keeper and agent are running and enabled at boot");
    let open = Firewall::found().map_or_default(|firewall| firewall.open(listen.port()));
    if open.is_empty() {
        progress(&format!("port {}, tcp and udp, must be open between the nodes", listen.port()));
    } else {
        progress(&format!("open the firewall for the other nodes:\n  {}", open.join("\n  ")));
    }
    let is_member = Places::under(None).state_dir().join("node.json").exists();
    progress(match (is_upgrade, is_member) {
        (true, _) => {
            "next: run `systemctl restart pkgctl-agent` to switch to the new version; packages are not interrupted"
        }
        (false, true) => "this machine already has cluster data; `pkgctl status` shows whether it is still a member",
        (false, false) => "next: `pkgctl cluster init` on the first node, `pkgctl cluster join TOKEN` on the others",
    });
    Ok(Done { listen: listen.to_string(), written, open, warnings, started: true, ..Done::default() })
}

fn print_line(text: &str) {
    // Continue the setup even if standard output is closed.
    let _ = writeln!(anstream::stdout(), "{text}");
}

/// Reads `agent.toml`, if it exists.
fn configured() -> Result<Option<Config>, Failed> {
    match bounded::read_text(Path::new(CONFIG), FILE_LIMIT) {
        Ok(text) => Config::parse(CONFIG, &text).map(Some).map_err(|problems| Failed::usage(problems.to_string())),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(Failed::usage(format!("{CONFIG} cannot be read: {e}; nothing was changed"))),
    }
}

/// Copies the running binary to [`PROGRAM`]. Returns `None` if that file is already identical.
fn install_program() -> Result<Option<PathBuf>, Failed> {
    let failed =
        |e: io::Error| Failed::outcome(format!("cannot read the pkgctl executable: {e}; it was not installed"));
    let running = fs::metadata(RUNNING_PROGRAM).map_err(failed)?;
    if fs::metadata(PROGRAM).is_ok_and(|existing| (existing.dev(), existing.ino()) == (running.dev(), running.ino())) {
        return Ok(None);
    }
    let program = fs::read(RUNNING_PROGRAM).map_err(failed)?;
    let is_executable = fs::metadata(PROGRAM).is_ok_and(|existing| existing.mode() & 0o111 == 0o111);
    if is_executable && fs::read(PROGRAM).is_ok_and(|existing| existing == program) {
        return Ok(None);
    }
    write(Path::new(PROGRAM), &program, 0o755)?;
    Ok(Some(PROGRAM.into()))
}

/// Installs a unit unless a distribution package provides it. A differing file is saved as `.service.old`.
fn install_unit(name: &str, text: &str) -> Result<Option<PathBuf>, Failed> {
    if UNITS_OF_PACKAGES.iter().any(|dir| Path::new(dir).join(name).exists()) {
        return Ok(None);
    }
    let path = Path::new(UNITS).join(name);
    match fs::read(&path) {
        Ok(existing) if existing == text.as_bytes() => return Ok(None),
        Ok(existing) => write(&path.with_extension("service.old"), &existing, 0o644)?,
        Err(_) => {}
    }
    write(&path, text.as_bytes(), 0o644)?;
    Ok(Some(path))
}

/// Replaces a file atomically, which also works for a running executable.
fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Failed> {
    let written = || {
        let dir = path.parent().unwrap_or(Path::new("/"));
        fs::create_dir_all(dir)?;
        let new = AtomicFile::new(path, PRIVATE)?;
        new.file().write_all(bytes)?;
        new.file().set_permissions(fs::Permissions::from_mode(mode))?;
        new.sync_and_commit()
    };
    let kept = "the steps above were completed, and it is safe to run `pkgctl setup` again";
    written().map_err(|e: io::Error| Failed::outcome(format!("{} cannot be written: {e}; {kept}", path.display())))
}

/// The configuration can hold the tokens of webhooks.
fn make_private(path: &Path) -> Result<(), Failed> {
    let correct = || {
        if fs::metadata(path)?.permissions().mode() & 0o777 == PRIVATE {
            return Ok(());
        }
        fs::set_permissions(path, fs::Permissions::from_mode(PRIVATE))
    };
    correct().map_err(|e: io::Error| Failed::outcome(format!("cannot set the mode of {} to 0600: {e}", path.display())))
}

/// Whether the deb or rpm is installed.
fn is_packaged() -> bool {
    let (unit, _) = UNIT_FILES[0];
    UNITS_OF_PACKAGES.iter().any(|dir| Path::new(dir).join(unit).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_configuration_becomes_private() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(make_private(file.path()).is_ok());
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn configuration_template_has_one_listen_placeholder() {
        assert_eq!(CONFIG_TEMPLATE.matches("listen = \"10.0.0.1:7420\"").count(), 1);
        let config = Config::parse(CONFIG, CONFIG_TEMPLATE).unwrap();
        assert!(config.listen.is_some() && UNIT_FILES[1].1.contains(PROGRAM) && UNIT_FILES[0].1.contains(CONFIG));
    }
}
