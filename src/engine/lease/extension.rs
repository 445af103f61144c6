//! The keeper's half of `maintenance on --all --keep-running`: a lease that its holder extends itself (rules 25 and 26).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::coverage::{Order, Report, Stage};
use crate::engine::HolderTime;

/// The local extension of one session's lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Extension {
    /// The newest order received.
    pub order: Option<Order>,
    /// The end of the extension; none while the lease depends only on promises.
    pub until: Option<HolderTime>,
}

impl Extension {
    /// Accepts an order unless a newer one is known: a restarted agent replays the log.
    pub fn receive(&mut self, order: Order) {
        if self.order.is_none_or(|known| known.index < order.index) {
            self.order = Some(order);
        }
    }

    /// Extends the lease or ends the extension. `promised` is the end of the lease that the voters granted.
    ///
    /// The lease never reaches more than `length` ahead, so the kernel still stops the resources of a frozen keeper.
    pub fn advance(&mut self, now: HolderTime, promised: HolderTime, length: Duration) {
        let Some(order) = self.order else { return };
        if now >= promised.max(self.until.unwrap_or(promised)) {
            return;
        }
        // The mode can end before the voters renew the lease again, for example when its period expires during an outage.
        let awaits_voters = self.until.is_some() && promised.since(now) <= length / 2;
        if order.extend || awaits_voters {
            self.until = self.until.max(Some(now + length));
        } else {
            self.until.take_if(|until| *until <= promised);
        }
    }

    /// The response to the newest order; none until that order has taken effect.
    pub fn report(&self) -> Option<Report> {
        let Order { session, index, extend } = self.order?;
        let stage = if extend { Stage::Extending } else { Stage::Ended };
        (extend == self.until.is_some()).then_some(Report { session, index, stage })
    }
}
