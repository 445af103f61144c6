//! The watchdog device (`/dev/watchdog`). Once opened, it resets the machine unless it is petted in time.
//!
//! Closing it stops the countdown only after the magic character was written, and never if the driver uses `nowayout`.
//! A process that crashes does not write that character.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::libc::{self, c_int};

use crate::package::Millis;

/// The shortest accepted timeout. A shorter one would reset healthy machines.
pub const TIMEOUT_MIN: Millis = Millis::from_secs(2);
/// Written just before closing, this stops the countdown.
const MAGIC_CLOSE: &[u8] = b"V";
/// Anything else only pets.
const PET: &[u8] = b"\0";
/// WDIOF_CARDRESET: this watchdog caused the last reboot.
const CARD_RESET: c_int = 0x20;

/// Why the watchdog cannot be used. No countdown is running unless the message says so.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    #[error("cannot open the watchdog {}: {why}. {}", path.display(), advice(why))]
    Open { path: PathBuf, why: io::Error },
    /// The file is not a watchdog device.
    #[error("{} is not a watchdog device: {}", path.display(), why.desc())]
    NoWatchdog { path: PathBuf, why: Errno },
    /// The driver's timeout is below [`TIMEOUT_MIN`].
    #[error(
        "cannot use the watchdog {}: its maximum timeout is {took}, and a timeout below {TIMEOUT_MIN} could reset \
         healthy machines",
        path.display()
    )]
    TooShort {
        path: PathBuf,
        /// The timeout that the driver applied.
        took: Millis,
    },
}

fn advice(why: &io::Error) -> &'static str {
    match Errno::from_raw(why.raw_os_error().unwrap_or_default()) {
        Errno::ENOENT | Errno::ENODEV | Errno::ENXIO => {
            "Load the watchdog's kernel module, or softdog if the machine has no hardware watchdog"
        }
        Errno::EBUSY => "Another process is using it: systemd (RuntimeWatchdogSec=), a watchdog daemon, or sbd",
        _ => "Inspect the device with `wdctl`",
    }
}

/// The operations of a watchdog driver, abstracted for tests.
pub(crate) trait Driver {
    /// Requests a timeout in seconds, and returns the one that the driver applied.
    fn set_timeout(&mut self, seconds: c_int) -> Result<c_int, Errno>;
    /// The timeout in seconds.
    fn timeout(&mut self) -> Result<c_int, Errno>;
    /// Flags that describe the cause of the last reboot.
    fn boot_status(&mut self) -> Result<c_int, Errno>;
    /// Writes to the device.
    fn put(&mut self, bytes: &[u8]) -> io::Result<()>;
}

mod calls {
    nix::ioctl_read!(boot_status, b'W', 2, nix::libc::c_int);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, nix::libc::c_int);
    nix::ioctl_read!(timeout, b'W', 7, nix::libc::c_int);
}

impl Driver for File {
    fn set_timeout(&mut self, mut seconds: c_int) -> Result<c_int, Errno> {
        // Safety: the call reads and writes one int, which outlives it.
        unsafe { calls::set_timeout(self.as_raw_fd(), &raw mut seconds) }.map(|_| seconds)
    }

    fn timeout(&mut self) -> Result<c_int, Errno> {
        let mut seconds = 0;
        // Safety: the call writes one int, which outlives it.
        unsafe { calls::timeout(self.as_raw_fd(), &raw mut seconds) }.map(|_| seconds)
    }

    fn boot_status(&mut self) -> Result<c_int, Errno> {
        let mut flags = 0;
        // Safety: as above.
        unsafe { calls::boot_status(self.as_raw_fd(), &raw mut flags) }.map(|_| flags)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)
    }
}

/// An armed watchdog. If it is dropped without [`Dog::disarm`], the countdown continues, as it does when the process
/// dies.
#[derive(Debug)]
pub(crate) struct Dog<D = File> {
    driver: D,
    timeout: Millis,
    reset_before: bool,
}

impl Dog {
    /// Opens the device, which starts the countdown, and requests the timeout `wanted`, rounded up to seconds. The
    /// driver may choose another.
    pub fn open(path: &Path, wanted: Millis) -> Result<Self, WatchdogError> {
        let opened = OpenOptions::new().write(true).custom_flags(libc::O_CLOEXEC | libc::O_NONBLOCK).open(path);
        let file = opened.map_err(|why| WatchdogError::Open { path: path.to_owned(), why })?;
        Self::begin(file, path, wanted)
    }
}

/// Requests a timeout. If the driver refuses, returns its current timeout, which may still be usable.
fn request_timeout(driver: &mut impl Driver, wanted: Millis) -> Result<Millis, Errno> {
    let seconds = c_int::try_from(wanted.0.div_ceil(1000)).unwrap_or(c_int::MAX);
    let took = driver.set_timeout(seconds).or_else(|_refused| driver.timeout())?;
    Ok(Millis::from_secs(u64::try_from(took).unwrap_or_default()))
}

impl<D: Driver> Dog<D> {
    /// Requests a longer timeout, and returns the one in effect.
    pub fn stretch(&mut self, wanted: Millis) -> Millis {
        self.timeout = request_timeout(&mut self.driver, wanted).unwrap_or(self.timeout);
        self.timeout
    }

