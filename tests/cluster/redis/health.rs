//! Which troubles of a running server only warn, and which move the package.

use std::net::TcpStream;

use nix::sys::signal::Signal;

use super::fixture::{Cache, DATA, FAILED_CHECK, PAIR, REDIS, VALKEY};
use crate::support::commands::expect;
use crate::support::postgresql::until_copy;
use crate::support::shell::on;

const MAX_CLIENTS: usize = 40;
const SAVE_FAILS: &str = "Redis cannot save its data";

/// The package's token and its servers' processes, which a failover or a restart would change.
fn incarnation(cache: &Cache) -> (u64, Vec<Option<i32>>) {
    let pids = PAIR.iter().map(|node| cache.process(node).map(|server| server.pid));
    (cache.bench.token(), pids.collect())
}

#[track_caller]
fn until_check_exits_with(cache: &Cache, code: i32) {
    let check = || {
        let (code, output) = cache.ctl("status testpkg1 --check");
        format!("{code}: {output}")
    };
    let expected = format!("{code}: ");
    cache.bench.until_observed(&format!("`status --check` exits with {code}"), check, |it| it.starts_with(&expected));
}

/// What `systemctl restart` does: the second server fails, and systemd removes the unit's runtime directory.
fn restart_the_unit(cache: &Cache) {
    for node in PAIR {
        assert!(!cache.run_server(node, &["--daemonize", "no"]).success(), "a second server has run on {node}");
        on(&cache.bench, node, "rm -r /run/redis");
    }
}

/// INFO lists the first word of the error from then on, so every later step reads bytes that are not UTF-8.
fn return_a_binary_error(cache: &Cache) {
    let mut connection = cache.client.connect(cache.bench.lab.address("n1")).unwrap();
    let script = r"return redis.error_reply('job\254 is locked')";
    assert!(redis::cmd("EVAL").arg(script).arg(0).exec(&mut connection).is_err());
    let mut connection = cache.client.connect(cache.bench.lab.address("n1")).unwrap();
    let errors: Vec<u8> = redis::cmd("INFO").arg("errorstats").query(&mut connection).unwrap();
    assert!(errors.contains(&254), "{}", String::from_utf8_lossy(&errors));
}

fn exhaust_the_connections(cache: &Cache) {
    let servers: Vec<_> = PAIR.iter().map(|node| (cache.bench.lab.address(node), 6379)).collect();
    let open_all = || servers.repeat(MAX_CLIENTS + 10).into_iter().map(TcpStream::connect).collect();
    let connections: std::io::Result<Vec<TcpStream>> = cache.client.in_network(open_all);
    let _connections = connections.unwrap();
    for node in PAIR {
        cache.until_warning(node, "maxclients");
    }
    until_check_exits_with(cache, 1);
    cache.holds_for(FAILED_CHECK, "n1 is the primary", || cache.copy("n1")["role"] == "primary");
}

fn run_an_endless_script(cache: &Cache) {
    let mut connection = cache.client.connect(cache.bench.lab.address("n1")).unwrap();
    connection.send_packed_command(&redis::cmd("EVAL").arg("while true do end").arg(0).get_packed_command()).unwrap();
    cache.until_warning("n1", "busy with a script");
    until_check_exits_with(cache, 2);
    cache.holds_for(FAILED_CHECK, "n1 is the primary", || cache.copy("n1")["role"] == "primary");
    expect(cache.ctl("move testpkg1"), 4, "");
    cache.command("n1", "SCRIPT KILL");
}

fn fill_the_disk(cache: &Cache, node: &str) {
    on(&cache.bench, node, &format!("! cat /dev/zero >{DATA}/filler"));
    cache.command(node, "BGSAVE");
    cache.until_warning(node, SAVE_FAILS);
}

fn free_the_disk(cache: &Cache, node: &str) {
    on(&cache.bench, node, &format!("rm {DATA}/filler"));
    cache.command(node, "BGSAVE");
}

