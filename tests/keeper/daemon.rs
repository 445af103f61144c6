//! A real keeper process without a cluster. The test plays the agent and the other voters, and so controls the lease.
//! Each test has its own network namespaces, because a keeper cleans up what it finds. Tests are skipped where
//! namespaces are not permitted.

use std::assert_matches;
use std::io::{Read, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;

use crate::bench::{Agent, Bench, CLUSTER, Keeper, PATIENCE, TTL, introduce, keys};
use crate::processes::{await_end, children, eventually, family, freeze, is_alive, leashes, open, thaw, try_open};
use crate::scene::scene;
use nix::sys::signal::Signal;
use pkgctl::engine::lease::Message;
use pkgctl::engine::{BootTime, NodeId, Nonce};
use pkgctl::host::clock::boot_now;
use pkgctl::keeper_protocol::{Exit, FromKeeper, Op, OperationOutcome, Place, Running, RunningKind, ToKeeper};
use pkgctl::net::datagram;
use pkgctl::package::{Millis, PackageName};

/// Writes the uptime, which is CLOCK_BOOTTIME, to a file again and again.
const BEATS: &str = "while :; do read up idle </proc/uptime; echo $up >>beats; sleep 0.004; done";

/// The last time at which the program is known to have run.
fn last_beat(bench: &Bench) -> BootTime {
    let beats = bench.read("beats");
    let last = beats.lines().last().expect("a beat");
    let seconds: f64 = last.parse().expect("an uptime");
    BootTime((seconds * 1e9) as u64)
}

#[test]
fn a_frozen_keepers_program_dies_before_the_promise_expires_and_the_keeper_recovers() {
    scene(|_| {
        let mut b = Bench::leased_for(TTL);
        let place = b.place("program", 100);
        let Some(pid) = b.start(&place, BEATS, "frozen keeper") else { return };
        let program = open(pid);
        eventually("a beat", || b.read("beats").contains('.').then_some(()));
        let server = children(b.keeper.pid())[0];
        let leash = children(server)[0];
        let init = children(leash)[0];
        for frozen in [b.keeper.pid(), server, leash, init] {
            freeze(frozen);
        }
        await_end(&program, "the program of a frozen keeper");
        let promise = b.voter.promise_ends();
        let beat = last_beat(&b);
        println!("last beat {:?} before the promise's end", promise - beat);
        assert!(beat < promise, "{beat:?} is after the promise's end {promise:?}");
        assert!(is_alive(b.keeper.pid()), "it is frozen, not dead");

        b.voter.stop_acking();
        thaw(b.keeper.pid());
        let lapsed =
            |frame: &FromKeeper| matches!(frame, FromKeeper::Lapsed { place: p, .. } if *p == place).then_some(());
        b.agent.wait_for(lapsed);
        let session = b.session;
        b.agent.over_session(session);
        b.voter.received();
        b.voter.ack_again();
        assert_matches!(
            b.agent.ask(Op::StartProgram { place, program: b.script("true") }),
            OperationOutcome::Refused { .. }
        );

        // A new session, superseding the old one: everything works again.
        let (next, registered) = b.log.register(1, b.agent.welcome.nonce);
        b.agent.send(&registered);
        b.agent.leased(next);
        let renewed = b.voter.received();
        let of_old = |m: &&Message| matches!(m, Message::Renew { session: s, .. } if *s == session);
        assert_eq!(renewed.iter().filter(of_old).count(), 0, "rule 8a: {renewed:?}");
        b.session = next;
        let place = b.place("program", 101);
        assert!(b.start(&place, "sleep 1000", "frozen keeper").is_some());
    });
}

#[test]
fn losing_the_majority_kills_the_program() {
    scene(|_| {
        let mut b = Bench::leased_for(TTL);
        let place = b.place("program", 100);
        let Some(pid) = b.start(&place, BEATS, "no majority") else { return };
        let program = open(pid);
        eventually("a beat", || b.read("beats").contains('.').then_some(()));
        b.voter.stop_acking();
        await_end(&program, "the program");
        assert!(last_beat(&b) < b.voter.promise_ends());
        let session = b.session;
        b.agent.over_session(session);
        let received = b.voter.received();
        assert!(received.iter().any(|m| matches!(m, Message::Query { .. })), "rule 8a");
    });
}

#[test]
fn a_keeper_whose_socket_is_removed_keeps_its_agent_and_is_found_by_the_next() {
    scene(|_| {
        let mut b = Bench::leased();
        let path = b.keeper.places.keeper_socket();
        std::fs::remove_file(&path).unwrap();
        let noted = |frame: &FromKeeper| match frame {
            FromKeeper::Note { text, .. } if text.contains("recreated") => Some(text.clone()),
            _ => None,
        };
        let text = b.agent.wait_for(noted);
        assert!(text.contains("which had been removed"), "{text}");
        assert!(path.exists());

        // The keeper does not replace another process's socket.
        // The rename leaves no moment at which the keeper could recreate its own.
        let other = UnixListener::bind(path.with_extension("new")).unwrap();
        std::fs::rename(path.with_extension("new"), &path).unwrap();
        let text = b.agent.wait_for(noted);
        assert!(text.contains("another process is listening on the socket"), "{text}");
        drop(other);
        let text = b.agent.wait_for(noted);
        assert!(text.contains("which had been removed"), "{text}");
        assert_matches!(b.agent.ask(Op::Announce), OperationOutcome::Ok, "the agent stays attached");
        let next = Agent::attach(&mut b.keeper);
        assert_eq!(next.welcome.nonce, b.agent.welcome.nonce, "the same keeper");
    });
}

#[test]
fn another_agent_finds_the_program_running_with_the_same_pid() {
    scene(|_| {
        let mut b = Bench::leased();
        let place = b.place("program", 100);
        let Some(pid) = b.start(&place, "sleep 1000", "agent restart") else { return };
        let nonce = b.agent.welcome.nonce;
        b.agent = Agent::attach(&mut b.keeper);
        let welcome = &b.agent.welcome;
        let what = RunningKind::Program { pid, exited: None };
        assert_eq!(welcome.running, [Running { place: place.clone(), what }]);
        assert_eq!((welcome.nonce, welcome.lease.session), (nonce, Some(b.session)));
        assert!(welcome.lease.left > Millis(0) && !welcome.lease.over);
        assert_eq!(welcome.largest.get(&place.package), Some(&place.token));
        assert_eq!(b.start(&place, "sleep 1000", "agent restart"), Some(pid), "it is found, not started again");
        assert!(is_alive(pid));
    });
}

#[test]
fn an_exit_without_an_agent_is_handed_over_to_the_next_one() {
    scene(|_| {
        let mut b = Bench::leased();
        let place = b.place("program", 100);
        let Some(pid) = b.start(&place, "while ! [ -e go ]; do sleep 0.01; done; exit 7", "exit kept") else { return };
        let program = open(pid);
        drop(std::mem::replace(&mut b.agent, Agent::attach(&mut b.keeper)));
        b.agent.hang_up();
        std::fs::write(b.dir.join("go"), "").unwrap();
        await_end(&program, "the program");
        eventually("its leash to end", || leashes(b.keeper.pid()).is_empty().then_some(()));
        b.agent = Agent::attach(&mut b.keeper);
        let what = RunningKind::Program { pid, exited: Some(Exit::Code(7)) };
        assert_eq!(b.agent.welcome.running, [Running { place, what }]);
    });
}

#[test]
fn an_exit_is_reported_after_leftover_processes_are_killed() {
    scene(|_| {
        let mut b = Bench::leased();
        let place = b.place("program", 100);
        let text = "setsid sleep 1000 & echo $! >left; while ! [ -e go ]; do sleep 0.01; done; exit 3";
        if b.start(&place, text, "leftovers").is_none() {
            return;
        }
        eventually("the leftover", || b.read("left").contains('\n').then_some(()));
        let leash = leashes(b.keeper.pid())[0];
        // One of the short sleeps may have exited already.
        let all: Vec<_> = family(leash).into_iter().filter_map(try_open).collect();
        assert!(all.len() >= 4, "leash, init, shell, leftover");
        std::fs::write(b.dir.join("go"), "").unwrap();
        let exit = b.agent.wait_for(|frame| match frame {
            FromKeeper::Exited { place: p, exit, .. } if *p == place => Some(*exit),
            _ => None,
        });
        assert_eq!(exit, Exit::Code(3));
        assert!(all.iter().all(|process| process.ended()), "everything of it is gone when its end is told");
        assert!(b.start(&place, "sleep 1000", "leftovers").is_some(), "it starts again in place");
    });
}

#[test]
fn a_stop_signals_first_and_kills_after_the_timeout() {
    scene(|_| {
        let mut b = Bench::leased();
        let kind = b.place("kind", 100);
        if b.start(&kind, "trap 'echo bye >bye; exit 0' TERM; touch up1; while :; do sleep 0.01; done", "stop")
            .is_none()
        {
            return;
        }
        eventually("the trap to be set", || b.dir.join("up1").exists().then_some(()));
        let stop = |place, grace| Op::StopProgram { place, signal: Signal::SIGTERM as i32, grace };
        assert_eq!(b.agent.ask(stop(kind, Millis::from_secs(60))), OperationOutcome::Ok);
        assert_eq!(b.read("bye"), "bye\n");
        let stubborn = b.place("stubborn", 100);
        let pid =
            b.start(&stubborn, "trap '' TERM; touch up2; while :; do sleep 0.01; done", "stop").expect("as before");
        eventually("the trap to be set", || b.dir.join("up2").exists().then_some(()));
        assert_eq!(b.agent.ask(stop(stubborn.clone(), Millis(50))), OperationOutcome::Ok);
        assert!(!is_alive(pid));
        assert_eq!(
            b.agent.ask(Op::Release { package: stubborn.package.clone(), token: stubborn.token }),
            OperationOutcome::Ok
        );
        let again = Op::StartProgram { place: stubborn, program: b.script("true") };
        assert_matches!(b.agent.ask(again), OperationOutcome::Refused { .. }, "rule 20");
    });
}

#[test]
fn a_program_that_cannot_be_executed_fails_its_start_with_a_reason_and_leaves_nothing() {
    scene(|_| {
        let mut b = Bench::leased();
        let place = b.place("program", 100);
        let mut program = b.script("");
        program.command = vec!["/no/such/program".to_owned()];
        let OperationOutcome::Failed { why } = b.agent.ask(Op::StartProgram { place, program }) else {
            panic!("it must fail")
        };
        println!("{why}");
        assert!(why.contains("/no/such/program") || why.contains("namespace"), "{why}");
        eventually("an end of all that was started for it", || leashes(b.keeper.pid()).is_empty().then_some(()));
    });
}

#[test]
fn programs_die_with_the_keeper_and_its_successor_resumes_no_session() {
    scene(|_| {
        let mut b = Bench::leased();
        let place = b.place("program", 100);
        let Some(_) = b.start(&place, "setsid sleep 1000 & sleep 1000", "killed keeper") else { return };
        let leash = leashes(b.keeper.pid())[0];
        let family: Vec<_> = family(leash).into_iter().filter_map(try_open).collect();
        let nonce = b.agent.welcome.nonce;
        b.keeper.signal(Signal::SIGKILL);
        for process in &family {
            await_end(process, "a process of a killed keeper");
        }
        b.keeper.wait();
        b.voter.received();
        b.keeper = Keeper::start(&b.dir);
        b.agent = Agent::attach(&mut b.keeper);
        let welcome = b.agent.welcome.clone();
        assert_ne!(welcome.nonce, nonce);
        assert!(welcome.clean && welcome.running.is_empty());
        assert_eq!(welcome.lease.session, None);
        // The new keeper learns of the old session, which is still live in the log, and must not renew it (rule 4).
        let old = b.session;
        b.agent.send(&ToKeeper::Configure(b.log.configuration(1)));
        b.log = replayed(&mut b, nonce);
        let (session, registered) = b.log.register(1, welcome.nonce);
        b.agent.send(&registered);
        b.agent.leased(session);
        let of_old = |m: &&Message| matches!(m, Message::Renew { session, .. } if *session == old);
        assert_eq!(b.voter.received().iter().filter(of_old).count(), 0);
    });
}

/// Replays the log from the beginning to a restarted keeper.
fn replayed(b: &mut Bench, old_nonce: pkgctl::engine::Nonce) -> crate::bench::Log {
    let mut log = crate::bench::Log { index: 0, addresses: b.log.addresses.clone(), ttl: b.log.ttl };
    let steps = [log.lease_set(), log.voter_up(1, old_nonce), log.register(1, old_nonce).1];
    for step in steps.iter() {
        b.agent.send(step);
    }
    let up = log.voter_up(1, b.agent.welcome.nonce);
    b.agent.send(&up);
    log
}

#[test]
fn two_keepers_do_not_run_on_one_root() {
    scene(|_| {
        let dir = tempfile::tempdir().unwrap();
        let mut first = Keeper::start(dir.path());
        let _agent = Agent::attach(&mut first);
        let second =
            std::process::Command::new(crate::bench::EXE).arg("keeper").arg("--root").arg(dir.path()).output().unwrap();
        let text = String::from_utf8_lossy(&second.stderr);
        assert!(!second.status.success() && text.contains("another keeper is already running"), "{text}");
        assert!(text.contains(&first.pid().to_string()), "{text}");
        Agent::attach(&mut first);
    });
}

#[test]
fn only_the_owner_can_access_the_socket() {
    scene(|_| {
        let dir = tempfile::tempdir().unwrap();
        let mut keeper = Keeper::start(dir.path());
        keeper.connect();
        let mode = std::fs::metadata(keeper.places.keeper_socket()).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    });
}

#[test]
fn garbage_from_agent_and_network_harms_nothing() {
    scene(|_| {
        let mut b = Bench::leased();
        let mut seed = 12345u32;
        let mut noise = |bytes: usize| {
            let next = || {
                seed = seed.wrapping_mul(1664525).wrapping_add(1013904223);
                (seed >> 24) as u8
            };
            std::iter::repeat_with(next).take(bytes).collect::<Vec<u8>>()
        };
        let stranger = UdpSocket::bind("127.0.0.1:0").unwrap();
        for round in 0..200 {
            let mut bytes = noise(round * 7 % 1500);
            if round % 2 == 0 && bytes.len() > 5 {
                bytes[..5].copy_from_slice(b"PKGD\x01");
            }
            stranger.send_to(&bytes, b.log.addresses[&NodeId(1)]).unwrap();
        }
        for _ in 0..20 {
            let mut stream = b.keeper.connect();
            // The keeper must close the connection.
            let _ = stream.write_all(&noise(300));
            let mut rest = Vec::new();
            let _ = stream.read_to_end(&mut rest);
        }
        let before = b.agent.welcome.nonce;
        b.agent = Agent::attach(&mut b.keeper);
        assert_eq!(b.agent.welcome.nonce, before, "it has not restarted");
        assert_eq!(b.agent.welcome.lease.session, Some(b.session));
        assert!(!b.agent.welcome.lease.over);
    });
}

#[test]
fn sigterm_without_an_agent_stops_programs_gracefully() {
    scene(|_| {
        let mut b = Bench::leased();
        let place = b.place("program", 100);
        let text = "trap 'echo bye >bye; exit 0' TERM; touch up; while :; do sleep 0.01; done";
        if b.start(&place, text, "orderly end").is_none() {
            return;
        }
        eventually("the trap to be set", || b.dir.join("up").exists().then_some(()));
        b.agent.hang_up();
        b.keeper.signal(Signal::SIGTERM);
        assert_eq!(b.keeper.wait(), Some(0));
        assert_eq!(b.read("bye"), "bye\n");
        assert!(!b.keeper.places.keeper_socket().exists());
    });
}

#[test]
fn sigterm_with_an_agent_waits_for_the_agent() {
    scene(|_| {
        let mut b = Bench::leased();
        b.keeper.signal(Signal::SIGTERM);
        b.agent.wait_for(|frame| matches!(frame, FromKeeper::Leaving { .. }).then_some(()));
        b.agent.send(&ToKeeper::Alive);
        assert!(b.keeper.child.try_wait().unwrap().is_none());
        b.agent.send(&ToKeeper::Retire { why: "told to end".to_owned() });
        assert_eq!(b.keeper.wait(), Some(0));
    });
}

#[lab_test::extended]
fn three_keepers_hold_each_others_leases_and_agree_to_expire_a_frozen_one() {
    scene(|_| {
        let mut log = crate::bench::Log::new(TTL);
        let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
        let mut keepers: Vec<_> = dirs.iter().map(|dir| Keeper::start(dir.path())).collect();
        let mut agents: Vec<_> = keepers.iter_mut().map(Agent::attach).collect();
        let nonces: Vec<_> = agents.iter().map(|agent| agent.welcome.nonce).collect();
        let mut steps = vec![log.lease_set()];
        steps.extend((1..=3).map(|node| log.voter_up(node, nonces[node as usize - 1])));
        let (session, registered) = log.register(1, nonces[0]);
        steps.push(registered);
        for (node, agent) in (1..).zip(&mut agents) {
            agent.send(&ToKeeper::Configure(log.configuration(node)));
            for step in steps.iter() {
                agent.send(step);
            }
        }
        agents[0].leased(session);
        // Two voters grant the lease, so the third may not be configured yet. Its reply shows that it is.
        agents[2].ask(Op::Reach { nodes: vec![NodeId(1)] });
        let reached = agents[1].ask(Op::Reach { nodes: vec![NodeId(1), NodeId(2), NodeId(3)] });
        let all = [1, 2, 3].map(|n| (NodeId(n), true)).into();
        assert_eq!(reached, OperationOutcome::Reached(all), "every keeper reaches every other");

        // With one voter down, the other two sustain the lease for longer than a ttl.
        drop((agents.pop(), keepers.pop()));
        agents[0].forget();
        let begun = boot_now();
        while boot_now() - begun < 2 * TTL.duration() {
            let left =
                agents[0].wait_for(|frame| if let FromKeeper::Lease(view) = frame { Some(view.clone()) } else { None });
            assert!(!left.over && left.left > Millis(0), "{left:?}");
        }

        // Restart the third voter and freeze the holder. The other two agree once their promises expire.
        let mut third = Keeper::start(dirs[2].path());
        let mut agent = Agent::attach(&mut third);
        agent.send(&ToKeeper::Configure(log.configuration(3)));
        steps.push(log.voter_up(3, agent.welcome.nonce));
        for step in steps.iter() {
            agent.send(step);
        }
        agents[1].send(steps.last().unwrap());
        let frozen_at = boot_now();
        freeze(keepers[0].pid());
        agents[1]
            .wait_for(|frame| matches!(frame, FromKeeper::Silent { session: s, .. } if *s == session).then_some(()));
        agents[1].send(&ToKeeper::Collect { session, ttl: TTL, voters: vec![NodeId(1), NodeId(2), NodeId(3)] });
        let mut agreed: Vec<u64> = (0..2)
            .map(|_| {
                agents[1]
                    .wait_for(|frame| if let FromKeeper::Agreed { voter, .. } = frame { Some(voter.0) } else { None })
            })
            .collect();
        let after = boot_now() - frozen_at;
        agreed.sort_unstable();
        assert_eq!(agreed, [2, 3]);
        println!("agreed {after:?} after the freeze");
        assert!(after > TTL.duration() / 2, "a promise of {TTL} cannot have run out after {after:?}");
        thaw(keepers[0].pid());
    });
}

#[lab_test::extended]
fn an_unresponsive_agent_loses_the_lease_and_gets_a_new_one_after_recovery() {
    scene(|_| {
        let dir = tempfile::tempdir().unwrap();
        let mut command = std::process::Command::new(crate::bench::EXE);
        command.arg("keeper").arg("--root").arg(dir.path()).args(["--agent-grace", "3s"]);
        let child = command.stderr(std::process::Stdio::null()).spawn().unwrap();
        let mut keeper = Keeper { child, places: pkgctl::config::Places::under(Some(dir.path())) };
        let mut agent = Agent::attach(&mut keeper);
        let mut log = crate::bench::Log::new(TTL);
        let voter = crate::bench::Voter::start(&log);
        agent.send(&ToKeeper::Alive);
        let session = introduce(&mut agent, &mut log);
        agent.leased(session);
        agent.over_session(session);
        agent.send(&ToKeeper::Alive);
        let (next, registered) = log.register(1, agent.welcome.nonce);
        agent.send(&registered);
        agent.leased(next);
        drop(voter);
    });
}

/// The number of simultaneous starts.
const CROWD: u32 = 300;

/// Pings the keeper as node 3, and waits for the answer to that ping.
fn ping(socket: &UdpSocket, keeper: SocketAddr, nonce: Nonce) {
    socket.send_to(&datagram::seal(&keys(), CLUSTER, NodeId(3), NodeId(1), &Message::Ping { nonce }), keeper).unwrap();
    let mut buffer = [0; 2048];
    // The keeper's renewals arrive on the same socket.
    eventually("an answer", || {
        let bytes = socket.recv(&mut buffer).expect("a datagram");
        let (_, message) = datagram::open(&keys(), CLUSTER, NodeId(3), &buffer[..bytes]).unwrap();
        matches!(message, Message::Pong { nonce: answered, .. } if answered == nonce).then_some(())
    });
}

#[test]
fn other_keepers_are_answered_while_hundreds_of_programs_are_started_at_once() {
    scene(|_| {
        let mut b = Bench::leased();
        let first = b.place("program", 100);
        let Some(_) = b.start(&first, "sleep 1000", "crowd") else { return };
        let socket = UdpSocket::bind(b.log.addresses[&NodeId(3)]).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let keeper = b.log.addresses[&NodeId(1)];
        // No start can finish while the fork server is frozen, so an answer proves that it did not wait for one.
        let server = children(b.keeper.pid())[0];
        freeze(server);
        let program = b.script("sleep 1000");
        let start = |n| {
            let place = Place { package: PackageName::new(format!("p{n}")).unwrap(), ..first.clone() };
            Op::StartProgram { place, program: program.clone() }
        };
        let ids: Vec<u64> = (0..CROWD).map(start).map(|op| b.agent.op(op)).collect();
        assert_eq!(b.agent.ask(Op::Announce), OperationOutcome::Ok, "the keeper has read every request");
        ping(&socket, keeper, Nonce(0));
        let finished = b.agent.received().iter().find(|frame| matches!(frame, FromKeeper::Done { .. }));
        assert!(finished.is_none(), "{finished:?}");

        thaw(server);
        for id in ids {
            ping(&socket, keeper, Nonce(id));
            let outcome = b.agent.outcome(id);
            assert_matches!(outcome, OperationOutcome::Started { .. });
        }
    });
}

#[test]
fn where_namespaces_are_denied_a_keeper_refuses_to_start_a_program() {
    crate::namespaces::denied(|| {
        let mut bench = Bench::leased();
        let (place, program) = (bench.place("program", 100), bench.script("echo started >marker"));
        let outcome = bench.agent.ask(Op::StartProgram { place, program });
        assert_matches!(&outcome, OperationOutcome::Failed { why } if why.contains("namespace"));
        assert_eq!(bench.read("marker"), "");
    });
}
