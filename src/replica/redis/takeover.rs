//! Takes the data over from a server that pkgctl did not start, such as that of the distribution's unit.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::append_only::RunNote;
use super::config::Config;
use super::connection::{Connection, Endpoint, Failure};
use super::reading::{AppendOnlyFile, Reading};
use super::requirements::Unmet;
use super::start::inode;
use super::stop_note::StopNote;
use super::{COMMAND_WITHIN, Redis, note};
use crate::engine::replication::{Orders, RedisGuidance, ServerAddress, ServerSearch};
use crate::package::kind::RedisResource;
use crate::replica::driver::log;

/// Writes pause from the count of the keys until the shutdown, or for this long if the controller dies in between.
const PAUSE_MS: &str = "30000";

/// Whether the server can be started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Free,
    InUse,
}

/// The other server, and the state of the snapshot before it was told to save it.
#[derive(Clone)]
pub(super) struct Takeover {
    address: ServerAddress,
    snapshot_inode: Option<u64>,
}

/// What the first server must load. It is a file, because a failed start is retried, even after a reboot.
#[derive(Serialize, Deserialize)]
struct TakeoverNote {
    keys: u64,
}

fn note_path(config: &Config) -> PathBuf {
    config.snapshot().with_added_extension("pkgctl-takeover")
}

/// The outcome of looking for another server.
enum Other {
    None,
    /// It is not known yet.
    Unknown,
    Running(Box<(Connection, Reading)>),
}

impl Redis {
    /// One pass towards stopping another server that runs on the configuration file or the snapshot.
    pub(super) async fn take_over(
        &mut self,
        config: &Config,
        endpoint: &Endpoint,
        guidance: &RedisGuidance,
        orders: &Orders,
    ) -> Result<Port> {
        if let Some(takeover) = self.takeover.clone() {
            match Connection::new(config.endpoint_at(takeover.address)).read(COMMAND_WITHIN).await {
                Err(Failure::NotListening(_)) => return self.finish_takeover(config, takeover.snapshot_inode),
                // The shutdown of an earlier pass is still in progress.
                Err(_) => return Ok(Port::InUse),
                // That pass was cancelled before the shutdown, or a unit has restarted the server.
                Ok(_) => self.takeover = None,
            }
        }
        let (mut other, reading) = match self.find_other_server(config, endpoint, guidance, orders).await? {
            Other::None => return Ok(Port::Free),
            Other::Unknown => return Ok(Port::InUse),
            Other::Running(found) => *found,
        };
        // Only a seed decides which data is kept.
        let has_role = orders.state.is_some() || orders.upstream.is_some();
        let is_busy = reading.is_loading || reading.append_only_file == AppendOnlyFile::Rewriting;
        if !has_role || self.is_in_maintenance() || is_busy {
            self.set_activity(Some("waiting to take over the running server".to_owned()));
            return Ok(Port::InUse);
        }
        if orders.is_seed() && reading.is_linked() {
            bail!("the running Redis is a replica; halt the package, and seed it from the node of the primary");
        }
        if config.is_on("appendonly")
            && reading.append_only_file != AppendOnlyFile::Current
            && config.has_append_only_files()
        {
            bail!(
                "the running Redis does not write its append-only file, and would restart from an outdated one; run `CONFIG SET \
                 appendonly yes` on it, and retry when that file is written"
            );
        }
        check_snapshot_path(&mut other, config).await?;
        // The notes describe a server that ran before this one.
        StopNote::remove(config)?;
        RunNote::remove(config)?;
        self.set_activity(Some("saving the data of the running server".to_owned()));
        let address = other.endpoint.address.clone();
        self.takeover = Some(Takeover { address, snapshot_inode: inode(&config.snapshot()) });
        if let Err(error) = self.shut_down(&mut other, config).await {
            self.takeover = None;
            let _ = other.run(&["CLIENT", "UNPAUSE"], COMMAND_WITHIN).await;
            note::remove(&note_path(config))?;
            return Err(error.context("cannot stop the running Redis; save and stop it yourself"));
        }
        Ok(Port::InUse)
    }

    /// Notes how many keys the server has, and tells it to save them and exit.
    async fn shut_down(&self, server: &mut Connection, config: &Config) -> Result<()> {
        let is_paused = server.run(&["CLIENT", "PAUSE", PAUSE_MS, "WRITE"], COMMAND_WITHIN).await.is_ok();
        let keys = server.read(COMMAND_WITHIN).await?.keys;
        // An ACL that predates the file may deny the pause. Clients can then delete keys until the end.
        let keys = if is_paused { keys } else { keys.min(1) };
        note::write(&note_path(config), &TakeoverNote { keys })?;
        // A signal would save the data only if the server has `save` rules.
        match server.run(&["SHUTDOWN", "SAVE"], self.shared.timeout.get()).await {
            Ok(()) | Err(Failure::Disconnected) => Ok(()),
            Err(failure) => Err(failure.into()),
        }
    }

