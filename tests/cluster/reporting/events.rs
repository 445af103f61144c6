//! Every event reaches the history, the audit trail and the notifications, however many packages there are or were.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use pkgctl::lab::{Crowd, LabNode, Moment, wait_until};
use serde_json::{Value, json};

use crate::support::bench::{Bench, PATIENCE, agent};
use crate::support::notifications::{configure, log_file, logging_with, sent_by};
use crate::support::status::incidents;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn logging_warnings(place: &LabNode) -> Vec<String> {
    logging_with(place, "")
}

fn notices(bench: &Bench) -> Vec<Value> {
    sent_by(bench, "n1").lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// The list that a command prints with `--json`.
fn list(bench: &Bench, node: &str, words: &[&str]) -> Vec<Value> {
    let said = bench.ctl(node, &[words, &["--json"]].concat());
    serde_json::from_str(said.lines().next().unwrap()).unwrap()
}

/// Defines and deletes packages, each with its own name.
fn churn(bench: &Bench, count: usize) {
    for number in 0..count {
        let name = format!("job{number}");
        let text = format!("name = '{name}'\nnodes = ['n1']\n[[resource]]\nkind = 'program'\ncommand = ['/bin/true']");
        let body = json!({"definition": pkgctl::package::parse(&name, &text).unwrap()}).to_string();
        let path = format!("/v1/packages/{name}");
        assert_eq!(bench.request("n1", "PUT", &path, &body), Some(200));
        let revision = bench.get("n1", &format!("{path}/view")).unwrap()["revision"].take();
        assert_eq!(bench.request("n1", "DELETE", &format!("{path}?revision={revision}"), ""), Some(200));
    }
}

fn taking_snapshots(place: &LabNode) -> Vec<String> {
    let command = format!("['/bin/sh', '-c', 'cat >> {}']", log_file(place).display());
    configure(place, &format!("snapshot_period = 100\n[[notify]]\ncommand = {command}\n"));
    agent(place)
}

#[lab]
fn old_names_hide_no_failover_and_a_node_that_missed_them_says_so() {
    let Some(bench) = Bench::founded_with(&NODES, "default", taking_snapshots) else { return };
    let bench = bench.join_all_and_run();
    let lost = bench.lab.power_off("n3").unwrap();
    // The leader keeps its log for a member that has answered within 10 s. Later, n3 needs a snapshot.
    bench.until("n3 has been silent for long", || Moment::now().since(lost) > Duration::from_secs(11));
    churn(&bench, 900);
    bench.lab.power_on("n3").unwrap();
    bench.wait_for_all_nodes();
    bench.until("n3 names its gap", || bench.ctl("n3", &["history"]).contains("has a gap"));
    assert!(bench.ctl("n3", &["history", "--changes"]).contains("has a gap"));
    assert!(!bench.ctl("n2", &["history"]).contains("gap"));
    assert_eq!(list(&bench, "n2", &["history", "--changes"]).iter().filter(|it| it["what"] == "deleted").count(), 900);

    let token = bench.token();
    bench.lab.power_off("n1").unwrap();
    bench.wait_for_new_ownership(token);
    let is_failover = |notice: &Value| notice["sentence"].to_string().contains("testpkg1 fails over to n2");
    bench.until("the failover is notified", || notices(&bench).iter().any(is_failover));
    for node in ["n2", "n3"] {
        bench.until("the failover is listed", || incidents(&bench, node).iter().any(|it| it["kind"] == "failover"));
    }
    assert!(bench.ctl("n2", &["status", "testpkg1", "--json"]).contains("taken_over"));
    assert!(bench.ctl("n2", &["history", "n1"]).contains("failover n1 → n2"));
    assert!(bench.ctl("n2", &["history", "n3"]).contains("no incidents for node 'n3'"));
    assert_eq!(bench.get("n2", "/v1/audit?limit=3").unwrap().as_array().unwrap().len(), 3);
}

pub fn a_lost_node_and_a_halt_of_a_thousand_packages_are_reported_whole() {
    const SIZE: usize = 1000;
    let Some(bench) = Bench::founded_with(&NODES, "vm", logging_warnings) else { return };
    NODES[1..].iter().for_each(|node| bench.join(node));
    let crowd = Crowd::new(&bench.lab, &NODES, SIZE);
    crowd.define("n1").unwrap();
    crowd.run("n1").unwrap();
    let all_up = |nodes: &[&str]| {
        wait_until(PATIENCE * 6, || crowd.roll("n1").filter(|roll| roll.up_on(nodes) == SIZE)).unwrap()
    };
    let before = all_up(&NODES);
    let moved: BTreeSet<String> =
        before.up.iter().filter(|(_, up)| up.0 == "n3").map(|(name, _)| name.to_string()).collect();
    assert!(moved.len() > SIZE / 4);
    bench.lab.power_off("n3").unwrap();
    all_up(&NODES[..2]);

    let name = |value: &Value| value.as_str().unwrap().to_owned();
    let notified = || -> BTreeSet<String> {
        notices(&bench).iter().flat_map(|notice| notice["packages"].as_array().unwrap().iter().map(name)).collect()
    };
    bench.until("every failover is notified", || notified().is_superset(&moved));
    bench.ctl("n1", &["halt", "--all", "--yes"]);
    for node in &NODES[..2] {
        let packages = |words: &[&str], key: &str, value: &str| -> BTreeSet<String> {
            list(&bench, node, words).iter().filter(|it| it[key] == value).map(|it| name(&it["package"])).collect()
        };
        assert_eq!(packages(&["history", "--changes"], "what", "stopped").len(), SIZE, "{node}");
        assert_eq!(packages(&["history"], "kind", "failover"), moved, "{node}");
        assert_eq!(packages(&["history"], "kind", "stop").len(), SIZE, "{node}");
    }
}

/// The command logs a notification, and ends only once the file `go` exists.
fn delivering_slowly(place: &LabNode) -> Vec<String> {
    let (log, go) = (log_file(place), place.disk.with_file_name("go"));
    let script = format!("cat >> {}; until test -e {}; do sleep 0.05; done", log.display(), go.display());
    configure(place, &format!("[[notify]]\ncommand = ['/bin/sh', '-c', '{script}']\nevents = ['moved']\n"));
    agent(place)
}

#[lab]
fn a_restart_of_the_leader_during_a_delivery_repeats_no_notification() {
    let Some(bench) = Bench::founded_with(&NODES, "vm", delivering_slowly) else { return };
    let bench = bench.join_all_and_run();
    bench.ctl("n3", &["move", "testpkg1"]);
    bench.until("the delivery has begun", || notices(&bench).len() == 1);
    let leader = bench.leader();
    bench.signal_role(&leader, "agent", Signal::SIGTERM);
    bench.until("the agent waits", || bench.lab.console(&leader).contains("waiting for a notification"));
    fs::write(bench.lab.place("n1").disk.with_file_name("go"), "").unwrap();
    for node in NODES {
        bench.wait_for_all_nodes();
        bench.agent_up(node);
        bench.terminate_role(node, "agent");
    }
    bench.wait_for_all_nodes();
    bench.until("the package moves back", || bench.try_ctl("n1", &["move", "testpkg1", "--to", "n1"]).0 == 0);
    let last = bench.token();
    bench.until("the next move is notified", || notices(&bench).iter().any(|notice| notice["id"] == last));
    assert_eq!(notices(&bench).len(), 2);
}

#[lab]
fn ten_queries_of_a_long_history_are_complete_and_need_little_memory() {
    const FILES: usize = 10;
    let Some(bench) = Bench::new(&["n1", "n2"]) else { return };
    bench.ctl("n1", &["move", "testpkg1"]);
    let directory = bench.lab.place("n1").disk.join("var/lib/pkgctl/history");
    let own = fs::read_dir(&directory).unwrap().next().unwrap().unwrap().path();
    let lines = || fs::read_to_string(&own).unwrap();
    bench.until("the move is archived", || lines().matches(r#""what":"running""#).count() == 2);
    // Full files of this package's events precede the node's own.
    let events: Vec<Value> = lines().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let events: Vec<&Value> = events.iter().filter(|event| event["package"] == "testpkg1").collect();
    let text: String = events.iter().flat_map(|event| [event.to_string(), "\n".to_owned()]).collect();
    let copies = (2 << 20) / text.len();
    fs::rename(&own, directory.join(format!("{:020}.jsonl", FILES + 1))).unwrap();
    for number in 1..=FILES {
        fs::write(directory.join(format!("{number:020}.jsonl")), text.repeat(copies)).unwrap();
    }

    let processes = bench.lab.processes("n1").unwrap();
    let pid = processes.iter().find(|process| process.argv.iter().any(|word| word == "agent")).unwrap().pid;
    let kibibytes = |field: &str| -> u64 {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB")?.parse().ok()).unwrap()
    };
    let before = kibibytes("VmRSS:");
    let socket = bench.lab.place("n1").disk.join("run/pkgctl/api.sock");
    let queries: Vec<_> = (0..10)
        .map(|number| {
            let answer = bench.lab.scratch().join(format!("answer{number}"));
            let url = if number % 2 == 0 { "http://pkgctl/v1/incidents" } else { "http://pkgctl/v1/audit" };
            let mut curl = std::process::Command::new("curl");
            curl.args(["-sf", url, "--unix-socket"]).arg(&socket).arg("-o").arg(&answer);
            (curl.spawn().unwrap(), answer)
        })
        .collect();
    for (mut curl, answer) in queries {
        assert!(curl.wait().unwrap().success());
        let items: Vec<serde::de::IgnoredAny> = serde_json::from_slice(&fs::read(answer).unwrap()).unwrap();
        assert!(items.len() >= FILES * copies, "{}", items.len());
    }
    let added = kibibytes("VmHWM:") - before;
    assert!(added < 50_000, "the agent has grown by {added} KiB");
}

#[lab]
fn a_history_that_cannot_be_written_is_a_warning_and_is_completed_after_the_repair() {
    let Some(bench) = Bench::new(&["n1", "n2"]) else { return };
    let directory = bench.lab.place("n1").disk.join("var/lib/pkgctl/history");
    let archived = || -> String {
        fs::read_dir(&directory).unwrap().map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect()
    };
    bench.until("the start is archived", || archived().contains(r#""what":"running""#));
    // The writer takes this for its newest file.
    let obstacle = directory.join(format!("{:020}.jsonl", u64::MAX));
    fs::create_dir(&obstacle).unwrap();
    bench.ctl("n1", &["move", "testpkg1"]);
    let warns = || bench.ctl("n1", &["status"]).contains("cannot record events");
    bench.until("status warns", warns);
    fs::remove_dir(&obstacle).unwrap();
    bench.ctl("n1", &["move", "testpkg1"]);
    bench.until("the warning ends", || !warns());
    bench.until("both moves are archived once", || archived().matches(r#""what":"moved""#).count() == 2);
}
