//! Replaces files atomically: readers see the old or the new content, and a failed write leaves no partial file.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tempfile::{Builder, NamedTempFile};

/// The mode of a file that only its owner may access.
pub(crate) const PRIVATE: u32 = 0o600;

/// Replaces a private file that has one writer. Nothing is synced, so the content need not survive a reboot.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = AtomicFile::via(path, &path.with_extension("new"), PRIVATE)?;
    new.file().write_all(bytes)?;
    new.commit().map(drop)
}

/// Makes the creation, renaming or removal of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.is_empty()).unwrap_or(Path::new("."))
}

/// The next content of a file. It is discarded unless it is committed.
pub(crate) struct AtomicFile {
    temporary: NamedTempFile,
    path: PathBuf,
}

impl AtomicFile {
    /// Uses a random temporary name, which permits concurrent writers. The umask applies to `mode`.
    pub(crate) fn new(path: &Path, mode: u32) -> io::Result<Self> {
        Self::create(&Builder::new(), path, mode)
    }

    /// Like [`Self::new`], with a temporary name that starts with `prefix`.
    pub(crate) fn with_prefix(path: &Path, prefix: &str, mode: u32) -> io::Result<Self> {
        Self::create(Builder::new().prefix(prefix), path, mode)
    }

    /// Uses a fixed temporary name in the same directory, so that crashes leave at most one file. An existing file or
    /// link of that name is removed, and never written to.
    pub(crate) fn via(path: &Path, temporary: &Path, mode: u32) -> io::Result<Self> {
        match fs::remove_file(temporary) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let name = temporary.file_name().ok_or(ErrorKind::InvalidInput)?;
        Self::create(Builder::new().prefix(name).rand_bytes(0), path, mode)
    }

    fn create(names: &Builder<'_, '_>, path: &Path, mode: u32) -> io::Result<Self> {
        let open = |name: &Path| File::options().read(true).write(true).create_new(true).mode(mode).open(name);
        Ok(Self { temporary: names.make_in(parent(path), open)?, path: path.to_owned() })
    }

    pub(crate) fn file(&self) -> &File {
        self.temporary.as_file()
    }

    /// Renames the file without syncing it.
    pub(crate) fn commit(self) -> io::Result<File> {
        Ok(self.temporary.persist(self.path)?)
    }

    /// Syncs the content first, so that a power loss cannot leave a partial file. See also [`sync_parent`].
    pub(crate) fn sync_and_commit(self) -> io::Result<()> {
        self.file().sync_all()?;
        self.commit().map(drop)
    }

    /// Like [`Self::commit`], but fails if the destination exists.
    pub(crate) fn commit_new(self) -> io::Result<File> {
        Ok(self.temporary.persist_noclobber(self.path)?)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn only_a_commit_changes_the_directory_and_a_planted_link_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record");
        symlink(dir.path().join("victim"), path.with_extension("new")).unwrap();
        write(&path, b"old").unwrap();
        AtomicFile::new(&path, PRIVATE).unwrap().file().write_all(b"abandoned").unwrap();
        assert_eq!(AtomicFile::new(&path, PRIVATE).unwrap().commit_new().unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, PRIVATE);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
