//! A packet socket that cannot send after a deadline, even if its thread is paused just before sending.
//!
//! Frames from a packet socket bypass the `inet` and `arp` hooks of nftables, and so the address guard (rule 23).
//! Instead, a timer signals the thread at the deadline, and the handler replaces the socket with `/dev/null`. The
//! handler runs before the thread continues, even after a stop or freeze.

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, IntoRawFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SaFlags, SigAction, SigEvent, SigHandler, SigSet, SigevNotify, Signal, sigaction};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use nix::unistd::gettid;
use socket2::{Domain, Protocol, Socket, Type};

use super::clock::boot_now;
use crate::engine::base::time::BootTime;

/// Ignored by default, and otherwise unused in pkgctl.
const SIGNAL: Signal = Signal::SIGURG;
/// A descriptor for `/dev/null`.
static DEV_NULL: AtomicI32 = AtomicI32::new(-1);

/// A socket with a send deadline. Only the thread that opened it may use it.
#[derive(Debug)]
pub struct TimedSocket {
    socket: Socket,
    timer: Timer,
}

impl TimedSocket {
    /// Opens a socket for the calling thread.
    ///
    /// # Errors
    /// When the kernel refuses the socket (it needs CAP_NET_RAW) or a timer.
    pub fn open() -> io::Result<Self> {
        static HANDLER: OnceLock<Result<(), Errno>> = OnceLock::new();
        HANDLER.get_or_init(install).map_err(io::Error::from)?;
        // Protocol 0 receives nothing.
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(Protocol::from(0)))?;
        socket.set_nonblocking(true)?;
        let interrupt = SigEvent::new(SigevNotify::SigevThreadId {
            signal: SIGNAL,
            thread_id: gettid().as_raw(),
            si_value: socket.as_raw_fd().try_into().map_err(io::Error::other)?,
        });
        Ok(Self { socket, timer: Timer::new(ClockId::CLOCK_BOOTTIME, interrupt)? })
    }

    /// Calls `send` with a socket that stops working at `until`.
    ///
    /// # Errors
    /// `TimedOut` if the deadline has passed. Otherwise the error from `send`, which is ENOTSOCK if it passed during
    /// the call.
    pub(crate) fn send_before(
        &mut self,
        until: BootTime,
        send: impl FnOnce(&Socket) -> io::Result<()>,
    ) -> io::Result<()> {
        // Arm before reading the clock, so that the timer covers any pause between the check and the send.
        self.arm(until)?;
        let outcome = if boot_now() < until { send(&self.socket) } else { Err(io::ErrorKind::TimedOut.into()) };
        self.arm(BootTime(0))?;
        if boot_now() >= until {
            *self = Self::open()?;
        }
        outcome
    }

    /// Zero disarms.
    fn arm(&mut self, at: BootTime) -> io::Result<()> {
        let at = TimeSpec::from_duration(Duration::from_nanos(at.0.min(i64::MAX as u64)));
        Ok(self.timer.set(Expiration::OneShot(at), TimerSetTimeFlags::TFD_TIMER_ABSTIME)?)
    }
}

fn install() -> Result<(), Errno> {
    let dev_null =
        File::options().write(true).open("/dev/null").map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(0)))?;
    DEV_NULL.store(dev_null.into_raw_fd(), Ordering::Relaxed);
    let action = SigAction::new(SigHandler::SigAction(disable_socket), SaFlags::SA_RESTART, SigSet::empty());
    // SAFETY: the handler makes one system call that is safe in handlers, and leaves errno as it was.
    unsafe { sigaction(SIGNAL, &action) }.map(drop)
}

/// The timer's value is the socket's descriptor.
extern "C" fn disable_socket(_: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid siginfo, whose value is read only for a timer's signal. The descriptor stays
    // open while its timer exists, and a deleted timer's signal is not delivered.
    unsafe {
        if (*info).si_code == libc::SI_TIMER {
            let errno = Errno::last_raw();
            let socket = (*info).si_value().sival_ptr as usize;
            libc::dup3(DEV_NULL.load(Ordering::Relaxed), socket as c_int, libc::O_CLOEXEC);
            Errno::set_raw(errno);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the descriptor is still a socket, without sending anything.
    fn is_socket(socket: &Socket) -> io::Result<()> {
        socket.r#type().map(drop)
    }

    #[test]
    fn the_socket_is_disabled_at_the_deadline() {
        let mut socket = match TimedSocket::open() {
            Err(e) if e.kind() == io::ErrorKind::PermissionDenied => return test_support::skip!("no CAP_NET_RAW"),
            opened => opened.unwrap(),
        };
        for _ in 0..3 {
            let until = BootTime(boot_now().0 + 5_000_000);
            let late = socket.send_before(until, |socket| {
                is_socket(socket)?;
                // Simulate a pause between the clock check and the send.
                while boot_now().0 < until.0 + 2_000_000 {}
                is_socket(socket)
            });
            assert_eq!(late.unwrap_err().raw_os_error(), Some(libc::ENOTSOCK));
            let passed = socket.send_before(until, |_| panic!("it is too late already"));
            assert_eq!(passed.unwrap_err().kind(), io::ErrorKind::TimedOut);
            // A later call that is on time gets a new socket.
            socket.send_before(BootTime(boot_now().0 + 60_000_000_000), is_socket).unwrap();
        }
    }
}
