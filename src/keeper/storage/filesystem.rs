//! Mounts and unmounts a filesystem. It counts as stopped only when its device opens exclusively: another namespace may
//! keep the mount, and unmounting a frozen ext4 succeeds but leaves the superblock active.
//!
//! Private mount points are made shared, so that an unmount reaches every leash.

use std::fs;
use std::io;
use std::path::Path;

use nix::errno::Errno;

use super::claims::Others;
use super::mounted::Mark;
use super::{holders, tool};
use crate::host::block;
use crate::host::mounts::{self, Mounted};
use crate::package::FilesystemResource;

/// The lowest fsck exit code that indicates uncorrected errors.
const ERRORS_LEFT: i32 = 4;

/// Mounts the filesystem and returns the mount's identity.
///
/// # Errors
/// The message includes a remedy. Call [`stop`] to undo any partial work.
pub fn start(filesystem: &FilesystemResource, others: &Others) -> Result<Mark, String> {
    let FilesystemResource { device, mount, .. } = filesystem;
    let named = |why: String| format!("{device} on {mount}: {why}");
    others.leave_device(device).and_then(|()| others.admit_place(mount))?;
    let path = Path::new(device);
    block::number(path).map_err(|e| named(absent(&e)))?;
    holders::device_is_free(path).map_err(|why| format!("{device}: {why}. The filesystem was not mounted"))?;
    let directory = directory(mount).map_err(&named)?;
    if filesystem.fsck {
        check(filesystem).map_err(&named)?;
    }
    share(&directory)
        .map_err(|e| named(format!("cannot enable shared propagation on the mount point: {}", e.desc())))?;
    mounts::mount_device(device, &directory, &filesystem.filesystem, &filesystem.options)
        .map_err(|errno| named(refusal(errno, filesystem)))?;
    let table = mounts::of_process(None).map_err(|e| named(e.to_string()))?;
    let mark = Mark::of(&table, &directory).filter(|mark| mark.find(&table).is_some_and(|m| is_of(m, device)));
    mark.ok_or_else(|| {
        named(
            "another process unmounted the filesystem immediately; check whether /etc/fstab or a systemd unit refers \
             to it"
                .to_owned(),
        )
    })
}

fn absent(e: &io::Error) -> String {
    if block::is_absence(e) { "there is no such device on this node; see lsblk".to_owned() } else { e.to_string() }
}

/// Creates the mount point if necessary, checks that it is unused, and returns its canonical path.
pub(super) fn directory(mount: &str) -> Result<String, String> {
    fs::create_dir_all(mount).map_err(|e| format!("cannot create the mount point: {e}"))?;
    let directory = fs::canonicalize(mount).map_err(|e| e.to_string())?.to_string_lossy().into_owned();
    let table = mounts::of_process(None).map_err(|e| e.to_string())?;
    match table.iter().rev().find(|mounted| mounted.point == directory) {
        None => Ok(directory),
        Some(there) => Err(format!(
            "{} is already mounted there; unmount it and remove any entry for it from /etc/fstab",
            there.source
        )),
    }
}

/// Ensures that the mount and its unmount propagate to namespaces created later.
pub(super) fn share(directory: &str) -> Result<(), Errno> {
    let table = mounts::of_process(None).map_err(|e| Errno::from_raw(e.raw_os_error().unwrap_or(0)))?;
    match mounts::covering(&table, directory) {
        Some(below) if below.is_shared => Ok(()),
        Some(_) | None => mounts::share(directory),
    }
}

/// Runs fsck in automatic repair mode.
fn check(filesystem: &FilesystemResource) -> Result<(), String> {
    let name = format!("fsck.{}", filesystem.filesystem);
    let ran = tool::run(&name, &["-p", &filesystem.device])
        .map_err(|why| format!("{why}. To mount without a check, set fsck = false"))?;
    if ran.code.is_some_and(|code| code < ERRORS_LEFT) {
        return Ok(());
    }
    let ended = ran.describe_exit();
    let summary = ran.summary;
    Err(format!(
        "{name} failed with {ended}: {summary}. Check the filesystem manually, repair it if necessary, then run \
         the package again"
    ))
}

fn refusal(errno: Errno, filesystem: &FilesystemResource) -> String {
    let FilesystemResource { filesystem: word, options, .. } = filesystem;
    let remedy = match errno {
        Errno::ENODEV => format!("this kernel does not support filesystem type '{word}'; see /proc/filesystems"),
        Errno::EINVAL => {
            format!(
                "the device has no {word} filesystem, or a mount option is invalid ({}); see dmesg",
                options.join(",")
            )
        }
        Errno::EBADE => "the LUN rejects this node's writes because a newer owner has reserved it".to_owned(),
        Errno::EBUSY => "the device is already in use".to_owned(),
        _ => "see the kernel log (dmesg)".to_owned(),
    };
    format!("mount: {}; {remedy}", errno.desc())
}

