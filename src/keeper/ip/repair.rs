//! Repairs the guard after external changes, such as a flushed ruleset or a renamed interface.

use super::worker::Worker;
use crate::host::netlink::nft::{BatchError, Shape};
use crate::host::netlink::route::Link;
use crate::keeper_protocol::Place;

impl Worker {
    /// Verifies the tables after another process may have changed them. They are rebuilt, with a warning, only if they
    /// differ.
    pub(crate) fn repair_ruleset(&mut self) {
        if self.guard_lock.is_none() {
            return;
        }
        if self.shape.is_empty() {
            return self.remove_stale_tables();
        }
        let began = self.now();
        // Tables that cannot be read are rebuilt too.
        if self.nft.holds(&self.shape) == Ok(true) {
            return;
        }
        // Try twice, in case the kernel was briefly out of memory.
        if let Err(e) = self.rebuild(self.shape.clone()).or_else(|_| self.rebuild(self.shape.clone())) {
            let why = format!(
                "cannot restore the guard's rules after another process changed them: {e}; the address was removed"
            );
            for place in self.held.keys().cloned().collect::<Vec<_>>() {
                self.lapse(&place, &why);
            }
            return;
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

    /// Removes guard tables that came from a saved ruleset, for example at boot. No address is guarded now, so nothing
    /// else would remove them.
    fn remove_stale_tables(&mut self) {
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

    /// Recreates the ruleset without an element, and then grants one within the lease if there was one before. If the
    /// rebuild takes several transactions, the grant follows the first, so addresses in later ones are never blocked.
    pub fn rebuild(&mut self, next: Shape) -> Result<(), BatchError> {
        let renewer = &self.renewer;
        let was_open = self.grant.is_some();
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

    /// Renaming an interface detaches the guard. Reattaches it under the new name, or else removes the interface's
    /// addresses.
    pub(crate) fn hook_again(&mut self, old: &str, link: &Link, places: &[Place]) {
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
                for place in places {
                    self.lapse(place, &why);
                }
            }
        }
    }
}
