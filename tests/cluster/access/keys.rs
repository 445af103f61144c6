//! Rotation of the keepers' datagram key: every node rejects the old key, and no package is interrupted.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use pkgctl::engine::base::codec;
use pkgctl::engine::lease::Message;
use pkgctl::engine::model::state::DatagramKey;
use pkgctl::engine::{ClusterId, NodeId, Nonce};
use pkgctl::lab::Direction;
use pkgctl::net::datagram::{JOINER, Keys, open, seal};
use serde::Deserialize;
use serde_json::Value;

use crate::support::bench::Bench;
use crate::support::credentials::wait_for_only_key;
use crate::support::status::session_of;

/// Sends each datagram once, and repeats the last until a reply arrives. Prints the replies in hex.
const SENDER: &str = r#"
use strict; use IO::Socket::INET;
my ($target, @datagrams) = @ARGV;
my $udp = IO::Socket::INET->new(Proto => 'udp', PeerAddr => $target) or die;
my $last = pack 'H*', pop @datagrams;
send $udp, pack('H*', $_), 0 for @datagrams;
for (1..30) {
    send $udp, $last, 0;
    vec(my $in = '', fileno $udp, 1) = 1;
    my $wait = 1;
    while (select my $ready = $in, undef, undef, $wait) {
        recv $udp, my $answer, 2048, 0;
        print unpack('H*', $answer), "\n" if length $answer;
        $wait = 0;
    }
    last unless $wait;
}
"#;

/// The payload of an `add_key` log entry.
#[derive(Deserialize)]
struct Added {
    id: u32,
    key: DatagramKey,
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Every datagram key that can be recovered from the Raft store on a node's disk.
fn keys_on(disk: &Path) -> BTreeMap<u32, DatagramKey> {
    let mut found = BTreeMap::new();
    for file in files_below(&disk.join("var/lib/pkgctl/raft")) {
        let Ok(bytes) = fs::read(file) else { continue };
        let after = |word: &[u8]| {
            let at = bytes.windows(word.len()).enumerate().filter(|(_, here)| *here == word).map(|(at, _)| at);
            at.map(|at| &bytes[at + word.len()..]).collect::<Vec<_>>()
        };
        let of_state = after(b"datagram_keys");
        found.extend(of_state.into_iter().filter_map(|b| codec::decode::<BTreeMap<_, _>>(b).ok()).flatten());
        let of_entries = after(b"add_key").into_iter().filter_map(|bytes| codec::decode::<Added>(bytes).ok());
        found.extend(of_entries.map(|added| (added.id, added.key)));
    }
    found
}

/// How many datagrams with an unknown key the log reports. The keeper writes a summary every ten seconds, so one burst can be
/// split across two lines.
fn logged_unknown_keys(log: &str) -> usize {
    let count = |line: &str| {
        let (before, _) = line.split_once(" signed with an unknown key")?;
        before.rsplit(['(', ' ']).next()?.parse::<usize>().ok()
    };
    log.lines().filter_map(count).sum()
}

#[test]
fn a_burst_is_counted_across_summaries() {
    let line = |counts: &str| format!("datagrams were dropped ({counts}); the last: signed with an unknown key\n");
    let log = line("1 signed with an unknown key")
        + &line("4 too short, 2 signed with an unknown key")
        + &line("5 too short");
    assert_eq!(logged_unknown_keys(&log), 3);
}

/// A non-member on the cluster's network that knows the cluster's ID and keys.
struct Outsider<'a> {
    bench: &'a Bench,
    cluster: ClusterId,
    keys: BTreeMap<u32, DatagramKey>,
}

impl Outsider<'_> {
    /// A hex-encoded ping to the keeper of `to`, sealed with `key`, that claims to come from `from`.
    fn ping(&self, from: u64, to: u64, key: u32, nonce: u64) -> String {
        let keys = Keys::new(&self.keys).sealing(Some(key));
        let (from, to) = (NodeId(from), NodeId(to));
        let bytes = seal(&keys, self.cluster, from, to, &Message::Ping { nonce: Nonce(nonce) });
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Sends datagrams to a node, and returns the nonces of the replies.
    fn answers(&self, node: &str, datagrams: &[String]) -> Vec<u64> {
        let target = format!("{}:7420", self.bench.lab.address(node));
        let argv: Vec<&str> =
            ["perl", "-e", SENDER, &target].into_iter().chain(datagrams.iter().map(String::as_str)).collect();
        let sent = self.bench.lab.run_in("client", &argv, Duration::from_secs(60)).unwrap();
        assert!(sent.success(), "{}{}", sent.stdout, sent.stderr);
        let keys = Keys::new(&self.keys);
        let answer = |line: &str| {
            let byte = |at: usize| u8::from_str_radix(&line[at..at + 2], 16).unwrap();
            let bytes: Vec<u8> = (0..line.len()).step_by(2).map(byte).collect();
            match open(&keys, self.cluster, JOINER, &bytes) {
                Ok((_, Message::Pong { nonce, .. })) => nonce.0,
                other => panic!("{other:?}"),
            }
        };
        sent.stdout.lines().map(answer).collect()
    }
}

