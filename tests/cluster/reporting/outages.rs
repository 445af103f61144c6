//! Notifications of outages, with and without a leader, and their delivery to webhooks.

use std::fs;

use pkgctl::lab::{LabNode, floating_address};
use serde_json::Value;

use crate::support::bench::{Bench, PKGCTL, agent};
use crate::support::notifications::{configure, log_file, logging_quorum, quorum_events};

/// An HTTP proxy that answers every request itself, and logs `TIME METHOD URL BODY`.
const PROXY: &str = r#"
$server = IO::Socket::INET->new(Listen => 9, LocalAddr => "127.0.0.1:8098", ReuseAddr => 1) or die;
open LOG, ">>", $ARGV[0]; LOG->autoflush;
while ($client = $server->accept) {
    ($method, $url) = split " ", <$client>; $length = 0;
    while (<$client>) { last if /^\r$/; $length = $1 if /^content-length: (\d+)/i }
    read $client, $body, $length;
    print LOG time, " $method $url $body\n";
    $status = $url =~ /strict/ ? "400 x" : $url =~ /busy/ && !$busy++ ? "429 x\r\nRetry-After: 3" : "202 x";
    print $client "HTTP/1.1 $status\r\nContent-Length: 0\r\n\r\n"; close $client;
}"#;

/// Nothing listens on port 9, so these are reached only through the proxy.
const WEBHOOKS: &str = r#"notify = [
  { name = "pager", url = "http://127.0.0.1:9/pager", format = "pagerduty", routing_key = "R", events = ["unavailable"] },
  { name = "strict", url = "http://127.0.0.1:9/strict", events = ["unavailable"] },
  { name = "busy", url = "http://127.0.0.1:9/busy", events = ["degraded"] },
]"#;

fn behind_a_proxy(place: &LabNode) -> Vec<String> {
    configure(place, WEBHOOKS);
    let env = ["/usr/bin/env", "http_proxy=http://127.0.0.1:8098", "no_proxy=", "NO_PROXY="];
    env.map(str::to_owned).into_iter().chain(agent(place)).collect()
}

#[lab]
fn a_dead_every_node_service_and_its_recovery_reach_each_webhook() {
    let Some(bench) = Bench::founded_with(&["n1"], "vm", behind_a_proxy) else { return };
    let (log, broken) = (log_file(bench.lab.place("n1")), bench.lab.scratch().join("broken"));
    let proxy = ["perl", "-MIO::Socket::INET", "-e", PROXY, log.to_str().unwrap()];
    let mut proxy = bench.lab.command_in("n1", &proxy).unwrap().spawn().unwrap();
    bench.until("the proxy listens", || log.exists());
    bench.run_definition(&format!(
        "name = \"testpkg1\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"program\"\non = \"every-node\"\ncommand = [\"/bin/sh\", \
         \"-c\", \"test ! -e {} && exec {PKGCTL} demo-program --listen 0.0.0.0:8080\"]\ncheck = {{ http = \
         \"http://127.0.0.1:8080/\" }}\n[[resource]]\nkind = \"ip\"\naddress = \"{}/24\"\ndevice = \"eth0\"\n",
        broken.display(),
        floating_address(0)
    ));
    let requests = |target: &str| -> Vec<(u64, Value)> {
        let (text, marker) = (fs::read_to_string(&log).unwrap(), format!(" POST http://127.0.0.1:9/{target} "));
        let lines = text.lines().filter_map(|line| line.split_once(&marker));
        lines.filter_map(|(time, body)| Some((time.parse().ok()?, serde_json::from_str(body).ok()?))).collect()
    };
    let field = |target, pointer| -> Vec<Value> {
        requests(target).iter().map(|(_, body)| body.pointer(pointer).cloned().unwrap_or_default()).collect()
    };

    fs::write(&broken, "").unwrap();
    bench.kill_role("n1", "demo-program");
    bench.until("the outage is reported", || !requests("pager").is_empty() && !requests("busy").is_empty());
    fs::remove_file(&broken).unwrap();
    bench.until("the recovery is reported", || {
        requests("pager").len() >= 2 && requests("strict").len() >= 2 && requests("busy").len() >= 3
    });

    assert_eq!(field("pager", "/event_action"), ["trigger", "resolve"]);
    assert_eq!(field("pager", "/dedup_key")[0], field("pager", "/dedup_key")[1]);
    assert_eq!(field("strict", "/events/0"), ["unavailable", "available"], "a 400 is not retried and blocks nothing");
    assert_eq!(field("busy", "/events/0"), ["degraded", "degraded", "repaired"]);
    assert!(requests("busy")[1].0 >= requests("busy")[0].0 + 3, "Retry-After is honoured");
    assert!(!fs::read_to_string(&log).unwrap().contains(" GET "), "health checks use no proxy");
    bench.lab.power_off("n1").unwrap();
    let _ = proxy.kill();
    proxy.wait().unwrap();
}

#[lab]
fn the_surviving_node_reports_the_loss_of_quorum_and_its_return_after_a_reboot() {
    let Some(bench) = Bench::founded_with(&["n1", "n2"], "default", logging_quorum) else { return };
    let bench = bench.join_all_and_run();
    bench.lab.power_off("n2").unwrap();
    let state = bench.lab.place("n1").disk.join("var/lib/pkgctl");
    bench.until("the loss is reported and remembered", || {
        fs::read_dir(&state)
            .unwrap()
            .any(|entry| entry.unwrap().file_name().to_string_lossy().starts_with("quorum-lost"))
    });
    assert_eq!(quorum_events(&bench, "n1"), ["quorum_lost"]);
    bench.lab.power_off("n1").unwrap();
    bench.lab.power_on("n1").unwrap();
    bench.lab.power_on("n2").unwrap();
    bench.until("the recovery is reported", || quorum_events(&bench, "n1").len() > 1);
    assert_eq!(quorum_events(&bench, "n1"), ["quorum_lost", "quorum_restored"]);
}

/// In a cluster of two, the owner's session cannot expire without the owner's keeper.
fn assert_keeper_failure_is_reported(fail: impl FnOnce(&Bench)) {
    let Some(bench) = Bench::founded_with(&["n1", "n2"], "default", logging_quorum) else { return };
    bench.join("n2");
    bench.run_package(&["n1"]);
    fail(&bench);
    bench.until("the loss is reported", || quorum_events(&bench, "n1") == ["quorum_lost"]);
    let text = fs::read_to_string(log_file(bench.lab.place("n1"))).unwrap();
    assert!(text.contains("cannot renew its lease") && text.contains("testpkg1"), "{text}");
    let (code, said) = bench.try_ctl("n1", &["status", "testpkg1", "--check"]);
    assert!(code == 2 && said.contains("its keeper does not respond"), "{code}: {said}");
    let why = bench.ctl("n1", &["why", "testpkg1"]);
    assert!(why.contains("its keeper does not respond"), "{why}");
}

#[lab]
fn an_owner_reports_a_dead_keeper_whose_session_cannot_expire() {
    assert_keeper_failure_is_reported(|bench| {
        // A directory in place of its socket prevents the keeper from restarting.
        let socket = bench.lab.place("n1").disk.join("run/pkgctl/keeper.sock");
        fs::remove_file(&socket).unwrap();
        fs::create_dir(&socket).unwrap();
        bench.kill_role("n1", "keeper");
    });
}

#[lab]
fn an_owner_reports_a_frozen_keeper_whose_session_cannot_expire() {
    assert_keeper_failure_is_reported(|bench| drop(bench.freeze_role("n1", "keeper")));
}
