//! Starts the server as a replica without a primary, and stops it with its data saved.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::append_only::{self, RunNote, Start};
use super::config::Config;
use super::connection::{Connection, Failure};
use super::process::{Output, Process};
use super::protection::{Protection, Repair};
use super::reading::{AppendOnlyFile, Reading};
use super::stop_note::StopNote;
use super::takeover::{self, Port};
use super::{COMMAND_WITHIN, NO_PRIMARY, Phase, Redis, Server, holes, requirements};
use crate::engine::BootTime;
use crate::engine::replication::{Binding, Holdings, Orders};
use crate::host::clock::boot_now;
use crate::host::netlink::route::Route;
use crate::replica::driver::{SOON, STEADY, log};

/// The pause after a failed start, unless a new promotion waits for the copy.
const RETRY: Duration = Duration::from_secs(5);
/// How long a stop tries to learn the final state of a server that may hang.
const FINAL_STATE_WITHIN: Duration = Duration::from_secs(1);

/// A start that has failed. It is reported again until it is retried.
pub(super) struct FailedStart {
    why: String,
    at: BootTime,
    binding: Option<Binding>,
}

impl Redis {
    /// One pass towards a server that has loaded its data.
    pub(super) async fn start(&mut self, orders: &Orders) -> Result<Duration> {
        let binding = self.shared.inputs.borrow().binding;
        if let Some(failed) = &self.failed_start
            && failed.binding == binding
            && boot_now().since(failed.at) < RETRY
        {
            bail!("{}", failed.why);
        }
        let result = match self.server {
            None => self.launch(orders).await,
            Some(_) => self.await_loading(orders).await,
        };
        if let Err(error) = &result {
            // The server has changed no data, so it needs no graceful stop.
            self.server = None;
            self.set_activity(None);
            self.failed_start = Some(FailedStart { why: format!("{error:#}"), at: boot_now(), binding });
        }
        result
    }

    async fn launch(&mut self, orders: &Orders) -> Result<Duration> {
        let Some(guidance) = self.guidance().and_then(|guidance| guidance.redis.clone()) else { return Ok(SOON) };
        let config = Config::read(Path::new(&self.resource.config));
        self.restored = config.as_ref().ok().and_then(StopNote::read);
        self.report_identity();
        let mut config = config?;
        if guidance.is_durable {
            config.separate_append_only_files();
            self.report_recovered(append_only::is_recoverable(&config, self.restored));
        }
        self.shared.observe(|seen| seen.port = Some(config.port()));
        self.report_saved_holdings(orders);

        // The running server of a takeover is stopped only once its successor is known to be able to start.
        let failed_test = requirements::test(&self.resource, &self.credentials, &config).await?;
        if let Some(unmet) = failed_test.or(requirements::unmet_by(&config, guidance.is_persistent).pop()) {
            bail!("{unmet}; {}", unmet.remedy(&self.resource));
        }
        let endpoint = config.endpoint(guidance.address, &permanent_addresses(&guidance.client_addresses)?);
        if self.take_over(&config, &endpoint, &guidance, orders).await? == Port::InUse {
            return Ok(STEADY);
        }
        self.shared.observe(|seen| seen.needs_search = false);
        self.create_socket_directory(&config)?;
        let start = Start { is_durable: guidance.is_durable, is_seed: orders.is_seed(), last_stop: self.restored };
        let note = append_only::prepare(&mut config, start)?;
        let protection = guidance.is_durable.then(|| Protection::new(note));
        let lines = config.overrides(guidance.address);
        let process =
            Process::start(&self.resource, &self.credentials, &lines, config.passwords(), Output::Log).await?;
        self.server = Some(Server::new(process, Connection::new(endpoint), config, protection));
        self.set_activity(None);
        Ok(SOON)
    }

    /// The distribution's unit would create it, and remove it at each stop.
    fn create_socket_directory(&self, config: &Config) -> Result<()> {
        let Some(directory) = config.unix_socket().and_then(Path::parent) else { return Ok(()) };
        if directory.exists() || !(directory.starts_with("/run") || directory.starts_with("/var/run")) {
            return Ok(());
        }
        fs::create_dir_all(directory)
            .and_then(|()| chown(directory, Some(self.credentials.uid), Some(self.credentials.gid)))
            .with_context(|| format!("cannot create {}", directory.display()))
    }

    /// What is known of the data before it has been loaded.
    fn report_saved_holdings(&self, orders: &Orders) {
        let saved = self.restored.map(|note| Holdings { has_keys: note.keys > 0, end: note.end });
        self.report_holdings(if orders.upstream.is_none() { saved } else { None });
    }

    async fn await_loading(&mut self, orders: &Orders) -> Result<Duration> {
        let server = self.server()?;
        if server.process.has_exited() {
            let output = server.process.last_output().await;
            let directory = server.config.append_only_directory();
            if directory.exists() && remove_holes(directory).await? {
                self.server = None;
                return Ok(Duration::ZERO);
            }
            self.distrust_append_only_files(orders)?;
            bail!("Redis exited during its start: {output}");
        }
        match server.connection.read(COMMAND_WITHIN).await {
            Ok(reading) if reading.is_loading => {
                self.set_activity(Some("loading its data".to_owned()));
                let end = self.restored.and_then(|note| note.end);
                self.report_holdings(orders.upstream.is_none().then_some(Holdings { has_keys: true, end }));
            }
            Ok(reading) if reading.is_replica_of(NO_PRIMARY) => self.finish_start(&reading).await?,
            // Another server has taken the port, so this one is about to exit.
            Ok(_) => {}
            Err(Failure::NotListening(_) | Failure::Silent(_)) => {}
            // Waiting clients may have taken every connection.
            Err(failure @ (Failure::Disconnected | Failure::Loading | Failure::Busy)) => {
                self.set_activity(Some(failure.to_string()));
            }
            Err(failure @ Failure::NotLoggedIn) => {
                bail!(
                    "{failure}; an ACL file or a line `user default`, which CONFIG REWRITE adds, overrides requirepass"
                );
            }
            Err(failure @ (Failure::Rejected(_) | Failure::CannotSave)) => {
                return Err(failure).context("cannot run INFO");
            }
        }
        Ok(SOON)
    }

