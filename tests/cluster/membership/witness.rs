//! Two nodes and a distant, unprivileged witness tolerate the loss of any one of the three.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::unix::fs::chown;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use pkgctl::lab::{LabNode, LabSpec};
use serde_json::Value;

use crate::support::bench::{Bench, PKGCTL, agent, lab_of};

/// The round-trip time to the witness.
const FAR: Duration = Duration::from_millis(80);
/// The UID and GID of `nobody`.
const NOBODY: u32 = 65534;
const SETPRIV: &str = "/usr/bin/setpriv";

/// The witness's command: `pkgctl serve` in its own directory, joining with this token.
fn serve(place: &LabNode, token: &str, as_nobody: bool) -> Vec<String> {
    let (disk, address) = (place.disk.display().to_string(), place.address.to_string());
    let nobody = [SETPRIV, "--reuid=65534", "--regid=65534", "--clear-groups", "--bounding-set=-all"];
    let words = [PKGCTL, "serve", "--id", &place.name, "--raft-addr", &address, "--join", token, "--witness", &disk];
    let before = if as_nobody { &nobody[..] } else { &[] };
    before.iter().chain(&words).map(|word| (*word).to_owned()).collect()
}

/// Two nodes and a witness with this round-trip time. Returns `None` if namespaces are unavailable.
fn pair_and_witness(round_trip: Duration) -> Option<Bench> {
    let token: Arc<OnceLock<(String, bool)>> = Arc::default();
    let given = Arc::clone(&token);
    let command = move |place: &LabNode| match given.get() {
        Some((token, as_nobody)) if place.name == "w1" => serve(place, token, *as_nobody),
        _ => agent(place),
    };
    let nodes = ["n1", "n2", "w1"];
    let lab = lab_of(LabSpec::new(PKGCTL, &nodes).powered_off().far("w1", round_trip).command(command))?;
    for node in ["n1", "n2"] {
        lab.power_on(node).unwrap();
    }
    let bench = Bench::founded_in(lab, &nodes, "default")?;
    bench.join("n2");
    let said = bench.ctl("n1", &["status"]);
    assert!(said.contains("two voters") && said.contains("cluster join TOKEN --witness"), "{said}");
    // A user namespace maps no other user.
    let as_nobody = bench.lab.privileged() && Path::new(SETPRIV).exists();
    if as_nobody {
        chown(&bench.lab.place("w1").disk, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    token.set((bench.join_token(), as_nobody)).unwrap();
    bench.lab.power_on("w1").unwrap();
    bench.until("the witness counts, and no lease set from before it any more", || {
        let cluster = &bench.cluster()["cluster"];
        let nodes = cluster["nodes"].as_array().cloned().unwrap_or_default();
        let votes = nodes.iter().any(|node| node["witness"] == true && node["lease_voter"] == true);
        votes && cluster["lease_sets_changing"] == false
    });
    bench.until("every agent has begun again with patience for a witness", || {
        let timing = |node| std::fs::read_to_string(bench.lab.place(node).disk.join("var/lib/pkgctl/profile"));
        nodes.iter().all(|node| timing(node).is_ok_and(|timing| timing.contains("witness")))
    });
    for node in nodes.iter() {
        bench.agent_up(node);
    }
    bench.wait_for_all_nodes();
    Some(bench)
}

/// Waits until one of the two machines leads.
fn wait_for_non_witness_leader(bench: &Bench) {
    bench.until("a near node leads", || ["n1", "n2"].contains(&bench.leader().as_str()));
}

/// Asserts that the witness runs no fork server and no privileged process.
fn assert_unprivileged(bench: &Bench) {
    for process in bench.lab.processes("w1").unwrap() {
        assert!(!process.argv.iter().any(|word| word == "leash"), "{process:?}");
        let status = std::fs::read_to_string(format!("/proc/{}/status", process.pid)).unwrap_or_default();
        let rights = status.lines().find(|line| line.starts_with("CapEff:"));
        assert!(
            !bench.lab.privileged() || rights.is_none_or(|rights| rights.ends_with("0000000000000000")),
            "{status}"
        );
    }
}

#[lab]
fn two_machines_and_a_far_witness_survive_the_loss_of_any_one() {
    let Some(bench) = pair_and_witness(FAR) else { return };
    bench.run_package(&["n1", "n2"]);
    let said = bench.ctl("n2", &["status"]);
    assert!(said.contains("(witness: w1)") && said.contains("survives 1 failure"), "{said}");
    let file = bench.lab.scratch().join("web.toml");
    let said = bench.ctl("n2", &["new", "web", "--unit", "web", "-f", file.to_str().unwrap()]);
    assert!(said.contains("with nodes n1, n2\n"), "{said}");
    assert_unprivileged(&bench);
    for lost in ["w1", "n1", "n2"] {
        let (owner, token, watch) = (bench.owner(), bench.token(), bench.watch());
        let at = bench.lab.power_off(lost).unwrap();
        if owner == lost {
            bench.answered_elsewhere(&watch, at, &owner);
        }
        bench.still_answering(&watch, 50);
        wait_for_non_witness_leader(&bench);
        let near = if lost == "n1" { "n2" } else { "n1" };
        bench.ctl(near, &["kv", "set", "lost", lost]);
        let outage = bench.outage(watch);
        eprintln!("{lost} lost, {owner} had the package: no answer for {outage:?}");
        assert!(owner == lost || bench.token() == token, "nothing was to move");
        bench.lab.power_on(lost).unwrap();
        bench.wait_for_all_nodes();
    }
}

#[lab]
fn a_witness_is_given_no_package_and_hands_leadership_back() {
    let Some(bench) = pair_and_witness(FAR) else { return };
    let file = bench.lab.scratch().join("web.toml");
    let text = "name = \"web\"\nnodes = [\"n1\", \"w1\"]\n[[resource]]\nkind = \"program\"\ncommand = [\"/bin/sleep\", \"9\"]\n";
    std::fs::write(&file, text).unwrap();
    let (code, said) = bench.try_ctl("n1", &["init", "web", "-f", file.to_str().unwrap()]);
    assert!(code != 0 && said.contains("w1, a witness, which cannot run packages"), "{said}");
    let members = bench.ctl("w1", &["cluster", "status"]);
    assert!(members.lines().any(|line| line.starts_with("w1") && line.contains("witness")), "{members}");
    let term = || bench.raft()["term"].as_u64().unwrap_or_default();
    let before = term();
    bench.try_ctl("n1", &["raft", "step-down", "--to", "w1"]);
    bench.until("others were elected", || term() > before);
    wait_for_non_witness_leader(&bench);
    bench.until("one failure is tolerated", || bench.cluster()["cluster"]["survives"] == 1);
}

/// Runs `pkgctl witness`, which can serve several clusters, on w1, and an agent on the other nodes.
fn witness_or_agent(place: &LabNode) -> Vec<String> {
    let (disk, address) = (place.disk.display().to_string(), place.address.to_string());
    match place.name.as_str() {
        "w1" => [PKGCTL, "witness", "--id", "w1", "--raft-addr", &address, &disk].map(str::to_owned).to_vec(),
        _ => agent(place),
    }
}

/// Each cluster's state and directory from `pkgctl witness --list`, by cluster name.
fn witnessed(bench: &Bench) -> BTreeMap<String, (String, String)> {
    let (_, said) = bench.try_ctl("w1", &["witness", "--list", "--json"]);
    let all: Vec<Value> = serde_json::from_str(&said).unwrap_or_else(|e| panic!("{e}: {said}"));
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    all.iter().map(|one| (text(&one["cluster"]["name"]), (text(&one["state"]), text(&one["directory"])))).collect()
}

/// Waits until the witness votes in exactly these clusters.
fn votes_in(bench: &Bench, names: &[&str]) {
    bench.until("the witness votes", || {
        let all = witnessed(bench);
        let voting = all.iter().filter(|(_, (state, _))| state == "votes").map(|(name, _)| name.as_str());
        voting.eq(names.iter().copied())
    });
}

#[lab]
fn one_machine_is_the_witness_of_two_clusters_behind_one_port() {
    let nodes = ["n1", "n2", "m1", "m2", "w1"];
    let Some(lab) = lab_of(LabSpec::new(PKGCTL, &nodes).command(witness_or_agent)) else { return };
    let Some(bench) = Bench::founded_in(lab, &nodes[..2], "default") else { return };
    bench.agent_up("m1");
    bench.ctl("m1", &["cluster", "init", "--name", "other"]);
    let token_of = |node: &str, socket: &[&str]| {
        let words: Vec<&str> = socket.iter().copied().chain(["cluster", "token"]).collect();
        let said = RefCell::new(String::new());
        // Agents restart when a witness joins or leaves.
        bench.until("a token is given", || {
            let (code, text) = bench.try_ctl(node, &words);
            said.replace(text);
            code == 0
        });
        said.take().lines().next().unwrap().to_owned()
    };
    for founder in ["n1", "m1"] {
        bench.ctl("w1", &["witness", "--join", &token_of(founder, &[])]);
    }
    votes_in(&bench, &["other", "test"]);

    // Nodes can join through the witness as through any member, although its port is shared.
    for (name, node) in [("test", "n2"), ("other", "m2")] {
        let socket = format!("{}/run/pkgctl/api.sock", witnessed(&bench)[name].1);
        bench.agent_up(node);
        let token = token_of("w1", &["--socket", &socket]);
        bench.ctl(node, &["cluster", "join", &token]);
    }
    // The shared port finds a cluster by its CA.
    bench.until("the CA is replaced", || bench.try_ctl("n1", &["cluster", "rotate-ca"]).0 == 0);
    bench.run_package(&["n1", "n2"]);
    let (owner, watch) = (bench.owner(), bench.watch());
    let at = bench.lab.power_off(&owner).unwrap();
    bench.lab.power_off("m1").unwrap();
    bench.answered_elsewhere(&watch, at, &owner);
    bench.outage(watch);
    bench.until("the other cluster takes writes", || bench.try_ctl("m2", &["kv", "set", "lost", "m1"]).0 == 0);
    bench.lab.power_on(&owner).unwrap();
    bench.lab.power_on("m1").unwrap();

    // The witness resumes voting in both clusters after a reboot.
    bench.lab.power_off("w1").unwrap();
    bench.lab.power_on("w1").unwrap();
    votes_in(&bench, &["other", "test"]);

    let (code, said) = bench.try_ctl("w1", &["witness"]);
    assert!(code == 4 && said.contains("is already in use by process"), "{code}: {said}");
    // A removed witness can rejoin immediately, first under another name and then under its own.
    bench.ctl("m2", &["cluster", "remove", "w1"]);
    bench.ctl("w1", &["witness", "--id", "w2", "--join", &token_of("m2", &[])]);
    bench.ctl("m2", &["cluster", "remove", "w2"]);
    bench.ctl("w1", &["witness", "--join", &token_of("m2", &[])]);
    votes_in(&bench, &["other", "test"]);

    // Deleting one cluster's directory stops its processes, and leaves nothing that could block the other cluster's
    // node.
    std::fs::remove_dir_all(&witnessed(&bench)["other"].1).unwrap();
    bench.until("nothing of it runs", || {
        let processes = bench.lab.processes("w1").unwrap();
        processes.iter().filter(|process| process.argv.iter().any(|word| word == "keeper")).count() == 1
    });
    let runner = bench
        .lab
        .processes("w1")
        .unwrap()
        .into_iter()
        .find(|process| process.argv.iter().any(|word| word == "witness"));
    assert!(runner.is_some(), "it serves the other cluster");
    votes_in(&bench, &["test"]);
}

/// The sorted outages of repeated power losses of the owner.
fn outages(bench: &Bench, rounds: usize) -> Vec<Duration> {
    bench.run_package(&["n1", "n2"]);
    let round = |_| {
        bench.wait_for_all_nodes();
        let (owner, watch) = (bench.owner(), bench.watch());
        let at = bench.lab.power_off(&owner).unwrap();
        bench.answered_elsewhere(&watch, at, &owner);
        bench.still_answering(&watch, 50);
        let outage = bench.outage(watch);
        bench.lab.power_on(&owner).unwrap();
        outage
    };
    let mut all: Vec<Duration> = (0..rounds).map(round).collect();
    all.sort();
    all
}

pub fn outages_of_a_pair_with_a_distant_witness_and_of_three_local_nodes() {
    const ROUNDS: usize = 7;
    let Some(near) = Bench::new_with_short_leases(&["n1", "n2", "n3"]).map(|bench| outages(&bench, ROUNDS)) else {
        return;
    };
    let far = pair_and_witness(FAR).map_or_default(|bench| outages(&bench, ROUNDS));
    eprintln!("three near nodes: median {:?} of {near:?}", near[ROUNDS / 2]);
    eprintln!("a pair, and a witness {FAR:?} away: median {:?} of {far:?}", far[ROUNDS / 2]);
}
