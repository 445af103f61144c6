//! Makes a copy the primary, after proving that it has all the WAL that it has confirmed (R12).
//!
//! PostgreSQL's own promotion replays up to the first unreadable record, and silently discards the rest. The proof precedes the
//! claim, so that a failure makes no other copy stale, and is repeated afterwards.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use tokio::time::sleep;

use super::Postgresql;
use super::directory::names;
use super::numbering::clean_up_promotion;
use super::primary::POLL;
use super::process::Start;
use super::shutdown::RECEIVERS_GRACE;
use super::sql::QUICK;
use super::standby::{STUCK_AFTER, Status};
use super::timeline::lsn;
use super::wal::{Control, Tail, Wal};
use super::write_monitor::overwritten;
use crate::engine::replication::{Binding, CopyId, Guidance, Orders, Positions, WalEnd};
use crate::host::clock::boot_now;
use crate::replica::driver::{SOON, STEADY, log};

/// In the work directory: a copy's id, with the timeline and position that it had received while its replay was behind.
const CONFIRMED: &str = "confirmed";
/// How long a last primary waits for its running replicas to report their WAL.
const STANDBYS_WITHIN: Duration = Duration::from_secs(10);
/// A reader that conflicts with replay would delay the promotion, as would a slot worker that waits for the former primary.
const END_READERS: &str = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_get_activity(NULL)
    WHERE backend_type IN ('client backend', 'slotsync worker') AND pid <> pg_backend_pid() AND pg_is_in_recovery()";

impl Postgresql {
    /// Finds the end of the WAL on disk, from the record boundary `known`. None if there is no WAL.
    pub(super) async fn scan(&self, known: u64) -> Result<Option<(Wal, Tail)>> {
        let data = self.site.directory.data.clone();
        let scan = move || {
            let Some(mut wal) = Wal::open(&data) else { return Ok(None) };
            let tail = wal.scan(Control::read(&data)?.redo, known);
            Ok(Some((wal, tail)))
        };
        tokio::task::spawn_blocking(scan).await?
    }

    /// PostgreSQL forgets the received position when it stops.
    pub(super) fn note_confirmed(&self, timeline: u32, position: u64) -> Result<()> {
        let id = self.site.directory.id();
        self.site.directory.write_note(CONFIRMED, &(id, timeline, position.max(self.noted_position(timeline))))
    }

    fn noted_position(&self, timeline: u32) -> u64 {
        let own = self.site.directory.id();
        let note: Option<(Option<CopyId>, u32, u64)> = self.site.directory.note(CONFIRMED);
        note.filter(|(id, noted, _)| *id == own && *noted >= timeline).map_or(0, |(_, _, position)| position)
    }

    /// The position that replay must reach. Fails if confirmed WAL lies beyond an unreadable record.
    async fn required_position(&self, status: Option<&Status>) -> Result<u64> {
        let is_last_resort = self.server.is_none() && !self.has_other_copy();
        if let Some(defect) = self.find_current_defect().await?.filter(|it| !(it.is_overwrite() && is_last_resort)) {
            bail!("the copy cannot be promoted: {defect}");
        }
        let scanned = self.scan(status.map_or(0, |status| status.replayed)).await?;
        let (mut wal, tail) = scanned.context("the copy cannot be promoted, because it has no WAL")?;
        let received = status.and_then(|status| status.received).unwrap_or_default();
        // A primary sends only flushed WAL, so a replica that has more proves that this copy has lost some.
        let standbys = self.guidance().map_or_default(|guidance| guidance.standby_wal.clone());
        ensure!(
            standbys.iter().flatten().all(|end| wal.history.has_not_abandoned(end.timeline, end.position)),
            "the copy cannot be promoted: it was recovered to an earlier point than a replica has reached"
        );
        let sent = standbys.iter().flatten().filter(|end| end.timeline == wal.history.timeline).map(|end| end.position);
        let confirmed =
            sent.fold(received, u64::max).max(wal.last_segment).max(self.noted_position(wal.history.timeline));
        if tail.reach < confirmed {
            self.note_confirmed(wal.history.timeline, confirmed)?;
        }
        ensure!(
            tail.reach >= confirmed,
            "the copy cannot be promoted: it has confirmed WAL up to {}, but cannot replay beyond {}; bring back another \
             in-sync copy, or use `pkgctl replica seed --accept-loss`",
            lsn(confirmed),
            lsn(tail.end)
        );
        // A power loss leaves such a hole in unconfirmed WAL, but so does damage. A standby is safe in both cases.
        let has_alternative = self.server.is_none() && self.has_standby();
        ensure!(
            !(has_alternative && wal.continues_after(tail.reach)),
            "the WAL is interrupted at {}, so another in-sync copy takes over",
            lsn(tail.end)
        );
        Ok(tail.end)
    }

