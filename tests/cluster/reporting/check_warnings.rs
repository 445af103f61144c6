//! Health checks that fail or have no result while their resource counts as healthy, and checks during stalls of the agent.

use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use pkgctl::engine::Level;
use pkgctl::lab::{LabNode, Moment, floating_address};
use test_support::pause;

use crate::support::bench::{Bench, PKGCTL};
use crate::support::commands::{expect, json, run};
use crate::support::notifications::{logging_with, sent_by};
use crate::support::packages::{init, pid, program, start};
use crate::support::shell::output;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const SLEEP: [&str; 2] = ["/bin/sleep", "9999"];

fn with_default_target(place: &LabNode) -> Vec<String> {
    logging_with(place, "")
}

fn cluster() -> Option<Bench> {
    let bench = Bench::founded_with(&NODES, "vm", with_default_target)?;
    NODES[1..].iter().for_each(|node| bench.join(node));
    bench.until("a node may fail", || {
        let cluster = &bench.cluster()["cluster"];
        cluster["level"] == Level::PROGRAM.0 && cluster["survives"] == 1 && cluster["lease_sets_changing"] == false
    });
    Some(bench)
}

fn command_check(script: &str, settings: &str) -> String {
    format!("check = {{ command = [\"/bin/sh\", \"-c\", {script:?}], {settings} }}\n")
}

#[track_caller]
fn until_check(bench: &Bench, code: i32, text: &str) {
    let check = || {
        let (code, said) = run(bench, "n3", "status testpkg1 --check");
        format!("{code}: {said}")
    };
    bench.until_observed(text, check, |said| said.starts_with(&format!("{code}: ")) && said.contains(text));
}

fn metrics(bench: &Bench) -> String {
    let socket = bench.lab.place("n3").disk.join("run/pkgctl/api.sock");
    let text = output(
        bench,
        "n3",
        &format!("curl -sf --noproxy '*' --unix-socket {} http://localhost/metrics", socket.display()),
    );
    text.unwrap().replace("cluster=\"test\",", "")
}

#[lab]
fn the_first_failed_check_is_a_warning_in_every_view_and_is_not_notified() {
    let Some(bench) = cluster() else { return };
    let flag = bench.lab.scratch().join("flag").display().to_string();
    // Each `fail` file causes one failure. The next check then waits while the `hold` file exists.
    let script = format!(
        "f={flag}.$PKG_RESOURCE.$PKG_NODE; if [ -e $f.fail ]; then mv $f.fail $f.hold; echo broken; exit 1; fi; \
         while [ -e $f.hold ]; do sleep 0.1; done"
    );
    let check = command_check(&script, "every = \"100ms\", timeout = \"10m\"");
    let body = format!("{}on = \"every-node\"\n{check}{}{check}", program("proxy", &SLEEP), program("app", &SLEEP));
    start(&bench, "testpkg1", &body);
    bench.until("the standby is healthy", || bench.package()["view"]["nodes"][1]["resources"][0]["state"] == "up");
    until_check(&bench, 0, "OK");
    let events = bench.package()["events"].clone();

    for (resource, node) in [("app", "n1"), ("proxy", "n2")] {
        fs::write(format!("{flag}.{resource}.{node}.fail"), "").unwrap();
        let text = format!("on {node} has failed 1 of 3 times in a row");
        until_check(&bench, 1, &text);
        expect(run(&bench, "n3", "status --check"), 1, &text);
        for line in ["status", "status testpkg1", "list", "why testpkg1", "doctor"] {
            let said = run(&bench, "n3", line).1;
            assert!(said.contains(&text), "{line}: {said}");
        }
        bench.until("the web UI and `top` show it", || {
            let overview = bench.get("n3", "/v1/overview").unwrap();
            overview["headline"]["health"] == "weakened"
                && overview["findings"].to_string().contains("check_failed")
                && overview["cluster"]["warnings"].to_string().contains(&text)
        });
        let metrics = metrics(&bench);
        assert!(metrics.contains("pkgctl_package_check_failures{package=\"testpkg1\"} 1"), "{metrics}");
        assert!(metrics.contains("pkgctl_package_missed{package=\"testpkg1\"} 0"), "{metrics}");
        fs::remove_file(format!("{flag}.{resource}.{node}.hold")).unwrap();
        until_check(&bench, 0, "OK");
    }
    assert_eq!(bench.package()["events"], events);
    assert_eq!(sent_by(&bench, "n1"), "");
}

#[lab]
fn an_alternating_check_keeps_its_warning_and_does_not_flood_the_log() {
    let Some(bench) = cluster() else { return };
    let runs = bench.lab.scratch().join("runs");
    let script =
        format!("f={}; [ ! -e $f ] || {{ echo >>$f; echo $$; [ $(($(wc -l <$f) % 2)) = 0 ]; }}", runs.display());
    start(&bench, "testpkg1", &(program("app", &SLEEP) + &command_check(&script, "every = \"100ms\"")));
    fs::write(&runs, "").unwrap();
    until_check(&bench, 1, "fails intermittently, up to 1 of 3 times in a row");

    let applied = || bench.cluster()["applied"].as_u64().unwrap();
    let count = || fs::read_to_string(&runs).unwrap().lines().count();
    let (entries, checks) = (applied(), count());
    bench.until("forty more checks have run", || {
        expect(run(&bench, "n3", "status testpkg1 --check"), 1, "fails intermittently");
        count() >= checks + 40
    });
    assert!(applied() - entries < 10, "{} entries", applied() - entries);
}

