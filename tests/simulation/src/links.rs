//! Operators add, change and remove `links` one node at a time, with wrong addresses and failing networks. No resource may
//! stop, and whenever the cluster reports that it tolerates the loss of a network, one is cut.
//!
//! Machine `n` has the address `10.NETWORK.0.n` on every network. The cluster is a pair or has three nodes, by the seed.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pkgctl::engine::membership::two_node::FencingChoices;
use pkgctl::engine::network::links::{Path, PathState};
use pkgctl::engine::{Command, State};

use crate::check::idle::Idle;
use crate::check::live::{self, WITHIN};
use crate::machine::Machine;
use crate::machine::power::Part;
use crate::members;
use crate::setup::{self, Plan};
use crate::world::{World, now, sleep};

pub const MACHINES: usize = 3;
const LISTEN: u8 = 0;
const SECOND: u8 = 1;
const THIRD: u8 = 2;
/// No cable is attached to this network.
const DEAD_END: u8 = 9;
/// Several rounds of probes, and several leases.
const LONG: Duration = Duration::from_secs(15);

fn address(machine: &Machine, network: u8) -> SocketAddr {
    SocketAddr::from(([10, network, 0, machine.index as u8 + 1], 7420))
}

fn network_of(address: SocketAddr) -> u8 {
    match address.ip() {
        IpAddr::V4(ip) => ip.octets()[1],
        IpAddr::V6(_) => DEAD_END,
    }
}

pub(crate) fn has_address(machine: &Machine, link: SocketAddr) -> bool {
    address(machine, network_of(link)) == link
}

fn reaches(from: &Machine, to: &Machine, at: SocketAddr) -> bool {
    let network = network_of(at);
    network != DEAD_END && has_address(to, at) && from.is_on_network(network) && to.is_on_network(network)
}

/// Whether `listen` works, or a link that the keepers at both ends are configured with.
pub(crate) fn are_connected(from: &Machine, to: &Machine) -> bool {
    if from.index == to.index || reaches(from, to, to.address) {
        return true;
    }
    let Some(node) = to.node() else { return false };
    let bound = to.configured_addresses(node);
    from.configured_addresses(node).into_iter().any(|at| bound.contains(&at) && reaches(from, to, at))
}

pub(crate) async fn probe(world: &World, from: &Machine, path: Path) -> PathState {
    let answers = |to: &Arc<Machine>| {
        let is_open = path.to == to.address
            || to.links().is_some_and(|links| links.contains(&path.to))
            || to.configured_addresses(path.peer).contains(&path.to);
        to.has_power() && is_open && network_of(path.from) == network_of(path.to) && reaches(from, to, path.to)
    };
    if world.machine_of(path.peer).is_some_and(answers) {
        sleep(world.pause(200, 5_000)).await;
        return PathState::Works;
    }
    sleep(Duration::from_secs(2)).await;
    PathState::Silent
}

/// Plays every change once.
///
/// # Errors
/// A resource was disturbed, a change was not completed, or a link was confirmed or removed wrongly.
pub async fn play(world: &Arc<World>) -> Result<(), String> {
    let size = world.draw(2, MACHINES as u64) as usize;
    setup::set_up(world, Plan { members: size, packages: 1 }).await?;
    live::wait(world).await?;
    let cluster = Cluster { world, machines: &world.machines()[..size] };
    if size == 2 {
        setup::submit(world, Command::SetTwoNode { on: true, fence_delay: None, choices: FencingChoices::default() })
            .await?;
    }
    let idle = Idle::now(world);
    cluster.add().await?;
    idle.check(world, "a network was added")?;
    cluster.change().await?;
    idle.check(world, "a network was replaced")?;
    cluster.remove().await?;
    idle.check(world, "a network was removed")
}

struct Cluster<'a> {
    world: &'a Arc<World>,
    machines: &'a [Arc<Machine>],
}

