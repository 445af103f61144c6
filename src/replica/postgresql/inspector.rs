//! Finds the obstacles to running a package's database on this node. It changes nothing.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Result;
use itertools::Itertools;
use nix::unistd::{AccessFlags, access, getuid};

use super::config::TARGETS;
use super::directory::names;
use super::installation::{Installation, major_version};
use super::locations::Defect;
use super::settings::accepted;
use super::sql::{Link, QUICK};
use super::trial::Trial;
use super::wal::{Control, ControlState};
use super::{RUN_DIRECTORY, become_user, exposure, locations, logins};
use crate::package::kind::{
    DELAY_KEY, DIRECTORY_KEY, HBA_KEY, LISTEN_KEY, PostgresqlResource, RESTORE_KEY, TARGET_KEY, UPGRADE_GUIDE,
    VERSION_KEY, VERSION_MIN,
};
use crate::package::problem::quoted;
use crate::package::{NodeProblem, ResourceName};

/// Settings of a running server that its files would not reproduce.
const OPTIONS: &str =
    "SELECT string_agg(name, ', ') FROM pg_settings WHERE source IN ('command line', 'environment variable')
    AND name NOT IN ('listen_addresses', 'max_stack_depth') AND setting <> boot_val
    AND (name, setting) NOT IN (SELECT name, setting FROM pg_file_settings WHERE name IS NOT NULL)";

const ROLES_NAMED_MAX: usize = 10;

/// The findings for one of `nodes` copies. The process becomes the database's user.
pub(in crate::replica) fn findings(
    resource: &ResourceName,
    database: &PostgresqlResource,
    nodes: usize,
) -> Vec<NodeProblem> {
    let mut inspector = Inspector { resource, database, nodes, findings: Vec::new() };
    if let Err(error) = inspector.inspect() {
        inspector.add("kind", format!("{error:#}"), "correct the PostgreSQL installation on that node");
    }
    inspector.findings
}

struct Inspector<'a> {
    resource: &'a ResourceName,
    database: &'a PostgresqlResource,
    nodes: usize,
    findings: Vec<NodeProblem>,
}

