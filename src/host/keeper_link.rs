//! The agent's Unix socket connection to its keeper. It reconnects after errors, and starts the keeper unless systemd
//! does. A keeper outlives the agent that started it.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use async_channel::{Receiver, Sender};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::config::{Places, Scheduling};
use crate::engine::base::backoff::Backoff;
use crate::engine::base::frame::{self, Frames};
use crate::keeper_protocol::link::{KeeperEvent, KeeperLink};
use crate::keeper_protocol::{FRAME_MAX_BYTES, FromKeeper, ToKeeper, VERSION};
use crate::package::Millis;

/// Delay between connection attempts.
const RETRY: Duration = Duration::from_millis(50);
/// The maximum delay before restarting a keeper. The delay starts at [`RETRY`] and doubles until a connection succeeds.
const START_PAUSE_MAX: Duration = Duration::from_secs(5);
const READ_BYTES: usize = 64 << 10;

/// How to reach and start the keeper.
#[derive(Clone, Debug)]
pub struct KeeperStart {
    pub places: Places,
    pub scheduling: Scheduling,
    /// How long the keeper renews the lease without contact from its agent.
    pub agent_grace: Millis,
    /// The watchdog device and its timeout.
    pub watchdog: Option<(PathBuf, Option<Millis>)>,
    /// Whether to start a keeper if none answers. False under systemd.
    pub start: bool,
}

/// Opens the link, which lasts until its channels are dropped. Requires a tokio runtime.
pub fn open(keeper: KeeperStart) -> KeeperLink {
    let (to, requests) = async_channel::unbounded();
    let (events, from) = async_channel::unbounded();
    tokio::spawn(reconnect_loop(keeper, requests, events));
    KeeperLink { to, from }
}

async fn reconnect_loop(keeper: KeeperStart, requests: Receiver<ToKeeper>, events: Sender<KeeperEvent>) {
    let mut launcher = Launcher::default();
    let mut waits = None;
    while !events.is_closed() {
        match UnixStream::connect(keeper.places.keeper_socket()).await {
            Ok(stream) => {
                launcher.connected();
                waits = None;
                if let Err(why) = run_connection(stream, &requests, &events).await {
                    tracing::warn!("lost the connection to the keeper: {why}; reconnecting");
                }
                if events.send(KeeperEvent::Detached).await.is_err() {
                    return;
                }
            }
            Err(_) if keeper.start => launcher.tick(|| spawn(&keeper)),
            Err(error) => tracing::debug!(%error, "no keeper yet"),
        }
        let now = std::fs::read_to_string(keeper.places.keeper_waits()).ok();
        if now != waits {
            waits.clone_from(&now);
            if events.send(KeeperEvent::Waits(now)).await.is_err() {
                return;
            }
        }
        sleep(RETRY).await;
    }
}

/// Asks the keeper to exit, on a separate connection, and waits up to `within`. An absent keeper is not an error.
pub(crate) async fn end_keeper(socket: &Path, why: String, within: Duration) {
    let ending = async {
        let (mut reader, _writer) = send_once(socket, &ToKeeper::End { why }).await?;
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
    };
    match timeout(within, ending).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(%error, "no keeper to stop"),
        Err(_elapsed) => tracing::warn!("the keeper did not exit within {within:?} and holds no lease; restart it"),
    }
}

/// Sends the keeper one heartbeat, on a separate connection. An absent keeper is not an error.
pub(crate) async fn report_alive(socket: &Path) {
    let report = async {
        let (mut reader, writer) = send_once(socket, &ToKeeper::Alive).await?;
        drop(writer);
        tokio::io::copy(&mut reader, &mut tokio::io::sink()).await
    };
    let _ = timeout(Duration::from_secs(1), report).await;
}

