//! Finds the obstacles to running a package's database on this node. It changes nothing.

use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use itertools::Itertools;

use super::directory::{Directory, list, name_of};
use super::exposure;
use super::gtid::{Gtid, Gtids};
use super::options::{Options, is_installed, program};
use super::sql::Link;
use crate::engine::replication::{Branch, Lineage};
use crate::package::kind::{DIRECTORY_KEY, MariadbResource, OPTIONS_KEY, VERSION_KEY};
use crate::package::{NodeProblem, ResourceName};

const VERSION_MIN: (u32, u32) = (10, 11);
const TABLES_NAMED_MAX: usize = 10;
/// The data files of MyISAM, Aria, CSV and ARCHIVE.
const WITHOUT_TRANSACTIONS: [&str; 4] = ["MYD", "MAD", "CSV", "ARZ"];

pub(in crate::replica) fn findings(resource: &ResourceName, database: &MariadbResource) -> Vec<NodeProblem> {
    let mut inspector = Inspector { resource, database, findings: Vec::new() };
    if let Err(error) = inspector.inspect() {
        inspector.add(VERSION_KEY, format!("{error:#}"), "correct the MariaDB installation on that node");
    }
    inspector.findings
}

/// Without a running server or its binary log, it is known only whether the copy has any database.
pub(in crate::replica) fn lineage(database: &MariadbResource) -> Option<Lineage> {
    let options = Options::read(database).ok()?;
    let has_writes = !Directory::new(options.data.clone()).user_schemas().ok()?.is_empty();
    let read = async {
        let mut link = as_root(&options);
        Ok((link.gtids("gtid_binlog_state").await?, link.gtids("gtid_current_pos").await?))
    };
    let (state, position): (Gtids, Gtids) = block_on(read).unwrap_or_default();
    // A lineage has one sequence of writes, so several domains cannot be compared.
    let [last] = position.0.as_slice() else { return Some(Lineage { has_writes, ..Lineage::default() }) };
    let branch = |gtid: &Gtid| Branch { id: u64::from(gtid.domain) << 32 | u64::from(gtid.server), end: gtid.sequence };
    let branches = state.0.iter().chain([last]).map(branch).collect();
    Some(Lineage { database: None, has_writes, branches, last_write: last.sequence })
}

/// The distributions let root log in over the socket without a password.
fn as_root(options: &Options) -> Link {
    Link::local(&options.socket, "root", None)
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work)
}

struct Inspector<'a> {
    resource: &'a ResourceName,
    database: &'a MariadbResource,
    findings: Vec<NodeProblem>,
}

