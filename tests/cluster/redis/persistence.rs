//! What a halt leaves on disk, and what the next start loads.

use nix::sys::signal::Signal;

use super::fixture::{Cache, DATA, PAIR, REDIS};
use crate::support::commands::expect;
use crate::support::shell::on;

#[lab]
fn a_leftover_append_only_file_of_redis_6_does_not_replace_the_data() {
    let Some(cache) = &Cache::start_volatile(REDIS, PAIR, "") else { return };
    cache.halt();
    for node in PAIR {
        let old_write = r"*3\r\n$3\r\nSET\r\n$3\r\nold\r\n$1\r\n1\r\n";
        on(
            &cache.bench,
            node,
            &format!("cd {DATA} && printf '{old_write}' >appendonly.aof && chown redis appendonly.aof"),
        );
        cache.configure(node, "appendonly yes");
    }
    cache.operate("run testpkg1");
    let primary = cache.until_replicated();
    on(&cache.bench, primary, &format!("grep -q old {DATA}/appendonly.aof.old-*"));
}

#[lab]
fn a_forced_halt_on_full_disks_keeps_the_writes_in_the_append_only_files() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    let written = cache.until_received("n2");
    for node in PAIR {
        on(&cache.bench, node, &format!("! cat /dev/zero >{DATA}/filler"));
    }
    expect(cache.ctl("halt testpkg1 --force"), 0, "Redis has exited without saving its data");
    for node in PAIR {
        cache.bench.until("the server has exited", || cache.process(node).is_none());
        on(&cache.bench, node, &format!("rm {DATA}/filler"));
    }
    cache.operate("run testpkg1");
    cache.assert_kept_up_to(written);
    cache.until_replicated();
}

#[lab]
fn a_halt_keeps_writes_that_the_append_only_file_lacks_and_reports_a_failed_save() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "save \"\"\nappendonly yes") else { return };
    for node in PAIR {
        cache.command(node, "CONFIG SET appendonly no");
    }
    cache.until_written();
    cache.halt();
    cache.operate("run testpkg1");
    let primary = cache.until_replicated();

    cache.command(primary, "CONFIG SET appendonly no");
    // Redis cannot rename its snapshot onto a directory. A full disk would get space back if Redis removed a file.
    on(&cache.bench, primary, &format!("rm -f {DATA}/dump.rdb && mkdir {DATA}/dump.rdb"));
    expect(cache.ctl("halt testpkg1"), 0, "Redis has exited without saving its data");
}

#[lab]
fn only_a_forced_halt_ends_servers_that_have_neither_an_append_only_file_nor_space() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "save \"\"") else { return };
    let base = cache.bench.lab.scratch().join("base.toml");
    std::fs::write(
        &base,
        "name = 'base'\nnodes = ['n3']\n[[resource]]\nkind = 'program'\ncommand = ['/bin/sleep', '1d']\n",
    )
    .unwrap();
    cache.operate(&format!("init base -f {}", base.display()));
    cache.operate("run base");
    expect(cache.init_with("after = ['base']", &cache.definition(), ""), 0, "is stored");
    cache.seed("n1");
    // The snapshot must not fit into the space of a deleted note.
    cache.command("n1", "SETRANGE large 200000 x");
    cache.until_received("n2");
    for node in PAIR {
        cache.command(node, "CONFIG SET rdbcompression no");
        cache.command(node, "CONFIG SET appendonly no");
        on(&cache.bench, node, &format!("! cat /dev/zero >{DATA}/filler"));
    }
    cache.until_written();
    // No save has failed yet, so only an attempt can tell.
    expect(cache.ctl("halt testpkg1"), 4, "neither it nor a replica can save");

    // A stop for a dependency only demotes the primary.
    let servers: Vec<_> = PAIR.iter().map(|node| cache.process(node).unwrap()).collect();
    cache.operate("halt base");
    cache.bench.until("the primary is demoted", || cache.copy("n1")["role"] == "replica");
    expect(cache.ctl("halt testpkg1"), 4, "neither it nor a replica can save");
    assert!(servers.iter().all(|server| server.again().is_some()), "a server has stopped");

    expect(cache.ctl("halt testpkg1 --force"), 0, "");
}

#[lab]
fn a_single_server_that_cannot_save_is_neither_stopped_nor_restarted() {
    let Some(cache) = &Cache::start(REDIS, &["n1"], "save \"\"") else { return };
    cache.command("n1", "CONFIG SET appendonly no");
    // There is free space, but Redis cannot rename its snapshot onto a directory.
    on(&cache.bench, "n1", &format!("rm -f {DATA}/dump.rdb && mkdir {DATA}/dump.rdb"));
    cache.until_written();
    for line in ["halt testpkg1", "stop testpkg1", "stop testpkg1 --node n1", "restart testpkg1"] {
        expect(cache.ctl(line), 4, "neither it nor a replica can save");
    }
    on(&cache.bench, "n1", &format!("rmdir {DATA}/dump.rdb"));
    cache.halt();
    cache.operate("run testpkg1");
    cache.assert_nothing_lost();
}

#[lab]
fn a_hole_in_the_append_only_file_costs_no_write() {
    let Some(cache) = &Cache::start(REDIS, &["n1"], "save \"\"") else { return };
    cache.halt();
    let insert_hole = "{ head -c 8 /dev/zero; cat $file; } >copy && cat copy >$file";
    on(&cache.bench, "n1", &format!("cd {DATA} && for file in *appendonlydir/*.incr.aof; do {insert_hole}; done"));
    expect(cache.ctl("run testpkg1"), 0, "runs on n1");
    cache.assert_nothing_lost();
    cache.until_printed("logs testpkg1 --node n1", "removed the holes");
}

#[lab]
fn a_server_that_has_started_without_space_turns_its_append_only_file_on_later() {
    let Some(cache) = &Cache::cluster(REDIS, PAIR, "save \"\"") else { return };
    on(&cache.bench, "n1", &format!("! cat /dev/zero >{DATA}/filler && truncate -s -512K {DATA}/filler"));
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    cache.seed("n1");
    cache.until_warning("n1", "keeps no append-only file");

    on(&cache.bench, "n1", &format!("rm {DATA}/filler"));
    let is_recorded = format!("until grep -q 'is_current.:true' {DATA}/dump.rdb.pkgctl-run; do sleep 0.1; done");
    on(&cache.bench, "n1", &is_recorded);
    cache.bench.lab.power_off("n2").unwrap();
    cache.until_written();
    cache.signal("n1", Signal::SIGKILL);
    cache.assert_nothing_lost();
}
