//! A healthy cluster raises nothing during an hour of planned moves, drains, restarts and updates.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::routes::{incidents_of, status_of};
use pkgctl::engine::reporting::notice::{Choice, Severity};
use pkgctl::engine::reporting::scan::Scan;
use pkgctl::engine::scheduling::placement::ExcludedNodes;
use pkgctl::engine::scheduling::preflight::targets;
use pkgctl::engine::{Command, LogIndex, State};
use pkgctl::package::{Package, parse};
use test_support::Random;

use crate::members::{self, REQUEST};
use crate::setup::{self, Plan};
use crate::world::{World, now, sleep};
use crate::{history, replicated};

pub const MACHINES: usize = 3;
const LASTS: Duration = Duration::from_secs(3600);
/// The time that an operation gets. The findings are sampled meanwhile.
const OPERATION: Duration = Duration::from_secs(15);
/// The time within which an operation has ended.
const TRANSITION: Duration = Duration::from_secs(10);
const PAUSE_MAX_US: u64 = 60_000_000;

/// The name, the constraints and where the program runs, of the packages beside the database `p1`.
const PACKAGES: [(&str, &str, &str); 4] = [
    ("web", "", "owner"),
    ("proxy", "", "every-node"),
    ("exporter", "with = ['p1']", "owner"),
    ("app", "after = ['p1']", "owner"),
];

/// # Errors
/// Something is notified, a finding does more than describe the operation in progress, or the history has a failover.
pub async fn play(world: &Arc<World>) -> Result<(), String> {
    let mut chance = world.fork_random();
    world.net.disable_delay_spikes();
    setup::set_up(world, Plan { members: MACHINES, packages: 0 }).await?;
    let database = replicated::database(&["n1", "n2", "n3"].map(str::to_owned), 1, 1)?;
    setup::submit(world, Command::DefinePackage { definition: database.clone(), replaces: None }).await?;
    replicated::recover(world, &database.name, MACHINES).await?;
    for number in 0..PACKAGES.len() {
        let definition = package(number, LogIndex(0))?;
        let package = definition.name.clone();
        setup::submit(world, Command::DefinePackage { definition, replaces: None }).await?;
        setup::submit(world, Command::RunPackage { package, node: None }).await?;
    }
    sleep(OPERATION).await;

    let (begun, since) = (now(), state(world).await?.applied);
    let mut raised = BTreeMap::new();
    while Duration::from_nanos(now() - begun) < LASTS {
        raised.extend(operate(world, &mut chance).await?);
        sleep(world.pause(0, PAUSE_MAX_US)).await;
    }
    let mut problems: Vec<String> = raised.into_iter().map(|(cause, when)| format!("{cause} ({when})")).collect();
    problems.extend(check_history(world, since).await.err());
    if problems.is_empty() { Ok(()) } else { Err(format!("planned work has raised: {}", problems.join("\n"))) }
}

async fn state(world: &World) -> Result<State, String> {
    members::read_linearizable(world, State::clone).await.ok_or_else(|| "the state cannot be read".to_owned())
}

fn package(number: usize, version: LogIndex) -> Result<Package, String> {
    let (name, constraints, on) = PACKAGES[number];
    let text = format!(
        "name = '{name}'\nnodes = ['n1', 'n2', 'n3']\n{constraints}\n\
         [[resource]]\nkind = 'program'\ncommand = ['/usr/sbin/serves', '{version}']\non = '{on}'\n\
         check = {{ tcp = '127.0.0.1:{}', every = '2s' }}\n\
         [[resource]]\nkind = 'ip'\naddress = '10.0.4.{}/24'\ndevice = 'eth0'\n",
        8000 + number,
        number + 1
    );
    parse(name, &text).map_err(|error| format!("invalid package: {error:?}"))
}

