//! Changes to the elements of the guard's sets. The `lease` element in each table unblocks this node's addresses, and
//! the `permit` element makes the first grant a compare-and-set.

use std::time::Duration;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_netfilter::NetfilterProtoFamily as Family;
use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList, SetElementMessage,
};

use super::batch::Batch;
pub use super::layout::LEASE;
pub(crate) use super::layout::PERMIT;
use super::layout::{ETHERTYPE_ARP, IPV4, IPV6};
use super::{FAMILIES, TABLE};

/// Adds a permit. Fails if one exists.
pub fn permit(timeout: Duration) -> Batch {
    let mut batch = Batch::default();
    add_timed(&mut batch, "prepare to unblock floating addresses", Family::Inet, PERMIT, &[&IPV4], timeout);
    batch
}

/// Removes the permit, if any.
pub fn clear_permit() -> Batch {
    let mut batch = Batch::default();
    batch.push("clear the nftables set 'permit'", Family::Inet, 0, flush(PERMIT));
    batch
}

/// The first grant, as a compare-and-set. Fails with ENOENT if the permit has expired, or EEXIST if a lease element
/// exists.
pub fn grant(timeout: Duration) -> Batch {
    let mut batch = Batch::default();
    delete(&mut batch, "unblock floating addresses", Family::Inet, PERMIT, vec![IPV4.to_vec()]);
    for family in FAMILIES {
        add_timed(&mut batch, "unblock floating addresses", family, LEASE, keys(family), timeout);
    }
    batch
}

/// A first grant that atomically replaces a lease element with an unknown deadline, without blocking traffic. Fails
/// with ENOENT if the permit has expired.
pub fn replace(timeout: Duration) -> Batch {
    let mut batch = Batch::default();
    delete(&mut batch, "unblock floating addresses", Family::Inet, PERMIT, vec![IPV4.to_vec()]);
    for family in FAMILIES {
        batch.push("reset the address guard's timeout", family, 0, flush(LEASE));
        add_timed(&mut batch, "reset the address guard's timeout", family, LEASE, keys(family), timeout);
    }
    batch
}

/// A renewal, as a compare-and-set. Fails with ENOENT if the element has expired. The delete must come first, or a
/// keeper that resumes after a freeze could revive an expired lease.
pub fn renew(timeout: Duration) -> Batch {
    let mut batch = Batch::default();
    for family in FAMILIES {
        let lapsed = keys(family).iter().map(|key| key.to_vec()).collect();
        delete(&mut batch, "extend the address guard's timeout", family, LEASE, lapsed);
        add_timed(&mut batch, "extend the address guard's timeout", family, LEASE, keys(family), timeout);
    }
    batch
}

/// Blocks all addresses. Each table has its own batch, so that a deleted table (ENOENT) cannot keep the others open. A
/// missing element is not an error.
pub fn revoke() -> [Batch; FAMILIES.len()] {
    FAMILIES.map(|family| {
        let mut batch = Batch::default();
        batch.push("block floating addresses", family, 0, flush(LEASE));
        batch
    })
}

/// Blocks all addresses in one table, which may belong to an earlier version.
pub(crate) fn revoke_all(family: Family) -> Batch {
    let mut batch = Batch::default();
    batch.push_for_all("block all floating addresses", family, 0, flush(LEASE));
    batch
}

/// The keys of a table's `lease` set, which are packet protocols. A constant key would work, but `nft` cannot print a
/// rule that looks one up.
fn keys(family: Family) -> &'static [&'static [u8]] {
    match family {
        Family::Inet => &[&IPV4, &IPV6],
        _ => &[&ETHERTYPE_ARP],
    }
}

fn add_timed(batch: &mut Batch, what: &'static str, family: Family, set: &str, keys: &[&[u8]], timeout: Duration) {
    let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    let element = |key: &&[u8]| vec![key_of(key.to_vec()), SetElementAttribute::Timeout(timeout_ms)];
    let elements = message(set, keys.iter().map(element).collect());
    batch.push(what, family, NLM_F_CREATE | NLM_F_EXCL, NfTablesMessage::NewSetElement(elements));
}

/// Adds elements without a timeout.
pub(super) fn add(batch: &mut Batch, what: &'static str, family: Family, set: &str, keys: Vec<Vec<u8>>) {
    if !keys.is_empty() {
        let elements = message(set, keys.into_iter().map(|key| vec![key_of(key)]).collect());
        batch.push(what, family, NLM_F_CREATE, NfTablesMessage::NewSetElement(elements));
    }
}

/// Deletes elements. Fails if one is missing.
pub(super) fn delete(batch: &mut Batch, what: &'static str, family: Family, set: &str, keys: Vec<Vec<u8>>) {
    if !keys.is_empty() {
        let elements = message(set, keys.into_iter().map(|key| vec![key_of(key)]).collect());
        batch.push(what, family, 0, NfTablesMessage::DeleteSetElement(elements));
    }
}

/// Deletes all elements.
fn flush(set: &str) -> NfTablesMessage {
    NfTablesMessage::DeleteSetElement(SetElementMessage { attributes: of(set) })
}

fn key_of(key: Vec<u8>) -> SetElementAttribute {
    SetElementAttribute::Key(DataAttribute::Value(key))
}

fn message(set: &str, elements: Vec<Vec<SetElementAttribute>>) -> SetElementMessage {
    let mut attributes = of(set);
    attributes.push(SetElementList::Elements(elements.into_iter().map(ListAttribute::Element).collect()));
    SetElementMessage { attributes }
}

/// The attributes that identify a set in the guard's table.
pub(super) fn of(set: &str) -> Vec<SetElementList> {
    vec![SetElementList::Table(TABLE.into()), SetElementList::Set(set.into())]
}
