//! Checks every few seconds that a running copy is whole, has free space, and admits clients to each database.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use futures::FutureExt;
use futures::future::RemoteHandle;
use tokio::task::spawn_blocking;
use tokio::time::error::Elapsed;
use tokio::time::sleep;

use super::installation::Installation;
use super::locations::{self, Defect};
use super::relations::InventoryCache;
use super::sql::{Link, QUICK};
use super::write_monitor::WriteMonitor;
use super::{Postgresql, damage, in_background, relations};
use crate::engine::BootTime;
use crate::engine::replication::Shortfall;
use crate::host::clock::boot_now;

const EVERY: Duration = Duration::from_secs(5);
/// `DROP TABLESPACE` removes the directory before its link, so a defect counts only if it lasts this long.
const DEFECT_LASTS: Duration = Duration::from_secs(1);
/// A disk is nearly full with less than a fiftieth of its size free, within these bounds.
const FREE_SHARE: u64 = 50;
const FREE_BYTES_MIN: u64 = 64 << 20;
const FREE_BYTES_MAX: u64 = 1 << 30;
const FREE_INODES_MIN: u64 = 100;
/// Each connection starts two processes, so a server with many databases is checked over several rounds.
const CONNECT_EVERY: Duration = Duration::from_secs(60);
const CONNECTIONS_PER_ROUND: usize = 8;
/// Limits the size of a log entry.
const SHORTFALLS_MAX: usize = 16;
/// Names can have any encoding. A limit of -2 marks a database whose `DROP` was interrupted.
const DATABASES: &str = "SELECT string_agg(encode(namesend(datname), 'hex'), ' ') FROM pg_database WHERE datallowconn AND datconnlimit <> -2";

#[derive(Default)]
pub(super) struct Readiness {
    running: Option<RemoteHandle<Result<Findings>>>,
    next_at: Option<BootTime>,
    last: Findings,
}

#[derive(Default)]
struct Findings {
    defect: Option<Defect>,
    full: Vec<PathBuf>,
    databases: Databases,
}

type Databases = BTreeMap<String, Connection>;

#[derive(Clone, Default)]
struct Connection {
    tried: Option<BootTime>,
    error: Option<String>,
}

impl Readiness {
    pub(super) fn defect(&self) -> Option<&Defect> {
        self.last.defect.as_ref()
    }
}

impl Postgresql {
    /// Looks for lost files without waiting for the next round. Only evidence of a loss counts, so a failed query is ignored.
    pub(super) async fn verify_relations(&mut self) {
        let Some(server) = &mut self.server else { return };
        let inventory = server.inventory.clone();
        if let Ok(link) = server.own_link() {
            let _ = relations::verify(&self.site, &inventory, link).await;
        }
    }

    /// The defect that the evidence so far proves. It lists no relation files.
    pub(super) async fn find_current_defect(&self) -> Result<Option<Defect>> {
        if let Some(monitor) = &self.write_monitor {
            monitor.flush().await;
        }
        find_defect(&self.site).await
    }

    /// Starts a round if one is due, and reports the result of the last.
    pub(super) fn check_readiness(&mut self) {
        let readiness = &mut self.readiness;
        match (self.server.as_ref().filter(|server| !server.is_stopping), &mut readiness.running) {
            (None, _) => *readiness = Readiness::default(),
            (Some(_), Some(running)) => {
                let Some(result) = running.now_or_never() else { return };
                readiness.running = None;
                readiness.next_at = Some(boot_now() + EVERY);
                readiness.last = result.unwrap_or_default();
            }
            (Some(server), None) => {
                if self.write_monitor.as_ref().is_some_and(WriteMonitor::take_new_finding) {
                    readiness.next_at = None;
                }
                if (server.is_ready() || server.has_settled()) && readiness.next_at.is_none_or(|at| at <= boot_now()) {
                    let databases = readiness.last.databases.clone();
                    let round = round(self.site.clone(), server.inventory.clone(), server.new_link().ok(), databases);
                    readiness.running = Some(in_background(round));
                }
                return;
            }
        }
        let full = readiness.last.full.iter().map(|path| Shortfall::Space { directory: path.display().to_string() });
        let refused = readiness.last.databases.iter().filter_map(|(database, connection)| {
            Some(Shortfall::Connection { database: database.clone(), error: connection.error.clone()? })
        });
        let mut details = self.shared.details.borrow_mut();
        details.is_overwritten = readiness.defect().is_some_and(Defect::is_overwrite);
        details.shortfalls = full.chain(refused).take(SHORTFALLS_MAX).collect();
    }
}

