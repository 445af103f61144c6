//! The settings that change while the server runs: those of replication, and the package's own.
//!
//! They are written to `postgresql.auto.conf` directly, because `ALTER SYSTEM` needs a session and can be disabled.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, Result};

use super::config::{STANDBY_NAMES, application_name, literal, standby_names};
use super::directory::{Directory, replace};
use super::installation::assignment;
use super::trial::Trial;
use super::wal::Control;
use super::{Postgresql, access};
use crate::engine::BootTime;
use crate::engine::replication::{Orders, Warning};
use crate::host::clock::boot_now;
use crate::package::kind::Configuration;

pub(super) type Settings = BTreeMap<String, String>;

pub(super) const AUTO_CONF: &str = "postgresql.auto.conf";
/// In the work directory: the last configuration of the package that passed its trial.
const NOTE: &str = "configuration";
/// Ends each line that applies only to a server that is started by hand.
const UNTIL_NEXT_START: &str = " # pkgctl removes this line at its next start\n";
/// `ALTER SYSTEM` removes comments but keeps the order, so this setting also encloses those lines.
const DELIMITER: &str = "pkgctl.until_next_start";
const TRIAL_RETRY: Duration = Duration::from_secs(30);

/// A configuration that failed its trial.
pub(super) struct Rejection {
    checksum: u32,
    retry_at: BootTime,
    pub warning: Warning,
}

pub(super) fn accepted(directory: &Directory) -> Configuration {
    directory.note(NOTE).unwrap_or_default()
}

impl Postgresql {
    /// A replica already has the standby names that it needs once it is promoted.
    pub(super) fn settings(&self, orders: &Orders) -> Settings {
        let name = self.site.directory.id().map_or_default(|id| application_name(&self.node, id));
        let source = orders.upstream.as_ref().map(|it| format!("{} application_name={name}", self.source(it)));
        let own = [("primary_conninfo", source.unwrap_or_default()), (STANDBY_NAMES, standby_names(orders))];
        let mut settings = self.configuration.settings.clone();
        settings
            .extend(own.into_iter().chain(self.slot_settings(orders)).map(|(name, value)| (name.to_owned(), value)));
        settings
    }

    pub(super) fn access_block(&self, orders: &Orders) -> String {
        access::block(&orders.peers, &self.database.user, &self.configuration.hba)
    }

    /// Brings the files of the running server up to date, and reloads them if they have changed.
    pub(super) async fn configure(&mut self, orders: &Orders) -> Result<()> {
        // Set beforehand, because the pass can be cancelled between the write and the reload.
        let was_due = std::mem::replace(&mut self.server()?.must_reload, true);
        let is_new = self.accept_configuration().await?;
        let is_written = self.write_settings(&self.settings(orders), |_| false).await?;
        let block = self.access_block(orders);
        let admitted = self.server()?.access.maintain(&block, boot_now());
        if was_due || is_new || is_written || matches!(admitted, Ok(true)) {
            self.reload_server().await?;
        }
        self.server()?.must_reload = false;
        admitted?;
        self.maintain_files(orders)
    }

    /// Adopts the package's configuration if it has changed and passes its trial. Returns whether it did.
    pub(super) async fn accept_configuration(&mut self) -> Result<bool> {
        let Some(wanted) = self.guidance().and_then(|it| Some((*it.database.as_ref()?.configuration).clone())) else {
            return Ok(false);
        };
        self.rejection.take_if(|it| it.checksum != wanted.checksum());
        if wanted == self.configuration || self.rejection.as_ref().is_some_and(|it| boot_now() < it.retry_at) {
            return Ok(false);
        }
        self.disk.check().await?;
        if let Err(error) = async { Trial::prepare(&self.site, &self.database.user, &wanted)?.start().await }.await {
            let what = format!("the package's 'settings' and 'hba' are not applied: {error:#}");
            let warning = Warning::new(true, what, "correct the package file or this node's configuration");
            self.rejection =
                Some(Rejection { checksum: wanted.checksum(), retry_at: boot_now() + TRIAL_RETRY, warning });
            return Ok(false);
        }
        let previous = self.configuration.settings.clone();
        self.write_settings(&wanted.settings, |name| previous.contains_key(name)).await?;
        self.site.directory.write_note(NOTE, &wanted)?;
        (self.configuration, self.rejection) = (wanted, None);
        Ok(true)
    }

