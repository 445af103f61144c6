//! The command-line settings and the credentials that replication needs.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result};

use super::Postgresql;
use super::directory::{names, replace};
use super::installation::TOOL_LIMIT;
use super::process::Start;
use super::sql::connection_value;
use super::wal::{Control, ControlState, Wal};
use crate::engine::replication::{CopyId, Orders, Password, Upstream};
use crate::replica::tool;

/// In the work directory.
pub(super) const PASSFILE: &str = "pgpass";
/// The role that replicas stream, clone and rewind as.
pub(super) const ROLE: &str = "pkgctl_replication";
/// Settings that safety or speed depend on. On the command line, they take precedence over every file.
const FIXED: [&str; 9] = [
    "wal_log_hints=on",
    "hot_standby=on",
    "fsync=on",
    "full_page_writes=on",
    "restart_after_crash=off",
    SIGNATURE,
    "wal_receiver_create_temp_slot=on",
    "listen_addresses=*",
    "ssl=on",
];
/// An option of every server that any release has started.
pub(super) const SIGNATURE: &str = "wal_retrieve_retry_interval=100ms";
/// A replica needs at least the primary's value of these; with their labels in the output of `pg_controldata`.
const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections"),
    ("max_worker_processes", "max_worker_processes"),
    ("max_wal_senders", "max_wal_senders"),
    ("max_prepared_transactions", "max_prepared_xacts"),
    ("max_locks_per_transaction", "max_locks_per_xact"),
];
const DEFAULT_PORT: u16 = 5432;
/// A replica would stop its replay at any of these, and a promotion would then discard the rest.
pub(super) const TARGETS: [&str; 5] =
    ["recovery_target", "recovery_target_lsn", "recovery_target_name", "recovery_target_time", "recovery_target_xid"];
pub(super) const STANDBY_NAMES: &str = "synchronous_standby_names";

/// The `application_name` of a copy. It contains the id, so that no other data on that node can confirm a commit.
pub(super) fn application_name(node: &str, id: CopyId) -> String {
    format!("{node:.40}_{:016x}", id.0)
}

/// The copy that has this `application_name`.
pub(super) fn copy_of(application_name: &str) -> Option<CopyId> {
    u64::from_str_radix(application_name.rsplit_once('_')?.1, 16).ok().map(CopyId)
}

/// A commit waits for every member (R4). Names that no copy has pad the list to `min_copies`.
pub(super) fn standby_names(orders: &Orders) -> String {
    let members = orders.wait_for.iter().map(|member| application_name(member.node.as_str(), member.id));
    let missing =
        (orders.wait_for.len() + 1..orders.min_copies as usize).map(|number| format!("missing_copy_{number}"));
    let names: Vec<String> = members.chain(missing).map(|name| format!("\"{name}\"")).collect();
    if names.is_empty() { String::new() } else { format!("FIRST {} ({})", names.len(), names.join(", ")) }
}

/// A string for a configuration file, or for SQL after the prefix `E`.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

impl Postgresql {
    /// The output of `pg_controldata`, by label.
    pub(super) async fn control_values(&self) -> Result<BTreeMap<String, String>> {
        let control =
            tool::run(self.site.program("pg_controldata").arg("-D").arg(&self.site.directory.data), TOOL_LIMIT).await?;
        let control = control.output()?;
        let values = control.lines().filter_map(|line| line.split_once(':'));
        Ok(values.map(|(label, value)| (label.to_owned(), value.trim().to_owned())).collect())
    }

    /// The settings that the last primary ran with, by their labels in the output of `pg_controldata`.
    pub(super) async fn control_settings(&self) -> Result<BTreeMap<String, String>> {
        let values = self.control_values().await?.into_iter();
        Ok(values.filter_map(|(label, value)| Some((label.strip_suffix(" setting")?.to_owned(), value))).collect())
    }