impl Inspector<'_> {
    fn add(&mut self, key: &str, what: String, remedy: &str) -> &mut NodeProblem {
        let resource = self.resource.clone();
        self.findings.push_mut(NodeProblem {
            resource,
            key: key.to_owned(),
            what,
            remedy: remedy.to_owned(),
            wrong: false,
            prevents_start: false,
        })
    }

    fn inspect(&mut self) -> Result<()> {
        // The agent reports a missing user, program or directory itself.
        let Ok(credentials) = crate::host::users::lookup(&self.database.user) else { return Ok(()) };
        let bin = self.database.bin();
        if !Path::new(&bin).exists() {
            return Ok(());
        }
        become_user(&credentials)?;
        let version = major_version(Path::new(&bin))?;
        if version < VERSION_MIN {
            let what = format!("PostgreSQL {version} in {bin} is not supported; the minimum is {VERSION_MIN}");
            self.add(VERSION_KEY, what, "install a later version, and upgrade the database with pg_upgrade");
            return Ok(());
        }
        if self.database.config().is_some_and(|config| !Path::new(&config).exists()) {
            return Ok(());
        }
        let site = Installation::locate(self.database)?;
        if let Some(running) = running_version(&site).filter(|running| *running != version) {
            let what = format!("{bin} has PostgreSQL {version}, but the database is running with version {running}");
            self.add("bin", what, &format!("for a major upgrade, follow {UPGRADE_GUIDE}")).wrong = true;
            return Ok(());
        }
        self.directories(&site);
        self.contents(&site);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        tokio::task::LocalSet::new().block_on(&runtime, async {
            self.foreign_server(&site).await;
            self.md5_passwords(&site).await;
            self.configuration(&site).await
        })
    }

    fn require_writable(&mut self, directory: &Path) {
        if access(directory, AccessFlags::W_OK).is_err() {
            let what = format!("the user {} cannot write the directory {}", self.database.user, directory.display());
            self.add(
                DIRECTORY_KEY,
                what,
                "make that user its owner, or move the database below a directory that it owns",
            );
        }
    }

    fn directories(&mut self, site: &Installation) {
        let data = &site.directory.data;
        let parent = data.parent().unwrap_or(data);
        self.require_writable(parent);
        if site.directory.config.join("start.conf").exists() {
            self.require_writable(&site.directory.config);
        }
        let device = |path: &Path| fs::symlink_metadata(path).ok().map(|metadata| metadata.dev());
        if let Some(mount) = [data.clone(), data.join("pg_wal")]
            .iter()
            .find(|it| it.exists() && device(it) != device(parent) && !it.is_symlink())
        {
            let remedy = "use a subdirectory of the filesystem, through a symbolic link for pg_wal";
            self.add(
                DIRECTORY_KEY,
                format!("{} is a mount point, which a clone cannot replace", mount.display()),
                remedy,
            );
        }
    }

    fn contents(&mut self, site: &Installation) {
        let data = &site.directory.data;
        let Ok(metadata) = fs::metadata(data) else { return };
        if metadata.uid() != getuid().as_raw() || (metadata.mode() & 0o027 != 0 && data.join("PG_VERSION").exists()) {
            let what = format!("{} must belong to {} and have mode 0700 or 0750", data.display(), self.database.user);
            self.add("user", what, "correct that with chown and chmod");
        }
        for path in names(data).iter().map(|name| data.join(name)).filter(|path| path.exists()) {
            if access(&path, AccessFlags::R_OK).is_err() {
                self.add(
                    "user",
                    format!("{} is unreadable, so clones would fail", path.display()),
                    "move it away, or change its owner",
                );
            }
        }
        for location in
            locations::links(data).values().filter(|it| fs::canonicalize(it).is_ok_and(|it| it.starts_with(data)))
        {
            self.add(
                "kind",
                format!("{} is inside the data directory, so clones would fail", location.display()),
                "move it out, and correct its link",
            );
        }
        // A seed accepts a replaced tablespace.
        if let Some(defect @ (Defect::NoWal(_) | Defect::NoTablespace(_))) =
            locations::defect(&site.directory, site.version)
        {
            self.add("kind", defect.to_string(), "mount its disk, or replace the copy with `pkgctl replica rebuild`");
        }
        if data.join("recovery.conf").exists() {
            self.add("kind", "PostgreSQL does not start with a recovery.conf".to_owned(), "use recovery.signal");
        }
        if site.directory.requests_recovery() {
            let remedy = "to keep this data, halt the package and run `pkgctl replica seed` with --accept-loss";
            self.findings.push(NodeProblem::warning(
                self.resource.clone(),
                RESTORE_KEY,
                "the data is a restored backup or has a recovery.signal",
                remedy,
            ));
        }
    }

    /// Checks a running server that pkgctl is about to adopt.
    async fn foreign_server(&mut self, site: &Installation) {
        let lock = site.directory.lock_file();
        let [_, _, _, port, socket, ..] = lock.as_slice() else { return };
        if site.directory.identity().is_some() || site.directory.work.exists() || !site.directory.is_in_use() {
            return;
        }
        let (what, remedy) = match Link::local(site, socket, port).execute(OPTIONS, QUICK).await {
            Ok(names) if names.is_empty() => return,
            Ok(names) => {
                (format!("the server has {names} from its command line or environment"), "set that in postgresql.conf")
            }
            Err(error) => (
                format!("{} cannot connect to the database postgres as a superuser: {error:#}", self.database.user),
                "allow that over the Unix socket without a password, with a `peer` rule in pg_hba.conf",
            ),
        };
        self.add("kind", what, remedy);
    }

    /// Only a running server can tell how its passwords are stored.
    async fn md5_passwords(&mut self, site: &Installation) {
        let database = self.database;
        if !database.configuration.may_require_scram() {
            return;
        }
        let unchecked = |why: &str| {
            format!(
                "a scram-sha-256 rule locks out any role with an MD5 password, and the roles cannot be listed: {why}"
            )
        };
        let is_unmanaged = site.directory.data.join("PG_VERSION").exists() && site.directory.identity().is_none();
        let what = match site.directory.lock_file().as_slice() {
            [_, _, _, port, socket, ..] if site.directory.is_in_use() => {
                let link = Link::local(site, socket, port);
                match logins::locked_out(link, &database.configuration.hba, &database.user).await {
                    Ok(roles) if roles.is_empty() => return,
                    Ok(roles) => {
                        format!("a scram-sha-256 rule locks out roles with an MD5 password: {}", listed(&roles))
                    }
                    Err(error) => unchecked(&format!("{error:#}")),
                }
            }
            _ if is_unmanaged => unchecked("no server runs"),
            _ => return,
        };
        let remedy = "use the method md5, which accepts both kinds of password, or set those passwords again";
        self.findings.push(NodeProblem::warning(self.resource.clone(), HBA_KEY, &what, remedy));
    }

    async fn configuration(&mut self, site: &Installation) -> Result<()> {
        let user = &self.database.user;
        let wanted = &*self.database.configuration;
        let current = accepted(&site.directory);
        let trial = Trial::prepare(site, user, wanted)?;
        if let Err(error) = trial.start().await {
            let is_new = *wanted != current && Trial::prepare(site, user, &current)?.start().await.is_ok();
            let key = if wanted.settings == current.settings && is_new { HBA_KEY } else { "settings" };
            let remedy = if is_new { "correct 'settings' or 'hba'" } else { "correct the configuration on that node" };
            self.add(key, format!("PostgreSQL would not start: {error:#}"), remedy).wrong = is_new;
            return Ok(());
        }
        if let Some(directory) =
            fs::canonicalize(trial.site.setting("hba_file").await?).ok().as_deref().and_then(Path::parent)
        {
            self.require_writable(directory);
        }
        if let Some(what) = exposure::find(site, &trial.site, &wanted.hba).await? {
            self.add(LISTEN_KEY, what, exposure::REMEDY);
        }
        let mut checked = CHECKED.to_vec();
        if site.directory.data.join("backup_label").exists()
            && !site.directory.requests_recovery()
            && site.directory.identity().is_none()
        {
            checked.extend(TARGETS);
        }
        self.ignored_targets(site).await?;
        let values = futures::future::try_join_all(checked.iter().map(|name| trial.site.setting(name))).await?;
        for (name, value) in checked.into_iter().zip(values) {
            if let Some((problem, remedy)) = objection(name, &value, self.nodes) {
                let key = if name == "recovery_min_apply_delay" { DELAY_KEY } else { "settings" };
                self.add(key, format!("{name} {problem}"), &remedy).wrong =
                    wanted.settings.get(name) != current.settings.get(name);
            }
        }
        Ok(())
    }

    /// A replica has WAL that it has not replayed, so a target may be meant for its seed.
    async fn ignored_targets(&mut self, site: &Installation) -> Result<()> {
        let state = Control::read(&site.directory.data).map(|control| control.state);
        if !matches!(state, Ok(ControlState::Replica | ControlState::StoppedReplica))
            || site.directory.requests_recovery()
        {
            return Ok(());
        }
        let values = futures::future::try_join_all(TARGETS.map(|name| site.setting(name))).await?;
        for (name, value) in TARGETS.into_iter().zip(values) {
            if let Some((problem, remedy)) = objection(name, &value, self.nodes) {
                let what = format!("{name} {problem}");
                self.findings.push(NodeProblem::warning(self.resource.clone(), TARGET_KEY, &what, &remedy));
            }
        }
        Ok(())
    }
}

