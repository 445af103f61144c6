//! PERSISTENT RESERVE IN through SG_IO, for kernels before 6.19, which have no ioctl to read keys and reservations. It
//! works for SCSI devices and their multipath maps, but not for NVMe.

use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::libc::{self, c_int, c_uchar, c_uint, c_ushort, c_void};
use nix::sys::stat::{major, minor};

use super::nexus::{NO_RESERVATIONS, SCSI_CONFLICT, too_many, unknown_kind};
use crate::resource::reservation::{PrFault, Reservation, ReservationKey, ReservationKind};

/// The operation code.
const PERSISTENT_RESERVE_IN: u8 = 0x5E;
const READ_KEYS: u8 = 0x00;
const READ_RESERVATION: u8 = 0x01;
/// The generation and length fields that start every response.
const HEADER_BYTES: usize = 8;
/// The size of a reservation descriptor.
const DESCRIPTOR_BYTES: usize = 16;
/// The offset of the reservation's scope and type.
const TYPE_AT: usize = HEADER_BYTES + 13;
const TIMEOUT_MS: c_uint = 10_000;
/// The sense key with which a device reports an event, once, instead of executing the command.
const UNIT_ATTENTION: u8 = 6;
const ATTENTION_RETRIES: u32 = 3;
const FROM_DEVICE: c_int = -3;
const SENSE_BYTES: usize = 32;

/// `struct sg_io_hdr`.
#[repr(C)]
struct SgIo {
    interface: c_int,
    direction: c_int,
    command_bytes: c_uchar,
    sense_bytes_max: c_uchar,
    pieces: c_ushort,
    bytes: c_uint,
    buffer: *mut c_void,
    command: *mut c_uchar,
    sense: *mut c_uchar,
    timeout_ms: c_uint,
    flags: c_uint,
    pack_id: c_int,
    user: *mut c_void,
    status: c_uchar,
    masked_status: c_uchar,
    message_status: c_uchar,
    sense_bytes: c_uchar,
    host_status: c_ushort,
    driver_status: c_ushort,
    residual: c_int,
    duration_ms: c_uint,
    outcome: c_uint,
}

nix::ioctl_readwrite_bad!(sg_io, 0x2285, SgIo);

/// Every registration's key.
pub(super) fn keys(device: &File, keys_max: usize) -> Result<Vec<ReservationKey>, PrFault> {
    const WHAT: &str = "read the keys";
    let answer = query(device, WHAT, READ_KEYS, HEADER_BYTES + keys_max * size_of::<u64>())?;
    let list = additional_length(&answer);
    if list > answer.len() - HEADER_BYTES {
        return Err(too_many(WHAT, list / size_of::<u64>()));
    }
    Ok(read_keys(&answer))
}

/// The reservation, if there is one.
pub(super) fn reservation(device: &File) -> Result<Option<Reservation>, PrFault> {
    let answer = query(device, "read the reservation", READ_RESERVATION, HEADER_BYTES + DESCRIPTOR_BYTES)?;
    read_reservation(&answer)
}

