//! Replicated scripts and OCF agents whose health check fails.

use std::process::Command;

use pkgctl::lab::Direction;

use super::promotable::{Volatile, ctl, redis_cli, redis_cluster};
use crate::support::bench::Bench;
use crate::support::commands::expect;
use crate::support::packages::init;
use crate::support::postgresql::{copy, until_copy};

/// Its daemon holds the lock `alive` and survives `stop`. The link `promoted` names the lock of the last primary. The file `ill` fails
/// the check until the next start, and `hold-stop` blocks a stop.
const SCRIPT: &str = r#"#!/bin/sh
cd "$(dirname "$0")/$PKG_NODE" || exit 1
echo "$1" >>calls
case $1 in
start)
  rm -f ill alive; touch running
  exec 9>alive; flock 9; setsid sleep 1000 >/dev/null 2>&1 & ;;
stop)
  if [ -e ill ] && ! flock -sn alive true; then touch saved; fi
  while [ -e hold-stop ] && [ -e ill ] && ! flock -sn alive true; do sleep 0.1; done
  rm -f running ;;
status)
  [ -e running ] || exit 3
  if [ -e ill ]; then echo "too many clients for redis://app:hunter2@db" >&2; exit 1; fi ;;
promote)
  flock -sn ../promoted true || touch ../overlap
  ln -f alive ../promoted ;;
identity) echo "$PKG_NODE" ;;
position) echo 1 ;;
esac
"#;

const REASON: &str = "the health check failed: control status ended with exit code 1: ";

fn start(mode: &str, following: &str) -> Option<Volatile> {
    let keys = format!("replication = '{mode}'\ncheck = {{ every = '1s', failures = 1 }}\nstop_timeout = '1h'");
    let service = Volatile::seed(&["n1", "n2"], SCRIPT, &keys)?;
    until_copy(&service.bench, "n2", "replica", following);
    Some(service)
}

/// Waits until a command on n1 shows `text` as the reason, and returns that output.
fn until_named(bench: &Bench, command: &str, text: &str) -> String {
    // `history` wraps its lines.
    let output = || bench.try_ctl("n1", &[command, "testpkg1"]).1.split_whitespace().collect::<Vec<_>>().join(" ");
    bench.until_observed(&format!("{command} names the check"), output, |output| output.contains(text))
}

fn assert_check_is_named(bench: &Bench, commands: &[&str]) {
    for command in commands {
        let output = until_named(bench, command, REASON);
        assert!(output.contains("too many clients"), "{output}");
        assert!(!output.contains("hunter2") && !output.contains("terminated"), "{output}");
    }
}

#[lab]
fn an_unhealthy_asynchronous_copy_is_stopped_before_it_is_killed() {
    let Some(service) = start("async", "following") else { return };
    let bench = &service.bench;

    service.create("n2/hold-stop");
    service.create("n2/ill");
    bench.until("the replica shows the reason while it stops", || {
        let copy = copy(bench, "n2");
        service.has("n2/saved") && copy["role"] == "stopped" && copy["problem"].to_string().contains(REASON)
    });
    service.remove("n2/hold-stop");
    until_copy(bench, "n2", "replica", "following");

    expect(ctl(bench, "maintenance on testpkg1"), 0, "maintenance");
    bench.until("n1 knows of the maintenance", || bench.try_ctl("n1", &["status"]).1.contains("maintenance"));
    service.await_checks("n1", 2);
    service.create("n1/hold-stop");
    service.create("n1/ill");
    assert_check_is_named(bench, &["status"]);
    service.await_checks("n1", 2);
    assert!(!service.has("n1/saved"), "the service was stopped during maintenance");

    // The stop hangs, and `stop_timeout` is longer than the test's patience.
    ctl(bench, "maintenance off testpkg1");
    until_copy(bench, "n2", "primary", "source");
    assert!(service.has("n1/saved"));
    assert!(!service.has("overlap"), "n2 was promoted while the former primary was running");
}

#[lab]
fn a_primary_that_outlives_its_stop_is_killed_and_the_check_is_named() {
    let Some(service) = start("async", "following") else { return };
    let bench = &service.bench;
    service.create("n1/ill");
    until_copy(bench, "n2", "primary", "source");
    assert!(service.has("n1/saved") && !service.has("overlap"));
    // `status` drops the reason once n1 is eligible again.
    assert_check_is_named(bench, &["history", "logs"]);

    until_copy(bench, "n1", "replica", "following");
    expect(ctl(bench, "run testpkg1"), 0, "runs on n2");
    let (_, output) = ctl(bench, "move testpkg1 --to n1");
    assert_eq!(output.matches("cannot verify the position").count(), 1, "{output}");
}

