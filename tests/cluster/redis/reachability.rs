//! A controller talks only to its own node's server, and a copy that clients could not reach is no target.

use pkgctl::lab::floating_address;

use super::fixture::{Cache, PAIR, REDIS};
use crate::support::commands::expect;
use crate::support::postgresql::until_copy;

fn restart_n2_with(cache: &Cache, lines: &str) {
    cache.operate("stop testpkg1 --node n2");
    until_copy(&cache.bench, "n2", "stopped", "stale");
    cache.configure("n2", lines);
    cache.operate("run testpkg1 --node n2");
}

/// A move to n2 is refused, and a failover to it is reported as an outage until n1 is back.
fn assert_n2_cannot_serve(cache: &Cache, cause: &str) {
    until_copy(&cache.bench, "n2", "replica", "following");
    cache.until_printed("status testpkg1 --json", cause);
    expect(cache.ctl("move testpkg1 --to n2"), 4, cause);

    cache.bench.lab.power_off("n1").unwrap();
    until_copy(&cache.bench, "n2", "primary", "source");
    cache.bench.until("the package has started on n2", || cache.bench.package()["view"]["state"] == "running");
    assert!(cache.client.connect(floating_address(0)).is_err(), "a client is served");
    expect(cache.ctl("status testpkg1 --check"), 2, cause);

    cache.bench.lab.power_on("n1").unwrap();
    until_copy(&cache.bench, "n1", "primary", "source");
    cache.until_written();
}

#[lab]
fn a_copy_with_another_port_is_no_target_and_does_not_count_as_serving() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    restart_n2_with(cache, "port 6380");
    assert_n2_cannot_serve(cache, "port 6380");
}

#[lab]
fn a_copy_that_has_skipped_the_floating_ip_is_no_target_and_does_not_count_as_serving() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    restart_n2_with(cache, &format!("bind 127.0.0.1 {} -{}", cache.bench.lab.address("n2"), floating_address(0)));
    assert_n2_cannot_serve(cache, "does not listen");
}

#[lab]
fn a_file_that_binds_the_primarys_address_does_not_stop_the_primary() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    let primary = cache.process("n1").unwrap();
    cache.operate("stop testpkg1 --node n2");
    until_copy(&cache.bench, "n2", "stopped", "stale");
    cache.configure("n2", &format!("bind {} 127.0.0.1", cache.bench.lab.address("n1")));
    cache.operate("run testpkg1 --node n2 --no-wait");
    cache.until_printed("logs testpkg1 --node n2", "Cannot assign requested address");
    cache.assert_nothing_lost();
    assert!(primary.again().is_some(), "the primary was stopped");
}