    /// A primary that is started by hand must keep its WAL for the replicas.
    pub(super) async fn retain_wal_while_stopped(&mut self) -> Result<()> {
        if self.guidance_for_copy().is_none() || !Control::read(&self.site.directory.data)?.state.is_primary() {
            return Ok(());
        }
        self.disk.check().await?;
        self.set_stopped_setting(Some(&self.wal_retention().await?))
    }

    /// Keeps an operator's own line for the same setting.
    pub(super) fn set_stopped_setting(&self, line: Option<&str>) -> Result<()> {
        let path = self.site.directory.data.join(AUTO_CONF);
        let old = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        replace(&path, with_stopped_setting(&old, line))
    }

    /// Returns whether the file has changed.
    pub(super) async fn write_settings(
        &mut self,
        settings: &Settings,
        is_obsolete: impl Fn(&str) -> bool,
    ) -> Result<bool> {
        let path = self.site.directory.data.join(AUTO_CONF);
        let changed = || -> Result<Option<Vec<u8>>> {
            let old = match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
                read => read.with_context(|| format!("cannot read {}", path.display()))?,
            };
            let current = parse(&old);
            let is_complete = settings.iter().all(|(name, value)| current.get(name) == Some(value));
            if is_complete && !current.keys().any(|name| is_obsolete(name)) {
                return Ok(None);
            }
            // pkgctl forces the feedback only while it synchronizes slots.
            let syncs = |settings: &Settings| settings.get("sync_replication_slots").map(|value| value == "on");
            let ends_sync = syncs(&current) == Some(true) && syncs(settings) == Some(false);
            let new = with_settings(&old, settings, |name| {
                is_obsolete(name) || (ends_sync && name == "hot_standby_feedback")
            });
            Ok((parse(&new) != current).then_some(new))
        };
        if changed()?.is_none() {
            return Ok(false);
        }
        if self.server.is_some() {
            self.disk.check().await?;
        }
        changed()?.map_or(Ok(()), |new| replace(&path, new))?;
        Ok(true)
    }
}

fn setting(line: &[u8]) -> Option<(String, String)> {
    assignment(&String::from_utf8_lossy(line)).map(|(name, value)| (name.to_ascii_lowercase(), value))
}

fn parse(file: &[u8]) -> Settings {
    file.split(|byte| *byte == b'\n').filter_map(setting).collect()
}

/// Replaces settings in the contents of `postgresql.auto.conf`. The other lines may have any encoding.
pub(super) fn with_settings(old: &[u8], settings: &Settings, is_obsolete: impl Fn(&str) -> bool) -> Vec<u8> {
    let is_ours =
        |line: &[u8]| setting(line).is_some_and(|(name, _)| settings.contains_key(&name) || is_obsolete(&name));
    let mut lines: Vec<&[u8]> =
        old.split(|byte| *byte == b'\n').filter(|line| !line.is_empty() && !is_ours(line)).collect();
    let ours: String = settings.iter().map(|(name, value)| [name, " = ", &literal(value), "\n"].concat()).collect();
    lines.push(ours.as_bytes());
    lines.join(&b'\n')
}

fn with_stopped_setting(old: &[u8], line: Option<&str>) -> Vec<u8> {
    let mut lines: Vec<&[u8]> = old.split_inclusive(|byte| *byte == b'\n').collect();
    lines.retain(|line| !line.ends_with(UNTIL_NEXT_START.as_bytes()));
    let is_delimiter = |line: &&[u8]| setting(line).is_some_and(|(name, _)| name == DELIMITER);
    if let Some((first, last)) = lines.iter().position(is_delimiter).zip(lines.iter().rposition(is_delimiter)) {
        lines.drain(first..=last);
    }
    let mut new = lines.concat();
    if let Some(line) = line {
        let separator = if new.ends_with(b"\n") { "" } else { "\n" };
        let [begin, end] = ["begin", "end"].map(|value| format!("{DELIMITER}={value}{UNTIL_NEXT_START}"));
        new.extend([separator, &begin, line, UNTIL_NEXT_START, &end].concat().bytes());
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_settings_are_kept_in_any_encoding() {
        let settings: Settings = [(STANDBY_NAMES.to_owned(), "n2".to_owned())].into();
        let old = b"synchronous_standby_names = 'n1'\n JIT=on\ncluster_name = 'B\xfcro'";
        let new = with_settings(old, &settings, |name| name == "jit");
        assert_eq!(new, b"cluster_name = 'B\xfcro'\nsynchronous_standby_names = 'n2'\n");
        assert_eq!(with_settings(&new, &settings, |_| false), new);
    }
}
