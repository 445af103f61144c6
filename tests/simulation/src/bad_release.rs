//! I4 under a bad release: a package with a healthy eligible node runs there within one round of attempts.
//!
//! Each attempt takes longer to fail than the first backoffs last, so a node that has failed is eligible again in time for the next choice.
//! Throughout, every node has a critical finding while the notification `unavailable` is open.

use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::routes::status_of;
use pkgctl::engine::reporting::notice::{Choice, Severity};
use pkgctl::engine::{LogIndex, State, Token};

use crate::check::live;
use crate::kernel::BadRelease;
use crate::members::{self, REQUEST};
use crate::setup::{self, Plan};
use crate::world::{World, now, sleep};

pub const MACHINES: usize = 4;
/// More than a start timeout, or all restarts of a crashing program, and the longest backoff that is reached here.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(20);

/// Breaks all nodes but one, then all of them, and then repairs one.
///
/// # Errors
/// The package returned to a node before another had its turn, or did not recover.
pub async fn play(world: &Arc<World>) -> Result<(), String> {
    setup::set_up(world, Plan { members: MACHINES, packages: 1 }).await?;
    live::wait(world).await?;
    let mut attempts = Attempts { world, token: None, nodes: Vec::new(), critical_starts: 0 };
    let first = attempts.next().await?;
    let healthy = (first + 1 + world.chance().index(MACHINES - 1)) % MACHINES;
    (0..MACHINES).filter(|index| *index != healthy).for_each(|index| deploy_bad_release(world, index));
    while attempts.next().await? != healthy {}
    live::wait(world).await?;

    deploy_bad_release(world, healthy);
    for _ in 0..MACHINES {
        attempts.next().await?;
    }
    // A release that crashes serves between its restarts, so only one that hangs is sure to cause an outage.
    world.machines().iter().for_each(|machine| machine.kernel().bad_release = Some(BadRelease::Hangs));
    for further in 0.. {
        if attempts.critical_starts > 0 {
            break;
        } else if further > MACHINES {
            return Err("no start took place during a notified outage".to_owned());
        }
        attempts.next().await?;
    }
    let repaired = (attempts.next().await? + 1 + world.chance().index(MACHINES - 1)) % MACHINES;
    world.machines()[repaired].kernel().bad_release = None;
    while attempts.next().await? != repaired {}
    live::wait(world).await.map(drop)
}

fn deploy_bad_release(world: &World, index: usize) {
    let release = if world.chance().chance(500) { BadRelease::Hangs } else { BadRelease::Crashes };
    world.log(format_args!("n{} gets a release that {release:?}", index + 1));
    let mut kernel = world.machines()[index].kernel();
    kernel.bad_release = Some(release);
    kernel.leashes.values().for_each(|leash| leash.exit(1));
}

/// Whether the last notification about an outage has reported its beginning.
fn is_outage_notified(state: &State) -> bool {
    let choice = Choice { events: ["unavailable".to_owned()].into(), ..Choice::default() };
    choice.notices(state.events.iter(), LogIndex(0)).last().is_some_and(|last| last.severity == Severity::Critical)
}

/// The package's successive owners.
struct Attempts<'w> {
    world: &'w World,
    token: Option<Token>,
    nodes: Vec<usize>,
    /// How often an attempt was seen during a notified outage.
    critical_starts: usize,
}

impl Attempts<'_> {
    /// Waits for the next owner, and checks that all other nodes have been tried since its last attempt.
    async fn next(&mut self) -> Result<usize, String> {
        let begun = now();
        while Duration::from_nanos(now() - begun) < ATTEMPT_WITHIN {
            let agent = members::any_agent(self.world).and_then(|process| process.agent());
            let state = agent.map(|agent| agent.consensus.state());
            let owner = state.and_then(|state| state.packages.values().find_map(|entry| entry.owner.clone()));
            if let Some(owner) = owner.filter(|owner| Some(owner.token) > self.token) {
                let index = self.world.machine_of(owner.node).ok_or("the owner has no machine")?.index;
                let is_repeated = self.nodes.iter().rev().take(MACHINES - 1).any(|earlier| *earlier == index);
                self.token = Some(owner.token);
                self.nodes.push(index);
                self.check_findings().await?;
                return if is_repeated { Err(self.violation("a node had no turn")) } else { Ok(index) };
            }
            sleep(POLL).await;
        }
        Err(self.violation("no further node was tried"))
    }

    /// A start in progress is only a warning by itself.
    async fn check_findings(&mut self) -> Result<(), String> {
        for (machine, process) in self.world.machines().iter().filter_map(|it| Some((it, it.agent()?))) {
            let Some(agent) = process.agent() else { continue };
            let query = async move {
                let was_open = is_outage_notified(&agent.consensus.state());
                let findings = status_of(&agent).await.findings;
                (was_open && is_outage_notified(&agent.consensus.state())).then_some(findings)
            };
            let Some(findings) = process.ask(REQUEST, query).await.flatten() else { continue };
            if findings.iter().all(|finding| finding.severity < Severity::Critical) {
                return Err(format!("`unavailable` is open, but {} finds only {findings:?}", machine.name));
            }
            self.critical_starts += 1;
        }
        Ok(())
    }

    fn violation(&self, what: &str) -> String {
        let nodes: Vec<String> = self.nodes.iter().map(|index| format!("n{}", index + 1)).collect();
        format!("I4 does not hold: {what}; the owners were {}", nodes.join(", "))
    }
}
