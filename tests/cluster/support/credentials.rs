//! Users' certificates, the shared secret and the keepers' key.

use std::time::Duration;

use pkgctl::lab::CLIENT;

use super::bench::{Bench, PKGCTL};
use super::commands::{expect, run};

/// Issues a certificate on the first node, and returns the arguments that make pkgctl use it.
pub fn operator(bench: &Bench, name: &str) -> Vec<String> {
    let dir = bench.lab.scratch().join(name).display().to_string();
    bench.ctl("n1", &["cluster", "client", name, "--role", "admin", "--out", &dir]);
    vec!["--client".to_owned(), format!("{dir}/client.toml")]
}

/// Runs a subcommand on the lab's client, which is not a member. Returns its exit code and output.
pub fn remote(bench: &Bench, with: &[String], words: &[&str]) -> (i32, String) {
    let with = with.iter().map(String::as_str);
    let argv: Vec<&str> = [PKGCTL].into_iter().chain(with).chain(words.iter().copied()).collect();
    let output = bench.lab.run_in(CLIENT, &argv, Duration::from_secs(90)).unwrap();
    (output.code.unwrap_or(-1), format!("{}{}", output.stdout, output.stderr))
}

/// Waits until this datagram key is in use and no other is accepted.
pub fn wait_for_only_key(bench: &Bench, id: u32) {
    let wanted = serde_json::json!({"accepted": [id], "used": id, "wanted": false});
    bench.until("the key of the datagrams is replaced", || bench.cluster()["cluster"]["datagram_keys"] == wanted);
}

/// Issues another certificate into the directory `dir`.
pub fn issue(bench: &Bench, dir: &str, arguments: &str) -> Vec<String> {
    let dir = bench.lab.scratch().join(dir).display().to_string();
    expect(run(bench, "n1", &format!("cluster client {arguments} --out {dir}")), 0, "issued a certificate");
    vec!["--client".to_owned(), format!("{dir}/client.toml")]
}

/// Creates the secret on n1, and copies it to `nodes`.
pub fn share(bench: &Bench, nodes: &[&str]) {
    bench.ctl("n1", &["cluster", "secret"]);
    let file = |node: &str| bench.lab.place(node).disk.join("etc/pkgctl/secret");
    for node in nodes {
        std::fs::create_dir_all(file(node).parent().unwrap()).unwrap();
        std::fs::copy(file("n1"), file(node)).unwrap();
    }
}
