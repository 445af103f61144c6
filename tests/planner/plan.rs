//! Planner scenarios as text files an operator can read: tests/planner/plan/*.txt.
//!
//! A scenario describes a state and the leader's observations. A `plan` line is followed by the expected decisions, and
//! a `suppose` line by the expected forecast. To regenerate the expectations, run `PKGCTL_REWRITE=1 cargo test --test
//! planner plan::` and review the diff.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use pkgctl::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use pkgctl::engine::membership::fence::{Awaiting, FenceAction, FenceDevice, TIMEOUT_DEFAULT};
use pkgctl::engine::membership::standalone::{Confirmation, Former, Standalone};
use pkgctl::engine::model::command::StopScope;
use pkgctl::engine::model::level::ProgramVersion;
use pkgctl::engine::model::references::index_separations;
use pkgctl::engine::model::state::{
    Cluster, DatagramKey, Desired, Eligibility, Ending, Node, Ownership, PackageEntry, Phase, PhaseReport, Session,
    State, VoterLife,
};
use pkgctl::engine::model::state::{ResourceReport, ResourceState};
use pkgctl::engine::network::interfaces::DeadInterfaces;
use pkgctl::engine::reporting::event::Timeline;
use pkgctl::engine::reporting::reason::Reason;
use pkgctl::engine::scheduling::forecast::{Scenario, forecast};
use pkgctl::engine::scheduling::maintenance::{Directive, NodeMaintenance, Scope};
use pkgctl::engine::scheduling::planner::{Agreement, Observations, plan};
use pkgctl::engine::scheduling::retry::Failures;
use pkgctl::engine::{
    ClusterId, Command, Incarnation, Level, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, Token, WallMillis,
};
use pkgctl::package::{
    Constraints, FilesystemResource, IpResource, Kind, Millis, NodeName, On, Package, PackageName, Preference,
    Resource, ResourceName, ScriptResource,
};

fn condition_of(word: &str) -> LocalHealth {
    match word {
        "coming" => LocalHealth::Starting,
        "well" => LocalHealth::Healthy,
        "ill" => LocalHealth::Unhealthy,
        _ => panic!("no condition: {word}"),
    }
}

#[derive(Default)]
struct Script {
    state: State,
    seen: Observations,
}

impl Script {
    fn new() -> Self {
        let cluster = Cluster {
            id: ClusterId(1),
            name: "test".into(),
            profile: Profile::Default,
            ca_certificate: String::new(),
            ca_key: String::new(),
            datagram_keys: BTreeMap::new(),
        };
        Self {
            state: State { cluster: Some(cluster), level: Level::PROGRAM, ..State::default() },
            seen: Observations::default(),
        }
    }

    fn id(&self, name: &str) -> NodeId {
        let found = self.state.nodes.iter().find(|(_, n)| n.name.as_str() == name);
        *found.unwrap_or_else(|| panic!("no node line for '{name}'")).0
    }

    fn ids<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> BTreeSet<NodeId> {
        names.into_iter().map(|n| self.id(n)).collect()
    }

    fn session_of(&self, node: NodeId) -> SessionId {
        let found = self.state.sessions.iter().find(|(_, s)| s.node == node);
        *found.unwrap_or_else(|| panic!("node {node} has no session")).0
    }

