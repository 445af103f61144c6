//! Creates pkgctl's files and directories with a restrictive mode from the start, and rejects those that another user
//! could modify. Symbolic links that another user could have planted are not followed.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::unistd::geteuid;

/// Logs: programs may write secrets to them.
const LOG_MODE: u32 = 0o640;
const PRIVATE_MODE: u32 = 0o600;

/// Why an existing path is not safe to use.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotOurs {
    /// Another user owns the path and could change it.
    #[error("it belongs to user {owner}, but pkgctl runs as user {me}; change the owner (chown {me} {path})")]
    Owner {
        path: String,
        owner: u32,
        /// This process's effective user ID.
        me: u32,
    },
    /// Other users could change or read the path.
    #[error("its mode is {mode:04o}, which gives other users access; run chmod {wanted:04o} {path}")]
    Exposed {
        path: String,
        mode: u32,
        /// The most permissive mode that is accepted.
        wanted: u32,
    },
    /// The path has the wrong file type.
    #[error("it is not a {wanted}; move or rename it")]
    Kind { wanted: &'static str },
}

impl From<NotOurs> for io::Error {
    fn from(why: NotOurs) -> Self {
        io::Error::new(ErrorKind::PermissionDenied, why)
    }
}

/// Creates a directory with `mode`, or checks that an existing one belongs to this user and is no more permissive. A
/// symbolic link to a directory is accepted.
///
/// # Errors
/// [`NotOurs`], or an I/O error.
pub fn dir(path: &Path, mode: u32) -> io::Result<()> {
    let made = DirBuilder::new().recursive(true).mode(mode).create(path);
    made.map_err(|e| match e.kind() {
        // A stale mount point also yields `AlreadyExists`. Report the error from `stat`, which explains it.
        ErrorKind::AlreadyExists => fs::metadata(path)
            .err()
            .filter(|e| e.kind() != ErrorKind::NotFound)
            .unwrap_or(NotOurs::Kind { wanted: "directory" }.into()),
        _ => e,
    })?;
    let found = fs::metadata(path)?;
    let me = geteuid().as_raw();
    let name = path.display().to_string();
    if found.uid() != me {
        return Err(NotOurs::Owner { path: name, owner: found.uid(), me }.into());
    }
    let has = found.mode() & 0o777;
    if has & !mode != 0 {
        return Err(NotOurs::Exposed { path: name, mode: has, wanted: mode }.into());
    }
    Ok(())
}

/// Opens or creates a log for appending. A symbolic link, FIFO or device is rejected without blocking.
///
/// # Errors
/// [`NotOurs::Kind`], or an I/O error.
pub fn append(path: &Path) -> io::Result<File> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let opened = OpenOptions::new().append(true).create(true).mode(LOG_MODE).custom_flags(flags).open(path);
    let file = opened.map_err(|e| match e.raw_os_error() {
        Some(libc::ELOOP | libc::ENXIO) => NotOurs::Kind { wanted: "regular file" }.into(),
        _ => e,
    })?;
    if !file.metadata()?.is_file() {
        return Err(NotOurs::Kind { wanted: "regular file" }.into());
    }
    // Clear O_NONBLOCK: the programs that inherit the file expect blocking writes.
    fcntl(&file, FcntlArg::F_SETFL(OFlag::O_APPEND))?;
    Ok(file)
}

/// Opens or creates a lock file. Other users must not even read it, because anyone who can open a file can lock it.
pub(crate) fn lock_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(PRIVATE_MODE);
    let file = options.custom_flags(libc::O_NOFOLLOW).open(path)?;
    if file.metadata()?.mode() & 0o777 & !PRIVATE_MODE != 0 {
        file.set_permissions(Permissions::from_mode(PRIVATE_MODE))?;
    }
    Ok(file)
}

/// Creates a new file. An existing file or link is removed first, and never written to.
pub fn fresh(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
        Ok(()) | Err(_) => {}
    }
    OpenOptions::new().write(true).create_new(true).mode(PRIVATE_MODE).open(path)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::fs::symlink;
    use std::path::PathBuf;

    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).unwrap().mode() & 0o777
    }

    fn fixture() -> (tempfile::TempDir, PathBuf, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let precious = dir.path().join("precious");
        let name = dir.path().join("name");
        fs::write(&precious, "as it was").unwrap();
        (dir, precious, name)
    }

    #[test]
    fn a_directory_is_created_private_and_a_wrong_mode_type_or_owner_is_rejected() {
        let (temp, precious, name) = fixture();
        dir(&name, 0o700).unwrap();
        assert_eq!(mode(&name), 0o700);
        dir(&name, 0o755).unwrap();
        for (has, wanted) in [(0o770, 0o700), (0o705, 0o700), (0o775, 0o755), (0o757, 0o755)] {
            fs::set_permissions(&name, Permissions::from_mode(has)).unwrap();
            let refused = dir(&name, wanted).unwrap_err().to_string();
            assert!(refused.contains(&format!("chmod {wanted:04o} {}", name.display())), "{refused}");
        }
        fs::set_permissions(&name, Permissions::from_mode(0o700)).unwrap();
        let link = temp.path().join("link");
        symlink(&name, &link).unwrap();
        dir(&link, 0o700).unwrap();
        assert!(dir(&precious, 0o700).unwrap_err().to_string().contains("not a directory"));
        if geteuid().is_root() {
            nix::unistd::chown(&name, Some(1234.into()), None).unwrap();
            let refused = dir(&name, 0o700).unwrap_err().to_string();
            assert!(refused.contains("belongs to user 1234"), "{refused}");
        }
    }

    #[test]
    fn a_log_has_a_restrictive_mode_and_must_be_a_regular_file() {
        let (_temp, precious, name) = fixture();
        append(&name).unwrap().write_all(b"one\n").unwrap();
        append(&name).unwrap().write_all(b"two\n").unwrap();
        assert_eq!((fs::read_to_string(&name).unwrap().as_str(), mode(&name) & !LOG_MODE), ("one\ntwo\n", 0));
        fs::remove_file(&name).unwrap();
        symlink(&precious, &name).unwrap();
        assert!(append(&name).unwrap_err().to_string().contains("not a regular file"));
        assert_eq!(fs::read_to_string(&precious).unwrap(), "as it was");
        fs::remove_file(&name).unwrap();
        mkfifo(&name, Mode::S_IRWXU).unwrap();
        assert!(
            append(&name).unwrap_err().to_string().contains("not a regular file"),
            "and it did not wait for a reader"
        );
        let _reader = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(&name).unwrap();
        assert!(append(&name).unwrap_err().to_string().contains("not a regular file"));
    }

    #[test]
    fn new_and_existing_lock_files_become_private() {
        let (_temp, precious, name) = fixture();
        lock_file(&name).unwrap();
        assert_eq!(mode(&name), 0o600);
        fs::set_permissions(&name, Permissions::from_mode(0o644)).unwrap();
        lock_file(&name).unwrap();
        assert_eq!(mode(&name), 0o600);
        fs::remove_file(&name).unwrap();
        symlink(&precious, &name).unwrap();
        assert!(lock_file(&name).is_err());
    }

    #[test]
    fn a_fresh_file_replaces_a_symlink_without_following_it() {
        let (_temp, precious, name) = fixture();
        symlink(&precious, &name).unwrap();
        fresh(&name).unwrap().write_all(b"new").unwrap();
        let mut text = String::new();
        File::open(&name).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!((text.as_str(), mode(&name)), ("new", 0o600));
        assert_eq!(fs::read_to_string(&precious).unwrap(), "as it was");
    }
}
