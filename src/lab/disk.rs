//! A block device shared by all nodes of a lab. They run on one kernel, so a device mounted on one node is busy on the
//! others.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

const SIZE_BYTES: u64 = 32 << 20;

/// A loop device with an empty ext4 filesystem. After a drop, it is detached when its last user closes it.
#[derive(Debug)]
pub struct SharedDisk {
    device: String,
    image: PathBuf,
}

impl SharedDisk {
    /// Creates the device, backed by a new file at `image`.
    ///
    /// # Errors
    /// Fails without root, mkfs.ext4 or losetup.
    pub fn make(image: &Path) -> io::Result<Self> {
        File::create(image)?.set_len(SIZE_BYTES)?;
        output_of(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(image))?;
        let device = output_of(Command::new("losetup").args(["--find", "--show"]).arg(image))?;
        Ok(Self { device: device.trim().to_owned(), image: image.to_path_buf() })
    }

    /// The device path, which is the same on every node.
    pub fn device(&self) -> &str {
        &self.device
    }
}

impl Drop for SharedDisk {
    fn drop(&mut self) {
        let _ = output_of(Command::new("losetup").args(["--detach", &self.device]));
        let _ = std::fs::remove_file(&self.image);
    }
}

fn output_of(command: &mut Command) -> io::Result<String> {
    let name = command.get_program().display().to_string();
    let named = |why: String| io::Error::other(format!("{name}: {why}"));
    let output = command.output().map_err(|e| named(e.to_string()))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy_owned(output.stdout))
    } else {
        Err(named(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}
