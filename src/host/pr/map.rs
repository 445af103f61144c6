//! Queries and controls the paths of multipath maps through device-mapper ioctls. multipathd uses the same interface
//! independently.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::stat::makedev;

use crate::host::block::DeviceNumber;

const CONTROL: &str = "/dev/mapper/control";
/// The device-mapper target type.
const MULTIPATH: &str = "multipath";
/// The size of the ioctl buffer. The status of 256 paths needs half of it.
const ANSWER_BYTES: usize = 16 << 10;
/// `DM_BUFFER_FULL_FLAG`.
const BUFFER_FULL: u32 = 1 << 8;
/// `DM_NOFLUSH_FLAG`.
const NO_FLUSH: u32 = 1 << 11;

/// `struct dm_ioctl`.
#[repr(C)]
#[derive(Clone, Copy)]
struct Header {
    version: [u32; 3],
    data_size: u32,
    data_start: u32,
    target_count: u32,
    open_count: i32,
    flags: u32,
    event: u32,
    padding: u32,
    device: u64,
    name: [u8; 128],
    uuid: [u8; 129],
    data: [u8; 7],
}

const HEADER_BYTES: usize = size_of::<Header>();
/// The size of `struct dm_target_spec`, which precedes each target's status string.
const TARGET_BYTES: usize = 40;
/// The offset of the target type in that structure.
const TYPE_AT: usize = 24;

mod call {
    use nix::ioctl_readwrite;

    ioctl_readwrite!(table_status, 0xFD, 12, super::Header);
    ioctl_readwrite!(target_message, 0xFD, 14, super::Header);
}

/// A multipath map.
#[derive(Clone, Copy, Debug)]
pub struct Map {
    number: DeviceNumber,
}

/// One path of a multipath map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapPath {
    pub number: DeviceNumber,
    /// Whether the path is active, so that the map may send I/O over it.
    pub is_used: bool,
}

impl Map {
    /// Returns `None` unless the device is a multipath map.
    pub fn of(number: DeviceNumber) -> Option<Self> {
        let map = Self { number };
        fs::exists(format!("/sys/dev/block/{number}/dm")).unwrap_or(false).then_some(())?;
        map.paths().ok()??;
        Some(map)
    }

    /// The name by which multipathd knows the map.
    pub fn name(self) -> Option<String> {
        let name = fs::read_to_string(format!("/sys/dev/block/{}/dm/name", self.number)).ok()?;
        Some(name.trim_end().to_owned())
    }

    /// The current paths, or `None` if the device is not a multipath map.
    pub fn paths(self) -> Result<Option<Vec<MapPath>>, Errno> {
        let answer = self.ioctl(&[], NO_FLUSH, |fd, header| {
            // SAFETY: the header begins a buffer of the size that it names, which the kernel reads and writes during the call.
            unsafe { call::table_status(fd, header) }
        })?;
        Ok(read_paths(&answer))
    }

    /// Stops I/O over a path until [`Map::reinstate`] is called, or multipathd reinstates the path because it responds.
    pub fn fail(self, path: DeviceNumber) -> Result<(), Errno> {
        self.send_message(&format!("fail_path {path}"))
    }

    /// Lets the map use a failed path again.
    pub(crate) fn reinstate(self, path: DeviceNumber) -> Result<(), Errno> {
        self.send_message(&format!("reinstate_path {path}"))
    }

    fn send_message(self, words: &str) -> Result<(), Errno> {
        // `struct dm_target_msg`: a sector within the target, then the message.
        let mut message = 0_u64.to_ne_bytes().to_vec();
        message.extend(words.bytes());
        message.push(0);
        // SAFETY: as above.
        self.ioctl(&message, 0, |fd, header| unsafe { call::target_message(fd, header) }).map(drop)
    }

