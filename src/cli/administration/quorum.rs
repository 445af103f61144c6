//! Watches the cluster's quorum while `node leave` waits for packages to move.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::api::route::Route;
use crate::api::types::Status;
use crate::cli::client::Client;
use crate::cli::exit::Failed;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the leader may stay unreachable before quorum counts as lost. Longer than an election or a disk stall.
const GRACE: Duration = Duration::from_secs(10);

pub(super) const LOST: &str = "the cluster has lost quorum, so no more packages can move; those still running here will \
     be stopped, or killed when this node's lease expires";

/// Returns once the agent has lost its leader, and has not found one within [`GRACE`].
pub(super) async fn until_lost(client: &Client) {
    loop {
        until_leader_is(client, Leader::Unreachable).await;
        if timeout(GRACE, until_leader_is(client, Leader::Reachable)).await.is_err() {
            return;
        }
    }
}

/// Returns a warning as soon as the agent or the leader is unreachable. A shutdown allows no grace period, because the
/// remaining packages need the rest of the lease to stop gracefully.
pub(super) async fn until_in_doubt(client: &Client) -> String {
    loop {
        match leader(client).await {
            Ok(Leader::Reachable) => sleep(POLL_INTERVAL).await,
            Ok(Leader::Unreachable) => {
                return "no leader is reachable, so the shutdown continues; packages that still run here will be \
                        stopped, or killed when this node's lease expires"
                    .to_owned();
            }
            Err(failed) => {
                let why = failed.message_without_no_change_claim();
                return format!("the shutdown continues, although packages may still run here: {why}");
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Leader {
    Reachable,
    Unreachable,
}

/// The agent waits several seconds for a leader before it reports a stale status.
async fn leader(client: &Client) -> Result<Leader, Failed> {
    let status: Status = client.quiet().get(Route::Status).await?;
    Ok(if status.stale { Leader::Unreachable } else { Leader::Reachable })
}

/// A failed request is retried, because it shows nothing about the leader.
async fn until_leader_is(client: &Client, wanted: Leader) {
    while leader(client).await.ok() != Some(wanted) {
        sleep(POLL_INTERVAL).await;
    }
}
