//! Promotable OCF agents with real Redis, and scripts with synchronous replication.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use pkgctl::lab::{CLIENT, floating_address};

use super::bench::{Bench, PATIENCE};
use super::postgresql::{copy, until_copy};
use super::updates::{cluster, expect, init};

fn ctl(bench: &Bench, line: &str) -> (i32, String) {
    bench.try_ctl("n3", &line.split(' ').collect::<Vec<_>>())
}

#[lab]
fn redis_fails_over_to_its_replica_and_a_restarted_primary_does_not_wipe_it() {
    if !["/usr/lib/ocf/resource.d/heartbeat/redis", "/usr/bin/redis-server"].iter().all(|it| Path::new(it).exists()) {
        test_support::skip!("Redis or its OCF agent is not installed");
        return;
    }
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    let config = bench.lab.scratch().join("redis.conf");
    fs::write(&config, "protected-mode no\nsave \"\"\ndir /run/redis\nrepl-diskless-sync-delay 0\n").unwrap();
    let address = floating_address(0).to_string();
    let body = format!(
        "[[resource]]\nkind = \"ip\"\naddress = \"{address}/24\"\ndevice = \"eth0\"\n[[resource]]\nkind = \"ocf\"\n\
         agent = \"heartbeat:redis\"\nreplication = \"async\"\ncheck = {{ every = \"1s\" }}\n\
         parameters = {{ config = {config:?}, user = \"root\" }}\n"
    );
    let redis = |host: &str, words: &[&str]| {
        let argv = [&["timeout", "2", "redis-cli", "-h", host], words].concat();
        bench.lab.run_in(CLIENT, &argv, PATIENCE).unwrap().stdout.trim().to_owned()
    };
    let has_key = |node: &str| redis(&bench.lab.address(node).to_string(), &["get", "key"]) == "value";
    expect(init(&bench, "testpkg1", &body, &[]), 0, "");
    expect(ctl(&bench, "run testpkg1"), 1, "pkgctl replica seed testpkg1 --from NODE");
    expect(ctl(&bench, "maintenance on testpkg1"), 0, "maintenance");
    expect(ctl(&bench, "replica seed testpkg1 --from n1"), 1, "the copy was chosen, but the package was not started");
    expect(ctl(&bench, "maintenance off testpkg1"), 0, "");
    expect(ctl(&bench, "replica seed testpkg1 --from n1"), 0, "runs on n1");
    assert_eq!(redis(&address, &["set", "key", "value"]), "OK");
    until_copy(&bench, "n2", "replica", "following");
    bench.until("the replica has the key", || has_key("n2"));
    assert!(!ctl(&bench, "status testpkg1").1.contains("in sync"));

    redis(&address, &["shutdown", "nosave"]);
    until_copy(&bench, "n2", "primary", "source");
    until_copy(&bench, "n1", "replica", "following");
    // An asynchronous copy follows before it has received the data.
    bench.until("the restarted copy has the key", || {
        assert!(has_key("n2"), "the restarted primary has wiped its replica");
        has_key("n1")
    });

    expect(ctl(&bench, "run testpkg1"), 0, "runs on n2");
    let (_, frozen) = bench.lab.freeze_ours("n2").unwrap();
    until_copy(&bench, "n1", "primary", "source");
    assert!(has_key("n1") && !has_key("n2"), "the lease has killed the former primary");
    bench.lab.thaw(&frozen).unwrap();
    until_copy(&bench, "n2", "replica", "following");
    expect(ctl(&bench, "move testpkg1"), 0, "to n2");
    assert_eq!(redis(&address, &["set", "key", "other"]), "OK");
}

/// Each node's directory holds its role, its position and its identity.
const SCRIPT: &str = r#"#!/bin/sh
### BEGIN INIT INFO
### END INIT INFO
cd "$(dirname "$0")/$PKG_NODE" || exit 1
case $1 in
start | demote) echo replica >role ;;
stop) rm -f role dead ;;
status) [ ! -e dead ] || exit 2; [ -e role ] || exit 3 ;;
promote) echo primary >role ;;
follow) echo "follows $PKG_PRIMARY_NODE" >role ;;
identity) cat identity ;;
position) cat "../${PKG_COPY:-$PKG_NODE}/position" ;;
wait-for) echo "$PKG_WAIT_FOR" >waits ;;
esac
"#;

#[lab]
fn a_synchronous_script_is_in_sync_only_past_the_barrier() {
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    let (dir, script) = (bench.lab.scratch(), bench.lab.scratch().join("control"));
    fs::write(&script, SCRIPT).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    // Renamed into place, because the script reads it at any time.
    let write = |file: &str, text: &str| {
        fs::write(dir.join("new"), text).and_then(|()| fs::rename(dir.join("new"), dir.join(file))).unwrap()
    };
    let read = |file: &str| fs::read_to_string(dir.join(file)).unwrap_or_default().trim().to_owned();
    for (node, position) in [("n1", "9"), ("n2", "5")] {
        fs::create_dir_all(dir.join(node)).unwrap();
        write(&format!("{node}/identity"), node);
        write(&format!("{node}/position"), position);
    }
    let body = format!(
        "[[resource]]\nkind = \"script\"\nscript = {script:?}\nreplication = \"sync\"\ncheck = {{ every = \"1s\" }}\n"
    );
    expect(init(&bench, "testpkg1", &body, &[]), 0, "");
    expect(ctl(&bench, "replica seed testpkg1 --from n1"), 0, "runs on n1");
    bench.until("commits wait for n2", || read("n1/waits") == "n2");
    assert_eq!((read("n2/role").as_str(), &copy(&bench, "n2")["promotable"]), ("follows n1", &false.into()));
    expect(ctl(&bench, "move testpkg1 --to n2"), 4, "copy");

    write("n2/position", "9");
    until_copy(&bench, "n2", "replica", "in_sync");
    expect(ctl(&bench, "move testpkg1 --to n2"), 0, "to n2");
    until_copy(&bench, "n1", "replica", "in_sync");
    assert_eq!([read("n1/role"), read("n2/role"), read("n2/waits")], ["follows n2", "primary", "n1"]);

    write("n1/dead", "");
    bench.until("LSB status 2 restarts the copy", || !dir.join("n1/dead").exists() && read("n1/role") == "follows n2");
    until_copy(&bench, "n1", "replica", "in_sync");

    write("n1/identity", "replaced");
    bench.until("the replaced copy was dropped", || {
        ctl(&bench, "status testpkg1 --json").1.contains("wiped, replaced or outdated")
    });
}
