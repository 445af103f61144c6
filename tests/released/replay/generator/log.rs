//! Applies entries with the released state machine, and keeps each entry's bytes and result.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use pkgctl::engine::command::Entry;
use pkgctl::engine::lease::Rules;
use pkgctl::engine::standalone::{Alone, go_standalone};
use pkgctl::engine::state::DatagramKey;
use pkgctl::engine::{ClusterId, Command, NodeId, State, WallMillis, codec};
use pkgctl::raft::applied::AppliedState;
use pkgctl::raft::record::{LogMark, LogRecord, Member, Membership, Payload};
use serde_json::Value;

use crate::coverage::Coverage;
use crate::trials::Trials;

const START: WallMillis = WallMillis(1_800_000_000_000);
const AUTHOR: &str = "root@n1";
const HASH_BYTES: usize = 8;
/// The flags of an entry.
const ACCEPTED: u8 = 1;
const TRIAL: u8 = 2;

pub struct Log {
    pub wall: WallMillis,
    /// The state as JSON, through which scripts read its private fields too.
    pub view: Value,
    pub coverage: Coverage,
    pub trials: Trials,
    machine: AppliedState,
    term: u64,
    snapshot: Option<Vec<u8>>,
    frames: Vec<u8>,
    transcript: String,
}

impl Log {
    pub fn new(trials: Trials) -> Self {
        Self {
            wall: START,
            view: Value::Null,
            coverage: Coverage::default(),
            trials,
            machine: AppliedState::default(),
            term: 1,
            snapshot: None,
            frames: Vec::new(),
            transcript: String::new(),
        }
    }

    pub fn state(&self) -> &State {
        &self.machine.state
    }

    /// Appends the command, unless a leader would refuse it at the level in force.
    pub fn propose(&mut self, command: Command) -> Result<()> {
        let level = self.state().level;
        let command = command.told_to(level);
        if command.level() > level {
            return Ok(());
        }
        let name = match serde_json::to_value(&command)? {
            Value::Object(variant) => variant.keys().cloned().collect(),
            unit => unit.as_str().unwrap_or_default().to_owned(),
        };
        self.wall.0 += 1000;
        for (name, trial) in self.trials.before(&command, level) {
            self.try_on_copy(&name, trial)?;
        }
        let entry = Entry { wall: self.wall, by: AUTHOR.to_owned(), command };
        self.append(&name, Payload::Command(Arc::new(entry)))
    }

    /// Appends the blank entry of a new leader.
    pub fn elect(&mut self) -> Result<()> {
        self.term += 1;
        self.append("blank", Payload::Blank)
    }

    /// Makes a voter of every member that is not being removed.
    pub fn update_voters(&mut self) -> Result<()> {
        let mut membership = Membership::default();
        for (id, node) in &self.state().nodes {
            if !self.state().leaving.contains(id) {
                membership.members.insert(*id, Member { address: node.address });
            }
        }
        membership.configs = vec![membership.members.keys().copied().collect()];
        self.append("membership", Payload::Membership(membership))
    }

    /// Replaces the log with a snapshot, as `force-standalone` does.
    pub fn force_standalone(&mut self, node: NodeId) -> Result<()> {
        let alone = Alone {
            cluster: ClusterId(0x5678),
            ca_certificate: "standalone certificate".to_owned(),
            ca_key: "standalone key".to_owned(),
            datagram_key: DatagramKey([9; 32]),
            wall: self.wall,
            by: AUTHOR.to_owned(),
            fence: true,
        };
        let state = go_standalone(self.state(), node, alone)?;
        let snapshot = Some(codec::seal(&state));
        let view = serde_json::to_value(&state)?;
        let machine = AppliedState { state: Arc::new(state), ..AppliedState::default() };
        *self = Self { wall: self.wall, view, machine, snapshot, ..Self::new(std::mem::take(&mut self.trials)) };
        Ok(())
    }

    fn try_on_copy(&mut self, name: &str, command: Command) -> Result<()> {
        let mark = LogMark { term: self.term, index: self.state().applied.0 + 1 };
        let payload = Payload::Command(Arc::new(Entry { wall: self.wall, by: AUTHOR.to_owned(), command }));
        let mut copy = self.machine.clone();
        let reply = copy.apply(&Rules::ALL, mark, &payload).reply.accepted();
        if self.trials.is_new(name, self.state().level, &format!("{reply:?}")) {
            let flags = if reply.is_ok() { TRIAL | ACCEPTED } else { TRIAL };
            self.frames.extend(frame(&LogRecord { mark, payload }, flags, &copy.state)?);
        }
        Ok(())
    }

    fn append(&mut self, name: &str, payload: Payload) -> Result<()> {
        let level = self.state().level;
        let mark = LogMark { term: self.term, index: self.state().applied.0 + 1 };
        let reply = self.machine.apply(&Rules::ALL, mark, &payload).reply.accepted();
        let flags = if reply.is_ok() { ACCEPTED } else { 0 };
        self.frames.extend(frame(&LogRecord { mark, payload }, flags, self.state())?);

        self.view = serde_json::to_value(self.state())?;
        self.coverage.note_state(&self.view)?;
        let result = match reply {
            Ok(reply) => {
                self.coverage.note_accepted(name);
                format!("accepted: {reply:?}")
            }
            Err(rejected) => format!("rejected: {}", rejected.to_string().replace('\n', "; ")),
        };
        Ok(writeln!(self.transcript, "{} level {level} {name} {result}", mark.index)?)
    }

    /// Writes the fixtures, and prints one line for each entry.
    pub fn write(&self, folder: &Path, name: &str) -> Result<()> {
        fs::write(folder.join(format!("{name}.entries")), &self.frames)?;
        if let Some(snapshot) = &self.snapshot {
            fs::write(folder.join(format!("{name}.state")), snapshot)?;
        }
        for line in self.transcript.lines() {
            println!("{name} {line}");
        }
        Ok(())
    }
}

/// An entry of a fixture, with the state after it.
fn frame(record: &LogRecord, flags: u8, state: &State) -> Result<Vec<u8>> {
    let record = codec::seal(record);
    let hash = ring::digest::digest(&ring::digest::SHA256, &codec::encode(state));
    Ok([&u32::try_from(record.len())?.to_be_bytes()[..], &record, &[flags], &hash.as_ref()[..HASH_BYTES]].concat())
}
