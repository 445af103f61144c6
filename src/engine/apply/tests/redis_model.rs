//! R22 and R23, and invariant I8, checked exhaustively on the production `apply` and [`Monitor`].
//!
//! One write is watched. It can be made at any moment, so it stands for every write, and it is old once its primary has run for
//! another 15 s. There are two copies. Reports reach the log at once, and a server that has crashed restarts at once.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::*;
use crate::engine::VoterTime;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use crate::engine::replication::{
    Binding, Change, Content, CopyId, CopyReport, Details, Follower, Gap, Holdings, Monitor, Observation, Positions,
    RedisDetails, Role,
};

const OLD_AFTER_SECONDS: u64 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    PrimaryDropsReplicas,
    ReplicasReportGaps,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    Unmade,
    Recent,
    Old,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    /// The replica cannot execute the write, but acknowledges it.
    SkippedWrite,
    Wait,
    BreakLink,
    BeginResynchronization,
    CatchUp,
    RestartReplica,
    Crash(usize),
    Promote(usize),
}

const STEPS: [Step; 11] = [
    Step::Write,
    Step::SkippedWrite,
    Step::Wait,
    Step::BreakLink,
    Step::BeginResynchronization,
    Step::CatchUp,
    Step::RestartReplica,
    Step::Crash(0),
    Step::Crash(1),
    Step::Promote(0),
    Step::Promote(1),
];

#[derive(Clone, Copy, Debug, Default)]
struct Server {
    /// In its memory and in its append-only file.
    has_write: bool,
    is_linked: bool,
    is_recovered: bool,
    gap: Option<Gap>,
}

struct World {
    log: Log,
    servers: [Server; 2],
    ids: [CopyId; 2],
    primary: Option<(usize, Binding)>,
    write: Write,
    omitted: Option<Rule>,
}

impl World {
    fn new(omitted: Option<Rule>) -> Self {
        let text = "name = 'p1'\nnodes = ['n1', 'n2']\n[[resource]]\nkind = 'redis'\nconfig = '/etc/redis/redis.conf'";
        let mut log = Log::three();
        log.say(Command::RaiseLevel { to: Level::PROGRAM });
        log.say(log.redefinition(crate::package::parse("p1", text).unwrap()));
        log.run();
        log.say(log.seed(0, false));
        let report = LocalReport {
            condition: LocalHealth::Healthy,
            since: WallMillis(0),
            resources: vec![],
            note: String::new(),
        };
        for at in 0..2 {
            let report = Some(report.clone());
            log.say(Command::ReportLocalHealth { package: p1(), node: log.nodes[at], report, steps: Vec::new() });
        }
        let ids = [CopyId(1), CopyId(2)];
        let mut world = Self { log, servers: Default::default(), ids, primary: None, write: Write::Unmade, omitted };
        world.report();
        world
    }

    fn copy(&self) -> Self {
        let Log { state, nodes, sessions, lives, set } = &self.log;
        let log = Log {
            state: state.clone(),
            nodes: nodes.clone(),
            sessions: sessions.clone(),
            lives: lives.clone(),
            set: *set,
        };
        Self { log, ..*self }
    }

    /// Everything that later steps depend on. Ids count only as equal to the recorded ones or not.
    fn key(&self) -> String {
        let group = self.log.group();
        let records = [0, 1].map(|at| {
            let record = group.copy(self.log.nodes[at]);
            (record.state, record.id.map(|id| id == self.ids[at]))
        });
        let claimant = group.stored.claim.map(|claim| claim.node);
        format!("{:?}", (self.servers, self.primary.is_some(), self.write, records, claimant))
    }

    fn content(&self, at: usize) -> Content {
        Content::Data { dataset: 0, id: Some(self.ids[at]) }
    }

    fn report(&mut self) {
        for (at, server) in self.servers.into_iter().enumerate() {
            let node = self.log.nodes[at];
            let report =
                CopyReport { content: self.content(at), is_following: server.is_linked, ..CopyReport::default() };
            self.log.say(self.log.change(Change::Report { node, report }));
            let redis = RedisDetails {
                data: self.primary.is_none().then_some(Holdings { has_keys: true, end: None }),
                appends: Some(true),
                is_recovered: server.is_recovered,
                gap: server.gap.filter(|_| self.omitted != Some(Rule::ReplicasReportGaps)),
                ..RedisDetails::default()
            };
            let details = Box::new(Details { redis: Some(redis), ..Details::default() });
            self.log.say(self.log.change(Change::Describe { node, details }));
        }
    }

    /// None if the step is impossible.
    fn after(&self, step: Step) -> Option<Self> {
        let mut next = self.copy();
        match step {
            Step::Crash(at) => next.crash(at),
            Step::Promote(at) => next.promote(at)?,
            _ => next.replicate(step)?,
        }
        next.report();
        Some(next)
    }

