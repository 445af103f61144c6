//! The web UI in a real browser against real nodes: live updates, actions and access control.

mod display;
mod outcomes;

use pkgctl::lab::Moment;
use serde_json::{Value, json};

use crate::support::bench::{Bench, PATIENCE, PKGCTL, PLAIN};
use crate::support::http::read_only;

/// Where `pkgctl ui` and the browser's driver listen, on the node's own loopback.
const PAGE: u16 = 9000;
const DRIVER: u16 = 9515;
/// Disables updates, telemetry and first-run dialogs, so that the browser contacts only the web UI.
const FLAGS: [&str; 8] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// A browser on a node, controlled through WebDriver.
struct Browser<'a> {
    bench: &'a Bench,
    node: &'a str,
    session: String,
}

impl<'a> Browser<'a> {
    /// Returns `None` if Debian's chromium is not installed.
    fn open(bench: &'a Bench, node: &'a str, address: &str) -> Option<Self> {
        let driver = format!("command -v chromedriver curl && {{ chromedriver --port={DRIVER} >/dev/null 2>&1 & }}");
        let found = bench.lab.run_in(node, &["/bin/sh", "-c", &driver], PATIENCE).unwrap();
        if found.code != Some(0) {
            test_support::skip!("there is no browser here; install chromium-driver and curl");
            return None;
        }
        let mut browser = Self { bench, node, session: String::new() };
        let data = bench.lab.scratch().join("browser").display().to_string();
        let args: Vec<String> =
            FLAGS.iter().map(|flag| (*flag).to_owned()).chain([format!("--user-data-dir={data}")]).collect();
        let wanted = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": args}}}});
        bench.until("the browser is there", || !browser.ask("GET", "/status", &Value::Null).is_null());
        let opened = browser.ask("POST", "/session", &wanted);
        browser.session = format!("/session/{}", opened["sessionId"].as_str().unwrap_or_else(|| panic!("{opened}")));
        browser.visit(address);
        Some(browser)
    }

    /// Sends a WebDriver request, and returns the response's value, or null if there is no response.
    fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let url = format!("http://127.0.0.1:{DRIVER}{}{path}", self.session);
        let body = body.to_string();
        let mut argv = vec!["curl", "-s", "-m", "100", "-X", method, &url];
        if method == "POST" {
            argv.extend(["-H", "content-type: application/json", "-d", &body]);
        }
        let output = self.bench.lab.run_in(self.node, &argv, PATIENCE).unwrap();
        serde_json::from_str::<Value>(&output.stdout).map_or(Value::Null, |mut answer| answer["value"].take())
    }

    fn visit(&self, url: &str) {
        self.ask("POST", "/url", &json!({ "url": url }));
    }

    /// Runs JavaScript in the page, and returns its result.
    fn run(&self, script: &str) -> Value {
        self.ask("POST", "/execute/sync", &json!({"script": script, "args": []}))
    }

    /// The text of the first element that matches the selector.
    fn text(&self, selector: &str) -> String {
        let said = self.run(&format!("return document.querySelector({selector:?})?.innerText ?? ''"));
        said.as_str().unwrap_or_default().to_owned()
    }

    fn shows(&self, selector: &str, words: &str) {
        let came = pkgctl::lab::wait_until(PATIENCE, || self.text(selector).contains(words).then_some(()));
        assert!(came.is_some(), "'{words}' is not in {selector}: {}", self.text("body"));
    }

    /// The texts of all elements that match the selector, including collapsed ones.
    fn texts(&self, selector: &str) -> Value {
        self.run(&format!("return [...document.querySelectorAll({selector:?})].map((one) => one.textContent)"))
    }

    /// Waits for an element, and clicks it.
    fn click(&self, selector: &str) {
        let script = format!("const found = document.querySelector({selector:?}); found?.click(); return !!found");
        self.bench.until(selector, || self.run(&script) == true);
    }

    /// Opens a package's panel, and waits for it.
    fn open_package(&self, name: &str) {
        self.run(&format!("location.hash = '#package/{name}'"));
        self.shows("#panel h2", name);
    }

    /// Waits for a button with this label, and clicks it.
    fn press(&self, words: &str) {
        let button = format!(
            "const found = [...document.querySelectorAll('button')].find((one) => one.innerText === {words:?}); \
             found?.click(); return !!found"
        );
        self.bench.until(words, || self.run(&button) == true);
    }

    /// Presses a button and confirms its dialog. Returns the result, and closes the dialog.
    fn act(&self, button: &str, confirm: &str) -> String {
        self.press(button);
        self.press(confirm);
        self.result()
    }

    /// Waits for the result of a confirmed action, and closes the dialog.
    fn result(&self) -> String {
        self.shows("#act .result", ": ");
        let result = self.text("#act .result");
        self.screenshot("result");
        self.press("Close");
        result
    }

    /// Waits until a JavaScript expression is true.
    fn until(&self, expression: &str) {
        self.bench.until(expression, || self.run(&format!("return {expression}")) == true);
    }

    /// Sends a command of the Chrome DevTools Protocol.
    fn devtools(&self, command: &str, parameters: &Value) {
        let answer = self.ask("POST", "/goog/cdp/execute", &json!({"cmd": command, "params": parameters}));
        assert!(answer.is_object() && answer["error"].is_null(), "{command}: {answer}");
    }

    /// Saves a picture for a person to look at, if `PKGCTL_SCREENSHOTS` names a directory.
    fn screenshot(&self, name: &str) {
        use base64::Engine;
        let Some(directory) = std::env::var_os("PKGCTL_SCREENSHOTS") else { return };
        let encoded = self.ask("GET", "/screenshot", &Value::Null);
        let picture = base64::engine::general_purpose::STANDARD.decode(encoded.as_str().unwrap()).unwrap();
        std::fs::write(std::path::Path::new(&directory).join(format!("{name}.png")), picture).unwrap();
    }
}

