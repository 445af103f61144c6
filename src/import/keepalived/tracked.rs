//! Translates tracked scripts, processes and interfaces into health checks on the host.

use itertools::Itertools;

use super::Member;
use super::script::{self, Script};
use super::syntax::Directive;
use crate::import::command::{lists_processes, probed_service, program_of, tests_host};
use crate::import::draft::{Conversion, DraftSpec, ImportOutcome, Part};
use crate::package::{Millis, shell_quoted};

/// The default interval of a script.
const EVERY: Millis = Millis::from_secs(1);
/// The range of a health check's interval and timeout.
const CHECK_LIMITS: (Millis, Millis) = (Millis(100), Millis::from_secs(3600));
/// Time to start a placeholder, in addition to its first check.
const START_SLACK: Millis = Millis::from_secs(3);
/// The kernel truncates the name of a process to this length.
const PROCESS_NAME_MAX: usize = 15;
/// Settings without an equivalent, and keepalived's default for each, which is how the imported check behaves.
const DEFAULTS: [(&str, u32); 5] =
    [("delay", 0), ("fork_delay", 0), ("quorum", 1), ("rise", 1), ("terminate_delay", 0)];

/// A script, process or interface that an instance tracks.
#[derive(Clone, Debug, PartialEq)]
pub struct Tracked {
    pub line: usize,
    pub name: String,
    script: Script,
    process: Option<String>,
    /// The priority adjustment. None if a failure removes the address immediately.
    pub weight: Option<i64>,
    /// Whether a failure of the script counts as healthy.
    is_reversed: bool,
    every: Millis,
    timeout: Millis,
    failures: i64,
}

/// Resolves the track lists of an instance or sync group against the definitions in `all`.
pub fn read(file: &str, tracking: &Directive, all: &[Directive], imported: &mut Conversion) -> Vec<Tracked> {
    let wanted = |list: &'static str, block: &'static str| tracking.listed(list).map(move |line| (line, block));
    let mut found = Vec::new();
    for (line, block) in wanted("track_script", "vrrp_script").chain(wanted("track_process", "vrrp_track_process")) {
        let name = line.consume(1).keyword();
        let Some(directive) = all
            .iter()
            .find(|directive| directive.keyword() == block && directive.words.get(1).is_some_and(|word| word == name))
        else {
            imported.note(
                (file, line.line),
                ImportOutcome::LeftOut,
                name,
                "the file has no vrrp_script or vrrp_track_process with that name",
            );
            continue;
        };
        directive.consume(2);
        // The instance can override the definition: `balancer weight -5 reverse`.
        let (weight, is_reversed) = [directive.last("weight").and_then(|line| weight(line, 0)), weight(line, 1)]
            .into_iter()
            .flatten()
            .last()
            .unwrap_or_default();
        let time = |keyword| directive.read(keyword, seconds).map(|time| time.clamp(CHECK_LIMITS.0, CHECK_LIMITS.1));
        let every = time("interval").unwrap_or(EVERY);
        let user = script::user(directive.last("user").map(|line| (line, 1)), all);
        let process = directive.word("process").map(|path| program_of(path).to_owned());
        let script = match &process {
            Some(name) => Script::of(&["/usr/bin/pgrep", "-x", name.get(..PROCESS_NAME_MAX).unwrap_or(name)]),
            None => {
                Script::read((file, directive.line), directive.word("script").unwrap_or_default(), &[], user, imported)
            }
        };
        for (keyword, default) in DEFAULTS {
            directive.read(keyword, |value| (value.parse() == Ok(default)).then_some(()));
        }
        found.push(Tracked {
            line: directive.line,
            name: name.to_owned(),
            script,
            process,
            weight: (weight != 0).then_some(weight),
            is_reversed,
            every,
            timeout: time("timeout").unwrap_or(every),
            failures: directive
                .read("fall", |word| word.parse().ok().filter(|count| (1..=100).contains(count)))
                .unwrap_or(1),
        });
    }
    found
}