    fn take(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            ["node", name, "id", id, rest @ ..] => self.node(name, id.parse().unwrap(), rest),
            ["voters", names @ ..] => self.state.raft_voters = self.ids(names.iter().copied()),
            ["learners", names @ ..] => self.seen.learners = self.ids(names.iter().copied()),
            ["caught-up", names @ ..] => self.seen.caught_up = self.ids(names.iter().copied()),
            ["deaf"] => self.seen.deaf = true,
            ["links-settle"] => self.seen.links_settle = true,
            ["links-have-settled"] => self.seen.links_settle = false,
            ["arriving", names @ ..] => {
                let nodes = self.ids(names.iter().copied());
                self.seen.arriving = nodes.into_iter().map(|node| self.session_of(node)).collect();
            }
            ["unleased", names @ ..] => {
                let nodes = self.ids(names.iter().copied());
                self.seen.unleased = nodes.into_iter().map(|node| self.session_of(node)).collect();
            }
            ["raft-is-changing"] => self.seen.raft_changing = true,
            ["raft-was-left-half-changed"] => {
                self.seen.raft_changing = true;
                self.seen.raft_half_changed = true;
            }
            ["set", id, names @ ..] => {
                let members = self.ids(names.iter().copied());
                self.state.lease_sets.insert(SetId(id.parse().unwrap()), members);
            }
            ["leaving", names @ ..] => self.state.leaving = self.ids(names.iter().copied()),
            ["retired", id] => drop(self.state.lease_sets.remove(&SetId(id.parse().unwrap()))),
            ["retirable", id] => self.seen.retirable = Some(SetId(id.parse().unwrap())),
            ["ready", names @ ..] => self.seen.ready = self.ids(names.iter().copied()),
            ["reaches", host, names @ ..] => {
                let (host, names) = (self.id(host), self.ids(names.iter().copied()));
                self.seen.reach.insert(host, names);
            }
            ["program", name, version, "level", level] => {
                let program = ProgramVersion { level: Level(level.parse().unwrap()), version: (*version).to_owned() };
                let node = self.id(name);
                self.seen.programs.insert(node, program);
            }
            ["ending", name, "since", ms] => {
                let session = self.session_of(self.id(name));
                self.state.ending.insert(session, Ending { since: WallMillis(ms.parse().unwrap()), stops: true });
            }
            ["interface", name, interface, why @ ..] => {
                let dead = DeadInterfaces::new(&BTreeMap::from([((*interface).to_owned(), why.join(" "))]));
                let node = self.id(name);
                if why == ["works"] {
                    self.state.interfaces.remove(&node);
                } else {
                    self.state.interfaces.insert(node, dead);
                }
            }
            ["address", package, address, "on", device] => {
                let address = address.parse().unwrap();
                let resource = Resource {
                    name: ResourceName::new("ip").unwrap(),
                    on: On::Owner,
                    start_timeout: Millis(0),
                    stop_timeout: Millis(0),
                    options: Default::default(),
                    check: None,
                    kind: Kind::Ip(IpResource { address, prefix: 24, device: (*device).to_owned() }),
                };
                self.entry(package).definition.resources.push(resource);
            }
            ["service", package, "is", condition, "on", name, note @ ..] => {
                let (node, condition) = (self.id(name), condition_of(condition));
                let note = note.join(" ");
                let report = LocalReport { condition, since: self.seen.wall, resources: vec![], note };
                self.entry(package).every_node.insert(node, report);
            }
            ["service", package, "has-just-started", "on", name] => {
                let node = self.id(name);
                let name = ResourceName::new("proxy").unwrap();
                let resources = vec![ResourceReport { name, state: ResourceState::Up, detail: String::new() }];
                let report = LocalReport {
                    condition: LocalHealth::Starting,
                    since: self.seen.wall,
                    resources,
                    note: String::new(),
                };
                self.entry(package).every_node.insert(node, report);
            }
            ["service", package, "on-every-node", "within", ms] => {
                let resource = Resource {
                    name: ResourceName::new("proxy").unwrap(),
                    on: On::EveryNode,
                    start_timeout: Millis(ms.parse().unwrap()),
                    stop_timeout: Millis(0),
                    options: Default::default(),
                    check: None,
                    kind: Kind::Script(ScriptResource {
                        script: "/etc/init.d/proxy".into(),
                        restarts: 0,
                        restart_window: Millis(0),
                    }),
                };
                self.entry(package).definition.resources.push(resource);
            }
            ["priority", package, number] => self.constraints(package).priority = number.parse().unwrap(),
            ["placement", package, word] => {
                self.constraints(package).placement = match *word {
                    "fewest" => Preference::Fewest,
                    "free" => Preference::Free,
                    _ => panic!("no placement: {word}"),
                }
            }
            ["failback", package, word, "after", time] => {
                let constraints = self.constraints(package);
                (constraints.failback, constraints.failback_after) = (word.parse().unwrap(), time.parse().unwrap());
            }
            ["needs", package, capacity, count] => {
                self.constraints(package).needs.insert((*capacity).to_owned(), count.parse().unwrap());
            }
            ["has", name, capacity, count] => {
                let node = self.id(name);
                self.state.capacities.entry(node).or_default().insert((*capacity).to_owned(), count.parse().unwrap());
            }
            ["apart", package, "from", other] => {
                self.constraints(package).apart_from.push(PackageName::new(*other).unwrap());
                index_separations(&mut self.state.packages);
            }
            [key @ ("after" | "with"), package, base] => {
                let name = PackageName::new(*base).unwrap();
                self.entry(base).needed_by.insert(PackageName::new(*package).unwrap());
                let constraints = self.constraints(package);
                let list = if *key == "after" { &mut constraints.after } else { &mut constraints.with };
                list.push(name);
            }
            ["maintenance", what, "by", by, "until", ms] => {
                let until = Some(WallMillis(ms.parse().unwrap()));
                let word = Directive::new((*by).to_owned(), WallMillis(0), until);
                let node = self.state.node_named(&NodeName::new(*what).unwrap());
                let maintenance = &mut self.state.maintenance;
                match node {
                    Some(node) => {
                        drop(maintenance.nodes.insert(node, NodeMaintenance { word, packages: BTreeSet::new() }))
                    }
                    None if *what == "all" => maintenance.everything = Some(word),
                    None => drop(maintenance.packages.insert(PackageName::new(*what).unwrap(), word)),
                }
            }
            ["down", name, "since", ms] => {
                let node = self.id(name);
                self.state.down.insert(node, WallMillis(ms.parse().unwrap()));
            }
            ["drained", name, "by", by, rest @ ..] => {
                let until = rest.get(1).map(|ms| WallMillis(ms.parse().unwrap()));
                let node = self.id(name);
                self.state.drained.insert(node, Directive::new((*by).to_owned(), WallMillis(0), until));
            }
            ["gives-way", package] => {
                self.entry(package).owner.as_mut().expect("no owner line").gives_way = Some("another".into());
            }
            ["well", name, "since", ms] => {
                let node = self.id(name);
                self.state.well_since.insert(node, WallMillis(ms.parse().unwrap()));
            }
            ["runs", package, "since", ms] => {
                let since = WallMillis(ms.parse().unwrap());
                let entry = self.entry(package);
                let owner = entry.owner.as_mut().expect("no owner line");
                owner.since = since;
                let (token, resources) = (owner.token, Vec::new());
                entry.report =
                    Some(PhaseReport { token, phase: Phase::Running, since, resources, note: String::new() });
            }
            ["fled-to", package, name, from @ .., "token", token, "since", ms] => {
                self.owner(package, name, token.parse().unwrap());
                let from = NodeName::new(*from.last().unwrap_or(name)).unwrap();
                let (node, since) = (NodeName::new(*name).unwrap(), WallMillis(ms.parse().unwrap()));
                let owner = self.entry(package).owner.as_mut().expect("it was given");
                owner.why = Reason::Unreached { owner: from, why: "its eth1 has no link".into(), next: node };
                owner.since = since;
            }
            ["tcp-answers", names @ ..] => self.seen.answering = self.ids(names.iter().copied()),
            ["failures", package, name, count, "at", at] => {
                let row = Failures { count: count.parse().unwrap(), last: WallMillis(at.parse().unwrap()) };
                self.entry(package).failures.insert(NodeName::new(*name).unwrap(), row);
            }
            ["level", level] => self.state.level = Level(level.parse().unwrap()),
            ["silent", name] => {
                let session = self.session_of(self.id(name));
                self.seen.silent.insert(session);
            }
            ["agreed", name, "by", voters @ ..] => self.agreed(name, voters),
            ["wall", ms] => self.seen.wall = WallMillis(ms.parse().unwrap()),
            ["package", name, desired, "on", nodes @ ..] => self.package(name, desired, nodes),
            ["owner", package, name, "token", token] => self.owner(package, name, token.parse().unwrap()),
            ["former", name, "id", id, rest @ ..] => self.former(name, id.parse().unwrap(), rest == ["off"]),
            ["nobody-else-is-on"] => {
                let word = Confirmation { at: WallMillis(0), how: "said".into() };
                self.state.standalone.as_mut().expect("no former line").unlisted = Some(word);
            }
            ["me", name] => self.seen.me = Some(self.id(name)),
            ["fence-device", name, action] => self.fence_device(name, action),
            ["unenforced", package] => {
                let resource = Resource {
                    name: ResourceName::new("filesystem").unwrap(),
                    on: On::Owner,
                    start_timeout: Millis(0),
                    stop_timeout: Millis(0),
                    options: Default::default(),
                    check: None,
                    kind: Kind::Filesystem(FilesystemResource {
                        device: "/dev/sdz".into(),
                        mount: "/srv/z".into(),
                        filesystem: "ext4".into(),
                        options: vec![],
                        fsck: false,
                        unfenced: true,
                    }),
                };
                self.entry(package).definition.resources.push(resource);
            }
            ["waits", package, "for", name, "session", session] => {
                let node = self.id(name);
                let awaiting =
                    Awaiting { node, session: SessionId(session.parse().unwrap()), since: WallMillis(0), limit: None };
                self.state.awaiting.insert(PackageName::new(*package).unwrap(), awaiting);
            }
            ["fencing", name, "begun", index, "at", ms, rest @ ..] => self.fencing(name, index, ms, rest),
            ["ordered", name, action] => {
                let node = self.id(name);
                self.state.fencing.entry(node).or_default().ordered = Some(fence_action(action));
            }
            ["this-leader-fences", name] => {
                let node = self.id(name);
                self.seen.fencing.insert(node);
            }
            ["session", name, id] => {
                let node = self.id(name);
                let session = Session { node, nonce: Nonce(node.0), ttl: Profile::Default.ttl() };
                self.state.sessions.insert(SessionId(id.parse().unwrap()), session);
            }
            [word, rest @ ..] if word.starts_with("key") || *word == "has-keys" => self.keys(word, rest),
            ["out", package, name, why @ ..] => self.out(package, name, why),
            _ => panic!("not a scenario line: {line}"),
        }
    }

    fn former(&mut self, name: &str, id: u64, off: bool) {
        let standalone = self.state.standalone.get_or_insert_with(|| Standalone {
            from: ClusterId(9),
            begun: LogIndex(1),
            since: WallMillis(0),
            by: "root@n1".into(),
            formers: BTreeMap::new(),
            unlisted: None,
        });
        let off = off.then(|| Confirmation { at: WallMillis(0), how: "said".into() });
        let (name, address) = (NodeName::new(name).unwrap(), format!("10.0.0.{id}:7420").parse().unwrap());
        standalone.formers.insert(NodeId(id), Former { name, address, off });
    }

    fn node(&mut self, name: &str, id: u64, rest: &[&str]) {
        let node = Node {
            name: NodeName::new(name).unwrap(),
            address: format!("10.0.0.{id}:7420").parse().unwrap(),
            links: vec![],
            request: Nonce(id),
            witness: rest.contains(&"witness"),
        };
        self.state.nodes.insert(NodeId(id), node);
        if let Some(at) = rest.iter().position(|w| *w == "session") {
            let session = Session { node: NodeId(id), nonce: Nonce(id), ttl: Profile::Default.ttl() };
            self.state.sessions.insert(SessionId(rest[at + 1].parse().unwrap()), session);
        }
        if rest.contains(&"up") {
            let life = VoterLife { nonce: Nonce(id), incarnation: Incarnation(id + 100) };
            self.state.voter_lives.insert(NodeId(id), life);
        }
    }

    fn agreed(&mut self, name: &str, voters: &[&str]) {
        let agreed = voters.iter().map(|v| self.id(v)).map(|v| (v, Incarnation(v.0 + 100))).collect();
        let session = self.session_of(self.id(name));
        self.seen.agreed.insert(session, Agreement { agreed, timeline: Timeline::default() });
    }

    fn package(&mut self, name: &str, desired: &str, nodes: &[&str]) {
        let nodes: Vec<NodeName> = nodes.iter().map(|n| NodeName::new(*n).unwrap()).collect();
        let entry = PackageEntry {
            eligibility: nodes.iter().map(|n| (n.clone(), Eligibility::Eligible)).collect(),
            definition: Package {
                name: PackageName::new(name).unwrap(),
                description: String::new(),
                nodes,
                constraints: Constraints::default(),
                resources: vec![],
            },
            revision: LogIndex(1),
            desired: if desired == "running" { Desired::Running } else { Desired::Halted },
            last_token: Token(0),
            owner: None,
            report: None,
            halted: None,
            unowned: None,
            failures: BTreeMap::new(),
            failing_since: None,
            every_node: BTreeMap::new(),
            needed_by: BTreeSet::new(),
            avoided_by: BTreeSet::new(),
        };
        self.state.packages.insert(PackageName::new(name).unwrap(), entry);
        index_separations(&mut self.state.packages);
    }

    fn keys(&mut self, word: &str, rest: &[&str]) {
        let number = |at: usize| rest[at].parse::<u32>().unwrap();
        let named = self.ids(rest.iter().copied().filter(|_| word == "has-keys"));
        let State { cluster: Some(cluster), rotation, .. } = &mut self.state else { panic!("no cluster") };
        let keys = &mut cluster.datagram_keys;
        match word {
            "key" => drop(keys.insert(number(0), DatagramKey([0; 32]))),
            "key-wanted" => rotation.wanted = Some(rest.join(" ")),
            "key-coming" => {
                keys.insert(number(0), DatagramKey([0; 32]));
                (rotation.coming, rotation.wanted) = (Some(number(0)), None);
            }
            "key-used" => rotation.coming = None,
            "key-dropped" => drop(keys.remove(&number(0))),
            _ => rotation.confirmed = named.into_iter().map(|node| (node, Nonce(node.0))).collect(),
        }
    }

    fn fence_device(&mut self, name: &str, action: &str) {
        let device = FenceDevice {
            agent: "/usr/sbin/fence_x".into(),
            options: BTreeMap::new(),
            action: fence_action(action),
            timeout: TIMEOUT_DEFAULT,
            delay: Millis(0),
        };
        let node = self.id(name);
        self.state.fence_devices.insert(node, device);
    }

    fn fencing(&mut self, name: &str, begun: &str, ms: &str, rest: &[&str]) {
        let node = self.id(name);
        let fencing = self.state.fencing.entry(node).or_default();
        fencing.begun = LogIndex(begun.parse().unwrap());
        fencing.since = WallMillis(ms.parse().unwrap());
        fencing.under_way = rest == ["under-way"];
        if let ["failed", times, "because", why @ ..] = rest {
            fencing.failures = times.parse().unwrap();
            fencing.failure = Some(why.join(" "));
        }
    }

    fn entry(&mut self, package: &str) -> &mut PackageEntry {
        self.state.packages.get_mut(&PackageName::new(package).unwrap()).expect("no such package line")
    }

    fn constraints(&mut self, package: &str) -> &mut Constraints {
        &mut self.entry(package).definition.constraints
    }

    fn owner(&mut self, package: &str, name: &str, token: u64) {
        let node = self.id(name);
        let session = self.session_of(node);
        let (token, since, why) = (Token(token), WallMillis(0), "".into());
        let entry = self.entry(package);
        entry.last_token = token;
        entry.owner = Some(Ownership { token, session, node, since, why, moving_to: None, gives_way: None });
    }

    fn out(&mut self, package: &str, name: &str, why: &[&str]) {
        let eligibility = match why {
            ["withdrawn", by] => Eligibility::Withdrawn { since: WallMillis(0), by: (*by).to_owned() },
            ["failed", "at", at, reason @ ..] => {
                Eligibility::Failed { since: WallMillis(at.parse().unwrap()), reason: reason.join(" ") }
            }
            ["not-run"] => Eligibility::NotRun,
            other => panic!("not a reason to be out: {other:?}"),
        };
        self.entry(package).eligibility.insert(NodeName::new(name).unwrap(), eligibility);
    }
}