/// Runs `pkgctl ui` as root on a node, and returns its URL.
fn served(bench: &Bench, node: &str) -> String {
    let disk = bench.lab.place(node).disk.display().to_string();
    served_with(bench, node, &format!("--root {disk}"))
}

/// Runs `pkgctl ui` with the options that select the agent and the user.
fn served_with(bench: &Bench, node: &str, options: &str) -> String {
    let said = bench.lab.scratch().join("ui").display().to_string();
    let line = format!("{PKGCTL} {options} --json ui --port {PAGE} > {said} 2>&1 &");
    assert!(bench.lab.run_in(node, &["/bin/sh", "-c", &line], PATIENCE).unwrap().success());
    let url = || {
        let value: Value = serde_json::from_str(std::fs::read_to_string(&said).ok()?.lines().next()?).ok()?;
        value["url"].as_str().map(str::to_owned)
    };
    pkgctl::lab::wait_until(PATIENCE, url).expect("no address was printed")
}

/// Stores and runs a package whose program logs a line and has a secret. `more` is added to the program's settings.
fn run_program(bench: &Bench, name: &str, placement: &str, more: &str) {
    let file = bench.lab.scratch().join(format!("{name}.toml"));
    let text = format!(
        "name = {name:?}\n{placement}\n[[resource]]\nkind = 'program'\nenvironment = {{ PASSWORD = 'hunter2' }}\n\
         command = ['/bin/sh', '-c', 'echo output of {name}; exec /bin/sleep 86399']\n{more}\n"
    );
    std::fs::write(&file, text).unwrap();
    bench.ctl("n1", &["init", name, "-f", file.to_str().unwrap()]);
    bench.ctl("n1", &["run", name]);
}

#[lab]
fn the_web_ui_moves_a_package_previews_a_node_loss_and_shows_a_failover() {
    let Some(bench) = Bench::new_with_short_leases(&["n1", "n2", "n3"]) else { return };
    let address = served(&bench, "n3");
    let Some(browser) = Browser::open(&bench, "n3", &address) else { return };
    // Without real-time scheduling, the page shows one more warning.
    let (healthy, degraded) = if bench.lab.realtime() {
        ("the cluster tolerates one node failure", "1 warning")
    } else {
        ("1 warning", "2 warnings")
    };
    browser.shows("#headline", &format!("The only package is running; {healthy}"));

    browser.run("location.hash = '#package/testpkg1'");
    browser.press("Move here");
    browser.shows("#act", "testpkg1 moves from n1 to n2");
    browser.press("Move package");
    browser.shows("#act", "Succeeded: package 'testpkg1' moved from n1 to n2");
    assert_eq!(bench.owner(), "n2");
    browser.press("Close");

    browser.run("location.hash = '#node/n2'");
    browser.shows("#panel", "If n2 failed now");
    browser.shows("#panel", "testpkg1 moves from n2 to n1");
    let watch = bench.watch();
    let lost = Moment::now();
    // The drain prolongs the outage, which could otherwise fall between two updates of the page.
    bench.ctl("n1", &["node", "drain", "n1"]);
    bench.lab.power_off("n2").unwrap();
    browser.shows("#headline", "Unavailable: testpkg1");
    bench.ctl("n1", &["node", "undrain", "n1"]);
    bench.answered_by(&watch, lost, "n1");
    browser.shows("#packages tbody tr", "running");
    browser.shows("#headline", &format!("The only package is running; {degraded}"));
    browser.shows("#findings", "n2");

    browser.run("location.hash = '#package/testpkg1'");
    browser.shows("#panel", "Stop on n1");
    assert!(!browser.text("#panel").contains("Move here"), "n2 is down");
    browser.run("location.hash = '#history'");
    browser.shows("#panel", "testpkg1 failover");
    browser.shows("#panel .changes", "defined testpkg1");
}

