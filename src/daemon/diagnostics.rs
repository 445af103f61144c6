//! Reads this host's disk space, settings and daemon logs for `pkgctl doctor`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use itertools::Itertools;
use nix::sys::statvfs::statvfs;
use tokio::process::Command;
use tokio::time::timeout;

use super::configuration::ConfigFile;
use crate::api::routes::read_log;
use crate::api::types::LogWindow;
use crate::api::types::diagnostics::HostDiagnostics;
use crate::blocking;
use crate::config::{Config, Places};
use crate::host::secrets;

/// The limit for each part of the report. Any file can be on a filesystem that does not respond.
const TIMEOUT: Duration = Duration::from_secs(3);
const KEEPER_LOG_BYTES: u64 = 32 << 10;

pub(super) async fn collect(
    places: &Places,
    config: Arc<ConfigFile>,
    registered: SocketAddr,
    logs: bool,
) -> HostDiagnostics {
    let dirs = [places.state_dir(), places.log_dir()];
    let (free_bytes, settings, logs) = tokio::join!(
        read_with_timeout("the free disk space", move || Ok(dirs.iter().filter_map(|dir| free_bytes(dir)).collect())),
        read_with_timeout("agent.toml", move || Ok(settings(&config.after_reboot(registered)?))),
        async { if logs { daemon_logs(places).await } else { BTreeMap::new() } },
    );
    let errors = [free_bytes.as_ref().err(), settings.as_ref().err()];
    HostDiagnostics {
        errors: errors.into_iter().flatten().cloned().collect(),
        free_bytes: free_bytes.unwrap_or_default(),
        settings: settings.unwrap_or_default(),
        logs,
        ..HostDiagnostics::default()
    }
}

/// The notification targets in `agent.toml`, whose URLs and arguments are secret.
pub(super) async fn notify_settings(config: Arc<ConfigFile>) -> Option<toml::Value> {
    let text = read_with_timeout("agent.toml", move || config.text()).await.ok()?;
    text.parse::<toml::Table>().ok()?.remove("notify")
}

pub(super) async fn read_files(paths: Vec<String>) -> Vec<String> {
    let read = |path: String| async move { secrets::read(&path).await.ok() };
    futures::future::join_all(paths.into_iter().map(read).collect::<Vec<_>>()).await.into_iter().flatten().collect()
}

async fn read_with_timeout<T: Send + 'static>(
    what: &str,
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let result = timeout(TIMEOUT, blocking::run(format!("diagnostics: {what}"), read)).await;
    let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    result.and_then(|read| read).map_err(|error| format!("cannot read {what}: {error}"))
}

fn free_bytes(dir: &Path) -> Option<(String, u64)> {
    let filesystem = statvfs(dir).ok()?;
    Some((dir.display().to_string(), filesystem.blocks_available().saturating_mul(filesystem.fragment_size())))
}

fn settings(config: &Config) -> BTreeMap<String, String> {
    let targets: BTreeSet<&str> = config.notify.iter().map(|target| target.name.as_str()).collect();
    let settings = [
        ("agent_grace", config.agent_grace.to_string()),
        ("scheduling", config.scheduling.word().to_owned()),
        ("watchdog", if config.watchdog.is_some() { "set" } else { "not set" }.to_owned()),
        ("notify", format!("[{}]", targets.iter().join(", "))),
    ];
    settings.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

async fn daemon_logs(places: &Places) -> BTreeMap<String, String> {
    let mut logs = BTreeMap::new();
    let path = places.log_dir().join("keeper.log");
    let window = LogWindow { offset: None, tail: Some(KEEPER_LOG_BYTES) };
    let (keeper, journal) = tokio::join!(timeout(TIMEOUT, read_log(&path, window)), timeout(TIMEOUT, journal()));
    if let Ok(Ok(part)) = keeper {
        logs.insert("keeper".to_owned(), String::from_utf8_lossy_owned(part.bytes));
    }
    logs.extend(journal.ok().flatten().map(|journal| ("journal".to_owned(), journal)));
    logs
}

/// The daemons' latest messages, if systemd has connected this agent to the journal.
async fn journal() -> Option<String> {
    std::env::var_os("JOURNAL_STREAM")?;
    let arguments = ["--unit=pkgctl-agent", "--unit=pkgctl-keeper", "--lines=300", "--output=short-iso-precise"];
    Some(match Command::new("journalctl").args(arguments).kill_on_drop(true).output().await {
        Ok(output) => String::from_utf8_lossy_owned([output.stdout, output.stderr].concat()),
        Err(error) => format!("cannot run journalctl: {error}"),
    })
}
