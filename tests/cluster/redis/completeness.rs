//! An incomplete replica is never promoted, and the files that a failover or a seed overwrites are kept.

use nix::sys::signal::Signal;
use pkgctl::lab::floating_address;

use super::fixture::{Cache, DATA, PAIR, REDIS};
use crate::support::commands::{expect, run};
use crate::support::postgresql::until_copy;
use crate::support::shell::on;

#[track_caller]
fn until_incomplete(cache: &Cache, node: &str) {
    cache.bench.until_observed(
        "the replica is not promotable",
        || cache.copy(node),
        |copy| copy["promotable"] == false,
    );
}

#[track_caller]
fn assert_planned_steps_are_refused(cache: &Cache) {
    expect(cache.ctl("move testpkg1"), 4, "");
    expect(cache.ctl("stop testpkg1"), 4, "only complete copy");
}

#[lab]
fn the_package_waits_for_the_last_primary_while_the_replicas_link_is_broken() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "save \"\"") else { return };
    cache.filter_replication("n2", "drop");
    until_incomplete(cache, "n2");
    assert_planned_steps_are_refused(cache);
    cache.until_written();

    cache.bench.lab.power_off("n1").unwrap();
    cache.restore_replication("n2");
    cache.until_printed("status testpkg1 --check", "--accept-loss");
    expect(cache.ctl("status testpkg1 --check"), 2, "");
    cache.bench.lab.power_on("n1").unwrap();
    assert_eq!(cache.until_replicated(), "n1");
}

#[lab]
fn a_stop_fails_if_the_link_has_just_broken() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    cache.filter_replication("n2", "drop");
    cache.until_written();
    // It is refused if the broken link is already known.
    let (code, output) = cache.ctl("stop testpkg1");
    assert!([1, 4].contains(&code), "exit code {code}: {output}");
    // The copy is still stopping.
    cache.operate("run testpkg1");
    cache.restore_replication("n2");
    assert_eq!(cache.until_replicated(), "n1");
}

#[lab]
fn a_replica_that_has_skipped_a_command_is_complete_only_after_a_resynchronization() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "databases 32") else { return };
    cache.configure("n2", "databases 16");
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    cache.seed("n1");
    let mut client = cache.client.connect(floating_address(0)).unwrap();
    redis::pipe().cmd("SELECT").arg(20).cmd("SET").arg("key").arg("value").exec(&mut client).unwrap();
    cache.until_warning("n2", "skipped a command");
    until_incomplete(cache, "n2");
    assert_planned_steps_are_refused(cache);

    cache.operate("stop testpkg1 --node n2");
    until_copy(&cache.bench, "n2", "stopped", "stale");
    cache.configure("n2", "databases 32");
    cache.until_replicated();
    cache.operate("move testpkg1");
    let mut client = cache.client.connect(floating_address(0)).unwrap();
    let (value,): (String,) = redis::pipe().cmd("SELECT").arg(20).ignore().get("key").query(&mut client).unwrap();
    assert_eq!(value, "value");
}

#[lab]
fn a_replica_whose_resynchronization_has_failed_does_not_replace_a_crashed_primary() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "save \"\"\nrepl-diskless-load on-empty-db") else { return };
    cache.command("n1", &format!("SET filler {}", "0123456789".repeat(10_000)));
    cache.command("n1", "CONFIG SET rdbcompression no");
    // The link breaks in the middle of the snapshot that the restarted replica needs.
    cache.filter_replication("n2", "quota over 20 kbytes drop");
    cache.signal("n2", Signal::SIGKILL);
    cache.bench.until_observed("n2 copies n1", || cache.copy("n2"), |copy| copy["activity"] == "copying n1");
    cache.signal("n1", Signal::SIGKILL);
    cache.assert_nothing_lost();
    cache.restore_replication("n2");
    assert_eq!(cache.until_replicated(), "n1");
}

#[lab]
fn a_seed_serves_a_restored_snapshot_and_the_other_copy_keeps_its_files() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    cache.command("n1", "SET order backed-up");
    cache.command("n1", "SAVE");
    on(&cache.bench, "n1", &format!("cp -p {DATA}/dump.rdb {DATA}/backup"));
    cache.command("n1", "SET order written-later");
    cache.operate("move testpkg1");
    cache.until_replicated();
    assert_eq!(cache.copy("n1").get("kept"), None, "a switchover overwrites nothing");

    cache.halt();
    on(&cache.bench, "n1", &format!("cp -p {DATA}/backup {DATA}/dump.rdb"));
    expect(cache.ctl("replica seed testpkg1 --from n1"), 4, "--accept-loss");
    expect(cache.ctl("replica seed testpkg1 --from n1 --accept-loss"), 0, "runs on n1");
    assert_eq!(cache.client.query::<String>(floating_address(0), "GET order").unwrap(), "backed-up");

    until_copy(&cache.bench, "n2", "replica", "following");
    let kept = cache.copy("n2")["kept"][0].as_str().unwrap().to_owned();
    on(&cache.bench, "n2", &format!("grep -rq written-later {kept}"));
    expect(cache.ctl("replica status testpkg1"), 0, &kept);
}

#[lab]
fn a_lone_primary_loses_nothing_with_the_quorum_and_its_copies_are_shown_meanwhile() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "save \"\"") else { return };
    cache.bench.lab.power_off("n2").unwrap();
    until_incomplete(cache, "n2");
    cache.until_written();
    let server = cache.process("n1").unwrap();

    cache.bench.lab.power_off("n3").unwrap();
    cache.bench.until("the lease has ended the primary", || server.again().is_none());
    let (code, output) = run(&cache.bench, "n1", "replica status testpkg1");
    assert!(code == 0 && output.contains("no quorum") && output.contains("stale"), "{output}");

    cache.bench.lab.power_on("n3").unwrap();
    cache.assert_nothing_lost();
}

#[lab]
fn a_replica_whose_append_only_file_is_damaged_sets_it_aside_and_follows_again() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    cache.operate("stop testpkg1 --node n2");
    until_copy(&cache.bench, "n2", "stopped", "stale");
    cache.bench.until("the replica has exited", || cache.process("n2").is_none());
    on(
        &cache.bench,
        "n2",
        &format!("for file in {DATA}/dump.rdb.appendonlydir/*.incr.aof; do echo damage >>$file; done"),
    );
    assert_eq!(cache.until_replicated(), "n1");
    on(&cache.bench, "n2", &format!("grep -rq damage {DATA}/dump.rdb.appendonlydir.old-*"));
}

#[lab]
fn a_takeover_in_a_pair_reports_the_possible_loss_and_the_old_primary_keeps_its_files() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    let bench = &cache.bench;
    bench.ctl("n1", &["cluster", "remove", "n3"]);
    bench.lab.power_off("n3").unwrap();
    bench.ctl("n1", &["cluster", "two-node", "on"]);
    cache.filter_replication("n2", "drop");
    cache.command("n1", "SET order unreplicated");
    bench.lab.power_off("n1").unwrap();

    let until_printed = |line: &str, text: &str| {
        bench.until_observed(text, || run(bench, "n2", line).1, |output| output.contains(text));
    };
    bench.until("n2 takes over", || run(bench, "n2", "fence confirm n1").0 == 0);
    cache.until_written();
    until_printed("status testpkg1 --json", "may lack writes that n1 had acknowledged");

    cache.restore_replication("n2");
    bench.lab.power_on("n1").unwrap();
    until_printed("replica status testpkg1", "dump.rdb.kept");
    on(bench, "n1", &format!("grep -rq unreplicated {DATA}/dump.rdb.kept"));
}
