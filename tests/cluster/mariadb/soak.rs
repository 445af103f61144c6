//! Random faults, with no wait for a recovery between them. `PKGCTL_SOAK_FAULTS` and `PKGCTL_SOAK_SEED` adjust the run.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::sys::signal::Signal;
use pkgctl::lab::{Direction, Moment, wait_until};
use test_support::{Random, paced};

use super::fixture::{Database, PAIR};
use crate::support::postgresql::NODES;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    PowerLoss,
    PowerLossOfAll,
    Kill,
    Partition,
    /// The synchronous replica stops applying, and the primary then loses power.
    LagAndPowerLoss,
    Move,
}

const FAULTS: [Fault; 10] = {
    use Fault::*;
    [PowerLoss, PowerLoss, PowerLoss, PowerLossOfAll, Kill, Kill, Partition, LagAndPowerLoss, LagAndPowerLoss, Move]
};

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap())
}

/// Returns after `count` further writes, or at the limit.
fn let_clients_write(database: &Database, count: usize, limit: Duration) {
    let since = Moment::now();
    wait_until(limit, paced(Duration::from_millis(50), || (database.writer.count_since(since) >= count).then_some(())));
}

fn lose_power(database: &Database, nodes: &[&str], limit: Duration) {
    for node in nodes {
        database.bench.lab.power_off(node).unwrap();
    }
    for node in nodes.iter().filter(|node| database.copies.contains(node)) {
        database.drop_unsynced_data(node);
    }
    let_clients_write(database, 20, limit);
    for node in nodes {
        database.bench.lab.power_on(node).unwrap();
    }
}

fn inject(database: &Database, fault: Fault, random: &mut Random) {
    let any = database.copies[random.index(database.copies.len())];
    let primary = database.node_with("primary", "in_sync").unwrap_or(any);
    let victim = if random.below(2) == 0 { primary } else { any };
    // Around the lease time, so that some nodes return before the failover and some after it.
    let limit = Duration::from_millis(random.below(3000));
    match fault {
        Fault::PowerLoss => lose_power(database, &[victim], limit),
        Fault::PowerLossOfAll => lose_power(database, &NODES, Duration::ZERO),
        Fault::Kill => drop(database.process(victim).map(|server| server.send(Signal::SIGKILL))),
        Fault::Partition => {
            database.bench.lab.cut(victim, Direction::Both).unwrap();
            let_clients_write(database, 200, limit * 2);
            database.bench.lab.heal(victim).unwrap();
        }
        Fault::LagAndPowerLoss => {
            let replica = database.node_with("replica", "in_sync").unwrap_or(any);
            let _ = database.try_sql(replica, "STOP SLAVE SQL_THREAD");
            let_clients_write(database, 100, limit);
            lose_power(database, &[primary], limit * 2);
            let _ = database.try_sql(replica, "START SLAVE SQL_THREAD");
        }
        Fault::Move => drop(database.ctl(&format!("move testpkg1 --to {any} --no-wait"))),
    }
}

fn soak(copies: &'static [&'static str]) {
    let Some(database) = &Database::cluster("default", &NODES, copies, "") else { return };
    database.attach_disks();
    database.create();
    let start = Moment::now();
    let faults = number("PKGCTL_SOAK_FAULTS").unwrap_or(200);
    let seed = number("PKGCTL_SOAK_SEED").unwrap_or(start.0);
    let mut random = Random::new(seed);
    let mut counts = BTreeMap::<Fault, u32>::new();
    let mut unprotected = 0;
    for done in 0..faults {
        let fault = FAULTS[random.index(FAULTS.len())];
        let has_standby = database.node_with("replica", "in_sync").is_some();
        eprintln!("seed {seed}, {done} faults, {:.0?}: {fault:?}, standby: {has_standby}", Moment::now().since(start));
        *counts.entry(fault).or_default() += 1;
        unprotected += u32::from(!has_standby);
        inject(database, fault, &mut random);
        // The next fault often comes before any client has been served again.
        let_clients_write(database, 20 + random.index(300), Duration::from_millis(random.below(8000)));
        // Repeated failures exclude a node, which an operator would undo.
        for node in copies {
            database.ctl(&format!("clear testpkg1 --node {node}"));
        }
    }
    database.assert_nothing_lost();
    database.until_replicated();
    for node in copies {
        let rows = database.writer.acknowledged();
        let last = rows.last().unwrap();
        let count = format!("SELECT COUNT(*) FROM app.writes WHERE id <= {last}");
        let primary = database.assert_nothing_lost();
        database
            .bench
            .until("the copies are equal", || database.try_sql(node, &count) == database.try_sql(primary, &count));
    }
    let events = String::from_iter(copies.iter().map(|node| database.log(node)));
    eprintln!(
        "{} copies: none of {} acknowledged commits lost in {counts:?}; {unprotected} faults came without an in-sync replica; {} \
         promotions, {} clones",
        copies.len(),
        database.writer.acknowledged().len(),
        events.matches("pkgctl: promoted the copy").count(),
        events.matches("pkgctl: cloned").count()
    );
}

#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_two_copies_lose_no_acknowledged_commit() {
    soak(PAIR);
}

#[lab]
#[ignore = "soak test; .ci/full runs it"]
fn soak_three_copies_lose_no_acknowledged_commit() {
    soak(&NODES);
}
