//! A server that ran by itself, or under the OCF agent, comes under the redis kind with its data.

use pkgctl::lab::floating_address;

use super::client::{PASSWORD, Writer};
use super::fixture::{CONFIG, Cache, DATA, PAIR, REDIS, REDIS_8, VALKEY, other};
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

/// Starts a server on n1 as if its file had had these options, and gives it a permanent key and one that has expired unnoticed.
fn start_server_with(cache: &Cache, options: &[&str], client_options: &str) {
    let started = cache.run_server("n1", options);
    assert!(started.success(), "{started:?}");
    let client = format!("redis-cli --no-auth-warning -a '{PASSWORD}' {client_options}");
    on(&cache.bench, "n1", &format!("until {client} set origin n1 | grep -x OK; do sleep 0.1; done"));
    on(&cache.bench, "n1", &format!("{client} debug set-active-expire 0 && {client} set session over px 1"));
}

const WITHOUT_SNAPSHOTS: &str = "save \"\"\nenable-debug-command local";

fn a_server_without_a_port_is_found_by_its_process(server: &'static str) {
    let Some(cache) = &Cache::cluster(server, PAIR, WITHOUT_SNAPSHOTS) else { return };
    start_server_with(cache, &["--port", "0", "--unixsocket", "/run/redis/socket"], "-s /run/redis/socket");
    start_server_with(cache, &["--port", "6380", "--dbfilename", "neighbour.rdb"], "-p 6380");
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    expect(cache.ctl("replica seed testpkg1 --from n2"), 4, "the copy on n1 has data that n2 may lack");
    cache.seed("n1");
    assert_only_the_primary_accepts_writes(cache);
    on(&cache.bench, "n1", "test ! -e /run/redis/socket");
    on(&cache.bench, "n1", &format!("redis-cli --no-auth-warning -a '{PASSWORD}' -p 6380 get origin | grep -x n1"));
}

#[lab]
fn a_redis_without_a_port_is_taken_over_and_its_neighbour_is_not() {
    a_server_without_a_port_is_found_by_its_process(REDIS);
}

#[lab]
fn a_redis_8_without_a_port_is_taken_over_and_its_neighbour_is_not() {
    a_server_without_a_port_is_found_by_its_process(REDIS_8);
}

#[lab]
fn a_valkey_without_a_port_is_taken_over_and_its_neighbour_is_not() {
    a_server_without_a_port_is_found_by_its_process(VALKEY);
}

#[lab]
fn a_server_whose_file_was_edited_since_its_start_keeps_its_data() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, WITHOUT_SNAPSHOTS) else { return };
    let on_port = |port: u16, line: &str| {
        on(&cache.bench, "n1", &format!("redis-cli --no-auth-warning -a '{PASSWORD}' -p {port} {line}"))
    };
    start_server_with(cache, &["--port", "6380"], "-p 6380");
    start_server_with(cache, &["--port", "6381"], "-p 6381");
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    for node in PAIR {
        expect(cache.ctl(&format!("replica seed testpkg1 --from {node}")), 4, "all use this configuration file");
    }
    on_port(6381, "shutdown nosave");

    cache.configure("n1", "requirepass another");
    expect(cache.ctl("replica seed testpkg1 --from n1"), 4, "cannot be identified");

    cache.configure("n1", "dbfilename other.rdb");
    expect(cache.ctl("replica seed testpkg1 --from n1 --no-wait"), 0, "");
    cache.until_printed("replica status testpkg1", "correct `dir` and `dbfilename`");
    on_port(6380, "get origin | grep -x n1");

    cache.configure("n1", "");
    assert_only_the_primary_accepts_writes(cache);
}

#[lab]
fn outdated_append_only_files_do_not_replace_the_data_of_a_takeover() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, &format!("{WITHOUT_SNAPSHOTS}\nappendonly yes")) else { return };
    // Leaves append-only files under the name that the file has now. They have too many keys for a count to reveal them.
    assert!(cache.run_server("n1", &[]).success());
    cache.command("n1", "MSET origin outdated a 1 b 2 c 3 d 4");
    on(&cache.bench, "n1", &format!("redis-cli --no-auth-warning -a '{PASSWORD}' shutdown nosave"));
    cache.bench.until("the server has exited", || cache.process("n1").is_none());
    start_server_with(cache, &["--appenddirname", "former"], "");
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    cache.seed("n1");
    assert_only_the_primary_accepts_writes(cache);
}

#[lab]
fn a_takeover_fails_while_the_new_server_loads_other_files() {
    let Some(cache) = &mut Cache::with_servers([REDIS, REDIS]) else { return };
    // It could add keys between the start of the address and the takeover.
    cache.writer.stop();
    cache.configure("n1", WITHOUT_SNAPSHOTS);
    start_server_with(cache, &[], "");
    // A site's wrapper, whose options override the file. pkgctl starts the server with two arguments.
    let options = "--dbfilename other.rdb --appendonly no";
    let wrapper = format!("#!/bin/sh\n[ $# = 1 ] || set -- $1 {options} -\nexec {REDIS} $@\n");
    on(&cache.bench, "n1", &format!("cd /run/cache && rm server && printf %s '{wrapper}' >server && chmod 755 server"));
    expect(cache.init(&cache.definition(), ""), 0, "is stored");

    let loss = format!("has saved 2 keys in {DATA}/dump.rdb, but its successor has loaded 0");
    expect(cache.ctl("replica seed testpkg1 --from n1"), 1, &loss);
    on(&cache.bench, "n1", &format!("grep -q origin {DATA}/dump.rdb"));
    assert!(cache.client.query::<()>(floating_address(0), "PING").is_err());

    on(&cache.bench, "n1", &format!("ln -sf {REDIS} /run/cache/server"));
    cache.writer = Writer::start(cache.client.clone());
    cache.bench.until("the package runs", || cache.ctl("run testpkg1").0 == 0);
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
