//! `node leave` while its agent or the cluster's quorum is unavailable.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;

use pkgctl::lab::NodeProcess;

use crate::support::bench::Bench;
use crate::support::commands::{expect, run};
use crate::support::packages::{program, script, start};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Runs `node leave` on the owner, calls `during_stop` while the package is stopping, and returns the command's result.
/// The stop lasts until the file `released` exists.
fn leave(bench: &Bench, during_stop: impl FnOnce()) -> (i32, String) {
    bench.join("n2");
    bench.join("n3");
    bench.until("every node votes", || {
        let nodes = bench.cluster()["cluster"]["nodes"].as_array().cloned().unwrap_or_default();
        nodes.iter().filter(|node| node["voter"] == true && node["lease_voter"] == true).count() == NODES.len()
    });
    let stopping = bench.lab.scratch().join("stopping");
    let released = bench.lab.scratch().join("released");
    let on_term =
        format!("touch {}; until [ -e {} ]; do sleep 0.1; done; exit", stopping.display(), released.display());
    let server = script(bench, "server", &format!("trap '{on_term}' TERM; while :; do sleep 0.1; done"));
    start(bench, "testpkg1", &format!("{}stop_timeout = '2m'\n", program("server", &[&server])));
    assert_eq!(bench.owner(), "n1");
    std::thread::scope(|scope| {
        let leaving = scope.spawn(|| run(bench, "n1", "node leave"));
        bench.until("the package is stopping", || stopping.exists());
        during_stop();
        leaving.join().unwrap()
    })
}

fn release(bench: &Bench) {
    fs::write(bench.lab.scratch().join("released"), "").unwrap();
}

/// Replaces the agent's socket with one that fails every request, until the status has been requested.
fn fail_one_status_request(bench: &Bench) {
    let socket = bench.lab.place("n1").disk.join("run/pkgctl/api.sock");
    let real = socket.with_extension("real");
    fs::rename(&socket, &real).unwrap();
    let listener = UnixListener::bind(&socket).unwrap();
    listener.set_nonblocking(true).unwrap();
    bench.until("the command has requested the status", || {
        let Ok((mut stream, _)) = listener.accept() else { return false };
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        stream.write_all(b"HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n").unwrap();
        head[0].starts_with("GET /v1/status ")
    });
    fs::rename(&real, &socket).unwrap();
}

/// Freezes the other agents. Their keepers keep renewing n1's lease.
fn remove_quorum(bench: &Bench) -> Vec<NodeProcess> {
    ["n2", "n3"].iter().flat_map(|node| bench.freeze_role(node, "agent")).collect()
}

#[lab]
fn a_failed_request_is_not_reported_as_lost_quorum() {
    let Some(bench) = Bench::founded(&NODES) else { return };
    let result = leave(&bench, || {
        fail_one_status_request(&bench);
        release(&bench);
    });
    expect(result, 0, "no packages remain on this node");
    assert_eq!(bench.owner(), "n2");
}

#[lab]
fn a_leave_outlasts_a_short_time_without_a_leader() {
    let Some(bench) = Bench::founded(&NODES) else { return };
    let result = leave(&bench, || {
        let frozen = remove_quorum(&bench);
        let is_stale = || bench.get("n1", "/v1/status").is_some_and(|status| status["stale"] == true);
        // Each request waits for a leader, so the second outlasts the command's own request.
        bench.until("n1 has no leader", || is_stale() && is_stale());
        bench.lab.thaw(&frozen).unwrap();
        release(&bench);
    });
    expect(result, 0, "no packages remain on this node");
    assert_eq!(bench.owner(), "n2");
}

#[lab]
fn a_leave_fails_if_quorum_stays_lost() {
    let Some(bench) = Bench::founded(&NODES) else { return };
    let result = leave(&bench, || drop(remove_quorum(&bench)));
    expect(result, 1, "has lost quorum");
}