/// The tracked interfaces, except for the instances' `own`, which pkgctl monitors anyway.
pub fn interfaces(tracking: &Directive, own: &[&str]) -> Vec<Tracked> {
    let others = tracking.listed("track_interface").filter(|line| !own.contains(&line.consume(1).keyword()));
    let track = |line: &Directive| {
        let (weight, is_reversed) = weight(line, 1).unwrap_or_default();
        Tracked {
            line: line.line,
            name: format!("track_interface {}", line.keyword()),
            script: Script::of(&["/bin/grep", "-qx", "1", &format!("/sys/class/net/{}/carrier", line.keyword())]),
            process: None,
            weight: (weight != 0).then_some(weight),
            is_reversed,
            every: EVERY,
            timeout: Millis::from_secs(5),
            failures: 1,
        }
    };
    others.map(track).collect()
}

/// Consumes `weight N [reverse|noreverse]`, starting at the word with index `start`.
fn weight(line: &Directive, start: usize) -> Option<(i64, bool)> {
    let [keyword, number, rest @ ..] = line.words.get(start..)? else { return None };
    if keyword != "weight" {
        return None;
    }
    let weight = number.parse().ok()?;
    let direction = rest.first().filter(|word| matches!(word.as_str(), "reverse" | "noreverse"));
    line.consume(start + 2 + usize::from(direction.is_some()));
    Some((weight, direction.is_some_and(|word| word == "reverse")))
}

impl Tracked {
    /// The service name, if this only tests whether that service is running.
    pub fn service(&self) -> Option<&str> {
        self.process.as_deref().or_else(|| probed_service(&self.script.text))
    }

