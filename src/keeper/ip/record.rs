//! Records the added addresses in the run directory, so that the next keeper can delete them even on a kernel without
//! IFA_PROTO (rule 5).
//!
//! An address is recorded before it is added, and removed from the record after it is deleted. No fsync is needed: the
//! file contains the boot id and matters only after a keeper crash, not a machine crash.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::atomic_file;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Debug)]
pub(super) struct Record {
    path: PathBuf,
    content: Content,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Content {
    boot: String,
    addresses: Vec<(IpAddr, u8)>,
}

impl Record {
    /// Reads the previous keeper's record. An unreadable file counts as empty, which leaves the IFA_PROTO tags as a
    /// fallback.
    pub fn open(path: &Path) -> Self {
        let boot = fs::read_to_string(BOOT_ID).unwrap_or_default().trim().to_owned();
        let content = fs::read(path)
            .ok()
            .and_then(|bytes| serde_json::from_slice::<Content>(&bytes).ok())
            .filter(|content| content.boot == boot)
            .unwrap_or(Content { boot, addresses: Vec::new() });
        Self { path: path.to_owned(), content }
    }

    pub fn lists(&self, ip: IpAddr, prefix: u8) -> bool {
        self.content.addresses.contains(&(ip, prefix))
    }

    /// Adds an address.
    ///
    /// # Errors
    /// The file cannot be written. The caller must not configure the address.
    pub fn add(&mut self, ip: IpAddr, prefix: u8) -> io::Result<()> {
        if self.lists(ip, prefix) {
            return self.write();
        }
        self.content.addresses.push((ip, prefix));
        self.write().inspect_err(|_| {
            let _ = self.content.addresses.pop();
        })
    }

    /// Removes an address, with every prefix length that it has had.
    ///
    /// # Errors
    /// The file cannot be written. This is harmless: the next keeper looks for an address that is gone.
    pub fn remove(&mut self, ip: IpAddr) -> io::Result<()> {
        self.content.addresses.retain(|(listed, _)| *listed != ip);
        self.write()
    }

    /// Removes all addresses.
    ///
    /// # Errors
    /// As [`Record::remove`].
    pub fn clear(&mut self) -> io::Result<()> {
        self.content.addresses.clear();
        self.write()
    }

    fn write(&self) -> io::Result<()> {
        if self.content.addresses.is_empty() {
            return match fs::remove_file(&self.path) {
                Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
                other => other,
            };
        }
        atomic_file::write(&self.path, &serde_json::to_vec(&self.content)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_survives_a_restart_but_not_a_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("addresses.json");
        let ip = "10.0.0.100".parse().unwrap();
        let mut record = Record::open(&path);
        record.add(ip, 24).unwrap();
        record.add(ip, 24).unwrap();
        assert!(Record::open(&path).lists(ip, 24));
        assert!(!Record::open(&path).lists(ip, 32));

        let mut other_boot: Content = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        other_boot.boot = "another".into();
        fs::write(&path, serde_json::to_vec(&other_boot).unwrap()).unwrap();
        assert!(!Record::open(&path).lists(ip, 24));

        record.remove(ip).unwrap();
        assert!(!path.exists());
        fs::write(&path, b"not json").unwrap();
        assert!(!Record::open(&path).lists(ip, 24));
    }
}
