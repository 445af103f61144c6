//! Persistent reservations on SCSI devices, NVMe devices and multipath maps.
//!
//! Registrations are per path. On a map, the kernel registers either all current paths or none, and stops unregistering
//! at the first failure. This module therefore addresses each path individually.
//!
//! - [`nexus`]: reservation ioctls on one path. [`sg`]: SCSI commands for kernels that lack an ioctl.
//! - [`map`]: multipath maps. [`probe`]: finds responsive paths. [`multipathd`]: passes the key to the daemon.

pub mod map;
pub(crate) mod multipathd;
mod nexus;
pub mod probe;
mod sg;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::poll::{PollTimeout, poll};

use self::map::Map;
use self::nexus::Nexus;
use super::block::{self, DeviceNumber};
use crate::resource::reservation::{Abort, Gated, PrFault, Reservation, ReservationKey, Reservations};

/// How many times a blocked path is polled for in-flight I/O, at 1 ms intervals.
const IDLE_POLLS_MAX: u32 = 1000;

/// A block device, open for reservation commands. Any call can hang in the kernel if the device does.
#[derive(Debug)]
pub struct BlockDevice {
    path: PathBuf,
    map: Option<Map>,
    /// The paths that responded when the map was opened, or the device itself if it is not a map.
    paths: Vec<OpenPath>,
    /// The paths that did not respond or could not be opened.
    lost: Vec<DeviceNumber>,
}

#[derive(Debug)]
struct OpenPath {
    number: DeviceNumber,
    nexus: Nexus,
    /// Whether the last registration on this path succeeded.
    is_registered: bool,
    /// An exclusive open, which prevents the path from being added to a map.
    claim: Option<File>,
}

impl OpenPath {
    fn open(number: DeviceNumber, node: &Path) -> io::Result<Self> {
        Ok(Self { number, nexus: Nexus::open(node)?, is_registered: false, claim: None })
    }
}

impl BlockDevice {
    /// Opens a device non-exclusively, so it may be mounted. For a multipath map, opens the paths that respond.
    ///
    /// # Errors
    /// `InvalidInput` if it is not a block device, `TimedOut` if no path of a map responds, or another I/O error.
    pub fn open(path: &Path) -> io::Result<Self> {
        let number = block::number(path)?;
        let Some(map) = Map::of(number) else {
            let only = OpenPath::open(number, path)?;
            return Ok(Self { path: path.to_owned(), map: None, paths: vec![only], lost: Vec::new() });
        };
        let mut device = Self { path: path.to_owned(), map: Some(map), paths: Vec::new(), lost: Vec::new() };
        let all: Vec<DeviceNumber> = map.paths()?.unwrap_or_default().iter().map(|path| path.number).collect();
        let nodes: Vec<PathBuf> = all.iter().map(|number| map::node(*number).unwrap_or_default()).collect();
        let answers = probe::answering(&nodes.iter().map(PathBuf::as_path).collect::<Vec<_>>());
        for ((number, node), answers) in all.into_iter().zip(&nodes).zip(answers) {
            match answers.then(|| OpenPath::open(number, node)) {
                Some(Ok(path)) => device.paths.push(path),
                Some(Err(_)) | None => device.lost.push(number),
            }
        }
        if device.paths.is_empty() {
            Err(io::Error::new(io::ErrorKind::TimedOut, format!("none of the device's {} paths responds", nodes.len())))
        } else {
            Ok(device)
        }
    }

    /// Opens a single path that belongs to `map` or is about to be added to it.
    pub(crate) fn open_path(map: Map, number: DeviceNumber) -> io::Result<Self> {
        let node = map::node(number).ok_or(io::ErrorKind::NotFound)?;
        let only = OpenPath::open(number, &node)?;
        Ok(Self { path: node, map: Some(map), paths: vec![only], lost: Vec::new() })
    }

