//! Uses schemathesis to check a node's responses against the OpenAPI description: no 5xx, and no undocumented status,
//! header or schema. Also checks that all error responses have the same format.

use std::io::copy;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use pkgctl::lab::wait_until;
use serde_json::{Value, json};

use crate::support::bench::{Bench, PATIENCE, PLAIN, plain};
use crate::support::http::{ask, get};

/// The number of generated requests per operation, in addition to the schema's examples.
const EXAMPLES: u32 = 3;
/// Fixed, so that every run sends the same requests.
const SEED: u32 = 1;
/// With the default settings, a run takes a minute on an idle machine.
const RUN_WITHIN: Duration = Duration::from_secs(1800);

/// Finds schemathesis in the virtual environment that `tests/support/schemathesis/install` creates, or in `PATH`.
fn schemathesis() -> Option<PathBuf> {
    let made = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/schemathesis/bin/schemathesis");
    let named = std::env::var_os("PATH").unwrap_or_default();
    let known = std::iter::once(made).chain(std::env::split_paths(&named).map(|dir| dir.join("schemathesis")));
    let runs = |path: &PathBuf| {
        let mut command = Command::new(path);
        command
            .arg("--version")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .is_ok_and(|status| status.success())
    };
    let found = known.into_iter().find(runs);
    if found.is_none() {
        test_support::skip!("there is no schemathesis here; tests/support/schemathesis/install gets it");
    }
    found
}

/// Forwards a loopback TCP port to the socket.
fn forwarded(socket: PathBuf) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = UnixStream::connect(&socket) else { return };
            let (replies, reader) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || {
                let _ = copy(&mut &reader, &mut &server);
                let _ = server.shutdown(Shutdown::Write);
            });
            thread::spawn(move || {
                let _ = copy(&mut &replies, &mut &client);
                let _ = client.shutdown(Shutdown::Write);
            });
        }
    });
    address
}

/// Saves the description that the node serves, and returns the file's path.
fn description(bench: &Bench) -> String {
    let file = bench.lab.scratch().join("openapi.json");
    std::fs::write(&file, get(bench, "n1", "/v1/openapi.json").body).unwrap();
    file.display().to_string()
}

fn env_or(name: &str, otherwise: impl ToString) -> String {
    std::env::var(name).unwrap_or_else(|_| otherwise.to_string())
}

/// The command line that tests the listener at the URL `at`.
fn words(tool: &Path, file: &str, at: &str) -> Vec<String> {
    let config = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/schemathesis/config.toml");
    let tool = tool.display().to_string();
    // The coverage phase tries every boundary value and takes minutes, so only .ci/full adds it.
    let phases = env_or("PKGCTL_DESCRIPTION_PHASES", "examples,fuzzing");
    let fixed = [&tool, "--config-file", config, "run", file, "--url", at, "--phases", &phases];
    let (examples, seed) = (env_or("PKGCTL_DESCRIPTION_EXAMPLES", EXAMPLES), env_or("PKGCTL_DESCRIPTION_SEED", SEED));
    let bounds = ["-n", &examples, "--seed", &seed, "--generation-database", "none", "--request-timeout", "30"];
    fixed.iter().chain(&bounds).chain(&["--no-color", "--warnings", "off"]).map(|word| (*word).to_owned()).collect()
}

/// Asserts that schemathesis ran tests and that all passed.
fn passed(code: Option<i32>, printed: &str) {
    let tested = printed.lines().find(|line| line.contains("Tested:")).unwrap_or_default();
    assert!(code == Some(0) && !tested.is_empty(), "{code:?}\n{printed}");
    println!(
        "{}, {}",
        tested.trim(),
        printed.lines().rfind(|line| !line.is_empty()).unwrap_or_default().trim_matches('=')
    );
}

