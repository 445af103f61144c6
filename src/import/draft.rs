//! Generated package files, with notes on the settings that could not be converted exactly.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::Serialize;
use toml::Value;

use super::secrets::masked;
use crate::package::file::suggest::nearest;
use crate::package::name::NAME_MAX_BYTES;
use crate::package::parse;

/// No package has these keys, so they make `init` refuse the file.
const MISSING: &str = "missing_resource";
const UNRESOLVED: &str = "unresolved";
const MISSING_REMEDY: &str = "supply a replacement or verify that the package works without it, then delete this line";
/// Begins the option file of a node's further fence devices.
const LEVEL_COMMENT: &str = "# level ";
/// The subject and the text of the note for a cluster of two.
pub(super) const TWO_MACHINES: (&str, &str) = (
    "two machines",
    "a two-node cluster loses quorum when either node fails: add a third machine, which can be a small witness (run `pkgctl \
     cluster join TOKEN --witness` on it), or run `pkgctl cluster two-node on`",
);

/// Instructions for a notification target that mails these recipients.
pub(super) fn mail_target(recipients: &[&str]) -> String {
    let command: Value = [&["/usr/bin/mail", "-s", "pkgctl", "--"], recipients].concat().into();
    format!(
        "append a [[notify]] table with `command = {command}` to agent.toml on every node; it uses the local mail system"
    )
}

/// The result of an import.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Imported {
    /// The generated package files.
    pub packages: Vec<Draft>,
    /// The fence devices.
    pub fences: Vec<FenceDraft>,
    /// Notes for the operator, in the order of the source files.
    pub notes: Vec<Note>,
}

/// [`Imported`], with the settings that need no note.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conversion {
    pub packages: Vec<Draft>,
    pub fences: Vec<FenceDraft>,
    pub notes: Vec<Note>,
    pub without_effect: Vec<Setting>,
}

/// A setting in a source file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Setting {
    pub file: String,
    pub line: usize,
    /// The setting's text, with passwords masked.
    pub what: String,
}

/// How a setting in a source file was handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportOutcome {
    /// The setting was not imported.
    LeftOut,
    /// The setting behaves differently in pkgctl, or the importer made an assumption.
    Differs,
    /// The operator must supply a value, or resolve a difference that could cause an outage or lose data.
    ToFillIn,
}

/// A report about a setting that was not converted exactly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Note {
    pub file: String,
    /// The line number, starting at 1.
    pub line: usize,
    pub outcome: ImportOutcome,
    /// The setting's text, with passwords masked.
    pub what: String,
    /// The reason and the remedy.
    pub why: String,
}

impl Note {
    pub(super) fn new(at: (&str, usize), outcome: ImportOutcome, what: &str, why: impl Into<String>) -> Self {
        Self { file: at.0.to_owned(), line: at.1, outcome, what: masked(what), why: why.into() }
    }
}

/// A generated package file.
#[derive(Clone, Debug, Serialize)]
pub struct Draft {
    /// The package's name.
    pub name: String,
    /// The contents of the file.
    pub text: String,
    #[serde(skip)]
    pub(super) spec: DraftSpec,
}

