//! Announces the addresses again when another node returns. If it was paused while it owned one of them, it may have sent
//! neighbours its own hardware address, by unicast or over IPv6, which the address worker does not see.

use std::time::Duration;

use super::Core;
use super::ports::Effect;
use crate::engine::HolderTime;
use crate::engine::lease::Message;

/// Protects the worker's queue. The worker repeats an announcement for longer than this, so no return is missed.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

impl Core {
    /// A node that renews an ended session has not stopped its resources yet. Only voters see this.
    pub(super) fn detect_stale_holder(&mut self, message: &Message, now: HolderTime) {
        if let Message::Renew { session, .. } | Message::Query { session, .. } = message
            && self.knowledge.has_ended(*session)
        {
            self.node_returned(now);
        }
    }

    pub(super) fn node_returned(&mut self, now: HolderTime) {
        if self.holdings.leased.is_empty() || self.last_return.is_some_and(|last| now.since(last) < INTERVAL_MIN) {
            return;
        }
        self.last_return = Some(now);
        self.out.push(Effect::Announce);
    }
}
