//! `cluster rotate-ca` under load and crashes: no package stops, no write is lost, and the old credentials are refused.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::support::bench::{Bench, PATIENCE};
use crate::support::commands::{expect, run, until_status};
use crate::support::credentials::{issue, operator, remote, wait_for_only_key};
use crate::support::pair::{into_pair, until_both_vote};

fn identity_file(bench: &Bench, node: &str, name: &str) -> String {
    fs::read_to_string(bench.lab.place(node).disk.join("var/lib/pkgctl/identity").join(name)).unwrap()
}

/// The current step according to `node`; `None` if it does not answer, and empty once the rotation has ended.
fn step(bench: &Bench, node: &str) -> Option<String> {
    let status: Value = serde_json::from_str(&run(bench, node, "cluster rotate-ca --status --json").1).ok()?;
    status.get("progress").map(|step| step.as_str().unwrap_or_default().to_owned())
}

fn until_rotated(bench: &Bench, node: &str) {
    bench.until("the rotation ends", || step(bench, node).is_some_and(|step| step.is_empty()));
}

/// Runs `body` while a client writes through every node, and then checks that every acknowledged write is stored.
fn under_load(bench: &Bench, nodes: &[&str], body: impl FnOnce()) {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let writes = nodes.iter().cycle().enumerate().take_while(|_| !is_done.load(Ordering::Relaxed));
            let written = writes.filter(|(number, node)| run(bench, node, &format!("kv set load/{number}. x")).0 == 0);
            written.map(|(number, _)| number).collect::<Vec<_>>()
        });
        let stop = Stop(&is_done);
        body();
        drop(stop);
        writer.join().unwrap()
    });
    let stored = bench.ctl(nodes[0], &["kv", "list", "load/", "--json"]);
    let lost: Vec<_> = acknowledged.iter().filter(|number| !stored.contains(&format!("load/{number}."))).collect();
    assert!(!acknowledged.is_empty() && lost.is_empty(), "{} writes, lost {lost:?}", acknowledged.len());
}

/// Kills the agent whose turn it is at each step that a poll sees, until the rotation ends.
fn crash_at_each_step(bench: &Bench, nodes: &[&str]) {
    let last = std::cell::RefCell::new(String::new());
    bench.until("the rotation ends", || {
        let Some(step) = step(bench, nodes[0]) else { return false };
        let turn = nodes.iter().find(|node| step.ends_with(&format!(" on {node}")));
        // The agent restarts at its turn. If it is absent, the next poll kills its successor.
        if *last.borrow() != step && turn.is_some_and(|node| bench.try_kill_role(node, "agent")) {
            last.replace(step.clone());
        }
        step.is_empty()
    });
    assert!(!last.take().is_empty(), "no agent was killed");
}

#[lab]
fn a_rotation_under_load_and_crashes_stops_no_package_and_retires_the_old_credentials() {
    let nodes = ["n1", "n2", "n3"];
    let Some(bench) = Bench::founded(&["n1", "n2", "n3", "n4"]) else { return };
    bench.join("n2");
    bench.join("n3");
    bench.run_package(&["n1", "n2"]);
    let alice = operator(&bench, "alice");
    issue(&bench, "bob", "bob --role admin --valid-for 90d");
    let token = bench.join_token();
    bench.ctl("n1", &["cluster", "secret"]);
    let secret = |node: &str| bench.lab.place(node).disk.join("etc/pkgctl/secret");
    fs::create_dir_all(secret("n4").parent().unwrap()).unwrap();
    fs::copy(secret("n1"), secret("n4")).unwrap();
    let old = nodes.map(|node| ["node.key", "node.crt", "ca.crt"].map(|name| identity_file(&bench, node, name)));
    let before = (bench.token(), bench.program_pid());
    let watch = bench.watch();

    under_load(&bench, &nodes, || {
        expect(run(&bench, "n2", "cluster rotate-ca --no-wait"), 0, "is being replaced");
        crash_at_each_step(&bench, &nodes);
    });
    bench.assert_no_failed_probes(watch);
    assert_eq!((bench.token(), bench.program_pid()), before);
    wait_for_only_key(&bench, 2);
    for (node, [key, _, ca]) in nodes.iter().zip(&old) {
        assert!(identity_file(&bench, node, "node.key") != *key && identity_file(&bench, node, "ca.crt") != *ca);
    }
    expect(run(&bench, "n1", "cluster rotate-ca --status"), 0, "users: alice, bob\n    pkgctl cluster client alice\n");
    for command in ["cluster rotate-ca --status", "cluster clients"] {
        expect(run(&bench, "n1", command), 0, "pkgctl cluster client bob --valid-for 90d");
    }

    // The holder of a stolen node key would trust the new CA, so the refusal must be the server's.
    let stolen = bench.lab.scratch().join("alice");
    fs::write(stolen.join("ca.crt"), identity_file(&bench, "n1", "ca.crt")).unwrap();
    assert_ne!(remote(&bench, &alice, &["status"]).0, 0);
    for (name, content) in ["stolen.key", "stolen.crt"].iter().zip(&old[1]) {
        fs::write(stolen.join(name), content).unwrap();
    }
    let fetch = |key: &str, certificate: &str| {
        let url = format!("https://{}:7420/v1/whoami", bench.lab.address("n1"));
        let curl = ["curl", "-sfk", "--noproxy", "*", "--key", key, "--cert", certificate, &url];
        bench.lab.run_in("n4", &curl, PATIENCE).unwrap().success()
    };
    let current = bench.lab.place("n2").disk.join("var/lib/pkgctl/identity").display().to_string();
    assert!(fetch(&format!("{current}/node.key"), &format!("{current}/node.crt")));
    assert!(!fetch(&format!("{}/stolen.key", stolen.display()), &format!("{}/stolen.crt", stolen.display())));

    let n1 = bench.lab.address("n1");
    assert_ne!(bench.try_ctl("n4", &["cluster", "join", &token]).0, 0);
    assert_eq!(run(&bench, "n4", &format!("cluster join {n1}")).0, 4);
    expect(run(&bench, "n1", &format!("raft add n4 {}", bench.lab.address("n4"))), 4, "was retired");
    bench.ctl("n1", &["cluster", "secret", "--renew"]);
    fs::copy(secret("n1"), secret("n4")).unwrap();
    expect(run(&bench, "n4", &format!("cluster join {n1}")), 0, "has joined");
    fs::remove_dir_all(&stolen).unwrap();
    assert_eq!(remote(&bench, &operator(&bench, "alice"), &["status"]).0, 0);
}