/// The settings from which a package file is rendered.
#[derive(Clone, Debug, Default)]
pub(super) struct DraftSpec {
    pub description: String,
    pub nodes: Vec<String>,
    /// The package keys that constrain its placement.
    pub placement: Vec<(&'static str, Value)>,
    pub resources: Vec<Part>,
    /// Names of dependencies that were not imported.
    pub lacks: Vec<String>,
    /// Differences that make `init` refuse the file.
    pub unresolved: Vec<Note>,
}

impl DraftSpec {
    /// Reports a difference that could cause an outage or lose data. `why` ends with the remedy.
    pub(crate) fn must_resolve(&mut self, at: (&str, usize), what: &str, why: impl Into<String>) {
        let note = Note::new(at, ImportOutcome::ToFillIn, what, why);
        if !self.unresolved.contains(&note) {
            self.unresolved.push(note);
        }
    }
}

/// A resource of a generated package.
#[derive(Clone, Debug, Default)]
pub(super) struct Part {
    pub kind: &'static str,
    pub name: String,
    pub every_node: bool,
    /// A comment to write above the resource.
    pub remark: &'static str,
    /// Its keys, in the order in which they are written.
    pub keys: Vec<(&'static str, Value)>,
    /// Remedies by key, which replace the package parser's generic advice if that key is rejected.
    pub remedies: Vec<(&'static str, &'static str)>,
}

impl Part {
    pub fn new(kind: &'static str, name: &str) -> Self {
        Self { kind, name: sanitize_name(name), ..Self::default() }
    }

    pub fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.keys.push((key, value.into()));
        self
    }

    /// An address. Without an interface, each node uses its own on that subnet.
    pub fn ip(name: &str, address: impl Into<Value>, device: Option<String>) -> Self {
        Self::new("ip", name).with("address", address).with_some("device", device.filter(|device| !device.is_empty()))
    }

    /// A placeholder on every node, whose health check decides where the package can run.
    pub fn placeholder(name: &str, user: Option<String>, check: toml::Table) -> Self {
        let idle = vec!["/usr/bin/sleep", "infinity"];
        Self {
            every_node: true,
            remark: "This resource exists only for its health check: the address runs on a node where the check passes.",
            ..Self::new("program", name).with("command", idle).with_some("user", user).with("check", check)
        }
    }

    pub fn has_processes(&self) -> bool {
        matches!(self.kind, "program" | "script" | "ocf" | "systemd")
    }

    /// Whether pkgctl runs and replicates the server itself.
    pub(crate) fn is_database(&self) -> bool {
        matches!(self.kind, "postgresql" | "redis")
    }

    pub fn has(&self, key: &str) -> bool {
        self.keys.iter().any(|(known, _)| *known == key)
    }

    pub fn text(&self, key: &str) -> Option<&str> {
        self.keys.iter().find(|(known, _)| *known == key)?.1.as_str()
    }

    pub(crate) fn with_some(self, key: &'static str, value: Option<impl Into<Value>>) -> Self {
        match value {
            Some(value) => self.with(key, value),
            None => self,
        }
    }
}

/// A fence device, as the arguments for `pkgctl fence set`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct FenceDraft {
    /// The node that the device fences.
    pub node: String,
    /// The fence agent's name.
    pub agent: String,
    /// The lines of its option file, each `NAME=VALUE`. For a node's further devices, which `pkgctl fence add` takes, the first
    /// line is the comment `# level N`.
    pub options: Vec<String>,
}

impl FenceDraft {
    pub(super) fn on_level(mut self, level: usize) -> Self {
        self.options.insert(0, format!("{LEVEL_COMMENT}{level}"));
        self
    }

    /// None for a node's first device.
    pub(crate) fn level(&self) -> Option<usize> {
        self.options.first()?.strip_prefix(LEVEL_COMMENT)?.parse().ok()
    }
}

impl Draft {
    pub(super) fn new(name: &str, spec: DraftSpec) -> Self {
        Self { name: sanitize_name(name), text: String::new(), spec }
    }

    /// Whether its file appears to contain a password.
    pub(crate) fn has_secret(&self) -> bool {
        self.text.lines().any(|line| masked(line) != line)
    }

    /// Whether the package contains this systemd unit.
    pub(super) fn has_unit(&self, unit: &str) -> bool {
        self.spec.resources.iter().any(|resource| resource.text("unit") == Some(unit))
    }

    fn dependencies(&self) -> impl Iterator<Item = &str> {
        let lists = self.spec.placement.iter().filter(|(key, _)| matches!(*key, "after" | "with"));
        lists.filter_map(|(_, names)| names.as_array()).flatten().filter_map(Value::as_str)
    }