impl Inspector<'_> {
    fn add(&mut self, key: &str, what: String, remedy: &str) {
        self.findings.push(NodeProblem {
            resource: self.resource.clone(),
            key: key.to_owned(),
            what,
            remedy: remedy.to_owned(),
            wrong: false,
            prevents_start: false,
        });
    }

    fn inspect(&mut self) -> Result<()> {
        if !is_installed("mariadbd") {
            self.add(VERSION_KEY, "mariadbd is not installed".to_owned(), "install the package mariadb-server");
            return Ok(());
        }
        if !is_installed("mariadb-backup") {
            self.add(VERSION_KEY, "mariadb-backup is not installed".to_owned(), "install the package mariadb-backup");
        }
        let (major, minor) = version()?;
        if (major, minor) < VERSION_MIN {
            let what = format!("MariaDB {major}.{minor} is not supported");
            self.add(VERSION_KEY, what, "install MariaDB 10.11 or later");
        }
        // The agent reports a missing file or user itself.
        let Ok(user) = crate::host::users::lookup(&self.database.user) else { return Ok(()) };
        if self.database.config.as_ref().is_some_and(|file| !std::path::Path::new(file).exists()) {
            return Ok(());
        }
        let options = Options::read(self.database)?;
        for obstacle in options.obstacles() {
            self.add(OPTIONS_KEY, format!("in MariaDB's option files, {}", obstacle.what), obstacle.remedy);
        }
        let directory = Directory::new(options.data.clone());
        if directory.data.metadata().is_ok_and(|metadata| metadata.uid() != user.uid) {
            let what = format!("{} does not belong to the user {}", directory.data.display(), self.database.user);
            self.add(DIRECTORY_KEY, what, "make that user its owner");
        }
        self.tables(&directory)?;
        if directory.id().is_none() {
            self.outside_primary(&directory);
            self.login(&options, &directory);
            self.exposure(&options, &directory)?;
        }
        Ok(())
    }

    fn tables(&mut self, directory: &Directory) -> Result<()> {
        let mut tables = Vec::new();
        for schema in directory.user_schemas()? {
            for file in list(&schema).unwrap_or_default() {
                if let Some((table, extension)) = name_of(&file).rsplit_once('.')
                    && WITHOUT_TRANSACTIONS.contains(&extension)
                    && !table.starts_with("#sql")
                {
                    tables.push(format!("{}.{table}", name_of(&schema)));
                }
            }
        }
        if tables.is_empty() {
            return Ok(());
        }
        let more = tables.len().saturating_sub(TABLES_NAMED_MAX);
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let what = format!(
            "these tables have no transactions, so a crash can lose their writes: {}{more}",
            tables.iter().take(TABLES_NAMED_MAX).join(", ")
        );
        let remedy = "convert each with ALTER TABLE ... ENGINE = InnoDB";
        self.findings.push(NodeProblem::warning(self.resource.clone(), "tables", &what, remedy));
        Ok(())
    }

    /// `RESET SLAVE ALL` removes these files.
    fn outside_primary(&mut self, directory: &Directory) {
        let is_source = |name: &str| name.starts_with("master") && name.ends_with(".info");
        if directory.entries().unwrap_or_default().iter().any(|file| is_source(name_of(file))) {
            let remedy =
                "seed from its primary and rebuild this copy, or run STOP ALL SLAVES and RESET SLAVE ALL on it";
            self.add("source", "the server is set up to replicate from a primary outside pkgctl".to_owned(), remedy);
        }
    }

    fn login(&mut self, options: &Options, directory: &Directory) {
        if directory.is_in_use()
            && let Err(error) = block_on(async { as_root(options).execute("DO 0").await })
        {
            let what = format!("a seed cannot compare the GTIDs of this server with the others ({error:#})");
            let remedy = "let root log in over the socket with the plugin unix_socket";
            self.findings.push(NodeProblem::warning(self.resource.clone(), "login", &what, remedy));
        }
    }

    fn exposure(&mut self, options: &Options, directory: &Directory) -> Result<()> {
        let Some((setting, listened)) = exposure::restriction(options) else { return Ok(()) };
        match block_on(async { exposure::find(&mut as_root(options), &listened).await }) {
            Ok(None) => {}
            Ok(Some((account, network))) => {
                let what = format!(
                    "pkgctl listens on all addresses, so the account {account} would admit clients in {network} that \
                     {setting} keeps out"
                );
                let remedy =
                    "narrow the host of that account, or set bind_address = * on that node to admit those clients";
                self.add("bind_address", what, remedy);
            }
            // A new installation has only local accounts.
            Err(_) if directory.user_schemas()?.is_empty() => {}
            Err(error) => {
                let what = format!(
                    "pkgctl listens on all addresses, and cannot check which accounts rely on {setting} ({error:#})"
                );
                let remedy =
                    "start the server and let root log in over its socket, or set bind_address = * on that node";
                self.add("bind_address", what, remedy);
            }
        }
        Ok(())
    }
}

/// Reads `mariadbd  Ver 10.11.6-MariaDB ...`.
fn version() -> Result<(u32, u32)> {
    let output = program("mariadbd").args(["--no-defaults", "--version"]).output().context("cannot run mariadbd")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let parse = |word: &str| word.split('.').map_while(|number| number.parse().ok()).next_tuple();
    text.split_whitespace().find_map(parse).context("mariadbd does not print its version")
}
