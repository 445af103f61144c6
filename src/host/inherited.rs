//! Passes file descriptors across exec. The old program lists them, and the new one takes them by number.

use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};

/// The descriptors to preserve. They are not modified until [`Descriptors::leave_open`] is called.
#[derive(Debug, Default)]
pub struct Descriptors(Vec<RawFd>);

impl Descriptors {
    /// Adds a descriptor and returns its number. It must stay open until the exec.
    pub fn add(&mut self, fd: BorrowedFd<'_>) -> RawFd {
        self.0.push(fd.as_raw_fd());
        fd.as_raw_fd()
    }

    pub fn append(&mut self, mut others: Self) {
        self.0.append(&mut others.0);
    }

    /// Clears close-on-exec on all descriptors if `open`, and otherwise sets it again.
    ///
    /// # Errors
    /// A descriptor is already closed.
    pub(crate) fn leave_open(&self, open: bool) -> Result<(), Errno> {
        let flags = if open { FdFlag::empty() } else { FdFlag::FD_CLOEXEC };
        self.0.iter().try_for_each(|fd| {
            // SAFETY: the number is only used for this call, which refuses one that is closed.
            let fd = unsafe { BorrowedFd::borrow_raw(*fd) };
            fcntl(fd, FcntlArg::F_SETFD(flags)).map(drop)
        })
    }
}

/// Takes ownership of an inherited descriptor and sets close-on-exec.
///
/// # Errors
/// The descriptor is not open.
pub fn take(number: RawFd) -> Result<OwnedFd, Errno> {
    if number < 0 {
        return Err(Errno::EBADF);
    }
    // SAFETY: the previous program left the descriptor for this one, which takes each descriptor only once.
    let fd = unsafe { BorrowedFd::borrow_raw(number) };
    fcntl(fd, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    // SAFETY: as above, and the call has shown that it is open.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::{AsFd, IntoRawFd};

    use super::*;

    fn closes_on_exec(fd: BorrowedFd<'_>) -> bool {
        fcntl(fd, FcntlArg::F_GETFD).unwrap() == FdFlag::FD_CLOEXEC.bits()
    }

    #[test]
    fn close_on_exec_is_cleared_on_request_and_restored_by_take() {
        let file = File::open("/dev/null").unwrap();
        let mut kept = Descriptors::default();
        kept.add(file.as_fd());
        assert!(closes_on_exec(file.as_fd()));
        kept.leave_open(true).unwrap();
        assert!(!closes_on_exec(file.as_fd()));
        kept.leave_open(false).unwrap();
        assert!(closes_on_exec(file.as_fd()));
        kept.leave_open(true).unwrap();
        assert!(closes_on_exec(take(file.into_raw_fd()).unwrap().as_fd()));
    }

    #[test]
    fn a_number_without_a_descriptor_is_refused() {
        assert_eq!(take(-1).unwrap_err(), Errno::EBADF);
        assert_eq!(take(1_000_000).unwrap_err(), Errno::EBADF);
    }
}
