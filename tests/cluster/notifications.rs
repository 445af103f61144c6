//! Each event causes exactly one notification, even across a change of leader.

use std::path::Path;

use pkgctl::lab::LabNode;
use serde_json::Value;

use super::bench::{Bench, agent};

/// An agent whose notification command fails until the file `open` exists, and then appends its input to the file
/// `told`.
fn notifying_agent(place: &LabNode) -> Vec<String> {
    let etc = place.disk.join("etc/pkgctl");
    std::fs::create_dir_all(&etc).unwrap();
    let shared = shared(&place.disk).display().to_string();
    let config = format!(
        "[[notify]]\nname = \"pager\"\ncommand = [\"/bin/sh\", \"-c\", \"test -e {shared}/open && cat >> {shared}/told\"]\n\
         severity = \"info\"\nevents = [\"moved\", \"taken_over\"]\n"
    );
    std::fs::write(etc.join("agent.toml"), config).unwrap();
    agent(place)
}

/// The directory that contains the disks of all nodes.
fn shared(disk: &Path) -> &Path {
    disk.parent().expect("a node's disk lies in the lab's directory")
}

#[lab]
fn each_event_is_delivered_once_even_if_the_leader_dies_before_delivery() {
    let Some(bench) = Bench::founded_with(&["n1", "n2", "n3"], "vm", notifying_agent) else { return };
    let bench = bench.join_all_and_run();
    let shared = shared(&bench.lab.place("n1").disk).to_owned();
    let delivered = || -> Vec<Value> {
        let text = std::fs::read_to_string(shared.join("told")).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    };
    let ids = |notices: &[Value]| notices.iter().map(|notice| notice["id"].as_u64().unwrap()).collect::<Vec<_>>();
    let begun = || bench.cluster().to_string().contains("\"pager\"") || bench.try_ctl("n1", &["notify", "test"]).0 == 1;
    bench.until("the test does not arrive", begun);
    std::fs::write(shared.join("open"), "").unwrap();
    let tested = bench.ctl("n1", &["notify", "test"]);
    assert!(tested.contains("pager: delivered"), "{tested}");
    assert_eq!(delivered().pop().unwrap()["events"], serde_json::json!(["test"]));
    // Earlier events are not reported: notifications begin shortly after the node becomes the leader, so the move is
    // repeated.
    bench.until("a move is told", || {
        let to = if bench.owner() == "n1" { "n2" } else { "n1" };
        bench.ctl("n3", &["move", "testpkg1", "--to", to]);
        delivered().iter().any(|notice| notice["events"] == serde_json::json!(["moved"]))
    });
    bench.ctl("n3", &["move", "testpkg1", "--to", "n1"]);
    bench.until("the last move is told", || {
        delivered().last().is_some_and(|notice| notice["sentence"].to_string().contains("to n1"))
    });

    // The leader commits a move, fails to deliver the notification, and loses power.
    std::fs::remove_file(shared.join("open")).unwrap();
    let before = delivered().len();
    bench.ctl("n3", &["raft", "start-election"]);
    bench.until("n3 leads", || bench.leader() == "n3");
    bench.ctl("n1", &["move", "testpkg1", "--to", "n2"]);
    let token = bench.token();
    bench.lab.power_off("n3").unwrap();
    bench.wait_for_new_leader("n1", "n3");
    std::fs::write(shared.join("open"), "").unwrap();
    bench.until("the next leader tells it", || ids(&delivered()).contains(&token));
    bench.ctl("n1", &["move", "testpkg1", "--to", "n1"]);
    let last = bench.token();
    bench.until("the next one is told too", || ids(&delivered()).contains(&last));
    assert_eq!(ids(&delivered()[before..]), [token, last], "each once, in order");
}
