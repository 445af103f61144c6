//! Detects which nftables families the kernel supports. `arp` (CONFIG_NF_TABLES_ARP) is optional; `inet` and the
//! expressions in the guard's rules are required.

use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_netfilter::NetfilterProtoFamily;
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Hook, HookNumber, InetHookNumber, NfTablesMessage, TableAttribute, TableMessage,
};
use nix::errno::Errno;

use super::batch::{Batch, BatchError, Nft};
use crate::host::netlink::NetlinkError;

/// Not [`super::TABLE`]: an earlier keeper's table must stay as it is.
const TRIAL: &str = "pkgctl-trial";

/// Which families hold the guard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Kernel {
    /// ARP is filtered in the family `netdev`, on the interfaces of guarded addresses, instead of on every interface.
    pub lacks_arp: bool,
    /// The kernel has no `netdev` family, so no earlier version can have left a table in it.
    pub lacks_netdev: bool,
}

impl Kernel {
    /// Whether the guard uses `family` on this kernel.
    pub(crate) fn guards(self, family: NetfilterProtoFamily) -> bool {
        match family {
            NetfilterProtoFamily::ARP => !self.lacks_arp,
            NetfilterProtoFamily::NetDev => self.lacks_arp,
            _ => true,
        }
    }

    /// Whether the kernel supports `family`.
    pub(crate) fn supports(self, family: NetfilterProtoFamily) -> bool {
        match family {
            NetfilterProtoFamily::ARP => !self.lacks_arp,
            NetfilterProtoFamily::NetDev => !self.lacks_netdev,
            _ => true,
        }
    }
}

/// Tests each family with a trial transaction.
pub(super) fn detect(nft: &mut Nft) -> Result<Kernel, NetlinkError> {
    let input = HookNumber::Inet(InetHookNumber::LocalIn);
    if let Some(errno) = unsupported(&nft.commit(&trial("filter IP", NetfilterProtoFamily::Inet, Some(input)))) {
        let what = "nftables, which this kernel lacks (family inet, CONFIG_NF_TABLES_INET)";
        return Err(NetlinkError::Open { what, errno });
    }
    let arp = nft.commit(&trial("filter ARP", NetfilterProtoFamily::ARP, Some(HookNumber::Other(0))));
    let netdev = nft.commit(&trial("filter on a device", NetfilterProtoFamily::NetDev, None));
    Ok(Kernel { lacks_arp: unsupported(&arp).is_some(), lacks_netdev: unsupported(&netdev).is_some() })
}

/// Adds and deletes a table in one transaction, leaving no trace.
fn trial(what: &'static str, family: NetfilterProtoFamily, hook: Option<HookNumber>) -> Batch {
    let table = TableMessage { attributes: vec![TableAttribute::Name(TRIAL.into())] };
    let mut batch = Batch::default();
    batch.push_for_all(what, family, NLM_F_CREATE, NfTablesMessage::NewTable(table.clone()));
    if let Some(hook) = hook {
        let attributes = vec![
            ChainAttribute::Table(TRIAL.into()),
            ChainAttribute::Name(TRIAL.into()),
            ChainAttribute::Hook(vec![Hook::Number(hook), Hook::Priority(0)]),
            ChainAttribute::Type("filter".into()),
        ];
        let chain = NfTablesMessage::NewChain(ChainMessage { attributes });
        batch.push_for_all(what, family, NLM_F_CREATE, chain);
    }
    batch.push_for_all(what, family, 0, NfTablesMessage::DeleteTable(table));
    batch
}

/// The errno, if it shows that the family is unsupported. Other errors, such as EPERM, are inconclusive.
fn unsupported(outcome: &Result<(), BatchError>) -> Option<Errno> {
    let unsupported = |errno: &Errno| matches!(errno, Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT | Errno::ENOENT);
    match outcome {
        Err(BatchError::Refused(all)) if all.iter().all(|(_, errno)| unsupported(errno)) => {
            all.first().map(|(_, e)| *e)
        }
        Err(BatchError::RefusedWhole(errno @ Errno::EOPNOTSUPP)) => Some(*errno),
        Ok(()) | Err(BatchError::Refused(_) | BatchError::RefusedWhole(_) | BatchError::Unknown(_)) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrelated_errors_do_not_mark_a_family_as_unsupported() {
        let refused = |errnos: &[Errno]| Err(BatchError::Refused(errnos.iter().map(|e| ("filter ARP", *e)).collect()));
        let is_unknown = |outcome| unsupported(&outcome).is_some();
        assert!(is_unknown(refused(&[Errno::EOPNOTSUPP, Errno::ENOENT, Errno::ENOENT])));
        assert!(is_unknown(refused(&[Errno::EAFNOSUPPORT])));
        assert!(is_unknown(refused(&[Errno::ENOENT])), "the table is known, its chain type is not");
        assert!(!is_unknown(refused(&[Errno::ENOMEM, Errno::ENOENT])));
        assert!(!is_unknown(Err(BatchError::RefusedWhole(Errno::EPERM))));
        assert!(!is_unknown(Ok(())));
    }
}