    /// The limits that the last primary ran with.
    pub(super) async fn required_limits(&self) -> Result<BTreeMap<&'static str, u32>> {
        let settings = self.control_settings().await?;
        Ok(LIMITS.into_iter().filter_map(|(name, label)| Some((name, settings.get(label)?.parse().ok()?))).collect())
    }

    /// The limits that a server has to run with although they are configured lower.
    pub(super) async fn raised_limits(&self, start: Start) -> Result<Vec<String>> {
        let mut raised = Vec::new();
        let data = &self.site.directory.data;
        // Recovered prepared transactions need their slots and locks.
        let is_clean =
            Control::read(data)?.state == ControlState::StoppedPrimary && names(&data.join("pg_twophase")).is_empty();
        if start == Start::Primary && is_clean {
            return Ok(raised);
        }
        for (name, required) in self.required_limits().await? {
            if self.site.setting(name).await?.parse::<u32>()? < required {
                raised.push(format!("{name}={required}"));
            }
        }
        Ok(raised)
    }

    fn recovery_settings(&self, start: Start) -> Vec<String> {
        let own: &[&str] = match start {
            Start::Replica | Start::Primary => &["restore_command=", "recovery_target_timeline=latest"],
            Start::Candidate => &["restore_command=", "recovery_target_timeline=latest", "recovery_min_apply_delay=0"],
            Start::FromArchive(_) | Start::Seed => &[],
            Start::Isolated if self.slots_need_hot_standby() => {
                &["restore_command=", "recovery_target_timeline=current"]
            }
            Start::Isolated => &["restore_command=", "recovery_target_timeline=current", "hot_standby=off"],
            Start::Restore => &[
                "recovery_target_action=promote",
                "recovery_min_apply_delay=0",
                "hot_standby=off",
                "listen_addresses=",
            ],
        };
        let mut settings: Vec<String> = own.iter().copied().map(str::to_owned).collect();
        if let Start::FromArchive(timeline) = start {
            settings.push(format!("recovery_target_timeline={timeline}"));
        }
        if start != Start::Restore {
            let trigger = (self.site.version < 16).then_some("promote_trigger_file");
            settings.extend(
                TARGETS.into_iter().chain(["recovery_end_command"]).chain(trigger).map(|name| format!("{name}=")),
            );
        }
        let data = &self.site.directory.data;
        if start == Start::Seed && !data.join("backup_label").exists() {
            settings.extend(Wal::open(data).map(|wal| format!("recovery_target_timeline={}", wal.history.timeline)));
        }
        settings
    }

    pub(super) async fn wal_retention(&self) -> Result<String> {
        let keep = self.database.keep_wal_mb.max(self.site.setting("wal_keep_size").await?.parse()?);
        Ok(format!("wal_keep_size={keep}MB"))
    }

    /// The server's command-line settings. A later one overrides an earlier one.
    pub(super) async fn fixed_settings(&self, start: Start) -> Result<Vec<String>> {
        let mut settings = FIXED.map(str::to_owned).to_vec();
        settings.push(self.wal_retention().await?);
        settings.extend(self.recovery_settings(start));
        // A follower has the WAL itself, but PostgreSQL requires the setting.
        if start == Start::Restore && self.site.setting("restore_command").await?.is_empty() {
            settings.push("restore_command=false".to_owned());
        }
        if self.site.setting("ssl").await? != "on" {
            // SCRAM with channel binding authenticates the server, so a self-signed certificate is enough.
            let [certificate, key] = ["server.crt", "server.key"].map(|name| self.site.directory.work.join(name));
            if !certificate.exists() || !key.exists() {
                let made = rcgen::generate_simple_self_signed([self.node.clone()])?;
                replace(&key, made.signing_key.serialize_pem())?;
                replace(&certificate, made.cert.pem())?;
            }
            settings.push(format!("ssl_cert_file={}", certificate.display()));
            settings.push(format!("ssl_key_file={}", key.display()));
        }
        Ok(settings)
    }

    /// The connection string for the primary. A `root.crt` of the user's would reject the self-signed certificate.
    pub(super) fn source(&self, upstream: &Upstream) -> String {
        let port = upstream.port.unwrap_or(DEFAULT_PORT);
        let passfile = connection_value(&self.site.directory.work.join(PASSFILE).to_string_lossy());
        format!(
            "host={} port={port} user={ROLE} dbname=postgres passfile={passfile} sslmode=require \
             channel_binding=require gssencmode=disable connect_timeout=2 keepalives_idle=5 keepalives_interval=2 \
             keepalives_count=3 sslrootcert=/nonexistent",
            upstream.address
        )
    }

    /// Prepares a stopped copy for this cluster.
    pub(super) fn take_over(&self, orders: &Orders) -> Result<()> {
        let ours = format!("{ANY_SERVER}:{ROLE}:{}", password(orders)?.stable_part());
        // The package was defined anew, or the cluster was restored, so the marker names an entry of another log.
        if fs::read_to_string(self.site.directory.work.join(PASSFILE)).is_ok_and(|old| !old.starts_with(&ours)) {
            self.site.directory.remove_marker()?;
        }
        self.maintain_files(orders)
    }

    /// Stores the password, and keeps the distribution from starting the cluster.
    pub(super) fn maintain_files(&self, orders: &Orders) -> Result<()> {
        if !self.site.directory.work.exists() {
            self.site.directory.create_work_directory()?;
        }
        replace(&self.site.directory.work.join(PASSFILE), passfile_line(orders)?)?;
        let start = self.site.directory.config.join("start.conf");
        if start.exists() {
            replace(
                &start,
                "# pkgctl starts this cluster. Write `auto` to return it to the distribution's unit.\ndisabled\n",
            )?;
        }
        Ok(())
    }
}

/// The host, port and database of a line in a password file.
const ANY_SERVER: &str = "*:*:*";

fn passfile_line(orders: &Orders) -> Result<String> {
    Ok(format!("{ANY_SERVER}:{ROLE}:{}\n", password(orders)?.0))
}

fn password(orders: &Orders) -> Result<&Password> {
    orders.password.as_ref().context("`pkgctl replica seed` has not been run")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::replication::Member;

    #[test]
    fn a_commit_waits_for_every_member_and_for_missing_copies() {
        let member = |name: &str, id| Member { node: name.parse().unwrap(), id: CopyId(id) };
        let names =
            |wait_for: Vec<Member>, min_copies| standby_names(&Orders { wait_for, min_copies, ..Orders::default() });
        assert_eq!(names(vec![], 1), "");
        assert_eq!(names(vec![], 2), "FIRST 1 (\"missing_copy_1\")");
        assert_eq!(names(vec![member("n-2", 10)], 2), "FIRST 1 (\"n-2_000000000000000a\")");
        assert!(names(vec![member("n2", 1), member("n3", 2)], 1).starts_with("FIRST 2 ("));
    }
}
