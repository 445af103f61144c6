//! Monitors the paths of an owned multipath LUN, and registers each new or recovered path before it carries writes.
//!
//! A monitor exits with its first report, and the keeper starts another.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use netlink_sys::{Socket, SocketAddr};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::TaskReport;
use crate::host::block::DeviceNumber;
use crate::host::pr::map::{self, Map};
use crate::host::pr::probe::PathProbe;
use crate::host::pr::{BlockDevice, multipathd};
use crate::package::LunResource;
use crate::resource::reservation::{Abort, Gated, PathOutcome, PrFault, ReservationKey, Reservations, come_back};

/// Poll interval while a path is missing. multipathd checks every 5 s, and enables paths without registering them
/// unless it knows the key.
const WHILE_ONE_IS_MISSING: Duration = Duration::from_millis(100);
/// Poll interval otherwise. Device events also trigger a check.
const WHILE_ALL_ARE_THERE: Duration = Duration::from_secs(1);
/// The netlink group of the kernel's uevents, which precede udev's.
const KERNEL_EVENTS: u32 = 1;
const EVENT_BYTES: usize = 8 << 10;

/// Distinguishes a device from a later one with the same number.
type Identity = u64;

struct Watch {
    map: Map,
    /// The key as it is registered on the LUN.
    key: ReservationKey,
    unit: Option<String>,
    /// The registered paths.
    good: BTreeMap<DeviceNumber, Identity>,
    /// Disks that are not paths of this LUN.
    unrelated: BTreeMap<DeviceNumber, Identity>,
    /// The probes in progress: at most one per path, however long it hangs.
    probes: BTreeMap<DeviceNumber, PathProbe>,
}

/// Monitors the LUN until a path recovers or another node takes over.
pub fn watch(lun: &LunResource, key: ReservationKey) -> TaskReport {
    let mut last_error = None;
    loop {
        match begin(lun, key) {
            Ok(Some(watch)) => return watch.run(&lun.device),
            Ok(None) => return Err(format!("{}: {}", lun.device, overtaken())).into(),
            // No path is responding.
            Err(why) if last_error.as_ref() == Some(&why) => wait(None, WHILE_ALL_ARE_THERE),
            Err(why) => eprintln!("{}: {}; retrying", lun.device, last_error.insert(why)),
        }
    }
}

/// None if this ownership is not registered any more.
fn begin(lun: &LunResource, key: ReservationKey) -> Result<Option<Watch>, String> {
    let mut device = BlockDevice::open(lun.device.as_ref()).map_err(|e| e.to_string())?;
    let map = device.map().ok_or("the device is no longer a multipath map")?;
    let keys = device.keys().map_err(|e| e.to_string())?;
    let Some(key) = keys.into_iter().find(|other| other.is_of(key)) else { return Ok(None) };
    let first = map.paths().ok().flatten().unwrap_or_default().into_iter().next();
    let unit = first.and_then(|path| unit_of(path.number));
    Ok(Some(Watch { map, key, unit, good: BTreeMap::new(), unrelated: BTreeMap::new(), probes: BTreeMap::new() }))
}

fn overtaken() -> String {
    "another node has taken over the LUN, which now rejects writes from this node; this is expected after a failover"
        .to_owned()
}

impl Watch {
    fn run(mut self, device: &str) -> TaskReport {
        multipathd::tell(self.map, self.key);
        // Without uevents, polling still finds changes within a second.
        let events = events().ok();
        let mut faults = BTreeMap::new();
        loop {
            let mut is_one_missing = false;
            for path in self.candidates() {
                match self.check_path(path) {
                    Ok(PathState::Good) => {}
                    Ok(PathState::Missing) => is_one_missing = true,
                    Ok(PathState::Back) => {
                        let name = name_of(path);
                        let text = format!("{device}: path {name} has recovered and is registered and in use again");
                        return TaskReport { note: Some(text), is_watched: true, ..Ok(()).into() };
                    }
                    Ok(PathState::Overtaken) => return Err(format!("{device}: {}", overtaken())).into(),
                    Err(fault) => {
                        is_one_missing = true;
                        if faults.insert(path, fault.clone()).as_ref() != Some(&fault) {
                            eprintln!("{device}: cannot use path {}: {fault}; retrying", name_of(path));
                        }
                    }
                }
            }
            self.preempt_stale_keys();
            wait(events.as_ref(), if is_one_missing { WHILE_ONE_IS_MISSING } else { WHILE_ALL_ARE_THERE });
        }
    }

    /// The map's current paths, and disks with the same WWID that are not in the map yet.
    fn candidates(&mut self) -> Vec<DeviceNumber> {
        let paths = self.map.paths().ok().flatten().unwrap_or_default();
        let mut all: Vec<DeviceNumber> = paths.into_iter().map(|path| path.number).collect();
        let Some(unit) = &self.unit else { return all };
        let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
        let numbers = disks.filter_map(|disk| fs::read_to_string(disk.path().join("dev")).ok()?.trim().parse().ok());
        for number in numbers.filter(|number| !all.contains(number)).collect::<Vec<DeviceNumber>>() {
            let Some(identity) = identity_of(number) else { continue };
            if self.unrelated.get(&number) == Some(&identity) {
                continue;
            }
            if unit_of(number).as_ref() == Some(unit) {
                all.push(number);
            } else {
                self.unrelated.insert(number, identity);
            }
        }
        all
    }