    fn begin(mut driver: D, path: &Path, wanted: Millis) -> Result<Self, WatchdogError> {
        let took = request_timeout(&mut driver, wanted)
            .map_err(|why| WatchdogError::NoWatchdog { path: path.to_owned(), why })?;
        let reset_before = driver.boot_status().is_ok_and(|flags| flags & CARD_RESET != 0);
        let dog = Self { driver, timeout: took, reset_before };
        if took < TIMEOUT_MIN {
            // Nothing more can be done if this fails.
            let _ = dog.disarm();
            return Err(WatchdogError::TooShort { path: path.to_owned(), took });
        }
        Ok(dog)
    }

    pub fn timeout(&self) -> Millis {
        self.timeout
    }

    /// Whether the driver reports that it caused the last reboot.
    pub(crate) fn reset_before(&self) -> bool {
        self.reset_before
    }

    /// Restarts the countdown.
    ///
    /// # Errors
    /// The write failed, and the countdown continues.
    pub(crate) fn pet(&mut self) -> io::Result<()> {
        self.driver.put(PET)
    }

    /// Stops and closes the watchdog. With `nowayout`, the countdown continues and no error is reported.
    ///
    /// # Errors
    /// The write failed, and the countdown continues.
    pub(crate) fn disarm(mut self) -> io::Result<()> {
        self.driver.put(MAGIC_CLOSE)
    }
}

/// Whether the driver uses `nowayout` and so cannot be stopped. `None` if sysfs does not report it.
pub(crate) fn no_way_out(path: &Path) -> Option<bool> {
    let name = path.file_name()?.to_str()?;
    // `/dev/watchdog` is an alias of the first device.
    let name = if name == "watchdog" { "watchdog0" } else { name };
    let nowayout = std::fs::read_to_string(format!("/sys/class/watchdog/{name}/nowayout")).ok()?;
    Some(nowayout.trim() != "0")
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use super::*;

    /// A driver whose timeout can be set within `limits`, or not at all if that is `None`.
    #[derive(Clone, Debug)]
    struct Fake {
        seconds: c_int,
        limits: Option<(c_int, c_int)>,
        written: Rc<RefCell<Vec<u8>>>,
        flags: c_int,
    }

    impl Fake {
        fn new(seconds: c_int, limits: Option<(c_int, c_int)>) -> Self {
            Self { seconds, limits, written: Rc::default(), flags: 0 }
        }
    }

    impl Driver for Fake {
        fn set_timeout(&mut self, seconds: c_int) -> Result<c_int, Errno> {
            let (least, most) = self.limits.ok_or(Errno::EOPNOTSUPP)?;
            if seconds < least {
                return Err(Errno::EINVAL);
            }
            self.seconds = seconds.min(most);
            Ok(self.seconds)
        }

        fn timeout(&mut self) -> Result<c_int, Errno> {
            Ok(self.seconds)
        }

        fn boot_status(&mut self) -> Result<c_int, Errno> {
            Ok(self.flags)
        }

        fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
            self.written.borrow_mut().extend_from_slice(bytes);
            Ok(())
        }
    }

    fn begin(fake: &Fake, wanted_ms: u64) -> Result<Dog<Fake>, WatchdogError> {
        Dog::begin(fake.clone(), Path::new("/dev/watchdog"), Millis(wanted_ms))
    }

    #[test]
    fn the_timeout_is_what_the_driver_took_in_whole_seconds() {
        for (limits, wanted_ms, took_s) in
            [(Some((1, 600)), 10_000, 10), (Some((1, 600)), 9_001, 10), (Some((1, 16)), 30_000, 16), (None, 5_000, 60)]
        {
            let dog = begin(&Fake::new(60, limits), wanted_ms).unwrap();
            assert_eq!(dog.timeout(), Millis::from_secs(took_s), "{limits:?}");
        }
        // A request below the driver's range leaves the timeout unchanged.
        assert_eq!(begin(&Fake::new(60, Some((20, 600))), 5_000).unwrap().timeout(), Millis::from_secs(60));
    }

    #[test]
    fn only_disarming_writes_the_magic_character() {
        let fake = Fake { flags: CARD_RESET, ..Fake::new(60, Some((1, 600))) };
        let mut dog = begin(&fake, 10_000).unwrap();
        assert!(dog.reset_before());
        dog.pet().unwrap();
        assert_eq!(*fake.written.borrow(), PET);
        dog.disarm().unwrap();
        assert_eq!(*fake.written.borrow(), b"\0V");
    }

    #[test]
    fn a_driver_with_too_short_a_timeout_is_disarmed_and_rejected() {
        let fake = Fake::new(1, None);
        let why = begin(&fake, 10_000).unwrap_err().to_string();
        assert!(why.contains("maximum timeout is 1s"), "{why}");
        assert_eq!(*fake.written.borrow(), MAGIC_CLOSE);
    }

    #[test]
    fn a_missing_device_and_a_regular_file_give_different_errors() {
        let dir = tempfile::tempdir().unwrap();
        let missing = Dog::open(&dir.path().join("watchdog"), Millis(10_000)).unwrap_err().to_string();
        assert!(missing.contains("softdog"), "{missing}");
        let file = dir.path().join("file");
        std::fs::write(&file, "precious").unwrap();
        let wrong = Dog::open(&file, Millis(10_000)).unwrap_err().to_string();
        assert!(wrong.contains("is not a watchdog"), "{wrong}");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "precious");
    }
}
