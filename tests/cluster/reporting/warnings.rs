//! Warnings in `status` while packages run normally: a missing standby, and an address conflict.

use pkgctl::lab::floating_address;
use serde_json::Value;

use crate::support::bench::{Bench, PATIENCE, definition};

fn warnings(bench: &Bench, node: &str) -> String {
    let status: Value = serde_json::from_str(&bench.ctl(node, &["status", "--json"])).unwrap();
    status["cluster"]["warnings"].to_string()
}

fn shell(bench: &Bench, node: &str, line: &str) {
    let line = format!("PATH=$PATH:/usr/sbin:/sbin; {line}");
    let output = bench.lab.run_in(node, &["/bin/sh", "-c", &line], PATIENCE).unwrap();
    assert!(output.success(), "{line}: {}", output.stderr);
}

#[lab]
fn status_warns_while_a_package_has_no_standby() {
    let Some(bench) = Bench::new(&["n1", "n2", "n3"]) else { return };
    assert!(!warnings(&bench, "n3").contains("no standby"), "{}", warnings(&bench, "n3"));
    bench.ctl("n1", &["stop", "testpkg1", "--node", "n2"]);
    let told = warnings(&bench, "n3");
    assert!(told.contains("'testpkg1' has no standby") && told.contains("pkgctl run testpkg1 --node"), "{told}");

    // A node that is added to the package's list is enabled automatically.
    let store = |owners: &[&str]| {
        let file = bench.lab.scratch().join("testpkg1.toml");
        std::fs::write(&file, definition(&bench.lab, owners)).unwrap();
        bench.ctl("n1", &["init", "testpkg1", "--update", "-f", file.to_str().unwrap()])
    };
    store(&["n1", "n2"]);
    assert!(warnings(&bench, "n3").contains("no standby"));
    assert!(store(&["n1", "n2", "n3"]).contains("n3 is now enabled for the package"));
    assert!(!warnings(&bench, "n3").contains("no standby"), "{}", warnings(&bench, "n3"));
}

#[lab]
fn an_address_conflict_is_reported_until_it_is_resolved() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    bench.join("n2");
    bench.run_package(&["n1", "n2"]);
    // n3 announces the address, as a leftover cluster manager would.
    let address = format!("{}/24", floating_address(0));
    let claim =
        "sysctl -qw net.ipv4.conf.all.arp_notify=1 && ip link set eth0 address $(cat /sys/class/net/eth0/address)";
    shell(&bench, "n3", &format!("ip addr add {address} dev eth0 && {claim}"));
    bench.until("n2 tells of it", || warnings(&bench, "n2").contains("address conflict"));
    assert!(bench.ctl("n2", &["status", "testpkg1"]).contains("address conflict"), "it is in the package's events");
    let (code, said) = bench.try_ctl("n2", &["status", "testpkg1", "--check"]);
    assert!(code == 2 && said.contains("address conflict"), "{said}");
    let (code, said) = bench.try_ctl("n2", &["doctor"]);
    assert!(code == 1 && said.contains("a failover cannot start the address"), "{said}");
    bench.ctl("n2", &["move", "testpkg1"]);
    bench.until("the new owner finds it too", || warnings(&bench, "n2").contains("is up on n2 and on the machine"));
    shell(&bench, "n3", &format!("ip addr del {address} dev eth0"));
    bench.until("it is over", || !warnings(&bench, "n2").contains("address conflict"));
}

#[lab]
fn a_move_to_a_node_that_cannot_start_it_stops_nothing() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    for node in ["n2", "n3"].iter() {
        bench.join(node);
    }
    bench.run_package(&["n1", "n2", "n3"]);
    let token = bench.token();
    let address = format!("{}/24", floating_address(0));
    shell(&bench, "n2", &format!("ip addr add {address} dev eth0"));
    let (code, said) = bench.try_ctl("n1", &["move", "testpkg1", "--to", "n2"]);
    assert!(code != 0 && said.contains("n2 cannot start the package") && said.contains("is already on eth0"), "{said}");
    assert_eq!((bench.owner().as_str(), bench.token()), ("n1", token));
    let (_, said) = bench.try_ctl("n1", &["check", "testpkg1"]);
    assert!(said.contains("n1: meets the requirements") && said.contains("n2: fails 1"), "{said}");
    // Without `--to`, the move chooses a node that is ready.
    bench.ctl("n1", &["move", "testpkg1"]);
    assert_eq!(bench.owner(), "n3");
}