/// The major version of a copy that pkgctl manages, while a server runs on it.
fn running_version(site: &Installation) -> Option<u32> {
    if site.directory.id().is_none() || !site.directory.is_in_use() {
        return None;
    }
    fs::read_to_string(site.directory.data.join("PG_VERSION")).ok()?.trim().parse().ok()
}

fn listed(roles: &[String]) -> String {
    let named = roles.iter().take(ROLES_NAMED_MAX).map(|role| quoted(role)).join(", ");
    match roles.len().saturating_sub(ROLES_NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

const CHECKED: [&str; 8] = [
    "archive_cleanup_command",
    "data_sync_retry",
    "max_replication_slots",
    "max_wal_senders",
    "recovery_min_apply_delay",
    "unix_socket_directories",
    "wal_level",
    "wal_receiver_status_interval",
];

/// The problem with a setting's value, and the remedy.
fn objection(name: &str, value: &str, nodes: usize) -> Option<(&'static str, String)> {
    // A clone takes two connections.
    let needed = 2 * nodes;
    let is_usable = |directory: &str| {
        directory.ends_with(RUN_DIRECTORY) || directory.starts_with('@') || access(directory, AccessFlags::W_OK).is_ok()
    };
    let (problem, remedy) = match name {
        "max_replication_slots" | "max_wal_senders" if value.parse().is_ok_and(|limit: usize| limit < needed) => {
            return Some(("is too low for the copies", format!("raise it to at least {needed}")));
        }
        "archive_cleanup_command" if !value.is_empty() => {
            ("would make replicas delete WAL that backups need", "remove it")
        }
        "data_sync_retry" if value == "on" => ("can hide lost writes", "set it to off"),
        "recovery_min_apply_delay" if value != "0" => {
            ("would delay a failover", "remove it, or list the node in 'followers'")
        }
        "unix_socket_directories"
            if !value.split(',').all(|it| is_usable(it.trim_matches([' ', '"']).trim_end_matches('/'))) =>
        {
            ("must name writable directories", "set it to /run/postgresql")
        }
        "wal_level" if value == "minimal" => {
            ("is minimal, which permits no replication", "set it to replica or logical")
        }
        "wal_receiver_status_interval" if value == "0" => ("is 0, so replicas would confirm no commit", "remove it"),
        _ if name.starts_with("recovery_target") && !value.is_empty() => {
            ("would be ignored without recovery.signal", "create that file, or remove the setting")
        }
        _ => return None,
    };
    Some((problem, remedy.to_owned()))
}
