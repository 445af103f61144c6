//! `pkgctl leash KEEPER PADDING`: the fork server, started by the keeper with a socket as its standard input. With
//! other arguments, the command runs a standalone leash.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::process::ExitCode;

use nix::errno::Errno;
use nix::libc;
use nix::unistd::{ForkResult, Pid, dup2_stdin, dup2_stdout, fork, getpid, setsid};

use crate::engine::base::codec;
use crate::engine::base::time::BootTime;
use crate::host::kill_timer::KillTimer;
use crate::host::loopback_demo;
use crate::host::packets::{Packet, Packets, Wait};
use crate::host::process::{
    Process, block_signals, close_from, die_with_parent, discard_children, ended_child, keep_children, name_thread,
    reap_child, show_words,
};
use crate::host::sched;
use crate::keeper::leash;
use crate::keeper::leash::wire::deadline;

/// Runs until it is killed, by its deadline or with the keeper.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let [keeper, _padding] = arguments else { return leash::run(arguments) };
    let Some(keeper) = keeper.to_str().and_then(|number| number.parse().ok()) else { return leash::run(arguments) };
    name_thread("pkgctl-leashes");
    show_words(&["pkgctl", "leash", "all"]);
    let socket = match take_socket() {
        Ok(socket) => socket,
        Err(error) => {
            eprintln!("pkgctl leash: the control socket is missing: {error}; nothing was done");
            return ExitCode::FAILURE;
        }
    };
    match serve(&socket, Pid::from_raw(keeper)) {
        // The keeper closed the socket. Exiting kills all leashes.
        Err(Errno::EPIPE) => ExitCode::SUCCESS,
        Err(errno) => {
            eprintln!("pkgctl leash: {}; killing all programs under this process", errno.desc());
            ExitCode::FAILURE
        }
    }
}

/// Moves the socket away from standard input, and closes whatever else was inherited.
fn take_socket() -> io::Result<Packets> {
    close_from(3)?;
    let socket = Packets::from_fd(io::stdin().as_fd().try_clone_to_owned()?);
    dup2_stdin(File::open("/dev/null")?)?;
    Ok(socket)
}

fn serve(socket: &Packets, keeper: Pid) -> Result<Infallible, Errno> {
    die_with_parent(keeper)?;
    setsid()?;
    block_signals()?;
    // Errors are ignored because the keeper reports the same refusals for itself.
    let _ = sched::lock_memory();
    let _ = sched::protect_from_oom();
    let _ = sched::prefer_fifo(sched::HANDS_PRIORITY);
    // Cached here, so that no leash has to read /proc.
    loopback_demo::is_node();
    let mut timer = KillTimer::new()?;
    let mut armed = false;
    loop {
        let packet = socket.receive(Wait::Forever)?.ok_or(Errno::EPIPE)?;
        if packet.fds.is_empty() {
            timer.arm(deadline(&packet.bytes).ok_or(Errno::EBADMSG)?)?;
            armed = true;
        } else if armed {
            answer(socket, packet)?;
        } else {
            // A leash started without a deadline would never be killed.
            return Err(Errno::EPROTO);
        }
    }
}

/// Forks a leash with the request's two sockets, and replies with its pidfd.
fn answer(socket: &Packets, packet: Packet) -> Result<(), Errno> {
    let (number, whose): (u64, String) = codec::decode(&packet.bytes).map_err(|_| Errno::EBADMSG)?;
    let Ok([control, exec]) = <[OwnedFd; 2]>::try_from(packet.fds) else { return Err(Errno::EBADMSG) };
    let forked = start(&whose, &control, &exec);
    drop((control, exec));
    let (reply, process) = match forked {
        Ok(process) => ((number, 0), Some(process)),
        Err(errno) => ((number, errno as i32), None),
    };
    let fds: Vec<_> = process.iter().map(Process::as_fd).collect();
    socket.send(&codec::encode(&reply), &fds, None, Wait::Forever)
}

/// Automatic reaping is suspended until the child's pidfd is open, so that its PID cannot be reused.
fn start(whose: &str, control: &OwnedFd, exec: &OwnedFd) -> Result<Process, Errno> {
    keep_children();
    let parent = getpid();
    // SAFETY: this process is single-threaded, so the child is not limited to async-signal-safe calls.
    let forked = match unsafe { fork() }? {
        ForkResult::Child => become_leash(whose, parent, control, exec),
        ForkResult::Parent { child } => Process::open(child),
    };
    discard_children();
    while let Some(pid) = ended_child() {
        let _ = reap_child(pid);
    }
    forked
}

/// Runs a leash in the child, with the standard streams and arguments of a standalone leash.
fn become_leash(whose: &str, parent: Pid, control: &OwnedFd, exec: &OwnedFd) -> ! {
    name_thread("pkgctl-leash");
    show_words(&["pkgctl", "leash", whose]);
    let ready = dup2_stdin(control).and_then(|()| dup2_stdout(exec));
    if ready.is_ok() {
        // The leash needs no deadline of its own, because it dies with the fork server. It returns only on failure.
        let _ = leash::run(&[whose.into(), parent.to_string().into(), BootTime::NEVER.0.to_string().into()]);
    }
    // SAFETY: exits without running the fork server's destructors or exit handlers.
    unsafe { libc::_exit(1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_infinite_deadline_can_be_armed() {
        let mut timer = KillTimer::new().unwrap();
        timer.arm(BootTime::NEVER).unwrap();
    }
}