async fn send_once(socket: &Path, frame: &ToKeeper) -> io::Result<(OwnedReadHalf, OwnedWriteHalf)> {
    let (reader, mut writer) = UnixStream::connect(socket).await?.into_split();
    let hello =
        ToKeeper::Hello { version: VERSION, program: crate::engine::model::level::program_version().to_owned() };
    write(&mut writer, &hello).await?;
    write(&mut writer, frame).await?;
    Ok((reader, writer))
}

/// A child process, abstracted for tests.
trait ChildProcess {
    /// The exit status, or `None` while the process runs.
    fn ended(&mut self) -> io::Result<Option<String>>;
}

impl ChildProcess for Child {
    fn ended(&mut self) -> io::Result<Option<String>> {
        Ok(self.try_wait()?.map(|status| status.to_string()))
    }
}

/// Starts keepers one at a time, with exponential backoff. Consecutive identical failures are logged once.
struct Launcher<C> {
    child: Option<C>,
    /// The delay after the next failure.
    pause: Duration,
    /// The time until the next start.
    left: Duration,
    last_error: Option<String>,
}

impl<C> Default for Launcher<C> {
    fn default() -> Self {
        Self { child: None, pause: RETRY, left: Duration::ZERO, last_error: None }
    }
}

impl<C: ChildProcess> Launcher<C> {
    /// Resets the backoff after connecting. If another keeper answered, the child exits on its own.
    fn connected(&mut self) {
        let child = self.child.take();
        *self = Self { child, ..Self::default() };
    }

    /// Starts a keeper, unless one is still starting or the backoff has not elapsed. Call every [`RETRY`] while
    /// disconnected.
    fn tick(&mut self, start: impl FnOnce() -> io::Result<C>) {
        if let Some(child) = &mut self.child {
            match child.ended() {
                Ok(None) => return,
                Ok(Some(how)) => self.failed(&format!("the keeper exited with {how}; see its log")),
                Err(error) => self.failed(&format!("cannot get the keeper's exit status: {error}")),
            }
            self.child = None;
        }
        self.left = self.left.saturating_sub(RETRY);
        if !self.left.is_zero() {
            return;
        }
        match start() {
            Ok(child) => self.child = Some(child),
            Err(error) => self.failed(&format!("cannot start the keeper: {error}")),
        }
    }

    fn failed(&mut self, why: &str) {
        self.left = self.pause;
        self.pause = Backoff { first: RETRY, max: START_PAUSE_MAX }.after(self.pause);
        if self.is_new_error(why) {
            tracing::warn!(
                "{why}; this node cannot own packages until a keeper is running. Retrying at intervals of up to \
                 {START_PAUSE_MAX:?} without repeating this message"
            );
        }
    }

    fn is_new_error(&mut self, why: &str) -> bool {
        self.last_error.replace(why.to_owned()).as_deref() != Some(why)
    }
}

fn spawn(keeper: &KeeperStart) -> io::Result<Child> {
    let path = keeper.places.log_dir().join("keeper.log");
    let log = super::own_files::append(&path)?;
    let mut command = Command::new("/proc/self/exe");
    // systemd's variables apply only to the agent.
    for name in super::systemd::ENVIRONMENT {
        command.env_remove(name);
    }
    command
        .arg0("pkgctl")
        .arg("keeper")
        .arg("--root")
        .arg(keeper.places.root())
        .args(["--scheduling", keeper.scheduling.word()])
        .args(["--agent-grace", &format!("{}ms", keeper.agent_grace.0)])
        .args(keeper.watchdog.iter().flat_map(|(path, _)| ["--watchdog".into(), path.clone().into_os_string()]))
        .args(keeper.watchdog.iter().flat_map(|(_, timeout)| timeout).map(|t| format!("--watchdog-timeout={}ms", t.0)))
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
}