    /// Reports the copy as ready for promotion, so that the agent can commit its claim.
    fn offer(&self, binding: Binding, position: u64) -> Duration {
        self.shared.observe(|seen| {
            seen.positions = Some(Positions { current: position, is_replay_idle: true, ..Positions::default() });
            (seen.binding, seen.activity, seen.problem) = (Some(binding), None, None);
        });
        STEADY
    }

    /// The pass of a stopped primary or a restored backup on the owner. A seed is complete by the operator's decision.
    pub(super) async fn stopped_candidate_pass(&mut self, orders: &Orders, binding: Binding) -> Result<Duration> {
        let directory = &self.site.directory;
        if orders.dataset.is_none() {
            directory.set_restoring(directory.requests_recovery())?;
        }
        let is_seed = orders.dataset.is_none() || directory.is_restoring();
        if !is_seed && self.awaits_standbys(binding) {
            self.set_activity(Some("comparing its WAL with that of the replicas".to_owned()));
            return Ok(SOON);
        }
        if let Some(file) = overwritten(&self.site.directory)
            && !is_seed
            && self.has_other_copy()
        {
            self.standby.required = None;
            // A start would replicate the damage to that copy.
            if !self.has_standby() {
                self.set_activity(Some(format!(
                    "{} was overwritten; waiting for an in-sync replica; start or undrain its node, or halt the package and keep \
                     this data with `pkgctl replica seed --accept-loss`",
                    file.display()
                )));
                return Ok(STEADY);
            }
            self.detect_commits_since_stop().await?;
            self.protect_outside_writes(orders, false)?;
        }
        let position = match self.standby.required.filter(|(of, _)| *of == binding) {
            _ if is_seed => 0,
            Some((_, position)) => position,
            None => self.required_position(None).await?,
        };
        self.standby.required = Some((binding, position));
        Ok(self.offer(binding, position))
    }

    fn has_other_copy(&self) -> bool {
        self.guidance().is_some_and(|guidance| guidance.has_standby || guidance.has_other_copy)
    }

    fn awaits_standbys(&mut self, binding: Binding) -> bool {
        self.standby.candidate_since.take_if(|(of, _)| *of != binding);
        let (_, since) = *self.standby.candidate_since.get_or_insert((binding, boot_now()));
        let is_incomplete = |it: Rc<Guidance>| it.token != Some(binding.token) || it.standby_wal.contains(&None);
        boot_now() < since + STANDBYS_WITHIN && self.guidance().is_some_and(is_incomplete)
    }

    /// Reports the end of this copy's WAL to a last primary that is about to resume.
    pub(super) async fn report_wal_end(&self) {
        let Some(token) = self.guidance().filter(|it| it.is_resuming).and_then(|it| it.token) else { return };
        if self.shared.details.borrow().wal_end.is_none_or(|end| end.token != token) {
            // The WAL of a server that was promoted by hand says nothing about the last primary.
            let is_replica = Control::read(&self.site.directory.data).is_ok_and(|control| !control.state.is_primary());
            let (timeline, position) = match self.scan(0).await {
                Ok(Some((wal, tail))) if is_replica => (wal.history.timeline, tail.end),
                Ok(_) | Err(_) => (0, 0),
            };
            self.shared.details.borrow_mut().wal_end = Some(WalEnd { token, timeline, position });
        }
    }

    /// The pass of a running replica on the owner.
    pub(super) async fn candidate_pass(
        &mut self,
        orders: &Orders,
        binding: Binding,
        status: Option<Status>,
    ) -> Result<Duration> {
        if self.server()?.is_seed {
            return Ok(self.offer(binding, 0));
        }
        let required = match self.standby.required.filter(|(of, _)| *of == binding) {
            Some((_, required)) => required,
            None => {
                self.verify_relations().await;
                match self.required_position(status.as_ref()).await.and_then(|it| self.check_space().map(|()| it)) {
                    Ok(required) => self.standby.required.insert((binding, required)).1,
                    Err(error) => {
                        // The agent gives up on a stopped copy that has a problem.
                        self.shut_down(RECEIVERS_GRACE).await?;
                        return Err(error);
                    }
                }
            }
        };
        // A server that accepts no SQL replays the rest during its promotion.
        let Some(status) = status.filter(|status| status.replayed < required) else {
            return Ok(self.offer(binding, required));
        };
        self.set_activity(Some(format!("replaying WAL: {} MB left", (required - status.replayed) >> 20)));
        self.hasten_replay().await?;
        let is_hung =
            self.standby.has_stalled_for(status.replayed, STUCK_AFTER) && !status.is_paused && !status.has_conflict;
        if (is_hung || status.is_delayed) && self.server()?.start != Start::Candidate {
            log("restarting the replica, whose replay is delayed or stuck");
            self.kill_server()?;
            self.await_exit(RECEIVERS_GRACE).await?;
            self.start_server(orders, Start::Candidate).await?;
        }
        Ok(SOON)
    }

