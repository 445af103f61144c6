//! Limits of the API: watches from expired revisions, too many watches or long polls, and the loss of the leader during
//! forwarded requests.

use std::cell::{Cell, RefCell};
use std::io::{BufReader, ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use pkgctl::raft::watched::CHANGES_MAX_BYTES;

use crate::support::bench::{Bench, PATIENCE, PLAIN, plain};
use crate::support::http::{Response, ask, connect, get, put, three, until_line};

/// The limits that docs/reference/kv.md documents.
const WATCHES_MAX: usize = 128;
const VALUE_MAX_BYTES: usize = 128 << 10;
/// The limit that docs/reference/security.md documents.
const LOCAL_CONNECTIONS_MAX: usize = 512;

#[lab]
fn a_watch_from_an_expired_revision_is_rejected_and_resumes_after_a_read() {
    let Some(bench) = Bench::founded(&["n1"]) else { return };
    let first = put(&bench, "n1", "w/first", b"1");
    let from = |after: u64| format!("GET /v1/watch/w/?after={after} HTTP/1.1");
    // The change is still retained.
    until_line(&mut BufReader::new(connect(&bench, "n1", &from(first - 1), b"")), &format!("id: {first}"));
    let value = vec![b'x'; VALUE_MAX_BYTES];
    for _ in 0..=CHANGES_MAX_BYTES / VALUE_MAX_BYTES {
        put(&bench, "n1", "w/large", &value);
    }
    let behind = get(&bench, "n1", &format!("/v1/watch/w/?after={}", first - 1));
    assert_eq!(behind.code(), (410, "behind".to_owned()));
    assert!(
        behind.json()["message"].as_str().unwrap().contains("no longer available: read the keys again"),
        "{}",
        behind.json()
    );
    let named = ask(&bench, "n1", &format!("GET /v1/watch/w/\r\nlast-event-id: {}", first - 1), b"");
    assert_eq!(named.code(), (410, "behind".to_owned()));
    // A future revision comes from another cluster's log. Accepting it would skip all changes up to that revision.
    let ahead = get(&bench, "n1", "/v1/watch/w/?after=4294967300");
    assert_eq!(ahead.code(), (410, "behind".to_owned()));
    assert!(
        ahead.json()["message"].as_str().unwrap().contains("beyond the end of this cluster's log"),
        "{}",
        ahead.json()
    );
    // Follow the error's advice: read the keys again, and watch from there.
    let list = get(&bench, "n1", "/v1/kv/w/?keys").json();
    assert_eq!(list["items"].as_array().unwrap().len(), 2);
    let mut watch = BufReader::new(connect(&bench, "n1", &from(list["applied"].as_u64().unwrap()), b""));
    let next = put(&bench, "n1", "w/next", b"2");
    until_line(&mut watch, &format!("id: {next}"));
    // A restarted agent retains no earlier changes.
    bench.kill_role("n1", "agent");
    bench.agent_up("n1");
    let after = |after: u64| get(&bench, "n1", &format!("/v1/watch/w/?after={after}")).code();
    assert_eq!(after(first), (410, "behind".to_owned()));
}

#[lab]
fn the_watch_limit_applies_per_listener() {
    let Some(bench) = Bench::founded_with(&["n1"], "default", plain) else { return };
    let open = || {
        let mut watch = BufReader::new(connect(&bench, "n1", "GET /v1/watch/ HTTP/1.1", b""));
        until_line(&mut watch, "id: ");
        watch
    };
    let mut watches: Vec<_> = (0..WATCHES_MAX).map(|_| open()).collect();
    let refused = get(&bench, "n1", "/v1/watch/");
    assert_eq!(refused.code(), (503, "too_many_watches".to_owned()));
    assert_eq!(get(&bench, "n1", "/v1/kv/").status, 200, "everything else is answered");
    let url = format!("http://{}:{PLAIN}/v1/watch/", bench.lab.address("n1"));
    let other = bench.lab.run_in("n1", &["curl", "-sS", "-i", "-m", "2", &url], PATIENCE).unwrap().stdout;
    assert!(other.starts_with("HTTP/1.1 200"), "{other}");
    let last = put(&bench, "n1", "seen", b"by all");
    for watch in &mut watches {
        until_line(watch, &format!("id: {last}"));
    }
    watches.pop();
    // The slot is free once the node has noticed the disconnect.
    bench.until("there is room again", || {
        let mut head = [0; 12];
        let mut stream: UnixStream = connect(&bench, "n1", "GET /v1/watch/ HTTP/1.1", b"");
        stream.read_exact(&mut head).unwrap();
        head.ends_with(b"200")
    });
}

#[lab]
fn commands_work_while_more_long_polls_than_the_socket_allows_keep_reconnecting() {
    let Some(bench) = Bench::new(&["n1"]) else { return };
    let poll = || {
        let stream = connect(&bench, "n1", "GET /v1/changes?after=999999999&within_ms=60000 HTTP/1.1", b"");
        stream.set_nonblocking(true).unwrap();
        stream
    };
    let polls = RefCell::new((0..LOCAL_CONNECTIONS_MAX + 100).map(|_| poll()).collect::<Vec<_>>());
    let reconnects = Cell::new(0);
    thread::scope(|scope| {
        let commands = scope.spawn(|| ["halt", "run", "logs"].map(|verb| bench.ctl("n1", &[verb, "testpkg1"])));
        bench.until("the commands have ended", || {
            for stream in polls.borrow_mut().iter_mut() {
                if !stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
                    *stream = poll();
                    reconnects.set(reconnects.get() + 1);
                }
            }
            commands.is_finished()
        });
    });
    assert!(reconnects.get() >= 100, "the socket was not full");
}

