//! The judge of I8: random faults that overlap, after which every write that was acknowledged 15 s before the next fault is served.
//! pkgctl may instead wait for an operator, if one copy has all of those writes.
//!
//! `PKGCTL_SOAK_FAULTS` and `PKGCTL_SOAK_SEED` adjust the run. With `PKGCTL_SOAK_KEYS='cache = true'`, it fails.

use std::collections::BTreeSet;
use std::time::Duration;

use nix::sys::signal::Signal;
use pkgctl::lab::{Moment, wait_until};
use test_support::{Random, paced};

use super::fixture::{Cache, DATA, PAIR, REDIS, REDIS_8, UNSYNCED_SINCE, VALKEY};
use super::soak::number;
use crate::support::bench::PATIENCE;
use crate::support::postgresql::NODES;

const MAY_BE_LOST: Duration = Duration::from_secs(15);
/// A package that stays `awaiting` this long on a repaired cluster needs an operator.
const OPERATOR_AFTER: Duration = Duration::from_secs(40);
/// After this time, a shutdown cuts the power.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);
const FAULTS_PER_REPAIR: u64 = 5;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Command(&'static str),
    Crash(&'static str),
    Reboot(&'static str),
    PowerOff(&'static str),
    PowerCycleAll,
    BreakLink(&'static str),
    /// The server restarts, and its link breaks while it receives the snapshot.
    FailResynchronization(&'static str),
    FillDisk(&'static str),
}

fn choose(random: &mut Random) -> Fault {
    let copy = PAIR[random.index(PAIR.len())];
    match random.below(16) {
        0 => Fault::Command("move testpkg1 --no-wait"),
        1 => Fault::Command("stop testpkg1 --no-wait"),
        2 => Fault::Command("halt testpkg1 --no-wait"),
        3..6 => Fault::Crash(copy),
        6..8 => Fault::Reboot(copy),
        8..10 => Fault::PowerOff(NODES[random.index(NODES.len())]),
        10 => Fault::PowerCycleAll,
        11..14 => Fault::BreakLink(copy),
        14 => Fault::FailResynchronization(copy),
        _ => Fault::FillDisk(copy),
    }
}

struct Judge<'c> {
    cache: &'c Cache,
    off: BTreeSet<&'static str>,
    /// The latest acknowledged key at moments since the last fault.
    samples: Vec<(Moment, u64)>,
    /// The writes that must not be lost.
    protected: BTreeSet<u64>,
    is_disk_full: bool,
    seeds: u32,
}

impl Judge<'_> {
    /// A fault can find its target missing, so the outcome is ignored.
    fn on(&self, node: &str, script: &str) {
        if !self.off.contains(node) {
            self.cache.bench.lab.run_in(node, &["sh", "-c", script], PATIENCE).unwrap();
        }
    }

    fn crash(&self, node: &str) {
        if !self.off.contains(node)
            && let Some(server) = self.cache.process(node)
        {
            server.send(Signal::SIGKILL).unwrap();
        }
    }

    fn filter_replication(&self, node: &str, statement: &str) {
        let chain =
            format!("chain input {{ type filter hook input priority 0; iif != lo tcp sport 6379 {statement}; }}");
        self.on(node, &format!("nft 'table inet test {{ {chain}; }}'"));
    }

    fn power_off(&mut self, node: &'static str) {
        self.on(node, &format!("touch -d '1 second ago' {UNSYNCED_SINCE}"));
        if self.off.insert(node) {
            self.cache.bench.lab.power_off(node).unwrap();
        }
    }

    fn power_on(&mut self, node: &str) {
        if self.off.remove(node) {
            self.cache.bench.lab.power_on(node).unwrap();
        }
    }

    /// The keeper stops every resource gracefully when it is terminated.
    fn reboot(&mut self, node: &'static str) {
        if !self.off.contains(node) {
            let processes = self.cache.bench.lab.processes(node).unwrap();
            if let Some(keeper) = processes.iter().find(|process| process.argv.iter().any(|word| word == "keeper")) {
                keeper.send(Signal::SIGTERM).unwrap();
                wait_until(SHUTDOWN_WITHIN, paced(POLL, || keeper.again().is_none().then_some(())));
            }
            self.power_off(node);
        }
        self.power_on(node);
    }

    fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Command(line) => {
                if let Some(node) = NODES.iter().find(|node| !self.off.contains(*node)) {
                    self.cache.bench.try_ctl(node, &line.split(' ').collect::<Vec<_>>());
                }
            }
            Fault::Crash(node) => self.crash(node),
            Fault::Reboot(node) => self.reboot(node),
            Fault::PowerOff(node) => self.power_off(node),
            Fault::PowerCycleAll => {
                for node in NODES {
                    self.power_off(node);
                }
                for node in NODES {
                    self.power_on(node);
                }
            }
            Fault::BreakLink(node) => self.filter_replication(node, "drop"),
            Fault::FailResynchronization(node) => {
                self.filter_replication(node, "quota over 2000 bytes drop");
                self.crash(node);
            }
            Fault::FillDisk(node) => {
                self.on(node, &format!("cat /dev/zero >>{DATA}/filler"));
                self.is_disk_full = true;
            }
        }
    }

    /// Lets the client write for a while, and protects the writes that are then old enough.
    fn pause(&mut self, period: Duration) {
        let began = Moment::now();
        self.samples.clear();
        while Moment::now().since(began) < period {
            self.samples.push((Moment::now(), self.cache.writer.latest()));
            test_support::pause(POLL);
        }
        // Redis acknowledges the write that it first fails to append, and only then refuses others. That write is in no file.
        let latest = self.cache.writer.latest();
        let is_in_a_file = |key: u64| !self.is_disk_full || key < latest;
        let old_enough =
            self.samples.iter().rfind(|(at, key)| Moment::now().since(*at) >= MAY_BE_LOST && is_in_a_file(*key));
        if let Some(((_, first), (_, last))) = self.samples.first().zip(old_enough) {
            self.protected.extend(self.cache.writer.acknowledged().range(first..=last).skip(1));
        }
    }

    fn repair(&mut self) {
        for node in NODES {
            self.power_on(node);
        }
        self.cache.bench.wait_for_all_nodes();
        for node in PAIR {
            // Redis retries a failed snapshot only if it has `save` rules that are due.
            self.on(node, &format!("nft delete table inet test; rm -f {DATA}/filler"));
            let _ = self.cache.client.query::<()>(self.cache.bench.lab.address(node), "BGSAVE SCHEDULE");
        }
        self.is_disk_full = false;
        // The session of a node that has just rebooted can still be its earlier one.
        self.cache.bench.until("the package is told to run", || self.cache.ctl("run testpkg1 --no-wait").0 == 0);
        if self.needs_operator() {
            self.seed_the_copy_with_the_data();
        }
    }

    fn needs_operator(&self) -> bool {
        let written = self.cache.writer.count();
        let began = Moment::now();
        let is_served = || self.cache.writer.count() > written + 5;
        let is_awaiting =
            || Moment::now().since(began) > OPERATOR_AFTER && self.cache.bench.package()["view"]["state"] == "awaiting";
        self.cache.bench.until("the package serves, or waits for an operator", || is_served() || is_awaiting());
        !is_served()
    }

    fn seed_the_copy_with_the_data(&mut self) {
        let status = self.cache.ctl("status testpkg1").1;
        eprintln!("{status}");
        assert!(status.contains("--accept-loss"), "the package waits without naming the remedy");
        let has_data = |node: &&&str| self.cache.keys_on(node).is_ok_and(|keys| keys.is_superset(&self.protected));
        let node = PAIR.iter().find(has_data).expect("the package waits, and no copy has the data");
        self.cache.operate(&format!("replica seed testpkg1 --from {node} --accept-loss"));
        self.seeds += 1;
    }
}

fn no_old_write_is_lost(servers: [&'static str; 2]) {
    let Some(cache) = &Cache::with_servers(servers) else { return };
    let keys = std::env::var("PKGCTL_SOAK_KEYS").unwrap_or_default();
    assert_eq!(cache.init(&format!("{}{keys}\n", cache.definition()), "").0, 0);
    cache.seed("n1");
    let faults = number("PKGCTL_SOAK_FAULTS").unwrap_or(50);
    let seed = number("PKGCTL_SOAK_SEED").unwrap_or(Moment::now().0);
    let mut random = Random::new(seed);
    let mut judge = Judge {
        cache,
        off: BTreeSet::new(),
        samples: Vec::new(),
        protected: BTreeSet::new(),
        is_disk_full: false,
        seeds: 0,
    };
    let mut lost = 0;
    judge.pause(MAY_BE_LOST + Duration::from_secs(2));
    for done in 1..=faults {
        let fault = choose(&mut random);
        eprintln!("{servers:?}, seed {seed}, fault {done}: {fault:?}");
        judge.inject(fault);
        let pause_ms = if random.below(5) < 2 { 17_000 + random.below(3_000) } else { random.below(3_000) };
        judge.pause(Duration::from_millis(pause_ms));
        if done % FAULTS_PER_REPAIR == 0 || done == faults {
            judge.repair();
            lost += cache.assert_kept(&judge.protected);
        }
    }
    let protected = judge.protected.len();
    assert!(protected > 0, "no write was old enough");
    eprintln!(
        "{servers:?}: {faults} faults, {protected} old writes kept, {lost} recent ones lost, {} seeds",
        judge.seeds
    );
}

#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_redis_7_loses_no_old_write() {
    no_old_write_is_lost([REDIS, REDIS]);
}

#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_redis_8_loses_no_old_write() {
    no_old_write_is_lost([REDIS_8, REDIS_8]);
}

#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_valkey_loses_no_old_write() {
    no_old_write_is_lost([VALKEY, VALKEY]);
}

/// Redis 7 cannot read the snapshot of Redis 8, so each of its full resynchronizations fails after it has discarded its data.
#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_mixed_versions_lose_no_old_write() {
    no_old_write_is_lost([REDIS, REDIS_8]);
}
