//! Upgrades a node while its package is in use: the agent restarts, and the keeper executes the new binary in the same
//! process. Clients, the package's program and its lease must be unaffected.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use pkgctl::lab::{LabNode, SharedDisk};
use serde_json::Value;

use crate::support::bench::{Bench, PATIENCE, PKGCTL};
use crate::support::commands::until_status;
use crate::support::pair::until_both_vote;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Another version string of the same length, which can be patched into the binary.
fn next_version() -> String {
    let (most, last) = VERSION.split_at(VERSION.len() - 1);
    format!("{most}{}", (last.parse::<u8>().unwrap() + 1) % 10)
}

/// Each node runs the program on its own disk, as it would from `/usr/bin`.
fn program_of(place: &LabNode) -> PathBuf {
    place.disk.join("pkgctl")
}

fn agent_from_disk(place: &LabNode) -> Vec<String> {
    let program = program_of(place);
    if !program.exists() {
        fs::create_dir_all(&place.disk).unwrap();
        fs::copy(PKGCTL, &program).unwrap();
    }
    let (program, disk) = (program.display().to_string(), place.disk.display().to_string());
    let listen = format!("{}:7420", place.address);
    [&program, "--root", &disk, "agent", "--name", &place.name, "--listen", &listen].map(str::to_owned).to_vec()
}

/// Installs a program as package managers do: under a temporary name, followed by a rename.
fn install(from: &Path, at: &Path) {
    let temporary = at.with_extension("new");
    fs::copy(from, &temporary).unwrap();
    fs::rename(&temporary, at).unwrap();
}

fn local(bench: &Bench, node: &str, key: &str) -> String {
    let said = bench.try_ctl(node, &["status", "--json"]).1;
    let status: Value = said.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap_or_default();
    status["local"][key].as_str().unwrap_or_default().to_owned()
}

fn keeper_pid(bench: &Bench, node: &str) -> i32 {
    let processes = bench.lab.processes(node).unwrap();
    processes.iter().find(|process| process.role() == Some("keeper")).expect("a keeper").pid
}

/// Replaces a node's binary and restarts only its agent, as the distribution packages' scripts do.
fn upgrade(bench: &Bench, node: &str, program: &Path, version: &str) {
    install(program, &program_of(bench.lab.place(node)));
    bench.terminate_role(node, "agent");
    bench.until("agent and keeper are the new ones", || {
        local(bench, node, "agent_version") == version && local(bench, node, "keeper_version") == version
    });
    bench.wait_for_all_nodes();
}

/// Simulates the next release by patching the version in a copy of this binary.
fn next_program(bench: &Bench) -> PathBuf {
    let program = bench.lab.scratch().join("next");
    let text = format!("s/{}/{}/g", VERSION.replace('.', "\\."), next_version());
    let patched = Command::new("sed").env("LC_ALL", "C").arg(text).arg(PKGCTL).output().unwrap();
    fs::write(&program, patched.stdout).unwrap();
    fs::set_permissions(&program, fs::metadata(PKGCTL).unwrap().permissions()).unwrap();
    program
}

#[lab]
fn upgrading_a_busy_owners_agent_and_keeper_interrupts_nothing() {
    let Some(bench) = Bench::founded_with(&["n1", "n2", "n3"], "vm", agent_from_disk) else { return };
    let bench = bench.join_all_and_run();
    let next = next_version();
    let program = next_program(&bench);

    let (owner, token, pid) = (bench.owner(), bench.token(), bench.program_pid());
    let keepers = ["n1", "n2", "n3"].map(|node| keeper_pid(&bench, node));
    let watch = bench.watch();
    for node in ["n1", "n2", "n3"] {
        upgrade(&bench, node, &program, &next);
        assert_eq!((bench.owner(), bench.token(), bench.program_pid()), (owner.clone(), token, pid.clone()), "{node}");
    }
    // A downgrade works too, because both binaries support the same level.
    upgrade(&bench, "n1", Path::new(PKGCTL), VERSION);
    assert_eq!(
        keepers,
        ["n1", "n2", "n3"].map(|node| keeper_pid(&bench, node)),
        "each keeper is the process that it was"
    );
    assert_eq!((bench.owner(), bench.token(), bench.program_pid()), (owner, token, pid));
    bench.assert_no_failed_probes(watch);

    // The new keeper can stop and start the resources that it inherited.
    bench.ctl("n2", &["move", "testpkg1", "--to", "n2"]);
    assert_eq!(bench.owner(), "n2");
    bench.until("nothing of the package is left on n1", || {
        let left = bench.lab.processes("n1").unwrap();
        !left.iter().any(|process| process.role() == Some("demo-program"))
    });
    bench.ctl("n2", &["move", "testpkg1", "--to", "n1"]);
    assert_eq!(bench.owner(), "n1");
}