#[lab]
fn an_unready_standby_is_marked_and_a_dead_node_is_one_row_of_the_history() {
    let Some(bench) = Bench::founded(&["n1", "n3", "n2"]) else { return };
    bench.join("n3");
    bench.join("n2");
    let broken = bench.lab.scratch().join("broken");
    let validate =
        format!("test -e {} || exit 0; ! ip address | grep -F {}/", broken.display(), bench.lab.address("n2"));
    run_program(&bench, "db", "nodes = ['n3', 'n1']", "");
    run_program(&bench, "cache", "nodes = ['n3', 'n1']", "");
    run_program(
        &bench,
        "web",
        "nodes = ['n1', 'n2']\nafter = ['db']",
        &format!("validate = ['/bin/sh', '-c', {validate:?}]"),
    );
    let address = served(&bench, "n2");
    let Some(browser) = Browser::open(&bench, "n2", &address) else { return };
    browser.shows("#headline", "All 3 packages are running");
    assert_eq!(browser.texts("#packages thead b"), json!(["n1", "n2", "n3"]));

    browser.open_package("db");
    browser.shows(".dependencies", "Needed by\nweb running on n1");
    browser.shows(".log", "Log on n3");
    browser.shows(".log pre", "output of db");
    bench.until("the log of n1 is shown", || {
        browser.press("n1");
        browser.text(".log h3") == "Log on n1"
    });
    assert!(!browser.text(".log").contains("output of db"));
    browser.open_package("web");
    browser.shows(".dependencies", "Runs after\ndb running on n3");

    std::fs::write(&broken, "").unwrap();
    bench.until("n2 is marked", || {
        bench.try_ctl("n1", &["doctor"]);
        browser.text("#packages td.unready").contains("n2 is not ready for web")
    });
    assert_eq!(browser.texts("#packages tbody a"), json!(["web", "cache", "db"]));
    let symbol = |cell: &str| {
        browser.run(&format!("return getComputedStyle(document.querySelector({cell:?}), '::before').content"))
    };
    assert_ne!(symbol("td.unready"), symbol("td.ready"), "colour is not the only difference");
    browser.shows(".places .unready", "'validate' fails");
    browser.shows("#findings", "'web' cannot start on n2");

    bench.until("a node may fail", || {
        let status = bench.cluster();
        status["cluster"]["survives"] == 1 && status["cluster"]["lease_sets_changing"] == false
    });
    browser.run("location.hash = '#history'");
    bench.lab.power_off("n3").unwrap();
    // `web` does not run on n3, but stops with `db`.
    browser.shows(".incidents > li", "failover of 3 packages");
    browser.shows(".incidents > li", "downtime up to");
    assert!(browser.text(".incidents > li .why").contains("n3"), "{}", browser.text("#panel"));
    assert_eq!(browser.text("#panel").matches("failover").count(), 1, "{}", browser.text("#panel"));
    browser.click(".group > summary");
    browser.click(".group [data-key$=' db'] > summary");
    browser.shows(".group [data-key$=' db'] .phases", "failure detection on n3");
    assert!(browser.run("return document.querySelector('.group [open] .phases i').offsetWidth").as_u64() > Some(0));
}

