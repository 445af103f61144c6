//! The settings and credentials that replication needs.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context, Result};

use super::Postgresql;
use super::directory::replace;
use crate::engine::replication::{CopyId, Orders, Upstream};
use crate::replica::tool;

/// The role that replicas stream, clone and rewind as.
pub(super) const ROLE: &str = "pkgctl_replication";
/// Settings that safety or speed depend on. On the command line, they take precedence over every file.
const FIXED: [&str; 9] = [
    "wal_log_hints=on",
    "hot_standby=on",
    "fsync=on",
    "full_page_writes=on",
    "restart_after_crash=off",
    "wal_retrieve_retry_interval=100ms",
    "wal_receiver_create_temp_slot=on",
    "primary_slot_name=",
    "listen_addresses=*",
];
/// A replica needs at least the primary's value of these; with their labels in the output of `pg_controldata`.
const LIMITS: [(&str, &str); 5] = [
    ("max_connections", "max_connections"),
    ("max_worker_processes", "max_worker_processes"),
    ("max_wal_senders", "max_wal_senders"),
    ("max_prepared_transactions", "max_prepared_xacts"),
    ("max_locks_per_transaction", "max_locks_per_xact"),
];
const DEFAULT_PORT: u16 = 5432;
pub(super) const TOOL_LIMIT: Duration = Duration::from_secs(30);

/// The settings that change while the server runs. They are kept in `postgresql.auto.conf`.
pub(super) type Dynamic = BTreeMap<&'static str, String>;
pub(super) const STANDBY_NAMES: &str = "synchronous_standby_names";

