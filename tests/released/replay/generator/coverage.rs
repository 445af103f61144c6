//! Checks that the logs accept every command and fill every field of the state.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use pkgctl::engine::{Command, State};
use serde_json::Value;

#[derive(Default)]
pub struct Coverage {
    accepted_commands: BTreeSet<String>,
    filled_fields: BTreeSet<String>,
}

impl Coverage {
    pub fn note_accepted(&mut self, command: &str) {
        self.accepted_commands.insert(command.to_owned());
    }

    pub fn note_state(&mut self, state: &Value) -> Result<()> {
        let empty = serde_json::to_value(State::default())?;
        for (field, value) in state.as_object().into_iter().flatten() {
            if empty[field] != *value {
                self.filled_fields.insert(field.clone());
            }
        }
        Ok(())
    }

    pub fn add(&mut self, other: &Self) {
        self.accepted_commands.extend(other.accepted_commands.iter().cloned());
        self.filled_fields.extend(other.filled_fields.iter().cloned());
    }

    pub fn check(&self) -> Result<()> {
        let commands = command_names()?;
        let missing: Vec<&String> = commands.difference(&self.accepted_commands).collect();
        ensure!(missing.is_empty(), "no log accepts the commands {missing:?}");

        let fields = field_names();
        let missing: Vec<&String> = fields.difference(&self.filled_fields).collect();
        ensure!(missing.is_empty(), "no log fills the fields {missing:?}");

        eprintln!("all {} commands are accepted, and all {} fields are filled", commands.len(), fields.len());
        Ok(())
    }
}

/// The error for an unknown variant lists all the known ones, each between backticks.
fn command_names() -> Result<BTreeSet<String>> {
    let Err(error) = serde_json::from_slice::<Command>(b"\"unknown\"") else { bail!("`unknown` is a command") };
    Ok(error.to_string().split('`').skip(3).step_by(2).map(str::to_owned).collect())
}

/// The serialized form omits empty fields, so the names come from the debug output.
fn field_names() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in format!("{:#?}", State::default()).lines() {
        match line.strip_prefix("    ").and_then(|line| line.split_once(':')) {
            Some(("standalone", _)) => drop(names.insert("fallback".to_owned())),
            Some((name, _)) if !name.starts_with(' ') => drop(names.insert(name.to_owned())),
            Some(_) | None => {}
        }
    }
    names
}