#[lab]
fn a_failed_check_and_lost_quorum_are_shown_as_critical() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    bench.join("n2");
    bench.join("n3");
    let broken = bench.lab.scratch().join("broken");
    let check = format!("check = {{ command = ['/bin/sh', '-c', '! test -e {}'], every = '300ms' }}", broken.display());
    run_program(&bench, "web", "nodes = ['n1', 'n2']", &check);
    let address = served(&bench, "n3");
    let Some(browser) = Browser::open(&bench, "n3", &address) else { return };
    browser.open_package("web");
    browser.shows(".resources", "if the lease expires");
    assert_eq!(browser.text("#panel .acts > :last-child"), "Stop everywhere");
    let colour =
        |button: &str| browser.run(&format!("return getComputedStyle(document.querySelector({button:?})).color"));
    assert_ne!(colour("#panel .acts > :last-child"), colour("#panel .acts > :first-child"));

    // Maintenance keeps the package in the state `running`.
    bench.ctl("n1", &["maintenance", "on", "web"]);
    std::fs::write(&broken, "").unwrap();
    browser.shows("#packages tr.missed", "cannot serve clients");
    browser.shows("#panel h2 .missed", "not serving");
    browser.shows("#packages .badge", "not serving");
    std::fs::remove_file(&broken).unwrap();
    bench.ctl("n1", &["maintenance", "off", "web"]);
    browser.shows("#headline", "is running");

    bench.until("a node may fail", || bench.cluster()["cluster"]["survives"] == 1);
    bench.lab.power_off("n2").unwrap();
    bench.lab.power_off("n1").unwrap();
    browser.shows("#packages .badge", "was ");
    bench.until("lost quorum is critical", || {
        let findings = browser.texts("#findings .finding summary").to_string();
        findings.contains("critical voters down") && findings.contains("Quorum is lost")
    });
    assert!(!browser.text("#packages thead").contains("leader"), "{}", browser.text("#packages thead"));
    assert_eq!(browser.texts("#packages td.ready"), json!([]), "no node is drawn as a standby");
}

/// Calls the page's modules with input that would take a real cluster minutes to produce.
#[lab]
fn findings_take_one_line_each_and_only_related_incidents_are_grouped() {
    let Some(bench) = Bench::founded_with(&["n1"], "vm", read_only) else { return };
    let url = format!("http://{}:{PLAIN}/", bench.lab.address("n1"));
    let Some(browser) = Browser::open(&bench, "n1", &url) else { return };
    browser.shows("#headline", "No packages are defined yet");
    // One script renders and measures, so that no update comes in between.
    let render = |overview: Value| {
        browser.run(&format!(
            "return import('/page/findings.js').then((module) => {{ module.showFindings({overview}); \
             const all = (selector) => [...document.querySelectorAll('#findings ' + selector)]; \
             const texts = (selector) => all(selector).map((one) => one.textContent); \
             const [text, line] = [all('ul')[0].innerText, all('summary')[0].offsetHeight]; \
             all('summary')[0].click(); \
             return {{ text, line, expanded: all('summary')[0].offsetHeight, listed: all('.finding').length, \
             more: texts('.more > summary'), code: texts('code'), markup: all('img').length }} }})"
        ))
    };
    let finding = |kind: &str, package: &str, cause: &str| {
        let subject = json!({"packages": [package], "nodes": []});
        json!({"kind": kind, "severity": "warning", "subject": subject, "cause": cause})
    };
    let mut long = finding("unready", "up", &format!("<img src=x> ‹`output`› {}", "word ".repeat(200)));
    long["remedy"] = json!("see `pkgctl why up`");
    let mut findings = vec![long];
    findings.extend(["package", "stale", "unavailable"].map(|kind| finding(kind, "down", "in the table")));
    findings.extend(["unavailable", "a", "b", "c", "d"].map(|kind| finding(kind, "up", kind)));
    let packages = json!([{"name": "down", "missed": true}, {"name": "up", "missed": false}]);
    let seen = render(json!({"findings": findings, "packages": packages}));
    let text = seen["text"].as_str().unwrap_or_else(|| panic!("{seen}"));
    assert!(text.contains("unavailable") && !text.contains("in the table") && !text.contains("pkgctl why"), "{seen}");
    assert!(seen["line"].as_u64() < Some(40) && seen["expanded"].as_u64() > Some(60), "{seen}");
    assert!(seen["listed"] == 6 && seen["more"] == json!(["3 more"]), "{seen}");
    assert!(seen["code"] == json!(["pkgctl why up"]) && seen["markup"] == 0, "{seen}");

    let incident = |id: u64, second: u64, package: &str, kind: &str, why: &str| {
        let (since, until) = (second * 1000, second * 1000 + 900);
        json!({"id": id, "package": package, "kind": kind, "from": "n1", "since": since, "until": until, "why": why})
    };
    let mut incidents = vec![
        incident(1, 0, "a", "move", "n1 was drained by root; n2 is the next eligible node"),
        incident(2, 1, "b", "move", "n1 was drained by root; n3 is the next eligible node"),
        incident(3, 2, "c", "restart", "exit code 1"),
        incident(4, 3, "c", "restart", "exit code 1"),
        incident(5, 60, "d", "move", "n1 was drained by root; n2 is the next eligible node"),
        incident(6, 60, "dependent", "restart", "it waits for 'd'"),
        incident(7, 65, "dependent", "restart", "exit code 1"),
        incident(8, 200, "d", "failover", "n1 is unresponsive"),
    ];
    incidents[6]["until"] = json!(300_000);
    incidents.reverse();
    let groups = browser.run(&format!(
        "return import('/page/causes.js').then((module) => module.byCause({}, [{{name: 'dependent', after: ['d']}}]) \
         .map((group) => group.map((one) => one.id)))",
        json!(incidents)
    ));
    assert_eq!(groups, json!([[8], [7], [5, 6], [4], [3], [1, 2]]));
}

