//! Joining, removal of lost nodes, rejoining, join tokens, and concurrent operators.

use std::assert_matches;
use std::thread;

use nix::sys::signal::Signal;
use pkgctl::lab::Direction;

use crate::support::bench::Bench;
use crate::support::credentials::wait_for_only_key;
use crate::support::status::session_of;

#[lab]
fn growing_from_one_node_to_three_interrupts_nothing() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    bench.run_package(&["n1"]);
    assert!(bench.ctl("n1", &["status"]).contains("one voter: the cluster cannot tolerate a failure"));
    let (token, pid) = (bench.token(), bench.program_pid());
    let watch = bench.watch();
    bench.join("n2");
    assert!(bench.ctl("n2", &["status"]).contains("two voters: the cluster cannot tolerate a failure"));
    bench.join("n3");
    bench.wait_for_all_nodes();
    assert!(bench.ctl("n3", &["status"]).contains("survives 1 failure"));
    bench.still_answering(&watch, 200);
    assert_eq!((bench.token(), bench.program_pid()), (token, pid));
    bench.assert_no_failed_probes(watch);
}

#[lab]
fn two_lost_nodes_are_removed_in_turn_and_a_blocked_removal_reports_why() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3", "n4", "n5"]) else { return };
    for node in ["n2", "n3", "n4", "n5"].into_iter() {
        bench.join(node);
    }
    for node in ["n4", "n5"] {
        bench.lab.power_off(node).unwrap();
    }
    let members = || bench.cluster()["cluster"]["nodes"].as_array().cloned().unwrap_or_default();
    bench.until("both are known to be down", || ["n4", "n5"].iter().all(|node| session_of(&bench, node).is_null()));

    // Three of the four remaining voters must be ready, but n4 is down and n3 is frozen.
    let frozen = bench.freeze_role("n3", "keeper");
    bench.ctl("n1", &["cluster", "remove", "n5", "--no-wait"]);
    let told = "only 2 of the required 3 voters can grant leases; bring at least 1 of n3, n4 back";
    for node in ["n1", "n2", "n3"] {
        bench.until("every node says what is waited for", || bench.ctl(node, &["cluster", "status"]).contains(told));
    }
    let waits = bench.cluster()["cluster"]["change_waits"].as_str().unwrap_or_default().to_owned();
    assert!(waits.contains(told), "{waits}");
    bench.until("a leader's log says it", || {
        ["n1", "n2", "n3"].iter().any(|node| bench.lab.console(node).contains(told))
    });

    // The removal continues without n4, which stays down and is removed next.
    for process in frozen.iter() {
        assert!(process.send(Signal::SIGCONT).unwrap());
    }
    for lost in ["n5", "n4"] {
        let said = bench.ctl("n2", &["cluster", "remove", lost]);
        assert!(said.contains("is removed"), "{said}");
    }
    // Each removal rotates the key, which invalidates the removed node's copy. An operator then rotates it once more.
    wait_for_only_key(&bench, 3);
    bench.run_package(&["n1", "n2"]);
    let (token, pid, watch) = (bench.token(), bench.program_pid(), bench.watch());
    bench.ctl("n3", &["cluster", "rotate-key"]);
    wait_for_only_key(&bench, 4);
    bench.still_answering(&watch, 200);
    assert_eq!((bench.token(), bench.program_pid()), (token, pid));
    bench.assert_no_failed_probes(watch);
    bench.until("three are left and survive a failure", || {
        members().len() == 3 && bench.ctl("n1", &["status"]).contains("survives 1 failure")
    });
}

#[lab]
fn a_node_removed_while_unreachable_is_notified_and_rejoins_with_a_new_id() {
    let Some(bench) = Bench::with_short_leases(&["n1", "n2", "n3", "n4"]) else { return };
    for node in ["n2", "n3", "n4"].into_iter() {
        bench.join(node);
    }
    let id = |name: &str| {
        let nodes = bench.cluster()["cluster"]["nodes"].as_array().cloned().unwrap_or_default();
        nodes.iter().find(|n| n["name"] == name).and_then(|n| n["id"].as_u64())
    };
    let old = ["n3", "n4"].map(|node| id(node).unwrap());
    // n4 is cut off and keeps campaigning, and n3 is down. Neither learns of its removal.
    let give_up = |node: &str| {
        bench.until("it is known to be down", || session_of(&bench, node).is_null());
        bench.ctl("n1", &["cluster", "remove", node]);
    };
    bench.lab.cut("n4", Direction::Both).unwrap();
    give_up("n4");
    bench.lab.power_off("n3").unwrap();
    give_up("n3");
    bench.lab.heal("n4").unwrap();
    bench.lab.power_on("n3").unwrap();
    let told = |node: &str| bench.ctl(node, &["cluster", "status"]);
    for (node, old) in ["n3", "n4"].into_iter().zip(old) {
        bench.until("it says that it was removed", || {
            let (code, said) = bench.try_ctl(node, &["cluster", "status"]);
            code == 0 && said.contains(&format!("this node (id {old}) was removed from cluster test"))
        });
        let said = told(node);
        assert!(said.contains("pkgctl cluster join TOKEN") && said.contains("at log entry"), "{said}");
        let (code, said) = bench.try_ctl(node, &["run", "testpkg1"]);
        assert!(code == 4 && said.contains("was removed from cluster test"), "{code}: {said}");
        // The join below binds the keeper's port, which shows that the keeper has released it.
    }
    let noise = || -> usize {
        ["n1", "n2"].iter().map(|node| bench.lab.console(node).matches("notified of its removal").count()).sum()
    };
    bench.until("the notification is logged", || noise() > 0);
    assert!(noise() <= 4, "{} lines about two removed nodes", noise());

    // The node remembers its removal across a restart and a failed join. A valid token lets it rejoin.
    bench.lab.power_off("n3").unwrap();
    bench.lab.power_on("n3").unwrap();
    bench.until("it still says so", || bench.try_ctl("n3", &["status"]).1.contains("was removed from cluster test"));
    let used = bench.join_token();
    for (node, old) in ["n4", "n3"].into_iter().zip([old[1], old[0]]) {
        if node == "n3" {
            let (code, said) = bench.try_ctl(node, &["cluster", "join", &used]);
            assert_eq!(code, 4, "{said}");
            assert!(told(node).contains("was removed from cluster test"));
        }
        let token = if node == "n4" { used.clone() } else { bench.join_token() };
        bench.ctl(node, &["cluster", "join", &token]);
        assert!(id(node).unwrap() > old, "under a new id");
        let state = bench.lab.place(node).disk.join("var/lib/pkgctl");
        let aside = std::fs::read_dir(state.join("removed")).unwrap().next().unwrap().unwrap().path();
        assert!(aside.display().to_string().ends_with(&format!("-n{old}")), "{}", aside.display());
        for kept in ["raft", "node.json", "identity/node.key", "removed.json"] {
            assert!(aside.join(kept).exists(), "{kept} is kept");
        }
        assert!(!state.join("removed.json").exists());
    }
    bench.wait_for_all_nodes();
    for node in ["n3", "n4"] {
        bench.terminate_role(node, "agent");
        bench.until("it is a member after a restart", || bench.try_ctl(node, &["status"]).1.contains("4 voters"));
    }
}

