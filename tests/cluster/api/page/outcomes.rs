//! Each action's failure and success, as the web UI and `top` show them. tests/hosts/systemd/web-ui does this with a unit.

use std::fs;
use std::io::Write;
use std::path::PathBuf;

use serde_json::json;

use super::{Browser, served};
use crate::redis::fixture::{Cache, PAIR, REDIS};
use crate::support::bench::{Bench, PATIENCE, PKGCTL};
use crate::support::commands::expect;
use crate::support::packages::{cluster, init, script, start};

/// While this file exists, the programs of [`breakable`] cannot start on the node.
fn fault(bench: &Bench, node: &str) -> PathBuf {
    bench.lab.scratch().join(format!("broken.{}", bench.lab.address(node)))
}

/// A program whose failure no preview can predict.
fn breakable(bench: &Bench) -> String {
    let begin = format!(
        "cd {}; node=$(ip -o -4 address show eth0 | tr -s ' /' '\\n' | sed -n 4p); test ! -e broken.$node || exit 3",
        bench.lab.scratch().display()
    );
    let program = script(bench, "program", &format!("{begin}; exec /bin/sleep 86399"));
    // The first check ends the start. If it failed instead, it could hide the program's exit code.
    let check = script(bench, "check", &format!("({begin}) || exec /bin/sleep 86399"));
    format!(
        "[[resource]]\nkind = 'program'\nrestarts = 0\ncommand = ['{program}']\ncheck = {{ command = ['{check}'], every = '1h' }}\n"
    )
}

/// Three nodes, with the package `web` on n1 and its standby on n2.
fn with_web() -> Option<Bench> {
    let bench = cluster(&["n1", "n2", "n3"])?;
    start(&bench, "web", &breakable(&bench));
    Some(bench)
}

#[track_caller]
fn assert_result(result: &str, heading: &str, reason: &str) {
    assert!(result.starts_with(&format!("{heading}: ")) && result.contains(reason), "{result}");
}

#[lab]
fn a_move_or_drain_that_is_rolled_back_or_blocked_says_why() {
    let Some(bench) = with_web() else { return };
    let Some(browser) = Browser::open(&bench, "n3", &served(&bench, "n3")) else { return };
    fs::write(fault(&bench, "n2"), "").unwrap();
    browser.open_package("web");
    let result = browser.act("Move here", "Move package");
    assert_result(&result, "Rolled back", "did not start on n2 or has since left it; it runs on n1");
    assert!(result.contains("exit code 3"), "{result}");

    bench.ctl("n1", &["run", "web"]);
    expect(bench.try_ctl("n1", &["move", "web"]), 1, "did not start on n2 or has since left it; it runs on n1");

    bench.ctl("n1", &["run", "web"]);
    browser.run("location.hash = '#node/n1'");
    let result = browser.act("Drain", "Drain node");
    assert_result(&result, "Rolled back", "package 'web' was restarted on n1");
    assert!(result.contains("exit code 3"), "{result}");
    assert_result(&browser.act("Undrain", "Undrain node"), "Succeeded", "n1 accepts packages again");

    bench.ctl("n1", &["stop", "web", "--node", "n2"]);
    browser.press("Drain");
    browser.shows("#act", "web cannot move, and stays");
    browser.shows("#act", "n2 was disabled by root");
    browser.press("Drain node");
    assert_result(&browser.result(), "Failed", "n2 was disabled by root");
}

#[lab]
fn a_stop_without_a_takeover_and_a_failed_start_or_restart_are_failures() {
    let Some(bench) = with_web() else { return };
    let Some(browser) = Browser::open(&bench, "n3", &served(&bench, "n3")) else { return };
    browser.open_package("web");
    assert_result(&browser.act("Stop on n1", "Stop package"), "Succeeded", "stopped on n1 and respawned on n2");
    assert_result(&browser.act("Stop on n2", "Stop package"), "Failed", "no node has taken over");
    assert_result(&browser.act("Run", "Run package"), "Succeeded", "runs on n1");

    fs::write(fault(&bench, "n2"), "").unwrap();
    let result = browser.act("Stop on n1", "Stop package");
    assert_result(&result, "Failed", "no node has taken over");
    assert!(result.contains("exit code 3"), "{result}");
    assert_result(&browser.act("Stop everywhere", "Stop package"), "Succeeded", "stopped in the whole cluster");

    fs::write(fault(&bench, "n1"), "").unwrap();
    assert_result(&browser.act("Run", "Run package"), "Failed", "cannot start package 'web'");
    bench.ctl("n1", &["halt", "web"]);
    fs::remove_file(fault(&bench, "n1")).unwrap();
    assert_result(&browser.act("Run", "Run package"), "Succeeded", "runs on n1");
    fs::write(fault(&bench, "n1"), "").unwrap();
    assert_result(&browser.act("Restart", "Restart package"), "Failed", "cannot restart package 'web'");
}