    /// Issues a device-mapper ioctl with `bytes` after the header, and returns the reply's payload.
    fn ioctl(
        self,
        bytes: &[u8],
        flags: u32,
        call: impl Fn(i32, *mut Header) -> nix::Result<i32>,
    ) -> Result<Vec<u8>, Errno> {
        let control = control()?;
        let header = Header {
            version: [4, 0, 0],
            data_size: ANSWER_BYTES as u32,
            data_start: HEADER_BYTES as u32,
            target_count: 0,
            open_count: 0,
            flags,
            event: 0,
            padding: 0,
            device: makedev(self.number.major, self.number.minor),
            name: [0; 128],
            uuid: [0; 129],
            data: [0; 7],
        };
        // `u64` elements give the header its alignment.
        let mut buffer = vec![0_u64; ANSWER_BYTES / size_of::<u64>()];
        let start: *mut u8 = buffer.as_mut_ptr().cast();
        // SAFETY: header and bytes fit into the buffer, which is aligned for the header and has no reference to it.
        unsafe {
            start.cast::<Header>().write(header);
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), start.add(HEADER_BYTES), bytes.len());
        }
        call(control.as_raw_fd(), start.cast())?;
        // SAFETY: the buffer still has this many bytes, all of them written.
        let written = unsafe { std::slice::from_raw_parts(start, ANSWER_BYTES) };
        // SAFETY: the buffer starts with a header, for which any bit pattern is valid.
        let header = unsafe { start.cast::<Header>().read() };
        if header.flags & BUFFER_FULL != 0 {
            return Err(Errno::ENOBUFS);
        }
        Ok(written.get(header.data_start as usize..).unwrap_or_default().to_vec())
    }
}

fn control() -> Result<File, Errno> {
    let open = OpenOptions::new().read(true).write(true).open(CONTROL);
    open.map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(0)))
}

/// Parses the paths in the status of a map's only target: `2 0 0 0 1 1 E 0 2 0 8:0 A 0 8:16 F 1`.
fn read_paths(answer: &[u8]) -> Option<Vec<MapPath>> {
    let kind = answer.get(TYPE_AT..TARGET_BYTES)?;
    if kind.split(|byte| *byte == 0).next() != Some(MULTIPATH.as_bytes()) {
        return None;
    }
    let words = answer.get(TARGET_BYTES..)?.split(|byte| *byte == 0).next()?;
    let words: Vec<&str> = std::str::from_utf8(words).ok()?.split_whitespace().collect();
    let path = |pair: &[&str]| Some(MapPath { number: pair[0].parse().ok()?, is_used: pair[1] == "A" });
    Some(words.windows(2).filter_map(path).collect())
}

/// The node of a device in /dev.
pub fn node(number: DeviceNumber) -> Option<PathBuf> {
    let uevent = fs::read_to_string(format!("/sys/dev/block/{number}/uevent")).ok()?;
    let name = uevent.lines().find_map(|line| line.strip_prefix("DEVNAME="))?;
    Some(Path::new("/dev").join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structures_have_the_kernels_sizes() {
        assert_eq!((HEADER_BYTES, std::mem::offset_of!(Header, name)), (312, 48));
    }

    #[test]
    fn paths_are_parsed_with_their_state() {
        let answer = |kind: &str, words: &str| {
            let mut bytes = vec![0; TYPE_AT];
            bytes.extend(kind.bytes());
            bytes.resize(TARGET_BYTES, 0);
            bytes.extend(words.bytes());
            bytes.extend([0, 7, 7]);
            bytes
        };
        let words = "2 0 1 0 2 1 E 0 1 2 8:0 F 3 0 1 A 0 2 2 8:16 A 0 0 1 65:32 A 0 0 1 ";
        let paths = read_paths(&answer(MULTIPATH, words)).unwrap();
        let shown: Vec<String> = paths.iter().map(|path| format!("{} {}", path.number, path.is_used)).collect();
        assert_eq!(shown, ["8:0 false", "8:16 true", "65:32 true"]);
        assert_eq!(read_paths(&answer("linear", "")), None);
        assert_eq!(read_paths(&[]), None);
    }
}
