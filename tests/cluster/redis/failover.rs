//! Which copy is promoted after a crash or a power loss.

use nix::sys::signal::Signal;

use super::fixture::{Cache, DATA, PAIR, REDIS};
use crate::support::commands::expect;
use crate::support::postgresql::{NODES, until_copy};
use crate::support::shell::on;

/// A replica has a snapshot even with `save ""`, from its last full synchronization.
fn delete_snapshot(cache: &Cache, node: &str) {
    on(&cache.bench, node, &format!("rm -f {DATA}/dump.rdb"));
}

#[lab]
fn a_primary_that_comes_back_empty_is_not_promoted_over_its_replica() {
    let Some(cache) = &Cache::start_volatile(REDIS, PAIR, "save \"\"") else { return };

    // Both crash, and only the replica has a snapshot.
    let saved = cache.until_received("n2");
    cache.command("n2", "SAVE");
    delete_snapshot(cache, "n1");
    cache.signal("n2", Signal::SIGSTOP);
    cache.signal("n1", Signal::SIGKILL);
    cache.signal("n2", Signal::SIGKILL);
    cache.assert_kept_up_to(saved);
    assert_eq!(cache.until_replicated(), "n2");

    let replicated = cache.until_received("n1");
    delete_snapshot(cache, "n2");
    cache.signal("n2", Signal::SIGKILL);
    cache.assert_kept_up_to(replicated);
    assert_eq!(cache.until_replicated(), "n1");

    // Directly after a move, the former primary may not follow the new one yet.
    let before_move = cache.writer.latest();
    delete_snapshot(cache, "n2");
    cache.operate("move testpkg1");
    cache.signal("n2", Signal::SIGKILL);
    cache.assert_kept_up_to(before_move);
    assert_eq!(cache.until_replicated(), "n1");
}

#[lab]
fn a_failover_promotes_the_replica_with_the_most_data() {
    let Some(cache) = &Cache::start_volatile(REDIS, &NODES, "") else { return };
    cache.filter_replication("n2", "drop");
    cache.until_written();
    let on_n3 = cache.until_received("n3");
    // With both links broken, only the offsets speak for n3, which is listed last.
    cache.filter_replication("n3", "drop");
    for node in ["n2", "n3"] {
        until_copy(&cache.bench, node, "replica", "stale");
    }
    cache.bench.lab.power_off("n1").unwrap();
    for node in ["n2", "n3"] {
        cache.restore_replication(node);
    }
    cache.assert_kept_up_to(on_n3);
    cache.bench.lab.power_on("n1").unwrap();
    assert_eq!(cache.until_replicated(), "n3");
}

#[lab]
fn a_power_loss_of_all_nodes_loses_nothing_with_the_distributions_settings() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "appendonly no") else { return };
    for node in NODES {
        cache.bench.lab.power_off(node).unwrap();
    }
    for node in NODES {
        cache.bench.lab.power_on(node).unwrap();
    }
    cache.bench.wait_for_all_nodes();
    assert_eq!(cache.until_replicated(), "n1");
}

#[lab]
fn a_persistent_primary_resumes_after_a_crash_without_its_replica() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "save \"\"\nappendonly yes") else { return };
    expect(cache.init(&format!("{}persistent = true\n", cache.definition()), ""), 0, "is stored");
    cache.seed("n1");
    cache.bench.lab.power_off("n2").unwrap();
    until_copy(&cache.bench, "n2", "stopped", "stale");
    cache.until_written();
    // Redis appends a write to the file before it acknowledges it.
    cache.signal("n1", Signal::SIGKILL);
    cache.assert_nothing_lost();
    cache
        .bench
        .until("the history names the signal", || cache.bench.ctl("n1", &["history", "--json"]).contains("SIGKILL"));
    cache.bench.lab.power_on("n2").unwrap();
    assert_eq!(cache.until_replicated(), "n1");
}
