//! Chooses commands that a script would not propose, so that the logs also hold the rules for refusing them.
//!
//! A trial is applied to a copy of the state. It is recorded only if its result is of a new kind for its command and level.

use std::collections::{BTreeMap, BTreeSet};

use pkgctl::engine::{Command, Level};
use serde_json::{Value, json};

/// How many commands of each name and level have their fields altered.
const ALTERED_MAX: usize = 3;
/// A longer beginning of a result would mostly add names.
const KIND_CHARACTERS: usize = 70;

#[derive(Default)]
pub struct Trials {
    /// The latest command of each name, which is outdated or misplaced by now.
    latest: BTreeMap<String, Command>,
    altered: BTreeMap<(String, Level), usize>,
    kinds: BTreeSet<(String, Level, String)>,
}

impl Trials {
    /// The commands to try before `next` is applied, with their names.
    pub fn before(&mut self, next: &Command, level: Level) -> Vec<(String, Command)> {
        let mut commands: Vec<(String, Command)> = self.latest.clone().into_iter().collect();
        let count = self.altered.entry((name_of(next), level)).or_default();
        *count += 1;
        if *count <= ALTERED_MAX {
            let values = alterations(&json!(next));
            let altered = values.into_iter().filter_map(|value| serde_json::from_value(value).ok());
            commands.extend(altered.map(|command| (name_of(next), command)));
        }
        self.latest.insert(name_of(next), next.clone());
        // A later release accepts a higher level.
        commands
            .retain(|(_, it)| it.level() <= level && !matches!(it, Command::RaiseLevel { to } if *to > Level::PROGRAM));
        commands
    }

    pub fn is_new(&mut self, name: &str, level: Level, result: &str) -> bool {
        let kind = result.chars().filter(|it| !it.is_ascii_digit()).take(KIND_CHARACTERS).collect();
        self.kinds.insert((name.to_owned(), level, kind))
    }
}

/// The name of the command, and of its change of replication.
fn name_of(command: &Command) -> String {
    let variant = |value: &Value| match value {
        Value::Object(fields) => fields.keys().cloned().collect(),
        unit => unit.as_str().unwrap_or_default().to_owned(),
    };
    let value = json!(command);
    match value.pointer("/change_replication/change") {
        Some(change) => format!("{} {}", variant(&value), variant(change)),
        None => variant(&value),
    }
}

/// Copies of `value` that each differ from it in one place.
fn alterations(value: &Value) -> Vec<Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Bool(flag) => vec![json!(!flag)],
        Value::Number(number) => vec![json!(0), json!(number.as_u64().unwrap_or(0).wrapping_add(1)), json!(u64::MAX)],
        Value::String(_) => vec![json!(""), json!("other"), json!("n1"), json!("n3")],
        Value::Array(items) => {
            let mut all = vec![json!([]), json!([&items[..], &items[..]].concat())];
            all.extend((0..items.len().min(2)).flat_map(|at| with_altered(value, at)));
            all
        }
        Value::Object(fields) => fields.keys().flat_map(|key| with_altered(value, key)).collect(),
    }
}

fn with_altered(value: &Value, index: impl serde_json::value::Index + Copy) -> Vec<Value> {
    let replace = |altered| {
        let mut copy = value.clone();
        copy[index] = altered;
        copy
    };
    alterations(&value[index]).into_iter().map(replace).collect()
}