#[lab]
fn the_expiry_of_the_lease_kills_a_primary_that_is_still_stopping() {
    let Some(service) = start("async", "following") else { return };
    let bench = &service.bench;
    let lock = bench.lab.scratch().join("promoted");
    let is_alive = || !Command::new("flock").arg("-sn").arg(&lock).arg("true").status().unwrap().success();

    // Without a replica that could take over, the primary has its whole `stop_timeout`.
    service.create("n2/hold-stop");
    service.create("n2/ill");
    bench.until("the replica is stopping", || service.has("n2/saved") && copy(bench, "n2")["role"] == "stopped");
    service.await_checks("n1", 2);
    service.create("n1/hold-stop");
    service.create("n1/ill");
    bench.until("the primary is stopping", || service.has("n1/saved"));
    assert!(is_alive());

    bench.lab.cut("n1", Direction::Both).unwrap();
    bench.until("the former primary is killed", || !is_alive());
    assert!(!service.has("overlap"));
}

#[lab]
fn an_unhealthy_synchronous_copy_is_killed_and_the_check_is_named() {
    let Some(service) = start("sync", "in_sync") else { return };
    service.create("n1/ill");
    until_copy(&service.bench, "n2", "primary", "in_sync");
    assert!(!service.has("n1/saved") && !service.has("overlap"));
    assert_check_is_named(&service.bench, &["status", "history", "logs"]);
}

#[lab]
fn redis_keeps_its_keys_when_clients_exhaust_maxclients() {
    let Some((bench, body)) = redis_cluster("save 3600 1", "every = '1s', failures = 2") else { return };
    let redis = |node: &str, words: &[&str]| redis_cli(&bench, &bench.lab.address(node).to_string(), words);
    expect(init(&bench, "testpkg1", &body, &[]), 0, "");
    expect(ctl(&bench, "replica seed testpkg1 --from n1"), 0, "runs on n1");
    until_copy(&bench, "n2", "replica", "following");
    // The first synchronization writes a snapshot, which must not have the key.
    bench.until("the replica is synchronized", || redis("n2", &["info", "replication"]).contains("link_status:up"));
    assert_eq!(redis("n1", &["set", "key", "value"]), "OK");
    bench.until("the replica has the key", || redis("n2", &["get", "key"]) == "value");

    // The replication link is the one client of each copy. A restart restores the limit.
    for node in ["n1", "n2"] {
        assert_eq!(redis(node, &["config", "set", "maxclients", "1"]), "OK");
    }
    let output = until_named(&bench, "logs", "the health check failed: redis monitor ended with exit code 1");
    assert!(!output.contains("terminated with"), "{output}");
    // If n2 has failed first, n1 keeps the package and is promoted again.
    bench.until("n1 has restarted", || {
        redis("n1", &["config", "get", "maxclients"]).lines().nth(1).is_some_and(|it| it != "1")
    });
    bench.until("a primary has the key", || {
        let has_key = |node| copy(&bench, node)["role"] == "primary" && redis(node, &["get", "key"]) == "value";
        has_key("n1") || has_key("n2")
    });
}

#[lab]
fn the_first_failed_check_of_a_script_is_a_warning() {
    let keys = "replication = 'async'\ncheck = { every = '2s', failures = 100 }";
    let Some(service) = Volatile::seed(&["n1", "n2"], SCRIPT, keys) else { return };
    let bench = &service.bench;
    until_copy(bench, "n2", "replica", "following");
    let status = || bench.try_ctl("n1", &["status"]).1;
    assert!(!status().contains("health check"), "{}", status());
    for node in ["n1", "n2"] {
        service.create(&format!("{node}/ill"));
        let text = format!("on {node} has failed ");
        let said = bench.until_observed("the check is a warning", status, |said| said.contains(&text));
        assert!(said.contains("too many clients") && !said.contains("hunter2"), "{said}");
        service.remove(&format!("{node}/ill"));
        bench.until_observed("the warning has ended", status, |said| !said.contains("health check"));
    }
}
