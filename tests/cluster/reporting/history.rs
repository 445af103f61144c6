//! `pkgctl history`: every node reports a package's incidents and the duration of their phases.

use std::time::Duration;

use nix::sys::signal::Signal;
use pkgctl::lab::Moment;
use serde_json::Value;

use crate::support::bench::Bench;
use crate::support::pair::into_pair;
use crate::support::status::{incidents, last};

/// An incident's phases, each with its resource.
fn phases(incident: &Value) -> Vec<String> {
    let each = incident["phases"].as_array().cloned().unwrap_or_default();
    let word = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    each.iter()
        .map(|phase| format!("{} {}", word(&phase["what"]), word(&phase["resource"])).trim().to_owned())
        .collect()
}

#[lab]
fn every_node_reports_the_phases_of_a_failover_a_move_and_a_restart() {
    let Some(bench) = Bench::new_with_short_leases(&["n1", "n2", "n3"]) else { return };
    let start = last(&bench, "n3", "start");
    assert_eq!((&start["to"], start["away"].is_null()), (&"n1".into(), true), "{start}");

    bench.signal_role("n1", "demo-program", Signal::SIGKILL);
    let restart = last(&bench, "n3", "restart");
    assert_eq!(phases(&restart), ["failure program", "start program"], "{restart}");

    let before_move = Moment::now();
    bench.ctl("n1", &["move", "testpkg1", "--to", "n2"]);
    let moved = last(&bench, "n3", "move");
    assert_eq!((&moved["from"], &moved["to"], &moved["reason"]), (&"n1".into(), &"n2".into(), &"asked".into()));
    assert_eq!(phases(&moved), ["stop program", "stop ip", "start ip", "start program"], "{moved}");

    let watch = bench.watch();
    let lost = Moment::now();
    bench.lab.power_off("n2").unwrap();
    bench.answered_by(&watch, lost, "n1");
    let failover = last(&bench, "n3", "failover");
    assert_eq!(
        (&failover["from"], &failover["to"], &failover["reason"]),
        (&"n2".into(), &"n1".into(), &"silent".into())
    );
    assert_eq!(phases(&failover), ["silence", "agreement", "start ip", "start program"], "{failover}");
    // The downtime includes the owner's whole lease, counted from its last renewal.
    let away = Duration::from_millis(failover["away"].as_u64().unwrap());
    assert!((Duration::from_secs(1)..Moment::now().since(before_move)).contains(&away), "{failover}");
    let bars = bench.ctl("n3", &["history", &failover["id"].to_string()]);
    assert!(bars.contains("failover n2 → n1") && bars.matches('█').count() > 20, "{bars}");

    // A restarted agent reports the same incident, and so does the other node.
    bench.kill_role("n3", "agent");
    bench.agent_up("n3");
    for node in ["n3", "n1"] {
        bench.until("a node tells the same", || incidents(&bench, node).contains(&failover));
    }
}

#[lab]
fn an_outage_without_quorum_has_its_real_beginning_and_cause_on_every_node() {
    const WITHOUT_QUORUM: Duration = Duration::from_secs(12);
    let Some(bench) = Bench::new_with_short_leases(&["n1", "n2", "n3"]) else { return };
    bench.make_leader("n1");
    bench.lab.power_off("n2").unwrap();
    let lost = bench.lab.power_off("n1").unwrap();
    // The survivor's keeper remembers the loss.
    bench.until("the lease has ended", || Moment::now().since(lost) > WITHOUT_QUORUM / 2);
    bench.kill_role("n3", "agent");
    bench.until("the outage has lasted", || Moment::now().since(lost) > WITHOUT_QUORUM);
    for node in ["n1", "n2"] {
        bench.lab.power_on(node).unwrap();
    }
    bench.wait_for_all_nodes();
    for node in ["n1", "n2", "n3"] {
        let is_explained = |incident: &Value| incident["away"].is_u64() && incident["away_is_lower_bound"].is_null();
        bench.until("the outage is dated", || incidents(&bench, node).last().is_some_and(is_explained));
        let all = incidents(&bench, node);
        assert_eq!(all[1]["why"], "quorum was lost: n3 could not reach n1, n2", "{all:?}");
        let away = Duration::from_millis(all.last().unwrap()["away"].as_u64().unwrap());
        assert!((WITHOUT_QUORUM..Moment::now().since(lost) + Duration::from_secs(1)).contains(&away), "{all:?}");
    }
}

#[lab]
fn the_outage_of_a_pair_lasts_until_its_lost_owner_returns() {
    const WITHOUT_OWNER: Duration = Duration::from_secs(8);
    let Some(bench) = Bench::with_short_leases(&["n1", "n2"]) else { return };
    let bench = into_pair(bench);
    let lost = bench.lab.power_off("n1").unwrap();
    bench.until("the outage has lasted", || Moment::now().since(lost) > WITHOUT_OWNER);
    bench.lab.power_on("n1").unwrap();
    let is_whole = |incident: &Value| incident["away"].as_u64().map(Duration::from_millis) >= Some(WITHOUT_OWNER);
    bench.until("the outage is dated", || incidents(&bench, "n2").last().is_some_and(is_whole));
    let is_named = || bench.ctl("n2", &["history", "--json"]).contains("quorum was lost: n2 could not reach n1");
    bench.until("the cause is named", is_named);
}

#[lab]
fn the_history_names_a_failed_restart_a_planned_restart_and_a_shutdown() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    bench.join("n2");
    bench.join("n3");
    // Only the program's second start fails.
    let scratch = bench.lab.scratch().display();
    let script = format!("mkdir {scratch}/first || ! mkdir {scratch}/second || exit 7; exec sleep 1000");
    bench.run_definition(&format!(
        "name = 'testpkg1'\nnodes = ['n1', 'n2', 'n3']\n\
         [[resource]]\nname = 'proxy'\nkind = 'program'\ncommand = ['/bin/sleep', '2000']\non = 'every-node'\n\
         [[resource]]\nname = 'app'\nkind = 'program'\ncommand = ['/bin/sh', '-c', '{script}']\nrestarts = 1\n"
    ));
    bench.signal_role("n1", "1000", Signal::SIGKILL);
    let failover = last(&bench, "n3", "failover");
    assert!(failover["why"].to_string().contains("exit code 7"), "{failover}");

    let known = incidents(&bench, "n3").len();
    bench.ctl("n3", &["restart", "testpkg1"]);
    let new = incidents(&bench, "n3").split_off(known);
    assert!(!new.is_empty() && new.iter().all(|it| it["kind"] == "restart" && it["reason"] == "asked"), "{new:?}");

    let owner = bench.owner();
    bench.ctl(&owner, &["node", "leave"]);
    let moved = last(&bench, "n1", "move");
    assert!(moved["why"].to_string().contains(&format!("{owner} is shutting down")), "{moved}");
}