    fn write(&mut self) {
        let DraftSpec { description, nodes, placement, resources, lacks, unresolved } = &self.spec;
        let mut text = String::new();
        line(&mut text, "name", self.name.as_str());
        if !description.is_empty() {
            line(&mut text, "description", description.as_str());
        }
        line(&mut text, "nodes", nodes.clone());
        for (key, value) in placement.iter() {
            line(&mut text, key, value.clone());
        }
        if !lacks.is_empty() {
            let _ = writeln!(text, "# `pkgctl init` refuses this file until the next line is deleted.");
            line(&mut text, MISSING, lacks.join(", "));
        }
        if !unresolved.is_empty() {
            let _ =
                writeln!(text, "# `pkgctl init` refuses this file. Resolve these differences, then delete the key.");
            for Note { what, why, .. } in unresolved {
                let _ = writeln!(text, "# - {}", format!("{what}: {why}").replace(char::is_control, " "));
            }
            let subjects = unresolved.iter().map(|note| note.what.replace(char::is_control, " "));
            line(&mut text, UNRESOLVED, subjects.collect::<Vec<_>>());
        }
        for resource in resources {
            text.push('\n');
            if !resource.remark.is_empty() {
                let _ = writeln!(text, "# {}", resource.remark);
            }
            text.push_str("[[resource]]\n");
            line(&mut text, "kind", resource.kind);
            if resource.name != resource.kind {
                line(&mut text, "name", resource.name.as_str());
            }
            if resource.every_node {
                line(&mut text, "on", "every-node");
            }
            resource.keys.iter().for_each(|(key, value)| line(&mut text, key, value.clone()));
        }
        self.text = text;
    }

    /// Validates the generated file and returns its errors as notes.
    fn problems(&self) -> Vec<Note> {
        let Err(problems) = parse(&format!("{}.toml", self.name), &self.text) else { return Vec::new() };
        let has_key = |line: usize, key: &str| {
            self.text.lines().nth(line.saturating_sub(1)).is_some_and(|it| it.starts_with(key))
        };
        let lacks = self.spec.lacks.join(", ");
        let notes = problems.problems.into_iter().filter(|problem| !has_key(problem.line, UNRESOLVED)).map(|problem| {
            let (what, why) = if has_key(problem.line, MISSING) {
                (format!("package {} needs {lacks}, which is not imported", self.name), MISSING_REMEDY.to_owned())
            } else {
                (problem.what, self.remedy(problem.line).map_or(problem.remedy, str::to_owned))
            };
            Note { file: problems.file.clone(), line: problem.line, outcome: ImportOutcome::ToFillIn, what, why }
        });
        self.spec.unresolved.iter().cloned().chain(notes).collect()
    }

    /// The importer's own remedy for an error on this line of the generated file.
    fn remedy(&self, line: usize) -> Option<&'static str> {
        let above: Vec<&str> = self.text.lines().take(line).collect();
        let resource = above.iter().filter(|line| **line == "[[resource]]").count().checked_sub(1)?;
        let (key, _) = above.last()?.split_once(" = ")?;
        let remedies = &self.spec.resources.get(resource)?.remedies;
        remedies.iter().find(|(known, _)| *known == key).map(|(_, remedy)| *remedy)
    }
}

fn line(out: &mut String, key: &str, value: impl Into<Value>) {
    let text = match value.into() {
        Value::Array(tables) if tables.len() > 1 && tables.iter().all(Value::is_table) => {
            tables.iter().fold("[\n".to_owned(), |text, table| format!("{text}  {table},\n")) + "]"
        }
        other => other.to_string(),
    };
    // Writing into a String does not fail.
    let _ = writeln!(out, "{key} = {text}");
}

