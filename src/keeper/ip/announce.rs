//! Sends address announcements. They bypass the guard's hooks, so a timed socket keeps them from leaving after the
//! lease expires.

use std::cell::RefCell;

use super::Clock;
use super::renewer::Caller;
use super::worker::Held;
use crate::host::timed::TimedSocket;
use crate::keeper::guard::horizon;

thread_local! {
    /// The timed socket works only on the thread that opened it.
    static SOCKET: RefCell<Option<TimedSocket>> = const { RefCell::new(None) };
}

/// Errors are ignored: the interface is down, and the address is announced again when it comes up.
pub(super) fn announce(held: &Held, lease: &Caller, clock: &Clock) {
    let (Some(tap), Some(lease)) = (&held.tap, lease.lease()) else { return };
    SOCKET.with_borrow_mut(|socket| {
        if socket.is_none() {
            *socket = TimedSocket::open().ok();
        }
        if let Some(socket) = socket {
            let _ = tap.announce(socket, clock.arm_at(horizon(lease.until)));
        }
    });
}