/// Runs in another thread, because a location's disk may hang.
pub(super) async fn find_defect(site: &Installation) -> Result<Option<Defect>> {
    let directory = site.directory.clone();
    let version = site.version;
    Ok(spawn_blocking(move || locations::defect(&directory, version)).await?)
}

/// First records the tablespaces that the server has created or emptied.
pub(super) async fn find_running_defect(site: &Installation) -> Result<Option<Defect>> {
    let directory = site.directory.clone();
    let version = site.version;
    // These fail on a full disk, which is reported instead.
    let _ =
        spawn_blocking(move || locations::remember(&directory, version).and(damage::reserve_space(&directory))).await?;
    find_defect(site).await
}

async fn round(
    site: Installation,
    inventory: InventoryCache,
    mut link: Option<Link>,
    mut databases: Databases,
) -> Result<Findings> {
    let mut find = async || {
        if let Some(link) = &mut link {
            // As above, a full disk is reported instead.
            let _ = relations::verify(&site, &inventory, link).await;
        }
        find_running_defect(&site).await
    };
    if find().await?.is_some() {
        sleep(DEFECT_LASTS).await;
        if let Some(defect) = find().await? {
            return Ok(Findings { defect: Some(defect), ..Findings::default() });
        }
    }
    let data = site.directory.data;
    let full = spawn_blocking(move || {
        let all = [data.clone()].into_iter().chain(locations::links(&data).into_values());
        all.filter(|path| is_nearly_full(path)).collect()
    });
    let full = full.await?;
    if let Some(link) = link {
        // The survey reports a server that does not answer.
        let _ = connect(link, &mut databases).await;
    }
    Ok(Findings { defect: None, full, databases })
}

fn is_nearly_full(path: &Path) -> bool {
    let Ok(space) = nix::sys::statvfs::statvfs(path) else { return false };
    let required = (space.blocks() * space.fragment_size() / FREE_SHARE).clamp(FREE_BYTES_MIN, FREE_BYTES_MAX);
    // Some filesystems have no fixed number of inodes.
    let lacks_inodes = space.files() > 0 && space.files_available() < FREE_INODES_MIN;
    space.blocks_available() * space.fragment_size() < required || lacks_inodes
}

async fn list(link: &mut Link) -> Result<Vec<String>> {
    let names = link.execute(DATABASES, QUICK).await?;
    Ok(names.split_whitespace().filter_map(|name| String::from_utf8(hex::decode(name).ok()?).ok()).collect())
}

async fn connect(mut link: Link, databases: &mut Databases) -> Result<()> {
    let names = list(&mut link).await?;
    *databases = names.into_iter().map(|name| (name.clone(), databases.remove(&name).unwrap_or_default())).collect();
    let mut due: Vec<_> = databases.iter_mut().collect();
    due.retain(|(_, it)| it.error.is_some() || it.tried.is_none_or(|at| at + CONNECT_EVERY <= boot_now()));
    due.sort_by_key(|(_, connection)| connection.tried);
    for (name, connection) in due.into_iter().take(CONNECTIONS_PER_ROUND) {
        let mut result = link.to_database(name).execute("SELECT", QUICK).await;
        // The database may just have been dropped.
        if result.is_err() {
            result = if list(&mut link).await?.contains(name) {
                link.to_database(name).execute("SELECT", QUICK).await
            } else {
                Ok(String::new())
            };
        }
        let error = match result {
            Err(error) if error.is::<Elapsed>() => return Err(error),
            result => result.err().map(|error| format!("{error:#}")),
        };
        *connection = Connection { tried: Some(boot_now()), error };
    }
    Ok(())
}
