//! In-place upgrade: the keeper executes the newly installed binary. The lease and the resources belong to the process,
//! so they survive the exec.
//!
//! ```text
//! request ─ the new binary confirms compatibility ─ wait until no operation is in progress ─ exec
//! ```
//!
//! The kernel's timers keep running. If the new binary fails to start, addresses are blocked and programs killed on
//! schedule. It has most of one guard slice in which to resume.
//!
//! - `state`: the data passed across the exec.

mod state;

pub(crate) use state::FORMAT;
pub use state::Inherited;

use std::convert::Infallible;
use std::ffi::{CString, OsString};
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::thread::Builder;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::execv;

use super::command::{CAN_RESUME, RESUME};
use super::event_loop::Daemon;
use crate::engine::HolderTime;
use crate::engine::base::codec;
use crate::host::inherited::Descriptors;

/// How long the agent's frames are left unread, so that running commands finish and no new ones start.
const PAUSE: Duration = Duration::from_secs(2);
/// Interval between two such pauses.
const BETWEEN_PAUSES: Duration = Duration::from_secs(10);

/// An attempt that takes this long has waited for a thread whose disk may hang. Repeating it every turn would delay renewals.
const SLOW_ATTEMPT: Duration = Duration::from_millis(40);

/// The progress of an upgrade.
#[derive(Debug, Default)]
pub(super) enum Upgrade {
    #[default]
    None,
    /// Checking whether the new binary can resume from this keeper's state.
    Trial(Receiver<Result<PathBuf, String>>),
    /// Waiting for an idle moment. The agent's frames are not read during `pause`.
    Due { program: PathBuf, pause: (HolderTime, HolderTime), retry_at: HolderTime },
}

impl Daemon {
    /// Begins an upgrade, unless one is in progress.
    pub(super) fn upgrade(&mut self) {
        match self.upgrade {
            Upgrade::None => {}
            Upgrade::Trial(_) | Upgrade::Due { .. } => return,
        }
        let (sender, receiver) = channel();
        let asks = Builder::new().name("pkgctl-upgrade".into()).spawn(move || {
            // Fails only while the process is exiting.
            let _ = sender.send(program().and_then(check_can_resume));
        });
        match asks {
            Ok(_) => self.upgrade = Upgrade::Trial(receiver),
            Err(why) => self.abort_upgrade(&why.to_string()),
        }
    }

    /// Whether reading from the agent is suspended.
    pub(super) fn is_pausing(&self) -> bool {
        let Upgrade::Due { pause: (from, until), .. } = &self.upgrade else { return false };
        let now = self.time();
        *from <= now && now < *until && self.core().is_settled()
    }

    /// Advances the upgrade. Called in every loop iteration.
    pub(super) fn advance_upgrade(&mut self) {
        match &mut self.upgrade {
            Upgrade::None => {}
            Upgrade::Trial(receiver) => match receiver.try_recv() {
                Ok(Ok(program)) => {
                    let now = self.time();
                    self.upgrade = Upgrade::Due { program, pause: (now, now + PAUSE), retry_at: now };
                    self.watch_agent();
                }
                Ok(Err(why)) => self.abort_upgrade(&why),
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => self.abort_upgrade("cannot query the new executable"),
            },
            Upgrade::Due { program, pause, retry_at } => {
                let program = program.clone();
                let pause = *pause;
                let retry_at = *retry_at;
                let now = self.clock.now().holder;
                if retry_at <= now
                    && let Some(Err(why)) = self.try_exec(&program)
                {
                    self.abort_upgrade(&why);
                } else if pause.1 <= now {
                    let next = self.time() + BETWEEN_PAUSES;
                    self.upgrade = Upgrade::Due { program, pause: (next, next + PAUSE), retry_at };
                    self.resume_agent_reads();
                } else if now + SLOW_ATTEMPT <= self.clock.now().holder {
                    self.upgrade = Upgrade::Due { program, pause, retry_at: now + PAUSE / 2 };
                }
                self.watch_agent();
            }
        }
    }

    fn abort_upgrade(&mut self, why: &str) {
        self.upgrade = Upgrade::None;
        self.note(format!(
            "cannot upgrade the keeper in place, so it remains at pkgctl {}: {why}. Nothing was interrupted. To \
             upgrade, drain this node and restart the keeper",
            crate::engine::model::level::program_version()
        ));
    }

    /// Executes `program`. Returns `None` if the keeper is busy, or an error if the exec fails.
    fn try_exec(&mut self, program: &Path) -> Option<Result<Infallible, String>> {
        let mut kept = Descriptors::default();
        let state = self.inherited(&mut kept)?;
        Some(exec(program, &state, kept))
    }
}

fn exec(program: &Path, state: &Inherited, mut kept: Descriptors) -> Result<Infallible, String> {
    let failed = |what: &str, errno: Errno| format!("{what}: {}", errno.desc());
    let memory = memfd_create(c"pkgctl-keeper", MFdFlags::MFD_CLOEXEC)
        .map_err(|e| failed("cannot create a memory file for the keeper's state", e))?;
    let mut memory = File::from(memory);
    memory.write_all(&codec::encode(state)).map_err(|e| format!("cannot save the keeper's state: {e}"))?;
    let number = kept.add(memory.as_fd());
    let own = std::env::args_os().filter(|word| !word.to_string_lossy().starts_with(&format!("--{RESUME}=")));
    let words = own.chain([OsString::from(format!("--{RESUME}={number}"))]);
    let text = |word: OsString| {
        CString::new(word.into_vec()).map_err(|_| "the keeper's command line contains a NUL byte".to_owned())
    };
    let words = words.map(text).collect::<Result<Vec<_>, _>>()?;
    let path = text(program.as_os_str().to_owned())?;
    let left = kept.leave_open(true).and_then(|()| execv(&path, &words));
    let _ = kept.leave_open(false);
    left.map_err(|errno| failed(&format!("cannot execute {}", program.display()), errno))
}

/// The path of this binary, without the suffix that the kernel adds once the file has been replaced.
fn program() -> Result<PathBuf, String> {
    let own = std::env::current_exe().map_err(|e| format!("cannot locate the keeper's executable: {e}"))?;
    let name = own.to_string_lossy();
    Ok(name.strip_suffix(" (deleted)").map_or_else(|| own.clone(), PathBuf::from))
}

/// Checks that `program` can resume from this state format. Older releases reject the option.
fn check_can_resume(program: PathBuf) -> Result<PathBuf, String> {
    let asked = Command::new(&program)
        .args(["keeper", &format!("--{CAN_RESUME}={FORMAT}")])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    match asked {
        Ok(status) if status.success() => Ok(program),
        Ok(_) => Err(format!("{} cannot resume from this keeper's state", program.display())),
        Err(why) => Err(format!("cannot execute {}: {why}", program.display())),
    }
}
