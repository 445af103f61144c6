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
    let Some(cache) = &Cache::start(REDIS, PAIR, "save \"\"") else { return };
    for node in PAIR {
        cache.command(node, "CONFIG SET appendonly no");
        cache.until_warning(node, "keeps no append-only file");
        on(&cache.bench, node, &format!("! cat /dev/zero >{DATA}/filler"));
    }
    // The warning shows that the reports describe the full disks.
    for node in PAIR {
        cache.command(node, "BGSAVE");
        cache.until_warning(node, "cannot save");
    }
    expect(cache.ctl("halt testpkg1"), 4, "neither it nor a replica can save");
    expect(cache.ctl("halt testpkg1 --force"), 0, "Redis has exited without saving its data");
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
