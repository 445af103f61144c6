//! Sends the output of `mariadb-backup` from the primary to a replica.
//!
//! Each side proves that it knows the replication password by signing the other's random number. The primary then sends
//! frames, whose first byte is their type. Like the replication stream, they are not encrypted.

use std::cell::RefCell;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::RemoteHandle;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, SinkExt, StreamExt};
use itertools::Itertools;
use ring::hmac;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::time::{sleep, timeout};
use tokio_util::bytes::{Buf, Bytes};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::accounts::ADMINISTRATOR;
use super::directory::{Directory, list, name_of};
use super::options::program;
use super::random;
use crate::host::health_port::listen_everywhere;
use crate::replica::driver::{STEADY, log};

const GREETING_WITHIN: Duration = Duration::from_secs(5);
/// A peer that has lost power closes no connection. `mariadb-backup` can wait long for a lock, so the limit is generous.
const SILENCE_MAX: Duration = Duration::from_secs(600);
const CONNECTIONS_MAX: usize = 16;
const MESSAGES_LOGGED: usize = 20;
const CHUNK_BYTES: usize = 256 << 10;

/// The estimated size in bytes.
const SIZE: u8 = b's';
const DATA: u8 = b'd';
/// The last frame, with the error if there is one.
const END: u8 = b'e';

type Connection = Framed<TcpStream, LengthDelimitedCodec>;

/// What a primary needs in order to send clones.
#[derive(Clone)]
pub(super) struct Donor {
    pub data: PathBuf,
    pub socket: PathBuf,
    pub administrator_password: String,
    pub secret: String,
}

/// Serves clones until it is dropped.
pub(super) struct Service {
    /// It applies to the next connection.
    pub donor: Rc<RefCell<Donor>>,
    _task: RemoteHandle<()>,
}

impl Service {
    pub(super) fn start(port: u16, donor: Donor) -> Result<Self> {
        let listener = TcpListener::from_std(listen_everywhere(port)?.into())?;
        let donor = Rc::new(RefCell::new(donor));
        let (task, handle) = Donor::serve(donor.clone(), listener).remote_handle();
        tokio::task::spawn_local(task);
        Ok(Self { donor, _task: handle })
    }
}

impl Donor {
    async fn serve(current: Rc<RefCell<Self>>, listener: TcpListener) {
        let mut transfers = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if transfers.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, peer)) => transfers.push(current.borrow().clone().answer(stream, peer)),
                    Err(_) => sleep(STEADY).await,
                },
                Some(()) = transfers.next() => {}
            }
        }
    }

    async fn answer(self, stream: TcpStream, peer: SocketAddr) {
        // Port scans are not logged.
        let Ok(mut connection) = greet(stream, &self.secret, ["primary", "replica"]).await else { return };
        let peer = peer.ip().to_canonical();
        let error = self.send_backup(&mut connection).await.err().map_or_default(|error| format!("{error:#}"));
        let _ = send(&mut connection, END, error.as_bytes()).await;
        log(&if error.is_empty() {
            format!("sent a clone to {peer}")
        } else {
            format!("cannot clone to {peer}: {error}")
        });
    }

    async fn send_backup(&self, connection: &mut Connection) -> Result<()> {
        let directory = Directory::new(self.data.clone());
        let login = format!("[client]\nuser={ADMINISTRATOR}\npassword={}\n", self.administrator_password);
        let login = directory.write_secret("backup.cnf", &login)?;
        let entries = directory.entries()?;
        let size = tokio::task::spawn_blocking(move || backup_size(&entries)).await?;
        send(connection, SIZE, &size.to_be_bytes()).await?;
        let temporary = tempfile::Builder::new().prefix("backup-").tempdir_in(&directory.work)?;
        let messages = tempfile::NamedTempFile::new_in(&temporary)?;
        let mut command = Command::from(program("mariadb-backup"));
        command.arg(format!("--defaults-file={}", login.display())).args(["--backup", "--stream=xbstream"]);
        // It fails on a directory that it cannot read, as at the top of a filesystem.
        command.arg("--databases-exclude=lost+found .pkgctl .snapshot .snapshots");
        for (option, path) in [("socket", &*self.socket), ("datadir", &self.data), ("tmpdir", temporary.path())] {
            command.arg(format!("--{option}={}", path.display()));
        }
        command.current_dir(&temporary).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(messages.reopen()?);
        let mut backup = command.kill_on_drop(true).spawn().context("cannot run mariadb-backup")?;
        let mut output = backup.stdout.take().context("the pipe is missing")?;
        let mut chunk = vec![0; CHUNK_BYTES];
        while let length @ 1.. = output.read(&mut chunk).await? {
            send(connection, DATA, &chunk[..length]).await?;
        }
        let status = backup.wait().await?;
        if !status.success() {
            let messages = fs::read(&messages)?;
            String::from_utf8_lossy(&messages).lines().tail(MESSAGES_LOGGED).for_each(|line| eprintln!("{line}"));
            bail!("mariadb-backup has failed ({status}); see `pkgctl logs` there");
        }
        Ok(())
    }
}