#[lab]
fn the_web_ui_shows_the_step_of_a_roll_and_why_it_has_stopped() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]).map(Bench::join_all_and_run) else { return };
    let address = served(&bench, "n3");
    let Some(browser) = Browser::open(&bench, "n3", &address) else { return };
    let go = bench.lab.scratch().join("go");
    let script = format!("until [ -e {go:?} ]; do sleep 0.1; done; exit 3");
    let roll = ["node", "roll", "--no-wait", "--", "sh", "-c", &script];
    bench.until("the roll has begun", || bench.try_ctl("n1", &roll).0 == 0);
    browser.shows("#findings", "a roll is running the command on n2 (1 of 3)");
    std::fs::write(go, "").unwrap();
    browser.shows("#findings", "the command has exited with 3");
}

#[lab]
fn drain_and_maintenance_are_previewed_and_carried_out_in_a_browser() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]).map(Bench::join_all_and_run) else { return };
    let address = served(&bench, "n3");
    let Some(browser) = Browser::open(&bench, "n3", &address) else { return };
    browser.shows("#headline", "The only package is running");
    let act = |button: &str, preview: &str, confirm: &str, result: &str| {
        let before = bench.cluster()["cluster"]["warnings"].clone();
        browser.press(button);
        browser.shows("#act", preview);
        assert_eq!(bench.cluster()["cluster"]["warnings"], before, "a preview changes nothing");
        browser.press(confirm);
        browser.shows("#act", result);
        browser.press("Close");
    };
    let warns = |words: &str| bench.cluster()["cluster"]["warnings"].to_string().contains(words);

    browser.run("location.hash = '#node/n1'");
    act("Drain", "testpkg1 moves from n1 to n2", "Drain node", "Succeeded: n1 is drained and owns no packages");
    assert!(bench.owner() == "n2" && warns("n1 was drained"));
    browser.run("location.hash = '#package/testpkg1'");
    browser.press("Move here");
    browser.shows("#act", "Not possible now: package 'testpkg1' stays on n2: n1");
    assert_eq!(browser.text("#act .acts"), "Close");
    browser.press("Close");
    browser.run("location.hash = '#node/n1'");
    act("Undrain", "No packages are affected", "Undrain node", "Succeeded: n1 accepts packages again");
    assert!(!warns("was drained"));

    for (panel, name, warning) in [("node", "n2", "n2 is in"), ("package", "testpkg1", "'testpkg1' is in")] {
        browser.run(&format!("location.hash = '#{panel}/{name}'"));
        browser.shows("#panel h2", name);
        act("Start maintenance", "testpkg1 will not be started, stopped", "Turn maintenance on", "Succeeded:");
        assert!(warns(&format!("{warning} maintenance")));
        act("End maintenance", "No packages are affected", "Turn maintenance off", "Succeeded:");
        assert!(!warns("is in maintenance"));
    }
}

