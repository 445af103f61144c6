//! What the web UI draws, and how it treats the focus, the selection and small screens.

use std::fs;
use std::io::Write;

use serde_json::json;

use super::{Browser, PAGE, run_program, served};
use crate::support::bench::{Bench, PATIENCE, PKGCTL, PLAIN};
use crate::support::commands::expect;
use crate::support::http::read_only;
use crate::support::packages::{cluster, init, program, start};

/// The text of the element that has the focus.
const FOCUSED: &str = "document.activeElement.textContent";

#[lab]
fn only_a_usable_node_is_a_standby_and_maintenance_is_marked() {
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    run_program(&bench, "db", "nodes = ['n1', 'n2']", "");
    run_program(&bench, "web", "nodes = ['n1', 'n2']\nwith = ['db']", "");
    let Some(browser) = Browser::open(&bench, "n3", &served(&bench, "n3")) else { return };
    let are_standbys = || {
        bench.until("n2 is the standby of both", || {
            browser.texts("#packages td.ready") == json!(["n2 can run db", "n2 can run web"])
        });
    };
    are_standbys();
    for (begin, end, why, word) in [
        (&["node", "drain", "n2"][..], &["node", "undrain", "n2"][..], "was drained by", "drained"),
        (&["maintenance", "on", "--node", "n2"], &["maintenance", "off", "--node", "n2"], "was put in", "maintenance"),
    ] {
        bench.ctl("n1", begin);
        browser.shows("#packages td.out", &format!("n2 cannot run db: {why}"));
        browser.shows("#packages thead .excluded", word);
        assert_eq!(browser.texts("#packages td.ready"), json!([]));
        bench.ctl("n1", end);
        are_standbys();
    }
    bench.ctl("n1", &["stop", "db", "--node", "n2"]);
    browser.shows("#packages tr:nth-child(2) td.out", "cannot run 'db', which must be on the same node");
    bench.ctl("n1", &["maintenance", "on", "web"]);
    browser.shows("#packages tr:nth-child(2) .badge.maintenance", "maintenance");
    assert_eq!(browser.texts("#packages .badge.maintenance"), json!(["maintenance"]));
    browser.screenshot("maintenance");
    bench.ctl("n1", &["maintenance", "off", "web"]);

    bench.ctl("n1", &["halt", "db"]);
    browser.open_package("web");
    browser.shows("#panel h2", "halted");
    assert!(browser.act("Stop everywhere", "Stop package").starts_with("Succeeded"));
    assert_eq!(bench.get("n3", "/v1/packages/web/view").unwrap()["desired"], "halted");
}

#[lab]
fn a_lost_agent_is_an_alarm_and_a_wrong_token_is_not() {
    let Some(bench) = Bench::founded_with(&["n1", "n2", "n3"], "vm", read_only) else { return };
    bench.join("n2");
    bench.join("n3");
    run_program(&bench, "web", "nodes = ['n1', 'n2']", "");
    served(&bench, "n3");
    let Some(browser) = Browser::open(&bench, "n3", &format!("http://127.0.0.1:{PAGE}/?token=wrong")) else { return };
    browser.shows("#headline", "This page has no access");
    let headline = browser.text("#headline");
    assert!(headline.contains("run pkgctl ui again") && !headline.contains("No status"), "{headline}");

    browser.visit(&format!("http://{}:{PLAIN}/", bench.lab.address("n1")));
    browser.shows("#packages td.ready", "n2 can run web");
    bench.lab.power_off("n1").unwrap();
    browser.shows("#headline", "No status from n1");
    browser.until("document.title.startsWith('! ') && document.title.endsWith('No status from n1')");
    assert_eq!(browser.text("#packages .badge"), "was running");
    assert_eq!(browser.texts("#packages :is(.running, .ready, .owns, .up)"), json!([]), "nothing is drawn as healthy");
    browser.screenshot("lost");
}

