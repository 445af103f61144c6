//! One path to a device: the ioctls of `<linux/pr.h>`.
//!
//! The ioctls that read keys and the reservation need Linux 6.19. On older kernels, [`sg`] queries SCSI devices
//! directly. For an unknown ioctl, SCSI drivers return EINVAL and others ENOTTY.
//!
//! This file uses the kernel's conventions: type 3 is "write exclusive, registrants only", and in a preemption
//! `old_key` is the caller's key and `new_key` the victim's. Any non-zero result is a failure. Positive results are
//! SCSI or NVMe status codes.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::libc;

use super::sg;
use crate::resource::reservation::{Abort, PrFault, Reservation, ReservationKey, ReservationKind};

/// The maximum number of keys to read. A cluster's LUN has one per node and path.
const KEYS_MAX: usize = 1024;
/// Retries after CHECK CONDITION. After a preemption or reset, a device rejects one command with UNIT ATTENTION.
const ATTENTION_RETRIES: u32 = 3;

pub(super) const NO_RESERVATIONS: &str = "this device or its driver has no persistent reservations, so a previous owner cannot be fenced from it. Use a \
     LUN from a storage array that supports them, or a filesystem with unfenced = true";

/// `PR_FL_IGNORE_KEY`: replace any existing key of this path.
const IGNORE_KEY: u32 = 1;
/// SCSI status "check condition".
const CHECK_CONDITION: i32 = 0x02;
/// SCSI status "reservation conflict".
pub(super) const SCSI_CONFLICT: i32 = 0x18;
/// NVMe status "reservation conflict", without and with its "do not retry" bit.
const NVME_CONFLICT: [i32; 2] = [0x83, 0x4083];

#[repr(C)]
struct Registration {
    old_key: u64,
    new_key: u64,
    flags: u32,
    pad: u32,
}

#[repr(C)]
struct Reserving {
    key: u64,
    kind: u32,
    flags: u32,
}

#[repr(C)]
struct Preemption {
    own: u64,
    victim: u64,
    kind: u32,
    flags: u32,
}

#[repr(C)]
struct Clearing {
    key: u64,
    flags: u32,
    pad: u32,
}

#[repr(C)]
struct ReadKeys {
    generation: u32,
    count: u32,
    keys: u64,
}

#[repr(C)]
struct ReadReservation {
    key: u64,
    generation: u32,
    kind: u32,
}

mod call {
    use nix::{ioctl_read, ioctl_readwrite, ioctl_write_ptr};

    ioctl_write_ptr!(register, b'p', 200, super::Registration);
    ioctl_write_ptr!(reserve, b'p', 201, super::Reserving);
    ioctl_write_ptr!(preempt, b'p', 203, super::Preemption);
    ioctl_write_ptr!(preempt_abort, b'p', 204, super::Preemption);
    ioctl_write_ptr!(clear, b'p', 205, super::Clearing);
    ioctl_readwrite!(read_keys, b'p', 206, super::ReadKeys);
    ioctl_read!(read_reservation, b'p', 207, super::ReadReservation);
}

/// An open path. Any call can hang in the kernel if the device does.
#[derive(Debug)]
pub(super) struct Nexus {
    file: File,
}

impl Nexus {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        // Without O_NONBLOCK, the open fails if the medium is missing.
        let file = OpenOptions::new().read(true).custom_flags(libc::O_CLOEXEC).open(path)?;
        if !file.metadata()?.file_type().is_block_device() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a block device"));
        }
        Ok(Self { file })
    }

    /// Issues a command, retrying after CHECK CONDITION.
    fn command(&self, what: &'static str, call: impl Fn(RawFd) -> nix::Result<i32>) -> Result<(), PrFault> {
        let mut result = call(self.file.as_raw_fd());
        for _ in 0..ATTENTION_RETRIES {
            if result != Ok(CHECK_CONDITION) {
                break;
            }
            result = call(self.file.as_raw_fd());
        }
        check_status(what, result)
    }

    pub(super) fn register(&self, key: ReservationKey) -> Result<(), PrFault> {
        let registration = Registration { old_key: 0, new_key: key.0, flags: IGNORE_KEY, pad: 0 };
        // SAFETY: the kernel reads the structure during the call.
        self.command("register", |fd| unsafe { call::register(fd, &registration) })
    }

    /// Succeeds only if the path is registered under `key`, and changes nothing.
    pub(super) fn register_again(&self, key: ReservationKey) -> Result<(), PrFault> {
        let registration = Registration { old_key: key.0, new_key: key.0, flags: 0, pad: 0 };
        // SAFETY: as above.
        self.command("check a registration", |fd| unsafe { call::register(fd, &registration) })
    }

    pub(super) fn unregister(&self, key: ReservationKey) -> Result<(), PrFault> {
        let registration = Registration { old_key: key.0, new_key: 0, flags: 0, pad: 0 };
        // SAFETY: as above.
        self.command("unregister", |fd| unsafe { call::register(fd, &registration) })
    }

    pub(super) fn reserve(&self, key: ReservationKey) -> Result<(), PrFault> {
        let reserving = Reserving { key: key.0, kind: ReservationKind::WriteExclusiveRegistrantsOnly as u32, flags: 0 };
        // SAFETY: as above.
        self.command("reserve", |fd| unsafe { call::reserve(fd, &reserving) })
    }

    pub(super) fn preempt(&self, own: ReservationKey, victim: ReservationKey, abort: Abort) -> Result<(), PrFault> {
        let kind = ReservationKind::WriteExclusiveRegistrantsOnly as u32;
        let preemption = Preemption { own: own.0, victim: victim.0, kind, flags: 0 };
        match abort {
            // SAFETY: as above.
            Abort::Yes => self.command("preempt and abort", |fd| unsafe { call::preempt_abort(fd, &preemption) }),
            // SAFETY: as above.
            Abort::No => self.command("preempt", |fd| unsafe { call::preempt(fd, &preemption) }),
        }
    }

    pub(super) fn clear(&self, key: ReservationKey) -> Result<(), PrFault> {
        let clearing = Clearing { key: key.0, flags: 0, pad: 0 };
        // SAFETY: as above.
        self.command("clear", |fd| unsafe { call::clear(fd, &clearing) })
    }

    pub(super) fn keys(&self) -> Result<Vec<ReservationKey>, PrFault> {
        const WHAT: &str = "read the keys";
        let mut keys = vec![0_u64; KEYS_MAX];
        let mut asked = ReadKeys { generation: 0, count: KEYS_MAX as u32, keys: keys.as_mut_ptr() as u64 };
        // SAFETY: the kernel writes to the structure and at most `count` keys where it points, during the call.
        match unsafe { call::read_keys(self.file.as_raw_fd(), &mut asked) } {
            Err(Errno::ENOTTY | Errno::EINVAL) => return sg::keys(&self.file, KEYS_MAX),
            other => check_status(WHAT, other)?,
        }
        let count = asked.count as usize;
        if count > KEYS_MAX {
            return Err(too_many(WHAT, count));
        }
        Ok(keys[..count].iter().copied().map(ReservationKey).collect())
    }

    pub(super) fn reservation(&self) -> Result<Option<Reservation>, PrFault> {
        const WHAT: &str = "read the reservation";
        let mut read = ReadReservation { key: 0, generation: 0, kind: 0 };
        // SAFETY: the kernel writes to the structure during the call.
        match unsafe { call::read_reservation(self.file.as_raw_fd(), &mut read) } {
            Err(Errno::ENOTTY | Errno::EINVAL) => return sg::reservation(&self.file),
            other => check_status(WHAT, other)?,
        }
        if read.kind == 0 {
            return Ok(None);
        }
        let kind = ReservationKind::of_linux(read.kind).ok_or_else(|| unknown_kind(read.kind))?;
        Ok(Some(Reservation { key: ReservationKey(read.key), kind }))
    }
}

