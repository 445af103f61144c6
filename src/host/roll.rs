//! Runs a roll's command, or reboots, at most once for each step.
//!
//! A step is claimed by a directory, which is durable before anything begins. The command runs in a systemd scope of its own and
//! writes its exit code there, so it needs no agent. It holds a lock on its output, which shows whether it still runs.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use itertools::Itertools;

use super::command::{self, Keep};
use super::{boot, loopback_demo, systemd};
use crate::atomic_file::{self, PRIVATE, sync_parent};
use crate::config::Places;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::{ClusterId, LogIndex};
use crate::package::NodeName;

const OUTPUT_MAX_BYTES: u64 = 256 << 10;
const REBOOT_REQUEST_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandState {
    NotStarted,
    Running,
    Exited(i32),
    /// It was claimed, and has ended without an exit code.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RebootState {
    NotRequested,
    Requested,
    Done,
}

/// The files of one step on this node.
#[derive(Clone)]
pub(crate) struct StepFiles {
    directory: PathBuf,
    /// Not on the disk of the store, which a talkative command could fill.
    pub output: PathBuf,
}

impl StepFiles {
    pub(crate) fn new(places: &Places, cluster: ClusterId, step: LogIndex) -> Self {
        let name = format!("{cluster}-{step}");
        Self {
            directory: places.state_dir().join("rolls").join(&name),
            output: places.log_dir().join("rolls").join(format!("{name}.txt")),
        }
    }

    fn claim(&self) -> io::Result<()> {
        self.create_parents()?;
        fs::create_dir(&self.directory)?;
        self.directory.ancestors().take(2).try_for_each(sync_parent)
    }

    fn create_parents(&self) -> io::Result<()> {
        let mut parents = self.directory.parent().into_iter().chain(self.output.parent());
        parents.try_for_each(|parent| DirBuilder::new().recursive(true).mode(0o700).create(parent))
    }

    pub(crate) fn command_state(&self) -> io::Result<CommandState> {
        if !self.directory.try_exists()? {
            return Ok(CommandState::NotStarted);
        }
        // The lock comes first, because the command can end between the two.
        let is_locked = match File::open(&self.output) {
            Ok(output) => matches!(output.try_lock(), Err(TryLockError::WouldBlock)),
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(error),
        };
        // A daemon that the command has started can keep the lock.
        let code = fs::read_to_string(self.directory.join("exit-code")).ok().and_then(|text| text.trim().parse().ok());
        Ok(match code {
            Some(code) => CommandState::Exited(code),
            None if is_locked => CommandState::Running,
            None => CommandState::Lost,
        })
    }

    /// Needs the context of a tokio runtime, which reaps the process.
    pub(crate) fn start_command(&self, words: &[String], node: &NodeName) -> io::Result<()> {
        self.claim()?;
        let script = self.directory.join("script");
        let line = words.iter().map(|word| quoted(word)).join(" ");
        let result = quoted(&self.directory.join("exit-code").to_string_lossy());
        // In a subshell, so that no word is taken for a builtin. The script can contain secrets.
        atomic_file::write(
            &script,
            format!("rm \"$0\"\n(exec {line})\necho $? >{result}\nsync {result}\n").as_bytes(),
        )?;
        let output = File::options().append(true).create(true).mode(PRIVATE).open(&self.output)?;
        output.lock()?;
        let mut shell = if systemd::is_booted() {
            let mut scope = command::prepare("systemd-run");
            scope.args(["--scope", "--quiet", "--collect", "--description=pkgctl node roll", "/bin/sh"]);
            scope
        } else {
            command::prepare("/bin/sh")
        };
        shell.arg(script).envs([("HOME", "/root"), ("PKG_NODE", node.as_str())]).kill_on_drop(false);
        shell.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).spawn().map(drop)
    }

    /// The end of the command's output, and whether there is more.
    pub(crate) fn read_output(&self) -> io::Result<(String, bool)> {
        let mut file = File::open(&self.output)?;
        let skipped = file.metadata()?.len().saturating_sub(OUTPUT_MAX_BYTES);
        file.seek(SeekFrom::Start(skipped))?;
        let mut bytes = Vec::new();
        file.take(OUTPUT_MAX_BYTES).read_to_end(&mut bytes)?;
        Ok((String::from_utf8_lossy_owned(bytes), skipped > 0))
    }

    pub(crate) fn reboot_state(&self) -> io::Result<RebootState> {
        if !self.directory.try_exists()? {
            return Ok(RebootState::NotRequested);
        }
        let is_same_boot = boot::read_record::<()>(&self.directory.with_extension("boot")).is_some();
        Ok(if is_same_boot { RebootState::Requested } else { RebootState::Done })
    }

    pub(crate) fn claim_reboot(&self) -> io::Result<()> {
        if !systemd::is_booted() {
            return Err(io::Error::other("the node does not run systemd"));
        }
        // It sees the systemd of the machine that runs the demo.
        if loopback_demo::is_node() {
            return Err(io::Error::other("a node of the demo cannot reboot"));
        }
        // A claim without this record would look like a completed reboot.
        self.create_parents()?;
        boot::write_record(&self.directory.with_extension("boot"), &())?;
        self.claim()
    }
}

/// Asks systemd for a clean reboot.
pub(crate) async fn reboot() -> Result<(), String> {
    match command::run("systemctl", &["reboot", "--no-block"], REBOOT_REQUEST_WITHIN, Keep::End).await {
        CommandOutcome::Ran { code: 1.., output } => Err(format!("`systemctl reboot` has failed: {output}")),
        CommandOutcome::Absent => Err("systemctl is not installed".to_owned()),
        // The shutdown itself can kill the request.
        CommandOutcome::Ran { .. } | CommandOutcome::Failed { .. } => Ok(()),
    }
}

fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
