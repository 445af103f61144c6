//! Sends rounds of tickles at a limited rate, while this node holds the lease.

use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{HostPlatform, Topic, leased_session, serving_token};
use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::api::backend::Backend;
use crate::engine::network::connections::Round;
use crate::host::tickle;

/// The pause after each [`tickle::BATCH`] packets, which limits the rate to 64,000 packets per second.
const BATCH_EVERY: Duration = Duration::from_millis(2);
/// How long `status` shows a failure after the last round.
const WARN_FOR: Duration = Duration::from_secs(600);

pub(super) async fn send(agent: &Agent<HostPlatform>, mut rounds: UnboundedReceiver<Round>) {
    // The packets since the last pause. Rounds take turns at this lock, so a large one does not hold up the others.
    let unpaced = Mutex::new(0);
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(round) = rounds.recv() => running.push(send_and_report(agent, &unpaced, round)),
            Some(()) = running.next() => {}
            () = sleep(WARN_FOR) => agent.platform.warnings.set(Topic::Sending, None),
        }
    }
}

async fn send_and_report(agent: &Agent<HostPlatform>, unpaced: &Mutex<usize>, round: Round) {
    let address = round.address;
    if round.is_first {
        let line = format!("sending tickle ACKs for the former connections of {address} ({})", round.connections.len());
        agent.platform.log_line(&round.owned.package, &line);
    }
    if let Err(error) = send_round(agent, unpaced, &round).await
        && !round.is_first
    {
        let warning = format!(
            "this node could not send some tickle ACKs from {address}, so former clients may hang: {error}; check its \
             firewall and routes (docs/guides/addresses.md)"
        );
        agent.platform.warnings.set(Topic::Sending, Some(warning));
    }
}

async fn send_round(agent: &Agent<HostPlatform>, unpaced: &Mutex<usize>, round: &Round) -> io::Result<()> {
    let address = round.address;
    let mut result = Ok(());
    // The first round is the quickest one, and the others get through stateful firewalls.
    let numbers: &[_] = if round.is_first { &[tickle::NUMBERS[0]] } else { &tickle::NUMBERS };
    for batch in round.connections.chunks(tickle::BATCH / numbers.len()) {
        let mut packets = unpaced.lock().await;
        if *packets >= tickle::BATCH {
            *packets -= tickle::BATCH;
            sleep(BATCH_EVERY).await;
        }
        *packets += batch.len() * numbers.len();
        let lease = leased_session(agent);
        if agent.read(|state| serving_token(state, agent.me, lease, &round.owned.package)) != Some(round.owned.token) {
            return Ok(());
        }
        let batch = batch.to_vec();
        match spawn_blocking(move || tickle::send(address, &batch, numbers)).await? {
            // The package is stopping, which the state does not show yet.
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => return Ok(()),
            sent => result = result.and(sent),
        }
    }
    result
}
