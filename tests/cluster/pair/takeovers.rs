//! Two-node mode: the loss of the standby, reboots, and takeovers with and without fence devices.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

use nix::sys::signal::Signal;
use pkgctl::lab::{CLIENT, Direction, Moment, floating_address};

use crate::support::bench::{Bench, PATIENCE};
use crate::support::commands::{expect, run, until_status};
use crate::support::notifications::{logging_quorum, quorum_events};
use crate::support::pair::{FENCE_AGENT, into_pair, until_both_vote};
use crate::support::shell::drops;

/// n1 and n2 in two-node mode, with the package on n1. Further nodes have not joined.
fn pair(nodes: &[&str]) -> Option<Bench> {
    Bench::founded_with(nodes, "vm", logging_quorum).map(into_pair)
}

#[lab]
fn the_loss_of_the_standby_stops_nothing_and_a_witness_ends_the_mode() {
    let Some(bench) = pair(&["n1", "n2", "n3"]) else { return };
    let before = (bench.token(), bench.program_pid());
    expect(run(&bench, "n1", "plan --lose n1"), 0, "after `pkgctl fence confirm n1`");
    bench.lab.power_off("n2").unwrap();
    bench.until("a notification is sent", || quorum_events(&bench, "n1") == ["quorum_lost"]);
    expect(run(&bench, "n1", "status"), 0, "voters down: n2. This node keeps its lease");
    bench.answered_by(&bench.watch(), Moment::now(), "n1");

    expect(run(&bench, "n1", "fence confirm n2"), 0, "continues alone");
    expect(run(&bench, "n1", "status"), 0, "n2 is absent");
    expect(run(&bench, "n1", "cluster two-node off"), 4, "a node is absent");
    bench.lab.power_on("n2").unwrap();
    until_both_vote(&bench);

    bench.ctl("n3", &["cluster", "join", &bench.join_token(), "--witness"]);
    bench.until("the mode ends", || run(&bench, "n1", "cluster two-node status").1.contains("mode is off"));
    bench.until("the same process serves", || (bench.token(), bench.program_pid()) == before);
}

#[lab]
fn a_node_that_shuts_down_gives_up_its_vote_and_regains_it() {
    let Some(bench) = pair(&["n1", "n2"]) else { return };
    let watch = bench.watch();
    expect(run(&bench, "n1", "node leave"), 0, "you can shut down n1");
    let at = bench.lab.power_off("n1").unwrap();
    bench.answered_by(&watch, at, "n2");
    bench.ctl("n2", &["kv", "set", "written", "alone"]);

    // The node without a vote lacks that write.
    bench.lab.power_off("n2").unwrap();
    bench.lab.power_on("n1").unwrap();
    bench.agent_up("n1");
    expect(run(&bench, "n1", "fence confirm n2"), 4, "may have newer data");
    expect(run(&bench, "n1", "raft force-standalone --dry-run"), 0, "may have quorum on its own");
    bench.lab.power_on("n2").unwrap();
    until_both_vote(&bench);
    expect(run(&bench, "n1", "kv get written"), 0, "alone");

    // So does a keeper that is stopped. Its agent starts the next one.
    bench.signal_role("n2", "keeper", Signal::SIGTERM);
    bench.until("n2 is demoted", || bench.lab.console("n1").contains("n2 is shutting down"));
    until_both_vote(&bench);
    bench.answered_by(&watch, Moment::now(), "n1");
    bench.no_double_activity(watch);
}

#[lab]
fn the_only_voter_runs_nothing_beside_a_peer_that_was_forced_standalone() {
    let Some(bench) = pair(&["n1", "n2"]) else { return };
    bench.ctl("n2", &["node", "leave"]);
    bench.lab.power_off("n1").unwrap();
    bench.until("n2 is standalone", || run(&bench, "n2", "raft force-standalone --yes-i-know test").0 == 0);
    for line in ["fence confirm n1 --yes-i-know n1", "fence confirm --unlisted --yes-i-know test"] {
        expect(run(&bench, "n2", line), 0, "confirmed");
    }
    let watch = bench.watch();
    bench.answered_by(&watch, Moment::now(), "n2");
    bench.lab.power_on("n1").unwrap();
    until_status(&bench, "n1", "n2 was forced standalone");
    until_status(&bench, "n1", "failing over");
    bench.no_double_activity(watch);

    // A node that finds its peer only after it has started the package stops it.
    let runs_on_n1 = || bench.lab.processes("n1").unwrap().iter().any(|it| it.role() == Some("demo-program"));
    bench.lab.power_off("n1").unwrap();
    bench.lab.cut("n2", Direction::Both).unwrap();
    bench.lab.power_on("n1").unwrap();
    bench.until("n1 runs the package", runs_on_n1);
    bench.lab.heal("n2").unwrap();
    bench.until("n1 stops the package", || !runs_on_n1());

    bench.lab.power_off("n2").unwrap();
    bench.ctl("n1", &["cluster", "remove", "n2"]);
    bench.until("n1 runs the package again", runs_on_n1);
}