impl Cluster<'_> {
    async fn add(&self) -> Result<(), String> {
        let victim = self.any_machine();
        for machine in self.machines {
            let absent = SocketAddr::from(([10, SECOND, 0, 99], 7420));
            let wrong = if self.world.draw(0, 1) == 0 { absent } else { address(machine, DEAD_END) };
            let link = if machine.index == victim.index { wrong } else { address(machine, SECOND) };
            self.edit(machine, vec![link]).await?;
        }
        self.stays("a wrong address is pending", |state| has(state, victim, &[]) && !tolerates(state)).await?;
        victim.set_on_network(SECOND, false);
        self.edit(victim, vec![address(victim, SECOND)]).await?;
        self.stays("a link on a failed network is pending", |state| has(state, victim, &[])).await?;
        victim.set_on_network(SECOND, true);
        self.until_all_have(&[SECOND]).await?;
        self.lose_each_network(SECOND).await
    }

    async fn change(&self) -> Result<(), String> {
        let victim = self.any_machine();
        self.edit(victim, vec![address(victim, DEAD_END)]).await?;
        self.stays("the old link outlasts a wrong replacement", |state| has(state, victim, &[SECOND])).await?;
        let failing = self.world.chance().index(self.machines.len());
        for machine in self.machines {
            self.edit(machine, vec![address(machine, THIRD)]).await?;
            if machine.index == failing {
                sleep(self.world.pause(0, 3_000_000)).await;
                self.set_network(THIRD, false);
            }
        }
        sleep(LONG).await;
        self.set_network(THIRD, true);
        self.until_all_have(&[THIRD]).await?;
        self.lose_each_network(THIRD).await
    }

    async fn remove(&self) -> Result<(), String> {
        let victim = self.any_machine();
        self.set_network(LISTEN, false);
        sleep(LONG).await;
        self.edit(victim, Vec::new()).await?;
        self.stays("the only working path is kept", |state| has(state, victim, &[THIRD])).await?;
        self.set_network(LISTEN, true);
        for machine in self.machines {
            self.edit(machine, Vec::new()).await?;
        }
        self.until_all_have(&[]).await?;
        self.until("no report remains", |state| state.link_reports.is_empty()).await
    }

    async fn lose_each_network(&self, link: u8) -> Result<(), String> {
        for network in [LISTEN, link] {
            self.until("the loss of a network is tolerated", tolerates).await?;
            self.set_network(network, false);
            self.until("the loss is noticed", |state| !tolerates(state)).await?;
            sleep(LONG).await;
            self.set_network(network, true);
        }
        self.until("the loss of a network is tolerated again", tolerates).await
    }

    fn any_machine(&self) -> &Machine {
        &self.machines[self.world.chance().index(self.machines.len())]
    }

    fn set_network(&self, network: u8, works: bool) {
        for machine in self.machines {
            machine.set_on_network(network, works);
        }
    }

    /// Edits agent.toml and restarts the agent.
    async fn edit(&self, machine: &Machine, links: Vec<SocketAddr>) -> Result<(), String> {
        machine.set_links(links);
        machine.kill(self.world, Part::Agent);
        let is_back = |_: &State| machine.agent().is_some_and(|process| process.agent().is_some());
        self.until("the agent is back", is_back).await
    }

    async fn until_all_have(&self, networks: &[u8]) -> Result<(), String> {
        let is_done = |state: &State| self.machines.iter().all(|machine| has(state, machine, networks));
        self.until(&format!("every node has the links {networks:?}"), is_done).await
    }

    /// Needs quorum, because it reads through the leader.
    async fn until(&self, what: &str, holds: impl Fn(&State) -> bool) -> Result<(), String> {
        let begun = now();
        while !members::read_linearizable(self.world, State::clone).await.is_some_and(|state| holds(&state)) {
            if Duration::from_nanos(now() - begun) > WITHIN {
                return Err(format!("waited in vain until {what}"));
            }
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    /// The condition holds although the cluster has had time for a change.
    async fn stays(&self, what: &str, holds: impl Fn(&State) -> bool) -> Result<(), String> {
        sleep(LONG).await;
        self.until(what, holds).await
    }
}

/// Whether the machine's confirmed links are on exactly these networks.
fn has(state: &State, machine: &Machine, networks: &[u8]) -> bool {
    let expected: Vec<SocketAddr> = networks.iter().map(|network| address(machine, *network)).collect();
    state.nodes.values().any(|node| node.name == machine.name && node.links == expected)
}

fn tolerates(state: &State) -> bool {
    state.tolerates_network_loss(&state.sessions.values().map(|session| session.node).collect())
}
