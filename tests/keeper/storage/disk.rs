//! A loop device with an ext4 filesystem on it, in a mount namespace of the test's own.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use pkgctl::host::{block, mounts};
use pkgctl::keeper_protocol::Storage;
use pkgctl::package::{FilesystemResource, LunResource};

const BYTES: u64 = 32 << 20;
/// The minimum size for mkfs.xfs.
const XFS_BYTES: u64 = 320 << 20;

/// The propagation of the root mount: shared as under systemd, or private as in a container.
#[derive(Clone, Copy, Debug)]
pub enum Root {
    Shared,
    Private,
}

/// The device, and where it is to be mounted.
pub struct Disk {
    dir: tempfile::TempDir,
    pub device: String,
    kind: &'static str,
}

impl Disk {
    /// Moves this thread into a new mount namespace and creates an ext4 disk. Reports a skip on failure.
    pub fn make(root: Root, test: &str) -> Option<Self> {
        Self::make_a("ext4", root, test)
    }

    /// Like [`Self::make`], with a given filesystem type.
    pub fn make_a(kind: &'static str, root: Root, test: &str) -> Option<Self> {
        let made = own_namespace(root).and_then(|()| Self::of(kind));
        made.inspect_err(|why| test_support::skip!("{test}: needs root, mkfs.{kind} and a loop device: {why}")).ok()
    }

    /// Creates another disk in the current mount namespace.
    pub fn in_a_file() -> Result<Self, String> {
        Self::of("ext4")
    }

    fn of(kind: &'static str) -> Result<Self, String> {
        let known = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
        if kind == "xfs" && !known.contains(kind) {
            return Err("this kernel has no xfs".to_owned());
        }
        let dir = tempfile::tempdir().map_err(|e| e.to_string())?;
        let image = dir.path().join("image");
        File::create(&image)
            .and_then(|file| file.set_len(if kind == "xfs" { XFS_BYTES } else { BYTES }))
            .map_err(|e| e.to_string())?;
        run(Command::new(format!("mkfs.{kind}")).arg("-q").arg(&image))?;
        let device = run(Command::new("losetup").args(["--find", "--show"]).arg(&image))?;
        Ok(Self { dir, device: device.trim().to_owned(), kind })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn mount_point(&self) -> PathBuf {
        self.path("srv/x")
    }

    pub fn filesystem(&self) -> Storage {
        Storage::Filesystem(FilesystemResource {
            device: self.device.clone(),
            mount: self.mount_point().display().to_string(),
            filesystem: self.kind.to_owned(),
            options: vec!["noatime".to_owned()],
            fsck: true,
            unfenced: true,
        })
    }

    pub fn lun(&self) -> Storage {
        Storage::Lun(LunResource { device: self.device.clone(), abort: true, preempt_foreign: false })
    }

    /// How often the device is mounted in this thread's namespace.
    pub fn mounts(&self) -> usize {
        let number = block::number(Path::new(&self.device)).unwrap();
        mounts::of_process(None).unwrap().iter().filter(|mounted| mounted.device == number).count()
    }

    /// The number of mounts of any device at the mount point.
    pub fn layers(&self) -> usize {
        let point = self.mount_point();
        mounts::of_process(None).unwrap().iter().filter(|mounted| Path::new(&mounted.point) == point).count()
    }

    pub fn is_free(&self) -> bool {
        block::is_free(Path::new(&self.device)).unwrap()
    }

    /// Mounts the device manually, as an operator would.
    pub fn mount_at(&self, name: &str) -> PathBuf {
        let point = self.path(name);
        std::fs::create_dir_all(&point).unwrap();
        mounts::mount_device(&self.device, point.to_str().unwrap(), self.kind, &[]).unwrap();
        point
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The kernel frees the device once the test's namespace and its mounts are gone.
        let _ = run(Command::new("losetup").args(["--detach", &self.device]));
    }
}

fn own_namespace(root: Root) -> Result<(), String> {
    let set = |flag| mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | flag, None::<&str>);
    let own = unshare(CloneFlags::CLONE_NEWNS).and_then(|()| set(MsFlags::MS_PRIVATE));
    let own = own.and_then(|()| match root {
        Root::Private => Ok(()),
        Root::Shared => set(MsFlags::MS_SHARED),
    });
    own.map_err(|e| e.desc().to_owned())
}

pub fn run(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|e| format!("{name}: {e}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy_owned(output.stdout))
    } else {
        Err(format!("{name}: {}", String::from_utf8_lossy(&output.stderr).trim()))
    }
}
