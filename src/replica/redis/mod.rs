//! The driver for Redis and Valkey. docs/reference/redis.md describes its behaviour.
//!
//! A server that has no primary to follow is a replica of [`NO_PRIMARY`]. In that state it accepts no writes, its offset is final,
//! and it refuses to serve replicas. A copy that restarts empty therefore cannot wipe the others.
//!
//! | phase | event | next phase |
//! |---|---|---|
//! | `Starting` | the data is loaded | `Replica` |
//! | `Starting` | the start fails | no server; the start is retried |
//! | `Replica` | promotion | `Primary` |
//! | `Primary` | demotion | `Replica` |
//! | `Replica`, `Primary` | the server exits or hangs | the controller exits |
//!
//! - `start`: starts and stops the server. `stop_note`, `note`: what outlasts a stop.
//! - `takeover`: stops a server that pkgctl did not start. `other_servers`: what the inspector sees of a server.
//! - `append_only`: the files that a start loads. `protection`: gaps in the data. `kept`: files that would be overwritten.
//! - `holes`: the repair of an append-only file after a full disk.
//! - `lineage`, `snapshot`: what a seed compares. `save`: what precedes a halt.
//! - `handover`: the demotion. `health`: the check of each pass.
//! - `refusals`: whether a primary refuses every write.
//! - `config`, `requirements`: the configuration file, and what it must satisfy.
//! - `process`, `connection`, `reading`: the server's process, its control connection, and its state.

mod append_only;
mod config;
mod connection;
mod handover;
mod health;
mod holes;
mod kept;
mod lineage;
mod note;
mod other_servers;
mod process;
mod protection;
mod reading;
mod refusals;
mod requirements;
mod save;
mod snapshot;
mod start;
mod stop_note;
mod takeover;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::sleep;

use self::config::Config;
use self::connection::{Connection, Failure};
pub(super) use self::lineage::lineage;
pub(super) use self::other_servers::running_server;
use self::process::Process;
use self::protection::Protection;
use self::reading::Reading;
use self::refusals::Refusals;
pub(super) use self::requirements::findings;
pub(super) use self::save::save;
use self::start::FailedStart;
use self::stop_note::StopNote;
use self::takeover::Takeover;
use super::driver::{Driver, SOON, STEADY, Unhealthy, log, new_copy_id};
use super::server::Shared;
use crate::engine::replication::{
    Content, CopyId, Follower, Guidance, Holdings, Orders, Positions, Role, StreamEnd, Upstream,
};
use crate::engine::{BootTime, LogIndex};
use crate::host::clock::boot_now;
use crate::package::kind::RedisResource;
use crate::resource::Credentials;
use crate::resource::replica::RedisSettings;

/// No server can listen on port 0.
const NO_PRIMARY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const COMMAND_WITHIN: Duration = Duration::from_secs(5);
/// A link counts as broken once a ping of the primary is this many seconds late. Redis itself waits for a minute.
const PING_LATE_SECONDS: u64 = 4;

pub(super) struct Redis {
    resource: RedisResource,
    credentials: Credentials,
    shared: Rc<Shared>,
    server: Option<Server>,
    failed_start: Option<FailedStart>,
    /// Present once another server has been told to shut down.
    takeover: Option<Takeover>,
    /// A failed start has already made this replica give up its append-only files.
    has_distrusted_files: bool,
    id: CopyId,
    /// The note of the last stop, until the data changes.
    restored: Option<StopNote>,
    /// The latest claim under which this server has led or followed.
    claim: Option<LogIndex>,
}

struct Server {
    process: Process,
    connection: Connection,
    /// The configuration that it was started with.
    config: Config,
    phase: Phase,
    /// Consecutive checks without an answer.
    silences: u32,
    refusals: Refusals,
    /// At its last answer, it was receiving or loading a snapshot.
    is_resynchronizing: bool,
    /// The floating IPs on which it has been found to listen.
    bound: Vec<IpAddr>,
    /// None for a cache, and for a server that was started below level 8.
    protection: Option<Protection>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Starting,
    Replica,
    Primary,
}

impl Server {
    fn new(process: Process, connection: Connection, config: Config, protection: Option<Protection>) -> Self {
        Self {
            process,
            connection,
            config,
            phase: Phase::Starting,
            silences: 0,
            refusals: Refusals::default(),
            is_resynchronizing: false,
            bound: Vec::new(),
            protection,
        }
    }
}

