//! Other packages beside the one that [`crate::lasting`] watches. Their events overflow the ledger, and none may be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use pkgctl::engine::model::command::StopScope;
use pkgctl::engine::reporting::scan::Scan;
use pkgctl::engine::{Command, LogIndex, Reply, State};
use pkgctl::package::{Package, PackageName, parse};
use test_support::Random;

use crate::check::live::WITHIN;
use crate::world::{World, now, sleep};
use crate::{history, members, setup};

/// Two events each fill the ledger.
const DELETED: usize = 520;
const RUNNING: usize = 60;

/// The packages that were created since the entry `since`.
pub struct Crowd {
    since: LogIndex,
    deleted: usize,
    running: Vec<PackageName>,
}

impl Crowd {
    /// In some runs, creates and deletes many packages. In half of those, it also leaves many running.
    ///
    /// # Errors
    /// A command is refused, or the packages do not start.
    pub async fn gather(world: &World, state: &State, chance: &mut Random) -> Result<Self, String> {
        let deleted = if chance.chance(120) { DELETED } else { 0 };
        let running = if deleted > 0 && chance.chance(500) { RUNNING } else { 0 };
        let mut crowd = Self { since: state.applied, deleted, running: Vec::new() };
        world.log(format_args!("{deleted} packages are deleted, and {running} more run"));
        for number in 0..deleted + running {
            let definition = definition(state, number)?;
            let package = definition.name.clone();
            let reply = members::submit(world, Command::DefinePackage { definition, replaces: None }, "operator").await;
            let Some(Reply::Revision(revision)) = reply else {
                return Err(format!("cannot define {package}: {reply:?}"));
            };
            if number < deleted {
                setup::submit(world, Command::DeletePackage { package, revision }).await?;
            } else {
                setup::submit(world, Command::RunPackage { package: package.clone(), node: None }).await?;
                crowd.running.push(package);
            }
        }
        let begun = now();
        let all_owned = |state: &State| {
            crowd.running.iter().all(|name| state.packages.get(name).is_some_and(|it| it.report.is_some()))
        };
        while members::read_stale(world, all_owned) != Some(true) {
            if Duration::from_nanos(now() - begun) > WITHIN {
                return Err("I4 does not hold: the other packages do not start".to_owned());
            }
            sleep(Duration::from_millis(200)).await;
        }
        Ok(crowd)
    }

    /// Halts the packages, and checks that the history has every deletion and halt, or says that it has a gap.
    ///
    /// # Errors
    /// An event is missing.
    pub async fn disperse(self, world: &World) -> Result<(), String> {
        for package in &self.running {
            setup::submit(world, Command::StopPackage { package: package.clone(), scope: StopScope::Everywhere })
                .await?;
        }
        let events = history::read(world, Scan { after: self.since, ..Scan::default() }).await?;
        let named = |what: &str| -> BTreeSet<&PackageName> {
            events.iter().filter(|event| event.what == what).filter_map(|event| event.package.as_ref()).collect()
        };
        let (deleted, halted) = (named("deleted").len(), named("stopped"));
        let is_complete = deleted == self.deleted && self.running.iter().all(|package| halted.contains(package));
        if is_complete || events.iter().any(|event| event.what == "history_gap") {
            return Ok(());
        }
        Err(format!(
            "the history has {deleted} of {} deletions and {} of {} halts",
            self.deleted,
            halted.len(),
            self.running.len()
        ))
    }
}

fn definition(state: &State, number: usize) -> Result<Package, String> {
    let mut nodes: Vec<&str> = state.nodes.values().map(|node| node.name.as_str()).collect();
    let first = number % nodes.len();
    nodes.rotate_left(first);
    let text = format!(
        "name = 'other{number}'\nnodes = {nodes:?}\n[[resource]]\nkind = 'program'\ncommand = ['/usr/sbin/serves']\n"
    );
    parse("other", &text).map_err(|error| format!("invalid package: {error:?}"))
}
