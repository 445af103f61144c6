//! Members of two neighbouring releases in one cluster, and what an earlier release has stored.
//!
//! `tests/released/VERSION` holds a node's directory as that release left it, and what it must show. The program itself is
//! looked for in `../shared/released/VERSION/pkgctl.xz` beside the checkout, or where `PKGCTL_RELEASED` says; a test that does not
//! find it says so.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use nix::sys::signal::Signal;
use pkgctl::lab::{LabNode, LabSpec};
use serde_json::Value;

use super::bench::{Bench, PATIENCE, PKGCTL, lab_of};

const RELEASE: &str = "0.1.0";

fn kept(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(RELEASE).join(name)
}

/// The program of that release, unpacked once; none where it is not to be had.
fn released_program() -> Option<&'static Path> {
    static PROGRAM: OnceLock<Option<PathBuf>> = OnceLock::new();
    let found = PROGRAM.get_or_init(|| {
        if let Some(given) = std::env::var_os("PKGCTL_RELEASED") {
            return Some(PathBuf::from(given));
        }
        let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../shared/released/{RELEASE}/pkgctl.xz"));
        let packed = Some(packed).filter(|packed| packed.exists())?;
        let unpacked =
            Command::new("xz").arg("-dc").arg(packed).output().ok().filter(|output| output.status.success())?;
        let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("pkgctl-{RELEASE}"));
        place(&program, &unpacked.stdout);
        Some(program)
    });
    if found.is_none() {
        test_support::skip!("the program of release {RELEASE} is not here (PKGCTL_RELEASED)");
    }
    found.as_deref()
}

/// Puts a program where another may be running.
fn place(at: &Path, program: &[u8]) {
    let beside = at.with_extension("new");
    fs::write(&beside, program).unwrap();
    fs::set_permissions(&beside, fs::Permissions::from_mode(0o755)).unwrap();
    fs::rename(&beside, at).unwrap();
}

fn json_of(text: &str) -> Value {
    text.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap_or_default()
}

/// What must not change of a package: everything but how it does at the moment.
fn lasting(status: &Value) -> BTreeMap<String, Value> {
    let packages = status["packages"].as_array().cloned().unwrap_or_default();
    let lasting = |package: Value| {
        let resources: Vec<Value> =
            package["resources"].as_array().unwrap().iter().map(|said| said["resource"].clone()).collect();
        let permitted: Vec<Value> =
            package["nodes"].as_array().unwrap().iter().map(|node| node["permitted"].clone()).collect();
        let name = package["name"].as_str().unwrap().to_owned();
        (name, serde_json::json!([package["revision"], package["desired"], resources, permitted]))
    };
    packages.into_iter().map(lasting).collect()
}

#[lab]
fn what_the_first_release_stored_opens_whole() {
    // It was made by a node that listens on its own loopback.
    let run =
        |place: &LabNode| [PKGCTL, "--root", &place.disk.display().to_string(), "agent"].map(str::to_owned).to_vec();
    let Some(lab) = lab_of(LabSpec::new(PKGCTL, &["n1"]).command(run).powered_off()) else { return };
    // Its first directory is the node's disk.
    let unpacked =
        Command::new("tar").arg("-xJf").arg(kept("node.tar.xz")).arg("-C").arg(lab.scratch()).status().unwrap();
    assert!(unpacked.success(), "tar and xz are needed");
    lab.power_on("n1").unwrap();
    let bench = Bench::over(lab, &["n1"]);
    let expected: Value = serde_json::from_slice(&fs::read(kept("expected-status.json")).unwrap()).unwrap();
    let job = |status: &Value| {
        let packages = status["packages"].as_array().cloned().unwrap_or_default();
        packages.into_iter().find(|package| package["name"] == "job").unwrap_or_default()
    };
    let expected_token = job(&expected)["token"].as_u64();
    // Until the lease of that time has ended, what was stored of its owner stands: tokens only rise.
    let again = |job: &Value| job["state"] == "running" && job["token"].as_u64() > expected_token;
    bench.until("its package runs again", || again(&job(&bench.cluster())));
    let status = bench.cluster();
    assert_eq!(lasting(&status), lasting(&expected));
    for key in ["id", "name", "profile", "datagram_keys"] {
        assert_eq!(status["cluster"][key], expected["cluster"][key], "{key}");
    }

    // Keys and values with all that is known of them; the first line says of what moment they are.
    let saved = bench.ctl("n1", &["kv", "save"]);
    let keys = |text: &str| text.lines().map(json_of).filter(|line| line["key"].is_string()).collect::<Vec<_>>();
    let was = fs::read_to_string(kept("expected-kv.txt")).unwrap();
    assert_eq!(keys(&saved), keys(&was));
    assert!(keys(&was).len() > 100);
    let fences: Value = serde_json::from_slice(&fs::read(kept("expected-fence.json")).unwrap()).unwrap();
    assert_eq!(json_of(&bench.ctl("n1", &["fence", "show", "n1", "--json"]))["device"], fences[0]["device"]);

    // An operator's certificate of that time still opens the door.
    let config = bench.lab.scratch().join("config");
    fs::create_dir_all(&config).unwrap();
    fs::rename(bench.lab.scratch().join("alice"), config.join("pkgctl")).unwrap();
    let config = format!("XDG_CONFIG_HOME={}", config.display());
    let as_alice = ["env", &config, PKGCTL, "kv", "get", "app/url"];
    let said = bench.lab.run_in("n1", &as_alice, PATIENCE).unwrap();
    assert_eq!(said.stdout.trim(), "http://10.0.0.101/", "{said:?}");
}

