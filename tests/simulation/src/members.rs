//! Operator actions: submitting commands, reading the state, and adding and removing members.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use pkgctl::api::backend::Backend;
use pkgctl::engine::model::command::{Command, NewNode, Reply};
use pkgctl::engine::{Nonce, State};

use crate::agent::{AgentProcess, SimAgent};
use crate::history::History;
use crate::machine::Machine;
use crate::setup::{NEVER, make_store};
use crate::world::{World, now, sleep};

/// The timeout of an operator's request.
pub const REQUEST: Duration = Duration::from_secs(12);

/// A random agent that is serving requests.
pub fn any_agent(world: &World) -> Option<AgentProcess> {
    let serving = |machine: &Arc<Machine>| machine.agent().filter(|life| life.agent().is_some());
    let all: Vec<AgentProcess> = world.machines().iter().filter_map(serving).collect();
    (!all.is_empty()).then(|| all[world.chance().index(all.len())].clone())
}

/// Submits a command through a random agent.
pub async fn submit(world: &World, command: Command, by: &str) -> Option<Reply> {
    let life = any_agent(world)?;
    let (agent, by) = (life.agent()?, by.to_owned());
    let done = life.ask(REQUEST, async move { agent.submit(command, by).await }).await;
    done?.ok().map(|(_, reply)| reply)
}

/// Reads a random agent's applied state, which may be stale.
pub fn read_stale<T>(world: &World, query: impl FnOnce(&State) -> T) -> Option<T> {
    let agent: SimAgent = any_agent(world)?.agent()?;
    Some(agent.consensus.read(query))
}

/// Performs a linearizable read through a random agent.
pub async fn read_linearizable<T: Send + 'static>(
    world: &World,
    query: impl FnOnce(&State) -> T + Send + 'static,
) -> Option<T> {
    let life = any_agent(world)?;
    let agent: SimAgent = life.agent()?;
    let reading = async move {
        agent.linearize().await.ok()?;
        Some(agent.read(query))
    };
    life.ask(REQUEST, reading).await?
}

/// Joins a machine under a new node id and creates its store. Fails if it is not admitted in time.
pub async fn join(world: &Arc<World>, machine: &Arc<Machine>, within: Duration) -> Result<(), String> {
    let until = now() + within.as_nanos() as u64;
    let (digest, request) = {
        let mut chance = world.chance();
        (format!("{:064x}", chance.next()), Nonce(chance.next()))
    };
    let issue = Command::IssueToken { digest: digest.clone(), expires: NEVER };
    let node = NewNode { name: machine.name.clone(), address: machine.address, links: Vec::new(), witness: false };
    let add = Command::AddNode { node, token: digest, request };
    while now() < until {
        // As in a real join, the token's digest and the request nonce make both commands safe to retry.
        let _issued = submit(world, issue.clone(), "operator").await;
        match submit(world, add.clone(), "join").await {
            Some(Reply::Node(id)) => {
                world.log(format_args!("n{} joins as node {id}", machine.index + 1));
                return make_store(world, machine, id);
            }
            other => world.log(format_args!("n{} does not join yet: {other:?}", machine.index + 1)),
        }
        sleep(Duration::from_millis(300)).await;
    }
    Err(format!("n{} could not join", machine.index + 1))
}

/// Removes a machine's node, even if it is powered off. Returns whether the removal completed in time.
pub async fn remove(world: &Arc<World>, machine: &Arc<Machine>, within: Duration) -> bool {
    let until = now() + within.as_nanos() as u64;
    while now() < until {
        let _asked = submit(world, Command::RemoveNode { node: machine.name.clone() }, "operator").await;
        sleep(Duration::from_millis(500)).await;
        let name = machine.name.clone();
        if read_linearizable(world, move |state| state.nodes.values().all(|node| node.name != name)).await == Some(true)
        {
            return true;
        }
    }
    false
}

/// Erases the store and data of a machine that is powered off.
pub fn wipe(machine: &Machine) -> std::io::Result<()> {
    machine.set_node(None);
    machine.wipe_data();
    *machine.history() = History::default();
    fs::remove_dir_all(&machine.dir)?;
    fs::create_dir(&machine.dir)?;
    machine.disk.settle(&machine.dir)
}