/// The response's additional length: the number of bytes after the header.
fn additional_length(answer: &[u8]) -> usize {
    number(&answer[4..HEADER_BYTES]) as usize
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn read_keys(answer: &[u8]) -> Vec<ReservationKey> {
    let list = &answer[HEADER_BYTES..HEADER_BYTES + additional_length(answer)];
    let (keys, _) = list.as_chunks();
    keys.iter().map(|key| ReservationKey(u64::from_be_bytes(*key))).collect()
}

fn read_reservation(answer: &[u8]) -> Result<Option<Reservation>, PrFault> {
    if additional_length(answer) < DESCRIPTOR_BYTES {
        return Ok(None);
    }
    let kind = answer[TYPE_AT] & 0x0F;
    let kind = ReservationKind::of_scsi(kind).ok_or_else(|| unknown_kind(kind.into()))?;
    Ok(Some(Reservation { key: ReservationKey(number(&answer[HEADER_BYTES..HEADER_BYTES + 8])), kind }))
}

fn query(device: &File, what: &'static str, action: u8, bytes: usize) -> Result<Vec<u8>, PrFault> {
    let mut answer = vec![0; bytes];
    for _ in 0..=ATTENTION_RETRIES {
        match query_once(device, what, action, &mut answer)? {
            Outcome::Answer => return Ok(answer),
            Outcome::Attention => {}
        }
    }
    Err(PrFault::Failed { what, why: "the device keeps reporting UNIT ATTENTION".to_owned() })
}

/// A read-only command that tests a path. It is prepared in advance, because a forked child may only make system calls.
pub(super) struct ProbeCommand {
    path: CString,
    answer: [u8; HEADER_BYTES],
    sense: [u8; SENSE_BYTES],
}

impl ProbeCommand {
    /// Returns `None` if the path contains a NUL byte.
    pub(super) fn new(path: &Path) -> Option<Self> {
        let path = CString::new(path.as_os_str().as_bytes()).ok()?;
        Some(Self { path, answer: [0; HEADER_BYTES], sense: [0; SENSE_BYTES] })
    }

    /// Opens the device and sends the command. A non-SCSI device counts as responsive.
    pub(super) fn is_answered(&mut self) -> bool {
        // SAFETY: the path is NUL-terminated.
        let fd = unsafe { libc::open(self.path.as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC | libc::O_NONBLOCK) };
        if fd < 0 {
            return false;
        }
        let mut command = [PERSISTENT_RESERVE_IN, READ_KEYS, 0, 0, 0, 0, 0, 0, HEADER_BYTES as u8, 0];
        let mut io = read_command(&mut command, &mut self.answer, &mut self.sense);
        // SAFETY: each pointer refers to a buffer of the stated length, which outlives the call.
        match unsafe { sg_io(fd, &mut io) } {
            Ok(_) => io.host_status == 0,
            Err(errno) => matches!(errno, Errno::ENOTTY | Errno::EOPNOTSUPP | Errno::EINVAL),
        }
    }
}

/// Builds the SG_IO header for a command that reads from the device.
fn read_command(command: &mut [u8; 10], answer: &mut [u8], sense: &mut [u8; SENSE_BYTES]) -> SgIo {
    // SAFETY: all zeroes is a valid value of this plain structure.
    let mut io: SgIo = unsafe { std::mem::zeroed() };
    io.interface = c_int::from(b'S');
    io.direction = FROM_DEVICE;
    io.command_bytes = command.len() as c_uchar;
    io.sense_bytes_max = SENSE_BYTES as c_uchar;
    io.bytes = answer.len() as c_uint;
    io.buffer = answer.as_mut_ptr().cast();
    io.command = command.as_mut_ptr();
    io.sense = sense.as_mut_ptr();
    io.timeout_ms = TIMEOUT_MS;
    io
}

enum Outcome {
    Answer,
    Attention,
}

fn query_once(device: &File, what: &'static str, action: u8, answer: &mut [u8]) -> Result<Outcome, PrFault> {
    let length = u16::try_from(answer.len()).unwrap_or(u16::MAX).to_be_bytes();
    let mut command = [PERSISTENT_RESERVE_IN, action, 0, 0, 0, 0, 0, length[0], length[1], 0];
    let mut sense = [0_u8; SENSE_BYTES];
    let mut io = read_command(&mut command, answer, &mut sense);
    // SAFETY: each pointer refers to a buffer of the stated length, which outlives the call.
    let done = unsafe { sg_io(device.as_raw_fd(), &mut io) };
    let failed = |why: String| Err(PrFault::Failed { what, why });
    match done {
        Err(Errno::ENOTTY | Errno::EOPNOTSUPP | Errno::EINVAL) if is_nvme(device) => Err(PrFault::Unsupported {
            what,
            why: "NVMe requires Linux 6.19 or later: older kernels cannot read a device's reservations".to_owned(),
        }),
        Err(Errno::ENOTTY | Errno::EOPNOTSUPP | Errno::EINVAL) => {
            Err(PrFault::Unsupported { what, why: NO_RESERVATIONS.to_owned() })
        }
        Err(errno) => failed(errno.desc().to_owned()),
        Ok(_) if io.host_status != 0 => failed(format!("the path to the device failed ({:#x})", io.host_status)),
        Ok(_) if io.status == 0 => Ok(Outcome::Answer),
        Ok(_) if sense_key(&sense) == UNIT_ATTENTION => Ok(Outcome::Attention),
        Ok(_) if i32::from(io.status) == SCSI_CONFLICT => Err(PrFault::Conflict { what }),
        Ok(_) => failed(format!(
            "the device returned status {:#x}, sense key {:#x}; it may not support persistent reservations",
            io.status,
            sense_key(&sense)
        )),
    }
}

fn is_nvme(device: &File) -> bool {
    let number = device.metadata().map_or_default(|file| file.rdev());
    let link = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    fs::read_link(link).is_ok_and(|path| path.to_string_lossy().contains("/nvme"))
}

/// The sense key, from fixed-format or descriptor-format sense data.
fn sense_key(sense: &[u8; SENSE_BYTES]) -> u8 {
    match sense[0] & 0x7F {
        0x70 | 0x71 => sense[2] & 0x0F,
        0x72 | 0x73 => sense[1] & 0x0F,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A response in SPC's format: generation, additional length, then the list.
    fn answer(list: &[u8]) -> Vec<u8> {
        let mut all = vec![0, 0, 0, 7];
        all.extend((list.len() as u32).to_be_bytes());
        all.extend(list);
        all
    }

    #[test]
    fn keys_are_read_in_big_endian() {
        let mut list = 0xB708_0300_0000_0007_u64.to_be_bytes().to_vec();
        list.extend(1_u64.to_be_bytes());
        let mut raw = answer(&list);
        raw.extend([0xFF; 64]);
        assert_eq!(read_keys(&raw), [ReservationKey(0xB708_0300_0000_0007), ReservationKey(1)]);
        assert_eq!(read_keys(&answer(&[])), []);
    }

    #[test]
    fn the_holder_and_its_kind_are_read() {
        let mut descriptor = 9_u64.to_be_bytes().to_vec();
        descriptor.extend([0, 0, 0, 0, 0, 0x05, 0, 0]);
        let kind = ReservationKind::WriteExclusiveRegistrantsOnly;
        assert_eq!(read_reservation(&answer(&descriptor)), Ok(Some(Reservation { key: ReservationKey(9), kind })));
        assert_eq!(read_reservation(&answer(&[])), Ok(None));
        descriptor[13] = 0x0F;
        assert!(read_reservation(&answer(&descriptor)).is_err());
    }

    #[test]
    fn the_structure_has_the_kernels_size_and_sense_is_read_in_both_formats() {
        assert_eq!(size_of::<SgIo>(), if cfg!(target_pointer_width = "64") { 88 } else { 64 });
        let mut fixed = [0; SENSE_BYTES];
        (fixed[0], fixed[2]) = (0x70, 0x06);
        let mut descriptor = [0; SENSE_BYTES];
        (descriptor[0], descriptor[1]) = (0x72, 0x06);
        assert_eq!((sense_key(&fixed), sense_key(&descriptor)), (UNIT_ATTENTION, UNIT_ATTENTION));
    }
}
