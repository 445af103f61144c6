//! `pkgctl storage NAME KEEPER DEADLINE`: the helper process, which performs one storage operation and exits. It dies
//! with the keeper, and a start is killed at its deadline at any stage. Another helper then undoes the partial work.

use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::unistd::{Pid, setsid};

use super::{Act, Order, Task, TaskReport, bind, evict, filesystem, lun, network, paths, volumes};
use crate::engine::base::codec;
use crate::engine::base::time::BootTime;
use crate::host::kill_timer::KillTimer;
use crate::host::packets::{Packets, Wait};
use crate::host::process::{Process, block_signals, die_with_parent, keep_children};
use crate::keeper::leash::wire::deadline;
use crate::package::FilesystemResource;

/// How long to wait for a killed helper to exit, in milliseconds.
const ENDS_WITHIN: u16 = 5000;
/// The DEADLINE argument of a helper without a deadline.
pub(super) const NO_DEADLINE: &str = "-";

/// The entry point. Standard input is a socket to the keeper.
pub fn run(words: &[OsString]) -> ExitCode {
    let Some((parent, first)) = parse(words) else {
        eprintln!("pkgctl storage is an internal command started by the keeper; nothing was done");
        return ExitCode::from(2);
    };
    let socket = match io::stdin().as_fd().try_clone_to_owned() {
        Ok(fd) => Arc::new(Packets::from_fd(fd)),
        Err(error) => {
            eprintln!("pkgctl storage: the control socket is missing: {error}; nothing was done");
            return ExitCode::FAILURE;
        }
    };
    let told = match begin(&socket, parent, first) {
        Ok(order) => answer(&socket, &carry_out(&order)),
        Err(errno) => {
            answer(&socket, &Err(format!("cannot set up the storage helper process: {}", errno.desc())).into())
        }
    };
    // The reply fails if the keeper is gone.
    told.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn parse(words: &[OsString]) -> Option<(Pid, Option<BootTime>)> {
    // The first argument is only for process listings.
    let [_, parent, first] = words else { return None };
    let parent = parent.to_str()?.parse().ok().map(Pid::from_raw)?;
    let first = match first.to_str()? {
        NO_DEADLINE => None,
        number => Some(BootTime(number.parse().ok()?)),
    };
    Some((parent, first))
}

/// Sets PDEATHSIG and arms the timer before reading the order. The keeper sends the order once it has recorded this
/// process.
fn begin(socket: &Arc<Packets>, parent: Pid, first: Option<BootTime>) -> Result<Order, Errno> {
    die_with_parent(parent)?;
    setsid()?;
    block_signals()?;
    keep_children();
    let (orders, order): (Sender<Result<Order, Errno>>, Receiver<_>) = mpsc::channel();
    let socket = Arc::clone(socket);
    let listen = move || {
        let Err(errno) = listen(&socket, first, &orders);
        // After the order, an error means that the keeper has died, which PDEATHSIG handles.
        let _ = orders.send(Err(errno));
    };
    thread::Builder::new().name("pkgctl-deadline".into()).spawn(listen).map_err(|_| Errno::EAGAIN)?;
    order.recv().map_err(|_| Errno::EPIPE)?
}

/// Receives the order and deadline updates. Runs on its own thread because the operation may block in the kernel. The
/// timer kills the whole process.
fn listen(
    socket: &Packets,
    first: Option<BootTime>,
    orders: &Sender<Result<Order, Errno>>,
) -> Result<Infallible, Errno> {
    let mut timer = match first {
        None => None,
        Some(at) => {
            let mut timer = KillTimer::new()?;
            timer.arm(at)?;
            Some(timer)
        }
    };
    loop {
        let packet = socket.receive(Wait::Forever)?.ok_or(Errno::EPIPE)?;
        match (deadline(&packet.bytes), &mut timer) {
            (Some(at), Some(timer)) => timer.arm(at)?,
            (Some(_), None) => {}
            (None, _) => {
                let order = codec::decode(&packet.bytes).map_err(|_| Errno::EBADMSG)?;
                orders.send(Ok(order)).map_err(|_| Errno::EPIPE)?;
            }
        }
    }
}

fn answer(socket: &Packets, answer: &TaskReport) -> Result<(), Errno> {
    socket.send(&codec::encode(answer), &[], None, Wait::Forever)
}

fn carry_out(order: &Order) -> TaskReport {
    let Order { act, task, others, after, mark, was_found } = order;
    if let Some(pid) = after {
        await_end(Pid::from_raw(*pid));
    }
    match (task, act) {
        (_, Act::Abort) => mark.as_ref().map_or(Ok(()), network::abort).into(),
        (Task::Lun { lun, key }, Act::Do) => lun::start(lun, *key, others),
        (Task::Lun { lun, key }, Act::Undo) => lun::stop(lun, *key, others),
        (Task::Lun { lun, key }, Act::Watch) => paths::watch(lun, *key),
        (Task::VolumeGroup(_) | Task::Filesystem(_) | Task::ForcedFilesystem(_), Act::Watch) => Ok(()).into(),
        (Task::VolumeGroup(group), Act::Do) => volumes::start(group, others).into(),
        (Task::VolumeGroup(group), Act::Undo) if *was_found => volumes::leave(group).into(),
        (Task::VolumeGroup(group), Act::Undo) => volumes::stop(group).into(),
        (Task::Filesystem(filesystem) | Task::ForcedFilesystem(filesystem), Act::Do) => {
            let start = match filesystem {
                mount if mount.is_bind() => bind::start,
                mount if mount.is_network() => network::start,
                _ => filesystem::start,
            };
            match start(filesystem, others) {
                Ok(mark) => TaskReport { mark: Some(mark), ..Ok(()).into() },
                Err(why) => Err(why).into(),
            }
        }
        (Task::ForcedFilesystem(mount), Act::Undo) if !was_found => {
            evict::unmount(mount, order, || unmount(mount, order))
        }
        (Task::Filesystem(mount), Act::Undo) if !was_found => {
            unmount(mount, order).map_err(|why| evict::suggest(mount, order, why)).into()
        }
        (Task::Filesystem(mount) | Task::ForcedFilesystem(mount), Act::Undo) => unmount(mount, order).into(),
    }
}

fn unmount(mount: &FilesystemResource, Order { others, mark, was_found, .. }: &Order) -> Result<(), String> {
    match (mount.is_network(), was_found) {
        _ if mount.is_bind() => bind::stop(mount, others, mark.as_ref()),
        (true, true) => Ok(()),
        (true, false) => network::stop(mount, others, mark.as_ref()),
        (false, true) => filesystem::leave(mount, others),
        (false, false) => filesystem::stop(mount, others, mark.as_ref()),
    }
}

/// Waits for a killed helper, so that its commands cannot follow this one's. Times out if it hangs in the kernel.
fn await_end(pid: Pid) {
    // Either the keeper has not reaped it and the PID is still valid, or it is gone and has nothing in flight.
    let Ok(process) = Process::open(pid) else { return };
    let _ = poll(&mut [PollFd::new(process.as_fd(), PollFlags::POLLIN)], ENDS_WITHIN);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_arguments_are_rejected() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(parse(&words("/srv/x 12 34")), Some((Pid::from_raw(12), Some(BootTime(34)))));
        assert_eq!(parse(&words("/srv/x 12 -")), Some((Pid::from_raw(12), None)));
        for bad in ["", "12", "12 34", "x 12 y", "x 12 34 56", "x y 34"] {
            assert_eq!(parse(&words(bad)), None, "{bad}");
        }
    }
}