fn fence_action(word: &str) -> FenceAction {
    if word == "off" { FenceAction::Off } else { FenceAction::Reboot }
}

/// Renders the forecast for a `suppose` line, without changing the scenario.
fn supposed(scenario: &Script, words: &[&str]) -> String {
    let node = |name: &str| NodeName::new(name).unwrap();
    let package = |name: &str| PackageName::new(name).unwrap();
    let change = match words {
        [name, "is", "lost"] => Scenario::NodeLost(node(name)),
        ["run", name] => Scenario::Said(Command::RunPackage { package: package(name), node: None }),
        ["stop", name] => Scenario::Said(Command::StopPackage { package: package(name), scope: StopScope::Owner }),
        ["work", "on", name] => Scenario::Said(Command::BeginMaintenance {
            scope: Scope::Package(package(name)),
            until: Some(WallMillis(1_000_000)),
        }),
        ["drain", name] => Scenario::Said(Command::DrainNode { node: node(name), until: None }),
        ["halt", name] => Scenario::Said(Command::StopPackage { package: package(name), scope: StopScope::Everywhere }),
        _ => panic!("nothing to suppose: {words:?}"),
    };
    let forecast = match forecast(&scenario.state, &scenario.seen, &change, "root") {
        Ok(forecast) => forecast,
        Err(refused) => return format!("refused: {refused}\n"),
    };
    let name = |node: Option<NodeName>| node.map_or_else(|| "nowhere".to_owned(), |node| node.to_string());
    let mut text = String::new();
    for one in forecast.packages {
        writeln!(text, "- {}: {} to {}\n  because {}", one.package, name(one.from), name(one.to), one.why).unwrap();
    }
    let left = if forecast.majority { format!("{} more may be lost", forecast.survives) } else { "no majority".into() };
    writeln!(text, "! {left}").unwrap();
    text
}