/// Returns the causes of the warnings meanwhile, each with its time.
async fn operate(world: &World, chance: &mut Random) -> Result<BTreeMap<String, String>, String> {
    let state = state(world).await?;
    let running: Vec<_> = state.packages.values().filter(|entry| entry.owner.is_some()).collect();
    if running.len() != PACKAGES.len() + 1 {
        return Err("a package is down after planned work".to_owned());
    }
    let entry = running[chance.index(running.len())];
    let package = entry.definition.name.clone();
    let commands = match chance.below(4) {
        0 => {
            let owner = entry.owner.as_ref().ok_or("the package has no owner")?;
            let candidates = targets(&state, entry, &ExcludedNodes::default()).candidates;
            // A companion moves only with its base.
            let to = candidates.iter().map(|target| target.node).find(|node| *node != owner.node);
            let why = || "an operator moves it".into();
            to.map(|to| Command::MovePackage { package, token: owner.token, to, why: why() }).into_iter().collect()
        }
        1 => {
            let node = world.machines()[chance.index(MACHINES)].name.clone();
            vec![Command::DrainNode { node: node.clone(), until: None }, Command::UndrainNode { node }]
        }
        2 => vec![Command::RestartPackage { package }],
        _ => {
            let definition = self::package(chance.index(PACKAGES.len()), state.applied)?;
            let replaces = Some(state.packages[&definition.name].revision);
            vec![Command::DefinePackage { definition, replaces }]
        }
    };
    let mut raised = BTreeMap::new();
    for command in commands {
        world.log(format_args!("operator: {command:?}"));
        setup::submit(world, command).await?;
        watch_findings(world, chance, &mut raised).await?;
    }
    Ok(raised)
}

/// Samples the findings at intervals that grow, because most of an operation happens at its beginning.
async fn watch_findings(
    world: &World,
    chance: &mut Random,
    raised: &mut BTreeMap<String, String>,
) -> Result<(), String> {
    let begun = now();
    while Duration::from_nanos(now() - begun) < OPERATION {
        sleep(Duration::from_nanos(chance.below(20_000_000 + (now() - begun) / 2))).await;
        let process = members::any_agent(world).ok_or("no agent runs")?;
        let agent = process.agent().ok_or("no agent runs")?;
        let findings =
            process.ask(REQUEST, async move { status_of(&agent).await.findings }).await.ok_or("no findings")?;
        for finding in findings.into_iter().filter(|finding| finding.severity > Severity::Info) {
            // The kind is public only as JSON.
            let kind = serde_json::json!(finding)["kind"].take();
            let is_expected = match kind.as_str() {
                // A drained node reminds the operator to undrain it, and the simulated keeper has no version.
                Some("drained" | "keeper") => true,
                // A switchover briefly interrupts the clients, and the copies of a database must follow their new primary.
                Some("package" | "no_standby") => Duration::from_nanos(now() - begun) < TRANSITION,
                _ => false,
            };
            if finding.severity == Severity::Critical || !is_expected {
                let when =
                    format!("{:?} after the command, at {} ms", Duration::from_nanos(now() - begun), now() / crate::MS);
                raised.insert(format!("{} {kind}: {}", finding.severity.word(), finding.cause), when);
            }
        }
    }
    Ok(())
}

async fn check_history(world: &World, since: LogIndex) -> Result<(), String> {
    let events = history::read(world, Scan { after: since, ..Scan::default() }).await?;
    if let Some(notice) = Choice::default().notices(events.iter(), since).first() {
        return Err(format!("{notice:?}"));
    }
    let process = members::any_agent(world).ok_or("no agent runs")?;
    let agent = process.agent().ok_or("no agent runs")?;
    let all = process.ask(REQUEST, incidents_of(agent)).await.ok_or("the history cannot be read")?;
    let incidents = all.as_array().ok_or("the history is no list")?;
    match incidents.iter().find(|one| one["kind"] == "failover" || one["away_is_lower_bound"] == true) {
        Some(failover) => Err(format!("the incident {failover}")),
        None if incidents.len() < 50 => Err(format!("an hour of work has left only {} incidents", incidents.len())),
        None => Ok(()),
    }
}
