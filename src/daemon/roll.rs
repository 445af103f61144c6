//! Takes this node's part in a roll (`engine::membership::roll`), and the leader's if it leads.

use std::io;
use std::time::Duration;

use tokio::time::sleep;

use super::platform::HostPlatform;
use crate::agent::Agent;
use crate::api::backend::Backend;
use crate::api::routes::{lead_roll, obstacle_to_downtime, wait_change};
use crate::blocking;
use crate::config::Places;
use crate::engine::Command;
use crate::engine::membership::roll::{Roll, RollChange, RollStep};
use crate::engine::reporting::marker::Author;
use crate::host::roll::{CommandState, RebootState, StepFiles, reboot};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

type HostAgent = Agent<HostPlatform>;

pub(super) async fn follow(agent: HostAgent, places: Places) {
    loop {
        let (applied, is_active) =
            agent.read(|state| (state.applied, state.roll.as_ref().is_some_and(Roll::is_active)));
        if is_active {
            take_part(&agent, &places).await;
        } else {
            agent.entry_after(applied).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn take_part(agent: &HostAgent, places: &Places) -> Option<()> {
    // After a restart, the log is replayed through steps that have ended.
    agent.linearize().await.ok()?;
    let (cluster, roll) =
        agent.read(|state| Some((state.cluster.as_ref()?.id, state.roll.clone().filter(Roll::is_active)?)))?;
    let files = StepFiles::new(places, cluster, roll.step_id);
    let own = match roll.step {
        RollStep::Running if *roll.node() == agent.node_name() => run_command(agent, &roll, files).await,
        RollStep::Rebooting if *roll.node() == agent.node_name() => reboot_once(agent, &roll, files).await,
        _ => Ok(None),
    };
    let mut change =
        own.unwrap_or_else(|error| Some(failure(&roll, format!("cannot begin or follow the step: {error}"))));
    if change.is_none() && agent.raft().leader.is_some_and(|(leader, _)| leader == agent.me) {
        change = lead_roll(agent, &roll).await;
    }
    // A change that is lost is still due in the next round.
    agent.submit(Command::ChangeRoll(Box::new(change?)), Author::Planner.on(agent.node_name())).await.ok().map(drop)
}

async fn run_command(agent: &HostAgent, roll: &Roll, files: StepFiles) -> io::Result<Option<RollChange>> {
    let reading = files.clone();
    Ok(match blocking::run("roll", move || reading.command_state()).await?? {
        CommandState::NotStarted => {
            let words = roll.order.command.clone();
            let node = agent.node_name();
            let runtime = tokio::runtime::Handle::current();
            let start = move || {
                let _context = runtime.enter();
                files.start_command(&words, &node)
            };
            blocking::run("roll", start).await??;
            None
        }
        CommandState::Running => None,
        CommandState::Exited(0) => Some(RollChange::Advance { step: roll.step_id }),
        CommandState::Exited(code) => Some(failure(roll, format!("the command has exited with {code}"))),
        CommandState::Lost => {
            Some(failure(roll, "the command's outcome is unknown: it was killed, or the node went down".to_owned()))
        }
    })
}

async fn reboot_once(agent: &HostAgent, roll: &Roll, files: StepFiles) -> io::Result<Option<RollChange>> {
    let reading = files.clone();
    Ok(match blocking::run("roll", move || reading.reboot_state()).await?? {
        RebootState::NotRequested => {
            // Another node may have failed while the command ran.
            if let Some(why) = obstacle_to_downtime(agent, roll).await {
                return Ok(wait_change(roll, &why));
            }
            if !agent
                .read(|state| state.roll.as_ref().is_some_and(|now| now.is_active() && now.step_id == roll.step_id))
            {
                return Ok(None);
            }
            blocking::run("roll", move || files.claim_reboot()).await??;
            match reboot().await {
                Ok(()) => wait_change(roll, &format!("{} has not returned from its reboot", roll.node())),
                Err(why) => Some(failure(roll, why)),
            }
        }
        RebootState::Requested => None,
        RebootState::Done => Some(RollChange::Advance { step: roll.step_id }),
    })
}

fn failure(roll: &Roll, why: String) -> RollChange {
    RollChange::Stop { step: roll.step_id, why, has_step_failed: true }
}