fn answer(scenario: &Script) -> String {
    let plan = plan(&scenario.state, &scenario.seen);
    let mut text = String::new();
    for decision in &plan.decisions {
        writeln!(text, "- {}\n  because {}", decision.step, decision.why).unwrap();
    }
    for note in &plan.notes {
        writeln!(text, "! {}: {}", note.package, note.why).unwrap();
    }
    if let Some(waits) = &plan.waits {
        writeln!(text, "~ {}", waits.why).unwrap();
    }
    if text.is_empty() { "nothing\n".to_owned() } else { text }
}

/// The file with every `plan` and `suppose` block replaced by the actual output.
fn replay(text: &str) -> String {
    let mut scenario = Script::new();
    let (mut out, mut skipping) = (String::new(), false);
    for line in text.lines() {
        if line.trim() == "plan" {
            writeln!(out, "plan\n{}", answer(&scenario).trim_end()).unwrap();
            skipping = true;
        } else if let Some(change) = line.strip_prefix("suppose ") {
            let words: Vec<&str> = change.split_whitespace().collect();
            writeln!(out, "{line}\n{}", supposed(&scenario, &words).trim_end()).unwrap();
            skipping = true;
        } else if line.trim().is_empty() {
            skipping = false;
            out.push('\n');
        } else if !skipping {
            if !line.starts_with('#') {
                scenario.take(line);
            }
            writeln!(out, "{line}").unwrap();
        }
    }
    out
}

#[test]
fn every_scenario_is_decided_as_written() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/planner/plan");
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|f| f.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 8, "scenarios are missing: {files:?}");
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        let now = replay(&text);
        if std::env::var_os("PKGCTL_REWRITE").is_some() {
            std::fs::write(&file, &now).unwrap();
        } else {
            assert_eq!(text, now, "{}", file.display());
        }
    }
}