#[lab]
fn a_check_that_cannot_run_is_a_warning_with_its_cause() {
    let Some(bench) = cluster() else { return };
    let token = bench.lab.scratch().join("token");
    fs::write(&token, "secret\n").unwrap();
    let check =
        format!("check = {{ http = 'http://127.0.0.1:8080/', token = {{ file = {token:?} }}, every = '200ms' }}\n");
    start(&bench, "testpkg1", &(program("web", &[PKGCTL, "demo-program", "--listen", "0.0.0.0:8080"]) + &check));
    fs::remove_file(&token).unwrap();
    // An agent keeps the last contents that it could read.
    bench.terminate_role("n1", "agent");
    until_check(&bench, 1, "has had no result for three intervals: it was skipped");
    expect(run(&bench, "n3", "status testpkg1 --check"), 1, token.to_str().unwrap());
    assert!(metrics(&bench).contains("pkgctl_package_check_overdue{package=\"testpkg1\"} 1"));
    fs::write(&token, "secret\n").unwrap();
    until_check(&bench, 0, "OK");
}

/// Stalls the agent of n1 for 0.4 s of every second, so that no check of 2 s escapes.
#[track_caller]
fn stall_agent_until(bench: &Bench, what: &str, condition: impl Fn() -> bool) {
    bench.until(what, || {
        let frozen = bench.freeze_role("n1", "agent");
        pause(Duration::from_millis(400));
        bench.lab.thaw(&frozen).unwrap();
        pause(Duration::from_millis(350));
        condition()
    });
}

#[lab]
fn stalls_of_the_agent_neither_hide_a_hang_nor_fail_a_healthy_service() {
    let Some(bench) = cluster() else { return };
    bench.make_leader("n3");
    let settings = "every = \"100ms\", timeout = \"2s\", failures = 1";
    let hang = bench.lab.scratch().join("hang");
    let web = program("web", &[PKGCTL, "demo-program", "--listen", "0.0.0.0:8080"]);
    let script = format!("[ ! -e {}.$PKG_NODE ] || sleep 60", hang.display());
    start(
        &bench,
        "web",
        &format!("{web}stop_timeout = '1s'\ncheck = {{ http = 'http://127.0.0.1:8080/', {settings} }}\n"),
    );
    start(&bench, "testpkg1", &(program("app", &SLEEP) + &command_check(&script, settings)));
    let pids = || ["0.0.0.0:8080", "9999"].map(|word| pid(&bench, "n1", word));
    let before = pids();
    let since = Moment::now();
    stall_agent_until(&bench, "many checks have met a stall", || Moment::now().since(since) > Duration::from_secs(5));
    assert_eq!(pids(), before);

    bench.signal_role("n1", "demo-program", Signal::SIGSTOP);
    fs::write(hang.with_extension("n1"), "").unwrap();
    stall_agent_until(&bench, "both services are stopped", || pids().iter().zip(&before).all(|(now, old)| now != old));
}

#[lab]
fn planned_work_causes_no_warning_about_a_check() {
    let Some(bench) = cluster() else { return };
    let address = format!("[[resource]]\nkind = 'ip'\naddress = '{}/24'\ndevice = 'eth0'\n", floating_address(0));
    // Each server needs a while to start, and the last check takes many intervals.
    let body = |delay: &str| {
        let server = |name: &str, port: u16| {
            let line = format!("sleep {delay}; exec {PKGCTL} demo-program --listen 0.0.0.0:{port}");
            let check = format!("check = {{ http = 'http://127.0.0.1:{port}/', every = '100ms' }}\n");
            program(name, &["/bin/sh", "-c", &line]) + &check
        };
        let slow = program("slow", &SLEEP) + &command_check("sleep 2.5", "every = '100ms', timeout = '20s'");
        format!("{}on = 'every-node'\n{address}{}{slow}", server("proxy", 8080), server("web", 8081))
    };
    start(&bench, "testpkg1", &body("0.3"));
    std::thread::scope(|scope| {
        let work = scope.spawn(|| {
            for line in ["move testpkg1", "node drain n2", "node undrain n2", "restart testpkg1"] {
                expect(run(&bench, "n3", line), 0, "");
            }
            expect(init(&bench, "testpkg1", &body("0.4"), &["--update", "--restart"]), 0, "");
        });
        while !work.is_finished() {
            let findings = bench.get("n3", "/v1/status").unwrap()["findings"].to_string();
            assert!(!findings.contains("\"check_") && !findings.contains("\"critical\""), "{findings}");
            pause(Duration::from_millis(20));
        }
    });
    assert_eq!(json(&bench, "list").1[0]["check_warnings"].to_string(), "[]");
    assert_eq!(sent_by(&bench, "n1"), "");
}
