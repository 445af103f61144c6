//! What others do to the guard: a flushed ruleset is put back, and a renamed interface hooked again.

use super::worker::Worker;
use crate::host::netlink::nft::{BatchError, Shape};
use crate::host::netlink::route::Link;
use crate::keeper_protocol::Place;

impl Worker {
    /// Someone else has changed our tables, or may have: look, and put everything back if it is not as it was left. Nothing
    /// is shut, and nobody blamed, for what has not happened.
    pub fn repair_ruleset(&mut self) {
        if self.guard_lock.is_none() {
            return;
        }
        if self.shape.is_empty() {
            return self.take_copies_away();
        }
        let began = self.now();
        // What cannot be looked at is put back all the same.
        if self.nft.holds(&self.shape) == Ok(true) {
            return;
        }
        // Twice, because what the kernel lacked may have been memory.
        if let Err(e) = self.rebuild(self.shape.clone()).or_else(|_| self.rebuild(self.shape.clone())) {
            let why = format!(
                "cannot restore the guard's rules after another process changed them: {e}; the address was removed"
            );
            return self.held.keys().cloned().collect::<Vec<_>>().iter().for_each(|place| self.lapse(place, &why));
        }
        let took = self.now().since(began);
        let by = self.rules.by().map_or_else(|| "possibly by nft flush ruleset".to_owned(), |by| format!("by {by}"));
        self.note(
            None,
            format!(
                "the nftables rules that guard this node's floating addresses were changed ({by}) and were restored in \
             {took:.1?}. Do not modify the tables named pkgctl: without them, a node that loses its lease keeps \
             responding on its addresses"
            ),
        );
    }

    /// Somebody loaded a ruleset that was saved while addresses were guarded (at boot, say). Nothing is guarded now, and
    /// nobody else would ever take that copy away.
    fn take_copies_away(&mut self) {
        if self.nft.tables().is_ok_and(|tables| tables.is_empty()) {
            return;
        }
        let text = match self.nft.commit(&Shape::default().build()) {
            Ok(()) => "removed a copy of the guard's nftables rules that another process had loaded".to_owned(),
            Err(e) => format!(
                "cannot remove a copy of the guard's nftables rules that another process loaded: {e}; delete the \
                 tables named pkgctl (nft list tables)"
            ),
        };
        self.note(None, text);
    }

    /// Makes the whole guard anew, shut, and then lets everybody be open again who was; which the lease bounds as ever.
    /// Where it takes several transactions the element is there from the first one on, so that the addresses of the later
    /// ones go from no guard to an open one.
    pub fn rebuild(&mut self, next: Shape) -> Result<(), BatchError> {
        let (renewer, was_open) = (&self.renewer, self.grant.is_some());
        let mut granted = None;
        self.nft.commit_and(&next.build(), || {
            if was_open && granted.is_none() {
                granted = Some(renewer.grant_again());
            }
        })?;
        self.shape = next;
        match granted {
            None => {}
            Some(Ok(grant)) => self.grant = Some(grant),
            Some(Err(e)) => {
                self.lapse_all(&format!("cannot unblock the address after rebuilding the guard's rules: {e}"));
            }
        }
        Ok(())
    }

    /// A renamed interface opens the guard: hook it again under its new name, or take its addresses away.
    pub fn hook_again(&mut self, old: &str, link: &Link, places: &[Place]) {
        let mut next = self.shape.clone();
        next.devices.insert(link.index, link.name.clone());
        match self.reshape(next) {
            Ok(()) => self.note(
                None,
                format!(
                    "interface {old} was renamed to {new}; its floating addresses are still guarded. Packages with \
                     device = \"{old}\" cannot start on this node again until the old name is restored",
                    new = link.name
                ),
            ),
            Err(e) => {
                let why = format!("cannot guard the address after interface {old} was renamed to {}: {e}", link.name);
                places.iter().for_each(|place| self.lapse(place, &why));
            }
        }
    }
}
