//! Simulated operators, who read and update definitions and run, stop and move packages through any available agent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::backend::Backend;
use pkgctl::engine::Profile;
use pkgctl::engine::Rejected;
use pkgctl::engine::model::command::{Command, Reply, StopScope};
use pkgctl::package::PackageName;

use crate::check::linear::{Answer, History};
use crate::members::{REQUEST, any_agent, read_linearizable, read_stale, submit};
use crate::plant::Plant;
use crate::setup::{REGISTERS, register};
use crate::world::{World, now, sleep};

/// How busy an operator is.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The range of the delay between requests.
    pub pause_ms: (u64, u64),
    /// The permille of requests that run, stop or move a package.
    pub package_commands: u64,
}

/// Sends random requests until the given time.
pub async fn work(world: Arc<World>, history: Arc<History>, packages: usize, pace: Pace, until: u64) {
    while now() < until {
        sleep(world.pause(pace.pause_ms.0 * 1000, pace.pause_ms.1 * 1000)).await;
        let (verb, writes) = {
            let mut chance = world.chance();
            (chance.chance(pace.package_commands), chance.chance(600))
        };
        if verb {
            change(&world, packages).await;
        } else if writes {
            write(&world, &history).await;
        } else {
            read(&world, &history).await;
        }
    }
}

fn drawn_register(world: &World) -> usize {
    world.chance().index(REGISTERS)
}

/// A linearizable read of a register, as the API answers it.
async fn read(world: &Arc<World>, history: &History) {
    let number = drawn_register(world);
    let id = history.invoke(number, None, now());
    let seen = seen(world, number).await;
    history.answer(id, seen.map_or(Answer::Unknown, |(revision, value)| Answer::Seen { revision, value }), now());
}

async fn seen(world: &Arc<World>, number: usize) -> Option<(u64, u64)> {
    let life = any_agent(world)?;
    let agent = life.agent()?;
    let (name, stale) = (register(number, 0).name, world.has(Plant::StaleReads));
    let reading = async move {
        if !stale {
            agent.linearize().await.ok()?;
        }
        agent.read(|state| {
            let entry = state.packages.get(&name)?;
            Some((entry.revision.0, entry.definition.description.parse().ok()?))
        })
    };
    life.ask(REQUEST, reading).await?
}

/// A compare-and-set of a register, as `init --update` does it.
async fn write(world: &Arc<World>, history: &History) {
    let number = drawn_register(world);
    let Some((replaces, _)) = seen(world, number).await else { return };
    let value = history.next_value();
    let id = history.invoke(number, Some((value, replaces)), now());
    let outcome = define(world, number, value, replaces).await;
    history.answer(id, outcome, now());
}

async fn define(world: &Arc<World>, number: usize, value: u64, replaces: u64) -> Answer {
    let Some((life, agent)) = any_agent(world).and_then(|life| Some((life.clone(), life.agent()?))) else {
        return Answer::Unknown;
    };
    let replaces = Some(pkgctl::engine::LogIndex(replaces));
    let command = Command::DefinePackage { definition: register(number, value), replaces };
    let done = life.ask(REQUEST, async move { agent.submit(command, format!("client {value}")).await }).await;
    match done {
        Some(Ok((_, Reply::Revision(revision)))) => Answer::Written { revision: revision.0 },
        Some(Ok((_, Reply::Rejected(Rejected::RevisionMoved { current, .. })))) => Answer::Moved { current: current.0 },
        Some(Ok(_) | Err(_)) | None => Answer::Unknown,
    }
}

/// Runs, stops or moves a random package.
async fn change(world: &Arc<World>, packages: usize) {
    let drawn = world.chance().index(packages);
    let Ok(package) = PackageName::new(format!("p{}", drawn + 1)) else { return };
    let what = world.chance().below(10);
    let command = match what {
        0 | 1 => Some(Command::StopPackage { package, scope: StopScope::Owner }),
        2 => Some(Command::StopPackage { package, scope: StopScope::Everywhere }),
        3..6 => moved(world, &package),
        _ => Some(Command::RunPackage { package, node: None }),
    };
    if let Some(command) = command {
        world.log(format_args!("operator: {command:?}"));
        let reply = submit(world, command, "operator").await;
        world.log(format_args!("operator is told {reply:?}"));
    }
}

/// Repeatedly changes the timing profile until the given time.
pub async fn tune(world: Arc<World>, until: u64) {
    while now() < until {
        another_profile(&world).await;
        sleep(world.pause(100_000, 4_000_000)).await;
    }
}

/// Switches the cluster to a different, random profile.
pub async fn another_profile(world: &Arc<World>) {
    let present = read_stale(world, |state| state.cluster.as_ref().map(|cluster| cluster.profile)).flatten();
    let others: Vec<Profile> =
        [Profile::Fast, Profile::Default, Profile::Vm].into_iter().filter(|other| Some(*other) != present).collect();
    let profile = others[usize::try_from(world.draw(0, 1)).unwrap_or_default()];
    world.log(format_args!("operator: profile {}", profile.word()));
    let _said = submit(world, Command::SetProfile { profile }, "operator").await;
}

/// Checks that every session uses the profile's ttl.
pub fn has_one_lease_time(world: &World) -> Result<(), String> {
    let other = read_stale(world, |state| {
        let wanted = state.cluster.as_ref()?.profile.ttl();
        let other = state.sessions.iter().find(|(_, session)| session.ttl != wanted)?;
        Some(format!("session {} has leases of {}, the profile of {wanted}", other.0, other.1.ttl))
    });
    other.flatten().map_or(Ok(()), Err)
}

fn moved(world: &World, package: &PackageName) -> Option<Command> {
    read_stale(world, |state| {
        let entry = state.packages.get(package)?;
        let owner = entry.owner.as_ref()?;
        let to =
            state.nodes.iter().find(|(id, node)| **id != owner.node && entry.definition.nodes.contains(&node.name))?;
        let why = "an operator moves it".into();
        Some(Command::MovePackage { package: package.clone(), token: owner.token, to: *to.0, why })
    })?
}

/// Enables every package on all its nodes, as an operator would after the faults have ended.
pub async fn run_all(world: &Arc<World>, packages: usize) {
    for number in 0..packages {
        let Ok(package) = PackageName::new(format!("p{}", number + 1)) else { return };
        while submit(world, Command::RunPackage { package: package.clone(), node: None }, "operator").await.is_none() {
            sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Checks that the history of the definitions is linearizable and that no acknowledged update was lost.
pub async fn check_definitions(world: &World, history: &History) -> Result<(), String> {
    let last = loop {
        let found = read_linearizable(world, |state| {
            let held = |number: usize| {
                let entry = state.packages.get(&register(number, 0).name)?;
                Some((number, (entry.revision.0, entry.definition.description.parse().ok()?)))
            };
            (0..REGISTERS).filter_map(held).collect::<BTreeMap<_, _>>()
        })
        .await;
        match found {
            Some(last) => break last,
            None => sleep(Duration::from_millis(100)).await,
        }
    };
    if last.len() != REGISTERS {
        return Err("I3 does not hold: a definition is gone".to_owned());
    }
    history.check(&last, now()).map_err(|what| format!("I3 or linearizability does not hold: {what}"))
}