#[lab]
fn unix_socket_responses_match_the_openapi_description() {
    let Some(tool) = schemathesis() else { return };
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    bench.run_package(&["n1"]);
    let at = format!("http://{}", forwarded(bench.lab.place("n1").disk.join("run/pkgctl/api.sock")));
    let words = words(&tool, &description(&bench), &at);
    let mut command = Command::new(&words[0]);
    // schemathesis leaves files in its working directory.
    command.args(&words[1..]).current_dir(bench.lab.scratch()).stdin(Stdio::null());
    let output = command.output().unwrap();
    passed(output.status.code(), &String::from_utf8_lossy(&output.stdout));
    bench.until("the node is as it was", || bench.package()["view"]["name"] == "testpkg1");
}

#[lab]
fn plain_http_responses_match_the_openapi_description() {
    let Some(tool) = schemathesis() else { return };
    let Some(bench) = Bench::founded_with(&["n1"], "default", plain) else { return };
    let at = format!("http://{}:{PLAIN}", bench.lab.address("n1"));
    let scratch = bench.lab.scratch().display().to_string();
    let mut all = ["env", "-C", &scratch].map(str::to_owned).to_vec();
    all.extend(words(&tool, &description(&bench), &at));
    // The plain HTTP listener serves only these routes.
    let served = "^(/v1/(kv|save|watch|openapi.json|status|changes)|/key|/db|/join)".to_owned();
    all.extend(["--include-path-regex".to_owned(), served]);
    let all: Vec<&str> = all.iter().map(String::as_str).collect();
    let output = bench.lab.run_in("n1", &all, RUN_WITHIN).unwrap();
    passed(output.code, &format!("{}{}", output.stdout, output.stderr));
}

/// Asserts that a request fails with this status and code, and with a message.
fn refused(bench: &Bench, node: &str, line: &str, body: &[u8], status: u16, code: &str) {
    let said = ask(bench, node, line, body);
    assert_eq!(said.code(), (status, code.to_owned()), "{line}: {}", String::from_utf8_lossy(&said.body));
    assert_eq!(said.header("content-type"), Some("application/json"), "{line}");
    assert!(said.json()["message"].as_str().is_some_and(|text| text.len() > 20), "{line}: {}", said.json());
}