fn a_failed_save_moves_only_to_a_replica_that_can_save(cache: &Cache) {
    let token = cache.bench.token();
    fill_the_disk(cache, "n2");
    fill_the_disk(cache, "n1");
    cache.until_printed("status testpkg1", "MISCONF");
    until_check_exits_with(cache, 2);
    cache.holds_for(FAILED_CHECK, "the package stays", || cache.copy("n1")["role"] == "primary");
    assert_eq!(cache.bench.token(), token);

    free_the_disk(cache, "n2");
    until_copy(&cache.bench, "n2", "primary", "source");
    cache.assert_nothing_lost();
    free_the_disk(cache, "n1");
    until_check_exits_with(cache, 0);
    assert_eq!(cache.until_replicated(), "n2");
}

fn a_hang_fails_over_and_names_the_check(cache: &Cache) {
    let replicated = cache.until_received("n1");
    cache.signal("n2", Signal::SIGSTOP);
    until_copy(&cache.bench, "n1", "primary", "source");
    cache.assert_kept_up_to(replicated);
    cache.until_printed("status testpkg1 --json", "the health check failed");
    assert_eq!(cache.until_replicated(), "n1");
}

fn only_a_failed_save_or_a_hang_moves(server: &'static str) {
    let lines = format!("maxclients {MAX_CLIENTS}\nbusy-reply-threshold 100");
    let Some(cache) = &Cache::start(server, PAIR, &lines) else { return };
    let before = incarnation(cache);
    return_a_binary_error(cache);
    restart_the_unit(cache);
    exhaust_the_connections(cache);
    until_check_exits_with(cache, 0);
    run_an_endless_script(cache);
    assert_eq!(cache.until_replicated(), "n1");
    assert_eq!(incarnation(cache), before);

    a_failed_save_moves_only_to_a_replica_that_can_save(cache);
    a_hang_fails_over_and_names_the_check(cache);
}

#[lab]
fn only_a_failed_save_or_a_hang_moves_redis() {
    only_a_failed_save_or_a_hang_moves(REDIS);
}

#[lab]
fn only_a_failed_save_or_a_hang_moves_valkey() {
    only_a_failed_save_or_a_hang_moves(VALKEY);
}

#[lab]
fn a_primary_that_refuses_every_write_does_not_serve_and_stays() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    let before = incarnation(cache);
    until_check_exits_with(cache, 0);
    let doctor = cache.ctl("doctor").1;
    assert!(!doctor.contains("asynchronous"), "{doctor}");

    let full = "maxmemory is exhausted";
    for (settings, cause, undo) in [
        ("maxmemory-policy volatile-lru maxmemory 100000", full, "maxmemory 0"),
        ("maxmemory-policy noeviction maxmemory 100000", full, "maxmemory 0"),
        ("min-replicas-to-write 2", "min-replicas-to-write", "min-replicas-to-write 0"),
    ] {
        cache.command("n1", &format!("CONFIG SET {settings}"));
        until_check_exits_with(cache, 2);
        expect(cache.ctl("status testpkg1 --check"), 2, cause);
        cache.until_printed("status testpkg1 --json", "\"unreached\":true");
        if undo.starts_with("min-replicas") {
            cache.until_printed("status testpkg1", "clients are not served");
        }
        cache.command("n1", &format!("CONFIG SET {undo}"));
        until_check_exits_with(cache, 0);
    }
    assert_eq!(incarnation(cache), before);
}

#[lab]
fn a_cache_that_evicts_keys_serves() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "maxmemory 4mb\nmaxmemory-policy allkeys-lru") else { return };
    until_check_exits_with(cache, 0);
    let value = "x".repeat(50_000);
    let written = std::cell::Cell::new(0);
    let is_ok = || cache.ctl("status testpkg1 --check").0 == 0;
    cache.holds_for(FAILED_CHECK, "a busy cache is healthy", || {
        for _ in 0..20 {
            cache.command("n1", &format!("SET filler{} {value}", written.replace(written.get() + 1)));
        }
        is_ok()
    });
    assert!(written.get() > 100, "the cache has filled up");
    cache.holds_for(FAILED_CHECK, "a full cache is healthy", is_ok);
}

#[lab]
fn the_first_unanswered_check_of_redis_is_a_warning() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "") else { return };
    expect(cache.init(&cache.definition().replace("failures = 2", "failures = 100"), ""), 0, "is stored");
    cache.seed("n1");
    cache.signal("n1", Signal::SIGSTOP);
    cache.until_printed("status testpkg1 --check", "of 100 times in a row: Redis did not answer");
    cache.signal("n1", Signal::SIGCONT);
    until_check_exits_with(cache, 0);
}