#[lab]
fn a_confirmation_takes_over_only_from_a_silent_peer_and_only_on_a_current_node() {
    let Some(bench) = pair(&["n1", "n2"]) else { return };
    let token = bench.token();
    bench.ctl("n1", &["kv", "set", "written", "before"]);
    expect(run(&bench, "n2", "fence confirm n1"), 4, "n1 is not powered off");
    bench.lab.power_off("n1").unwrap();
    let socket = bench.lab.place("n2").disk.join("run/pkgctl/api.sock");
    bench.until("the overview is stale", || {
        let (mut stream, mut response) = (UnixStream::connect(&socket).unwrap(), String::new());
        stream.write_all(b"GET /v1/overview HTTP/1.1\r\nHost: pkgctl\r\nConnection: close\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).is_ok() && response.contains(r#""stale":true"#)
    });

    // Another machine stands in for an owner that only its service network still reaches, and that ignores pings.
    let client = |line: &str| assert!(bench.lab.run_in(CLIENT, &["/bin/sh", "-ec", line], PATIENCE).unwrap().success());
    let address = floating_address(0);
    client(&format!("echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all; ip address add {address}/32 dev eth0"));
    expect(run(&bench, "n2", "fence confirm n1"), 4, &format!("floating address {address} responds"));
    client(&format!("ip address del {address}/32 dev eth0"));

    until_status(&bench, "n2", "n1 is unresponsive");
    expect(run(&bench, "n2", "fence confirm n1"), 0, "package 'testpkg1' runs on n2");
    assert!(bench.token() > token);
    expect(run(&bench, "n2", "kv get written"), 0, "before");

    // The old owner boots while its peer is unreachable.
    bench.lab.cut("n2", Direction::Both).unwrap();
    bench.lab.power_on("n1").unwrap();
    until_status(&bench, "n1", "This node cannot run packages or take over");
    expect(run(&bench, "n1", "fence confirm n2"), 4, "may have newer data");
    let healed = bench.lab.heal("n2").unwrap();
    until_both_vote(&bench);
    bench.answered_by(&bench.watch(), healed, "n2");

    // Without the mode, an isolated owner stops again.
    expect(run(&bench, "n1", "cluster two-node off"), 0, "mode is off");
    // The command does not wait until the other node has applied the change.
    bench.until("n2 knows it", || run(&bench, "n2", "cluster two-node status").1.contains("mode is off"));
    bench.lab.power_off("n1").unwrap();
    until_status(&bench, "n2", "holds no lease");
}

#[lab]
fn automatic_fencing_prefers_the_owner_and_needs_a_working_device() {
    let Some(bench) = pair(&["n1", "n2"]) else { return };
    let file = |name: &str| bench.lab.scratch().join(name);
    let set_power = |node: &str, power: &str| fs::write(file(&format!("{node}.power")), power).unwrap();
    let serve = |node: &str, action: &str, switch: &dyn Fn()| {
        let request = file(&format!("{node}.wanted"));
        bench.until("the device is called", || fs::read_to_string(&request).is_ok_and(|it| it.trim() == action));
        switch();
        set_power(node, action);
        fs::remove_file(request).unwrap();
    };
    let enable = || run(&bench, "n1", "cluster two-node on --auto-fence --without-gateway --fence-delay 10m");
    expect(enable(), 4, "has no fence device");
    fs::write(file("fence"), FENCE_AGENT).unwrap();
    fs::set_permissions(file("fence"), fs::Permissions::from_mode(0o755)).unwrap();
    for (node, action) in [("n1", "off"), ("n2", "reboot")] {
        let agent = file("fence").display().to_string();
        bench.ctl("n1", &["fence", "set", node, "--unchecked", "--agent", &agent, "--action", action]);
    }
    expect(enable(), 4, "the device reports that the node is off");
    for node in ["n1", "n2"].iter() {
        set_power(node, "on");
    }
    expect(enable(), 0, "with automatic fencing");
    until_status(&bench, "n1", "survives 1 failure");

    // The standby still sends heartbeats, but receives none. The device first fails, and then reports success without
    // cutting the power.
    let (watch, token) = (bench.watch(), bench.token());
    fs::write(file("broken"), "").unwrap();
    if !drops(&bench, "n2", "input", "udp dport 7420") {
        return;
    }
    until_status(&bench, "n1", "the controller does not respond");
    fs::remove_file(file("broken")).unwrap();
    serve("n2", "off", &|| ());
    until_status(&bench, "n1", "check that it controls the right machine");
    serve("n2", "off", &|| assert!(bench.lab.power_off("n2").is_ok()));
    // The reboot follows the takeover.
    serve("n2", "off", &|| ());
    serve("n2", "on", &|| assert!(bench.lab.power_on("n2").is_ok()));
    until_both_vote(&bench);
    assert!(bench.token() == token && !file("n1.wanted").exists());
    expect(run(&bench, "n1", "cluster two-node status --json"), 0, r#""power_off_ms":{"n2":"#);

    // The standby does not wait for its turn if the owner is already off. Its agent restarts without a peer to
    // confirm the log entries that restored its vote.
    let at = bench.lab.power_off("n1").unwrap();
    bench.kill_role("n2", "agent");
    set_power("n1", "off");
    serve("n1", "off", &|| ());
    bench.answered_by(&watch, at, "n2");
    bench.no_double_activity(watch);
}
