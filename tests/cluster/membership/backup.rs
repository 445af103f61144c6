//! `cluster backup` and `cluster restore`, across the loss of every node.

use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::support::bench::Bench;
use crate::support::repository::released_file;

const NODES: [&str; 2] = ["n1", "n2"];

fn json(bench: &Bench, words: &[&str]) -> Value {
    let said = bench.ctl("n1", &[words, &["--json"]].concat());
    said.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap_or_else(|| panic!("{said}"))
}

/// The settings and the keys in a backup file, without the fields that identify the cluster and its log.
fn contents(file: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(file).unwrap();
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let settings = ["nodes", "packages"].map(|part| lines[0]["settings"][part].clone());
    settings
        .into_iter()
        .chain(lines[1..].iter().flat_map(|line| [line["key"].clone(), line["value"].clone()]))
        .collect()
}

#[lab]
fn a_backup_of_0_3_0_is_restored_completely() {
    backup_is_restored_completely("0.3.0");
}

#[lab]
fn a_backup_of_0_4_0_is_restored_completely() {
    backup_is_restored_completely("0.4.0");
}

#[lab]
fn a_backup_of_0_5_0_is_restored_completely() {
    backup_is_restored_completely("0.5.0");
}

#[lab]
fn a_backup_of_0_6_0_is_restored_completely() {
    backup_is_restored_completely("0.6.0");
}

#[lab(basic)]
fn a_backup_of_0_7_0_is_restored_completely() {
    backup_is_restored_completely("0.7.0");
}

fn backup_is_restored_completely(release: &str) {
    let Some(bench) = Bench::founded(&NODES[..1]) else { return };
    let file = released_file(release, "cluster.backup").display().to_string();
    let again = bench.lab.scratch().join("again").display().to_string();
    assert_eq!(json(&bench, &["cluster", "restore", &file])["changed"], true);
    bench.ctl("n1", &["cluster", "backup", &again]);
    assert_eq!(contents(&again), contents(&file));
    bench.ctl("n1", &["run", "job"]);
    assert!(json(&bench, &["status", "job"])["view"]["token"].as_u64() > Some(1 << 32));
}

#[lab]
fn a_backup_restores_a_cluster_whose_nodes_were_all_destroyed() {
    let Some(bench) = Bench::founded(&NODES).map(Bench::join_all_and_run) else { return };
    let path = |name: &str| bench.lab.scratch().join(name).display().to_string();
    let (file, app) = (path("backup"), path("app.toml"));
    // `app` sorts before the package that it depends on.
    let text = "name = 'app'\nnodes = ['n1', 'n2']\nafter = ['testpkg1']\n[[resource]]\nkind = 'program'\n\
                command = ['/bin/sleep', '9999']\nenvironment = { PASSWORD = 'gehe\u{ef}m' }\n";
    std::fs::write(&app, text).unwrap();
    bench.ctl("n1", &["init", "app", "-f", &app]);
    bench.ctl("n1", &["kv", "set", "app/url", "one"]);
    bench.ctl("n1", &["node", "set", "n2", "memory=8"]);
    bench.ctl("n1", &["fence", "set", "n2", "--agent", "/bin/true", "--unchecked", "--option", "plug=2"]);
    bench.ctl("n2", &["cluster", "backup", &file]);
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(json(&bench, &["cluster", "restore", &file])["changed"], false);
    bench.ctl("n1", &["move", "testpkg1", "--to", "n2"]);
    let old_token = bench.token();

    for node in NODES {
        bench.lab.power_off(node).unwrap();
        std::fs::remove_dir_all(bench.lab.place(node).disk.join("var/lib/pkgctl")).unwrap();
    }
    for node in NODES {
        bench.lab.power_on(node).unwrap();
    }
    bench.agent_up("n1");
    bench.ctl("n1", &["cluster", "init", "--profile", "vm"]);
    let is_empty = || {
        bench.cluster()["packages"] == serde_json::json!([]) && bench.try_ctl("n1", &["kv", "get", "app/url"]).0 != 0
    };
    let refused = |file: &str, code: i32, words: &str| {
        let (exit, said) = bench.try_ctl("n1", &["cluster", "restore", file]);
        assert!(exit == code && said.contains(words) && said.contains("nothing was changed"), "{exit}: {said}");
    };
    refused(&file, 4, "not in this cluster: n2");
    bench.join("n2");
    let (whole, damaged) = (std::fs::read_to_string(&file).unwrap(), path("damaged"));
    for (text, words) in [
        (whole.replace("9999", "9998"), "checksum mismatch"),
        (whole[..whole.len() - 20].to_owned(), "truncated"),
        (String::new(), "not a backup header"),
    ] {
        std::fs::write(&damaged, text).unwrap();
        refused(&damaged, 2, words);
    }
    assert!(bench.ctl("n1", &["cluster", "restore", &file, "--dry-run"]).contains("package app"));
    assert!(is_empty());

    assert_eq!(json(&bench, &["cluster", "restore", &file])["changed"], true);
    assert_eq!(bench.package()["view"]["state"], "halted");
    bench.ctl("n1", &["cluster", "backup", &path("again")]);
    assert_eq!(contents(&path("again")), contents(&file));
    bench.ctl("n1", &["run", "testpkg1"]);
    let token = bench.token();
    assert!(token > old_token + (1 << 32), "{token} after {old_token}");
    bench.ctl("n1", &["run", "app"]);

    assert_eq!(json(&bench, &["cluster", "restore", &file])["changed"], false);
    bench.ctl("n1", &["kv", "set", "app/url", "two"]);
    refused(&file, 4, "key app/url");
    assert_eq!(json(&bench, &["cluster", "restore", &file, "--keep-existing"])["changed"], false);
    assert_eq!(bench.ctl("n1", &["kv", "get", "app/url"]).trim(), "two");
    assert_eq!(bench.token(), token);
    bench.ctl("n1", &["halt", "app"]);
    bench.ctl("n1", &["move", "testpkg1", "--to", "n2"]);
    assert!(bench.owner() == "n2" && bench.token() > token);
}