/// The `application_name` of a copy. It contains the id, so that no other data on that node can confirm a commit.
pub(super) fn application_name(node: &str, id: CopyId) -> String {
    format!("{node:.40}_{:016x}", id.0)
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
    /// A setting as the configuration files have it.
    pub(super) async fn setting(&self, name: &str) -> Result<String> {
        let mut postgres = self.program("postgres");
        postgres.args(["-C", name, "-D"]).arg(&self.directory.config);
        postgres.arg(format!("--data_directory={}", self.directory.data.display()));
        tool::run(&mut postgres, TOOL_LIMIT).await?.output()
    }

    /// The limits that the last primary ran with.
    pub(super) async fn required_limits(&self) -> Result<BTreeMap<&'static str, u32>> {
        let control = tool::run(self.program("pg_controldata").arg("-D").arg(&self.directory.data), TOOL_LIMIT).await?;
        let control = control.output()?;
        let value = |label: &str| {
            control.lines().find_map(|line| line.strip_prefix(label)?.strip_prefix(" setting:")?.trim().parse().ok())
        };
        Ok(LIMITS.into_iter().filter_map(|(name, label)| Some((name, value(label)?))).collect())
    }

    /// The limits that a replica has to run with although they are configured lower.
    pub(super) async fn raised_limits(&self) -> Result<Vec<String>> {
        let mut raised = Vec::new();
        for (name, required) in self.required_limits().await? {
            if self.setting(name).await?.parse::<u32>()? < required {
                raised.push(format!("{name}={required}"));
            }
        }
        Ok(raised)
    }

    /// The server's command-line settings.
    pub(super) async fn fixed_settings(&self) -> Result<Vec<String>> {
        let keep = self.database.keep_wal_mb;
        let mut settings = FIXED.map(str::to_owned).to_vec();
        settings.push(format!("data_directory={}", self.directory.data.display()));
        settings.push(format!("wal_keep_size={keep}MB"));
        if self.setting("max_slot_wal_keep_size").await? == "-1" {
            settings.push(format!("max_slot_wal_keep_size={}MB", 2 * keep));
        }
        if self.setting("ssl").await? != "on" {
            // SCRAM with channel binding authenticates the server, so the certificate needs no authority.
            let [certificate, key] = ["server.crt", "server.key"].map(|name| self.directory.work.join(name));
            if !certificate.exists() || !key.exists() {
                let made = rcgen::generate_simple_self_signed([self.node.clone()])?;
                replace(&key, made.signing_key.serialize_pem())?;
                replace(&certificate, made.cert.pem())?;
            }
            settings.push("ssl=on".to_owned());
            settings.push(format!("ssl_cert_file={}", certificate.display()));
            settings.push(format!("ssl_key_file={}", key.display()));
        }
        Ok(settings)
    }

    /// The connection string for the primary.
    pub(super) fn source(&self, upstream: &Upstream) -> String {
        let port = upstream.port.unwrap_or(DEFAULT_PORT);
        let passfile =
            self.directory.work.join("pgpass").display().to_string().replace('\\', "\\\\").replace('\'', "\\'");
        format!(
            "host={} port={port} user={ROLE} dbname=postgres passfile='{passfile}' sslmode=require \
             channel_binding=require gssencmode=disable connect_timeout=2 keepalives_idle=5 keepalives_interval=2 \
             keepalives_count=3",
            upstream.address
        )
    }

    /// A replica already has the standby names that it needs once it is promoted.
    pub(super) fn replica_settings(&self, orders: &Orders) -> Dynamic {
        let name = self.directory.identity().map(|(id, _)| application_name(&self.node, id)).unwrap_or_default();
        let source = orders.upstream.as_ref().map(|it| format!("{} application_name={name}", self.source(it)));
        [("primary_conninfo", source.unwrap_or_default()), (STANDBY_NAMES, standby_names(orders))].into()
    }

    /// Writes settings while no server runs. A clone or rewind has brought those of the primary.
    pub(super) fn write_settings(&self, settings: &Dynamic) -> Result<()> {
        let path = self.directory.data.join("postgresql.auto.conf");
        let old = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        replace(&path, with_settings(&old, settings))
    }

    /// Stores the password, and keeps the distribution from starting the cluster.
    pub(super) fn take_over(&self, orders: &Orders) -> Result<()> {
        self.directory.create_work_directory()?;
        let password = orders.password.as_ref().context("`pkgctl replica seed` has not been run")?;
        let (passfile, line) = (self.directory.work.join("pgpass"), format!("*:*:*:{ROLE}:{}\n", password.0));
        // The package was defined anew, or the cluster was restored, so the marker names an entry of another log.
        if fs::read_to_string(&passfile).is_ok_and(|old| old != line) {
            self.directory.remove_marker()?;
        }
        replace(&passfile, &line)?;
        let start = self.directory.config.join("start.conf");
        if start.exists() {
            replace(
                &start,
                "# pkgctl starts this cluster. Write `auto` to return it to the distribution's unit.\ndisabled\n",
            )?;
        }
        Ok(())
    }
}

/// Replaces our settings in the contents of `postgresql.auto.conf`. The other lines may have any encoding.
fn with_settings(old: &[u8], settings: &Dynamic) -> Vec<u8> {
    let is_ours = |line: &&[u8]| {
        settings.contains_key(String::from_utf8_lossy(line).split(['=', ' ']).next().unwrap_or_default())
    };
    let mut lines: Vec<&[u8]> =
        old.split(|byte| *byte == b'\n').filter(|line| !line.is_empty() && !is_ours(line)).collect();
    let ours: String = settings.iter().map(|(name, value)| [name, " = ", &literal(value), "\n"].concat()).collect();
    lines.push(ours.as_bytes());
    lines.join(&b'\n')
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

    #[test]
    fn other_settings_are_kept_in_any_encoding() {
        let settings: Dynamic = [(STANDBY_NAMES, "n2".to_owned())].into();
        let new = with_settings(b"synchronous_standby_names = 'n1'\ncluster_name = 'B\xfcro'", &settings);
        assert_eq!(new, b"cluster_name = 'B\xfcro'\nsynchronous_standby_names = 'n2'\n");
        assert_eq!(with_settings(&new, &settings), new);
    }
}
