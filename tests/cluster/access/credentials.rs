//! Replacing credentials: join tokens, users' certificates, and the secrets of a removed node.

use std::fs;
use std::path::Path;

use pkgctl::engine::Level;

use crate::support::bench::Bench;
use crate::support::commands::{expect, run, until_status};
use crate::support::credentials::{issue, operator, remote};

fn contains(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), text)),
        Err(_) => fs::read(path).is_ok_and(|bytes| bytes.windows(text.len()).any(|part| part == text.as_bytes())),
    }
}

#[lab]
fn tokens_and_certificates_end_when_they_are_cancelled_replaced_or_expired() {
    let Some(bench) = Bench::founded(&["n1", "n2"]) else { return };
    bench.until("the level is raised", || bench.cluster()["cluster"]["level"] == pkgctl::engine::Level::PROGRAM.0);
    let alice = operator(&bench, "alice");
    let token_of = |user: &[String]| remote(&bench, user, &["cluster", "token"]).1.lines().next().unwrap().to_owned();
    let is_refused = |token: &str| expect(bench.try_ctl("n2", &["cluster", "join", token]), 4, "token is unknown");

    let token = token_of(&alice);
    let listed = bench.ctl("n1", &["cluster", "token", "--list"]);
    let id = listed.lines().find(|line| line.ends_with("operator alice")).unwrap().split(' ').next().unwrap();
    expect(run(&bench, "n1", &format!("cluster token --cancel {id}")), 0, "is cancelled");
    expect(run(&bench, "n1", &format!("cluster token --cancel {token}")), 4, "no unused join token");
    is_refused(&token);

    let mistyped = format!("cluster client alcie --replace --out {}/mistyped", bench.lab.scratch().display());
    expect(run(&bench, "n1", &mistyped), 4, "no remote user named alcie");
    let second = issue(&bench, "second", "alice");
    let replaced = issue(&bench, "replaced", "alice --replace");
    for earlier in [&alice, &second] {
        expect(remote(&bench, earlier, &["status"]), 4, "replaced");
    }
    let token = token_of(&replaced);
    expect(run(&bench, "n1", "cluster revoke alice"), 0, "join tokens that the user created are cancelled");
    is_refused(&token);

    let (_, issued) =
        remote(&bench, &issue(&bench, "bob", "bob --role admin --valid-for 30m"), &["--json", "cluster", "token"]);
    let valid_s = serde_json::from_str::<serde_json::Value>(&issued).unwrap()["valid_s"].as_u64().unwrap();
    assert!((1..=1800).contains(&valid_s), "the token outlasts the certificate: {valid_s}");
    let brief = issue(&bench, "carol", "carol --role admin --valid-for 1s");
    bench.until("the certificate expires", || remote(&bench, &brief, &["status"]).1.contains("has expired"));
    bench.until("its renewal is suggested", || {
        run(&bench, "n1", "cluster clients").1.contains("`pkgctl cluster client carol --valid-for 1s`")
    });
}

#[lab]
fn nothing_widens_a_users_access_by_omission() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let define = |name: &str| {
        let file = bench.lab.scratch().join(format!("{name}.toml"));
        let text =
            format!("name = '{name}'\nnodes = ['n1']\n[[resource]]\nkind = 'program'\ncommand = ['/bin/true']\n");
        std::fs::write(&file, text).unwrap();
        bench.ctl("n1", &["init", name, "-f", file.to_str().unwrap()]);
    };
    let user = || {
        serde_json::from_str::<serde_json::Value>(&bench.ctl("n1", &["cluster", "clients", "--json"])).unwrap()[0]
            .clone()
    };
    define("web");
    define("payroll");
    let without_role = format!("cluster client alice --out {}/none", bench.lab.scratch().display());
    expect(run(&bench, "n1", &without_role), 2, "needs --role");

    let alice = issue(&bench, "first", "alice --role operator --packages web --valid-for 90d");
    let halt = |package| remote(&bench, &alice, &["halt", package]).0;
    let first = user()["expires"].as_u64().unwrap();
    issue(&bench, "second", "alice --role operator");
    issue(&bench, "third", "alice");
    expect(run(&bench, "n1", "cluster role alice operator"), 0, "operator of web");
    assert!((first - 60_000..first + 3_600_000).contains(&user()["expires"].as_u64().unwrap()), "{}", user());
    assert_eq!([halt("web"), halt("payroll")], [0, 4]);

    bench.until("the cluster is at the newest level", || bench.cluster()["cluster"]["level"] == Level::PROGRAM.0);
    bench.ctl("n1", &["delete", "web"]);
    define("web");
    issue(&bench, "fourth", "alice --role operator");
    expect(run(&bench, "n1", "cluster clients"), 0, "operator of no package");
    assert_eq!([halt("web"), halt("payroll")], [4, 4]);

    expect(run(&bench, "n1", "cluster role alice viewer"), 0, "viewer");
    expect(run(&bench, "n1", "cluster role alice operator"), 2, "--all-packages");
    issue(&bench, "fifth", "alice --role operator --all-packages --valid-for never");
    assert_eq!([halt("web"), halt("payroll")], [0, 0]);
    assert!(user()["expires"].is_null());
}

#[lab]
fn a_removed_node_names_its_secrets_and_erases_them_on_request() {
    let Some(bench) = Bench::new(&["n1", "n2", "n3"]) else { return };
    bench.ctl("n1", &["kv", "set", "password", "example-4711"]);
    bench.ctl("n3", &["cluster", "secret"]);
    let disk = &bench.lab.place("n3").disk;
    let has_secrets = || {
        ["example-4711", "PRIVATE KEY", "pkgctl-secret1_"]
            .map(|text| contains(&disk.join("var"), text) || contains(&disk.join("etc"), text))
    };
    expect(run(&bench, "n3", "cluster erase --yes-i-know n3"), 4, "considers itself a member");
    expect(run(&bench, "n1", "cluster remove n3"), 0, "Run `pkgctl cluster erase` on n3");
    until_status(&bench, "n3", "Its old store is kept, and with it the CA key");
    expect(run(&bench, "n3", "cluster erase"), 2, "--yes-i-know n3");

    let state = disk.join("var/lib/pkgctl");
    let unmounted = state.with_extension("unmounted");
    std::fs::rename(&state, &unmounted).unwrap();
    expect(run(&bench, "n3", "cluster erase --yes-i-know n3"), 4, "is not mounted");
    // An archive alone does not show that the last membership has ended.
    let archive = state.join("removed/earlier");
    std::fs::create_dir_all(&archive).unwrap();
    expect(run(&bench, "n3", "cluster erase --yes-i-know n3"), 4, "nothing was erased");
    assert!(archive.exists());
    std::fs::remove_dir_all(&state).unwrap();
    std::fs::rename(&unmounted, &state).unwrap();
    assert_eq!(has_secrets(), [true; 3]);

    expect(run(&bench, "n3", "cluster erase --yes-i-know n3"), 0, "n3 has no cluster data");
    assert_eq!(has_secrets(), [false; 3]);
    expect(run(&bench, "n3", "--json cluster erase --yes-i-know n3"), 0, "\"changed\":false");
    bench.terminate_role("n3", "agent");
    until_status(&bench, "n3", "Its old store is erased");
    bench.join("n3");
}