    fn finish_takeover(&mut self, config: &Config, earlier_snapshot: Option<u64>) -> Result<Port> {
        // A save replaces the file.
        if inode(&config.snapshot()) == earlier_snapshot {
            bail!(
                "the former Redis has not saved its data as {}; move its snapshot there, or correct `dir` and `dbfilename`",
                config.snapshot().display()
            );
        }
        // The server may have written other append-only files than those that its configuration file names now.
        RunNote::default().write(config).context("cannot record that the snapshot has the data")?;
        self.takeover = None;
        keep_snapshot(config);
        Ok(Port::Free)
    }

    /// The server that the agent has found by its process, or else the one on the configured port.
    async fn find_other_server(
        &self,
        config: &Config,
        endpoint: &Endpoint,
        guidance: &RedisGuidance,
        orders: &Orders,
    ) -> Result<Other> {
        let needs_search = !has_run_here(config);
        self.shared.observe(|seen| seen.needs_search = needs_search);
        match &guidance.running_server {
            ServerSearch::Pending if needs_search => return Ok(Other::Unknown),
            ServerSearch::Found { process, address } => {
                let mut connection = Connection::new(config.endpoint_at(address.clone()));
                return Ok(match connection.read(COMMAND_WITHIN).await {
                    Ok(reading) if reading.process == u64::try_from(*process).ok() => {
                        Other::Running(Box::new((connection, reading)))
                    }
                    // The next search tells what has become of it.
                    Ok(_) | Err(_) => Other::Unknown,
                });
            }
            // A cache leaves no note when it crashes, and must restart beside the other instances.
            ServerSearch::Ambiguous(why) if guidance.is_durable || orders.is_seed() => {
                bail!("{why}; {}", Unmet::AmbiguousServer(why.clone()).remedy(&self.resource));
            }
            ServerSearch::Nothing | ServerSearch::Pending | ServerSearch::Ambiguous(_) => {}
        }
        let address = &endpoint.address;
        let mut connection = Connection::new(endpoint.clone());
        match connection.read(COMMAND_WITHIN).await {
            Ok(reading) if is_own_file(&self.resource, &reading.config_file) => {
                Ok(Other::Running(Box::new((connection, reading))))
            }
            Ok(_) => bail!("a Redis with another configuration file listens on {address}; stop it"),
            Err(Failure::NotListening(_)) => Ok(Other::None),
            Err(failure) => {
                Err(failure).context(format!("cannot take over the server on {address}; save and stop it yourself"))
            }
        }
    }
}

/// Whether the notes show that the last server on these files was pkgctl's.
pub(super) fn has_run_here(config: &Config) -> bool {
    RunNote::read(config).is_some() || StopNote::read(config).is_some()
}

/// Fails if a server that has just started lacks keys of the one that it replaces. It is a replica, so it has expired none.
pub(super) fn verify(config: &Config, reading: &Reading) -> Result<()> {
    let path = note_path(config);
    let Some(TakeoverNote { keys }) = note::read(&path) else { return Ok(()) };
    if reading.keys < keys {
        bail!(
            "the former Redis has saved {keys} keys in {}, but its successor has loaded {}; move any append-only files out of that \
             directory, and check that nothing overrides `dir` or `dbfilename`. To accept the loss, delete {}",
            config.snapshot().display(),
            reading.keys,
            path.display()
        );
    }
    note::remove(&path).context("cannot remove the note of the takeover")
}

pub(super) fn is_own_file(redis: &RedisResource, path: &str) -> bool {
    let own = Path::new(&redis.config).canonicalize().ok();
    own.is_some() && Path::new(path).canonicalize().ok() == own
}

/// Fails if the server would save its data where its successor does not look for it.
async fn check_snapshot_path(server: &mut Connection, config: &Config) -> Result<()> {
    let directory = server.setting("dir", COMMAND_WITHIN).await?;
    let Some((directory, name)) = directory.zip(server.setting("dbfilename", COMMAND_WITHIN).await?) else {
        return Ok(());
    };
    let expected = config.snapshot();
    let is_same_directory = Path::new(&directory).canonicalize().ok() == config.directory().canonicalize().ok();
    if !is_same_directory || expected.file_name().is_none_or(|expected| expected != name.as_str()) {
        bail!(
            "the running Redis saves its data as {directory}/{name}, but its configuration file names {}; correct `dir` and \
             `dbfilename` in that file",
            expected.display()
        );
    }
    Ok(())
}

/// The data is overwritten unless this node is the seed, and the operator may have named the wrong one.
fn keep_snapshot(config: &Config) {
    let kept = config.snapshot().with_added_extension("before-pkgctl");
    match fs::hard_link(config.snapshot(), &kept) {
        Ok(()) => log(&format!("stopped the running server, whose snapshot is also kept as {}", kept.display())),
        Err(error) => log(&format!("stopped the running server, but cannot create {}: {error}", kept.display())),
    }
}
