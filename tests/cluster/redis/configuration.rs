//! A configuration that cannot work is refused with its cause, and passwords stay in the configuration file.

use std::fs;

use nix::sys::signal::Signal;
use pkgctl::lab::floating_address;

use super::fixture::{Cache, PAIR, REDIS, SECRET, VALKEY};
use crate::support::bench::PATIENCE;
use crate::support::commands::expect;
use crate::support::postgresql::{NODES, until_copy};

const TYPO: &str = "masterauht";

fn mistype(cache: &Cache, node: &str) {
    cache.configure(node, &format!("{TYPO} {SECRET}-mistyped"));
}

#[track_caller]
fn assert_refused((code, output): (i32, String), cause: &str) {
    assert!([1, 2, 4].contains(&code) && output.contains(cause), "exit code {code}: {output}");
}

/// `Cache::ctl` examines the output of each command.
fn assert_no_password_is_exposed(cache: &Cache) {
    let lab = &cache.bench.lab;
    let backup = lab.scratch().join("backup");
    expect(cache.ctl(&format!("cluster backup {}", backup.display())), 0, "");
    assert!(!String::from_utf8_lossy(&fs::read(backup).unwrap()).contains(SECRET), "the backup has a password");
    for line in ["status --json", "status testpkg1 --json", "replica status --json", "doctor", "history"] {
        cache.ctl(line);
    }
    for node in NODES {
        for process in lab.processes(node).unwrap() {
            assert!(!process.argv.concat().contains(SECRET), "{process:?}");
        }
        assert!(!lab.console(node).contains(SECRET), "the console of {node} has a password");
        // The disk holds the logs and the replicated state.
        let disk = lab.place(node).disk.display().to_string();
        let found = lab.run_in(node, &["grep", "-rls", "--exclude=redis.conf", SECRET, &disk], PATIENCE).unwrap();
        assert_eq!(found.stdout, "", "these files have a password");
    }
}

fn a_bad_configuration_is_named_without_its_password(server: &'static str) {
    let Some(cache) = &Cache::cluster(server, PAIR, "") else { return };
    assert_refused(cache.init(&format!("{}persistent = true\n", cache.definition()), ""), "appendonly");
    expect(cache.init(&cache.definition(), ""), 0, "is stored");
    expect(cache.ctl("check testpkg1"), 0, "");

    cache.configure("n1", "port 0\ntls-port 6379\ntls-replication yes");
    expect(cache.ctl("check testpkg1"), 1, "TLS");
    cache.configure("n1", &format!("masterauth \"{SECRET}-unbalanced"));
    expect(cache.ctl("check testpkg1"), 1, "quotes");
    cache.configure("n1", &format!("bind 127.0.0.1 {} -{}", cache.bench.lab.address("n1"), floating_address(0)));
    expect(cache.ctl("check testpkg1"), 1, "does not listen");
    cache.configure("n1", "dir /usr");
    expect(cache.ctl("check testpkg1"), 1, "cannot write");
    cache.configure("n1", "bind \"* -::*\"");
    expect(cache.ctl("check testpkg1"), 0, "");
    mistype(cache, "n1");
    expect(cache.ctl("check testpkg1"), 1, TYPO);
    // The start timeout is longer than a command may take in a test.
    assert_refused(cache.ctl("replica seed testpkg1 --from n1"), TYPO);

    cache.configure("n1", "");
    cache.seed("n1");
    mistype(cache, "n2");
    cache.signal("n2", Signal::SIGKILL);
    cache.until_printed("logs testpkg1 --node n2", TYPO);
    assert_no_password_is_exposed(cache);
    cache.assert_nothing_lost();
}

#[lab]
fn a_bad_configuration_of_redis_is_named_without_its_password() {
    a_bad_configuration_is_named_without_its_password(REDIS);
}

#[lab]
fn a_bad_configuration_of_valkey_is_named_without_its_password() {
    a_bad_configuration_is_named_without_its_password(VALKEY);
}

#[lab]
fn a_password_that_was_changed_on_the_running_servers_needs_the_same_change_in_the_files() {
    let Some(cache) = &Cache::start(REDIS, PAIR, "") else { return };
    for node in PAIR {
        cache.command(node, "CONFIG SET requirepass changed");
    }
    expect(cache.ctl("restart testpkg1"), 4, "does not accept the password in its configuration file");

    for node in PAIR {
        cache.configure(node, "requirepass changed");
    }
    cache.operate("restart testpkg1");
    until_copy(&cache.bench, "n1", "replica", "following");
    until_copy(&cache.bench, "n2", "primary", "source");
}
