//! Remote users: certificates, the choice between endpoints, and revocation.

use std::fs;

use pkgctl::lab::{CLIENT, Cable};

use crate::support::bench::{Bench, PATIENCE, PKGCTL};
use crate::support::credentials::{operator, remote};

#[lab]
fn a_remote_user_can_run_commands_until_revoked() {
    let Some(bench) = Bench::new(&["n1", "n2", "n3"]) else { return };
    let alice = operator(&bench, "alice");
    let must = |words: &[&str]| {
        let (code, said) = remote(&bench, &alice, words);
        assert_eq!(code, 0, "{words:?}: {said}");
        said
    };
    assert!(must(&["status"]).contains("testpkg1"));
    assert!(must(&["stop", "testpkg1"]).contains("respawned on n2"));
    assert!(must(&["run", "testpkg1"]).contains("runs on n2"));
    assert!(must(&["cluster", "clients"]).contains("alice"));

    // A node-local command requires an explicit endpoint.
    let (code, said) = remote(&bench, &alice, &["node", "leave"]);
    assert!(code == 2 && said.contains("--endpoint"), "{code} {said}");
    let n3 = format!("{}:7420", bench.lab.address("n3"));
    let named = |words: &[&str]| must(&[&["--endpoint", &n3], words].concat());
    assert!(named(&["status", "--json"]).contains("\"node\":\"n3\""));
    named(&["node", "leave"]);

    // The first endpoint in the list is down.
    bench.lab.power_off("n1").unwrap();
    bench.wait_for_new_leader("n3", "n1");
    assert!(must(&["status"]).contains("n1 is unresponsive") || must(&["status"]).contains("testpkg1"));
    assert!(must(&["halt", "testpkg1"]).contains("in the whole cluster"));

    let said = bench.ctl("n2", &["cluster", "revoke", "alice"]);
    assert!(said.contains("is revoked"), "{said}");
    bench.until("every member has heard of it", || {
        let (code, said) = remote(&bench, &alice, &["status"]);
        code == 4 && said.contains("operator alice is not authorized")
    });
    let below_a_file = bench.lab.scratch().join("testpkg1.toml/alice").display().to_string();
    let (code, said) = bench.try_ctl("n2", &["cluster", "client", "alice", "--out", &below_a_file]);
    assert!(code == 2, "{said}");
    let again = bench.lab.scratch().join("again").display().to_string();
    let (code, said) = bench.try_ctl("n2", &["cluster", "client", "alice", "--out", &again]);
    assert!(code == 4 && said.contains("names cannot be reused"), "{code} {said}");
}

/// Partitions a member from the others. Clients still reach it.
fn isolate(bench: &Bench, node: &str) {
    let apart_from = ["n1", "n2", "n3"].into_iter().filter(|other| *other != node).map(str::to_owned).collect();
    bench.lab.cable(node, Cable { apart_from, ..Cable::default() }).unwrap();
}

#[lab]
fn a_remote_user_leaves_an_isolated_member_and_is_still_answered_without_any_leader() {
    let Some(bench) = Bench::new(&["n1", "n2", "n3"]) else { return };
    let alice = operator(&bench, "alice");
    let shell = |line: &str| bench.lab.run_in(CLIENT, &["/bin/sh", "-c", line], PATIENCE).unwrap().stdout;
    let in_background = |name: &str, words: &str| {
        let file = bench.lab.scratch().join(name);
        shell(&format!("{PKGCTL} {} {words} >{} 2>&1 &", alice.join(" "), file.display()));
        move || fs::read_to_string(&file).unwrap_or_default()
    };
    let responder = |json: &str| {
        let answer: serde_json::Value = serde_json::from_str(json.lines().next().unwrap_or_default()).expect(json);
        (answer["node"] == "n1", answer["stale"] == true)
    };
    let status = || responder(&remote(&bench, &alice, &["status", "--json"]).1);

    let revision = crate::support::http::put(&bench, "n2", "key", b"before");
    let watch = in_background("watch", &format!("kv watch key --after {}", revision - 1));
    let ui = in_background("ui", "ui --no-browser --port 8099");
    bench.until("both have started", || watch().contains("before") && ui().contains("Ctrl-C"));
    let token = ui().split_once("token=").unwrap().1.lines().next().unwrap().to_owned();
    let curl = "curl -s -H 'origin: http://127.0.0.1:8099' http://127.0.0.1:8099";
    let secret = shell(&format!("{curl}/session -X POST -H 'x-pkgctl-secret: {token}'"));
    let overview = || responder(&shell(&format!("{curl}/v1/overview -H 'x-pkgctl-secret: {secret}'")));
    assert_eq!([status(), overview()], [(true, false); 2], "a healthy first endpoint is used");

    isolate(&bench, "n1");
    bench.wait_for_new_leader("n2", "n1");
    assert_eq!(status(), (false, false));
    assert_eq!(remote(&bench, &alice, &["kv", "set", "key", "after"]).0, 0);
    bench.until("the watch has moved", || watch().contains("after"));
    bench.until("the web UI has moved", || overview() == (false, false));
    assert_eq!(watch().matches("before").count(), 1);

    isolate(&bench, "n2");
    bench.until("the first endpoint answers from its own copy", || status() == (true, true));
    bench.until("the web UI reports the loss too", || overview().1);
    let (code, said) = remote(&bench, &alice, &["status", "--check"]);
    assert_eq!(code, 2, "{said}");
}

#[lab]
fn a_certificate_from_another_ca_is_rejected() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let dir = bench.lab.scratch().join("mallory");
    std::fs::create_dir(&dir).unwrap();
    let other = pkgctl::net::identity::Authority::create(pkgctl::engine::ClusterId(1), "other").unwrap();
    let key = pkgctl::net::identity::PrivateKey::generate();
    let name = pkgctl::net::identity::ClientName::new("mallory").unwrap();
    let certificate = other.sign_client(&key.request(), &name).unwrap();
    let file = "endpoints = [\"ADDRESS\"]\ncertificate = \"c\"\nkey = \"k\"\nca = \"a\"\n";
    let file = file.replace("ADDRESS", &bench.lab.address("n1").to_string());
    for (name, content) in
        [("client.toml", file.as_str()), ("c", &certificate), ("k", &key.pem()), ("a", other.certificate_pem())]
    {
        std::fs::write(dir.join(name), content).unwrap();
    }
    let with = vec!["--client".to_owned(), dir.join("client.toml").display().to_string()];
    let (code, said) = remote(&bench, &with, &["status"]);
    assert!(code == 2 && said.contains("chmod 0600"), "{code} {said}");
    std::fs::set_permissions(dir.join("k"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let (code, said) = remote(&bench, &with, &["status"]);
    assert!(code == 3 && said.contains("cannot reach the agent at"), "{code} {said}");
}