/// Repeats a write through a follower until it succeeds. Returns the errors and the final response.
fn until_done(bench: &Bench, node: &str, n: usize) -> (Vec<(u16, String)>, Response) {
    let line = format!("PUT /v1/kv/dying/{n}?if_revision=0\r\nidempotency-key: {n:032x}");
    let (refusals, last) = (Cell::new(Vec::new()), Cell::new(None));
    bench.until("the request is carried out", || {
        let said = ask(bench, node, &line, n.to_string().as_bytes());
        if said.status != 200 {
            let mut all = refusals.take();
            all.push(said.code());
            refusals.set(all);
            return false;
        }
        last.set(Some(said));
        true
    });
    (refusals.take(), last.take().unwrap())
}

/// Powers off the leader while four clients write through the other nodes. Checks that every write took effect exactly once, and
/// returns the number of refusals.
fn lose_the_leader_under_load(bench: &Bench, leader: &str, first_key: usize) -> usize {
    let others: Vec<&str> = ["n1", "n2", "n3"].into_iter().filter(|node| *node != leader).collect();
    let (dead, others) = (AtomicBool::new(false), &others);
    let outcomes: Vec<_> = thread::scope(|scope| {
        let clients = (0..4).map(|client| {
            let dead = &dead;
            scope.spawn(move || {
                let mut all = Vec::new();
                // The last request begins after the power loss.
                for n in (first_key + client * 1000..).take(1000) {
                    let is_last = dead.load(Ordering::Acquire);
                    all.push((n, until_done(bench, others[n % 2], n)));
                    if is_last {
                        break;
                    }
                }
                all
            })
        });
        let clients: Vec<_> = clients.collect();
        let written = format!("/v1/kv/dying/{}?level=stale", first_key + 3020);
        bench.until("requests are passed on", || get(bench, others[0], &written).status == 200);
        bench.lab.power_off(leader).unwrap();
        dead.store(true, Ordering::Release);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    let mut refused = 0;
    for (n, (refusals, said)) in &outcomes {
        for (status, code) in refusals {
            let known = [(503, "unavailable"), (504, "unknown_outcome")];
            assert!(known.contains(&(*status, code.as_str())), "{n}: {status} {code}");
        }
        refused += refusals.len();
        let revision = said.json()["revision"].as_u64().unwrap();
        for node in others.iter() {
            let found = get(bench, node, &format!("/v1/kv/dying/{n}"));
            assert_eq!((found.status, &found.body[..]), (200, n.to_string().as_bytes()));
            let header_number = |name: &str| found.header(name).unwrap().parse::<u64>().unwrap();
            assert_eq!(
                (header_number("x-pkgctl-created"), header_number("x-pkgctl-revision")),
                (revision, revision),
                "{n}: once"
            );
        }
    }
    println!("{} requests, {refused} refusals while the leader was lost", outcomes.len());
    refused
}

#[lab]
fn forwarded_writes_can_be_retried_safely_when_the_leader_dies() {
    let Some(bench) = three() else { return };
    // Only a request that the leader has received is refused; the others wait for its successor. There may be none.
    for round in 0..5 {
        let leader = bench.leader();
        if lose_the_leader_under_load(&bench, &leader, round * 4000) > 0 {
            return;
        }
        bench.lab.power_on(&leader).unwrap();
        bench.agent_up(&leader);
        bench.wait_for_all_nodes();
    }
    panic!("five leaders died, and no request was refused");
}