/// The schemas and the shared tablespaces. Logs are not copied.
fn backup_size(entries: &[PathBuf]) -> u64 {
    let size = |path: &PathBuf| fs::metadata(path).map_or(0, |metadata| metadata.len());
    let is_tablespace = |path: &Path| ["ibdata", "undo"].iter().any(|it| name_of(path).starts_with(it));
    let of_entry = |path: &PathBuf| match list(path) {
        Ok(files) => files.iter().map(size).sum(),
        Err(_) if is_tablespace(path) => size(path),
        Err(_) => 0,
    };
    entries.iter().map(of_entry).sum()
}

/// A clone that the primary has begun to send.
pub(super) struct Download {
    connection: Connection,
    pub estimated_bytes: u64,
}

impl Download {
    pub(super) async fn begin(primary: SocketAddr, secret: &str) -> Result<Self> {
        let connect = async {
            greet(timeout(GREETING_WITHIN, TcpStream::connect(primary)).await??, secret, ["replica", "primary"]).await
        };
        let mut connection = connect.await.with_context(|| format!("cannot connect to the clone_port, {primary}"))?;
        let estimated_bytes = receive(&mut connection).await?.context("the primary has sent nothing")?.try_get_u64()?;
        Ok(Self { connection, estimated_bytes })
    }

    /// Passes the number of bytes so far to `progress`.
    pub(super) async fn write_to(mut self, mut output: impl AsyncWrite + Unpin, progress: impl Fn(u64)) -> Result<()> {
        let mut received = 0;
        while let Some(chunk) = receive(&mut self.connection).await? {
            output.write_all(&chunk).await.context("cannot unpack the clone; see `pkgctl logs`")?;
            received += chunk.len() as u64;
            progress(received);
        }
        Ok(output.flush().await?)
    }
}

/// The roles are signed too, so that an answer cannot be sent back to its author.
async fn greet(mut stream: TcpStream, secret: &str, [own_role, other_role]: [&str; 2]) -> Result<Connection> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let exchange = async {
        let own = random::<32>()?;
        let (mut other, mut signature) = ([0; 32], [0; 32]);
        stream.write_all(&own).await?;
        stream.read_exact(&mut other).await?;
        stream.write_all(hmac::sign(&key, &[own_role.as_bytes(), &other, &own].concat()).as_ref()).await?;
        stream.read_exact(&mut signature).await?;
        let verified = hmac::verify(&key, &[other_role.as_bytes(), &own, &other].concat(), &signature);
        verified.ok().context("the other side has another replication password")
    };
    timeout(GREETING_WITHIN, exchange).await??;
    Ok(Framed::new(stream, LengthDelimitedCodec::new()))
}

async fn send(connection: &mut Connection, kind: u8, bytes: &[u8]) -> Result<()> {
    let frame = Bytes::from([&[kind], bytes].concat());
    Ok(timeout(SILENCE_MAX, connection.send(frame)).await.context("the replica does not read")??)
}

/// None after the last frame of a complete backup.
async fn receive(connection: &mut Connection) -> Result<Option<Bytes>> {
    let frame = timeout(SILENCE_MAX, connection.next()).await.context("the primary sends nothing")?;
    let mut frame = frame.context("the primary has closed the connection")??.freeze();
    match frame.try_get_u8()? {
        END if frame.is_empty() => Ok(None),
        END => bail!("on the primary, {}", String::from_utf8_lossy(&frame)),
        _ => Ok(Some(frame)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_sides_need_the_password_and_opposite_roles() {
        for (secret, roles, is_accepted) in [
            ("secret", ["replica", "primary"], true),
            ("guess", ["replica", "primary"], false),
            ("secret", ["primary", "replica"], false),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let (server, _) = listener.accept().await.unwrap();
            let (server, client) =
                tokio::join!(greet(server, "secret", ["primary", "replica"]), greet(client, secret, roles));
            assert_eq!((server.is_ok(), client.is_ok()), (is_accepted, is_accepted), "{secret} {roles:?}");
        }
    }
}
