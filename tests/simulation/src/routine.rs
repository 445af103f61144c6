//! With no injected fault, no sequence of routine operations leaves a healthy package down.
//!
//! Some standbys cannot start some packages, and only half of them report it. Requests go straight to the log: a move passes the
//! engine's preflight, while an update skips the live check of the API and so depends on its rollback.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pkgctl::engine::model::command::StopScope;
use pkgctl::engine::scheduling::placement::ExcludedNodes;
use pkgctl::engine::scheduling::preflight::targets;
use pkgctl::engine::{Command, NodeId, Reply, State, Token};
use pkgctl::package::{Package, PackageName, parse};
use test_support::Random;

use crate::check::live::{WITHIN, not_running};
use crate::kernel::MISSING_PROGRAM;
use crate::members;
use crate::plant::Plant;
use crate::setup::{self, Plan};
use crate::world::{World, now, sleep};

const PACKAGES: u64 = 4;
const OPERATIONS: usize = 24;
const PROGRAM: &str = "/usr/sbin/serves";
/// The cluster has settled when no ownership has changed for this long.
const POLL: Duration = Duration::from_millis(300);
/// Long enough for a failback to become due, and for a first backoff to end.
const IDLE_MS: i64 = 6 * 60_000;

/// Creates a cluster of that size, and checks the property after each of a series of random operations.
///
/// # Errors
/// A package that was running is down.
pub async fn play(world: &Arc<World>, members: usize) -> Result<(), String> {
    let mut operator = Operator { world, members, chance: Mutex::new(world.fork_random()), healthy: Vec::new() };
    setup::set_up(world, Plan { members, packages: 0 }).await?;
    for number in 1..=PACKAGES {
        operator.add_package(number).await?;
    }
    operator.break_standbys().await?;
    for _ in 0..OPERATIONS {
        operator.operate().await?;
    }
    Ok(())
}

struct Operator<'w> {
    world: &'w World,
    members: usize,
    /// Separate from the world's generator, so that a seed's operations do not depend on timing.
    chance: Mutex<Random>,
    /// The packages that must run after every operation.
    healthy: Vec<PackageName>,
}