#[lab]
fn the_unauthenticated_listener_names_no_user_variable_or_header() {
    let Some(bench) = Bench::founded_with(&["n1", "n2"], "vm", read_only) else { return };
    bench.join("n2");
    run_program(&bench, "web", "nodes = ['n1', 'n2']", "");
    let check = "check = { http = 'http://127.0.0.1:1/', headers = { X-Private = 'hunter2' } }\n";
    expect(init(&bench, "api", &format!("{}{check}", program("main", &["/bin/sleep", "86399"])), &[]), 0, "is stored");
    let place = bench.lab.scratch().join("anna").display().to_string();
    bench.ctl("n1", &["cluster", "client", "anna", "--role", "admin", "--out", &place]);
    let client = format!("{place}/client.toml");
    let url = format!("http://{}:{PLAIN}/", bench.lab.address("n1"));
    let routes = ["status", "overview", "incidents", "packages/web/view", "packages/api/view", "plan?move=web"];
    assert!(bench.get("n1", "/v1/packages/api/view").unwrap().to_string().to_lowercase().contains("x-private"));
    for command in
        ["move web", "node drain n1", "stop web --node n1", "maintenance on web", "maintenance off web", "halt web"]
    {
        let argv: Vec<&str> = [PKGCTL, "--client", &client].into_iter().chain(command.split(' ')).collect();
        assert!(bench.lab.run_in("n1", &argv, PATIENCE).unwrap().success(), "{command}");
        assert!(bench.get("n1", "/v1/status").unwrap().to_string().contains("anna"), "{command}: a user sees the name");
        for route in routes {
            let said = bench.lab.run_in("n1", &["curl", "-s", &format!("{url}v1/{route}")], PATIENCE).unwrap().stdout;
            let said = said.to_lowercase();
            assert!(said.contains("web") || said.contains("\"api\""), "{route}: {said}");
            for name in ["anna", "root@", "by root", "password", "x-private"] {
                assert!(!said.contains(name), "{name} in {route} after {command}: {said}");
            }
        }
    }
    let Some(browser) = Browser::open(&bench, "n1", &url) else { return };
    browser.open_package("web");
    browser.shows("#panel", "stopped everywhere by a user");
}

#[lab]
fn a_held_enter_key_confirms_nothing_and_the_focus_stays() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    run_program(&bench, "web", "nodes = ['n1', 'n2']", "");
    let Some(browser) = Browser::open(&bench, "n2", &served(&bench, "n2")) else { return };
    let enter = |kind: &str, is_repeated: bool| {
        let key = json!({"type": kind, "key": "Enter", "code": "Enter", "text": "\r", "windowsVirtualKeyCode": 13, "autoRepeat": is_repeated});
        browser.devtools("Input.dispatchKeyEvent", &key);
    };
    browser.open_package("web");
    browser.run("document.querySelector('.destructive').focus()");
    // This adds a button before the focused one.
    bench.ctl("n1", &["stop", "web", "--node", "n2"]);
    browser.shows("#panel", "Retry on all nodes");
    assert_eq!(browser.run(&format!("return {FOCUSED}")), "Stop everywhere");

    enter("keyDown", false);
    browser.shows("#act .go", "Stop package");
    enter("keyDown", true);
    browser.run("document.querySelector('#act .go').focus()");
    enter("keyDown", true);
    enter("keyUp", false);
    assert_eq!(browser.text("#act[open] .go"), "Stop package", "the dialog still waits for a confirmation");
    browser.press("Cancel");
    browser.until(&format!("{FOCUSED} === 'Stop everywhere'"));

    // The button that has opened the dialog is gone afterwards.
    assert!(browser.act("Stop everywhere", "Stop package").starts_with("Succeeded"));
    browser.shows("#panel h2", "halted");
    browser.until("document.activeElement.matches('#panel h2')");
}

