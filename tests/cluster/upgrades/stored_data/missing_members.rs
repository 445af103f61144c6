//! A three-node cluster of an earlier release that returns with this release, but without all of its members. A member that
//! never reports its version holds the cluster at the old level, where the operator must still be able to recover.
//!
//! `tests/released/record-cluster` wrote the disks of n1 and n2. When the cluster lost power, `web` ran on n3, `job` ran on n1,
//! and `idle` was halted.

use std::fs;

use pkgctl::engine::Level;
use pkgctl::lab::{LabSpec, floating_address};
use serde_json::{Value, json};

use super::{keys, persistent_fields, unpack};
use crate::support::bench::{Bench, PATIENCE, PKGCTL, agent, lab_of};
use crate::support::repository::released_file;

#[lab]
fn a_cluster_of_0_1_0_keeps_its_level_until_the_missing_member_is_removed() {
    missing_member_is_removed("0.1.0", 1);
}

#[lab(basic)]
fn a_cluster_of_0_7_0_keeps_its_level_until_the_missing_member_is_removed() {
    missing_member_is_removed("0.7.0", 7);
}

#[lab]
fn the_only_survivor_of_a_cluster_of_0_1_0_is_forced_standalone() {
    survivor_is_forced_standalone("0.1.0", 1);
}

#[lab]
fn the_only_survivor_of_a_cluster_of_0_7_0_is_forced_standalone() {
    survivor_is_forced_standalone("0.7.0", 7);
}

fn missing_member_is_removed(release: &str, old_level: u32) {
    let Some(bench) = stored_cluster(release, &["n1", "n2"]) else { return };
    let stored = stored_status(&bench);
    until_runs_again(&bench, &stored, "web");
    until_runs_again(&bench, &stored, "job");
    assert_eq!(persistent_fields(&bench.cluster()), persistent_fields(&stored));
    assert_eq!(saved_keys(&bench), stored_keys(&bench));

    // The nodes may have returned in either order, so the first move can be redundant.
    for node in ["n1", "n2"] {
        if package(&bench.cluster(), "web")["owner"] != node {
            bench.ctl("n1", &["move", "web", "--to", node]);
        }
        assert_eq!(address_holders(&bench, &["n1", "n2"]), [node]);
    }
    let before = bench.cluster();
    assert_eq!(before["cluster"]["level"], old_level);
    assert_eq!(members(&before), ["n1", "n2", "n3"]);

    bench.ctl("n1", &["cluster", "remove", "n3"]);
    let after = until_newest_level(&bench);
    assert_eq!(members(&after), ["n1", "n2"]);
    assert_eq!(after["cluster"]["id"], stored["cluster"]["id"]);
    for name in ["web", "job"] {
        assert_eq!(package(&after, name)["state"], "running");
        assert_eq!(package(&after, name)["token"], package(&before, name)["token"], "{name} was restarted");
    }
    assert_eq!(address_holders(&bench, &["n1", "n2"]), ["n2"]);
    assert_eq!(definitions(&after), definitions(&stored));
    assert_eq!(saved_keys(&bench), stored_keys(&bench));
}

fn survivor_is_forced_standalone(release: &str, old_level: u32) {
    let Some(bench) = stored_cluster(release, &["n1"]) else { return };
    let stored = stored_status(&bench);
    bench.until("n1 knows that it has no quorum", || {
        bench.try_ctl("n1", &["raft", "force-standalone", "--dry-run"]).0 == 0
    });
    assert_eq!(bench.get("n1", "/v1/status").unwrap()["cluster"]["level"], old_level);

    bench.ctl("n1", &["raft", "force-standalone", "--yes-i-know", "test"]);
    let standalone = until_newest_level(&bench);
    assert_eq!(members(&standalone), ["n1"]);
    assert_ne!(standalone["cluster"]["id"], stored["cluster"]["id"]);
    assert_eq!(package(&standalone, "web")["state"], "awaiting");

    for node in ["n2", "n3"] {
        bench.ctl("n1", &["fence", "confirm", node, "--yes-i-know", node]);
    }
    bench.ctl("n1", &["fence", "confirm", "--unlisted", "--yes-i-know", "test"]);
    until_runs_again(&bench, &stored, "web");
    until_runs_again(&bench, &stored, "job");
    assert_eq!(address_holders(&bench, &["n1"]), ["n1"]);
    assert_eq!(definitions(&bench.cluster()), definitions(&stored));
    assert_eq!(saved_keys(&bench), stored_keys(&bench));
}

/// Starts this release on the stored disks of the `survivors`. Returns `None` after a skip.
fn stored_cluster(release: &str, survivors: &[&str]) -> Option<Bench> {
    let lab = lab_of(LabSpec::new(PKGCTL, survivors).command(agent).powered_off())?;
    unpack(&released_file(release, "cluster.tar.xz"), &lab)?;
    for node in survivors {
        lab.power_on(node).unwrap();
    }
    Some(Bench::over(lab, survivors))
}

fn stored_status(bench: &Bench) -> Value {
    serde_json::from_slice(&fs::read(bench.lab.scratch().join("expected-status.json")).unwrap()).unwrap()
}

fn stored_keys(bench: &Bench) -> Vec<Value> {
    let stored = keys(&fs::read_to_string(bench.lab.scratch().join("expected-kv.txt")).unwrap());
    assert_eq!(stored.len(), 19);
    stored
}

fn saved_keys(bench: &Bench) -> Vec<Value> {
    keys(&bench.ctl("n1", &["kv", "save"]))
}

/// A package's part of the status; null if it is absent.
fn package<'a>(status: &'a Value, name: &str) -> &'a Value {
    let mut packages = status["packages"].as_array().into_iter().flatten();
    packages.find(|package| package["name"] == name).unwrap_or(&Value::Null)
}

fn members(status: &Value) -> Vec<&str> {
    status["cluster"]["nodes"].as_array().unwrap().iter().map(|node| node["name"].as_str().unwrap()).collect()
}

/// Each package's desired state and resources. Its revision and its nodes may change with the membership.
fn definitions(status: &Value) -> Vec<Value> {
    let fields = persistent_fields(status);
    fields.into_iter().map(|(name, fields)| json!([name, fields[1], fields[2]])).collect()
}

/// The stored ownership is shown until its lease expires, so this waits for a higher token.
fn until_runs_again(bench: &Bench, stored: &Value, name: &str) {
    let stored_token = package(stored, name)["token"].as_u64().unwrap();
    bench.until_observed(
        &format!("{name} runs again"),
        || package(&bench.cluster(), name).clone(),
        |package| package["state"] == "running" && package["token"].as_u64() > Some(stored_token),
    );
}

fn until_newest_level(bench: &Bench) -> Value {
    bench.until_observed("the level rises", || bench.cluster(), |status| status["cluster"]["level"] == Level::PROGRAM.0)
}

/// The nodes whose kernel has the floating IP of `web`.
fn address_holders<'a>(bench: &Bench, nodes: &[&'a str]) -> Vec<&'a str> {
    let address = floating_address(0).to_string();
    let has_address = |node: &&str| {
        let shown = bench.lab.run_in(node, &["ip", "-oneline", "address", "show", "to", &address], PATIENCE).unwrap();
        assert!(shown.success(), "{shown:?}");
        !shown.stdout.is_empty()
    };
    nodes.iter().copied().filter(has_address).collect()
}
