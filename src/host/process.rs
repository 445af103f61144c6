//! Process handles based on pidfds, which are safe against PID reuse, and related process control.

use std::ffi::CString;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::time::Duration;
use std::{fs, io};

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Pid, getppid};

use super::procfs::read_stat;

/// The number of kernel signals, and of bits in a signal set.
const SIGNALS: usize = 64;

/// A pidfd, which becomes readable when the process exits. The init of a PID namespace exits only after all other
/// processes in the namespace.
#[derive(Debug)]
pub struct Process(OwnedFd);

impl Process {
    /// Opens a process. This is race-free for an unreaped child, whose PID cannot have been reused.
    pub fn open(pid: Pid) -> Result<Self, Errno> {
        // SAFETY: no arguments by reference.
        let fd = Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) })?;
        let fd = i32::try_from(fd).map_err(|_| Errno::EBADF)?;
        // SAFETY: the kernel has just created this descriptor. A pidfd is always close-on-exec.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(fd) }))
    }

    /// Takes over a descriptor that [`Process::open`] made in another process.
    pub(crate) fn from_fd(fd: OwnedFd) -> Self {
        Self(fd)
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// ESRCH if the process has been reaped.
    pub fn signal(&self, signal: i32) -> Result<(), Errno> {
        let nothing = std::ptr::null::<libc::siginfo_t>();
        // SAFETY: a null siginfo means that the kernel fills in its own.
        let sent = unsafe {
            libc::syscall(libc::SYS_pidfd_send_signal, self.0.as_raw_fd(), signal, nothing, 0 as libc::c_uint)
        };
        Errno::result(sent).map(drop)
    }

    /// Sends SIGKILL.
    ///
    /// # Errors
    /// ESRCH if the process has been reaped.
    pub fn kill(&self) -> Result<(), Errno> {
        self.signal(Signal::SIGKILL as i32)
    }

    /// Whether the process has exited.
    pub fn ended(&self) -> bool {
        self.wait_for_exit(Duration::ZERO) == Ok(true)
    }

    /// Waits until all threads of the process have exited. Returns `false` on timeout.
    pub(crate) fn wait_for_exit(&self, limit: Duration) -> Result<bool, Errno> {
        let timeout = PollTimeout::try_from(limit).unwrap_or(PollTimeout::MAX);
        loop {
            match poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLIN)], timeout) {
                Err(Errno::EINTR) => {}
                result => return result.map(|ready| ready > 0),
            }
        }
    }

    /// Reaps the process. Returns `None` if it is still running or is not a child.
    pub(crate) fn reap(&self) -> Option<ProcessExit> {
        let fd = libc::id_t::try_from(self.0.as_raw_fd()).ok()?;
        wait(libc::P_PIDFD, fd, libc::WEXITED | libc::WNOHANG).map(|(_, ended)| ended)
    }
}

/// The PID of a pidfd, as this process sees it.
pub(crate) fn pid_of(process: BorrowedFd<'_>) -> io::Result<i32> {
    let text = fs::read_to_string(format!("/proc/self/fdinfo/{}", process.as_raw_fd()))?;
    let number = text.lines().find_map(|line| line.strip_prefix("Pid:")).and_then(|n| n.trim().parse().ok());
    number.filter(|pid| *pid > 0).ok_or_else(|| io::Error::other("the process has exited"))
}

/// Signals processes that were listed a moment ago, skipping those that have exited.
pub(crate) fn signal_all(pids: &[Pid], signal: Signal) {
    for process in pids.iter().filter_map(|pid| Process::open(*pid).ok()) {
        let _ = process.signal(signal as i32);
    }
}

/// How a process exited. nix's type cannot represent termination by a real-time signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessExit {
    Code(i32),
    Signal(i32),
}

impl ProcessExit {
    /// For messages: `exit code 1`.
    pub(crate) fn describe(exit: Option<Self>) -> String {
        match exit {
            Some(Self::Code(code)) => format!("exit code {code}"),
            Some(Self::Signal(signal)) => format!("signal {signal}"),
            None => "status unknown".to_owned(),
        }
    }
}

/// Whether a process catches a signal, or blocks it in order to read it from a signalfd.
pub(crate) fn handles_signal(pid: i32, signal: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let masks = status.lines().filter_map(|line| line.strip_prefix("SigCgt:").or(line.strip_prefix("SigBlk:")));
    masks.filter_map(|mask| u128::from_str_radix(mask.trim(), 16).ok()).any(|mask| (mask >> (signal - 1)) & 1 == 1)
}

/// A child that has exited but has not been reaped with [`reap_child`].
pub(crate) fn ended_child() -> Option<Pid> {
    wait(libc::P_ALL, 0, libc::WEXITED | libc::WNOHANG | libc::WNOWAIT).map(|(pid, _)| pid)
}

/// Whether there is any running or unreaped child.
pub(crate) fn has_children() -> bool {
    // SAFETY: Linux accepts a null siginfo pointer.
    let waited =
        unsafe { libc::waitid(libc::P_ALL, 0, std::ptr::null_mut(), libc::WEXITED | libc::WNOHANG | libc::WNOWAIT) };
    waited == 0
}

/// Reaps an exited child, after which its PID can be reused.
pub(crate) fn reap_child(pid: Pid) -> Option<ProcessExit> {
    let number = libc::id_t::try_from(pid.as_raw()).ok()?;
    wait(libc::P_PID, number, libc::WEXITED | libc::WNOHANG).map(|(_, ended)| ended)
}

