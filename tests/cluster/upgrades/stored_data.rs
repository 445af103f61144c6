//! Data that earlier releases have stored. These tests need no old binary.
//!
//! `tests/released/VERSION` holds a node's directory as that release left it, and the expected output.

mod missing_members;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use pkgctl::lab::{Lab, LabNode, LabSpec};
use pkgctl::package::Resource;
use serde_json::Value;

use super::json_of;
use crate::support::bench::{Bench, PATIENCE, PKGCTL, lab_of};
use crate::support::repository::released_file;

/// The parts of each package's status that an upgrade must preserve, which excludes runtime state.
fn persistent_fields(status: &Value) -> BTreeMap<String, Value> {
    let packages = status["packages"].as_array().cloned().unwrap_or_default();
    let persistent_fields = |package: Value| {
        // Earlier releases showed secrets in the status.
        let masked = |said: &Value| serde_json::from_value::<Resource>(said["resource"].clone()).unwrap().masked();
        let resources: Vec<Resource> = package["resources"].as_array().unwrap().iter().map(masked).collect();
        let permitted: Vec<Value> =
            package["nodes"].as_array().unwrap().iter().map(|node| node["permitted"].clone()).collect();
        let name = package["name"].as_str().unwrap().to_owned();
        (name, serde_json::json!([package["revision"], package["desired"], resources, permitted]))
    };
    packages.into_iter().map(persistent_fields).collect()
}

/// The keys that `kv save` printed, with their values and metadata. Its header identifies the moment, so it is left out.
fn keys(saved: &str) -> Vec<Value> {
    saved.lines().map(json_of).filter(|line| line["key"].is_string()).collect()
}

/// Unpacks an archive whose top-level directories are the nodes' disks. Reports a skip and returns `None` without xz.
fn unpack(archive: &Path, lab: &Lab) -> Option<()> {
    if Command::new("xz").arg("--version").output().is_err() {
        test_support::skip!("xz is not installed (Debian package xz-utils)");
        return None;
    }
    let status = Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(lab.scratch()).status().unwrap();
    assert!(status.success(), "cannot unpack {}: {status}", archive.display());
    Some(())
}

#[lab]
fn data_stored_by_0_1_0_is_intact() {
    stored_data_is_intact("0.1.0");
}

#[lab]
fn data_stored_by_0_2_0_is_intact() {
    stored_data_is_intact("0.2.0");
}

#[lab]
fn data_stored_by_0_3_0_is_intact() {
    stored_data_is_intact("0.3.0");
}

#[lab]
fn data_stored_by_0_4_0_is_intact() {
    stored_data_is_intact("0.4.0");
}

#[lab]
fn data_stored_by_0_5_0_is_intact() {
    stored_data_is_intact("0.5.0");
}

#[lab]
fn data_stored_by_0_6_0_is_intact() {
    stored_data_is_intact("0.6.0");
}

#[lab(basic)]
fn data_stored_by_0_7_0_is_intact() {
    stored_data_is_intact("0.7.0");
}

/// A package's resources with their secrets. From 0.3.0 on the status masks those, but there is a backup.
fn stored_resources(release: &str, package: &Value) -> Value {
    let Ok(backup) = fs::read_to_string(released_file(release, "cluster.backup")) else {
        return package["resources"].as_array().unwrap().iter().map(|said| said["resource"].clone()).collect();
    };
    let header = json_of(&backup);
    let definitions = header["settings"]["packages"].as_array().unwrap();
    definitions.iter().find(|it| it["name"] == package["name"]).unwrap()["resources"].clone()
}

fn stored_data_is_intact(release: &str) {
    let kept = |name: &str| released_file(release, name);
    // The stored configuration listens on the loopback interface.
    let run =
        |place: &LabNode| [PKGCTL, "--root", &place.disk.display().to_string(), "agent"].map(str::to_owned).to_vec();
    let Some(lab) = lab_of(LabSpec::new(PKGCTL, &["n1"]).command(run).powered_off()) else { return };
    let Some(()) = unpack(&kept("node.tar.xz"), &lab) else { return };
    lab.power_on("n1").unwrap();
    let bench = Bench::over(lab, &["n1"]);
    let expected: Value = serde_json::from_slice(&fs::read(kept("expected-status.json")).unwrap()).unwrap();
    let job = |status: &Value| {
        let packages = status["packages"].as_array().cloned().unwrap_or_default();
        packages.into_iter().find(|package| package["name"] == "job").unwrap_or_default()
    };
    let expected_token = job(&expected)["token"].as_u64();
    // The stored ownership is shown until its lease expires, so wait for a higher token.
    let again = |job: &Value| job["state"] == "running" && job["token"].as_u64() > expected_token;
    bench.until("its package runs again", || again(&job(&bench.cluster())));
    let status = bench.cluster();
    assert_eq!(persistent_fields(&status), persistent_fields(&expected));
    let socket = bench.lab.place("n1").disk.join("run/pkgctl/api.sock").display().to_string();
    for package in expected["packages"].as_array().unwrap() {
        let url = format!("http://localhost/v1/packages/{}", package["name"].as_str().unwrap());
        let stored = bench.lab.run_in("n1", &["curl", "-s", "--unix-socket", &socket, &url], PATIENCE).unwrap();
        assert_eq!(json_of(&stored.stdout)["definition"]["resources"], stored_resources(release, package));
    }
    for key in ["id", "name", "profile", "datagram_keys"] {
        assert_eq!(status["cluster"][key], expected["cluster"][key], "{key}");
    }

    let saved = bench.ctl("n1", &["kv", "save"]);
    let was = fs::read_to_string(kept("expected-kv.txt")).unwrap();
    assert_eq!(keys(&saved), keys(&was));
    assert!(keys(&was).len() > 100);
    let fences: Value = serde_json::from_slice(&fs::read(kept("expected-fence.json")).unwrap()).unwrap();
    let shown = json_of(&bench.ctl("n1", &["fence", "show", "n1", "--json"]));
    assert_eq!(shown["device"], fences[0]["device"]);
    if let Some(devices) = fences[0].get("devices") {
        assert_eq!(shown["devices"], *devices);
    }

    // An operator certificate from the old release is still accepted.
    let config = bench.lab.scratch().join("config");
    fs::create_dir_all(&config).unwrap();
    fs::rename(bench.lab.scratch().join("alice"), config.join("pkgctl")).unwrap();
    let config = format!("XDG_CONFIG_HOME={}", config.display());
    let as_alice = ["env", &config, PKGCTL, "kv", "get", "app/url"];
    let said = bench.lab.run_in("n1", &as_alice, PATIENCE).unwrap();
    assert_eq!(said.stdout.trim(), "http://10.0.0.101/", "{said:?}");
}
