//! The non-blocking socket to the agent. A new connection replaces the previous one.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use nix::sys::stat::{Mode, umask};

use super::{KeeperError, RUN_MODE, file};
use crate::engine::base::frame::{self, FrameError, Frames};
use crate::host::own_files;
use crate::keeper_protocol::{FRAME_MAX_BYTES, FromKeeper, ToKeeper};
use crate::net::socket_path::{Found, SocketFile, look};

/// An agent that leaves more output than this unread is disconnected.
const OUT_MAX_BYTES: usize = 4 * FRAME_MAX_BYTES;
const READ_BYTES: usize = 64 << 10;
/// Only the keeper's user may connect, because a client can run commands as root.
const SOCKET_MODE: u32 = 0o600;

/// The listening socket and the current connection.
#[derive(Debug)]
pub(crate) struct AgentSocket {
    listener: UnixListener,
    path: PathBuf,
    /// Identifies the socket file that was bound at `path`.
    socket: SocketFile,
    current: Option<Connection>,
}

#[derive(Debug)]
struct Connection {
    stream: UnixStream,
    frames: Frames,
    /// Bytes to write, and how many of them have been written.
    out: Vec<u8>,
    written: usize,
    /// Input is discarded, and the connection is closed once `out` is flushed.
    closing: bool,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum Lost {
    /// Closed by the agent, or at the core's request.
    #[error("closed")]
    Closed,
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the agent has left {OUT_MAX_BYTES} bytes of messages unread")]
    Slow,
}

impl AgentSocket {
    /// Replaces any existing socket file, which must be stale because the caller holds the keeper's lock.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub fn listen(path: &Path) -> Result<Self, KeeperError> {
        match std::fs::remove_file(path) {
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(file("remove the old socket", path)(e)),
            Ok(()) | Err(_) => {}
        }
        let (listener, socket) = bind(path).map_err(file("listen on", path))?;
        Ok(Self { listener, path: path.to_owned(), socket, current: None })
    }

    /// Binds the socket again if its file was removed, keeping the current connection. Returns true if there is a new
    /// listener, which the caller must poll.
    ///
    /// # Errors
    /// Another process listens on the path, or binding fails.
    pub(crate) fn rebind_if_removed(&mut self) -> io::Result<bool> {
        if self.socket.is_at(&self.path) {
            return Ok(false);
        }
        if let Some(dir) = self.path.parent() {
            // The directory may have been removed too. If it cannot be created, `bind` reports the error.
            let _ = own_files::dir(dir, RUN_MODE);
        }
        match look(&self.path)? {
            Found::Nothing => {}
            Found::Dead => std::fs::remove_file(&self.path)?,
            Found::Live => {
                return Err(io::Error::new(ErrorKind::AddrInUse, "another process is listening on the socket"));
            }
            Found::NotASocket => return Err(io::Error::new(ErrorKind::AlreadyExists, "it is not a socket")),
        }
        (self.listener, self.socket) = bind(&self.path)?;
        Ok(true)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn listener(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    pub fn stream(&self) -> Option<BorrowedFd<'_>> {
        self.current.as_ref().map(|c| c.stream.as_fd())
    }

    /// Whether output is pending.
    pub(crate) fn wants_to_write(&self) -> bool {
        self.current.as_ref().is_some_and(|c| c.written < c.out.len())
    }

    /// Accepts a pending connection in place of the current one. Returns whether the current connection changed.
    pub fn accept(&mut self) -> bool {
        let stream = match self.listener.accept() {
            Ok((stream, _)) => stream,
            Err(e) if e.kind() == ErrorKind::WouldBlock => return false,
            // Usually a lack of descriptors. Closing the old connection frees one for the next attempt.
            Err(e) => {
                tracing::error!("cannot accept a connection: {e}");
                return self.current.take().is_some();
            }
        };
        if let Err(e) = stream.set_nonblocking(true) {
            tracing::error!("cannot set up a connection: {e}");
            return false;
        }
        let frames = Frames::new(FRAME_MAX_BYTES);
        self.current = Some(Connection { stream, frames, out: Vec::new(), written: 0, closing: false });
        true
    }

    /// Reads available bytes into the frame buffer.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn read(&mut self) -> Result<(), Lost> {
        let Some(connection) = &mut self.current else { return Ok(()) };
        let mut buffer = [0; READ_BYTES];
        match connection.stream.read(&mut buffer) {
            Ok(0) => Err(Lost::Closed),
            Ok(_) if connection.closing => Ok(()),
            Ok(bytes) => {
                connection.frames.push(&buffer[..bytes]);
                Ok(())
            }
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }

    /// The next complete frame, if any.
    ///
    /// # Errors
    /// The frame is invalid.
    pub(crate) fn next_frame(&mut self) -> Result<Option<ToKeeper>, Lost> {
        match &mut self.current {
            Some(connection) if !connection.closing => Ok(connection.frames.pop()?),
            Some(_) | None => Ok(None),
        }
    }

    /// Queues a frame and writes as much as possible.
    ///
    /// # Errors
    /// The connection is lost, or the agent has fallen too far behind.
    pub fn send(&mut self, message: &FromKeeper) -> Result<(), Lost> {
        let Some(connection) = &mut self.current else { return Ok(()) };
        connection.out.extend_from_slice(&frame::encode(message, FRAME_MAX_BYTES)?);
        if connection.out.len() - connection.written > OUT_MAX_BYTES {
            return Err(Lost::Slow);
        }
        self.write()
    }

    /// Writes pending output without blocking.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn write(&mut self) -> Result<(), Lost> {
        let Some(connection) = &mut self.current else { return Ok(()) };
        while connection.written < connection.out.len() {
            match connection.stream.write(&connection.out[connection.written..]) {
                Ok(bytes) => connection.written += bytes,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e.into()),
            }
        }
        connection.out.clear();
        connection.written = 0;
        if connection.closing { Err(Lost::Closed) } else { Ok(()) }
    }

    /// Discards further input, and closes the connection once the output is flushed.
    ///
    /// # Errors
    /// [`Lost::Closed`] if the output is flushed immediately.
    pub(crate) fn close_when_written(&mut self) -> Result<(), Lost> {
        if let Some(connection) = &mut self.current {
            connection.closing = true;
        }
        self.write()
    }

    pub fn close(&mut self) {
        self.current = None;
    }
}