fn wait(kind: libc::idtype_t, id: libc::id_t, options: libc::c_int) -> Option<(Pid, ProcessExit)> {
    // SAFETY: all zeroes is a valid value of this plain structure, and the kernel writes to it during the call only.
    let mut status: libc::siginfo_t = unsafe { std::mem::zeroed() };
    // SAFETY: as above.
    if unsafe { libc::waitid(kind, id, &mut status, options) } != 0 {
        return None;
    }
    // SAFETY: waitid fills in these two fields, or leaves them zero if no child has exited.
    let (pid, number) = unsafe { (status.si_pid(), status.si_status()) };
    if pid == 0 {
        return None;
    }
    let ended = match status.si_code {
        libc::CLD_EXITED => ProcessExit::Code(number),
        _ => ProcessExit::Signal(number),
    };
    Some((Pid::from_raw(pid), ended))
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<Process> for OwnedFd {
    fn from(process: Process) -> OwnedFd {
        process.0
    }
}

/// Sets the calling thread's name for `ps` and `top` (up to 15 bytes). The main thread's name is the process name,
/// which would be `exe` for a process started as /proc/self/exe.
pub(crate) fn name_thread(name: &str) {
    let Ok(name) = CString::new(name) else { return };
    // Fails only for an invalid pointer.
    let _ = prctl::set_name(&name);
}

/// Overwrites the command line that `ps` shows, truncated to the original's length. Only for a forked, single-threaded
/// process that never execs.
pub(crate) fn show_words(words: &[&str]) {
    let Ok(stat) = read_stat("self") else { return };
    let Some(start @ 1..) = stat.arg_start else { return };
    let Some(end) = stat.arg_end else { return };
    let room = end.saturating_sub(start) as usize;
    let mut line = words.join("\0").into_bytes();
    // The last byte must be NUL, or the kernel treats the command line as a single string.
    line.truncate(room.saturating_sub(1));
    line.resize(room, 0);
    // SAFETY: the kernel's argument area is `room` writable bytes. Only the argv arrays of libc and Rust point into it,
    // and their strings remain terminated before `end`.
    unsafe { std::ptr::copy_nonoverlapping(line.as_ptr(), start as *mut u8, room) };
}

/// Has the kernel kill this process when the *thread* that started it exits.
///
/// # Errors
/// ESRCH if the parent has already exited. The caller must then exit.
pub(crate) fn die_with_parent(parent: Pid) -> Result<(), Errno> {
    prctl::set_pdeathsig(Signal::SIGKILL)?;
    if getppid() == parent { Ok(()) } else { Err(Errno::ESRCH) }
}

/// Blocks all signals, so that only SIGKILL terminates this process.
pub(crate) fn block_signals() -> Result<(), Errno> {
    SigSet::all().thread_block()
}

/// Resets SIGCHLD so that exited children can be reaped. An ignored SIGCHLD is inherited across exec.
pub(crate) fn keep_children() {
    // SAFETY: installs no handler.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
}

/// Ignores SIGCHLD, so that the kernel reaps children automatically.
pub(crate) fn discard_children() {
    // SAFETY: installs no handler.
    unsafe { libc::signal(libc::SIGCHLD, libc::SIG_IGN) };
}

/// Restores the default signal mask and dispositions before a program starts.
pub(crate) fn reset_signals() -> Result<(), Errno> {
    // Ignored signals stay ignored across exec. The Rust runtime ignores SIGPIPE, and posix_spawn ignores the two
    // signals that the C library keeps for itself, which its own signal() then refuses to touch; hence the bare call.
    // All zeroes is the kernel's "default, no flags, empty mask", whatever the order of the fields.
    let default = [0_u64; 8];
    for signal in 1..=SIGNALS {
        // SAFETY: the buffer is larger than the kernel's `sigaction`, and no handler is installed. The call fails
        // harmlessly for SIGKILL and SIGSTOP.
        unsafe {
            libc::syscall(libc::SYS_rt_sigaction, signal, default.as_ptr(), std::ptr::null::<u64>(), SIGNALS / 8)
        };
    }
    SigSet::empty().thread_set_mask()
}

/// Sets close-on-exec on all descriptors from `first` upwards.
pub(crate) fn close_on_exec_from(first: i32) -> Result<(), Errno> {
    close_range(first, libc::CLOSE_RANGE_CLOEXEC).or_else(|refusal| {
        each_from(first, refusal, |fd| {
            // SAFETY: no arguments by reference.
            unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) }
        })
    })
}

/// Closes all descriptors from `first` upwards. Only for a new process in which no value owns any of them.
pub(crate) fn close_from(first: i32) -> Result<(), Errno> {
    close_range(first, 0).or_else(|refusal| {
        each_from(first, refusal, |fd| {
            // SAFETY: the caller guarantees that no value owns the descriptor.
            unsafe { libc::close(fd) }
        })
    })
}

/// Applies `act` to each open descriptor from `first`, if `refusal` shows that `close_range` is unavailable. The call
/// needs Linux 5.9 and its CLOEXEC flag 5.11. Container runtimes that do not know it return EPERM.
fn each_from(first: i32, refusal: Errno, act: impl Fn(i32) -> i32) -> Result<(), Errno> {
    if !matches!(refusal, Errno::ENOSYS | Errno::EINVAL | Errno::EPERM) {
        return Err(refusal);
    }
    let open = fs::read_dir("/proc/self/fd").map_err(|_| refusal)?;
    let open: Vec<i32> = open.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for fd in open.into_iter().filter(|fd| *fd >= first) {
        // The list includes the directory's own descriptor, which is closed by now.
        match Errno::result(act(fd)) {
            Ok(_) | Err(Errno::EBADF) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

fn close_range(first: i32, flags: libc::c_uint) -> Result<(), Errno> {
    // SAFETY: the call takes no pointers, and the caller guarantees that the descriptors may be closed.
    Errno::result(unsafe { libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, flags) }).map(drop)
}