#[lab]
fn the_log_refreshes_keeps_a_selection_and_follows_the_last_owner() {
    let Some(bench) = cluster(&["n1", "n2"]) else { return };
    let source = bench.lab.scratch().join("lines");
    fs::write(&source, "first line\n").unwrap();
    start(&bench, "web", &program("main", &["/usr/bin/tail", "-f", source.to_str().unwrap()]));
    bench.ctl("n1", &["move", "web"]);
    let Some(browser) = Browser::open(&bench, "n1", &served(&bench, "n1")) else { return };
    browser.open_package("web");
    browser.shows(".log pre", "first line");
    let mut lines = fs::OpenOptions::new().append(true).open(&source).unwrap();
    writeln!(lines, "second line").unwrap();
    browser.shows(".log pre", "second line");

    let selected = browser
        .run("getSelection().selectAllChildren(document.querySelector('.log pre')); return String(getSelection())");
    assert!(selected.as_str().unwrap().contains("second line"));
    writeln!(lines, "third line").unwrap();
    bench.until("the line is logged", || bench.ctl("n2", &["logs", "web"]).contains("third line"));
    bench.ctl("n1", &["halt", "web"]);
    browser.shows("#panel h2", "halted");
    assert_eq!(browser.run("return String(getSelection())"), selected);
    browser.run("getSelection().removeAllRanges()");
    browser.shows(".log pre", "third line");

    browser.ask("POST", "/refresh", &json!({}));
    browser.shows(".log h3", "Log on ");
    assert_eq!(browser.text(".log h3"), "Log on n2");
}

#[lab]
fn a_hundred_packages_fit_the_screen_and_the_audit_trail_says_where_it_ends() {
    let Some(bench) = cluster(&["n1", "n2", "n3"]) else { return };
    let names: Vec<String> = (0..100).map(|number| format!("service-{number:02}")).collect();
    for name in &names {
        expect(init(&bench, name, &program("main", &["/bin/sleep", "86399"]), &[]), 0, "is stored");
    }
    bench.ctl("n1", &["run"].into_iter().chain(names.iter().map(String::as_str)).collect::<Vec<_>>());
    bench.ctl("n1", &["maintenance", "on", "service-01"]);
    let Some(browser) = Browser::open(&bench, "n3", &served(&bench, "n3")) else { return };
    let resize = |width: u32, height: u32| {
        let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 640});
        browser.devtools("Emulation.setDeviceMetricsOverride", &metrics);
    };
    resize(1280, 800);
    browser.shows("#shown", "100 packages");
    assert_eq!(browser.run("return document.documentElement.scrollHeight"), 800, "only the table scrolls");
    browser.open_package("service-01");
    browser.screenshot("desktop");

    browser.run("location.hash = '#history'");
    browser.shows("#panel .changes li", "started the maintenance of service-01");
    browser.shows("#panel .cut", "only the latest 200 changes");
    assert_eq!(browser.run("return document.querySelectorAll('.changes li').length"), 200);
    // This changes nothing in the overview.
    bench.ctl("n1", &["cluster", "token"]);
    browser.shows("#panel .changes li", "issued a join token");
    bench.ctl("n1", &["maintenance", "off", "service-01"]);
    browser.shows("#panel .changes li", "ended the maintenance of service-01");
    browser.screenshot("history");

    bench.ctl("n1", &["maintenance", "on", "service-01"]);
    resize(375, 667);
    browser.run("location.hash = '#packages'");
    browser.shows("#packages .badge.maintenance", "maintenance");
    assert_eq!(browser.run("return document.documentElement.scrollWidth"), 375);
    browser.screenshot("phone");
    browser.run("location.hash = '#node/n1'");
    browser.press("Drain");
    browser.shows("#act .go", "Drain node");
    browser.shows("#act", "'service-01' was put in maintenance by root");
    browser.screenshot("phone-preview");
    let layout = browser.run(
        "const find = (selector) => document.querySelector(selector); const content = find('#act .content'); \
         return { is_long: content.scrollHeight > content.clientHeight, scrolled: content.scrollTop + find('#act').scrollTop, \
         shows_buttons: find('#act .go').getBoundingClientRect().bottom <= innerHeight }",
    );
    assert_eq!(layout, json!({"is_long": true, "scrolled": 0, "shows_buttons": true}));
}