impl Conversion {
    /// Makes names unique, renders the files, and adds a note for each validation error.
    pub(super) fn finished(mut self) -> Self {
        let mut taken = BTreeSet::new();
        for draft in &mut self.packages {
            let name = unique_name(&draft.name, &taken);
            if name != draft.name {
                let why = format!(
                    "an earlier package has this name, so this one was renamed to {name}: check `after`, `with` and \
                     `apart_from` in the other packages"
                );
                self.notes.push(Note::new((&format!("{name}.toml"), 1), ImportOutcome::Differs, &draft.name, why));
            }
            taken.insert(name.clone());
            draft.name = name;
            draft.spec.lacks.sort();
            draft.spec.lacks.dedup();
            make_names_unique(&mut draft.spec.resources);
            draft.write();
            self.notes.extend(draft.problems());
        }
        let mut seen = BTreeSet::new();
        self.notes.retain(|note| seen.insert((note.file.clone(), note.line, note.what.clone(), note.why.clone())));
        self.without_effect.sort();
        self.without_effect.dedup();
        self
    }

    /// The indexes of the packages, each after the packages that it depends on.
    pub(crate) fn dependency_order(&self) -> Vec<usize> {
        let mut pending: BTreeMap<&str, usize> =
            self.packages.iter().map(|draft| draft.name.as_str()).zip(0..).collect();
        let mut order = Vec::new();
        while let Some(first) = pending.values().next().copied() {
            let is_ready = |index: &usize| !self.packages[*index].dependencies().any(|name| pending.contains_key(name));
            let next = pending.values().copied().find(is_ready).unwrap_or(first);
            pending.remove(self.packages[next].name.as_str());
            order.push(next);
        }
        order
    }

    pub(super) fn note(&mut self, at: (&str, usize), outcome: ImportOutcome, what: &str, why: impl Into<String>) {
        self.notes.push(Note::new(at, outcome, what, why));
    }

    /// Records a setting whose omission changes nothing for clients or data.
    pub(super) fn no_effect(&mut self, at: (&str, usize), what: &str) {
        self.without_effect.push(Setting { file: at.0.to_owned(), line: at.1, what: masked(what) });
    }

    /// Notes that a two-node cluster loses quorum when either node fails.
    pub(super) fn two_machines(&mut self, at: (&str, usize)) {
        self.note(at, ImportOutcome::Differs, TWO_MACHINES.0, TWO_MACHINES.1);
    }

    /// Notes a line with an unknown keyword.
    pub(super) fn unknown(&mut self, at: (&str, usize), words: &[String], known: &[&str]) {
        let why = match words.first().and_then(|word| nearest(word, known)) {
            Some(near) => format!("unknown keyword: did you mean '{near}'? Correct it and import again"),
            None => "pkgctl has no equivalent".to_owned(),
        };
        self.note(at, ImportOutcome::LeftOut, &words.join(" "), why);
    }
}

/// Makes the resource names of a package unique.
fn make_names_unique(resources: &mut [Part]) {
    let mut taken = BTreeSet::new();
    for resource in resources {
        resource.name = unique_name(&resource.name, &taken);
        taken.insert(resource.name.clone());
    }
}

/// The name, or the first of `name-2`, `name-3` … that is free.
pub(super) fn unique_name(name: &str, taken: &BTreeSet<String>) -> String {
    let mut free = name.to_owned();
    let mut number = 2;
    while taken.contains(&free) {
        let end = format!("-{number}");
        free = format!("{}{end}", &name[..name.len().min(NAME_MAX_BYTES - end.len())]);
        number += 1;
    }
    free
}

/// Converts an arbitrary string to a valid pkgctl name.
pub(super) fn sanitize_name(given: &str) -> String {
    let mut name: String = given
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-') { c } else { '-' })
        .collect();
    name = name.trim_start_matches(['.', '_', '-']).to_owned();
    name.truncate(NAME_MAX_BYTES);
    if name.is_empty() { "imported".to_owned() } else { name }
}
