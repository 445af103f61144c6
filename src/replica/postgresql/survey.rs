//! Reports a server's configuration and risks every few seconds. It has its own session, so that it delays no pass.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::FutureExt;
use futures::future::RemoteHandle;
use serde::Deserialize;

use super::primary::ROLE_STATE;
use super::sql::QUICK;
use super::{Postgresql, fingerprints, in_background, locations};
use crate::engine::BootTime;
use crate::engine::replication::{ConfigurationFiles, Warning};
use crate::host::clock::boot_now;

const EVERY: Duration = Duration::from_secs(5);
/// An error that makes the server ignore a whole file in a reload.
const RELOAD_ERROR: &str = "SELECT coalesce(
    (SELECT format('%s in %s, line %s', error, sourcefile, sourceline) FROM pg_file_settings
        WHERE error ~ '^(syntax error|unrecognized|could not open)' LIMIT 1),
    (SELECT format('%s in pg_hba.conf, line %s', error, line_number) FROM pg_hba_file_rules WHERE type IS NULL LIMIT 1)
) AS error";

#[derive(Default, Deserialize)]
struct Row {
    file_error: Option<String>,
    pending_restart: Vec<String>,
    compared: BTreeMap<String, Option<String>>,
    is_archiver_stuck: bool,
    idle_slots: Option<String>,
    #[serde(skip)]
    client_error: Option<String>,
    #[serde(skip)]
    role: Option<String>,
}

#[derive(Default)]
pub(super) struct Survey {
    running: Option<RemoteHandle<Result<Row>>>,
    next_at: Option<BootTime>,
    last: Row,
    failure: Option<String>,
    files: Option<ConfigurationFiles>,
}

impl Survey {
    pub(super) fn repeat(&mut self) {
        (self.running, self.next_at) = (None, None);
    }

    /// The state of the replication role, once after each survey.
    pub(super) fn take_role(&mut self) -> Option<String> {
        self.last.role.take()
    }
}

impl Postgresql {
    pub(super) fn survey(&mut self) -> Result<()> {
        let link = self.server.as_ref().filter(|server| server.is_ready()).and_then(|server| server.new_link().ok());
        let mut is_current = link.is_none();
        match (link, &mut self.survey.running) {
            (None, _) => self.survey = Survey::default(),
            (Some(_), Some(running)) => {
                if let Some(result) = running.now_or_never() {
                    (self.survey.running, self.survey.next_at) = (None, Some(boot_now() + EVERY));
                    match result {
                        Ok(row) => (self.survey.last, self.survey.failure) = (row, None),
                        Err(error) => self.survey.failure = Some(format!("{error:#}")),
                    }
                    if self.database.config().is_some() {
                        self.survey.files = Some(fingerprints::of_files(&self.site.directory.config));
                    }
                    is_current = true;
                }
            }
            (Some(mut link), None) if self.survey.next_at.is_none_or(|at| at <= boot_now()) => {
                self.survey.running = Some(in_background(async move {
                    let row = link.query(include_str!("survey.sql")).await?;
                    let role = link.execute(ROLE_STATE, QUICK).await.ok();
                    Ok(Row { client_error: link.client_error, role, ..row })
                }));
            }
            (Some(_), None) => {}
        }
        if is_current {
            self.report_survey();
        }
        if let Some(error) = &self.survey.last.file_error {
            bail!(
                "{error}; correct the configuration file. Until then this server cannot restart, and the loss of another \
                 copy can block commits"
            );
        }
        Ok(())
    }

    /// Fails if the server has rejected its files. It reports that only in its log.
    pub(super) async fn verify_reload(&mut self) -> Result<()> {
        let Ok(mut link) = self.server()?.new_link() else { return Ok(()) };
        let row: BTreeMap<String, Option<String>> = link.query(RELOAD_ERROR).await?;
        if let Some(error) = row.into_values().flatten().next() {
            bail!("{error}; the server ignores the file until it is corrected");
        }
        Ok(())
    }

    fn report_survey(&self) {
        let row = &self.survey.last;
        let mut details = self.shared.details.borrow_mut();
        details.wal_directory =
            locations::links(&self.site.directory.data).get(locations::WAL).map(|it| it.display().to_string());
        let mut compared = row.compared.clone();
        compared.retain(|name, _| fingerprints::is_compared(name));
        if !compared.is_empty() {
            compared.insert(
                "the file environment".to_owned(),
                Some(self.site.assignments("environment").into_keys().collect()),
            );
            compared.insert(
                "having a separate WAL directory".to_owned(),
                Some(details.wal_directory.is_some().to_string()),
            );
        }
        details.fingerprints = compared
            .into_iter()
            .map(|(name, value)| (name, crc32fast::hash(value.unwrap_or_default().as_bytes())))
            .collect();
        details.files.clone_from(&self.survey.files);
        details.pending_restart.clone_from(&row.pending_restart);
        // The server is given the resolved path, and takes a symbolic link in its files for a change.
        let configured = row.compared.get("data_directory").and_then(|path| fs::canonicalize(path.as_ref()?).ok());
        if configured.as_ref() == Some(&self.site.directory.data) {
            details.pending_restart.retain(|name| name != "data_directory");
        }
        if row.file_error.is_none()
            && self.survey.failure.is_none()
            && self.server.as_ref().is_some_and(|server| server.access.is_current() && !server.must_reload)
        {
            details.configuration = self.configuration.checksum();
        }
        details.warnings = row.warnings();
        details.warnings.extend(self.survey.failure.as_ref().or(row.client_error.as_ref()).map(|error| {
            let remedy =
                "check the server's log, and that its user can connect over the Unix socket without a password";
            Warning::new(true, format!("a new session fails: {error}"), remedy)
        }));
        details.warnings.extend(self.archiver.warning.clone());
        details.warnings.extend(self.seed_warning.clone());
        details.warnings.extend(self.leadership.later_timelines.warning.clone());
        details.kept = self.site.directory.kept();
        details.warnings.extend(self.rejection.as_ref().map(|rejection| rejection.warning.clone()));
    }
}

impl Row {
    fn warnings(&self) -> Vec<Warning> {
        let mut warnings = Vec::new();
        if self.is_archiver_stuck {
            warnings.push(Warning::new(
                true,
                "WAL archiving fails or is over 5 minutes behind",
                "see the server's log, and check archive_command",
            ));
        }
        if let Some(slots) = &self.idle_slots {
            warnings.push(Warning::new(
                false,
                format!("unused replication slots retain WAL on this replica: {slots}"),
                "drop them with pg_drop_replication_slot()",
            ));
        }
        let commit =
            self.compared.get("synchronous_commit").cloned().flatten().unwrap_or_default().to_ascii_lowercase();
        if ["off", "false", "no", "0", "local", "remote_write"].contains(&commit.as_str()) {
            warnings.push(Warning::new(
                false,
                format!("synchronous_commit is {commit}, so a failover can lose commits"),
                "set it to on",
            ));
        }
        warnings
    }
}
