//! Translates notify scripts into hooks, or into systemd resources if they only start and stop services.

use std::net::IpAddr;

use super::Member;
use super::script::{self, Script};
use super::syntax::Directive;
use super::tracked::Tracked;
use crate::import::command::{starts, stops};
use crate::import::draft::{Conversion, DraftSpec, ImportOutcome, Part};
use crate::package::NodeName;
use crate::package::kind::{Hook, NodeRole};

const DIFFERS: &str = "notify scripts became hooks, whose guarantee is `none`: after a failure, the new owner's can \
     run before the old owner's. A switchover waits up to 20 s for them. The first owner skips BACKUP, and a standby \
     repeats it when its agent restarts. `pkgctl doctor` fails until the nodes have fence devices. If the scripts only log \
     or send alerts, replace `unfenced = true` with `harmless = true`, or replace them with a [[notify]] target";
const UNKNOWN_NODE: &str = "the notify scripts are specific to each machine, but a node has no file: import again with \
     every machine's file, or correct `hooks`";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Master,
    Backup,
    Fault,
    Stop,
}

/// Each state with its keyword, and its argument for the generic script.
const STATES: [(State, &str, &str); 4] = [
    (State::Master, "notify_master", "MASTER"),
    (State::Backup, "notify_backup", "BACKUP"),
    (State::Fault, "notify_fault", "FAULT"),
    (State::Stop, "notify_stop", "STOP"),
];

/// A script for one state.
#[derive(Debug)]
pub struct Notify {
    pub line: usize,
    pub what: String,
    state: State,
    script: Script,
}

/// The scripts of an instance or, without a priority, of a sync group.
pub fn read(
    file: &str,
    block: &Directive,
    priority: Option<i64>,
    all: &[Directive],
    imported: &mut Conversion,
) -> Vec<Notify> {
    let mut found = Vec::new();
    for (state, keyword, argument) in STATES {
        let kind = if priority.is_some() { "INSTANCE" } else { "GROUP" };
        let appended = [kind, block.value(), argument, &priority.unwrap_or(0).to_string()];
        let generic = (priority.is_some() || state != State::Stop).then_some(("notify", &appended[..]));
        for (keyword, appended) in [(keyword, &[][..])].into_iter().chain(generic) {
            // keepalived ignores a second script.
            let Some(line) = block.all(keyword).next().filter(|line| !line.value().is_empty()) else { continue };
            let user = script::user(Some((line.consume(2), 2)), all);
            let script = Script::read((file, line.line), line.value(), appended, user, imported);
            found.push(Notify { line: line.line, what: format!("{keyword} {}", line.value()), state, script });
        }
    }
    found
}

impl Notify {
    pub(crate) fn started_unit(&self) -> Option<&str> {
        if self.state != State::Master || self.script.user.is_some() {
            return None;
        }
        starts(&self.script.text)
    }

    /// A weighted check only lowers the priority, so its failure leads to BACKUP and not to FAULT.
    fn hook(&self, tracked: &[&Tracked]) -> Hook {
        let weighted = tracked.iter().filter(|tracked| tracked.weight.is_some()).count();
        let is_weighted = weighted > 0 && weighted == tracked.len();
        let require_healthy = self.state == State::Master && weighted < tracked.len();
        let when = match (self.state, is_weighted) {
            (State::Master, _) => vec![NodeRole::Owner],
            (State::Backup, false) => vec![NodeRole::Standby],
            (State::Backup, true) => vec![NodeRole::Standby, NodeRole::Unhealthy],
            (State::Fault, false) => vec![NodeRole::Unhealthy, NodeRole::Lost],
            (State::Fault, true) => vec![NodeRole::Lost],
            (State::Stop, _) => vec![NodeRole::Stopped],
        };
        Hook { when, command: self.script.command.clone(), node: None, user: self.script.user.clone(), require_healthy }
    }
}

/// The units that every machine starts as MASTER and stops as BACKUP. None if the scripts do anything else.
pub fn units<'m>(members: &[Member<'m>]) -> Option<Vec<&'m str>> {
    let started = |member: &Member<'m>| -> Vec<&'m str> {
        member.group.notify.iter().copied().filter_map(Notify::started_unit).collect()
    };
    let units = started(members.first()?);
    let is_covered = |notify: &&Notify| match notify.state {
        State::Master => notify.started_unit().is_some(),
        State::Backup | State::Fault | State::Stop => {
            notify.script.user.is_none() && stops(&notify.script.text).is_some_and(|it| units.contains(&it))
        }
    };
    let stops_all = |member: &Member<'_>| {
        let on_backup = || member.group.notify.iter().filter(|notify| notify.state == State::Backup);
        units.iter().all(|unit| on_backup().any(|notify| stops(&notify.script.text) == Some(unit)))
    };
    members
        .iter()
        .all(|member| started(member) == units && stops_all(member) && member.group.notify.iter().all(is_covered))
        .then_some(units)
}

/// Adds the resource that runs the scripts of all machines.
pub(crate) fn add_hooks(members: &[Member<'_>], spec: &mut DraftSpec, imported: &mut Conversion) {
    let mut hooks = Vec::new();
    for (state, ..) in STATES {
        let own = |member: &Member<'_>| -> Vec<Hook> {
            member.group.notify.iter().filter(|it| it.state == state).map(|it| it.hook(&member.group.tracked)).collect()
        };
        if members.iter().all(|member| own(member) == own(&members[0])) {
            hooks.extend(own(&members[0]));
            continue;
        }
        for member in members {
            hooks.extend(own(member).into_iter().map(|hook| Hook { node: NodeName::new(member.node).ok(), ..hook }));
        }
    }
    let is_floating = |ip| members[0].group.addresses().any(|(_, address)| address.ip == Some(ip));
    let names_peer =
        |word: &String| word.parse::<IpAddr>().is_ok_and(|address| !address.is_loopback() && !is_floating(address));
    let is_specific = |hook: &Hook| hook.node.is_some() || (members.len() == 1 && hook.command.iter().any(names_peer));
    let mut scripts = members.iter().flat_map(|member| member.group.notify.iter().map(move |it| (member, it)));
    for (member, notify) in scripts.clone() {
        notify.script.require_expanded((&member.machine.file, notify.line), spec);
    }
    if let Some((member, first)) = scripts.next() {
        let at = (member.machine.file.as_str(), first.line);
        imported.note(at, ImportOutcome::Differs, &first.what, DIFFERS);
        if spec.nodes.len() > members.len() && hooks.iter().any(is_specific) {
            spec.must_resolve(at, &first.what, UNKNOWN_NODE);
        }
    }
    let hooks: Vec<_> = hooks.iter().map(Hook::value).collect();
    spec.resources.push(Part {
        remark: "keepalived's notify scripts. Each node runs them on the host when its role changes.",
        ..Part::new("script", "notify").with("unfenced", true).with("hooks", hooks)
    });
}
