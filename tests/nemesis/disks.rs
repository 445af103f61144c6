//! The storage of a package with a filesystem: a disk for each node, at the same path on all of them.
//!
//! The nodes cannot use one device, because they share a kernel. If the next owner mounted it right after the former owner's
//! unmount, the former owner would find it still in use, and would never finish its stop.

use std::io;

use pkgctl::lab::SharedDisk;
use tempfile::TempDir;

use crate::testbed::NODES;

#[derive(Debug)]
pub struct Disks {
    /// In the order of [`NODES`].
    disks: Vec<SharedDisk>,
    _images: TempDir,
}

impl Disks {
    /// Every fourth package gets disks, if this user can create them.
    pub fn for_package(number: usize) -> Option<Self> {
        if number % 4 != 1 {
            return None;
        }
        Self::make().inspect_err(|why| println!("pkg{number} holds no filesystem: {why}")).ok()
    }

    fn make() -> io::Result<Self> {
        let images = TempDir::new()?;
        let disks = NODES.iter().map(|node| SharedDisk::make(&images.path().join(node))).collect::<io::Result<_>>()?;
        Ok(Self { disks, _images: images })
    }

    pub fn path(&self) -> &str {
        self.disks[0].device()
    }

    /// The shell command that puts the disk of `NODES[node]` at [`Self::path`].
    pub fn attach(&self, node: usize) -> String {
        format!("mount --bind {} {}\n", self.disks[node].device(), self.path())
    }
}
