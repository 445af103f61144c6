//! LUNs behind several initiators: fileio backstores of the kernel's SCSI target, exported by tcm_loop.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use pkgctl::lab::wait_until;

use crate::machine::load;

const CONFIGFS: &str = "/sys/kernel/config";
/// The size of each LUN.
pub const BYTES: u64 = 64 << 20;
/// The timeout for the kernel to scan a new disk.
const SCAN_LIMIT: Duration = Duration::from_secs(20);

/// A LUN as two block devices, each with its own initiator.
pub struct Lun {
    pub first: PathBuf,
    pub second: PathBuf,
}

impl Lun {
    /// The guest's main LUN, created on first use.
    pub fn get() -> Self {
        Self::numbered(0)
    }

    /// A second LUN, for tests that may leave it unusable.
    pub fn spare() -> Self {
        Self::numbered(1)
    }

    fn numbered(number: u8) -> Self {
        Self { first: LunPath::to(number, 1).disk, second: LunPath::to(number, 2).disk }
    }

    /// The main LUN's backing file.
    pub fn image() -> &'static Path {
        Path::new("/lun0.img")
    }
}

/// One path to a LUN: an emulated host bus adapter and its block device.
pub struct LunPath {
    pub disk: PathBuf,
    portal: PathBuf,
}

impl LunPath {
    /// Returns one path to the LUN with this number. Both are created on first use.
    pub fn to(number: u8, path: u8) -> Self {
        let target = Path::new(CONFIGFS).join("target");
        if !target.exists() {
            for module in ["target_core_mod", "target_core_file", "tcm_loop", "sd_mod"].iter() {
                load(module, &[]);
            }
            mount(Some("configfs"), CONFIGFS, Some("configfs"), MsFlags::empty(), None::<&str>).unwrap();
            // The target persists registrations here across power loss (APTPL), which IOC_PR_REGISTER requests.
            fs::create_dir_all("/var/target/pr").unwrap();
        }
        let backstore = backstore(&target, number);
        let portal = target.join(format!("loopback/naa.60014050000{number:02x}{path:02x}0/tpgt_1"));
        if !portal.exists() {
            fs::create_dir_all(&portal).unwrap();
            write(&portal.join("nexus"), &format!("naa.60014050000{number:02x}{path:02x}1"));
            let lun = portal.join("lun/lun_0");
            fs::create_dir(&lun).unwrap();
            symlink(backstore, lun.join("backstore")).unwrap();
        }
        // Host, channel and target.
        let address = fs::read_to_string(portal.join("address")).unwrap();
        let device = PathBuf::from(format!("/sys/bus/scsi/devices/{}:0/block", address.trim()));
        let name = || fs::read_dir(&device).ok()?.next()?.ok()?.file_name().into_string().ok();
        let sized = || {
            let name = name()?;
            let size = fs::read_to_string(device.join(&name).join("size")).ok()?;
            let node = Path::new("/dev").join(name);
            // The kernel lists a disk in sysfs before its node can be opened.
            (size.trim() == (BYTES / 512).to_string() && fs::File::open(&node).is_ok()).then_some(node)
        };
        let disk = wait_until(SCAN_LIMIT, sized).unwrap_or_else(|| panic!("no disk at {}", device.display()));
        Self { disk, portal }
    }

    /// Takes the path offline or back online. While it is offline, the block device exists but its commands fail.
    pub fn cut(&self, is_cut: bool) {
        write(&self.portal.join("transport_status"), if is_cut { "offline" } else { "online" });
    }
}

fn backstore(target: &Path, number: u8) -> PathBuf {
    let backstore = target.join(format!("core/fileio_{number}/lun"));
    if !backstore.exists() {
        fs::create_dir_all(&backstore).unwrap();
        write(&backstore.join("control"), &format!("fd_dev_name=/lun{number}.img,fd_dev_size={BYTES}"));
        write(&backstore.join("wwn/vpd_unit_serial"), &format!("pkgctl-guests-{number}"));
        write(&backstore.join("enable"), "1");
    }
    backstore
}

fn write(path: &Path, text: &str) {
    fs::write(path, text).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
}