impl Redis {
    pub(super) fn new(settings: RedisSettings, shared: Rc<Shared>) -> Self {
        let RedisSettings { resource, credentials, timeout, check } = settings;
        shared.timeout.set(timeout.duration());
        shared.check.replace(check);
        // The agent's check asks for positions. Whether the server is healthy is decided here.
        shared.observe(|seen| seen.positions = Some(Positions::default()));
        Self {
            resource,
            credentials,
            shared,
            server: None,
            failed_start: None,
            takeover: None,
            has_distrusted_files: false,
            id: new_copy_id(),
            restored: None,
            claim: None,
        }
    }

    fn server(&mut self) -> Result<&mut Server> {
        self.server.as_mut().context("Redis is not running")
    }

    fn guidance(&self) -> Option<Rc<Guidance>> {
        self.shared.inputs.borrow().guidance.clone()
    }

    fn is_in_maintenance(&self) -> bool {
        self.guidance().is_some_and(|guidance| guidance.is_in_maintenance)
    }

    fn is_persistent(&self) -> bool {
        self.guidance().is_some_and(|guidance| guidance.redis.as_ref().is_some_and(|redis| redis.is_persistent))
    }

    fn set_activity(&self, activity: Option<String>) {
        self.shared.observe(|seen| seen.activity = activity);
    }

    fn report_identity(&self) {
        let id = self.restored.map_or(self.id, |note| note.id);
        self.shared.observe(|seen| seen.content = Content::Data { dataset: 0, id: Some(id) });
    }

    fn report_holdings(&self, data: Option<Holdings>) {
        self.shared.details.borrow_mut().redis.get_or_insert_default().data = data;
    }

    fn report_recovered(&self, is_recovered: bool) {
        self.shared.details.borrow_mut().redis.get_or_insert_default().is_recovered = is_recovered;
    }

    fn report_replica(&self, role: Role, following: Option<LogIndex>, activity: Option<String>) {
        self.shared.observe(|seen| {
            seen.role = role;
            seen.following = following;
            seen.activity = activity;
        });
    }

    /// Reports a replica of [`NO_PRIMARY`], whose data is final.
    fn report_detached(&self, reading: &Reading) {
        self.report_holdings(Some(Holdings { has_keys: reading.keys > 0, end: self.stream_end(reading) }));
        self.report_replica(Role::Replica, None, None);
    }

    fn stream_end(&self, reading: &Reading) -> Option<StreamEnd> {
        match self.restored {
            Some(note) => note.end,
            None => Some(reading.stream_end(self.claim?)),
        }
    }

    /// Records that the data is now that of this claim.
    fn enter_claim(&mut self, claim: LogIndex) {
        self.restored = None;
        self.claim = Some(claim);
        self.report_recovered(false);
    }

    /// One pass of a replica that has answered.
    async fn follow(&mut self, reading: &Reading, upstream: Option<&Upstream>) -> Result<Duration> {
        if reading.is_loading {
            // It can be neither promoted nor redirected until the snapshot is loaded.
            self.report_holdings(upstream.is_none().then_some(Holdings { has_keys: true, end: None }));
            self.report_replica(Role::Stopped, None, Some("loading its data".to_owned()));
            return Ok(STEADY);
        }
        if reading.upstream.is_none() {
            log("the replica was promoted outside pkgctl, and may have other data now; making it a replica again");
            self.id = new_copy_id();
            self.restored = None;
            self.claim = None;
            self.report_identity();
        }
        if let Some(upstream) = upstream {
            self.keep_files(reading, upstream).await?;
        }
        let own_port = self.server()?.config.port();
        let primary = upstream.map_or(NO_PRIMARY, |it| SocketAddr::new(it.address, it.port.unwrap_or(own_port)));
        if !reading.is_replica_of(primary) {
            self.report_holdings(None);
            self.server()?.connection.follow(primary, COMMAND_WITHIN).await.context("cannot change the primary")?;
            return Ok(Duration::ZERO);
        }
        match upstream {
            Some(upstream) => self.report_link(reading, upstream),
            None => {
                self.report_detached(reading);
                Ok(STEADY)
            }
        }
    }