#[lab]
fn maintenance_refuses_a_halt_and_its_end_reports_what_remains() {
    let Some(bench) = with_web() else { return };
    let Some(browser) = Browser::open(&bench, "n3", &served(&bench, "n3")) else { return };
    browser.open_package("web");
    browser.press("Stop everywhere");
    browser.shows("#act", "web stops on n1");
    bench.ctl("n1", &["maintenance", "on", "web"]);
    browser.press("Stop package");
    assert_result(&browser.result(), "Refused", "was put in maintenance");

    bench.ctl("n1", &["maintenance", "on", "--all"]);
    let end = || browser.act("End maintenance", "Turn maintenance off");
    assert_result(&end(), "Waiting", "cluster maintenance still covers 'web'");
    assert_result(&browser.act("Start maintenance", "Turn maintenance on"), "Succeeded", "'web' is in maintenance");
    bench.ctl("n1", &["maintenance", "off", "--all"]);

    let crashes = "[[resource]]\nkind = 'program'\nrestarts = 0\ncommand = ['/bin/sh', '-c', 'exit 4']\n";
    expect(init(&bench, "web", crashes, &["--update", "--restart"]), 0, "when maintenance ends");
    assert_result(&end(), "Rolled back", "the previous definition was restored");

    // An agent of release 0.7.0 has no such route.
    browser.run(
        "const real = fetch; window.fetch = (path, how) => real(path.replace('v1/outcome', 'v1/no-outcome'), how)",
    );
    let result = browser.act("Stop everywhere", "Stop package");
    assert_result(&result, "Outcome unknown", "was accepted, but the agent is too old");
}

#[lab]
fn maintenance_and_an_undrain_are_refused_if_their_subject_has_gone_meanwhile() {
    let Some(bench) = with_web() else { return };
    let Some(browser) = Browser::open(&bench, "n1", &served(&bench, "n1")) else { return };
    bench.ctl("n1", &["halt", "web"]);
    browser.open_package("web");
    browser.press("Start maintenance");
    browser.shows("#act", "Turn maintenance on");
    bench.ctl("n1", &["delete", "web"]);
    browser.press("Turn maintenance on");
    assert_result(&browser.result(), "Refused", "'web'");

    bench.ctl("n1", &["node", "drain", "n3"]);
    browser.run("location.hash = '#node/n3'");
    browser.press("Undrain");
    browser.shows("#act", "Undrain node");
    bench.ctl("n1", &["cluster", "remove", "n3"]);
    browser.press("Undrain node");
    assert_result(&browser.result(), "Refused", "n3");
}

#[lab]
fn a_replicated_package_moves_only_while_it_has_a_replica() {
    let Some(cache) = Cache::start(REDIS, PAIR, "") else { return };
    let bench = &cache.bench;
    let Some(browser) = Browser::open(bench, "n3", &served(bench, "n3")) else { return };
    browser.open_package("testpkg1");
    browser.shows("#packages td.ready", "n2 can run testpkg1");
    assert_result(&browser.act("Move here", "Move package"), "Succeeded", "moved from n1 to n2");
    assert_eq!(cache.until_replicated(), "n2");
    assert_result(&browser.act("Stop on n2", "Stop package"), "Succeeded", "respawned on n1");
    browser.shows("#packages td.out", "n2 cannot run testpkg1");
    assert_eq!(browser.texts("#packages td.ready"), json!([]));

    browser.press("Move here");
    browser.shows("#act", "Not possible now: package 'testpkg1' stays on n1");
    browser.press("Close");
    browser.run("location.hash = '#node/n1'");
    assert_result(&browser.act("Drain", "Drain node"), "Failed", "cannot move testpkg1");
    assert_result(&browser.act("Undrain", "Undrain node"), "Succeeded", "accepts packages again");

    browser.open_package("testpkg1");
    assert_result(&browser.act("Retry on all nodes", "Run package"), "Succeeded", "runs on n1");
    assert_eq!(cache.until_replicated(), "n1");
    assert_result(&browser.act("Restart", "Restart package"), "Succeeded", "runs on n");
    cache.until_replicated();
    assert_result(&browser.act("Stop everywhere", "Stop package"), "Succeeded", "stopped in the whole cluster");
    assert_result(&browser.act("Run", "Run package"), "Succeeded", "runs on n");
}

#[lab]
fn top_shows_that_a_move_was_rolled_back() {
    let Some(bench) = with_web() else { return };
    fs::write(fault(&bench, "n2"), "").unwrap();
    let (keys, screen) = (bench.lab.scratch().join("keys"), bench.lab.scratch().join("screen"));
    nix::unistd::mkfifo(&keys, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let mut keyboard = fs::OpenOptions::new().read(true).write(true).open(&keys).unwrap();
    let top = format!("stty cols 200 rows 30; {PKGCTL} --root {} top", bench.lab.place("n3").disk.display());
    let line = format!("script -qfc '{top}' /dev/null <{} >{} 2>&1 &", keys.display(), screen.display());
    assert!(bench.lab.run_in("n3", &["/bin/sh", "-c", &line], PATIENCE).unwrap().success());
    // Only changed cells are drawn, so a sentence may arrive in pieces.
    for (word, key) in [("PACKAGE", "m"), ("cancel", "y"), ("rolled", "q")] {
        let drawn = || String::from_utf8_lossy(&fs::read(&screen).unwrap_or_default()).into_owned();
        let came = pkgctl::lab::wait_until(PATIENCE, || drawn().contains(word).then_some(()));
        assert!(came.is_some(), "'{word}' is not in {:?}", drawn());
        keyboard.write_all(key.as_bytes()).unwrap();
    }
}