    /// The files may be damaged. A replica gets its data from the primary anyway, so its next start sets them aside.
    fn distrust_append_only_files(&mut self, orders: &Orders) -> Result<()> {
        let Some(server) = self.server.as_ref().filter(|server| server.protection.is_some()) else { return Ok(()) };
        if orders.upstream.is_none() || std::mem::replace(&mut self.has_distrusted_files, true) {
            return Ok(());
        }
        StopNote::remove(&server.config)?;
        RunNote::default().write(&server.config)?;
        Ok(())
    }

    async fn finish_start(&mut self, reading: &Reading) -> Result<()> {
        let server = self.server()?;
        test_permissions(&mut server.connection).await?;
        takeover::verify(&server.config, reading)?;
        StopNote::remove(&server.config).context("cannot remove the note of the last stop")?;
        server.phase = Phase::Replica;
        if let Some(note) = self.restored.take_if(|note| note.keys != reading.keys) {
            log(&format!("the copy had {} keys when it stopped, but has loaded {}", note.keys, reading.keys));
            self.report_recovered(false);
        }
        self.protect(reading)?;
        self.id = self.restored.map_or(self.id, |note| note.id);
        self.report_identity();
        Ok(())
    }

    /// Stops the server, which saves its data.
    pub(super) async fn stop_server(&mut self) -> Result<()> {
        let note = self.final_state().await;
        let Some(server) = &mut self.server else { return Ok(()) };
        let earlier_snapshot = inode(&server.config.snapshot());
        server.process.terminate();
        let status = server.process.wait().await?;
        if server.phase == Phase::Starting {
            return Ok(());
        }
        // Redis exits with 0 even if the save has failed. A successful one replaces the file.
        if !status.success() || inode(&server.config.snapshot()) == earlier_snapshot {
            bail!("Redis has exited without saving its data: {}", server.process.last_output().await);
        }
        note.map_or(Ok(()), |note| note.write(&server.config)).context("cannot write the note of the stop")
    }

    /// Detaches a replica, and reads the state that it will save. None if that state is in doubt.
    async fn final_state(&mut self) -> Option<StopNote> {
        let server = self.server.as_mut().filter(|server| server.phase == Phase::Replica)?;
        let before = server.connection.read(FINAL_STATE_WITHIN).await.ok()?;
        server.connection.follow(NO_PRIMARY, FINAL_STATE_WITHIN).await.ok()?;
        // A former primary would wait for the replicas that are still attached.
        server.connection.run(&["CLIENT", "KILL", "TYPE", "replica"], FINAL_STATE_WITHIN).await.ok()?;
        let reading = server.connection.read(FINAL_STATE_WITHIN).await.ok()?;
        before.upstream?;
        self.protect(&reading).ok()?;
        let protection = self.server.as_ref()?.protection.as_ref();
        if protection.is_some_and(|protection| protection.gap.is_some()) {
            return None;
        }
        let is_append_only_file_current = match reading.append_only_file {
            _ if protection.is_some_and(|protection| protection.repair != Repair::Unneeded) => false,
            AppendOnlyFile::Current => true,
            AppendOnlyFile::Rewriting => protection.is_some_and(|protection| protection.note.is_current),
            AppendOnlyFile::Off | AppendOnlyFile::Failing => false,
        };
        Some(StopNote { id: self.id, keys: reading.keys, is_append_only_file_current, end: self.stream_end(&reading) })
    }
}

/// Returns whether the append-only files had holes.
async fn remove_holes(directory: PathBuf) -> Result<bool> {
    let removed = tokio::task::spawn_blocking(move || holes::remove(&directory)).await?;
    let had_holes = removed.context("Redis exited during its start, and its append-only files cannot be repaired")?;
    if had_holes {
        log("removed the holes that a full disk had left in the append-only file");
    }
    Ok(had_holes)
}

/// This node's addresses, without those that can move to another node. Kernels before 5.18 do not mark them.
pub(super) fn permanent_addresses(floating: &[IpAddr]) -> Result<Vec<IpAddr>> {
    let mut addresses = Route::open()?.addresses()?;
    addresses.retain(|address| !address.ours && !floating.contains(&address.ip));
    Ok(addresses.iter().map(|address| address.ip).collect())
}

/// Fails now, and not in the middle of a switchover, if a command is denied or renamed.
async fn test_permissions(connection: &mut Connection) -> Result<()> {
    let host = NO_PRIMARY.ip().to_string();
    let port = NO_PRIMARY.port().to_string();
    let commands: [&[&str]; 4] = [
        &["REPLICAOF", &host, &port],
        &["CLIENT", "PAUSE", "0", "WRITE"],
        &["CLIENT", "UNPAUSE"],
        &["CLIENT", "KILL", "TYPE", "replica"],
    ];
    for words in commands {
        let result = connection.run(words, COMMAND_WITHIN).await;
        result.with_context(|| format!("Redis must allow pkgctl's login to run `{}`", words.join(" ")))?;
    }
    Ok(())
}

pub(super) fn inode(path: &Path) -> Option<u64> {
    Some(fs::metadata(path).ok()?.ino())
}
