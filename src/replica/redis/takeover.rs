//! Takes the data over from a server that pkgctl did not start, such as that of the distribution's unit.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::append_only::RunNote;
use super::config::Config;
use super::connection::{Connection, Endpoint, Failure};
use super::reading::{AppendOnlyFile, Reading};
use super::start::inode;
use super::stop_note::StopNote;
use super::{COMMAND_WITHIN, Redis};
use crate::engine::replication::Orders;
use crate::package::kind::RedisResource;
use crate::replica::driver::log;

/// Whether the server can be started.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Free,
    InUse,
}

/// The state of the snapshot before the other server was told to save it.
#[derive(Clone, Copy)]
pub(super) struct Takeover {
    snapshot_inode: Option<u64>,
}

impl Redis {
    /// One pass towards stopping another server that runs on the configuration file.
    pub(super) async fn take_over(&mut self, config: &Config, endpoint: &Endpoint, orders: &Orders) -> Result<Port> {
        let found = match self.find_other_server(endpoint).await {
            // The shutdown of an earlier pass is still in progress.
            Err(error) if self.takeover.is_some() && error.is::<Failure>() => return Ok(Port::InUse),
            found => found?,
        };
        let Some((mut other, reading)) = found else {
            if let Some(takeover) = self.takeover {
                // A save replaces the file.
                if inode(&config.snapshot()) == takeover.snapshot_inode {
                    bail!(
                        "the former Redis has not saved its data as {}; move its snapshot there, or correct `dir` and `dbfilename`",
                        config.snapshot().display()
                    );
                }
                self.takeover = None;
                keep_snapshot(config);
            }
            return Ok(Port::Free);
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
        self.takeover.get_or_insert(Takeover { snapshot_inode: inode(&config.snapshot()) });
        // A signal would save the data only if the server has `save` rules.
        match other.run(&["SHUTDOWN", "SAVE"], self.shared.timeout.get()).await {
            Ok(()) | Err(Failure::Disconnected) => Ok(Port::InUse),
            Err(failure) => {
                self.takeover = None;
                Err(failure).context("cannot stop the running Redis; save and stop it yourself")
            }
        }
    }

    /// The server that uses the configuration file. It may predate a change of `bind`, so the loopback address is tried too.
    async fn find_other_server(&self, endpoint: &Endpoint) -> Result<Option<(Connection, Reading)>> {
        let mut connection = Connection::new(endpoint.clone());
        match connection.read(COMMAND_WITHIN).await {
            Ok(reading) if is_own_file(&self.resource, &reading.config_file) => return Ok(Some((connection, reading))),
            Ok(_) => bail!("a Redis with another configuration file listens on {}; stop it", endpoint.address),
            Err(Failure::NotListening(_)) => {}
            Err(failure) => {
                let address = endpoint.address;
                return Err(failure)
                    .context(format!("cannot take over the server on {address}; save and stop it yourself"));
            }
        }
        let address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), endpoint.address.port());
        let mut connection = Connection::new(Endpoint { address, login: endpoint.login.clone() });
        let reading = connection
            .read(COMMAND_WITHIN)
            .await
            .ok()
            .filter(|reading| is_own_file(&self.resource, &reading.config_file));
        Ok(reading.map(|reading| (connection, reading)))
    }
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
