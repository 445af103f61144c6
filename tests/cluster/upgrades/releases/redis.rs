//! The rolling upgrade of a replicated Redis, which becomes durable at its next start. A client writes throughout.

use nix::sys::signal::Signal;

use super::{NODES, agent_from_disk, cluster_of, previous_program, until_newest_level, upgrade_in_place};
use crate::redis::fixture::{Cache, DATA, PAIR, REDIS, other, spec};
use crate::support::commands::expect;
use crate::support::shell::on;

const UNPROTECTED: &str = "was started before pkgctl 0.8.0";

/// `testpkg1` runs under the previous release, and has its data only in memory.
fn created_by_previous_release() -> Option<Cache> {
    let bench = cluster_of(&previous_program()?, &NODES, spec(REDIS, agent_from_disk)?)?;
    let cache = Cache::on(bench, REDIS, PAIR, "save \"\"");
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    cache.seed("n1");
    Some(cache)
}

#[lab]
fn a_redis_of_the_previous_release_keeps_running_and_is_durable_after_its_restart() {
    let Some(cache) = &created_by_previous_release() else { return };
    let bench = &cache.bench;
    let servers: Vec<_> = PAIR.iter().map(|node| cache.process(node).unwrap()).collect();
    for node in ["n3", "n1"] {
        upgrade_in_place(bench, node);
    }
    cache.operate("move testpkg1");
    assert_eq!(cache.until_replicated(), "n2");
    upgrade_in_place(bench, "n2");
    until_newest_level(bench, "n3");
    cache.operate("move testpkg1");
    assert_eq!(cache.until_replicated(), "n1");
    assert!(servers.iter().all(|server| server.again().is_some()), "the upgrade has restarted a server");
    on(bench, "n1", &format!("test ! -e {DATA}/dump.rdb.appendonlydir"));
    cache.until_printed("doctor", UNPROTECTED);

    cache.operate("restart testpkg1");
    let primary = cache.until_replicated();
    bench.until("doctor no longer asks for a restart", || !cache.ctl("doctor").1.contains(UNPROTECTED));
    let is_recorded = format!("until grep -q 'is_current.:true' {DATA}/dump.rdb.pkgctl-run; do sleep 0.1; done");
    on(bench, primary, &is_recorded);
    bench.lab.power_off(other(primary)).unwrap();
    cache.until_written();
    cache.signal(primary, Signal::SIGKILL);
    cache.assert_nothing_lost();
}