#[lab]
fn a_restart_is_previewed_and_carried_out_in_a_browser() {
    let Some(bench) = Bench::founded(&["n1", "n2"]).map(Bench::join_all_and_run) else { return };
    // Not on the owner: Chromium aborts its requests when the addresses of its machine change.
    let address = served(&bench, "n2");
    let Some(browser) = Browser::open(&bench, "n2", &address) else { return };
    browser.shows("#headline", "The only package is running");
    let before = bench.program_pid();
    browser.run("location.hash = '#package/testpkg1'");
    browser.press("Restart");
    browser.shows("#act", "testpkg1 stops and starts again on n1");
    assert_eq!(bench.program_pid(), before, "a preview changes nothing");
    // The first request for the outcome fails.
    browser.run(
        "const real = fetch; window.failing = ['v1/outcome']; window.fetch = (path, how) => { \
         const at = failing.findIndex((part) => path.includes(part)); if (at < 0) return real(path, how); \
         failing.splice(at, 1); return Promise.reject(new TypeError('Failed to fetch')); }",
    );
    browser.press("Restart package");
    browser.shows("#act", "Succeeded: package 'testpkg1' runs on n1");
    assert_ne!(bench.program_pid(), before);
    assert_eq!(browser.run("return failing"), json!([]));
}

#[lab]
fn the_web_ui_requires_its_session_secret_and_escapes_user_text() {
    let Some(bench) = Bench::new(&["n1"]) else { return };
    let address = served(&bench, "n1");
    // Imitates other local users, cross-origin requests and DNS rebinding.
    let status = |headers: &[&str]| {
        let url = format!("http://127.0.0.1:{PAGE}/v1/status");
        let mut argv = vec!["curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", &url];
        for header in headers.iter() {
            argv.extend(["-H", *header]);
        }
        bench.lab.run_in("n1", &argv, PATIENCE).unwrap().stdout
    };
    let Some(browser) = Browser::open(&bench, "n1", &address) else { return };
    browser.shows("#headline", "The only package is running");
    assert_eq!(status(&[]), "403");
    assert_eq!(status(&["host: evil.example"]), "421");
    let again = bench.lab.run_in("n1", &["curl", "-s", &address], PATIENCE).unwrap().stdout;
    assert!(again.contains("has already been used"), "{again}");
    assert_eq!(browser.ask("GET", "/cookie", &Value::Null), json!([]), "a cookie would be sent to every port");
    let secret = browser.run("return localStorage.getItem('x-pkgctl-secret')");
    let secret = secret.as_str().unwrap();
    let header = format!("x-pkgctl-secret: {secret}");
    assert_eq!(status(&[&header]), "200");
    assert_eq!(status(&[&header, "origin: http://evil.example"]), "403");
    assert_eq!(status(&[&format!("cookie: pkgctl-{PAGE}={secret}")]), "403");
    browser.ask("POST", "/refresh", &json!({}));
    browser.shows("#headline", "The only package is running");

    let markup = "<img src=x onerror='window.hacked=1'>";
    let file = bench.lab.scratch().join("p.toml");
    let text = format!(
        "name = \"p\"\nnodes = [\"n1\"]\n\n[[resource]]\nkind = \"program\"\nrestarts = 0\ncommand = [\"/bin/sh\", \"-c\", \
         \"echo \\\"{markup}\\\"; exit 3\"]\n"
    );
    std::fs::write(&file, text).unwrap();
    bench.ctl("n1", &["init", "p", "-f", file.to_str().unwrap()]);
    bench.try_ctl("n1", &["run", "p"]);
    browser.run("location.hash = '#package/p'");
    browser.shows(".log pre", markup);
    browser.click(".definition summary");
    browser.shows(".definition pre", markup);
    assert_eq!(browser.run("return window.hacked ?? 'no'"), "no");
}

