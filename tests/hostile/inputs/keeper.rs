//! The keeper's inputs: its agent's frames, other keepers' messages, and messages from a leash and its init.

use std::time::Duration;

use pkgctl::engine::base::codec;
use pkgctl::engine::base::frame::{Frames, encode};
use pkgctl::engine::base::time::BootTime;
use pkgctl::engine::lease::{Fact, Learn, Message, Rules};
use pkgctl::engine::{
    ClusterId, HolderTime, Incarnation, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, Token, VoterTime,
};
use pkgctl::keeper::core::{Core, Effect, Enforcement, Input, Now, Settings};
use pkgctl::keeper::leash::wire::{ExecRequest, FromInit, FromLeash, deadline, deadline_bytes};
use pkgctl::keeper_protocol::{Configuration, Exit, FRAME_MAX_BYTES, FromKeeper, Op, Place, ToKeeper, VERSION};
use pkgctl::package::{IpResource, Millis, PackageName, ResourceName};
use serde::de::DeserializeOwned;

use super::datagrams::messages;
use super::{split_selector, with_selector};

const ME: NodeId = NodeId(1);
const NONCE: Nonce = Nonce(77);
const SESSION: SessionId = SessionId(9);
const STEPS_MAX: usize = 64;
const FRAMES: u8 = 0;
const DATAGRAM: u8 = 1;
const TIME: u8 = 2;

/// Feeds arbitrary frames, authenticated messages and clock advances to a configured keeper with a connected agent.
pub fn run(bytes: &[u8]) -> bool {
    let settings = Settings {
        nonce: NONCE,
        agent_grace: Duration::from_secs(15),
        leash_margin: Duration::from_millis(40),
        scheduling: "fifo".to_owned(),
        program: "test".to_owned(),
        enforcement: Enforcement::Kernel,
        rules: Rules::ALL,
    };
    let mut at = Duration::from_secs(100);
    let mut core = Core::new(settings, now(at));
    core.handle(now(at), Input::AgentConnected);
    for frame in beginning() {
        core.handle(now(at), Input::Frame(frame));
    }
    let (mut agent, mut taken) = (Frames::new(FRAME_MAX_BYTES), 0);
    for (kind, from, part) in parts(bytes) {
        match kind % 3 {
            FRAMES => {
                agent.push(part);
                while let Ok(Some(frame)) = agent.pop::<ToKeeper>() {
                    taken += 1;
                    assert_decodable(&core.handle(now(at), Input::Frame(frame)));
                }
            }
            DATAGRAM => {
                let Ok(message) = codec::decode::<Message>(part) else { continue };
                taken += 1;
                assert_decodable(&core.handle(now(at), Input::Datagram { from: NodeId(from.into()), message }));
            }
            _ => {
                at += Duration::from_millis(u64::from(from) * 10);
                assert_decodable(&core.handle(now(at), Input::Tick));
            }
        }
        let _ = core.next_wake(now(at));
    }
    taken > 0
}

fn now(at: Duration) -> Now {
    let ns = u64::try_from(at.as_nanos()).expect("a few minutes");
    Now { holder: HolderTime(ns), voter: VoterTime(ns) }
}

/// Asserts that the agent can decode every frame that the keeper sends.
fn assert_decodable(effects: &[Effect]) {
    for effect in effects {
        if let Effect::Tell(word) = effect {
            let bytes = encode(word, FRAME_MAX_BYTES).expect("a keeper's word fits a frame");
            let mut frames = Frames::new(FRAME_MAX_BYTES);
            frames.push(&bytes);
            frames.pop::<FromKeeper>().expect("an agent reads it").expect("it is whole");
        }
    }
}

/// Splits the input into steps, each with a kind, a sender, a two-byte length and a payload.
fn parts(mut bytes: &[u8]) -> Vec<(u8, u8, &[u8])> {
    let mut parts = Vec::new();
    while let Some(([kind, from, a, b], rest)) = bytes.split_first_chunk()
        && parts.len() < STEPS_MAX
    {
        let length = usize::from(u16::from_be_bytes([*a, *b])).min(rest.len());
        let (part, left) = rest.split_at(length);
        parts.push((*kind, *from, part));
        bytes = left;
    }
    parts
}

fn part(kind: u8, from: u8, bytes: &[u8]) -> Vec<u8> {
    let length = u16::try_from(bytes.len()).expect("seeds are small").to_be_bytes();
    [&[kind, from], &length[..], bytes].concat()
}