    /// The file name with which the device was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn map(&self) -> Option<Map> {
        self.map
    }

    /// Whether the first path is registered under `key`. This never changes the registration.
    pub fn is_registered(&self, key: ReservationKey) -> Result<bool, PrFault> {
        let first = self.paths.first().ok_or_else(|| no_such_path("check a registration"))?;
        match first.nexus.register_again(key) {
            Ok(()) => Ok(true),
            Err(PrFault::Conflict { .. }) => Ok(false),
            Err(fault) => Err(fault),
        }
    }

    /// The paths that are unreachable or not registered.
    pub(crate) fn unregistered(&self) -> Vec<DeviceNumber> {
        let refused = self.paths.iter().filter(|path| !path.is_registered).map(|path| path.number);
        self.lost.iter().copied().chain(refused).collect()
    }

    /// Tries a command on each path until one succeeds.
    fn on_any_path<T>(&self, command: impl Fn(&Nexus) -> Result<T, PrFault>) -> Result<T, PrFault> {
        let mut worst = None;
        for path in &self.paths {
            match command(&path.nexus) {
                Ok(done) => return Ok(done),
                Err(fault @ PrFault::Unsupported { .. }) => return Err(fault),
                // Either this path is not registered, or another node conflicts, in which case the next path fails too.
                Err(fault @ PrFault::Conflict { .. }) => worst = Some(fault),
                Err(fault) => worst = worst.or(Some(fault)),
            }
        }
        Err(worst.unwrap_or_else(|| no_such_path("ask")))
    }

    fn at(&mut self, path: usize, what: &'static str) -> Result<&mut OpenPath, PrFault> {
        self.paths.get_mut(path).ok_or_else(|| no_such_path(what))
    }
}

fn no_such_path(what: &'static str) -> PrFault {
    PrFault::Failed { what, why: "there is no such path".to_owned() }
}

impl Reservations for BlockDevice {
    fn paths(&self) -> usize {
        self.paths.len()
    }

    fn register(&mut self, path: usize, key: ReservationKey) -> Result<(), PrFault> {
        let path = self.at(path, "register")?;
        let registered = path.nexus.register(key);
        path.is_registered = registered.is_ok();
        registered
    }

    fn unregister(&mut self, path: usize, key: ReservationKey) -> Result<(), PrFault> {
        let path = self.at(path, "unregister")?;
        path.nexus.unregister(key).inspect(|()| path.is_registered = false)
    }

    fn reserve(&mut self, key: ReservationKey) -> Result<(), PrFault> {
        self.on_any_path(|path| path.reserve(key))
    }

    fn preempt(&mut self, own: ReservationKey, victim: ReservationKey, abort: Abort) -> Result<(), PrFault> {
        self.on_any_path(|path| path.preempt(own, victim, abort))
    }

    fn clear(&mut self, key: ReservationKey) -> Result<(), PrFault> {
        self.on_any_path(|path| path.clear(key))
    }

    fn keys(&mut self) -> Result<Vec<ReservationKey>, PrFault> {
        self.on_any_path(Nexus::keys)
    }

    fn reservation(&mut self) -> Result<Option<Reservation>, PrFault> {
        self.on_any_path(Nexus::reservation)
    }
}

impl Gated for BlockDevice {
    fn bar(&mut self, path: usize) -> Result<(), PrFault> {
        const WHAT: &str = "block writes on a path";
        let map = self.map;
        let path = self.at(path, WHAT)?;
        let failed = |why: String| PrFault::Failed { what: WHAT, why };
        let is_in = |map: &Map| map.paths().ok().flatten().unwrap_or_default().iter().any(|p| p.number == path.number);
        let Some(map) = map.filter(is_in) else {
            // An exclusive open keeps the path from being mounted or added to a map.
            let node = map::node(path.number).unwrap_or_default();
            let claim = OpenOptions::new().read(true).custom_flags(libc::O_EXCL | libc::O_CLOEXEC).open(node);
            path.claim = Some(claim.map_err(|e| failed(e.to_string()))?);
            return Ok(());
        };
        map.fail(path.number).map_err(|errno| failed(errno.desc().to_owned()))?;
        for _ in 0..IDLE_POLLS_MAX {
            if is_idle(path.number) {
                return Ok(());
            }
            // There is no event to wait for.
            let _ = poll(&mut [], PollTimeout::try_from(Duration::from_millis(1)).unwrap_or(PollTimeout::ZERO));
        }
        Err(failed("I/O in progress on the path did not complete".to_owned()))
    }

    fn admit(&mut self, path: usize) -> Result<(), PrFault> {
        const WHAT: &str = "reinstate a path";
        let map = self.map;
        let path = self.at(path, WHAT)?;
        if path.claim.take().is_some() {
            return Ok(());
        }
        let reinstated = map.map_or(Err(Errno::ENODEV), |map| map.reinstate(path.number));
        reinstated.map_err(|errno| PrFault::Failed { what: WHAT, why: errno.desc().to_owned() })
    }
}

/// Whether a path has no I/O in flight.
fn is_idle(number: DeviceNumber) -> bool {
    let counts = fs::read_to_string(format!("/sys/dev/block/{number}/inflight")).unwrap_or_default();
    counts.split_whitespace().all(|count| count == "0")
}
