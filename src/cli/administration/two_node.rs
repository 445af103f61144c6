//! `pkgctl cluster two-node`, and the waits that the mode adds to `fence` and `node leave`.

use std::time::Duration;

use clap::Subcommand;
use tokio::time::{sleep, timeout};

use crate::api::route::{Route, Target};
use crate::api::types::two_node::{PeerStatus, TwoNodeRequest, TwoNodeStatus};
use crate::api::types::{Changed, Status, WorkedOn};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::follow::follow;
use crate::cli::grammar::GlobalOptions;
use crate::cli::print::Out;
use crate::cli::{changed, effects};
use crate::engine::reporting::outcome::switchover::taken_over;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::maintenance::Scope;
use crate::engine::{LogIndex, Reply};
use crate::package::{Millis, NodeName};

/// Covers a promotion of the peer and this node's demotion, with the longest lease.
const DEMOTION_WITHIN: Duration = Duration::from_secs(60);
/// Covers the expiry of the peer's session, with the longest lease.
const EXPIRY_WITHIN: Duration = Duration::from_secs(30);
/// Longer than any fence attempt, whose devices have their own timeouts.
const TAKEOVER_WITHIN: Duration = Duration::from_secs(6 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const RISKS: &str = "\
risks of this mode, which a witness avoids (docs/guides/two-nodes.md):
  - An isolated node keeps running its packages. A false `pkgctl fence confirm`, or a fence device that controls the
    wrong machine, causes split-brain.
  - So does booting a disk snapshot that was taken while the node ran alone.
  - Changes that a node accepts while it runs alone exist on one disk only.
  - After a crash, synchronously replicated writes wait until the node is fenced or confirmed off.
  - A fence device that loses power with its node cannot confirm that the node is off.
  - If both nodes lose power, both must return.";

/// `pkgctl cluster two-node …`.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum TwoNodeArgs {
    /// Turn the mode on, or change the settings that you name
    #[non_exhaustive]
    On {
        /// Power off an unresponsive peer and take over automatically; both nodes need a working fence device
        #[arg(long)]
        auto_fence: bool,
        /// Turn automatic fencing off
        #[arg(long, conflicts_with_all = ["auto_fence", "fence_delay", "without_gateway"])]
        no_auto_fence: bool,
        /// How long the node with fewer packages waits before it fences, so that a partition does not power off both
        /// nodes; pkgctl raises it to 1.5 times the slower power-off [default: 10s, or 30s until both are timed]
        #[arg(long, value_name = "TIME")]
        fence_delay: Option<Millis>,
        /// Fence automatically even if no gateway or `ping` target answers, so that an owner that is cut off can power
        /// off the healthy standby
        #[arg(long)]
        without_gateway: bool,
    },
    /// Turn the mode off; the loss of either node then stops all packages
    Off,
    /// Show the settings
    Status,
}

pub(in crate::cli) async fn two_node(client: &Client, out: &Out, verb: &TwoNodeArgs) -> Result<(), Failed> {
    let request = match *verb {
        TwoNodeArgs::On { auto_fence, no_auto_fence, fence_delay, without_gateway } => TwoNodeRequest {
            on: true,
            auto_fence: (auto_fence || no_auto_fence).then_some(auto_fence),
            fence_delay_ms: fence_delay.map(|delay| delay.0),
            without_gateway,
        },
        TwoNodeArgs::Off => TwoNodeRequest::default(),
        TwoNodeArgs::Status => return show(client, out).await,
    };
    if request.auto_fence == Some(true) {
        out.progress("testing the fence devices");
    }
    client.call::<_, Changed>(Route::SetTwoNode, &request).await?;
    show(&client.after_change(), out).await?;
    if request.on {
        out.warn(RISKS);
    }
    Ok(())
}

async fn show(client: &Client, out: &Out) -> Result<(), Failed> {
    let mode: TwoNodeStatus = client.get(Route::TwoNode).await?;
    out.say(&match (mode.on, mode.fence_delay_ms.map(Millis)) {
        (false, _) => "two-node mode is off".to_owned(),
        (true, None) => "two-node mode is on; after a crash, take over with `pkgctl fence confirm NODE`".to_owned(),
        (true, Some(delay)) => format!("two-node mode is on, with automatic fencing and a fence delay of {delay}"),
    });
    out.value(&mode);
    Ok(())
}