impl Drop for AgentSocket {
    fn drop(&mut self) {
        if self.socket.is_at(&self.path) {
            // On failure, the next keeper removes the file.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Binds under a restrictive umask, so the socket never has wider permissions. The umask is process-wide, but this
/// thread also starts the fork server, so no program inherits it. A file that another thread creates meanwhile is
/// merely less accessible.
fn bind(path: &Path) -> io::Result<(UnixListener, SocketFile)> {
    let before = umask(Mode::from_bits_truncate(0o777 & !SOCKET_MODE));
    let bound = UnixListener::bind(path);
    umask(before);
    let listener = bound?;
    let socket = SocketFile::at(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(SOCKET_MODE))?;
    listener.set_nonblocking(true)?;
    Ok((listener, socket))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::socket_path::until_dead;

    fn listening() -> (tempfile::TempDir, PathBuf, AgentSocket) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run").join("keeper.sock");
        std::fs::create_dir(dir.path().join("run")).unwrap();
        let end = AgentSocket::listen(&path).unwrap();
        (dir, path, end)
    }

    #[test]
    fn a_deleted_socket_is_recreated_without_dropping_the_agent() {
        let (_dir, path, mut end) = listening();
        assert!(!end.rebind_if_removed().unwrap());
        let mut agent = UnixStream::connect(&path).unwrap();
        assert!(end.accept());
        for what in
            [|path: &Path| std::fs::remove_file(path), |path: &Path| std::fs::remove_dir_all(path.parent().unwrap())]
        {
            what(&path).unwrap();
            assert!(end.rebind_if_removed().unwrap());
            assert!(!end.rebind_if_removed().unwrap());
            assert_eq!(std::fs::symlink_metadata(&path).unwrap().permissions().mode() & 0o777, SOCKET_MODE);
            end.send(&FromKeeper::WantsVoterUp).unwrap();
            assert!(agent.read(&mut [0; 64]).unwrap() > 0, "the old connection lives");
        }
        let _next = UnixStream::connect(&path).unwrap();
        assert!(end.accept());
        assert_eq!(agent.read(&mut [0; 64]).unwrap(), 0, "replaced");
        drop(end);
        assert!(!path.exists());
    }

    #[test]
    fn only_a_stale_socket_is_replaced() {
        let (_dir, path, mut end) = listening();
        std::fs::remove_file(&path).unwrap();
        let other = UnixListener::bind(&path).unwrap();
        assert_eq!(end.rebind_if_removed().unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(other);
        until_dead(&path);
        assert!(end.rebind_if_removed().unwrap());
        assert_eq!(look(&path).unwrap(), Found::Live);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "precious").unwrap();
        assert_eq!(end.rebind_if_removed().unwrap_err().kind(), ErrorKind::AlreadyExists);
        drop(end);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    }
}