    fn report_link(&mut self, reading: &Reading, upstream: &Upstream) -> Result<Duration> {
        let idle_max = self.server()?.config.ping_period_seconds() + PING_LATE_SECONDS;
        let node = &upstream.node;
        let link = reading.upstream.context("Redis is not a replica")?;
        if link.idle_seconds.is_some_and(|idle| idle <= idle_max) {
            self.enter_claim(upstream.claim);
            self.report_replica(Role::Replica, Some(upstream.claim), None);
            return Ok(STEADY);
        }
        let activity =
            if link.is_resynchronizing { format!("copying {node}") } else { format!("connecting to {node}") };
        self.report_replica(Role::Replica, None, Some(activity));
        Ok(SOON)
    }

    /// Repeats `commands` while the server may recover from their failure, but at least once.
    async fn retry_until<T>(
        &mut self,
        deadline: BootTime,
        mut commands: impl AsyncFnMut(&mut Connection) -> Result<T, Failure>,
    ) -> Result<T> {
        loop {
            let server = self.server()?;
            let failure = match commands(&mut server.connection).await {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            let may_recover = match failure {
                Failure::Silent(_) | Failure::Disconnected | Failure::Loading | Failure::Busy => true,
                Failure::NotListening(_) | Failure::CannotSave | Failure::NotLoggedIn | Failure::Rejected(_) => false,
            };
            if !may_recover || server.process.has_exited() || boot_now() >= deadline {
                return Err(failure.into());
            }
            sleep(SOON).await;
        }
    }
}

impl Driver for Redis {
    async fn replicate(&mut self, orders: &Orders) -> Result<Duration> {
        if self.server.as_ref().is_none_or(|server| server.phase == Phase::Starting) {
            self.accept_new_check();
            return self.start(orders).await;
        }
        match self.check().await? {
            Some(reading) => self.follow(&reading, orders.upstream.as_ref()).await,
            None => {
                self.shared.observe(|seen| seen.following = None);
                Ok(STEADY)
            }
        }
    }

    async fn promote(&mut self, orders: &Orders) -> Result<()> {
        self.report_holdings(None);
        let server = self.server()?;
        server.phase = Phase::Primary;
        if let Some(protection) = &mut server.protection {
            protection.promoted();
        }
        let promote = async |server: &mut Connection| server.run(&["REPLICAOF", "NO", "ONE"], COMMAND_WITHIN).await;
        self.retry_until(boot_now() + self.shared.timeout.get(), promote).await.map_err(unhealthy)?;
        // The revision is that of the claim, or a later one that precedes the next claim.
        self.enter_claim(orders.revision);
        Ok(())
    }

    async fn lead(&mut self, _orders: &Orders) -> Result<Duration> {
        let Some(reading) = self.check().await? else { return Ok(STEADY) };
        if reading.upstream.is_some() {
            let why = "the health check failed: Redis was made a replica outside pkgctl, for example by Sentinel";
            return Err(Unhealthy(why.to_owned()).into());
        }
        let guidance = self.guidance();
        let replicas = guidance
            .iter()
            .flat_map(|guidance| &guidance.redis)
            .flat_map(|redis| redis.replicas.iter().chain(&redis.stale_replicas));
        let followers = replicas.filter_map(|(id, address)| {
            let offset = *reading.replicas.get(&address.ip())?;
            Some((*id, Follower { flushed: offset, replayed: offset }))
        });
        let positions = Positions { current: reading.offset, followers: followers.collect(), ..Positions::default() };
        self.shared.observe(|seen| seen.record(positions));
        Ok(STEADY)
    }

    async fn demote(&mut self) -> Result<()> {
        self.hand_over().await.map_err(unhealthy)
    }

    async fn stop(&mut self) -> Result<()> {
        self.stop_server().await
    }

    async fn reload(&mut self) -> Result<()> {
        bail!("Redis cannot reload its configuration file; use `pkgctl restart`")
    }

    async fn crashed(&mut self) -> anyhow::Error {
        self.exit_error().await.into()
    }
}

/// After a failed change of role, the server still has the data, and must get the chance to save it.
fn unhealthy(error: anyhow::Error) -> anyhow::Error {
    Unhealthy(format!("{error:#}")).into()
}