    async fn hasten_replay(&mut self) -> Result<()> {
        self.server()?.execute(&format!("{END_READERS};\nSELECT pg_wal_replay_resume()"), QUICK).await.map(drop)
    }

    pub(super) async fn become_primary(&mut self, orders: &Orders) -> Result<()> {
        (self.leadership, self.standby) = Default::default();
        self.leadership.used_slots = names(&self.site.directory.data.join("pg_replslot"));
        self.readable_until.set(None);
        self.survey.repeat();
        self.site.directory.set_promoted_by_hand(false)?;
        self.forget_last_seen()?;
        let is_restore = self.server.is_none() && self.site.directory.is_restoring();
        if is_restore {
            self.recover_to_target(orders).await?;
        }
        let recorded = self.guidance().map_or(0, |guidance| guidance.timeline);
        if self.guidance().is_some_and(|guidance| guidance.is_timeline_abandoned) {
            self.prepare_new_timeline(orders, recorded, is_restore).await?;
        } else if self.server.is_some() && self.own_timeline().is_some_and(|own| own < recorded) {
            self.skip_timelines(recorded, &BTreeMap::new()).await?;
        }
        if self.server.is_some() {
            self.promote_replica(orders).await?;
            clean_up_promotion(&self.site.directory)?;
            // Otherwise each primary would pass the old limits on to its successor for ever.
            if !self.server()?.raised_limits.is_empty() && !self.raised_limits(Start::Replica).await?.is_empty() {
                log(
                    "restarting the primary with the configured limits (such as max_connections), which are lower than \
                     the previous primary's",
                );
                self.await_exit(RECEIVERS_GRACE).await?;
            }
        }
        if self.server.is_none() {
            ensure!(Control::read(&self.site.directory.data)?.state.is_primary(), "the replica has stopped");
            self.save_interrupted().await?;
            self.run_until_ready(orders, Start::Primary, "starting the primary").await?;
        }
        self.shared.details.borrow_mut().timeline = self.own_timeline();
        self.archiver.after_promotion();
        Ok(())
    }

    pub(super) async fn run_until_ready(&mut self, orders: &Orders, start: Start, activity: &str) -> Result<()> {
        self.set_activity(Some(activity.to_owned()));
        self.start_server(orders, start).await?;
        while !self.is_server_ready()? {
            self.pause().await?;
        }
        Ok(())
    }

    /// Sleeps between polls of a recovery, which can take hours. Fails if the package is stopped meanwhile.
    async fn pause(&mut self) -> Result<()> {
        sleep(POLL).await;
        let inputs = self.shared.inputs.borrow().clone();
        let is_cancelled = (inputs.must_stop || inputs.must_demote)
            && self.server.as_ref().is_some_and(|it| !it.is_ready() && it.has_settled());
        ensure!(!is_cancelled, "the package was stopped during recovery");
        Ok(())
    }

    async fn promote_replica(&mut self, orders: &Orders) -> Result<()> {
        let status = self.status().await?;
        let required = if self.server()?.is_seed { 0 } else { self.required_position(status.as_ref()).await? };
        // Promotion waits for the slot worker, which must not reconnect to the former primary.
        if status.is_none_or(|status| status.syncs_slots) {
            self.configure(orders).await?;
        }
        // As `pg_ctl promote` does, which needs no session.
        std::fs::write(self.site.directory.data.join("promote"), "")?;
        self.server()?.signal(Signal::SIGUSR1)?;
        let is_recovering = format!("{END_READERS};\nSELECT pg_is_in_recovery()");
        while !self.is_server_ready()? || self.server()?.execute(&is_recovering, QUICK).await?.ends_with('t') {
            self.pause().await?;
        }
        let replayed: u64 = self.server()?.execute("SELECT pg_last_wal_replay_lsn() - '0/0'", QUICK).await?.parse()?;
        if replayed < required {
            self.kill_server()?;
            self.site.directory.set_promoted_by_hand(true)?;
        }
        ensure!(
            replayed >= required,
            "recovery ended at {}, before the confirmed position {}",
            lsn(replayed),
            lsn(required)
        );
        Ok(())
    }
}