#[lab]
fn removing_a_node_rotates_the_key_and_the_old_key_is_rejected() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3", "n4"]).map(Bench::join_all_and_run) else { return };
    let disk = |node: &str| bench.lab.place(node).disk.clone();
    let node_file = fs::read_to_string(disk("n4").join("var/lib/pkgctl/node.json")).unwrap();
    let cluster = serde_json::from_str::<Value>(&node_file).unwrap()["cluster"].clone();
    let ids: BTreeMap<String, u64> = bench.cluster()["cluster"]["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| (node["name"].as_str().unwrap().to_owned(), node["id"].as_u64().unwrap()))
        .collect();
    bench.wait_for_all_nodes();
    let (token, pid, watch) = (bench.token(), bench.program_pid(), bench.watch());

    // Every node accepts the key on n4's disk.
    bench.lab.cut("n4", Direction::Both).unwrap();
    let cluster: ClusterId = serde_json::from_value(cluster).unwrap();
    let thief = Outsider { bench: &bench, cluster, keys: keys_on(&disk("n4")) };
    assert_eq!(thief.keys.keys().copied().collect::<Vec<_>>(), [1]);
    for node in ["n1", "n2", "n3"] {
        let answers = thief.answers(node, &[thief.ping(0, ids[node], 1, 5)]);
        assert!(!answers.is_empty() && answers.iter().all(|nonce| *nonce == 5), "{answers:?}");
    }

    bench.until("it is known to be down", || session_of(&bench, "n4").is_null());
    bench.ctl("n1", &["cluster", "remove", "n4"]);
    wait_for_only_key(&bench, 2);
    bench.still_answering(&watch, 200);
    assert_eq!((bench.token(), bench.program_pid()), (token, pid));
    bench.assert_no_failed_probes(watch);

    // The remaining nodes reject n4's key, whichever sender it claims, and accept the new key.
    let keys = thief.keys.clone().into_iter().chain(keys_on(&disk("n1"))).collect();
    let both = Outsider { bench: &bench, cluster, keys };
    assert_eq!(both.keys.keys().copied().collect::<Vec<_>>(), [1, 2]);
    for (node, other) in [("n1", "n2"), ("n2", "n3"), ("n3", "n1")] {
        let log = || fs::read_to_string(disk(node).join("var/log/pkgctl/keeper.log")).unwrap();
        assert!(!log().contains("signed with an unknown key"), "it heard all others all the time: {}", log());
        let to = ids[node];
        let forged = [0, ids[other], ids["n4"]].map(|from| both.ping(from, to, 1, 6));
        let answers = both.answers(node, &[&forged[..], &[both.ping(0, to, 2, 7)]].concat());
        assert!(!answers.is_empty() && answers.iter().all(|nonce| *nonce == 7), "{answers:?}");
        bench.until("the keeper logs the forged datagrams", || logged_unknown_keys(&log()) >= forged.len());
        assert_eq!(logged_unknown_keys(&log()), forged.len(), "{}", log());
    }
    // n4 reconnects and learns that it was removed, but does not receive the new key.
    bench.lab.heal("n4").unwrap();
    bench.until("it says that it was removed", || {
        bench.try_ctl("n4", &["cluster", "status"]).1.contains("was removed from cluster test")
    });
    assert_eq!(keys_on(&disk("n4")), thief.keys);
    for (node, said) in ["n1", "n2", "n3"].map(|node| (node, bench.ctl(node, &["cluster", "status"]))) {
        assert!(!said.contains("key rotation is in progress"), "{node}: {said}");
    }
}

#[lab]
fn key_rotation_waits_for_every_keeper_and_expires_no_lease() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    for node in ["n2", "n3"].into_iter() {
        bench.join(node);
    }
    bench.run_package(&["n3", "n1"]);
    bench.wait_for_all_nodes();
    let (token, pid, watch) = (bench.token(), bench.program_pid(), bench.watch());
    // The owner's agent is unresponsive for less than `agent_grace`.
    let frozen = bench.freeze_role("n3", "agent");
    bench.ctl("n1", &["cluster", "rotate-key"]);
    let waits = "waiting for the keepers of n3 to confirm the key";
    bench.until("it is waited for", || {
        bench.cluster()["cluster"]["change_waits"].as_str().is_some_and(|why| why.contains(waits))
    });
    let keys = bench.cluster()["cluster"]["datagram_keys"].clone();
    assert_eq!(keys, serde_json::json!({"accepted": [1, 2], "used": 1, "wanted": false}));
    assert!(bench.ctl("n2", &["cluster", "status"]).contains("sending with 1, accepting 1 and 2"));
    bench.still_answering(&watch, 100);
    for process in frozen.iter() {
        assert!(process.send(Signal::SIGCONT).unwrap());
    }
    wait_for_only_key(&bench, 2);
    bench.still_answering(&watch, 200);
    assert_eq!((bench.token(), bench.program_pid()), (token, pid));
    bench.assert_no_failed_probes(watch);
}
