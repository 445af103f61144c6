//! `status P --check` as the cluster's findings about that package, and what the overviews show of each package.

use std::fs;

use pkgctl::lab::floating_address;

use crate::support::bench::Bench;
use crate::support::commands::{expect, json, run, until_status};
use crate::support::packages::{cluster, program, start};
use crate::support::pair::into_pair;
use crate::support::shell::drops;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const SLEEP: [&str; 2] = ["/bin/sleep", "9999"];

fn tolerant_cluster() -> Option<Bench> {
    let bench = cluster(&NODES)?;
    bench.until("a node may fail", || bench.cluster()["cluster"]["survives"] == 1);
    Some(bench)
}

#[track_caller]
fn until_ok(bench: &Bench, package: &str) {
    let check = || run(bench, "n1", &format!("status {package} --check")).1;
    bench.until_observed("the package's check passes", check, |said| said.starts_with("PKGCTL OK"));
}

#[lab]
fn each_package_without_a_standby_warns_however_many_there_are() {
    let Some(bench) = tolerant_cluster() else { return };
    let names = ["p1", "p2", "p3", "p4", "p5"];
    for name in names {
        start(&bench, name, &program("app", &SLEEP));
    }
    for name in &names[1..] {
        bench.ctl("n1", &["stop", name, "--node", "n2"]);
        expect(run(&bench, "n3", &format!("status {name} --check")), 1, &format!("'{name}' has no standby"));
    }
    expect(run(&bench, "n3", "status p1 --check"), 0, "OK");
    assert_eq!(run(&bench, "n3", "status").1.matches("no standby").count(), 1);

    bench.lab.power_off("n2").unwrap();
    bench.until("the standby is down", || run(&bench, "n1", "status p1 --check").1.contains("voters down: n2"));
    expect(run(&bench, "n1", "status p1 --check"), 1, "WARNING");
}

#[lab]
fn a_base_serves_while_its_move_waits_for_a_dependent() {
    let Some(bench) = tolerant_cluster() else { return };
    let hold = bench.lab.scratch().join("hold").display().to_string();
    let slow_stop = |name: &str| {
        fs::write(format!("{hold}.{name}"), "").unwrap();
        let line =
            format!("trap 'while [ -e {hold}.{name} ]; do sleep 0.1; done; exit 0' TERM; while :; do sleep 0.1; done");
        program("app", &["/bin/sh", "-c", &line]) + "stop_timeout = '10m'\n"
    };
    start(&bench, "base", &slow_stop("base"));
    start(&bench, "worker", &format!("after = ['base']\n{}", slow_stop("worker")));
    let is_missed = || {
        let overview = bench.get("n3", "/v1/overview").unwrap();
        (overview["packages"][0]["state"] == "moving").then(|| overview["packages"][0]["missed"] == true)
    };

    bench.ctl("n1", &["move", "base", "--no-wait"]);
    expect(run(&bench, "n3", "status base --check"), 0, "is moving, and still serves clients");
    bench.until("the overview agrees", || is_missed() == Some(false));
    fs::remove_file(format!("{hold}.worker")).unwrap();
    bench.until("the base's own stop is downtime", || is_missed() == Some(true));
    expect(run(&bench, "n3", "status base --check"), 1, "is moving");
    fs::remove_file(format!("{hold}.base")).unwrap();
    until_ok(&bench, "base");
}

#[lab]
fn the_overviews_show_disabled_nodes_and_every_kind_of_maintenance() {
    let Some(bench) = tolerant_cluster() else { return };
    bench.run_package(&NODES);
    assert!(!bench.ctl("n1", &["list"]).contains("NOTES"));

    bench.ctl("n1", &["stop", "testpkg1", "--node", "n3"]);
    for line in ["status", "list", "doctor"] {
        expect(run(&bench, "n2", line), 0, "disabled on n3");
    }
    assert_eq!(json(&bench, "list").1[0]["disabled_nodes"][0], "n3");
    expect(run(&bench, "n2", "status testpkg1 --check"), 0, "OK");
    bench.ctl("n1", &["run", "testpkg1"]);
    assert!(!bench.ctl("n1", &["status"]).contains("disabled"));

    for scope in ["testpkg1", "--node n1", "--all"] {
        expect(run(&bench, "n1", &format!("maintenance on {scope}")), 0, "");
        expect(run(&bench, "n2", "list"), 0, "in maintenance");
        assert_eq!(json(&bench, "list").1[0]["maintenance"], true);
        expect(run(&bench, "n2", "status testpkg1 --check"), 1, "is in maintenance");
        expect(run(&bench, "n1", &format!("maintenance off {scope}")), 0, "");
        assert_eq!(json(&bench, "list").1[0]["maintenance"], false);
    }
}

#[lab]
fn doctor_knows_that_an_every_node_service_runs_on_its_standby() {
    let Some(bench) = tolerant_cluster() else { return };
    let proxy = program("proxy", &SLEEP) + "on = 'every-node'\n";
    let address = format!("[[resource]]\nkind = 'ip'\naddress = '{}/24'\ndevice = 'eth0'\n", floating_address(0));
    start(&bench, "front", &format!("{proxy}{address}"));
    start(&bench, "mixed", &format!("{proxy}{}", program("app", &SLEEP)));
    let doctor = || run(&bench, "n1", "doctor --verbose").1;
    let said = bench.until_observed("only the owner's program is untried", doctor, |said| !said.contains("'front'"));
    assert!(said.contains("'mixed' has never had n2 as its owner") && !said.contains("never run"), "{said}");
}

#[lab]
fn a_node_behind_an_mtu_mismatch_is_not_reported_as_off() {
    let Some(bench) = Bench::new_with_short_leases(&NODES) else { return };
    bench.make_leader("n1");
    if !drops(&bench, "n2", "input", "meta length > 600") {
        return;
    }
    // An entry that does not fit keeps all later ones from n2.
    bench.ctl("n1", &["kv", "set", "large", &"x".repeat(4000)]);
    bench.until("n2 has given up its lease", || bench.cluster()["cluster"]["nodes"][1]["session"].is_null());
    for node in ["n1", "n3"] {
        until_status(&bench, node, "because of an MTU mismatch");
    }
    let doctor = run(&bench, "n1", "doctor").1;
    assert!(doctor.contains("the MTU on n2") && !doctor.contains("start n2"), "{doctor}");

    bench.lab.power_off("n2").unwrap();
    bench.until("n2 is only down", || run(&bench, "n1", "doctor").1.contains("start n2"));
}

#[lab]
fn a_pair_says_whether_its_lost_peer_still_answers_over_udp() {
    let Some(bench) = Bench::with_short_leases(&NODES[..2]).map(into_pair) else { return };
    until_ok(&bench, "testpkg1");
    if !drops(&bench, "n2", "input", "meta l4proto tcp") {
        return;
    }
    until_status(&bench, "n1", "still running and answers over UDP");
    bench.lab.power_off("n2").unwrap();
    let status = || run(&bench, "n1", "status").1;
    bench.until_observed("n2 is only down", status, |said| said.contains("voters down") && !said.contains("UDP"));
}
