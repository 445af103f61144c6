//! Rolling upgrades from the previous release, whose binary `tests/released/install` provides.

mod database;
mod pair;
mod redis;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use pkgctl::engine::Level;
use pkgctl::lab::{LabNode, LabSpec};

use super::json_of;
use crate::support::bench::{Bench, PKGCTL, lab_of};

const PREVIOUS_RELEASE: &str = "0.7.0";
const PREVIOUS_LEVEL: u64 = 7;
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The binary of the previous release. Skips the test if it would have to be built, which takes minutes.
fn previous_program() -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let install = root.join("tests/released/install");
    let status = Command::new(install).args(["--no-build", PREVIOUS_RELEASE]).status().unwrap();
    if status.code() == Some(77) {
        test_support::skip!("release {PREVIOUS_RELEASE} is not built; run tests/released/install");
        return None;
    }
    assert!(status.success(), "tests/released/install: {status}");
    Some(root.join(format!("target/released/{PREVIOUS_RELEASE}/pkgctl")))
}

/// Installs a binary by renaming, because the old one may be running.
fn place(at: &Path, program: &Path) {
    let temporary = at.with_extension("new");
    // Copied by another process: a parallel test could fork while we hold the file open, and executing it would fail (ETXTBSY).
    assert!(Command::new("cp").arg(program).arg(&temporary).status().unwrap().success());
    fs::rename(&temporary, at).unwrap();
}

/// Each node runs the program on its own disk, as it would from `/usr/bin`.
fn own_program(place: &LabNode) -> PathBuf {
    place.disk.join("pkgctl")
}

fn agent_from_disk(place: &LabNode) -> Vec<String> {
    let program = own_program(place);
    let (program, disk) = (program.display().to_string(), place.disk.display().to_string());
    let listen = format!("{}:7420", place.address);
    [&program, "--root", &disk, "agent", "--name", &place.name, "--listen", &listen].map(str::to_owned).to_vec()
}

fn level(bench: &Bench) -> Option<u64> {
    bench.cluster()["cluster"]["level"].as_u64()
}

fn until_newest_level(bench: &Bench, node: &str) {
    let applied = || json_of(&bench.ctl(node, &["status", "--json"]))["cluster"]["level"].clone();
    bench.until("the node has applied the new level", || applied() == Level::PROGRAM.0);
}

/// A cluster without packages in which every node runs `program`, the previous release.
fn cluster_of(program: &Path, nodes: &[&str], spec: LabSpec) -> Option<Bench> {
    let lab = lab_of(spec.powered_off())?;
    for node in nodes {
        fs::create_dir_all(&lab.place(node).disk).unwrap();
        place(&own_program(lab.place(node)), program);
        lab.power_on(node).unwrap();
    }
    let bench = Bench::founded_in(lab, nodes, "vm")?;
    nodes[1..].iter().for_each(|node| bench.join(node));
    bench.until("the cluster is at the level of its release", || level(&bench) == Some(PREVIOUS_LEVEL));
    Some(bench)
}

/// Waits until the node's agent or keeper is of this release.
fn until_upgraded(bench: &Bench, node: &str, role: &str) {
    let version = || json_of(&bench.try_ctl(node, &["status", "--json"]).1)["local"][format!("{role}_version")].clone();
    bench.until(&format!("the new {role} answers on {node}"), || version() == env!("CARGO_PKG_VERSION"));
    bench.wait_for_all_nodes();
}

/// Replaces a node's program and restarts its agent. The keeper then executes the new program without stopping anything.
fn upgrade_in_place(bench: &Bench, node: &str) {
    place(&own_program(bench.lab.place(node)), Path::new(PKGCTL));
    bench.terminate_role(node, "agent");
    until_upgraded(bench, node, "agent");
    until_upgraded(bench, node, "keeper");
}

/// Makes each node the leader in turn, and checks that a write on it reaches n1.
fn transfer_leadership(bench: &Bench, nodes: &[&str]) {
    for node in nodes {
        bench.ctl(node, &["raft", "step-down", "--to", node]);
        bench.ctl(node, &["kv", "set", "leader", node]);
        assert_eq!(bench.ctl("n1", &["kv", "get", "leader"]).trim(), *node);
        assert_eq!(bench.leader(), *node);
    }
}

/// Whether `node` reports that `member` runs the previous release. The finding has no field for either.
fn reports_as_old(bench: &Bench, node: &str, member: &str) -> bool {
    let status = json_of(&bench.ctl(node, &["status", "--json"]));
    status["findings"].as_array().unwrap().iter().any(|finding| {
        let cause = finding["cause"].as_str().unwrap();
        finding["kind"] == "cluster_change" && cause.contains(member) && cause.contains(PREVIOUS_RELEASE)
    })
}

#[lab]
fn a_cluster_of_the_previous_release_is_upgraded_node_by_node_while_its_package_runs() {
    let Some(previous) = previous_program() else { return };
    let spec = LabSpec::new(PKGCTL, &NODES).command(agent_from_disk);
    let Some(bench) = cluster_of(&previous, &NODES, spec) else { return };
    bench.run_package(&NODES[..2]);
    let identity = || (bench.owner(), bench.token(), bench.program_pid());
    let before = identity();
    assert_eq!(before.0, "n1");
    let watch = bench.watch();

    for node in ["n3", "n1"] {
        upgrade_in_place(&bench, node);
        // The leader runs the old release, so the upgraded node has to learn the versions by itself.
        bench.until("the upgraded node reports an old member", || reports_as_old(&bench, node, "n2"));
        // Whichever release leads, the old members can read every entry.
        transfer_leadership(&bench, &["n1", "n3", "n2"]);
        assert_eq!(level(&bench), Some(PREVIOUS_LEVEL));
    }
    upgrade_in_place(&bench, "n2");
    for node in NODES {
        until_newest_level(&bench, node);
    }
    transfer_leadership(&bench, &["n3", "n2", "n1"]);
    assert_eq!(identity(), before);
    bench.assert_no_failed_probes(watch);

    // The new keeper can stop what the old one started.
    bench.ctl("n2", &["move", "testpkg1", "--to", "n2"]);
    assert_eq!(bench.owner(), "n2");
    downgrade_is_reported_and_harmless(&bench, &previous);
}

/// Downgrades n3 after the level has risen.
fn downgrade_is_reported_and_harmless(bench: &Bench, previous: &Path) {
    assert!(!reports_as_old(bench, "n1", "n3"));
    let before = (bench.token(), bench.program_pid());
    let watch = bench.watch();
    place(&own_program(bench.lab.place("n3")), previous);
    bench.terminate_role("n3", "agent");
    // A report that n3 is down would prove nothing, because the restart alone can cause one.
    bench.until("the others report the downgraded member", || reports_as_old(bench, "n1", "n3"));
    bench.ctl("n1", &["kv", "set", "after", "the downgrade"]);
    assert_eq!(bench.ctl("n2", &["kv", "get", "after"]).trim(), "the downgrade");
    bench.still_answering(&watch, 100);
    assert_eq!(level(bench), Some(Level::PROGRAM.0.into()));
    assert_eq!((bench.token(), bench.program_pid()), before);
    bench.assert_no_failed_probes(watch);
}
