//! A server that ran by itself, or under the OCF agent, comes under the redis kind with its data.

use pkgctl::lab::floating_address;

use super::client::PASSWORD;
use super::fixture::{CONFIG, Cache, DATA, PAIR, REDIS, other};
use crate::support::commands::expect;
use crate::support::shell::on;

/// The result of a manual failover to n1: each file names the other node as its primary, and only memory has the data.
fn start_servers_by_hand(cache: &Cache) {
    for node in PAIR {
        let primary = cache.bench.lab.address(other(node));
        cache.configure(node, &format!("save \"\"\nreplica-read-only no\nreplicaof {primary} 6379"));
        let started = cache.run_server(node, &[]);
        assert!(started.success(), "{started:?}");
    }
    cache.command("n1", "REPLICAOF NO ONE");
    cache.command("n1", "SET origin n1");
    cache.command("n2", "SET origin n2");
}

#[track_caller]
fn assert_only_the_primary_accepts_writes(cache: &Cache) -> &'static str {
    let primary = cache.until_replicated();
    let refusal = cache.client.query::<()>(cache.bench.lab.address(other(primary)), "SET origin replica").unwrap_err();
    assert_eq!(refusal.code(), Some("READONLY"), "{refusal}");
    assert_eq!(cache.client.query::<String>(floating_address(0), "GET origin").unwrap(), "n1");
    primary
}

#[lab]
fn a_running_server_without_snapshots_is_taken_over_and_no_planned_step_loses_a_write() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "") else { return };
    start_servers_by_hand(cache);
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    expect(cache.ctl("replica seed testpkg1 --from n1 --accept-loss"), 0, "runs on n1");
    assert_eq!(cache.until_replicated(), "n1");
    on(&cache.bench, "n1", &format!("test -s {DATA}/dump.rdb.before-pkgctl"));
    assert_only_the_primary_accepts_writes(cache);

    cache.operate("node drain n1");
    cache.operate("node undrain n1");
    assert_eq!(assert_only_the_primary_accepts_writes(cache), "n2");

    let before: Vec<_> = PAIR.iter().map(|node| cache.process(node).unwrap()).collect();
    cache.operate("restart testpkg1");
    assert!(before.iter().all(|server| server.again().is_none()), "a server was not restarted");
    assert_only_the_primary_accepts_writes(cache);

    cache.halt();
    cache.operate("run testpkg1");
    assert_only_the_primary_accepts_writes(cache);
}

#[lab]
fn a_server_whose_file_was_edited_since_its_start_keeps_its_data() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "save \"\"") else { return };
    let started = cache.run_server("n1", &["--port", "6380"]);
    assert!(started.success(), "{started:?}");
    let client = format!("redis-cli --no-auth-warning -a '{PASSWORD}' -p 6380");
    on(&cache.bench, "n1", &format!("until {client} set origin n1 | grep -x OK; do sleep 0.1; done"));
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    for node in PAIR {
        expect(cache.ctl(&format!("replica seed testpkg1 --from {node}")), 4, "does not listen on port 6379");
    }

    on(&cache.bench, "n1", &format!("{client} config set port 6379"));
    cache.configure("n1", "dbfilename other.rdb");
    expect(cache.ctl("replica seed testpkg1 --from n1 --no-wait"), 0, "");
    cache.until_printed("replica status testpkg1", "correct `dir` and `dbfilename`");
    assert_eq!(cache.client.query::<String>(cache.bench.lab.address("n1"), "GET origin").unwrap(), "n1");

    cache.configure("n1", "");
    assert_only_the_primary_accepts_writes(cache);
}

#[lab]
fn a_package_with_the_ocf_agent_is_converted_without_losing_a_write() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, &format!("masterauth {PASSWORD}")) else { return };
    let agent = format!(
        "kind = 'ocf'\nagent = 'heartbeat:redis'\nreplication = 'async'\ncheck = {{ every = '5s' }}\n\
         parameters = {{ config = '{CONFIG}' }}\n"
    );
    expect(cache.init(&agent, ""), 0, "is stored");
    // Not the first listed node, which a start would prefer.
    cache.seed("n2");

    cache.halt();
    expect(cache.init(&cache.definition(), "--update"), 0, "");
    cache.seed("n2");
    cache.operate("move testpkg1");
    assert_eq!(cache.until_replicated(), "n1");
}
