//! The health findings: their agreement across views, the blind spots that they cover, and the brevity of `doctor`.

use std::fs;

use pkgctl::lab::LabNode;
use serde_json::Value;

use crate::support::bench::{Bench, PATIENCE, agent};
use crate::support::commands::{expect, run, until_status};
use crate::support::credentials::{issue, remote};
use crate::support::notifications::logging;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The findings of one kind in a node's `status --json`.
fn findings(bench: &Bench, node: &str, kind: &str) -> Vec<Value> {
    let status: Value = serde_json::from_str(&run(bench, node, "status --json").1).unwrap_or_default();
    status["findings"].as_array().into_iter().flatten().filter(|finding| finding["kind"] == kind).cloned().collect()
}

fn sleeper(name: &str, settings: &str) -> String {
    format!(
        "name = '{name}'\nnodes = ['n1', 'n2']\n{settings}\n[[resource]]\nkind = 'program'\ncommand = ['/bin/sleep', '9999']\n"
    )
}

#[lab]
fn a_service_that_never_gets_healthy_is_critical_without_a_notification_target() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let bad = bench.lab.scratch().join("bad");
    let check =
        format!("check = {{ command = ['/usr/bin/test', '!', '-e', {bad:?}], every = '1s' }}\nstart_timeout = '10m'\n");
    bench.run_definition(&(sleeper("testpkg1", "").replace(", 'n2'", "") + "restarts = 0\n" + &check));
    fs::write(&bad, "").unwrap();
    bench.until("a start is critical", || {
        let (code, said) = run(&bench, "n1", "status testpkg1 --check");
        code == 2 && said.contains("package 'testpkg1' is starting")
    });
    expect(run(&bench, "n1", "status --check"), 2, "PKGCTL CRITICAL - package 'testpkg1' is starting");
    let found = findings(&bench, "n1", "package");
    assert!(found.len() == 1 && found[0]["subject"]["packages"][0] == "testpkg1", "{found:?}");
    fs::remove_file(bad).unwrap();
    bench.until("the outage is over", || run(&bench, "n1", "status testpkg1 --check").0 == 0);

    // The message shows that the plugin's own limit has ended the wait.
    let frozen = bench.freeze_role("n1", "agent");
    expect(run(&bench, "n1", "status --check"), 3, "PKGCTL UNKNOWN - no agent has answered within 7s");
    bench.lab.thaw(&frozen).unwrap();
}

fn notifying_except_n3(place: &LabNode) -> Vec<String> {
    if place.name == "n3" { agent(place) } else { logging(place, "unavailable") }
}

#[lab]
fn a_missing_notification_target_an_expiring_certificate_and_a_refused_member_are_reported() {
    let Some(bench) = Bench::founded_with(&NODES, "vm", notifying_except_n3) else { return };
    let bench = bench.join_all_and_run();
    until_status(&bench, "n1", "there is no notification target on n3, so");
    expect(run(&bench, "n2", "status --check"), 1, "no notification target on n3");
    let doctor = run(&bench, "n1", "doctor").1;
    assert!(doctor.contains("no notification target on n3") && !doctor.contains("`notify` in"), "{doctor}");
    logging(bench.lab.place("n3"), "unavailable");
    bench.terminate_role("n3", "agent");
    bench.until("n3 has a target", || !run(&bench, "n1", "status").1.contains("notification target"));

    let first = issue(&bench, "first", "nagios --role viewer --valid-for 2d");
    let found = findings(&bench, "n1", "certificate");
    assert!(found.len() == 1 && found[0]["severity"] == "info", "{found:?}");
    expect(run(&bench, "n1", "doctor"), 0, "`pkgctl cluster client nagios --valid-for");
    issue(&bench, "second", "nagios --valid-for 90d");
    assert_eq!(findings(&bench, "n1", "certificate"), Vec::<Value>::new());
    expect(remote(&bench, &first, &["status", "--check"]), 1, "install the newer one");
    let brief = issue(&bench, "brief", "carol --role admin --valid-for 1s");
    bench.until("the certificate expires", || remote(&bench, &brief, &["status"]).1.contains("carol expired at"));
    let (code, said) = remote(&bench, &brief, &["status"]);
    assert!(code == 3 && said.contains("our certificate has expired") && !said.contains("stuck"), "{said}");

    // n3 returns from a disk image that is older than a CA rotation.
    let state = bench.lab.place("n3").disk.join("var/lib/pkgctl").display().to_string();
    let shell = |line: String| assert!(bench.lab.run_in("n1", &["/bin/sh", "-c", &line], PATIENCE).unwrap().success());
    bench.lab.power_off("n3").unwrap();
    shell(format!("cp -a {state} {state}.image"));
    bench.lab.power_on("n3").unwrap();
    bench.wait_for_all_nodes();
    bench.until("the rotation begins", || run(&bench, "n1", "cluster rotate-ca --no-wait").0 == 0);
    bench.until("the rotation ends", || run(&bench, "n1", "cluster rotate-ca --status").0 == 0);
    assert_eq!(findings(&bench, "n1", "tls_refused"), Vec::<Value>::new());
    bench.lab.power_off("n3").unwrap();
    shell(format!("rm -r {state} && mv {state}.image {state}"));
    bench.lab.power_on("n3").unwrap();
    until_status(&bench, "n3", "the CA was replaced");
    for node in ["n1", "n2"] {
        until_status(&bench, node, "TLS refuses the connections to n3");
    }
    let doctor = run(&bench, "n1", "doctor").1;
    assert!(doctor.contains("the CA was replaced") && !doctor.contains("start n3"), "{doctor}");
    bench.lab.power_off("n3").unwrap();
    bench.until("n3 is only down", || findings(&bench, "n1", "voters_down").len() == 1);
}

#[lab]
fn doctor_is_brief_for_sixty_packages_and_suggests_only_moves_that_work() {
    let Some(bench) = Bench::new(&NODES) else { return };
    let dir = bench.lab.scratch().join("packages");
    fs::create_dir(&dir).unwrap();
    let names: Vec<String> = (1..60).map(|number| format!("p{number:02}")).collect();
    for name in &names {
        let settings = if name == "p59" { "with = ['p58']" } else { "" };
        fs::write(dir.join(format!("{name}.toml")), sleeper(name, settings)).unwrap();
    }
    bench.ctl("n1", &["apply", dir.to_str().unwrap()]);
    expect(run(&bench, "n1", &format!("run {}", names.join(" "))), 0, "p59");
    let (code, said) = run(&bench, "n1", "doctor");
    assert!(code == 0 && said.lines().count() <= 25 && said.contains("p57"), "{said}");
    assert!(said.contains("ready for a failover") && said.contains("add a second network"), "{said}");

    let verbose = run(&bench, "n1", "doctor --verbose").1;
    assert_eq!(verbose.matches("has never run on").count(), 60, "{verbose}");
    let suggestions = || verbose.split('`').filter_map(|part| part.strip_prefix("pkgctl "));
    assert!(suggestions().all(|command| !command.starts_with("move p59")), "{verbose}");
    assert!(verbose.contains("test it by moving 'p58'"), "{verbose}");
    let tried = suggestions().filter(|command| ["move p01 ", "move p58 "].iter().any(|it| command.starts_with(it)));
    assert_eq!(tried.map(|command| expect(run(&bench, "n1", command), 0, "moved from")).count(), 2, "{verbose}");
}
