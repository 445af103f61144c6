//! A first seed compares the copies, running or not, although the cluster has no record of them.

use pkgctl::lab::floating_address;

use super::client::PASSWORD;
use super::fixture::{Cache, DATA, PAIR, REDIS};
use crate::support::commands::expect;
use crate::support::shell::on;

const REFUSAL: &str = "the copy on n2 has data that n1 may lack";

fn start(cache: &Cache, node: &str) {
    let started = cache.run_server(node, &[]);
    assert!(started.success(), "{started:?}");
    cache.command(node, "PING");
}

fn stop(cache: &Cache, node: &str) {
    on(&cache.bench, node, &format!("redis-cli --no-auth-warning -a {PASSWORD} shutdown save"));
    cache.bench.until("the server has exited", || cache.process(node).is_none());
}

fn until_value(cache: &Cache, node: &str, value: &str) {
    let read = || cache.client.query::<String>(cache.bench.lab.address(node), "GET order").unwrap_or_default();
    cache.bench.until_observed("the key has arrived", read, |found| found == value);
}

#[lab]
fn a_seed_from_an_empty_or_outdated_copy_is_refused_and_one_from_the_newest_is_not() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, &format!("save \"\"\nmasterauth {PASSWORD}")) else { return };
    let seed_from_n1 = || cache.ctl("replica seed testpkg1 --from n1");
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    start(cache, "n2");
    cache.command("n2", "SET order placed");
    expect(seed_from_n1(), 4, REFUSAL);

    start(cache, "n1");
    cache.command("n1", &format!("REPLICAOF {} 6379", cache.bench.lab.address("n2")));
    until_value(cache, "n1", "placed");
    stop(cache, "n1");
    cache.command("n2", "SET order paid");
    expect(seed_from_n1(), 4, REFUSAL);
    stop(cache, "n2");
    expect(seed_from_n1(), 4, REFUSAL);

    cache.seed("n2");
    assert_eq!(cache.client.query::<String>(floating_address(0), "GET order").unwrap(), "paid");
}

#[lab]
fn append_only_files_count_as_data_and_an_operator_can_accept_their_loss() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "save \"\"\nappendonly yes") else { return };
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    start(cache, "n2");
    cache.command("n2", "SET order paid");
    on(&cache.bench, "n2", &format!("redis-cli --no-auth-warning -a {PASSWORD} shutdown nosave"));
    cache.bench.until("the server has exited", || cache.process("n2").is_none());
    expect(cache.ctl("replica seed testpkg1 --from n1"), 4, REFUSAL);

    expect(cache.ctl("replica seed testpkg1 --from n1 --accept-loss"), 0, "runs on n1");
    cache.until_replicated();
    on(&cache.bench, "n2", &format!("grep -rq paid {DATA}/dump.rdb.kept"));
}

#[lab]
fn the_append_only_files_of_another_instance_in_the_directory_are_neither_compared_nor_used() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "") else { return };
    let other = format!("redis-cli --no-auth-warning -a {PASSWORD} -p 6380");
    for node in PAIR {
        let started = cache.run_server(node, &["--port", "6380", "--dbfilename", "other.rdb", "--appendonly", "yes"]);
        assert!(started.success(), "{started:?}");
        on(
            &cache.bench,
            node,
            &format!("until {other} set foreign key | grep -x OK; do sleep 0.1; done; {other} shutdown"),
        );
        cache.bench.until("the server has exited", || cache.process(node).is_none());
    }
    on(&cache.bench, "n1", &format!("cd {DATA} && sha256sum appendonlydir/* >checksums"));
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    cache.seed("n1");
    on(&cache.bench, "n1", &format!("cd {DATA} && sha256sum --check checksums"));
    assert_eq!(cache.client.query::<Option<String>>(floating_address(0), "GET foreign").unwrap(), None);
}
