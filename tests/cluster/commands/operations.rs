//! `node list`, `halt --all`, `status --here`, the steps of `cluster init`, and user names that look like commands.

use std::fs;

use pkgctl::lab::Direction;
use serde_json::json;

use crate::support::bench::Bench;
use crate::support::commands::{expect, json, run, run_script};
use crate::support::packages::{cluster, init, program, start};

fn sleeper() -> String {
    program("main", &["/bin/sleep", "1000"])
}

fn client_directory(bench: &Bench, user: &str) -> String {
    bench.lab.scratch().join(user).display().to_string()
}

#[lab]
fn node_list_and_status_here_follow_an_owner_into_isolation() {
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    bench.wait_for_all_nodes();
    bench.make_leader("n2");
    start(&bench, "web", &sleeper());
    bench.ctl("n1", &["node", "drain", "n3"]);
    bench.ctl("n1", &["maintenance", "on", "--node", "n3"]);

    let (code, list) = json(&bench, "node list");
    assert_eq!((code, &list["stale"], &list["nodes"][0]["packages"]), (0, &json!(false), &json!(["web"])), "{list}");
    let version = bench.cluster()["local"]["agent_version"].take();
    for node in list["nodes"].as_array().unwrap() {
        assert_eq!((&node["state"], &node["role"]), (&json!("up"), &json!("voter")), "{list}");
        assert_eq!(node["agent_version"], version, "{list}");
        assert_eq!(node["drained"].is_object(), node["name"] == "n3", "{list}");
        assert_eq!(node["maintenance"].is_object(), node["name"] == "n3", "{list}");
    }
    expect(run(&bench, "n2", "node list"), 0, "drained, maintenance");
    bench.ctl("n1", &["maintenance", "on", "--node", "n3", "--for", "1h"]);
    expect(run(&bench, "n1", "node list"), 0, "drained, maintenance until");
    bench.ctl("n1", &["maintenance", "off", "--node", "n3"]);

    expect(run(&bench, "n1", "status web --here"), 0, "runs here (n1)");
    expect(run(&bench, "n2", "status web --here"), 12, "its owner is n1");
    expect(run(&bench, "n2", "status web --here --json"), 12, "\"here\":false");
    expect(run(&bench, "n1", "status other --here"), 4, "other");
    expect(run(&bench, "n1", "status --here"), 2, "PACKAGE");
    expect(run(&bench, "n1", "status web --here --check"), 3, "cannot be used with");
    expect(run(&bench, "n1", "status web --here --endpoint 127.0.0.1"), 2, "only the local agent");

    bench.lab.cut("n1", Direction::Both).unwrap();
    bench.until("n2 runs the package", || run(&bench, "n2", "status web --here").0 == 0);
    expect(run(&bench, "n1", "status web --here"), 12, "holds no lease");
    let list = json(&bench, "node list").1;
    assert_eq!((&list["stale"], &list["nodes"][1]["state"]), (&json!(true), &json!("unknown")), "{list}");
    assert!(list["nodes"][1]["agent_version"].is_null(), "{list}");
}

#[lab]
fn halt_all_stops_dependents_first_and_prints_how_to_undo_it() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    expect(run(&bench, "n1", "halt --all"), 0, "no package to halt");
    let order = bench.lab.scratch().join("order");
    let body = |name: &str| {
        let order = order.display();
        let script = format!("trap 'echo {name} >> {order}; exit' TERM; touch {order}.{name}; sleep 1000 & wait");
        program("main", &["/bin/sh", "-c", &script])
    };
    start(&bench, "db", &body("db"));
    start(&bench, "web", &format!("after = ['db']\n{}", body("web")));
    bench.until("both traps are set", || ["db", "web"].iter().all(|name| order.with_extension(name).exists()));
    expect(init(&bench, "idle", &sleeper(), &[]), 0, "is stored");
    bench.ctl("n1", &["stop", "db", "--node", "n2"]);
    expect(run(&bench, "n1", "halt --all db"), 2, "cannot be used with");

    let dir = client_directory(&bench, "ops");
    bench.ctl("n1", &["cluster", "client", "ops", "--role", "operator", "--packages", "web", "--out", &dir]);
    expect(run(&bench, "n1", &format!("--client {dir}/client.toml halt --all")), 4, "`pkgctl halt web`");
    bench.ctl("n1", &["maintenance", "on", "db"]);
    expect(run(&bench, "n1", "halt --all"), 4, "`pkgctl maintenance off db`");
    bench.ctl("n1", &["maintenance", "off", "db"]);
    let (code, screen) = run_script(&bench, "n1", r#"echo no | script -qec "$PKGCTL halt --all" /dev/null"#);
    assert!(code != 0 && screen.contains("this stops 2 packages on all nodes: db, web"), "exit {code}: {screen}");
    assert_eq!(json(&bench, "status web").1["view"]["desired"], "running");

    let output = bench.ctl("n1", &["halt", "--all", "-v"]);
    for line in ["  pkgctl run db web\n", "  pkgctl stop db --node n2\n", "  db: halted", "  web: halted"] {
        assert!(output.contains(line), "{line} is not in {output}");
    }
    assert_eq!(fs::read_to_string(&order).unwrap(), "web\ndb\n");
    let (code, again) = json(&bench, "halt --all");
    assert_eq!((code, &again["changed"], &again["run_command"]), (0, &json!(false), &json!(null)), "{again}");

    bench.ctl("n1", &["run", "idle"]);
    bench.ctl_briefly("n1", &["restart", "idle"]);
    bench.ctl_briefly("n1", &["stop", "idle"]);
    bench.ctl_briefly("n1", &["halt", "idle"]);
    bench.ctl("n1", &["run", "idle"]);
    let (code, one) = json(&bench, "halt --all --yes");
    assert_eq!((code, &one["run_command"]), (0, &json!("pkgctl run idle")), "{one}");
    assert_eq!(one["packages"][0]["state"], "halted", "{one}");
}

#[lab]
fn a_new_user_named_like_a_command_needs_a_role() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let dir = client_directory(&bench, "list");
    expect(run(&bench, "n1", &format!("cluster client list --out {dir}")), 2, "`pkgctl cluster clients`");
    expect(run(&bench, "n1", &format!("cluster client delete --out {dir}")), 2, "`pkgctl cluster revoke NAME`");
    assert!(!fs::exists(&dir).unwrap());
    assert_eq!(json(&bench, "cluster clients").1, json!([]));

    expect(run(&bench, "n1", &format!("cluster client list --role viewer --out {dir}")), 0, "issued");
    expect(run(&bench, "n1", &format!("cluster client list --out {dir}-renewed")), 0, "issued");
    expect(run(&bench, "n1", "cluster clients"), 0, "viewer");
}

#[lab]
fn cluster_init_never_says_that_the_node_is_outside_a_cluster() {
    let Some(bench) = Bench::bare(&["n1"]) else { return };
    let output = bench.ctl("n1", &["cluster", "init", "--profile", "vm"]);
    assert!(output.contains("the cluster is up") && !output.contains("not in a cluster"), "{output}");
}
