//! Lets the replicas catch up before a primary locks its clients out (R15).

use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use nix::unistd::Pid;
use serde::Deserialize;
use tokio::time::sleep;

use super::config::{ROLE, copy_of};
use super::primary::{CHECKPOINT_LIMIT, POLL};
use super::shutdown::RECEIVERS_GRACE;
use super::sql::Link;
use crate::engine::BootTime;
use crate::engine::replication::CopyId;
use crate::host::clock::boot_now;
use crate::replica::driver::{STEADY, log};
use crate::replica::server::Shared;

/// The share of the time for catching up that a replica may go without progress, and may take for the final WAL.
const GRACE_SHARE: u32 = 6;

/// The replicas that the shutdown waits for.
pub(super) struct Receivers {
    /// The WAL senders of pkgctl's replicas that are not awaited.
    pub released: Vec<Pid>,
    /// How long the others may take after the shutdown checkpoint.
    pub grace: Duration,
}

impl Default for Receivers {
    fn default() -> Self {
        Self { released: Vec::new(), grace: RECEIVERS_GRACE }
    }
}

#[derive(Deserialize)]
struct Reading {
    flushed: u64,
    senders: Option<Vec<Sender>>,
}

#[derive(Deserialize)]
struct Sender {
    pid: i32,
    name: String,
    flushed: Option<u64>,
}

impl Reading {
    fn of(&self, copy: CopyId) -> impl Iterator<Item = &Sender> {
        self.senders.iter().flatten().filter(move |sender| copy_of(&sender.name) == Some(copy))
    }

    fn confirmed_by(&self, copy: CopyId) -> u64 {
        self.of(copy).filter_map(|sender| sender.flushed).max().unwrap_or_default()
    }
}

/// The copies to wait for, and for how long. It is read repeatedly, because a shutdown can overtake a move.
struct Goal {
    copies: Vec<CopyId>,
    limit: Duration,
    grace: Duration,
}

impl Goal {
    fn current(shared: &Shared) -> Self {
        let inputs = shared.inputs.borrow();
        let plan = inputs.guidance.as_ref().map_or_default(|guidance| guidance.stop);
        let members = inputs.orders.iter().flat_map(|orders| &orders.wait_for).map(|member| member.id);
        let limit = plan.catch_up.duration().max(RECEIVERS_GRACE);
        Self {
            copies: plan.target.map_or_else(|| members.collect(), |target| vec![target]),
            limit,
            grace: (limit / GRACE_SHARE).max(RECEIVERS_GRACE),
        }
    }
}

/// Does the slow part of a shutdown while clients are still served.
pub(super) async fn prepare(mut link: Link, shared: Rc<Shared>) -> Result<Receivers> {
    let began = boot_now();
    let (mut reading, mut position, has_caught_up) = catch_up(&mut link, &shared, began).await?;
    link.execute("CHECKPOINT", CHECKPOINT_LIMIT).await?;
    if has_caught_up {
        (reading, position, _) = catch_up(&mut link, &shared, began).await?;
    }
    let goal = Goal::current(&shared);
    let mut released: Vec<&Sender> = reading.senders.iter().flatten().collect();
    for copy in goal.copies {
        if reading.confirmed_by(copy) >= position {
            released.retain(|sender| copy_of(&sender.name) != Some(copy));
        } else {
            log("stopping the primary although a replica has not caught up");
        }
    }
    Ok(Receivers { released: released.iter().map(|sender| Pid::from_raw(sender.pid)).collect(), grace: goal.grace })
}

/// Waits until the copies have confirmed a position soon after it was written. Returns the last reading, that position, and whether
/// they have all reached it.
async fn catch_up(link: &mut Link, shared: &Shared, began: BootTime) -> Result<(Reading, u64, bool)> {
    let query = format!(
        "SELECT pg_current_wal_flush_lsn() - '0/0' AS flushed, (SELECT json_agg(sender) FROM (SELECT pid,
         application_name AS name, flush_lsn - '0/0' AS flushed FROM pg_stat_replication WHERE usename = '{ROLE}') sender) AS senders"
    );
    let mut reading: Reading = link.query(&query).await?;
    let started = boot_now();
    let mut position = reading.flushed;
    let mut written_at = started;
    let mut progress = 0;
    let mut progressed_at = started;
    loop {
        let goal = Goal::current(shared);
        let now = boot_now();
        let confirmed = goal.copies.iter().map(|copy| reading.confirmed_by(*copy)).min().unwrap_or(position);
        if confirmed > progress {
            (progress, progressed_at) = (confirmed, now);
        }
        if confirmed >= position {
            if now <= written_at + RECEIVERS_GRACE || confirmed >= reading.flushed {
                return Ok((reading, position, true));
            }
            (position, written_at) = (reading.flushed, now);
        }
        let is_late = began + goal.limit <= now && started + RECEIVERS_GRACE <= now;
        if is_late || progressed_at + goal.grace <= now {
            return Ok((reading, position, false));
        }
        sleep(if now < started + RECEIVERS_GRACE { POLL } else { STEADY }).await;
        reading = link.query(&query).await?;
    }
}
