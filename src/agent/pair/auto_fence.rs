//! One automatic attempt to fence the peer of a pair. `peer_watch` decides when it is due.
//!
//! The attempt begins with a harmless status query. A power-off is sent only to a device that has just responded, because a
//! command that waits for a failed network would arrive when the nodes are in contact again.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use openraft::AsyncRuntime;

use super::takeover::Method;
use super::takeover::Takeover;
use crate::agent::ask::AgentRequest;
use crate::agent::fencing::Fencer;
use crate::agent::platform::Platform;
use crate::engine::membership::fence::LeveledDevice;
use crate::engine::membership::fence::call::{CODE_OFF, CODE_ON, FenceVerb};
use crate::engine::membership::fence::levels::{by_level, combine};
use crate::engine::membership::fence::turns::{MEASURE_AHEAD, RECONNECT_WITHIN, may_have_waited, until_own_turn};
use crate::engine::network::interfaces::DeadInterfaces;
use crate::engine::reporting::marker::Author;
use crate::engine::{NodeId, VoterTime};

const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// How often a node that waits for its turn checks whether the peer has gone off meanwhile.
const STATUS_EVERY: Duration = Duration::from_secs(3);

/// The circumstances of an attempt.
pub(super) struct Attempt {
    pub peer: NodeId,
    /// The peer's head start.
    pub delay: Duration,
    /// Identifies the outage. The attempt is cancelled when that has ended.
    pub overdue: VoterTime,
    /// The device did not respond to the previous attempt.
    pub was_unreachable: bool,
    /// The result of [`measure`].
    pub usual_call: Option<Duration>,
}

#[derive(Debug)]
pub(crate) enum Outcome {
    /// The takeover has succeeded, or the peer has returned.
    Ended,
    /// The peer has power, and fencing it would only stop its packages.
    Useless,
    Unreachable(String),
    Failed(String),
}

impl Attempt {
    pub(super) async fn run<P: Platform>(&self, takeover: &Takeover<P>) -> Outcome {
        let fencer = &takeover.fencer;
        let is_wanted = || takeover.view.get().peer_overdue == Some(self.overdue);
        let asked = fencer.platform.now();
        let mut is_off = match is_off_now(fencer, self.peer).await {
            Ok(is_off) => is_off,
            Err(why) => return Outcome::Unreachable(why),
        };
        let answered = fencer.platform.now();
        let has_returned = self.was_unreachable || may_have_waited(answered.since(asked), self.usual_call);
        let ready = answered + self.delay + if has_returned { RECONNECT_WITHIN } else { Duration::ZERO };
        let fence_delay = fencer.consensus.read(|state| state.fence_delay().unwrap_or_default().duration());
        let mut turn = ready + until_own_turn(ready.since(self.overdue + self.delay), fence_delay);
        let mut has_yielded = false;
        // A peer that is off cannot fence this node, so it needs no head start.
        while !is_off && is_wanted() {
            if fencer.platform.now() >= turn {
                // Judged only now, because a network can return during the wait. A whole round keeps the turns apart.
                if has_yielded || !takeover.view.get().has_network_fault {
                    break;
                }
                tracing::warn!(
                    "an interface, gateway or ping target of this node is down, so the other node may fence first"
                );
                (turn, has_yielded) = (turn + fence_delay * 2, true);
            }
            let poll = async {
                P::Rt::sleep(STATUS_EVERY).await;
                is_off_now(fencer, self.peer).await
            };
            match P::Rt::timeout(turn.since(fencer.platform.now()), poll).await {
                Ok(Ok(has_gone_off)) => is_off = has_gone_off,
                Ok(Err(why)) => return Outcome::Unreachable(why),
                // The timer and the node's clock can differ slightly.
                Err(_elapsed) => turn = turn.min(fencer.platform.now()),
            }
        }
        if !is_off && !self.helps(takeover) {
            return Outcome::Useless;
        }
        let action = fencer.consensus.read(|state| state.fence_action(self.peer));
        let Some(requested) = action else {
            return Outcome::Ended;
        };
        if !is_wanted() {
            return Outcome::Ended;
        }
        let by = fencer.consensus.read(|state| Author::Agent.on(state.name_of(fencer.me)));
        match takeover.attempt(Method::PowerOff { requested, is_known_on: !is_off }, by, is_wanted).await {
            Err(failure) if is_wanted() => Outcome::Failed(failure.to_string()),
            Ok(_) | Err(_) => Outcome::Ended,
        }
    }

    fn helps<P: Platform>(&self, takeover: &Takeover<P>) -> bool {
        let lease = takeover.view.get().local.lease;
        let dead = DeadInterfaces::new(&lease.dead_interfaces);
        let Ok(mut whole) = takeover.fencer.consensus.whole_log() else { return false };
        // A takeover discards the reports, which the peer could otherwise never withdraw.
        Arc::make_mut(&mut whole).peer_reports.clear();
        whole.fencing_helps(takeover.fencer.me, self.peer, &dead, lease.is_live())
    }
}

/// How long the peer's device needs for a status query, if it answers before the attempt is due.
pub(super) async fn measure<P: Platform>(fencer: &Fencer<P>, peer: NodeId) -> Option<Duration> {
    let asked = fencer.platform.now();
    P::Rt::timeout(MEASURE_AHEAD, reports_off(fencer, peer)).await.ok()?.ok()?;
    Some(fencer.platform.now().since(asked))
}

/// A peer whose agent responds is not off.
async fn is_off_now<P: Platform>(fencer: &Fencer<P>, peer: NodeId) -> Result<bool, String> {
    Ok(reports_off(fencer, peer).await? && fencer.call_agent(peer, &AgentRequest::Waits, ANSWER_WITHIN).await.is_err())
}

/// The answer of the first fence level that responds.
async fn reports_off<P: Platform>(fencer: &Fencer<P>, peer: NodeId) -> Result<bool, String> {
    let (name, devices) = fencer.devices(peer).ok_or("the node has no fence device")?;
    let ask = async |level: &[LeveledDevice]| {
        if let Some(why) = fencer.consensus.read(|state| state.distrust(peer, level)) {
            return Err(why);
        }
        let status = combine(level, FenceVerb::Status, fencer.query(level, &name, FenceVerb::Status).await);
        let is_off = status.expect(FenceVerb::Status.word(), CODE_OFF).is_ok();
        if is_off { Ok(true) } else { status.expect(FenceVerb::Status.word(), CODE_ON).map(|()| false) }
    };
    let levels: Vec<_> = by_level(&devices).map(|level| ask(level).boxed()).collect();
    let (is_off, _) = select_ok(levels).await.map_err(|why| format!("cannot fence {name}: {why}"))?;
    Ok(is_off)
}
