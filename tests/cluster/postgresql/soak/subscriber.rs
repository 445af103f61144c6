//! A logical subscriber on the client. From PostgreSQL 17 on, it may lose its slot only after a warning or a restore.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use pkgctl::lab::{Database, Moment};
use serde_json::Value;

use super::site::{Site, poll, until};
use crate::support::bench::PATIENCE;
use crate::support::machine::LOST;

pub const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 5433);
/// The name of the publication, the subscription and the slot.
const NAME: &str = "soak";
/// How long the next fault waits for the slot to reach the replica. PostgreSQL can pause its synchronisation for 30 s.
const GRACE: Duration = Duration::from_secs(3);

pub struct Subscriber<'a> {
    site: &'a Site,
    has_failover_slot: bool,
    /// The nodes whose status names the slot as lost in a failover.
    warned: BTreeSet<String>,
    may_be_lost: bool,
    /// The timeline on which it last caught up.
    timeline: Option<String>,
    survivals: usize,
    recreations: usize,
}

impl<'a> Subscriber<'a> {
    pub fn start(site: &'a Site) -> Self {
        site.shell("initdb --no-sync -A trust subscriber").unwrap();
        site.start_plain("subscriber", ADDRESS, &["wal_retrieve_retry_interval=500ms", "max_wal_size=64MB"]);
        site.query_at(ADDRESS, "CREATE TABLE writes (id bigint PRIMARY KEY)").unwrap();
        site.execute(&format!("DROP PUBLICATION IF EXISTS {NAME}; CREATE PUBLICATION {NAME} FOR TABLE writes"));
        let mut subscriber = Self {
            site,
            has_failover_slot: site.execute("SELECT current_setting('server_version_num')::int >= 170000") == "t",
            warned: BTreeSet::new(),
            may_be_lost: true,
            timeline: None,
            survivals: 0,
            recreations: 0,
        };
        until("the subscription is created", || subscriber.subscribe());
        subscriber.catch_up();
        subscriber.until_protected();
        subscriber
    }

    /// Replaces any earlier subscription, and copies the table anew.
    fn subscribe(&self) -> Result<String, String> {
        let failover = if self.has_failover_slot { "WITH (failover)" } else { "" };
        let primary = self.site.connection(Database::address());
        let script = format!(
            "SELECT 'ALTER SUBSCRIPTION {NAME} DISABLE', 'ALTER SUBSCRIPTION {NAME} SET (slot_name = NONE)',
                'DROP SUBSCRIPTION {NAME}' FROM pg_subscription \\gexec
            TRUNCATE writes;
            CREATE SUBSCRIPTION {NAME} CONNECTION '{primary}' PUBLICATION {NAME} {failover}"
        );
        self.site.query(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'logical'",
        )?;
        self.site.query_at(ADDRESS, &script)
    }

    pub fn allow_loss(&mut self) {
        self.may_be_lost = true;
    }

    /// Records pkgctl's warnings. A warning permits the loss of the slot only if that copy is then promoted.
    pub fn observe(&mut self, copies: &[Value]) {
        for copy in copies {
            let node = copy["node"].as_str().unwrap();
            if copy["role"] == "primary" {
                self.may_be_lost |= self.warned.remove(node);
            } else if copy["lost_slots"].as_array().is_some_and(|slots| slots.contains(&NAME.into())) {
                self.warned.insert(node.to_owned());
            } else if copy["promotable"] == true && copies.iter().any(|other| other["role"] == "primary") {
                self.warned.remove(node);
            }
        }
    }

    fn is_protected(&mut self) -> bool {
        if !self.has_failover_slot {
            return true;
        }
        // A slot advances at these records, which the server otherwise writes only every 15 s.
        _ = self.site.query("SELECT pg_log_standby_snapshot()");
        self.observe(&self.site.copies());
        self.warned.is_empty()
    }

    /// Waits until pkgctl reports that the slot would survive a failover.
    pub fn until_protected(&mut self) {
        assert!(poll(PATIENCE, || self.is_protected()), "the slot never reaches {:?}", self.warned);
    }

    fn recreate_if_lost(&mut self) -> Result<(), String> {
        let usable = format!("slot_name = '{NAME}' AND NOT temporary AND wal_status <> 'lost'");
        let slots =
            format!("SELECT pg_current_wal_lsn() \\gset\nSELECT count(*) FROM pg_replication_slots WHERE {usable}");
        if self.site.query(&slots)? == "1"
            && self.site.query_at(ADDRESS, "SELECT subname FROM pg_subscription")? == NAME
        {
            return Ok(());
        }
        self.observe(&self.site.copies());
        assert!(self.may_be_lost || !self.has_failover_slot, "{LOST}: the failover slot is gone without a warning");
        self.subscribe()?;
        eprintln!("  the subscriber is re-created");
        self.recreations += 1;
        self.timeline = None;
        Ok(())
    }

    /// Waits until the subscriber has exactly the primary's rows up to now.
    pub fn catch_up(&mut self) {
        let (site, digest) =
            (self.site, format!("SELECT count(*), sum(id) FROM writes WHERE id < {}", Moment::now().0));
        let once_copied = format!("{digest} AND EXISTS (SELECT FROM pg_subscription_rel WHERE srsubstate = 'r')");
        until("the subscriber has the primary's rows", || {
            self.recreate_if_lost()?;
            let (expected, found) = (site.query(&digest)?, site.query_at(ADDRESS, &once_copied)?);
            (found == expected).ok_or_else(|| format!("count and sum are {found}, not {expected}"))
        });
        let timeline = site.execute("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)");
        self.survivals += usize::from(self.timeline.as_ref().is_some_and(|earlier| *earlier != timeline));
        (self.timeline, self.may_be_lost) = (Some(timeline), false);
        poll(GRACE, || self.is_protected());
    }
}

impl fmt::Display for Subscriber<'_> {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        write!(out, "{} subscriber re-creations, {} promotions survived by its slot", self.recreations, self.survivals)
    }
}