#[lab]
fn viewer_and_operator_roles_are_enforced() {
    let Some(bench) = Bench::new(&["n1"]) else { return };
    let place = bench.lab.scratch().join("noc").display().to_string();
    bench.ctl("n1", &["cluster", "client", "noc", "--role", "viewer", "--out", &place]);
    let client = format!("{place}/client.toml");
    let ctl = |words: &[&str]| {
        let argv: Vec<&str> = [PKGCTL, "--client", &client].into_iter().chain(words.iter().copied()).collect();
        let output = bench.lab.run_in("n1", &argv, PATIENCE).unwrap();
        (output.code.unwrap_or(-1), format!("{}{}", output.stdout, output.stderr))
    };
    assert_eq!(ctl(&["status"]).0, 0);
    for words in [&["stop", "testpkg1"][..], &["logs", "testpkg1"], &["kv", "get", "a"], &["cluster", "token"]] {
        let (code, said) = ctl(words);
        assert!(
            code == 4 && said.contains("permission denied for remote user noc (viewer)"),
            "{words:?}: {code}, {said}"
        );
    }
    // The role is checked on every request, so the certificate need not change.
    bench.ctl("n1", &["cluster", "role", "noc", "operator", "--packages", "testpkg1"]);
    assert_eq!(ctl(&["stop", "testpkg1", "--everywhere"]).0, 0);
    let file = bench.lab.scratch().join("testpkg1.toml").display().to_string();
    let (code, said) = ctl(&["check", "testpkg1", "-f", &file]);
    assert!(code == 4 && said.contains("Nothing was run"), "{code}: {said}");
    let (code, said) = ctl(&["run", "another"]);
    assert!(code == 4 && said.contains("does not cover this package"), "{code}: {said}");
    let clients = bench.ctl("n1", &["cluster", "clients"]);
    assert!(clients.contains("operator of testpkg1"), "{clients}");

    run_program(&bench, "shop", "nodes = ['n1']", "");
    let address = served_with(&bench, "n1", &format!("--client {client}"));
    let Some(browser) = Browser::open(&bench, "n1", &address) else { return };
    browser.shows("#who", "noc");
    for (role, has_log, has_secret) in [
        (&["viewer"][..], false, false),
        (&["operator", "--packages", "testpkg1"][..], false, false),
        (&["operator", "--packages", "shop"][..], true, false),
        (&["admin"][..], true, true),
    ] {
        bench.ctl("n1", &[&["cluster", "role", "noc"][..], role].concat());
        browser.ask("POST", "/refresh", &json!({}));
        browser.open_package("shop");
        assert!(!browser.text("#panel").contains("hunter2"), "the definition is collapsed at first");
        browser.click(".definition summary");
        browser.shows(".definition pre", "PASSWORD");
        assert_eq!(browser.text("#panel").contains("hunter2"), has_secret, "{role:?}");
        if has_log {
            browser.shows(".log pre", "output of shop");
        } else {
            assert_eq!(browser.texts(".log"), json!([]), "{role:?}");
        }
    }
}

#[lab]
fn the_read_only_web_ui_needs_no_login_and_shows_no_secrets() {
    let Some(bench) = Bench::founded_with(&["n1"], "vm", read_only) else { return };
    let file = bench.lab.scratch().join("p.toml");
    let text = "name = \"p\"\nnodes = [\"n1\"]\n\n[[resource]]\nkind = \"program\"\ncommand = [\"/bin/sleep\", \"86399\"]\n\
                environment = { PASSWORD = \"hunter2\" }\n";
    std::fs::write(&file, text).unwrap();
    bench.ctl("n1", &["init", "p", "-f", file.to_str().unwrap()]);
    bench.ctl("n1", &["run", "p"]);
    let url = format!("http://{}:{PLAIN}/", bench.lab.place("n1").address);
    for route in ["v1/status", "v1/packages/p/view", "v1/overview"] {
        let said = bench.lab.run_in("n1", &["curl", "-s", &format!("{url}{route}")], PATIENCE).unwrap().stdout;
        assert!(said.contains("\"p\"") && !said.contains("hunter2") && !said.contains("86399"), "{route}: {said}");
    }
    assert!(!bench.ctl("n1", &["status", "p", "--json"]).contains("hunter2"));
    let socket = bench.lab.place("n1").disk.join("run/pkgctl/api.sock").display().to_string();
    let definition = ["curl", "-s", "--unix-socket", &socket, "http://localhost/v1/packages/p"];
    assert!(bench.lab.run_in("n1", &definition, PATIENCE).unwrap().stdout.contains("hunter2"), "an admin can read it");
    let Some(browser) = Browser::open(&bench, "n1", &url) else { return };
    browser.shows("#headline", "The only package is running");
    browser.run("location.hash = '#package/p'");
    browser.shows("#panel", "program (/bin/sleep)");
    run_program(&bench, "dependent", "nodes = ['n1']\nwith = ['p']", "");
    browser.shows(".dependencies", "Needed by\ndependent");
    assert_eq!(browser.texts("button, .definition, .log, #panel .alarm"), json!([]));
}
