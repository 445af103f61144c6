//! `pkgctl demo --postgresql`: a replicated database under write load, and what each fault costs its clients.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use serde_json::Value;

use super::cluster::{DemoCluster, PACKAGE, agent};
use super::fault::{Fault, FaultOutcome};
use crate::engine::Profile;
use crate::lab::moment::pause;
use crate::lab::verdict::Verdict;
use crate::lab::{Database, Direction, Moment, Stalls, Writer, wait_until};

/// The faults injected without `--fault`.
pub(super) const FAULTS: [Fault; 5] = [Fault::PowerOff, Fault::ProgramKill, Fault::Freeze, Fault::LinkCut, Fault::Move];
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(100);

/// A cluster whose package is a database with copies on n1 and n2.
pub struct DatabaseCluster {
    /// Commits rows through the floating address.
    pub writer: Writer,
    pub cluster: DemoCluster,
    pub database: Database,
}

impl DatabaseCluster {
    /// Forms the cluster, creates the database and waits for its replica.
    ///
    /// # Errors
    /// PostgreSQL is not installed, or a step has failed.
    pub fn build(binary: PathBuf, profile: Profile, progress: &dyn Fn(&str)) -> Result<Self> {
        let database = Database::find().context(
            "PostgreSQL 15 or later is not installed. Install it with `apt install postgresql` or `dnf install \
             postgresql-server`, or set PKGCTL_POSTGRESQL_BIN to the directory of the `postgres` program",
        )?;
        let wrapper = database.clone();
        let cluster =
            DemoCluster::form(move |place| wrapper.on_node(place, agent(place)), binary, &NODES, profile, progress)?;
        let definition = database.definition(PACKAGE, &NODES[..2], "");
        let level = || {
            serde_json::from_slice::<Value>(cluster.verb("n1", &["status", "--json"]).ok()?.as_bytes()).ok()?["cluster"]
                ["level"]
                .as_u64()
        };
        until("the cluster supports replication", || level() >= Some(3))?;
        cluster.define(&definition)?;
        progress(&format!("creating a database with {} on n1, and cloning it to n2", database.program("postgres")));
        cluster.verb("n3", &["run", PACKAGE])?;
        until("both copies are in sync", || is_in_sync(&cluster))?;
        for node in &NODES[..2] {
            Database::trust_client(&cluster.lab, &Database::directory(cluster.lab.place(node)))?;
        }
        cluster.verb("n3", &["reload", PACKAGE])?;
        until("PostgreSQL accepts the client", || database.sql(&cluster.lab, Database::address(), "SELECT").is_ok())?;
        let writer = database.start_writer(&cluster.lab, &[Database::address()]).map_err(|why| anyhow!(why))?;
        Ok(Self { writer, cluster, database })
    }

    /// Waits until both copies are in sync and writes are acknowledged; returns the number of lost writes.
    ///
    /// # Errors
    /// The database does not recover.
    pub fn recover(&self) -> Result<usize> {
        self.cluster.whole()?;
        until("both copies are in sync", || is_in_sync(&self.cluster))?;
        self.until_written(Moment::now())?;
        self.database.lost_writes(&self.cluster.lab, Database::address(), &self.writer).map_err(|why| anyhow!(why))
    }

    /// Waits until writes that were sent after `since` are acknowledged.
    ///
    /// # Errors
    /// The wait timed out.
    pub fn until_written(&self, since: Moment) -> Result<()> {
        until("writes are acknowledged", || self.writer.has_written(since, 20))
    }

    /// Injects a fault on the primary's node and undoes it. Returns its cost and the number of lost writes.
    ///
    /// # Errors
    /// The fault does not apply to a database, or the database does not recover.
    pub fn run(&self, fault: Fault, progress: &dyn Fn(&str)) -> Result<(FaultOutcome, usize)> {
        let cluster = &self.cluster;
        let lab = &self.cluster.lab;
        let (owner, token, _) = cluster.owner()?;
        // These bypass the floating address, so they would see two primaries.
        let direct = |node: &str| {
            Writer::start(
                lab,
                self.database.user(),
                &[SocketAddr::new(lab.address(node).into(), Database::address().port())],
            )
        };
        let old = direct(&owner)?;
        let new = direct(if owner == "n1" { "n2" } else { "n1" })?;
        self.until_written(Moment::now())?;
        progress(&format!("{}: the primary is on {owner}", fault.word()));
        let stalls = Stalls::watch();
        let at = Moment::now();
        let mut frozen = Vec::new();
        match fault {
            Fault::PowerOff => drop(lab.power_off(&owner)?),
            Fault::ProgramKill => drop(cluster.kill(&owner, &Database::server_on_node())?),
            Fault::Freeze => frozen = lab.freeze_ours(&owner)?.1,
            Fault::LinkCut => drop(lab.cut(&owner, Direction::Both)?),
            Fault::Move => drop(cluster.verb("n3", &["move", PACKAGE])?),
            _ => bail!("with --postgresql, choose one of {}", FAULTS.map(Fault::word).join(", ")),
        }
        until("the replica is promoted", || new.has_written(at, 1))?;
        self.until_written(Moment::now())?;
        let outage = self.writer.outage(at);
        let failed = self.writer.failures(at);
        let stall = stalls.take().unwrap_or_default();
        progress(&format!("writes have resumed; {owner} rejoins as a replica"));
        match fault {
            Fault::PowerOff => drop(lab.power_on(&owner)?),
            Fault::LinkCut => drop(lab.heal(&owner)?),
            _ => drop(lab.thaw(&frozen)?),
        }
        let mut lost = self.recover()?;
        for writer in [&old, &new] {
            lost += self.database.lost_writes(lab, Database::address(), writer).map_err(|why| anyhow!(why))?;
        }
        let first = new.acknowledged().first().map(|it| it.at);
        let last = old.acknowledged().last().map(|it| it.at);
        let verdict = Verdict {
            outage,
            first_other: first.map(|first| first.since(at)),
            double_activity: last.zip(first).map_or_default(|(last, first)| last.since(first)),
            answered: self.writer.acknowledged().iter().filter(|write| write.at > at).count(),
            late: 0,
            failed,
            stall,
            healed: true,
        };
        let (next, next_token, reason) = cluster.owner()?;
        let story = format!("{owner} (token {token}) → {next} (token {next_token}): {reason}; {lost} writes lost");
        let good = lost == 0 && verdict.double_activity.is_zero() && next != owner;
        Ok((FaultOutcome { fault, at, verdict, good, story }, lost))
    }
}

fn is_in_sync(cluster: &DemoCluster) -> bool {
    let said = cluster.verb("n3", &["replica", "status", PACKAGE, "--json"]).unwrap_or_default();
    let status: Value = serde_json::from_str(&said).unwrap_or_default();
    let is_healthy = |copy: &Value| copy["status"] == "in_sync" && copy["role"] != "stopped";
    status["replicas"].as_array().is_some_and(|copies| copies.iter().all(is_healthy))
}

/// Conditions run the CLI or read a growing file, so they are polled slowly.
fn until(what: &str, condition: impl Fn() -> bool) -> Result<()> {
    let met = wait_until(STEP_TIMEOUT, || {
        if condition() {
            return Some(());
        }
        pause(POLL_EVERY);
        None
    });
    met.with_context(|| format!("timed out waiting until {what}"))
}
