//! The checks that need neither an external command nor systemd: files, devices, users, addresses and ports.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use nix::unistd::{AccessFlags, access};

use super::{Problem, script, steering, unmet};
use crate::blocking;
use crate::host::mounts::{self, Mounted};
use crate::host::users::{self, UserError};
use crate::host::{arp_ignore, block};
use crate::package::Prerequisite;

/// Runs a check on a thread, because any of them can hang on a filesystem or server. One that cannot be run passes.
pub(super) async fn check(thing: &Prerequisite) -> Result<(), Problem> {
    let thing = thing.clone();
    blocking::run(format!("{thing:?}"), move || check_blocking(&thing)).await.unwrap_or(Ok(()))
}

/// Runs a check on this thread.
pub(super) fn check_blocking(thing: &Prerequisite) -> Result<(), Problem> {
    match thing {
        Prerequisite::Interface(interface) => steering::interface(interface),
        Prerequisite::FreePort(port) => steering::free_port(*port),
        Prerequisite::Tun => steering::tun(),
        Prerequisite::FreeAddress(address) => check_free_address(*address, None),
        Prerequisite::FreeLinkLocal(address, interface) => check_free_address(*address, Some(interface)),
        Prerequisite::Executable(path) => {
            check_mount_program(path)?;
            check_executable(path)
        }
        Prerequisite::Script(path) => {
            check_executable(path)?;
            script::check_status_action(path)
        }
        Prerequisite::User(user) => check_user(user),
        Prerequisite::Path(path) => check_path(path),
        Prerequisite::Directory(path) => check_directory(path),
        Prerequisite::Device(path) => check_device(path),
        Prerequisite::Unmounted(path) => check_unmounted(path),
        // These have asynchronous checks.
        Prerequisite::Secret(_) | Prerequisite::Certificates(_) => Ok(()),
        Prerequisite::Unit(_) | Prerequisite::VolumeGroup(_) | Prerequisite::Agent { .. } | Prerequisite::Image(_) => {
            Ok(())
        }
    }
}

/// Checks that no interface has `address`, or that the interface `only_on` does not. A hidden copy on `lo` is allowed.
fn check_free_address(address: IpAddr, only_on: Option<&str>) -> Result<(), Problem> {
    let (loopback, others): (Vec<_>, Vec<_>) =
        getifaddrs().into_iter().flatten().partition(|one| one.flags.contains(InterfaceFlags::IFF_LOOPBACK));
    let has_it = |one: &InterfaceAddress| {
        one.address.and_then(ip_of) == Some(address) && only_on.is_none_or(|wanted| wanted == one.interface_name)
    };
    let Some(found) = others.iter().find(|one| has_it(one)) else {
        // The address's interface is not known here. The keeper checks that one when it starts the address.
        let hides = |one: &InterfaceAddress| arp_ignore::hides_loopback(address, &one.interface_name);
        if loopback.iter().any(has_it) && !others.iter().any(hides) {
            return unmet(arp_ignore::exposed(address), arp_ignore::REMEDY);
        }
        return Ok(());
    };
    unmet(
        format!("{address} is already on {}, and pkgctl did not add it", found.interface_name),
        format!(
            "stop the service that added it (for example, `systemctl disable --now keepalived`), or remove a \
             leftover address with `ip address del` (see `ip address show to {address}`)"
        ),
    )
}

pub(super) fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}

/// The program that mounts a network filesystem comes from a known package, which the remedy names.
fn check_mount_program(path: &str) -> Result<(), Problem> {
    if path.starts_with("/sbin/mount.") && !Path::new(path).exists() {
        return unmet(format!("{path} does not exist"), "install nfs-common (nfs-utils) or cifs-utils on that node");
    }
    Ok(())
}

/// Checks that the kernel can run the file.
fn check_executable(path: &str) -> Result<(), Problem> {
    let file = Path::new(path);
    if !file.exists() {
        return unmet(format!("{path} does not exist"), "install it on that node, or correct the path");
    }
    if file.is_dir() {
        return unmet(format!("{path} is a directory"), "specify the path of an executable file");
    }
    if !file.is_file() || access(path, AccessFlags::X_OK).is_err() {
        return unmet(format!("{path} is not executable"), "make it executable: `chmod +x`");
    }
    script::check_shebang(path)
}

fn check_user(user: &str) -> Result<(), Problem> {
    match users::lookup(user) {
        Ok(_) => Ok(()),
        Err(UserError::Unknown { user }) => {
            unmet(format!("there is no user {user}"), "create the user on that node, or change 'user'")
        }
        Err(UserError::Lookup { user, why }) => {
            unmet(format!("cannot look up user {user}: {why}"), "check nsswitch.conf on that node")
        }
    }
}

fn check_path(path: &str) -> Result<(), Problem> {
    if !Path::new(path).exists() {
        return unmet(format!("{path} does not exist"), "create it on that node, or correct the path");
    }
    Ok(())
}

fn check_directory(path: &str) -> Result<(), Problem> {
    if !Path::new(path).is_dir() {
        return unmet(format!("there is no directory {path}"), "create it on that node, or correct the path");
    }
    Ok(())
}

fn check_device(path: &str) -> Result<(), Problem> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.file_type().is_block_device() => Ok(()),
        Ok(_) => unmet(format!("{path} is not a block device"), "specify a device that `lsblk -p` shows"),
        Err(error) => unmet(
            format!("cannot access {path} ({})", error.kind()),
            "attach the device to that node; `lsblk -p` and `ls -l /dev/disk/by-id` list the available devices",
        ),
    }
}

fn check_unmounted(path: &str) -> Result<(), Problem> {
    let Some(Mounted { source, point, .. }) = find_mount(path) else { return Ok(()) };
    unmet(
        format!("{source} is already mounted at {point}, and pkgctl did not mount it"),
        format!(
            "run `umount {point}` and remove any entry for it from /etc/fstab, because the package mounts the \
             filesystem"
        ),
    )
}

/// The latest mount whose device or mount point is `path`.
fn find_mount(path: &str) -> Option<Mounted> {
    let device = block::number(Path::new(path)).ok();
    let resolved = fs::canonicalize(path).ok()?;
    let mut latest_first = mounts::of_process(None).ok()?.into_iter().rev();
    match device {
        Some(number) => latest_first.find(|mount| mount.device == number),
        None => latest_first.find(|mount| Path::new(&mount.point) == resolved),
    }
}