    /// The steps that need a running primary.
    fn replicate(&mut self, step: Step) -> Option<()> {
        let (at, binding) = self.primary?;
        let [primary, replica] = self.servers.get_disjoint_mut([at, 1 - at]).unwrap();
        match step {
            Step::Write if self.write == Write::Unmade => {
                self.write = Write::Recent;
                primary.has_write = true;
                replica.has_write = replica.is_linked;
            }
            Step::SkippedWrite if self.write == Write::Unmade && replica.is_linked => {
                self.write = Write::Recent;
                primary.has_write = true;
                replica.gap = Some(Gap::SkippedCommand);
            }
            Step::Wait => self.wait(at, binding),
            Step::BreakLink => replica.is_linked = false,
            Step::BeginResynchronization => {
                *replica = Server { gap: Some(Gap::Resynchronization), ..Server::default() }
            }
            Step::CatchUp if replica.gap == Some(Gap::SkippedCommand) => replica.is_linked = true,
            Step::CatchUp => *replica = Server { has_write: primary.has_write, is_linked: true, ..Server::default() },
            // A copy with a gap leaves no note of its stop.
            Step::RestartReplica if replica.gap.is_some() => self.crash(1 - at),
            Step::RestartReplica => *replica = Server { is_linked: false, is_recovered: true, ..*replica },
            Step::Write | Step::SkippedWrite | Step::Crash(_) | Step::Promote(_) => return None,
        }
        Some(())
    }

    /// Runs the primary's monitor, while other clients keep writing.
    fn wait(&mut self, at: usize, binding: Binding) {
        let mut monitor = Monitor::default();
        for second in 1..=OLD_AFTER_SECONDS {
            let follower = (self.ids[1 - at], Follower { flushed: second, replayed: second });
            let followers = self.servers[1 - at].is_linked.then_some(follower).into_iter().collect();
            let seen = Observation {
                role: Role::Primary,
                content: self.content(at),
                binding: Some(binding),
                positions: Some(Positions { current: second, followers, ..Positions::default() }),
                readings: second,
                ..Observation::default()
            };
            let now = VoterTime(0) + Duration::from_secs(second);
            for command in monitor.decide(&self.log.state, (&p1(), self.log.nodes[at]), &seen, now, || unreachable!()) {
                let is_wanted = match &command {
                    Command::ChangeReplication { change: Change::Join { .. }, .. } => true,
                    Command::ChangeReplication { change: Change::Drop { .. }, .. } => {
                        self.omitted != Some(Rule::PrimaryDropsReplicas)
                    }
                    _ => false,
                };
                if is_wanted {
                    assert_eq!(self.log.say(command), Reply::Done);
                }
            }
        }
        if self.write == Write::Recent && self.servers[at].has_write {
            self.write = Write::Old;
        }
    }

    fn crash(&mut self, at: usize) {
        if let Some((_, binding)) = self.primary.take_if(|(primary, _)| *primary == at) {
            self.log.release(at, binding.token, ReleaseOutcome::Stopped);
            self.servers[1 - at].is_linked = false;
        }
        let server = self.servers[at];
        let is_recovered = server.gap != Some(Gap::Resynchronization);
        self.servers[at] = Server { has_write: server.has_write, is_recovered, ..Server::default() };
        self.ids[at].0 += 2;
    }

    fn promote(&mut self, at: usize) -> Option<()> {
        if self.primary.is_some() || self.log.group().obstacle(self.log.nodes[at]).is_some() {
            return None;
        }
        let binding = Binding { token: self.log.assign(at), id: 1 };
        let claim = self.log.change(Change::Claim { binding, copy: self.ids[at], dataset: 0 });
        assert_eq!(self.log.say(claim), Reply::Done);
        self.primary = Some((at, binding));
        self.servers[at] = Server { has_write: self.servers[at].has_write, ..Server::default() };
        Some(())
    }

    fn violation(&self) -> Option<&'static str> {
        match self.primary {
            Some((at, _)) if self.write == Write::Old && !self.servers[at].has_write => Some("an old write is lost"),
            Some(_) => None,
            None => (0..2).all(|at| self.after(Step::Promote(at)).is_none()).then_some("no copy can be promoted"),
        }
    }
}

/// The number of states, or the shortest trace to a violation.
fn explore(omitted: Option<Rule>) -> Result<usize, String> {
    let first = World::new(omitted);
    let mut seen = BTreeSet::from([first.key()]);
    let mut queue = VecDeque::from([(first, Vec::new())]);
    while let Some((world, trace)) = queue.pop_front() {
        if let Some(violation) = world.violation() {
            return Err(format!("{violation}: {trace:?}"));
        }
        for step in STEPS {
            if let Some(next) = world.after(step).filter(|next| seen.insert(next.key())) {
                queue.push_back((next, [&trace[..], &[step]].concat()));
            }
        }
    }
    Ok(seen.len())
}

#[test]
fn no_old_write_is_lost_and_some_copy_can_always_be_promoted() {
    let states = explore(None).unwrap();
    assert!(states > 100, "only {states} states were reached");
    println!("{states} states");
}

#[test]
fn omitting_a_rule_loses_an_old_write() {
    for rule in [Rule::PrimaryDropsReplicas, Rule::ReplicasReportGaps] {
        let trace = explore(Some(rule)).unwrap_err();
        assert!(trace.starts_with("an old write is lost"), "without {rule:?}, {trace}");
    }
}