impl Operator<'_> {
    fn chance(&self) -> MutexGuard<'_, Random> {
        self.chance.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn state(&self) -> Result<State, String> {
        members::read_linearizable(self.world, State::clone).await.ok_or_else(|| "the state cannot be read".to_owned())
    }

    /// Returns whether the command was accepted.
    async fn submit(&self, command: Command) -> Result<bool, String> {
        self.world.log(format_args!("operator: {command:?}"));
        let reply = members::submit(self.world, command, "operator").await.ok_or("a command was not answered")?;
        self.world.log(format_args!("operator is told {reply:?}"));
        Ok(!matches!(reply, Reply::Rejected(_)))
    }

    /// Waits until every healthy package runs and nothing changes any more.
    async fn settle(&self, after: &str) -> Result<(), String> {
        let (begun, mut before) = (now(), Vec::new());
        loop {
            sleep(POLL).await;
            let state = self.state().await?;
            let tokens: Vec<Token> = state.packages.values().map(|entry| entry.last_token).collect();
            let down = self.healthy.iter().find_map(|name| not_running(self.world, &state, &state.packages[name]));
            let is_updating = state.rollouts.values().any(|rollout| rollout.progress.is_some());
            let is_owned = self.healthy.iter().all(|name| state.packages[name].owner.is_some());
            if down.is_none() && is_owned && !is_updating && tokens == before {
                return Ok(());
            }
            if Duration::from_nanos(now() - begun) > WITHIN {
                let what = down.unwrap_or_else(|| "packages keep stopping".to_owned());
                return Err(format!("a healthy package is down after {after}: {what}"));
            }
            before = tokens;
        }
    }

    /// Runs a package with random constraints, and halts it again if they leave it no node.
    async fn add_package(&mut self, number: u64) -> Result<(), String> {
        let definition = loop {
            // Contradictory constraints are refused, by the parser or by the cluster.
            let Ok(definition) = package(number, &self.random_settings()) else { continue };
            if self.submit(Command::DefinePackage { definition: definition.clone(), replaces: None }).await? {
                break definition;
            }
        };
        self.submit(Command::RunPackage { package: definition.name.clone(), node: None }).await?;
        self.settle("a start").await?;
        if self.state().await?.packages[&definition.name].owner.is_some() {
            self.healthy.push(definition.name);
        } else {
            self.submit(Command::StopPackage { package: definition.name, scope: StopScope::Everywhere }).await?;
        }
        self.settle("a start").await
    }

    fn random_settings(&self) -> String {
        let mut chance = self.chance();
        let mut nodes: Vec<String> = (1..=self.members).map(|at| format!("n{at}")).collect();
        nodes.rotate_left(chance.index(self.members));
        nodes.truncate(self.members - usize::from(chance.chance(400)));
        let mut settings = format!("nodes = {nodes:?}\n");
        for key in ["with", "after", "apart_from"] {
            if !self.healthy.is_empty() && chance.chance(350) {
                settings += &format!("{key} = ['{}']\n", self.healthy[chance.index(self.healthy.len())]);
            }
        }
        if !settings.contains("with") && chance.chance(500) {
            settings += "failback = 'automatic'\n";
        }
        settings
    }

    async fn break_standbys(&self) -> Result<(), String> {
        let state = self.state().await?;
        for package in &self.healthy {
            let owner = state.packages[package].owner.as_ref().map(|owner| owner.node);
            for machine in &self.world.machines()[..self.members] {
                let Some(node) = machine.node() else { continue };
                let draw = self.chance().below(100);
                if owner == Some(node) || draw >= 30 {
                    continue;
                }
                self.world.log(format_args!("{package} cannot start on {}", machine.name));
                machine.kernel().broken.insert(package.clone());
                if draw < 15 {
                    self.report_unready(package, node).await?;
                }
            }
        }
        Ok(())
    }

    async fn report_unready(&self, package: &PackageName, node: NodeId) -> Result<bool, String> {
        let problem = Some("its program is missing".to_owned());
        self.submit(Command::ReportReadiness { package: package.clone(), node, problem }).await
    }

    async fn operate(&self) -> Result<(), String> {
        let state = self.state().await?;
        let at = self.chance().index(self.members);
        let package = &self.healthy[self.chance().index(self.healthy.len())];
        let (entry, node) = (&state.packages[package], self.world.machines()[at].name.clone());
        let id = state.node_named(&node).ok_or("a member is gone")?;
        let session = state.session_of(id).ok_or("a session has ended")?;
        let Some(owner) = entry.owner.as_ref().map(|owner| owner.node) else { return self.settle("a pause").await };
        let drawn = self.chance().below(14);
        let what = match drawn {
            0..4 => self.move_to(package, id).await.map(|()| "a move")?,
            4 => {
                self.move_to(package, id).await?;
                self.settle("the first move of a drill").await?;
                self.move_to(package, owner).await.map(|()| "a drill")?
            }
            5 | 6 => self.submit(Command::DrainNode { node, until: None }).await.map(|_| "a drain")?,
            7 => self.submit(Command::ReportShutdown { session, ends: true, stops: false }).await.map(|_| "a leave")?,
            8 | 9 => {
                self.submit(Command::ReportShutdown { session, ends: false, stops: false }).await?;
                self.submit(Command::UndrainNode { node }).await.map(|_| "an undrain")?
            }
            10 => self.submit(Command::RestartPackage { package: package.clone() }).await.map(|_| "a restart")?,
            11 => {
                let path = if self.chance().chance(500) { PROGRAM } else { MISSING_PROGRAM };
                let mut definition = entry.definition.clone();
                definition.resources.truncate(1);
                let text = format!("name = 'p'\nnodes = ['n1']\n{}", program(path, state.applied.0));
                definition.resources.extend(parsed(&text)?.resources);
                let replaces = Some(entry.revision);
                self.submit(Command::DefinePackage { definition, replaces }).await.map(|_| "an update")?
            }
            12 => self.try_preemption(&state, package, owner).await.map(|()| "a preemption")?,
            _ => {
                self.world.machines().iter().for_each(|machine| machine.step_wall(IDLE_MS));
                sleep(Duration::from_secs(1)).await;
                "a failback"
            }
        };
        self.settle(what).await
    }

    /// `pkgctl move`, unless the preflight refuses it.
    async fn move_to(&self, package: &PackageName, to: NodeId) -> Result<(), String> {
        let state = self.state().await?;
        let entry = &state.packages[package];
        let passes = self.world.has(Plant::NoPreflight)
            || targets(&state, entry, &ExcludedNodes::default()).candidates.iter().any(|target| target.node == to);
        if let Some(owner) = entry.owner.as_ref().filter(|_| passes) {
            let (package, token) = (package.clone(), owner.token);
            self.submit(Command::MovePackage { package, token, to, why: "an operator moves it".into() }).await?;
        }
        Ok(())
    }

    /// A package of higher priority demands the node of `victim`, but cannot start there.
    async fn try_preemption(&self, state: &State, victim: &PackageName, node: NodeId) -> Result<(), String> {
        let settings = format!("nodes = ['{}']\npriority = 9\napart_from = ['{victim}']\n", state.name_of(node));
        let definition = package(PACKAGES + 1, &settings)?;
        let package = definition.name.clone();
        let replaces = state.packages.get(&package).map(|entry| entry.revision);
        if self.submit(Command::DefinePackage { definition, replaces }).await? {
            self.report_unready(&package, node).await?;
            self.submit(Command::RunPackage { package: package.clone(), node: None }).await?;
            self.settle("a preemption").await?;
            self.submit(Command::StopPackage { package, scope: StopScope::Everywhere }).await?;
        }
        Ok(())
    }
}

fn package(number: u64, settings: &str) -> Result<Package, String> {
    let address = format!("[[resource]]\nkind = 'ip'\naddress = '10.0.1.{number}/24'\ndevice = 'eth0'\n");
    parsed(&format!("name = 'p{number}'\n{settings}{address}{}", program(PROGRAM, 0)))
}

fn program(path: &str, version: u64) -> String {
    format!("[[resource]]\nkind = 'program'\ncommand = ['{path}', '{version}']\n")
}

fn parsed(text: &str) -> Result<Package, String> {
    parse("p", text).map_err(|error| format!("invalid package: {error:?}"))
}