/// The mode as the agent sees it. It counts as off if the agent is older or does not respond.
pub(in crate::cli) async fn mode(client: &Client) -> TwoNodeStatus {
    client.get(Route::TwoNode).await.unwrap_or_default()
}

/// The agent's peer, if that is `node` and fencing it is a takeover.
pub(super) async fn voting_peer(client: &Client, node: &NodeName) -> Option<PeerStatus> {
    mode(client).await.peer.filter(|peer| peer.votes && peer.name == *node)
}

/// Waits until this node, which has announced a shutdown, has given up its vote or no longer can.
pub(super) async fn release_vote(client: &Client, out: &Out) {
    if !mode(client).await.can_give_up_vote {
        return;
    }
    out.progress("giving up this node's vote, so that the other node can continue alone");
    let demoted = async {
        while mode(client).await.can_give_up_vote {
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(DEMOTION_WITHIN, demoted).await.is_err() {
        out.warn("this node could not give up its vote, so the other node will treat a shutdown as a crash");
    }
}

/// Warns that a node which is about to stop cannot hand over, because it is not in contact with its peer.
pub(crate) async fn warn_if_alone(args: &GlobalOptions) {
    let Ok(client) = args.api_client() else { return };
    let Some(peer) = mode(&client).await.peer.filter(|peer| peer.votes) else { return };
    if client.get::<Status>(Route::Status).await.is_ok_and(|status| status.stale) {
        let name = peer.name;
        Out::new(args.json).warn(&format!(
            "{name} is unreachable, so this node's packages stop. They start again when {name} returns, or after `pkgctl node \
             start` and `pkgctl fence confirm {name}`. Do not reboot before that: a rebooted node cannot take over"
        ));
    }
}

/// Sends the request that takes over from `peer`, and waits until the restarted agent is the only voter.
pub(super) async fn take_over(
    client: &Client,
    out: &Out,
    peer: &PeerStatus,
    target: Target,
    body: &impl serde::Serialize,
) -> Result<Changed, Failed> {
    let name = &peer.name;
    out.progress(&format!("taking over from {name}"));
    let result = client.call_within::<_, Changed>(TAKEOVER_WITHIN, target, body).await;
    let client = client.after_change();
    let outcome = async || {
        let now = client.get::<TwoNodeStatus>(Route::TwoNode).await?.peer;
        Ok::<_, Failed>(now.filter(|now| now.fenced != peer.fenced))
    };
    let index = match result {
        Ok(changed) => changed.index,
        // The agent's restart can cut off the response, and an automatic takeover can finish first.
        Err(failed) => outcome().await?.and_then(|now| now.fenced).ok_or(failed)?,
    };
    changed::set(true);
    let released = async {
        while !outcome().await?.is_some_and(|now| now.owns.is_empty()) {
            sleep(POLL_INTERVAL).await;
        }
        // This request needs a leader.
        client.get::<Vec<WorkedOn>>(Route::Maintenance).await
    };
    let late = || format!("{name} is off, but the takeover has not finished yet; see `pkgctl status`");
    timeout(EXPIRY_WITHIN, released).await.map_err(|_| Failed::waiting(late()))??;
    out.say(&format!("{name} is off, and this node continues alone; {name} rejoins automatically when it starts"));
    Ok(Changed { index, reply: Reply::Done })
}

/// Waits until the packages that `peer` owned before the takeover at `index` run here.
pub(super) async fn follow_packages(
    client: &Client,
    out: &Out,
    peer: &PeerStatus,
    index: LogIndex,
) -> Result<(), Failed> {
    let maintenance: Vec<WorkedOn> = client.after_change().get(Route::Maintenance).await?;
    let judge = |view: &PackageView| {
        let scopes = [Scope::Everything, Scope::Package(view.name.clone())];
        taken_over(view, index, maintenance.iter().any(|one| scopes.contains(&one.scope)))
    };
    let mut result = Ok(());
    for package in &peer.owns {
        result = effects::both(result, follow(client, out, package, judge).await.map(drop));
    }
    result
}