    /// Compares two definitions, ignoring what may differ between nodes.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        *self
            == Self {
                line: self.line,
                script: Script { user: other.script.user.clone(), ..self.script.clone() },
                weight: self.weight,
                ..other.clone()
            }
    }

    /// The service that this tests, among those that are started only on the owner.
    pub(crate) fn tested_service<'s>(&self, started: &[&'s str]) -> Option<&'s str> {
        if let Some(service) = self.service() {
            return started.iter().copied().find(|started| *started == service);
        }
        if self.is_reversed || tests_host(&self.script.text) {
            return None;
        }
        let is_named = |service: &&&str| self.script.text.contains(**service) || self.name.contains(**service);
        // Default to the service that starts last, because the others are running by then.
        started.iter().find(is_named).or(started.last()).copied()
    }

    fn command(&self) -> Vec<String> {
        if self.is_reversed {
            shell(format!("! {}", joined(&self.script.command)))
        } else {
            self.script.command.clone()
        }
    }

    /// The check, in which each node runs the command from its own file.
    fn check(&self, members: &[Member<'_>]) -> toml::Table {
        let mut command = self.command();
        let mut cases = Vec::new();
        for member in members {
            let own = member.group.tracked.iter().find(|own| own.name == self.name);
            let own = own.map_or_else(|| vec!["true".to_owned()], |own| own.command());
            if own != command {
                cases.push(format!("{}) exec {};;", member.node, joined(&own)));
            }
        }
        if !cases.is_empty() {
            command = shell(format!("case $PKG_NODE in {} *) exec {};; esac", cases.join(" "), joined(&command)));
        }
        let mut check = toml::Table::new();
        check.insert("command".to_owned(), command.into());
        check.insert("on_host".to_owned(), true.into());
        check.insert("every".to_owned(), self.every.to_string().into());
        check.insert("timeout".to_owned(), self.timeout.to_string().into());
        check.insert("failures".to_owned(), self.failures.into());
        check
    }

    /// Reports a failure that has other consequences than in keepalived.
    fn report_weight(&self, at: (&str, usize), members: &[Member<'_>], imported: &mut Conversion) {
        let Some(weight) = self.weight else {
            let why = "if no node passes the check, one of them can still have the address; keepalived removed it";
            return imported.note(at, ImportOutcome::Differs, &self.name, why);
        };
        let what = format!("{} weight {weight}", self.name);
        let mut instances: Vec<_> = members.iter().map(|member| member.group.instances[0]).collect();
        instances.sort_by_key(|instance| -instance.priority);
        let why = match instances[..] {
            [first, second, ..]
                if second.preempts.is_some() && weight.saturating_abs() > first.priority - second.priority =>
            {
                return imported.no_effect(at, &what);
            }
            [_, _, ..] => {
                "with these priorities and preemption settings, this weight alone did not move the address, but in \
                 pkgctl a failed check does: delete the check if you do not want that"
            }
            _ => "a failed check moves the address regardless of its weight: delete the check if you do not want that",
        };
        imported.note(at, ImportOutcome::Differs, &what, why);
    }

    /// Whether it would find pkgctl's own processes, whose command lines contain the package's name.
    fn matches_package(&self, package: &str) -> bool {
        let text = &self.script.text;
        let is_in_name = |word: &str| word.len() > 2 && package.contains(&word.replace(['[', ']', '\'', '"'], ""));
        lists_processes(text) && (text.contains(" -f") || text.contains('|')) && text.split(' ').any(is_in_name)
    }
}

/// Adds a placeholder for each check on every node. Returns the checks of the `started` units, which run only on the owner.
pub(crate) fn translate<'s>(
    members: &[Member<'_>],
    started: &[&'s str],
    spec: &mut DraftSpec,
    imported: &mut Conversion,
) -> Vec<(&'s str, toml::Table)> {
    let mut checks = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    let all = members.iter().flat_map(|member| member.group.tracked.iter().map(move |tracked| (member, tracked)));
    for (member, tracked) in all.filter(|(_, tracked)| seen.insert(tracked.name.clone())) {
        let at = (member.machine.file.as_str(), tracked.line);
        tracked.script.require_expanded(at, spec);
        if tracked.weight.is_some() && member.group.tracked.iter().any(|other| other.name != tracked.name) {
            let why = "weights are not added up: a node is healthy only if all checks pass, so one that fails everywhere \
                 disables failover by the others. Delete the checks that do not normally pass on every node";
            spec.must_resolve(at, &format!("weight of {}", tracked.name), why);
        }
        if tracked.matches_package(&members[0].group.name) {
            let why = "this would also match pkgctl's processes, which show the package's name: rename the package, or use `pgrep -x`";
            spec.must_resolve(at, &tracked.script.text, why);
        }
        match tracked.tested_service(started) {
            None => {
                tracked.report_weight(at, members, imported);
                // The name appears in the process list, where `ps ax | grep nginx` would find `check_nginx`.
                let part = Part::placeholder("track", tracked.script.user.clone(), tracked.check(members));
                // A weighted check may pass only after a notify script has run, so the start must not wait long for it.
                let may_need_hook = tracked.weight.is_some() && !member.group.notify.is_empty();
                let start_timeout = may_need_hook.then(|| Millis(tracked.timeout.0 + START_SLACK.0).to_string());
                spec.resources.push(part.with_some("start_timeout", start_timeout));
            }
            Some(_) if tracked.service().is_some() => imported.no_effect(at, &tracked.name),
            Some(unit) if checks.iter().any(|(known, _)| *known == unit) => {
                spec.must_resolve(
                    at,
                    &tracked.name,
                    "a unit can have only one health check: combine both in one script",
                );
            }
            Some(unit) => {
                let why = "this is now the unit's health check, which runs as root, only on the owner and without a weight. \
                     If it tests the machine instead, make it a program resource with on = \"every-node\"";
                imported.note(at, ImportOutcome::Differs, &format!("{} for {unit}", tracked.name), why);
                checks.push((unit, tracked.check(members)));
            }
        }
    }
    checks
}

fn joined(command: &[String]) -> String {
    command.iter().map(|word| shell_quoted(word)).join(" ")
}

fn shell(line: String) -> Vec<String> {
    vec!["/bin/sh".to_owned(), "-c".to_owned(), line]
}

/// A time in seconds, which can have a fraction.
pub fn seconds(text: &str) -> Option<Millis> {
    let time = std::time::Duration::try_from_secs_f64(text.parse().ok()?).ok()?;
    Some(Millis(u64::try_from(time.as_millis()).ok()?))
}
