//! Services that outlive the lease. The former owner must still stop them ("owes" the stop) until the stop is
//! confirmed.

use std::fs;

use pkgctl::lab::Direction;

use crate::support::commands::expect;
use crate::support::packages::{cluster, script, start};

/// The service is a file, so no process ends with the lease.
const CONTROL: &str = "case $1 in
start) touch $0.$PKG_NODE ;;
stop) [ ! -e $0.broken ] && rm -f $0.$PKG_NODE ;;
status) [ -e $0.$PKG_NODE ] || exit 3 ;;
esac";

#[lab]
fn a_former_owner_retries_its_stop_until_it_succeeds_or_is_cleared() {
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    let control = script(&bench, "control", CONTROL);
    let broken = format!("{control}.broken");
    let ctl = |line: &str| bench.try_ctl("n3", &line.split(' ').collect::<Vec<_>>());
    let is_active = |node: &str| fs::exists(format!("{control}.{node}")).unwrap();
    let until_status = |text: &str| bench.until(text, || ctl("status").1.contains(text));
    start(&bench, "testpkg1", &format!("[[resource]]\nkind = 'script'\nscript = {control:?}\nstop_timeout = '10s'\n"));
    until_status("has no process");
    bench.wait_for_all_nodes();

    fs::write(&broken, "").unwrap();
    bench.lab.cut("n1", Direction::Both).unwrap();
    bench.until("n2 has taken over", || is_active("n2"));
    let events = bench.package()["events"].to_string();
    assert!(events.contains("n1 has had 10s to stop the service"), "{events}");
    until_status("n1 may still run the service: it has not confirmed");
    bench.lab.heal("n1").unwrap();
    until_status("n1 may still run the service: the stop failed");
    bench.kill_role("n1", "agent");
    bench.agent_up("n1");
    bench.wait_for_all_nodes();
    expect(ctl("doctor"), 1, "problem: 'testpkg1': n1 may still run");
    expect(ctl("move testpkg1 --to n1 --force"), 4, "may still run");
    fs::remove_file(&broken).unwrap();
    bench.until("the stop is confirmed", || bench.package()["events"].to_string().contains("stop_confirmed"));
    assert!(!is_active("n1") && is_active("n2"));

    // A planned stop that fails is owed too.
    until_status("on n2, the resource has no process");
    fs::write(&broken, "").unwrap();
    expect(ctl("halt testpkg1"), 1, "held");
    until_status("n2 may still run the service: the stop failed");
    expect(ctl("clear testpkg1 --node n2"), 0, "cleared");
    bench.until("the package is halted", || ctl("halt testpkg1").0 == 0);

    fs::remove_file(&broken).unwrap();
    expect(ctl("run testpkg1"), 0, "runs on n1");
    until_status("on n1, the resource has no process");
    bench.lab.power_off("n1").unwrap();
    until_status("n1 may still run");
    expect(ctl("halt testpkg1"), 1, "n1 may still run");
    expect(ctl("clear testpkg1 --node n1"), 0, "cleared");
    expect(ctl("halt testpkg1"), 0, "stopped in the whole cluster");

    // The file survives the reboot, so the node still runs its stop, once the script is available.
    assert!(is_active("n1"));
    let unmounted = format!("{control}.unmounted");
    fs::rename(&control, &unmounted).unwrap();
    bench.lab.power_on("n1").unwrap();
    until_status("n1 may still run the service: the stop failed");
    fs::rename(&unmounted, &control).unwrap();
    bench.until("the stop is confirmed", || !ctl("status").1.contains("may still run"));
    assert!(!is_active("n1"));
}

/// The service has a process, and its status is 1 after a reboot, as with a stale PID file.
const DAEMON: &str = "case $1 in
start) touch $0.$PKG_NODE; sleep 999 >/dev/null 2>&1 & ;;
stop) [ ! -e $0.broken ] && rm -f $0.$PKG_NODE ;;
status) [ -e $0.$PKG_NODE ] || exit 3; [ ! -e $0.dead.$PKG_NODE ] ;;
esac";

#[lab]
fn a_failed_status_after_a_reboot_does_not_confirm_the_stop() {
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    let control = script(&bench, "control", DAEMON);
    let status = || bench.try_ctl("n3", &["status"]).1;
    start(&bench, "testpkg1", &format!("[[resource]]\nkind = 'script'\nscript = {control:?}\nunfenced = true\n"));
    bench.wait_for_all_nodes();
    bench.lab.power_off("n1").unwrap();
    for flag in ["broken", "dead.n1"] {
        fs::write(format!("{control}.{flag}"), "").unwrap();
    }
    bench.lab.power_on("n1").unwrap();
    bench.until("the stop is owed", || status().contains("n1 may still run the service: the stop failed"));
    fs::remove_file(format!("{control}.broken")).unwrap();
    bench.until("the stop is confirmed", || !status().contains("may still run"));
    assert!(!fs::exists(format!("{control}.n1")).unwrap());
}