#[lab]
fn errors_have_a_code_and_a_message_on_members_and_non_members() {
    let Some(bench) = Bench::founded(&["n1", "n2"]) else { return };
    bench.agent_up("n2");
    let long = vec![b' '; (1 << 20) + 1];
    let runs_anything = json!({"device": {"agent": "ls", "options": {}, "action": "off", "timeout": 1}}).to_string();
    for (line, body, status, code) in [
        ("GET /v1/changes?after=x", &b""[..], 400, "bad_request"),
        ("GET /v1/packages/%ff", b"", 400, "bad_request"),
        ("GET /v1/packages/-", b"", 400, "bad_request"),
        ("GET /v1/packages/p", b"", 404, "no_such_package"),
        ("GET /v1/packages/p/log?offset=-1", b"", 400, "bad_request"),
        ("GET /v1/packages/%ff/log", b"", 400, "bad_request"),
        ("DELETE /v1/packages/p", b"", 400, "bad_request"),
        ("DELETE /v1/packages/p?revision=x", b"", 400, "bad_request"),
        ("POST /v1/packages/p/run", b"{", 400, "bad_request"),
        ("POST /v1/packages/p/run", b"[]", 400, "bad_request"),
        ("POST /v1/kv", b" [[]]", 400, "bad_request"),
        ("POST /v1/kv", b"{\"then\":[{\"delete\":[null,null]}]}", 400, "bad_request"),
        ("POST /v1/packages/p/run", b"{\"nodes\":1}", 400, "bad_request"),
        ("PUT /v1/packages/p", &long, 413, "too_large"),
        ("PATCH /v1/packages/p", b"{}", 405, "no_such_method"),
        ("PUT /v1/cluster/leave", b"{}", 405, "no_such_method"),
        ("POST /v1/cluster/leave", b"{}", 400, "bad_request"),
        ("POST /v1/cluster/leave", b"{\"cluster\":\"another\"}", 409, "rejected"),
        ("POST /v1/raft/force-standalone", b"{\"cluster\":\"another\"}", 409, "rejected"),
        ("PUT /v1/status", b"", 405, "no_such_method"),
        ("PUT /v1/cluster/clients/%ff", b"{}", 400, "bad_request"),
        ("PUT /v1/cluster/clients/alice", b"{\"request\":\"\"}", 400, "bad_request"),
        ("DELETE /v1/cluster/clients/alice", b"", 404, "no_such_operator"),
        ("POST /v1/cluster/init", b"{\"name\":\"again\"}", 409, "in_a_cluster"),
        ("POST /v1/cluster/join", b"{}", 409, "in_a_cluster"),
        ("POST /v1/raft/step-down", b"{\"to\":\"n9\"}", 404, "no_such_node"),
        ("PUT /v1/fences/n9", runs_anything.as_bytes(), 404, "no_such_node"),
        ("PUT /v1/fences/n1", runs_anything.as_bytes(), 422, "invalid"),
        ("PUT /v1/fences/n1", b"{}", 400, "bad_request"),
        ("POST /v1/fences/n1/devices", runs_anything.as_bytes(), 400, "bad_request"),
        ("POST /v1/fences/%ff/on", b"", 400, "bad_request"),
        ("POST /v1/fences/n1/test", b"", 409, "rejected"),
        ("GET /", b"", 404, "no_such_route"),
        ("GET /v1/packages/", b"", 404, "no_such_route"),
    ] {
        refused(&bench, "n1", line, body, status, code);
    }
    for (line, body, status, code) in [
        ("GET /v1/kv/a", &b""[..], 409, "no_cluster"),
        ("GET /v1/nothing", b"", 409, "no_cluster"),
        ("PUT /v1/status", b"", 405, "no_such_method"),
        ("POST /v1/cluster/init", b"{", 400, "bad_request"),
        ("POST /v1/cluster/join", b"{\"token\":\"x\"}", 400, "bad_request"),
    ] {
        refused(&bench, "n2", line, body, status, code);
    }
    assert_eq!(get(&bench, "n2", "/v1/openapi.json").json()["openapi"], "3.1.0");
    let method = ask(&bench, "n1", "PUT /v1/status", b"");
    assert_eq!(method.header("allow"), Some("GET,HEAD"));
    // Requests that would end a schemathesis run, or that it cannot generate.
    let founded = ask(&bench, "n2", "POST /v1/cluster/init", b"{\"name\":\"two\",\"profile\":\"default\"}");
    assert!(founded.status == 200 && founded.json()["cluster"].as_str().is_some_and(|id| id.len() == 16));
    assert_eq!(founded.json()["node"], 1);
    let key = pkgctl::net::identity::PrivateKey::generate();
    let without_role = json!({"request": key.request()}).to_string();
    refused(&bench, "n1", "PUT /v1/cluster/clients/alice", without_role.as_bytes(), 400, "bad_request");
    let wanted = json!({"request": key.request(), "grant": {"role": "viewer"}}).to_string();
    let issued = wait_until(PATIENCE, || {
        let issued = ask(&bench, "n1", "PUT /v1/cluster/clients/alice", wanted.as_bytes());
        (issued.status == 200).then(|| issued.json())
    });
    let issued = issued.expect("a certificate is issued");
    assert!(
        ["certificate", "authority"].iter().all(|part| issued[*part].as_str().is_some_and(|t| t.contains("BEGIN")))
    );
    let leaving = ask(&bench, "n1", "POST /v1/node/leave", b"");
    assert_eq!((leaving.status, leaving.json()), (200, json!({"moving": [], "staying": []})));
    let removed: Value = ask(&bench, "n1", "POST /v1/cluster/remove", b"{\"node\":\"n1\"}").json();
    assert_eq!(removed["code"], "rejected", "{removed}");
}
