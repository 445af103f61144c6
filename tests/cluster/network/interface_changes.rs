//! Routine changes to a package's interface by administrators, network managers and firewalls. Stopping the package
//! removes no other addresses, and its own addresses never stay unguarded.

use std::collections::BTreeSet;

use crate::support::bench::{Bench, PATIENCE};

/// Runs a shell command on the only node, and returns its output if it succeeds.
fn shell(bench: &Bench, line: &str) -> Option<String> {
    let line = format!("PATH=$PATH:/usr/sbin:/sbin; {line}");
    let output = bench.lab.run_in("n1", &["/bin/sh", "-c", &line], PATIENCE).unwrap();
    output.success().then_some(output.stdout)
}

/// One node with a client-facing interface that has this value of the sysctl `promote_secondaries`.
fn with_an_interface(promote_secondaries: bool) -> Option<Bench> {
    let bench = Bench::founded(&["n1"])?;
    let promote = u8::from(promote_secondaries);
    let made = shell(
        &bench,
        &format!(
            "ip link add eth1 type veth peer name wire && ip link set wire up && ip link set eth1 up && \
             for of in all eth1; do echo {promote} >/proc/sys/net/ipv4/conf/$of/promote_secondaries; done"
        ),
    );
    made.is_some().then_some(()).expect("an interface");
    Some(bench)
}

/// Stores and runs a package with addresses on the client-facing interface. Returns the exit code and output.
fn run(bench: &Bench, name: &str, addresses: &[String]) -> (i32, String) {
    let resource = |address: &String| {
        format!("\n[[resource]]\nkind = \"ip\"\naddress = \"{address}\"\ndevice = \"eth1\"\nstart_timeout = \"60s\"\n")
    };
    let text = format!("name = {name:?}\nnodes = [\"n1\"]\n{}", addresses.iter().map(resource).collect::<String>());
    let file = bench.lab.scratch().join(format!("{name}.toml"));
    std::fs::write(&file, text).unwrap();
    bench.ctl("n1", &["init", name, "-f", file.to_str().unwrap()]);
    bench.try_ctl("n1", &["run", name])
}

fn runs(bench: &Bench, name: &str, address: &str) {
    let (code, said) = run(bench, name, &[address.to_owned()]);
    assert_eq!(code, 0, "{said}");
}

#[lab]
fn a_package_that_stops_leaves_the_addresses_of_others_in_its_subnet() {
    let Some(bench) = with_an_interface(false) else { return };
    runs(&bench, "testpkg1", "10.99.0.100/24");
    // A later address in the subnet is a secondary, which the kernel would delete together with the primary.
    shell(&bench, "ip addr add 10.99.0.5/24 dev eth1").expect("an address of the node's own");
    bench.ctl("n1", &["stop", "testpkg1", "--everywhere"]);
    let there = shell(&bench, "ip -o -4 addr show dev eth1").expect("a list");
    assert!(there.contains("10.99.0.5/24") && !there.contains("10.99.0.100"), "{there}");
}

#[lab]
fn the_subnet_route_remains_until_the_last_floating_address_is_removed() {
    let Some(bench) = with_an_interface(true) else { return };
    let route = || shell(&bench, "ip -4 route show 10.99.0.0/24").expect("a list");
    runs(&bench, "first", "10.99.0.100/24");
    runs(&bench, "second", "10.99.0.101/24");
    bench.ctl("n1", &["stop", "first", "--everywhere"]);
    assert!(route().contains("eth1"), "the second one's clients get no answer: {:?}", route());
    bench.ctl("n1", &["stop", "second", "--everywhere"]);
    assert_eq!(route(), "", "this node does not reach them elsewhere");
}

#[lab]
fn an_address_on_lo_prevents_a_start_only_while_the_node_answers_arp_for_it() {
    let Some(bench) = with_an_interface(true) else { return };
    let arp_ignore = |value: u8| {
        let line = format!("for file in /proc/sys/net/ipv4/conf/*/arp_ignore; do echo {value} >$file; done");
        shell(&bench, &line).expect("the sysctl");
    };
    shell(&bench, "ip addr add 10.99.0.100/32 dev lo && ip addr add 10.99.0.101/32 dev lo").expect("a real server");
    arp_ignore(1);
    runs(&bench, "hidden", "10.99.0.100/24");
    arp_ignore(0);
    let (code, said) = run(&bench, "exposed", &["10.99.0.101/24".to_owned()]);
    assert!(code != 0 && said.contains("arp_ignore = 1"), "{code}: {said}");
}

#[lab]
fn an_address_is_not_started_on_a_port_of_a_bridge_and_the_bridge_is_named() {
    let Some(bench) = with_an_interface(true) else { return };
    shell(&bench, "ip link add br7 type bridge && ip link set br7 up && ip link set eth1 master br7")
        .expect("a bridge");
    let (code, said) = run(&bench, "testpkg1", &["10.99.0.100/24".to_owned()]);
    assert!(code != 0 && said.contains("br7"), "{code}: {said}");
}

#[lab]
fn the_guard_of_hundreds_of_addresses_is_back_after_a_firewall_was_flushed() {
    let Some(bench) = with_an_interface(true) else { return };
    let addresses: Vec<String> =
        (0..600).map(|number| format!("10.99.{}.{}", 1 + number / 250, number % 250)).collect();
    std::thread::scope(|scope| {
        for (number, some) in addresses.chunks(60).enumerate() {
            let (bench, some) = (&bench, some.iter().map(|address| format!("{address}/16")).collect::<Vec<_>>());
            scope.spawn(move || {
                let (code, said) = run(bench, &format!("pkg{number}"), &some);
                assert_eq!(code, 0, "{said}");
            });
        }
    });
    let are_guarded = || {
        let rules = shell(&bench, "nft list ruleset").unwrap_or_default();
        let words = rules.split(|c: char| !c.is_ascii_digit() && c != '.').map(str::to_owned);
        let words: BTreeSet<String> = words.collect();
        addresses.iter().all(|address| words.contains(address))
    };
    if shell(&bench, "nft flush ruleset").is_none() {
        return test_support::skip!("there is no nft here; install nftables");
    }
    bench.until("every address has its guard again", are_guarded);
}
