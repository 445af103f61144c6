//! Runs a script, which describes one log.
//!
//! | line | effect |
//! |---|---|
//! | `COMMAND [VALUE]` | proposes a `Command`, whose fields are a TOML value; `"null"` stands for `None` |
//! | `define TABLE`, `define_file NAME` | defines or updates a package from its TOML form |
//! | `plan [NODE]` | proposes the planner's decisions, for which the node is unresponsive |
//! | `voters`, `elect` | appends a membership entry, or a blank one |
//! | `wait SECONDS` | advances the clock |
//! | `force_standalone NODE` | starts the log again from the node's standalone state |
//! | `proc NAME` ... `end` | defines a procedure, whose arguments are `$1`, `$2` and so on |
//! | `NAME ARGUMENT...` | calls a procedure of the script or of `shared.procs` |
//! | `each_level NAME` | calls a procedure at every level, and raises the level in between |
//! | `levels FROM TO LINE` | runs the line only at these levels |
//! | `random COUNT NAME A,B...` | runs random lines of a procedure, each with arguments drawn from the lists |
//!
//! An indented line that begins with `|` continues the previous one.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow};
use pkgctl::engine::planner::{self, Agreement, Observations, Step};
use pkgctl::engine::{Command, Level};
use serde_json::json;

use crate::log::Log;
use crate::placeholders::{agreement, expand, node_id};
use crate::trials::Trials;

pub struct Interpreter<'f> {
    folder: &'f Path,
    log: Log,
    procedures: BTreeMap<String, Vec<String>>,
    random_state: u64,
}

impl<'f> Interpreter<'f> {
    pub fn run_file(folder: &'f Path, script: &Path, trials: Trials) -> Result<Log> {
        let text = fs::read_to_string(folder.join("scripts/shared.procs"))? + &fs::read_to_string(script)?;
        let text = text.replace("\n  |", "");
        let mut interpreter = Self { folder, log: Log::new(trials), procedures: BTreeMap::new(), random_state: 1 };
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        while let Some(line) = lines.next() {
            if let Some(name) = line.strip_prefix("proc ") {
                let body = lines.by_ref().take_while(|line| *line != "end").map(str::to_owned).collect();
                interpreter.procedures.insert(name.to_owned(), body);
            } else {
                interpreter.run(line)?;
            }
        }
        Ok(interpreter.log)
    }

    fn run(&mut self, line: &str) -> Result<()> {
        let line = expand(&self.log, line)?;
        self.dispatch(&line).with_context(|| format!("in `{line}`"))
    }

    fn dispatch(&mut self, line: &str) -> Result<()> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        let words: Vec<&str> = rest.split_whitespace().collect();
        match (verb, &words[..]) {
            ("define", _) => self.define(&toml::to_string(&toml_value(rest)?)?),
            ("define_file", [name]) => {
                self.define(&fs::read_to_string(self.folder.join(format!("definitions/{name}.toml")))?)
            }
            ("plan", _) => self.plan(&words),
            ("voters", []) => self.log.update_voters(),
            ("elect", []) => self.log.elect(),
            ("wait", [seconds]) => {
                self.log.wall.0 += seconds.parse::<u64>()? * 1000;
                Ok(())
            }
            ("force_standalone", [node]) => self.log.force_standalone(node_id(self.log.state(), node)?),
            ("each_level", [name]) => self.each_level(name),
            ("levels", [from, to, line @ ..]) => {
                let applies = (Level(from.parse()?)..=Level(to.parse()?)).contains(&self.log.state().level);
                if applies { self.dispatch(&line.join(" ")) } else { Ok(()) }
            }
            ("random", [count, name, lists @ ..]) => self.random(count.parse()?, name, lists),
            _ if self.procedures.contains_key(verb) => self.call(verb, &words),
            _ => self.log.propose(command(verb, rest)?),
        }
    }

    fn body(&self, name: &str) -> Result<Vec<String>> {
        self.procedures.get(name).cloned().with_context(|| format!("unknown procedure `{name}`"))
    }

    fn call(&mut self, name: &str, arguments: &[&str]) -> Result<()> {
        for line in self.body(name)? {
            self.run(&with_arguments(&line, arguments))?;
        }
        Ok(())
    }

    fn each_level(&mut self, name: &str) -> Result<()> {
        self.call(name, &[])?;
        for level in self.log.state().level.0 + 1..=Level::PROGRAM.0 {
            self.log.propose(Command::RaiseLevel { to: Level(level) })?;
            self.call(name, &[])?;
        }
        Ok(())
    }

    fn random(&mut self, count: usize, name: &str, lists: &[&str]) -> Result<()> {
        let body = self.body(name)?;
        for _ in 0..count {
            let mut arguments = Vec::new();
            for list in lists {
                let choices: Vec<&str> = list.split(',').collect();
                arguments.push(*self.choose(&choices));
            }
            let line = with_arguments(self.choose(&body), &arguments);
            self.run(&line)?;
        }
        Ok(())
    }

    /// A linear congruential generator with a fixed seed, so that every run records the same logs.
    fn choose<'c, T>(&mut self, choices: &'c [T]) -> &'c T {
        self.random_state = self.random_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        &choices[(self.random_state >> 33) as usize % choices.len()]
    }

    fn define(&mut self, text: &str) -> Result<()> {
        let definition = pkgctl::package::parse("script", text).map_err(|problems| anyhow!("{problems}"))?;
        let replaces = self.log.state().packages.get(&definition.name).map(|entry| entry.revision);
        self.log.propose(Command::DefinePackage { definition, replaces })
    }

    fn plan(&mut self, unresponsive: &[&str]) -> Result<()> {
        let state = self.log.state();
        let mut seen = Observations {
            wall: self.log.wall,
            newest: state.sessions.keys().next_back().copied(),
            answering: state.nodes.keys().copied().collect(),
            ..Observations::default()
        };
        for node in unresponsive {
            if let Some(session) = state.session_of(node_id(state, node)?) {
                seen.silent.insert(session);
                seen.agreed.insert(session, Agreement { agreed: agreement(state), timeline: Default::default() });
            }
        }
        for decision in planner::plan(state, &seen).decisions {
            if let Step::Propose(command) = decision.step {
                self.log.propose(command)?;
            }
        }
        Ok(())
    }
}

fn with_arguments(line: &str, arguments: &[&str]) -> String {
    let mut line = line.to_owned();
    for (index, argument) in arguments.iter().enumerate() {
        line = line.replace(&format!("${}", index + 1), argument);
    }
    line
}

fn toml_value(text: &str) -> Result<toml::Value> {
    let mut table: toml::Table = format!("value = {text}").parse()?;
    table.remove("value").context("the value is missing")
}

/// Goes through JSON, because many fields are private to the library.
fn command(name: &str, fields: &str) -> Result<Command> {
    let value = if fields.is_empty() { json!(name) } else { json!({ name: toml_value(fields)? }) };
    Ok(serde_json::from_slice(value.to_string().replace("\"null\"", "null").as_bytes())?)
}
