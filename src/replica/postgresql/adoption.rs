//! Adopts a standby or a restored backup that pkgctl has not made, as a stale copy of the running database (R21).
//!
//! The adopter gives the data an id, and leaves a note. The controller then starts it like any stale copy, but until its first
//! admission it reports an obstacle as a problem for the operator, and checks the relation files before it joins.

use std::ffi::OsString;
use std::fs;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};

use super::config::PASSFILE;
use super::directory::Directory;
use super::installation::Installation;
use super::locations::{self, Defect};
use super::relations::restored::{self, FileNumbers};
use super::timeline::{Obstacle, parse_lsn};
use super::wal::{Control, ControlState};
use super::{Postgresql, become_user, origin, relocation};
use crate::engine::replication::{Adoption, AdoptionKind, Content, CopyId, Orders, SyncState, Upstream};
use crate::engine::{BootTime, LogIndex};
use crate::host::clock::boot_now;
use crate::resource::replica::ADOPTION_VARIABLE;

/// In the work directory, from the adoption until the first admission or a clone.
const NOTE: &str = "adoption";
/// Beside it: the relations that had a file at the adoption.
const FILES: &str = "adopted-files";
/// The pause after the server of an adopted copy has failed to start.
const START_RETRY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Note {
    id: CopyId,
    /// Where recovery begins.
    redo: u64,
    /// Every transaction before this one had ended at `redo`, so the files that it created belong to the data.
    oldest_running_xid: Option<u32>,
}

/// What a controller remembers of an adopted copy between passes.
#[derive(Default)]
pub(super) struct Adopted {
    /// Why the copy is incomplete. Replay cannot repair that.
    missing: Option<String>,
    start_failed_at: Option<BootTime>,
}

/// The entry point of `pkgctl replica-adopter`. It prints the copy's id or the reason for the refusal, as JSON.
pub fn run(_arguments: &[OsString]) -> ExitCode {
    let adoption = std::env::var(ADOPTION_VARIABLE).ok().and_then(|text| serde_json::from_str(&text).ok());
    let Some(adoption) = adoption else {
        eprintln!("pkgctl replica-adopter is an internal command started by the agent; nothing was done");
        return ExitCode::from(2);
    };
    println!("{}", serde_json::json!(adopt(&adoption).map_err(|error| format!("{error:#}"))));
    ExitCode::SUCCESS
}

fn adopt(adoption: &Adoption) -> Result<CopyId> {
    become_user(&crate::host::users::lookup(&adoption.database.user).map_err(anyhow::Error::msg)?)?;
    let Installation { directory, version, .. } = Installation::locate(&adoption.database)?;
    ensure!(!directory.is_in_use(), "a PostgreSQL server is using {}; stop it", directory.data.display());
    match adoption.kind {
        AdoptionKind::Moved => relocation::adopt(&directory, version, adoption),
        AdoptionKind::Standby { dataset } => {
            check_standby(&directory, version, dataset)?;
            accept_standby(&directory)
        }
    }
}

/// The checks that need no server. The timeline and the WAL are compared once the copy runs.
fn check_standby(directory: &Directory, version: u32, dataset: u64) -> Result<()> {
    let data = directory.data.display();
    match directory.inspect()?.0 {
        Content::Data { dataset: found, .. } if found == dataset => {}
        Content::Data { dataset: found, .. } => {
            bail!("{data} holds another database: its system identifier is {found}, and the primary's is {dataset}")
        }
        Content::Empty => bail!("{data} is empty; restore a backup there, or let pkgctl clone the primary"),
        Content::Damaged | Content::Unknown => {
            bail!("{data} lacks global/pg_control or PG_VERSION, as after an interrupted restore; repeat the restore")
        }
    }
    let found = fs::read_to_string(directory.data.join("PG_VERSION"))?;
    ensure!(found.trim().parse() == Ok(version), "{data} belongs to PostgreSQL {}, and not to {version}", found.trim());
    // What is known of earlier data says nothing about a restored backup, but it does about pkgctl's own copy.
    let may_be_own = !is_backup(directory)?;
    if may_be_own && directory.is_rewinding() && directory.id().is_none() {
        bail!("its rewind was interrupted; restore a backup");
    }
    if directory.has_outside_writes() || (may_be_own && directory.was_promoted_by_hand()) {
        bail!("it was promoted or changed outside pkgctl; restore a backup");
    }
    let is_known = may_be_own && origin::is_accepted(directory);
    match locations::defect(directory, version) {
        Some(defect @ (Defect::NoWal(_) | Defect::NoTablespace(_))) => bail!(defect),
        Some(defect) if is_known => bail!(defect),
        Some(_) | None => Ok(()),
    }
}

fn is_backup(directory: &Directory) -> Result<bool> {
    Ok(Control::read(&directory.data)?.state == ControlState::Backup)
}

