//! The agent's Unix socket. Its mode is 0660 if the group `pkgctl` exists, and otherwise 0600.
//!
//! It is created in a private directory, set to 0600 and renamed into place, so unauthorised users can never connect. A
//! stale socket is replaced, but a live one is not.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::channel;
use std::time::Duration;

use nix::unistd::{Gid, Group, chown};
use tokio::net::UnixListener;

use crate::net::socket_path::{Found, SocketFile, look};

/// The group that may use the socket. Membership is equivalent to root access, because packages run programs as root.
pub(crate) const GROUP: &str = "pkgctl";

/// How long binding waits for the group lookup, which may go to LDAP. A later answer is applied when it arrives.
const GROUP_WAIT: Duration = Duration::from_secs(1);

/// Why the socket cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    #[error("{path} is in use by a running agent; stop that agent first, or use a different --root")]
    InUse { path: PathBuf },
    #[error("{path} exists and is not a socket; move it away")]
    NotASocket { path: PathBuf },
    #[error("cannot {what} {path}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

/// The bound socket. Dropping it removes the socket file, unless another agent has replaced that.
#[derive(Debug)]
pub struct ApiSocket {
    listener: UnixListener,
    path: PathBuf,
    file: SocketFile,
}

impl ApiSocket {
    /// Binds the socket for the group [`GROUP`]. Requires a tokio runtime.
    ///
    /// # Errors
    /// [`SocketError`].
    pub fn bind(path: impl Into<PathBuf>) -> Result<Self, SocketError> {
        let group = || Group::from_name(GROUP).ok().flatten().map(|group| group.gid);
        Self::bind_for(path.into(), group)
    }

    fn bind_for(path: PathBuf, group: impl FnOnce() -> Option<Gid> + Send + 'static) -> Result<Self, SocketError> {
        check_free(&path)?;
        let fail = |what| {
            let path = path.clone();
            move |source| SocketError::Io { what, path, source }
        };
        let dir = path.parent().unwrap_or(Path::new("/"));
        // The directory must have mode 0700, so that no other user can connect before the socket's mode is set.
        let private = tempfile::Builder::new()
            .prefix(".api.")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(dir)
            .map_err(fail("create a directory for"))?;
        let fresh = private.path().join("sock");
        let listener = UnixListener::bind(&fresh).map_err(fail("bind"))?;
        fs::set_permissions(&fresh, Permissions::from_mode(0o600)).map_err(fail("set the mode of"))?;
        let file = SocketFile::at(&fresh).map_err(fail("inspect"))?;
        fs::rename(&fresh, &path).map_err(fail("create"))?;
        let socket = path.clone();
        let (finished, done) = channel();
        let lookup = std::thread::Builder::new().name("pkgctl-group".into()).spawn(move || {
            if let Some(gid) = group()
                && file.is_at(&socket)
                && let Err(e) = share(&socket, gid)
            {
                tracing::warn!(
                    "cannot give group {GROUP} access to the local socket: {e}; only the agent's user can connect"
                );
            }
            let _ = finished.send(());
        });
        lookup.map_err(fail("look up the group for"))?;
        if done.recv_timeout(GROUP_WAIT).is_err() {
            tracing::warn!(
                "the lookup of group {GROUP} is slow; until it finishes, only the agent's user can use the local \
                 socket"
            );
        }
        Ok(Self { listener, path, file })
    }

    /// Whether the path still refers to this socket. A cleanup of the directory may have removed it.
    pub(super) fn is_at_path(&self) -> bool {
        self.file.is_at(&self.path)
    }

    /// Binds a new socket at the same path. Existing connections are unaffected.
    ///
    /// # Errors
    /// [`SocketError`], in particular [`SocketError::InUse`] if another process is listening there.
    pub(super) fn bind_again(&self) -> Result<Self, SocketError> {
        if let Some(dir) = self.path.parent() {
            // The directory may have been removed too. If it cannot be created, binding reports the error.
            let _ = DirBuilder::new().recursive(true).mode(0o755).create(dir);
        }
        Self::bind(&self.path)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn listener(&self) -> &UnixListener {
        &self.listener
    }
}

impl Drop for ApiSocket {
    fn drop(&mut self) {
        if self.file.is_at(&self.path) {
            // A leftover file is replaced at the next start.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn share(socket: &Path, group: Gid) -> io::Result<()> {
    chown(socket, None, Some(group))?;
    fs::set_permissions(socket, Permissions::from_mode(0o660))
}

fn check_free(path: &Path) -> Result<(), SocketError> {
    match look(path) {
        Ok(Found::Nothing | Found::Dead) => Ok(()),
        Ok(Found::Live) => Err(SocketError::InUse { path: path.into() }),
        Ok(Found::NotASocket) => Err(SocketError::NotASocket { path: path.into() }),
        Err(source) => Err(SocketError::Io { what: "inspect", path: path.into(), source }),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::net::socket_path::until_dead;

    fn block<T>(work: impl FnOnce() -> T) -> T {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
        runtime.block_on(async { work() })
    }

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn without_the_group_only_the_user_gets_in_and_with_it_the_group_too() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        let own = nix::unistd::getegid();
        block(|| {
            let api_socket = ApiSocket::bind_for(path.clone(), || None).unwrap();
            assert_eq!(mode(&path), 0o600);
            drop(api_socket);
            assert!(!path.exists());
            let _api_socket = ApiSocket::bind_for(path.clone(), move || Some(own)).unwrap();
            assert_eq!(mode(&path), 0o660);
        });
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing stays behind");
    }

    #[test]
    fn a_socket_left_behind_is_replaced_and_a_live_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        until_dead(&path);
        block(|| {
            let api_socket = ApiSocket::bind_for(path.clone(), || None).unwrap();
            assert_matches!(ApiSocket::bind_for(path.clone(), || None), Err(SocketError::InUse { .. }));
            drop(api_socket);
        });
    }

    #[test]
    fn a_file_in_the_way_is_not_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        fs::write(&path, "precious").unwrap();
        assert_matches!(block(|| ApiSocket::bind_for(path.clone(), || None)), Err(SocketError::NotASocket { .. }));
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
    }

    #[test]
    fn a_name_taken_over_by_another_agent_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        block(|| {
            let api_socket = ApiSocket::bind_for(path.clone(), || None).unwrap();
            fs::remove_file(&path).unwrap();
            let _other = ApiSocket::bind_for(path.clone(), || None).unwrap();
            drop(api_socket);
            assert!(path.exists());
        });
    }
}
