//! Deletes a primary IPv4 address without its secondaries, which Linux deletes too unless `promote_secondaries` is set.
//! A host address has no secondaries, but a floating address with its real prefix length or a copy by another program may.

use std::fs;
use std::io;
use std::path::PathBuf;

use super::NetlinkError;
use super::route::{Address, Route};

/// Why an address could not be deleted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StillThere {
    #[error("{0}")]
    Netlink(#[from] NetlinkError),
    /// Its secondary addresses would be deleted too.
    #[error("cannot delete {ip} without also deleting the other addresses in its subnet: {path}: {why}")]
    Others {
        ip: std::net::IpAddr,
        /// The `promote_secondaries` file that could not be set.
        path: String,
        why: io::Error,
    },
}

fn setting_of(device: &str) -> PathBuf {
    PathBuf::from(format!("/proc/sys/net/ipv4/conf/{device}/promote_secondaries"))
}

/// Makes an interface keep its secondaries from now on, also when their primary expires.
pub(crate) fn promote_secondaries(device: &str) -> io::Result<()> {
    let path = setting_of(device);
    // In a container, the file may be read-only.
    if fs::read(&path)?.trim_ascii() == b"1" { Ok(()) } else { fs::write(path, "1") }
}

impl Route {
    /// Deletes only this address, if it exists. `all` lists the host's addresses, and `device` names the address's
    /// interface.
    ///
    /// # Errors
    /// See [`StillThere`].
    pub(crate) fn delete_alone(&mut self, address: &Address, all: &[Address], device: &str) -> Result<(), StillThere> {
        let shares_subnet = |other: &Address| {
            other.ip != address.ip
                && (other.index, other.prefix) == (address.index, address.prefix)
                && address.covers(other.ip)
        };
        let mut delete = || self.delete_address(address.ip, address.prefix, address.index);
        if address.ip.is_ipv6() || !all.iter().any(shares_subnet) {
            return Ok(delete()?);
        }
        let path = setting_of(device);
        let fail = |why| StillThere::Others { ip: address.ip, path: path.display().to_string(), why };
        let before = fs::read(&path).map_err(fail)?;
        fs::write(&path, "1").map_err(fail)?;
        let deleted = delete();
        // Restore the setting. This should not fail, because the same write has just succeeded.
        let _ = fs::write(&path, before);
        Ok(deleted?)
    }
}
