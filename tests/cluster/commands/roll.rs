//! `pkgctl node roll` without reboots, which need systemd: see tests/hosts/operations/roll.

use std::fs;

use crate::support::bench::Bench;
use crate::support::commands::{expect, run, until_status};

#[lab]
fn a_roll_runs_its_command_once_on_each_node_despite_a_crash_a_timeout_and_a_failure() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]).map(Bench::join_all_and_run) else { return };
    bench.wait_for_all_nodes();
    let scratch = bench.lab.scratch();
    let runs = || fs::read_to_string(scratch.join("runs")).unwrap_or_default().replace('\n', " ");
    let script = format!(
        "cd {scratch:?}; echo $PKG_NODE >>runs; echo \"it's Zq9 on $PKG_NODE\"; until [ -e go ]; do sleep 0.1; done; [ $PKG_NODE != n3 ]"
    );
    bench.until("the cluster can be rolled", || run(&bench, "n1", "node roll --dry-run -- true").0 == 0);
    expect(run(&bench, "n1", "node roll --dry-run -- true"), 0, "3. n1: 'testpkg1' moves to n2");

    bench.ctl("n1", &["node", "roll", "--timeout", "8s", "--no-wait", "--", "sh", "-c", &script]);
    bench.until("the command runs on n2", || runs() == "n2 ");
    expect(run(&bench, "n3", "node roll -- true"), 4, "another has not ended");
    until_status(&bench, "n3", "running the command on n2 (1 of 3)");
    bench.kill_role("n2", "agent");
    expect(run(&bench, "n1", "node roll --follow"), 1, "it was not killed");

    fs::write(scratch.join("go"), "").unwrap();
    expect(run(&bench, "n1", "node roll --resume"), 1, "the command has exited with 1\nn3 stays drained");
    expect(run(&bench, "n1", "node roll --output n3"), 0, "it's Zq9 on n3");
    expect(run(&bench, "n1", "status --check"), 1, "a roll has stopped");
    assert_eq!((runs().as_str(), bench.owner().as_str()), ("n2 n3 ", "n1"));

    expect(run(&bench, "n1", "node roll --resume"), 0, "the roll has finished on n2, n3, n1");
    assert_eq!((runs().as_str(), bench.owner().as_str()), ("n2 n3 n1 ", "n2"));
    let visible = format!("{} {:?}", bench.cluster(), bench.get("n2", "/v1/audit"));
    assert!(
        visible.contains("a roll runs a command") && !visible.contains("Zq9") && !visible.contains("is drained"),
        "{visible}"
    );
}