#[lab]
fn a_leader_that_joined_late_admits_a_new_node() {
    let Some(bench) = Bench::with_short_leases(&["n1", "n2", "n3", "n4"]) else { return };
    for node in ["n2", "n3"] {
        bench.join(node);
    }
    // Restart each leader until n3, which joined last, is elected.
    bench.until("n3 leads", || {
        let leader = bench.leader();
        if !leader.is_empty() && leader != "n3" {
            bench.terminate_role(&leader, "agent");
            bench.agent_up(&leader);
        }
        leader == "n3"
    });
    bench.join("n4");
    bench.wait_for_all_nodes();
}

#[lab]
fn a_used_or_mistyped_join_token_is_rejected() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    let token = bench.join_token();
    bench.agent_up("n2");
    bench.agent_up("n3");
    bench.ctl("n2", &["cluster", "join", &token]);
    let (code, said) = bench.try_ctl("n3", &["cluster", "join", &token]);
    assert_eq!(code, 4, "{said}");
    assert!(said.contains("already used") && said.contains("pkgctl cluster token"), "{said}");
    // A mistyped character is detected before any member is contacted.
    let mut wrong = bench.join_token();
    let last = if wrong.pop() == Some('a') { 'b' } else { 'a' };
    wrong.push(last);
    let (code, said) = bench.try_ctl("n3", &["cluster", "join", &wrong]);
    assert!(code == 2 || code == 4, "{code}: {said}");
    let status = bench.cluster();
    assert_eq!(status["cluster"]["nodes"].as_array().unwrap().len(), 2, "{status}");
    assert!(bench.ctl("n3", &["status"]).contains("not in a cluster"), "it stays where it was");
    let (code, said) = bench.try_ctl("n3", &["plan", "--worst"]);
    assert!(code == 4 && said.contains("not in a cluster"), "{code}: {said}");
    bench.ctl("n3", &["cluster", "join", &bench.join_token()]);
}

#[lab]
fn concurrent_commands_leave_one_owner_and_a_responsive_cluster() {
    let Some(bench) = &Bench::new(&["n1", "n2", "n3"]) else { return };
    let watch = bench.watch();
    let verbs: [(&str, &[&str]); 4] = [
        ("n1", &["move", "testpkg1", "--to", "n2"]),
        ("n2", &["stop", "testpkg1"]),
        ("n3", &["run", "testpkg1"]),
        ("n3", &["move", "testpkg1"]),
    ];
    for _ in 0..5 {
        thread::scope(|scope| {
            for (node, words) in verbs {
                // Each command succeeds or conflicts with another; none may hang or crash.
                scope.spawn(move || {
                    let (code, said) = bench.try_ctl(node, words);
                    assert_matches!(code, 0 | 1 | 4, "{words:?} on {node}: {code}: {said}");
                });
            }
        });
    }
    bench.ctl("n1", &["run", "testpkg1"]);
    bench.until("it runs", || bench.package()["view"]["state"] == "running");
    bench.ctl("n1", &["stop", "testpkg1", "--everywhere"]);
    assert_eq!(bench.package()["view"]["state"], "halted");
    bench.no_double_activity(watch);
}

#[lab]
fn a_token_can_be_piped_into_the_join() {
    let Some(bench) = Bench::founded(&["n1", "n2"]) else { return };
    let join_with = |input: &str| {
        let disk = bench.lab.place("n2").disk.display().to_string();
        let script = r#"printf %s "$2" | "$0" --root "$1" cluster join -"#;
        let argv = ["sh", "-c", script, crate::support::bench::PKGCTL, &disk, input];
        bench.lab.run_in("n2", &argv, crate::support::bench::PATIENCE).unwrap()
    };
    bench.agent_up("n2");
    assert_eq!(join_with("\r\n").code, Some(2));
    let joined = join_with(&bench.ctl("n1", &["cluster", "token"]).replace('\n', "\r\n"));
    assert!(joined.success() && joined.stdout.contains("this node has joined"), "{joined:?}");
}