#[lab]
fn an_upgrade_in_two_node_mode_interrupts_nothing_and_keeps_the_mode() {
    let Some(bench) = Bench::founded_with(&["n1", "n2"], "vm", agent_from_disk) else { return };
    bench.join("n2");
    bench.run_package(&["n1", "n2"]);
    until_both_vote(&bench);
    bench.ctl("n1", &["cluster", "two-node", "on"]);
    let (program, watch) = (next_program(&bench), bench.watch());
    for node in ["n2", "n1"] {
        upgrade(&bench, node, &program, &next_version());
        until_both_vote(&bench);
    }
    bench.lab.power_off("n2").unwrap();
    until_status(&bench, "n1", "voters down: n2. This node keeps its lease");
    bench.ctl("n1", &["fence", "confirm", "n2"]);
    bench.assert_no_failed_probes(watch);
}

/// The daemon keeps writing to its original standard output, so a pipe without a reader would kill it.
const SCRIPT: &str = r#"#!/bin/sh
case $1 in
start) (while echo "daemon $$"; do sleep 0.05; done) & echo $! >DIR/pid ;;
stop) kill $(cat DIR/pid); rm DIR/pid ;;
status) [ -e DIR/pid ] && kill -0 $(cat DIR/pid) || exit 3 ;;
esac
"#;

#[lab]
fn script_daemons_every_node_programs_and_mounts_survive_a_keeper_upgrade() {
    let Some(bench) = Bench::founded_with(&["n1"], "vm", agent_from_disk) else { return };
    let disk = match SharedDisk::make(&bench.lab.scratch().join("image")) {
        Ok(disk) => disk,
        Err(why) => return test_support::skip!("it needs root, mkfs.ext4 and a loop device: {why}"),
    };
    let dir = bench.lab.scratch().join("daemon").display().to_string();
    fs::create_dir(&dir).unwrap();
    let script = format!("{dir}/script");
    fs::write(&script, SCRIPT.replace("DIR", &dir)).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    bench.run_definition(&format!(
        "name = \"testpkg1\"\nnodes = [\"n1\"]\n\
         [[resource]]\nkind = \"filesystem\"\ndevice = {:?}\nmount = \"{dir}/srv\"\ntype = \"ext4\"\nunfenced = true\n\
         [[resource]]\nkind = \"script\"\nscript = {script:?}\ncheck = {{ every = \"100ms\" }}\n\
         [[resource]]\nkind = \"program\"\non = \"every-node\"\ncommand = [\"/bin/sleep\", \"515151\"]\n\
         check = {{ command = [\"/bin/true\"], every = \"100ms\" }}\n",
        disk.device()
    ));
    let log = bench.lab.place("n1").disk.join("var/log/pkgctl/packages/testpkg1.log");
    let lines = || fs::read_to_string(&log).unwrap_or_default().matches("daemon ").count();
    let pids = || {
        let all = bench.lab.processes("n1").unwrap();
        let sleeps = all.iter().find(|process| process.argv.contains(&"515151".to_owned())).map(|process| process.pid);
        (sleeps, fs::read_to_string(format!("{dir}/pid")).ok())
    };
    let mounts = || {
        let mounted = bench.lab.run_in("n1", &["cat", "/proc/self/mountinfo"], PATIENCE).unwrap().stdout;
        mounted.lines().find(|line| line.contains(disk.device())).map(str::to_owned)
    };
    bench.until("the daemon writes", || lines() > 0);
    let before = (bench.token(), pids(), mounts());
    assert!(before.1.0.is_some() && before.1.1.is_some() && before.2.is_some(), "{before:?}");

    let log_writers = || {
        let all = bench.lab.processes("n1").unwrap();
        all.iter().filter(|process| process.role() == Some("output")).map(|process| process.pid).collect::<Vec<_>>()
    };
    let old_writers = log_writers();
    assert!(!old_writers.is_empty());

    upgrade(&bench, "n1", &next_program(&bench), &next_version());
    bench.until("the new release writes the logs", || {
        let writers = log_writers();
        writers.len() == old_writers.len() && writers.iter().all(|writer| !old_writers.contains(writer))
    });
    let written = lines();
    bench.until("the daemon writes on, into the same log", || lines() > written + 20);
    assert_eq!((bench.token(), pids(), mounts()), before, "all of it is what it was");
    // The new keeper knows which package each inherited resource belongs to.
    bench.ctl("n1", &["stop", "testpkg1", "--everywhere"]);
    bench.until("nothing is left", || pids() == (None, None) && mounts().is_none());
}
