//! Demotes a primary so that its successor has every acknowledged write.
//!
//! 1. While clients are served, the replica receives its backlog. That keeps the pause short.
//! 2. Writes are paused until the replica has the primary's offset.
//! 3. The primary becomes a replica. Its clients are disconnected, so no paused write is ever executed.
//! 4. The offsets are compared again, because a primary sends pings even while it is paused.
//!
//! The demotion goes ahead even if the replica is behind. The final offset is reported, and R19 then prefers this copy.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::sleep;

use super::connection::{Connection, Endpoint, Failure};
use super::reading::Reading;
use super::{COMMAND_WITHIN, NO_PRIMARY, Phase, Redis};
use crate::engine::BootTime;
use crate::engine::replication::ServerAddress;
use crate::host::clock::boot_now;
use crate::replica::driver::log;

/// The limit of all waits together: in a planned stop, and after a failure.
const PLANNED_WAIT_MAX: Duration = Duration::from_secs(15);
const UNPLANNED_WAIT: Duration = Duration::from_secs(1);
/// The first step may take this share of the limit.
const BACKLOG_SHARE: u32 = 3;
/// A replica acknowledges its offset once a second.
const STALLED_AFTER: Duration = Duration::from_secs(3);
const REPLICA_ANSWERS_WITHIN: Duration = Duration::from_millis(250);
const POLL: Duration = Duration::from_millis(2);
/// The pause must outlast the wait. It ends early, with the demotion or the server.
const PAUSE_MS: &str = "60000";

/// How a wait for the replicas has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CatchUp {
    Complete,
    /// A replica was still receiving data.
    TimedOut,
    /// No replica is connected, or none makes progress.
    Stalled,
}

/// A replica that may take over.
struct Successor {
    /// The primary lists it by this address.
    ip: IpAddr,
    connection: Connection,
}

impl Redis {
    pub(super) async fn hand_over(&mut self) -> Result<()> {
        let began = boot_now();
        let planned = self.guidance().map_or_default(|guidance| guidance.stop.catch_up.duration());
        let limit = planned.clamp(UNPLANNED_WAIT, PLANNED_WAIT_MAX);
        let deadline = began + limit;
        let mut successors = self.successors()?;

        let serving = self.retry_until(deadline, async |server| server.read(COMMAND_WITHIN).await).await?;
        let mut outcome = self.await_replicas(&mut successors, &serving, began + limit / BACKLOG_SHARE).await?;

        let pause = async |server: &mut Connection| {
            server.run(&["CLIENT", "PAUSE", PAUSE_MS, "WRITE"], COMMAND_WITHIN).await?;
            server.read(COMMAND_WITHIN).await
        };
        let paused = self.retry_until(deadline, pause).await?;
        if outcome != CatchUp::Stalled {
            outcome = self.await_replicas(&mut successors, &paused, deadline).await?;
        }

        let demoted = self.retry_until(deadline, become_replica).await?;
        if !demoted.is_replica_of(NO_PRIMARY) {
            bail!("Redis has not become a replica");
        }
        self.server()?.phase = Phase::Replica;
        if outcome == CatchUp::Complete {
            outcome = self.await_replicas(&mut successors, &demoted, deadline).await?;
        }
        if outcome != CatchUp::Complete && !successors.is_empty() {
            log("demoting the primary although no replica has confirmed its last writes");
        }
        self.report_detached(&demoted);
        Ok(())
    }

    /// The target of a switchover or, without one, every replica. Any one of those can take over.
    fn successors(&mut self) -> Result<Vec<Successor>> {
        let login = self.server()?.connection.endpoint.login.clone();
        let Some(guidance) = self.guidance() else { return Ok(Vec::new()) };
        let replicas = guidance.redis.iter().flat_map(|redis| &redis.replicas);
        let awaited = replicas.filter(|(id, _)| guidance.stop.target.is_none_or(|target| target == *id));
        let connect = |address: SocketAddr| Successor {
            ip: address.ip(),
            connection: Connection::new(Endpoint { address: ServerAddress::Tcp(address), login: login.clone() }),
        };
        Ok(awaited.map(|(_, address)| connect(*address)).collect())
    }

    /// Waits until one of the replicas has the offset of `goal`.
    async fn await_replicas(
        &mut self,
        replicas: &mut [Successor],
        goal: &Reading,
        deadline: BootTime,
    ) -> Result<CatchUp> {
        let mut best = 0;
        let mut progressed_at = boot_now();
        loop {
            let Some(confirmed) = self.confirmed_offset(replicas, goal).await? else { return Ok(CatchUp::Stalled) };
            let now = boot_now();
            if confirmed >= goal.offset {
                return Ok(CatchUp::Complete);
            }
            if confirmed > best {
                best = confirmed;
                progressed_at = now;
            }
            if now.since(progressed_at) >= STALLED_AFTER {
                return Ok(CatchUp::Stalled);
            }
            if now >= deadline {
                return Ok(CatchUp::TimedOut);
            }
            sleep(POLL).await;
        }
    }

    /// The highest offset that a replica has in the history of `goal`; none if no replica is connected.
    ///
    /// A replica's own answer is up to a second newer than its acknowledgement, but it may refuse the connection.
    async fn confirmed_offset(&mut self, replicas: &mut [Successor], goal: &Reading) -> Result<Option<u64>> {
        // A script may keep the primary from answering. The replicas still receive its earlier writes.
        let primary = self.server()?.connection.read(REPLICA_ANSWERS_WITHIN).await;
        let acknowledgements = &primary.as_ref().unwrap_or(goal).replicas;
        let mut confirmed = None;
        for replica in replicas {
            let Some(acknowledged) = acknowledgements.get(&replica.ip) else { continue };
            let answer = replica.connection.read(REPLICA_ANSWERS_WITHIN).await.ok();
            let own = answer.filter(|reading| reading.history == goal.history).map(|reading| reading.offset);
            confirmed = confirmed.max(Some(*acknowledged)).max(own);
        }
        Ok(confirmed)
    }
}

/// It may be repeated.
async fn become_replica(server: &mut Connection) -> Result<Reading, Failure> {
    server.follow(NO_PRIMARY, COMMAND_WITHIN).await?;
    for kind in ["normal", "pubsub"] {
        server.run(&["CLIENT", "KILL", "TYPE", kind], COMMAND_WITHIN).await?;
    }
    server.run(&["CLIENT", "UNPAUSE"], COMMAND_WITHIN).await?;
    server.read(COMMAND_WITHIN).await
}
