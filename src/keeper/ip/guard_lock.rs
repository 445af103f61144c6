//! Allows only one keeper per network namespace to guard addresses, because two would undo each other's rules. The lock
//! is an abstract Unix socket name, which is released when its process exits.

use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use nix::poll::{PollTimeout, poll};

use crate::host::clock::boot_now;

const NAME: &[u8] = b"pkgctl-guard";
/// A keeper that has just died may hold the lock briefly.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL_MS: u8 = 10;

/// The right to guard this machine's addresses.
#[derive(Debug)]
pub(super) struct GuardLock {
    _name: UnixDatagram,
}

impl GuardLock {
    /// Returns `None` if another process does not release the lock in time.
    pub(super) fn take() -> io::Result<Option<Self>> {
        let begun = boot_now();
        loop {
            match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(NAME)?) {
                Ok(name) => return Ok(Some(Self { _name: name })),
                Err(error) if error.kind() != ErrorKind::AddrInUse => return Err(error),
                Err(_) if boot_now().since(begun) >= RELEASE_TIMEOUT => return Ok(None),
                // The kernel has no notification for a released name.
                Err(_) => drop(poll(&mut [], PollTimeout::from(POLL_INTERVAL_MS))),
            }
        }
    }
}