fn beginning() -> Vec<ToKeeper> {
    let configuration = Configuration {
        cluster: ClusterId(1),
        node: ME,
        profile: Profile::Default,
        keys: [].into(),
        sealing_key: None,
        keys_at: LogIndex(0),
        peers: [].into(),
        devices: [].into(),
    };
    let members = [ME, NodeId(2), NodeId(3)].into();
    let facts = vec![
        Fact::SetAdded { set: SetId(1), members },
        Fact::VoterUp { voter: ME, nonce: NONCE, incarnation: Incarnation(2) },
        Fact::Registered { session: SESSION, node: ME, nonce: NONCE, ttl: Millis(1500) },
        Fact::Registered { session: SessionId(10), node: NodeId(2), nonce: Nonce(2), ttl: Millis(1500) },
    ];
    vec![
        ToKeeper::Hello { version: VERSION, program: "test".to_owned() },
        ToKeeper::Configure(configuration),
        ToKeeper::Learn(Learn::Step { index: LogIndex(11), facts }),
        ToKeeper::Alive,
    ]
}

fn place() -> Place {
    let name = |given: &str| (PackageName::new(given), ResourceName::new(given));
    let (Ok(package), Ok(resource)) = name("p1") else { unreachable!("it is a name") };
    Place { package, resource, token: Token(12), session: SESSION }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let ip = IpResource { address: [10, 0, 0, 100].into(), prefix: 24, device: "eth0".into() };
    let package = place().package;
    let mut frames = beginning();
    frames.extend([
        ToKeeper::Collect { session: SessionId(10), ttl: Millis(1500), voters: vec![ME, NodeId(2)] },
        ToKeeper::Abandon { session: SessionId(10) },
        ToKeeper::Retire { why: "test".to_owned() },
        ToKeeper::Do { id: 1, op: Op::StartIp { place: place(), ip } },
        ToKeeper::Do { id: 2, op: Op::Release { package, token: Token(12) } },
        ToKeeper::Do { id: 3, op: Op::Reach { nodes: vec![NodeId(2)] } },
    ]);
    let frame = |frame: &ToKeeper| part(FRAMES, 0, &encode(frame, FRAME_MAX_BYTES).expect("it fits"));
    let datagram = |message: &Message| part(DATAGRAM, 2, &codec::encode(message));
    let ack = Message::Ack { session: SESSION, seq: 1, promised: true, set: SetId(1), members: vec![ME, NodeId(2)] };
    let life = [datagram(&ack), part(TIME, 10, &[]), frame(&frames[7]), part(TIME, 200, &[]), datagram(&ack)];
    let mut seeds: Vec<Vec<u8>> = frames.iter().map(frame).collect();
    seeds.extend(messages().iter().map(datagram));
    seeds.push(life.concat());
    seeds
}

/// Messages between the keeper, a leash and its init.
pub fn leash(bytes: &[u8]) -> bool {
    let (which, rest) = split_selector(bytes);
    match which % 4 {
        0 => round_trips::<FromLeash>(rest),
        1 => round_trips::<ExecRequest>(rest),
        2 => round_trips::<FromInit>(rest),
        _ => deadline(rest).is_some_and(|at| {
            assert_eq!(deadline_bytes(at), rest);
            true
        }),
    }
}

fn round_trips<T: DeserializeOwned + serde::Serialize + PartialEq + std::fmt::Debug>(bytes: &[u8]) -> bool {
    let Ok(value) = codec::decode::<T>(bytes) else { return false };
    assert_eq!(codec::decode::<T>(&codec::encode(&value)), Ok(value));
    true
}

pub fn leash_seeds() -> Vec<Vec<u8>> {
    let exec = ExecRequest {
        op: 1,
        argv: vec!["/bin/true".to_owned()],
        environment: [("A".to_owned(), "b".to_owned())].into(),
        credentials: None,
        directory: "/".to_owned(),
        ends_whole: true,
    };
    vec![
        with_selector(0, &codec::encode(&FromLeash::Init { fifo: true })),
        with_selector(1, &codec::encode(&exec)),
        with_selector(2, &codec::encode(&FromInit::Ready { random_pids: true, fifo: false })),
        with_selector(
            2,
            &codec::encode(&FromInit::Exited { op: 1, exit: Exit::Signal(9), left_others: true, is_empty: false }),
        ),
        with_selector(3, &deadline_bytes(BootTime(1))),
    ]
}
