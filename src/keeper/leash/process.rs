//! The leash process: `pkgctl leash NAME PARENT DEADLINE`, with two sockets to the keeper as its standard input and
//! output. It arms its kill timer before it starts anything.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::unistd::{ForkResult, Pid, dup2_stdin, dup2_stdout, fork, setsid};

use super::fault::SetupStep;
use super::init;
use super::wire::{FromLeash, deadline};
use crate::engine::base::codec;
use crate::engine::base::time::BootTime;
use crate::host::kill_timer::KillTimer;
use crate::host::loopback_demo;
use crate::host::packets::{Packets, Wait};
use crate::host::process::{Process, block_signals, close_from, die_with_parent, keep_children};
use crate::host::sched;

pub(super) type Failure = (SetupStep, Errno);

struct Sockets {
    /// Connects the leash to the keeper.
    control: Packets,
    /// Connects init to the keeper.
    exec: Packets,
}

/// Runs a leash until it is killed. The arguments are a name for the process title, the parent's PID and the first
/// deadline (CLOCK_BOOTTIME, nanoseconds).
pub fn run(arguments: &[OsString]) -> ExitCode {
    let Some((whose, parent, first)) = parse(arguments) else {
        eprintln!("pkgctl leash is an internal command started by the keeper; nothing was done");
        return ExitCode::from(2);
    };
    let sockets = match take_sockets() {
        Ok(sockets) => sockets,
        Err(errno) => {
            eprintln!("pkgctl leash: the control sockets are missing: {}; nothing was done", errno.desc());
            return ExitCode::FAILURE;
        }
    };
    let control = sockets.control;
    let Err((step, errno)) = serve(&control, sockets.exec, &whose, parent, first);
    let fault = codec::encode(&FromLeash::Fault { step, errno: errno as i32 });
    // Fails if the keeper is gone too.
    let _ = control.send(&fault, &[], None, Wait::No);
    ExitCode::FAILURE
}

fn parse(arguments: &[OsString]) -> Option<(String, Pid, BootTime)> {
    let [whose, parent, first] = arguments else { return None };
    let parent = parent.to_str()?.parse().ok()?;
    Some((whose.to_str()?.to_owned(), Pid::from_raw(parent), BootTime(first.to_str()?.parse().ok()?)))
}

/// Moves the sockets away from standard input and output, which become /dev/null, and closes everything else that was
/// inherited.
fn take_sockets() -> Result<Sockets, Errno> {
    close_from(3)?;
    let moved = |from: std::os::fd::BorrowedFd<'_>| -> Result<OwnedFd, Errno> {
        let fd = fcntl(from, FcntlArg::F_DUPFD_CLOEXEC(3))?;
        // SAFETY: the descriptor was just created and has no other owner.
        Ok(unsafe { std::os::fd::FromRawFd::from_raw_fd(fd) })
    };
    let control = moved(std::io::stdin().as_fd())?;
    let exec = moved(std::io::stdout().as_fd())?;
    let null = File::options().read(true).write(true).open("/dev/null").map_err(os_error)?;
    dup2_stdin(&null)?;
    dup2_stdout(&null)?;
    Ok(Sockets { control: Packets::from_fd(control), exec: Packets::from_fd(exec) })
}

/// Sets up the leash and then applies deadline updates. Returns only on failure. Any exit of this process destroys the
/// namespace.
fn serve(control: &Packets, exec: Packets, whose: &str, parent: Pid, first: BootTime) -> Result<Infallible, Failure> {
    die_with_parent(parent).map_err(|errno| (SetupStep::Parent, errno))?;
    let timer = KillTimer::new().and_then(|mut timer| timer.arm(first).map(|()| timer));
    // From here on, this process dies by the deadline even if it is frozen. No program has run yet.
    let mut timer = timer.map_err(|errno| (SetupStep::Timer, errno))?;
    setsid().map_err(|errno| (SetupStep::Housekeeping, errno))?;
    block_signals().map_err(|errno| (SetupStep::Housekeeping, errno))?;
    keep_children();
    let fifo = request_realtime();
    start_init(control, exec, whose, fifo)?;
    loop {
        match control.receive(Wait::Forever) {
            Ok(Some(packet)) => {
                let Some(at) = deadline(&packet.bytes) else { return Err((SetupStep::Serving, Errno::EBADMSG)) };
                timer.arm(at).map_err(|errno| (SetupStep::Timer, errno))?;
            }
            // The keeper has closed the socket or died.
            Ok(None) => return Err((SetupStep::Serving, Errno::EPIPE)),
            Err(errno) => return Err((SetupStep::Serving, errno)),
        }
    }
}

/// Requests locked memory, OOM protection and SCHED_FIFO. Returns whether SCHED_FIFO was granted, which is reported to
/// the keeper.
pub(super) fn request_realtime() -> bool {
    // The keeper reports the same refusals for itself, once for all its leashes.
    let _ = sched::lock_memory();
    let _ = sched::protect_from_oom();
    sched::prefer_fifo(sched::LEASH_PRIORITY).is_fifo()
}

fn start_init(control: &Packets, exec: Packets, whose: &str, fifo: bool) -> Result<(), Failure> {
    if !loopback_demo::is_node() {
        unshare(CloneFlags::CLONE_NEWPID).map_err(|errno| (SetupStep::PidNamespace, errno))?;
    }
    let init_failed = |errno: Errno| (SetupStep::Init, errno);
    let (mut ours, theirs) = UnixStream::pair().map_err(|e| init_failed(os_error(e)))?;
    // SAFETY: this process is single-threaded, so the child is not limited to async-signal-safe calls.
    let pid = match unsafe { fork() }.map_err(init_failed)? {
        ForkResult::Child => {
            drop(ours);
            init::run(exec, theirs, control, whose)
        }
        ForkResult::Parent { child } => child,
    };
    drop(theirs);
    drop(exec);
    let init = Process::open(pid).map_err(init_failed)?;
    let message = codec::encode(&FromLeash::Init { fifo });
    control.send(&message, &[init.as_fd()], None, Wait::Forever).map_err(init_failed)?;
    // Init reports that it has set PDEATHSIG, and the reply proves that its parent was still alive then. Only then does
    // init proceed.
    ours.read_exact(&mut [0]).and_then(|()| ours.write_all(&[1])).map_err(|e| init_failed(os_error(e)))
}

/// Init's half of the handshake in [`start_init`]. Afterwards, init is guaranteed to die with the leash.
pub(super) fn bind_to_leash(mut leash: UnixStream) -> Result<(), Errno> {
    prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL)?;
    leash.write_all(&[1]).and_then(|()| leash.read_exact(&mut [0])).map_err(os_error)
}

pub(super) fn os_error(error: std::io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_arguments_are_rejected() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(parse(&words("p/web 12 34")), Some(("p/web".to_owned(), Pid::from_raw(12), BootTime(34))));
        for bad in ["", "12", "12 34", "p 12 x", "p 12 34 56", "p x 34"] {
            assert_eq!(parse(&words(bad)), None, "{bad}");
        }
    }
}
