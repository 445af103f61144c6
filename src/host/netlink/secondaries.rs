//! Deleting an IPv4 address to which others are secondary. Linux deletes those along with it, unless it is told to promote
//! them. Addresses of ours have none ([`Route::add_address`]); what an earlier program or somebody else has set may.

use std::fs;
use std::io;
use std::path::PathBuf;

use super::NetlinkError;
use super::route::{Address, Route};

/// Why an address is still there.
#[derive(Debug, thiserror::Error)]
pub enum StillThere {
    /// The kernel refuses.
    #[error("{0}")]
    Netlink(#[from] NetlinkError),
    /// Others would go with it.
    #[error("cannot delete {ip} without also deleting the other addresses in its subnet: {path}: {why}")]
    Others {
        /// Which address.
        ip: std::net::IpAddr,
        /// The setting that would keep them.
        path: String,
        /// Why it cannot be set.
        why: io::Error,
    },
}

impl Route {
    /// Deletes an address and no other; that it is gone is no error. `all` are those of this host, `device` is the name of its
    /// interface.
    ///
    /// # Errors
    /// See [`StillThere`].
    pub fn delete_alone(&mut self, address: &Address, all: &[Address], device: &str) -> Result<(), StillThere> {
        let goes_along = |other: &Address| {
            other.ip != address.ip
                && (other.index, other.prefix) == (address.index, address.prefix)
                && address.covers(other.ip)
        };
        let mut delete = || self.delete_address(address.ip, address.prefix, address.index);
        if address.ip.is_ipv6() || !all.iter().any(goes_along) {
            return Ok(delete()?);
        }
        let path = PathBuf::from(format!("/proc/sys/net/ipv4/conf/{device}/promote_secondaries"));
        let fail = |why| StillThere::Others { ip: address.ip, path: path.display().to_string(), why };
        let before = fs::read(&path).map_err(fail)?;
        fs::write(&path, "1").map_err(fail)?;
        let deleted = delete();
        // What was written a moment ago can be written again.
        let _ = fs::write(&path, before);
        Ok(deleted?)
    }
}