#[lab]
fn a_rotation_waits_for_an_absent_member_but_blocks_neither_failover_nor_removal() {
    let Some(bench) = Bench::new(&["n1", "n2", "n3"]) else { return };
    bench.ctl("n1", &["move", "testpkg1", "--to", "n2"]);
    let watch = bench.watch();
    let at = bench.lab.power_off("n2").unwrap();
    bench.until("the rotation begins", || run(&bench, "n3", "cluster rotate-ca --no-wait").0 == 0);
    bench.answered_by(&watch, at, "n1");
    until_status(&bench, "n3", "waiting for n2, which is down");
    expect(run(&bench, "n3", "cluster token"), 4, "until the CA rotation has ended");

    // A member that returns is only one stage behind.
    bench.lab.power_on("n2").unwrap();
    until_rotated(&bench, "n2");
    bench.wait_for_all_nodes();

    bench.lab.power_off("n2").unwrap();
    bench.until("the next rotation begins", || run(&bench, "n3", "cluster rotate-ca --no-wait").0 == 0);
    until_status(&bench, "n3", "waiting for n2, which is down");
    bench.ctl("n3", &["cluster", "remove", "n2", "--no-wait"]);
    until_rotated(&bench, "n3");
    assert_eq!(bench.owner(), "n1");
    bench.no_double_activity(watch);
}

#[lab]
fn a_pair_rotates_under_load_and_crashes_and_takes_over_meanwhile() {
    let nodes = ["n1", "n2"];
    let Some(bench) = Bench::founded(&nodes).map(into_pair) else { return };
    let before = (bench.token(), bench.program_pid());
    let watch = bench.watch();
    under_load(&bench, &nodes, || {
        bench.ctl("n2", &["cluster", "rotate-ca", "--no-wait"]);
        crash_at_each_step(&bench, &nodes);
    });
    bench.assert_no_failed_probes(watch);
    assert_eq!((bench.token(), bench.program_pid()), before);
    until_both_vote(&bench);

    // A file that cannot be written keeps the rotation from ending before the power loss.
    let watch = bench.watch();
    fs::create_dir(bench.lab.place("n1").disk.join("var/lib/pkgctl/identity/pending.json")).unwrap();
    bench.ctl("n2", &["cluster", "rotate-ca", "--no-wait"]);
    until_status(&bench, "n1", "cannot replace its identity");
    let at = bench.lab.power_off("n1").unwrap();
    until_status(&bench, "n2", "voters down: n1");
    bench.ctl("n2", &["fence", "confirm", "n1"]);
    bench.answered_by(&watch, at, "n2");
    fs::remove_dir(bench.lab.place("n1").disk.join("var/lib/pkgctl/identity/pending.json")).unwrap();
    bench.lab.power_on("n1").unwrap();
    until_rotated(&bench, "n2");
    until_both_vote(&bench);
    bench.no_double_activity(watch);
}

#[lab]
fn a_rotation_restarts_no_agent_while_a_fence_device_is_at_work() {
    let Some(bench) = Bench::new(&["n1", "n2", "n3"]) else { return };
    let scratch = bench.lab.scratch().display().to_string();
    let device = format!(
        "#!/bin/sh\ncd {scratch}\ncase $(cat) in\n*action=status*) [ ! -e off ] || exit 2;;\n*action=off*) echo >>calls; \
         until [ -e gate ]; do sleep 0.1; done; touch off;;\nesac\n"
    );
    let file = |name: &str| bench.lab.scratch().join(name);
    fs::write(file("device"), device).unwrap();
    fs::set_permissions(file("device"), fs::Permissions::from_mode(0o755)).unwrap();
    expect(run(&bench, "n1", &format!("fence set n3 --agent {scratch}/device --unchecked --timeout 600s")), 0, "");
    bench.lab.power_off("n3").unwrap();
    until_status(&bench, "n1", "voters down: n3");
    bench.until("fencing is ordered", || run(&bench, "n1", "fence off n3 --force --no-wait").0 == 0);
    bench.until("the device is called", || file("calls").exists());
    bench.until("the rotation begins", || run(&bench, "n1", "cluster rotate-ca --no-wait").0 == 0);
    until_status(&bench, "n1", "once the current fencing attempt has ended");
    until_status(&bench, "n2", "waiting for the attempt to fence n3");

    let request = format!("--json cluster client bob --role admin --out {scratch}/bob");
    expect(run(&bench, "n2", &request), 0, "stops working in step 2");
    fs::write(file("gate"), "").unwrap();
    until_status(&bench, "n2", "waiting for n3, which is down");
    assert!(file("off").exists());
    assert_eq!(fs::read_to_string(file("calls")).unwrap(), "\n", "the attempt was repeated");
}
