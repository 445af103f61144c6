//! Removes a previous keeper's elements, addresses and nftables rules before the new keeper registers (rule 5).

use netlink_packet_netfilter::NetfilterProtoFamily;
use nix::errno::Errno;

use super::AddressAction;
use super::guard_lock::GuardLock;
use super::worker::Worker;
use crate::host::netlink::nft::{BatchError, Shape, element};
use crate::host::netlink::route::Address;
use crate::host::netlink::sock_diag::destroy_scoped_sockets;
use crate::host::netlink::source;
use crate::package::kind::ip::is_link_local;

impl Worker {
    /// Removes everything with pkgctl's names or marks, including this keeper's own addresses.
    pub(crate) fn clean_all(&mut self) {
        let outcome = if self.guard_lock.is_some() { self.clean() } else { self.acquire_guard_lock().map(|_| ()) };
        self.cleaned(outcome);
    }

    /// Takes the guard lock and cleans up after its previous holder. Returns false if another keeper holds it; that
    /// keeper's rules and addresses are left alone.
    pub(crate) fn acquire_guard_lock(&mut self) -> Result<bool, String> {
        if self.guard_lock.is_none() {
            self.guard_lock = GuardLock::take()
                .map_err(|e| format!("cannot check whether another keeper guards addresses on this machine: {e}"))?;
            return match self.guard_lock {
                Some(_) => self.clean().inspect_err(|_| self.guard_lock = None).map(|()| true),
                None => Ok(false),
            };
        }
        Ok(true)
    }

    fn clean(&mut self) -> Result<(), String> {
        if self.grant.take().is_some() {
            let _ = self.renewer.revoke();
        }
        self.lifetimes.release_all();
        self.held.clear();
        for place in std::mem::take(&mut self.leaving).into_keys() {
            self.done(&place, AddressAction::Down);
        }
        self.routes.clear();
        let all =
            self.route.addresses().map_err(|e| format!("cannot list addresses left by a previous keeper: {e}"))?;
        let is_left = |a: &&Address| a.ours || (self.record.lists(a.ip, a.prefix) && !a.is_on_loopback());
        let left: Vec<Address> = all.iter().filter(is_left).copied().collect();
        // Block, then delete the addresses, then remove the rules. Addresses are deleted even if blocking fails.
        let tables = match self.nft.tables() {
            // Without CAP_NET_ADMIN, a previous keeper cannot have added anything either.
            Err(e) if e.refusal() == Some(Errno::EPERM) && left.is_empty() => return Ok(()),
            Err(e) => Err(format!("cannot list nftables rules left by a previous keeper: {e}")),
            Ok(tables) => self.block_all(&tables).map(|()| tables),
        };
        // The guard drops whatever these rules send from a leftover address.
        let rules = self.route.delete_source_rules(&source::FAMILIES);
        let mut deleted = Ok(());
        if !left.is_empty() {
            let scoped = |address: &Address| (address.ip, if is_link_local(address.ip) { address.index } else { 0 });
            let _ = destroy_scoped_sockets(&left.iter().map(scoped).collect::<Vec<_>>());
        }
        for address in &left {
            let device = self.interfaces.at(address.index).map_or("", |link| &link.name);
            if let Err(e) = self.route.delete_alone(address, &all, device) {
                deleted = Err(format!("cannot remove an address left by a previous keeper: {e}; remove it manually"));
            }
        }
        deleted?;
        rules.map_err(|e| format!("cannot remove routing rules left by a previous keeper: {e}"))?;
        self.route.delete_our_routes().map_err(|e| format!("cannot remove routes left by a previous keeper: {e}"))?;
        if !tables?.is_empty() {
            self.nft.commit(&Shape::default().build()).map_err(|e| unclean(&e))?;
        }
        self.shape = Shape::default();
        self.record.clear().map_err(|e| format!("cannot clear the address record: {e}"))
    }

    fn block_all(&mut self, tables: &[NetfilterProtoFamily]) -> Result<(), String> {
        tables.iter().try_for_each(|family| match self.nft.commit(&element::revoke_all(*family)) {
            // A missing set means that the table was modified externally. The table is deleted later anyway.
            Err(e) if !e.is_absent() => Err(unclean(&e)),
            Ok(()) | Err(_) => Ok(()),
        })
    }
}

fn unclean(e: &BatchError) -> String {
    format!(
        "cannot remove nftables rules left by a previous keeper: {e}; delete the tables named pkgctl manually (nft \
         list tables)"
    )
}