/// Each node runs the program on its own disk, as it would from `/usr/bin`.
fn own_program(place: &LabNode) -> PathBuf {
    place.disk.join("pkgctl")
}

fn agent_from_disk(place: &LabNode) -> Vec<String> {
    let program = own_program(place);
    if !program.exists() {
        let released = released_program().expect("looked for before the lab was built");
        fs::create_dir_all(&place.disk).unwrap();
        fs::copy(released, &program).unwrap();
    }
    let (program, disk) = (program.display().to_string(), place.disk.display().to_string());
    let listen = format!("{}:7420", place.address);
    [&program, "--root", &disk, "agent", "--name", &place.name, "--listen", &listen].map(str::to_owned).to_vec()
}

fn level(bench: &Bench) -> Option<u64> {
    bench.cluster()["cluster"]["level"].as_u64()
}

/// Replaces a node's program, then its agent and, where nothing runs, its keeper, as the package's scripts would.
fn upgrade(bench: &Bench, node: &str) {
    place(&own_program(bench.lab.place(node)), &fs::read(PKGCTL).unwrap());
    bench.signal_role(node, "agent", Signal::SIGTERM);
    let version = |key: &str| json_of(&bench.try_ctl(node, &["status", "--json"]).1)["local"][key].clone();
    bench.until("the new agent answers", || version("agent_version") == env!("CARGO_PKG_VERSION"));
    bench.whole();
    if bench.owner() != node {
        bench.signal_role(node, "keeper", Signal::SIGTERM);
        bench.until("the new keeper serves", || version("keeper_version") == env!("CARGO_PKG_VERSION"));
        bench.whole();
    }
}

#[lab]
fn a_cluster_is_upgraded_node_by_node_while_its_package_runs() {
    if released_program().is_none() {
        return;
    }
    let Some(bench) = Bench::founded_with(&["n1", "n2", "n3"], "vm", agent_from_disk) else { return };
    let bench = bench.grown();
    let (owner, token, pid) = (bench.owner(), bench.token(), bench.program_pid());
    assert_eq!((owner.as_str(), level(&bench)), ("n1", Some(1)));
    let watch = bench.watch();

    upgrade(&bench, "n3");
    bench.ctl("n3", &["kv", "set", "a", "from the new one"]);
    assert_eq!(bench.ctl("n1", &["kv", "get", "a"]).trim(), "from the new one");
    // The leader is of the old release, and would store it without what it does not know.
    let file = bench.lab.scratch().join("web.toml");
    let web = "name = \"web\"\nnodes = [\"n3\"]\n[[resource]]\nkind = \"program\"\ncommand = [\"/bin/sleep\", \"9\"]\ncheck = { command = [\"/bin/true\"] }\n";
    fs::write(&file, web).unwrap();
    let (code, said) = bench.try_ctl("n3", &["init", "web", "-f", file.to_str().unwrap()]);
    assert!(code == 4 && said.contains("0.2.0 or later on every member"), "{code}: {said}");
    upgrade(&bench, "n2");
    // Whichever leads, nothing is written that the last one could not read: it goes on taking part.
    for node in ["n1", "n2", "n3"] {
        bench.ctl(node, &["kv", "set", "b", node]);
        assert_eq!(bench.ctl("n1", &["kv", "get", "b"]).trim(), node);
    }
    assert_eq!(json_of(&bench.ctl("n2", &["status", "--json"]))["cluster"]["level"], 1);
    bench.still_answering(&watch, 100);
    assert_eq!((bench.owner(), bench.token(), bench.program_pid()), (owner, token, pid), "nothing was disturbed");

    // The last one's agent comes first: the package stays where it is, under the old keeper.
    upgrade(&bench, "n1");
    assert_eq!((bench.owner().as_str(), bench.token(), bench.program_pid()), ("n1", token, bench.program_pid()));
    bench.until("every member can read more", || level(&bench) == Some(2));
    bench.nothing_failed(watch);
    bench.ctl("n2", &["move", "testpkg1", "--to", "n2"]);
    upgrade(&bench, "n1");
    assert_eq!(bench.owner(), "n2");

    // Whoever is put back to the old release is told to install the new one, and harms nobody.
    place(&own_program(bench.lab.place("n3")), &fs::read(released_program().unwrap()).unwrap());
    bench.signal_role("n3", "agent", Signal::SIGTERM);
    bench.until("the others say who is too old", || {
        let said = bench.ctl("n1", &["status"]);
        said.contains("n3 runs pkgctl 0.1.0") || said.contains("n3 is silent") || said.contains("voters down: n3")
    });
    bench.ctl("n1", &["kv", "set", "c", "goes on"]);
}