    fn check_path(&mut self, path: DeviceNumber) -> Result<PathState, PrFault> {
        let identity = identity_of(path).unwrap_or_default();
        if self.good.get(&path) == Some(&identity) {
            return Ok(PathState::Good);
        }
        if !is_running(path) {
            return Ok(PathState::Missing);
        }
        let Some(node) = map::node(path) else { return Ok(PathState::Missing) };
        let probe = match self.probes.remove(&path) {
            Some(probe) => probe,
            None => PathProbe::begin(&node).map_err(|errno| failed(errno.desc()))?,
        };
        match probe.within(WHILE_ONE_IS_MISSING) {
            None => {
                self.probes.insert(path, probe);
                Ok(PathState::Missing)
            }
            Some(false) => Ok(PathState::Missing),
            Some(true) => self.register_path(path, identity),
        }
    }

    fn register_path(&mut self, path: DeviceNumber, identity: Identity) -> Result<PathState, PrFault> {
        let mut device = BlockDevice::open_path(self.map, path).map_err(|e| failed(&e.to_string()))?;
        let state = if device.is_registered(self.key)? {
            // An interrupted attempt may have left the path disabled. Failure is harmless for a path outside the
            // map, which is unused.
            let _ = device.admit(0);
            PathState::Good
        } else {
            match come_back(&mut device, 0, self.key)? {
                PathOutcome::Admitted => PathState::Back,
                PathOutcome::Overtaken => return Ok(PathState::Overtaken),
            }
        };
        self.good.insert(path, identity);
        Ok(state)
    }

    /// Preempts keys of older ownerships that have reappeared. A former owner's multipathd can register a recovered
    /// path if its machine stalled between the check and the command.
    fn preempt_stale_keys(&self) {
        let Some(path) = self.good.keys().next() else { return };
        let Ok(mut device) = BlockDevice::open_path(self.map, *path) else { return };
        let own = self.key.meaning().map(|meaning| meaning.token);
        for stray in device.keys().unwrap_or_default() {
            if !stray.is_of(self.key) && self.key.sibling(stray).is_some_and(|token| Some(token) < own) {
                eprintln!("reservation key {stray} of a previous owner reappeared on the LUN; removing the key");
                // On failure, the next check finds the key again or detects the loss of ownership.
                let _ = device.preempt(self.key, stray, Abort::No);
            }
        }
    }
}

enum PathState {
    /// Already registered.
    Good,
    /// Not responding.
    Missing,
    /// Newly registered.
    Back,
    Overtaken,
}

fn failed(why: &str) -> PrFault {
    PrFault::Failed { what: "check a path", why: why.to_owned() }
}

fn events() -> io::Result<Socket> {
    let events = Socket::new(libc::NETLINK_KOBJECT_UEVENT)?;
    events.set_nonblocking(true)?;
    events.bind(&SocketAddr::new(0, KERNEL_EVENTS))?;
    Ok(events)
}

/// Waits for a device event or until `pause` has passed.
fn wait(events: Option<&Socket>, pause: Duration) {
    let pause = PollTimeout::try_from(pause).unwrap_or(PollTimeout::ZERO);
    let Some(events) = events else {
        let _ = poll(&mut [], pause);
        return;
    };
    let _ = poll(&mut [PollFd::new(events.as_fd(), PollFlags::POLLIN)], pause);
    // The contents do not matter, because all paths are checked.
    while events.recv(&mut [0; EVENT_BYTES], 0).is_ok() {}
}

fn identity_of(number: DeviceNumber) -> Option<Identity> {
    Some(fs::metadata(format!("/sys/dev/block/{number}/")).ok()?.ino())
}

/// A disk's WWID, which is the same on all its paths.
fn unit_of(number: DeviceNumber) -> Option<String> {
    let read = |name: &str| fs::read_to_string(format!("/sys/dev/block/{number}/{name}")).ok();
    read("device/wwid").or_else(|| read("wwid")).filter(|unit| !unit.trim().is_empty())
}

/// Whether the driver accepts commands for the device. Probing a blocked device would hang.
fn is_running(number: DeviceNumber) -> bool {
    let state = fs::read_to_string(format!("/sys/dev/block/{number}/device/state"));
    state.map_or(true, |state| matches!(state.trim(), "running" | "live"))
}

fn name_of(number: DeviceNumber) -> String {
    let node = map::node(number).and_then(|node| Some(node.file_name()?.to_string_lossy().into_owned()));
    node.unwrap_or_else(|| number.to_string())
}