/// Runs one connection until it closes.
async fn run_connection(
    stream: UnixStream,
    requests: &Receiver<ToKeeper>,
    events: &Sender<KeeperEvent>,
) -> io::Result<()> {
    let (reader, mut writer) = stream.into_split();
    let hello =
        ToKeeper::Hello { version: VERSION, program: crate::engine::model::level::program_version().to_owned() };
    write(&mut writer, &hello).await?;
    // Discard requests that were queued for the previous connection.
    while requests.try_recv().is_ok() {}
    let mut reading = tokio::spawn(read(reader, events.clone()));
    loop {
        tokio::select! {
            ended = &mut reading => return ended.map_err(io::Error::other)?,
            request = requests.recv() => match request {
                Ok(request) => write(&mut writer, &request).await.inspect_err(|_| reading.abort())?,
                Err(_) => {
                    reading.abort();
                    return Ok(());
                }
            },
        }
    }
}

async fn write(writer: &mut OwnedWriteHalf, frame: &ToKeeper) -> io::Result<()> {
    let bytes = frame::encode(frame, FRAME_MAX_BYTES).map_err(io::Error::other)?;
    writer.write_all(&bytes).await
}

async fn read(mut reader: OwnedReadHalf, events: Sender<KeeperEvent>) -> io::Result<()> {
    let mut frames = Frames::new(FRAME_MAX_BYTES);
    let mut buffer = vec![0; READ_BYTES];
    loop {
        match reader.read(&mut buffer).await? {
            0 => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the keeper closed it")),
            count => frames.push(&buffer[..count]),
        }
        while let Some(frame) = frames.pop::<FromKeeper>().map_err(io::Error::other)? {
            let event = match frame {
                FromKeeper::Welcome(welcome) => KeeperEvent::Attached(Box::new(welcome)),
                other @ (FromKeeper::Lease(_)
                | FromKeeper::Leaving { .. }
                | FromKeeper::Silent { .. }
                | FromKeeper::Heard { .. }
                | FromKeeper::Agreed { .. }
                | FromKeeper::WantsVoterUp
                | FromKeeper::KeepRunning(_)
                | FromKeeper::Exited { .. }
                | FromKeeper::Lapsed { .. }
                | FromKeeper::Done { .. }
                | FromKeeper::Note { .. }) => KeeperEvent::Said(Box::new(other)),
            };
            if events.send(event).await.is_err() {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A process with the given exit status, or a running one.
    struct Fake(Option<&'static str>);

    impl ChildProcess for Fake {
        fn ended(&mut self) -> io::Result<Option<String>> {
            Ok(self.0.map(str::to_owned))
        }
    }

    /// The ticks at which `start` is called.
    fn started_at(launcher: &mut Launcher<Fake>, ticks: u32, start: fn() -> io::Result<Fake>) -> Vec<u32> {
        let mut at = Vec::new();
        for tick in 0..ticks {
            launcher.tick(|| {
                at.push(tick);
                start()
            });
        }
        at
    }

    #[test]
    fn restarts_back_off_until_a_connection_succeeds() {
        for start in [|| Ok(Fake(Some("exit status: 1"))), || Err(io::Error::other("no such file"))] {
            let mut launcher = Launcher::default();
            let at = started_at(&mut launcher, 10_000, start);
            let pauses: Vec<u32> = at.windows(2).map(|two| two[1] - two[0]).collect();
            assert_eq!(pauses[..7], [1, 2, 4, 8, 16, 32, 64]);
            assert!(pauses[7..].iter().all(|ticks| RETRY * *ticks == START_PAUSE_MAX), "{pauses:?}");
            launcher.connected();
            assert_eq!(started_at(&mut launcher, 4, start)[..2], [0, 1]);
        }
    }

    #[test]
    fn a_starting_keeper_is_not_started_again() {
        let mut launcher = Launcher::default();
        assert_eq!(started_at(&mut launcher, 1000, || Ok(Fake(None))), [0]);
    }

    #[test]
    fn a_repeated_failure_is_logged_once() {
        let mut launcher = Launcher::<Fake>::default();
        let logged = ["a", "a", "b", "b", "a"].map(|why| launcher.is_new_error(why));
        assert_eq!(logged, [true, false, true, false, true]);
        launcher.connected();
        assert!(launcher.is_new_error("a"));
    }
}