/// Interprets the result of an ioctl.
fn check_status(what: &'static str, result: nix::Result<i32>) -> Result<(), PrFault> {
    let failed = |why: String| Err(PrFault::Failed { what, why });
    let unsupported = |why: &str| Err(PrFault::Unsupported { what, why: why.to_owned() });
    match result {
        Ok(0) => Ok(()),
        Ok(status) if is_conflict(status) => Err(PrFault::Conflict { what }),
        Ok(CHECK_CONDITION) => {
            failed("the device rejected the command (check condition); see the kernel log (dmesg)".to_owned())
        }
        Ok(status) => failed(format!("the device returned status {status:#x}; see the kernel log (dmesg)")),
        Err(Errno::EOPNOTSUPP | Errno::ENOTTY) => unsupported(NO_RESERVATIONS),
        Err(Errno::EPERM) => unsupported(
            "not permitted (EPERM): persistent reservations require a whole device and a keeper that runs as root. \
             Specify the LUN itself, not a partition",
        ),
        // Older kernels report a conflict as EBADE.
        Err(Errno::EBADE) => Err(PrFault::Conflict { what }),
        Err(errno) => failed(errno.desc().to_owned()),
    }
}

fn is_conflict(status: i32) -> bool {
    status & 0xFF == SCSI_CONFLICT || NVME_CONFLICT.contains(&status)
}

pub(super) fn too_many(what: &'static str, count: usize) -> PrFault {
    let why =
        format!("{count} keys are registered, above the limit of {KEYS_MAX}; identify their owners with sg_persist");
    PrFault::Failed { what, why }
}

pub(super) fn unknown_kind(kind: u32) -> PrFault {
    PrFault::Failed { what: "read the reservation", why: format!("unknown reservation type {kind}") }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn structures_have_the_kernels_sizes() {
        assert_eq!(size_of::<Registration>(), 24);
        assert_eq!(size_of::<Reserving>(), 16);
        assert_eq!(size_of::<Preemption>(), 24);
        assert_eq!(size_of::<Clearing>(), 16);
        assert_eq!(size_of::<ReadKeys>(), 16);
        assert_eq!(size_of::<ReadReservation>(), 16);
    }

    #[test]
    fn nonzero_results_fail_and_conflicts_are_distinguished() {
        assert_eq!(check_status("x", Ok(0)), Ok(()));
        for conflict in [Ok(0x18), Ok(0x83), Ok(0x4083), Err(Errno::EBADE)] {
            assert_matches!(check_status("x", conflict), Err(PrFault::Conflict { .. }), "{conflict:?}");
        }
        for failed in [Ok(1), Ok(2), Ok(-1), Ok(0x1_0000), Err(Errno::EIO), Err(Errno::EINVAL)] {
            assert_matches!(check_status("x", failed), Err(PrFault::Failed { .. }), "{failed:?}");
        }
        for (errno, word) in [(Errno::EOPNOTSUPP, "no persistent reservations"), (Errno::EPERM, "partition")] {
            let told = check_status("x", Err(errno)).unwrap_err().to_string();
            assert!(told.contains(word), "{told}");
        }
    }

    #[test]
    fn a_regular_file_is_rejected_on_open() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(Nexus::open(file.path()).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