/// The note comes first, so that an interruption never leaves an accepted copy that would join unchecked.
fn accept_standby(directory: &Directory) -> Result<CopyId> {
    directory.create_work_directory()?;
    // Replay creates a missing file, so a second attempt must keep the first one's list.
    let earlier = directory.note::<Note>(NOTE).filter(|note| Some(note.id) == directory.id());
    let note = match earlier {
        Some(note) if !is_backup(directory)? => note,
        Some(_) | None => {
            directory.write_note(FILES, &restored::list(directory)?)?;
            Directory::write_marker(&directory.data, LogIndex(0))?;
            let id = directory.id().context("cannot read the marker of the data directory")?;
            Note { id, redo: Control::read(&directory.data)?.redo, oldest_running_xid: None }
        }
    };
    directory.write_note(NOTE, &note)?;
    // The password of an earlier definition of the package would make the controller distrust the marker.
    directory.remove_note(PASSFILE)?;
    directory.end_rewind()?;
    if directory.was_promoted_by_hand() {
        directory.set_promoted_by_hand(false)?;
    }
    locations::forget_identities(directory)?;
    origin::accept(directory)?;
    Ok(note.id)
}

/// The copy has been admitted, seeded or replaced.
pub(super) fn end(directory: &Directory) -> Result<()> {
    directory.remove_note(NOTE)?;
    directory.remove_note(FILES)
}

impl Postgresql {
    pub(super) fn is_being_adopted(&self) -> bool {
        self.site.directory.work.join(NOTE).exists()
    }

    /// A replica's pass, for a copy that has been adopted and not yet admitted.
    pub(super) async fn adopted_pass(&mut self, orders: &Orders) -> Result<Duration> {
        if orders.state == Some(SyncState::InSync) {
            end(&self.site.directory)?;
            self.adopted = Adopted::default();
        }
        let is_rebuild_permitted = orders.rebuild.is_some();
        if orders.state.is_none() || is_rebuild_permitted || !self.is_being_adopted() {
            return self.replica_pass(orders).await;
        }
        self.note_oldest_running_xid().await?;
        if self.adopted.start_failed_at.take_if(|at| boot_now().since(*at) >= START_RETRY).is_some() {
            self.standby.failed_start = None;
        }
        let pause = self.replica_pass(orders).await?;
        match self.adoption_problem() {
            Some(problem) => Err(anyhow!(
                "{problem}. Its data is kept; `pkgctl replica rebuild {} --node {}` replaces it with a clone",
                self.package,
                self.node
            )),
            None => Ok(pause),
        }
    }

    fn adoption_problem(&mut self) -> Option<String> {
        if let Some(missing) = &self.adopted.missing {
            return Some(missing.clone());
        }
        if !matches!(self.site.directory.inspect(), Ok((Content::Data { .. }, _))) {
            return Some("the data directory is empty or damaged".to_owned());
        }
        match (self.standby.obstacle, &self.standby.failed_start) {
            (Some(obstacle @ (Obstacle::Diverged | Obstacle::SameTimeline)), _) => {
                Some(format!("{obstacle}, so it may have commits that the primary lacks"))
            }
            (_, Some(why)) => {
                self.adopted.start_failed_at.get_or_insert(boot_now());
                Some(format!("{why}; check its configuration and restore_command"))
            }
            (Some(obstacle @ Obstacle::LacksWal), None) => {
                Some(format!("{obstacle}, and no restore_command supplies it"))
            }
            (Some(obstacle @ (Obstacle::Damaged | Obstacle::Incomplete)), None) => Some(obstacle.to_string()),
            (None, None) => None,
        }
    }

    /// A backup's control file may describe a later checkpoint. It names the one at `redo` from the start of recovery until the
    /// first restartpoint.
    async fn note_oldest_running_xid(&self) -> Result<()> {
        let directory = &self.site.directory;
        let Some(note) = directory.note::<Note>(NOTE).filter(|note| note.oldest_running_xid.is_none()) else {
            return Ok(());
        };
        let control = self.control_values().await?;
        let value = |label: &str| control.get(&format!("Latest checkpoint's {label}")).map(String::as_str);
        if value("REDO location").and_then(parse_lsn) != Some(note.redo) {
            return Ok(());
        }
        // A shutdown checkpoint has no active transaction. The next one is written with its epoch.
        let active = value("oldestActiveXID").filter(|xid| *xid != "0");
        let xid = active.or(value("NextXID").and_then(|xid| xid.rsplit(':').next()));
        directory.write_note(NOTE, &Note { oldest_running_xid: xid.and_then(|xid| xid.parse().ok()), ..note })
    }

    /// Whether an adopted copy that has caught up has all of its relation files. An error leaves that open.
    pub(super) async fn is_adopted_copy_complete(&mut self, upstream: &Upstream, replayed: u64) -> Result<bool> {
        if self.adopted.missing.is_some() {
            return Ok(false);
        }
        self.set_activity(Some("checking its files".to_owned()));
        let directory = self.site.directory.clone();
        let xid = directory.note::<Note>(NOTE).and_then(|note| note.oldest_running_xid);
        let Some((xid, files)) = xid.zip(directory.note::<FileNumbers>(FILES)) else {
            self.adopted.missing =
                Some("the state of its files at the adoption is unknown; restore it again".to_owned());
            return Ok(false);
        };
        let mut primary = self.link(upstream).duplicate();
        let own = self.server()?.own_link()?;
        let lost = match restored::find_missing_at_adoption(own, &files, xid).await? {
            Some(path) => Some(path),
            None => restored::find_missing_now(&directory.data, own, &mut primary, replayed).await?,
        };
        self.set_activity(None);
        self.adopted.missing = lost.map(|path| format!("the copy is incomplete: {path} is missing or truncated"));
        Ok(self.adopted.missing.is_none())
    }
}