/// Unmounts the filesystem, or undoes an interrupted start. A device or mount point that another package claimed first
/// is left alone, because this filesystem cannot have been mounted there.
///
/// # Errors
/// The filesystem is in use; the message names its users. The unmount is never forced.
pub fn stop(filesystem: &FilesystemResource, others: &Others, mark: Option<&Mark>) -> Result<(), String> {
    let FilesystemResource { device, mount, .. } = filesystem;
    // Fail, because no other node may mount the device while another package uses it here.
    others.leave_device(device)?;
    let table = mounts::of_process(None).map_err(|e| e.to_string())?;
    // The mount or a parent directory may have been moved.
    if let Some(own) = mark.and_then(|mark| mark.find(&table)) {
        unmount_device(device, &own.point)?;
    }
    if others.leave_place(mount).is_ok() {
        unmount_device(device, mount)?;
    }
    holders::device_is_free(Path::new(device)).map_err(|why| format!("{device}, unmounted from {mount}: {why}"))
}

/// Undoes a start that found the device already mounted, without touching that mount. While it exists, the start cannot
/// have mounted anything, and no other node may.
///
/// # Errors
/// The device is still in use; the message names its users.
pub fn leave(filesystem: &FilesystemResource, others: &Others) -> Result<(), String> {
    let FilesystemResource { device, .. } = filesystem;
    holders::device_is_free(Path::new(device)).map_err(|why| {
        format!(
            "{device}: {why}. That use began before the package started, so pkgctl does not interrupt it; \
             free the device manually so that the package can start"
        )
    })?;
    // The other mount may have gone during the start, which could then have mounted the device.
    stop(filesystem, others, None)
}

/// Whether a device is mounted anywhere.
pub(crate) fn is_mounted(device: &str) -> bool {
    mounts::of_process(None).is_ok_and(|table| table.iter().any(|mounted| is_of(mounted, device)))
}

fn unmount_device(device: &str, mount: &str) -> Result<(), String> {
    unmount_own(mount, |mounted| is_of(mounted, device))
}

/// Unmounts everything at a mount point, and fails at a mount that is not the resource's own.
pub(super) fn unmount_own(mount: &str, is_own: impl Fn(&Mounted) -> bool) -> Result<(), String> {
    let table = mounts::of_process(None).map_err(|e| e.to_string())?;
    let directory = fs::canonicalize(mount).map_or_else(|_| mount.to_owned(), |p| p.to_string_lossy().into_owned());
    let there = table.iter().filter(|mounted| mounted.point == directory);
    let hides =
        mounts::reached(&table, &directory).filter(|top| top.point != directory && there.clone().next().is_some());
    if let Some(other) = hides {
        return Err(format!("{} is mounted over this filesystem at {}; unmount it first", other.source, other.point));
    }
    // The last entry is on top. Only the bind mount from `share` can be below this resource's mount.
    for mounted in there.rev() {
        let ours = is_own(mounted) || is_share(mounted, &table, &directory);
        if !ours {
            return Err(format!("{} is mounted over this filesystem at {mount}; unmount it first", mounted.source));
        }
        unmount(&directory)?;
    }
    Ok(())
}

fn unmount(directory: &str) -> Result<(), String> {
    let attempt = || match mounts::unmount(directory) {
        Err(Errno::EBUSY) => None,
        // EINVAL: another process has already unmounted it.
        Ok(()) | Err(Errno::EINVAL) => Some(Ok(())),
        Err(errno) => Some(Err(errno)),
    };
    match holders::patiently(attempt) {
        Some(Ok(())) => Ok(()),
        Some(Err(errno)) => Err(format!("cannot unmount {directory}: {}; see dmesg", errno.desc())),
        None => {
            let who = holders::told(&holders::of_mount(directory));
            Err(format!("{directory} is in use and stays mounted{who}. Stop whatever is using it"))
        }
    }
}

/// Whether a mount is of this device.
pub(super) fn is_of(mounted: &Mounted, device: &str) -> bool {
    let path = Path::new(device);
    let same_node = || fs::canonicalize(path).is_ok_and(|node| node == Path::new(&mounted.source));
    mounted.source == device || block::number(path).is_ok_and(|number| number == mounted.device) || same_node()
}

/// Whether a mount is a directory bound onto itself.
fn is_share(mounted: &Mounted, table: &[Mounted], directory: &str) -> bool {
    let below: Vec<Mounted> = table.iter().filter(|other| other.point != directory).cloned().collect();
    mounted.is_shared && mounts::covering(&below, directory).is_some_and(|parent| parent.device == mounted.device)
}
