//! Verifies that the guard in the kernel is intact. Other programs can change the ruleset, and events can be lost.

use std::collections::{BTreeMap, BTreeSet};

use netlink_packet_netfilter::NetfilterProtoFamily as Family;
use netlink_packet_netfilter::nftables::{
    Cmp, ExpressionAttribute, Expressions, Immediate, ListAttribute, Lookup, Meta, NfTablesMessage, Payload,
    RuleAttribute, RuleMessage, SetElementMessage, TableAttribute, TableMessage,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner};

use super::batch::Nft;
use super::expr::Expression;
use super::shape::{Shape, device_chain};
use super::{FAMILIES, TABLE, element, layout};
use crate::host::netlink::NetlinkError;
use crate::host::netlink::socket::KernelMessage;

/// Length of `struct nfgenmsg`.
const FAMILY_HEADER_BYTES: usize = 4;
/// Attributes on the way to an element's key: `NFTA_SET_ELEM_LIST_ELEMENTS`, `NFTA_LIST_ELEM`, `NFTA_SET_ELEM_KEY` and
/// `NFTA_DATA_VALUE`.
const ELEMENTS: u16 = 3;
const ELEMENT: u16 = 1;
const KEY: u16 = 1;
const VALUE: u16 = 1;

/// A set must differ in this many listings, because the kernel omits elements while it resizes a large set.
const LISTINGS_MAX: u32 = 3;

/// Rules by chain, in order.
type Rules = BTreeMap<String, Vec<Vec<Expression>>>;

impl Nft {
    /// The families that have a table with the guard's name, regardless of its creator.
    pub fn tables(&mut self) -> Result<Vec<Family>, NetlinkError> {
        Ok(self.tables_and_handles()?.into_iter().map(|(family, _)| family).collect())
    }

    fn tables_and_handles(&mut self) -> Result<Vec<(Family, Option<u64>)>, NetlinkError> {
        let request = NfTablesMessage::GetTable(TableMessage { attributes: Vec::new() });
        let found = self.list("list tables", Family::Unspec, request)?;
        let ours = found.into_iter().filter_map(|(family, message)| {
            let NfTablesMessage::NewTable(table) = message else { return None };
            let named = table.attributes.contains(&TableAttribute::Name(TABLE.into()));
            // Dormant tables have no hooks.
            let awake =
                table.attributes.iter().all(|a| !matches!(a, TableAttribute::Flags(flags) if !flags.is_empty()));
            let handle = table.attributes.iter().find_map(|attribute| match attribute {
                TableAttribute::Handle(handle) => Some(*handle),
                _ => None,
            });
            if !named || !FAMILIES.contains(&family) {
                return None;
            }
            Some((family, if awake { handle } else { None }))
        });
        Ok(ours.collect())
    }

    /// Adopts the tables that the previous program left before exec. Returns whether they match `shape`.
    ///
    /// # Errors
    /// As [`Nft::holds`].
    pub(crate) fn inherit(&mut self, shape: &Shape) -> Result<bool, NetlinkError> {
        let found = self.tables_and_handles()?;
        self.own_handles = found.into_iter().filter_map(|(family, handle)| Some((u8::from(family), handle?))).collect();
        self.holds(shape)
    }

    /// Whether the guard matches `shape` and its tables were created through this socket. An identical copy loaded by
    /// another program would contain lease elements that were never granted.
    ///
    /// # Errors
    /// The listing fails or is repeatedly interrupted by changes.
    pub fn holds(&mut self, shape: &Shape) -> Result<bool, NetlinkError> {
        let found = self.tables_and_handles()?;
        let kernel = self.kernel;
        for family in FAMILIES.into_iter().filter(|family| kernel.guards(*family)) {
            let own_handle = self.own_handles.get(&u8::from(family)).copied();
            let there =
                found.iter().any(|(other, handle)| *other == family && *handle == own_handle && own_handle.is_some());
            if !there || !self.has_rules(family, shape)? || !self.has_elements(family, shape)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_rules(&mut self, family: Family, shape: &Shape) -> Result<bool, NetlinkError> {
        let request = NfTablesMessage::GetRule(RuleMessage { attributes: vec![RuleAttribute::Table(TABLE.into())] });
        let mut found = Rules::new();
        for (_, message) in self.list("list rules", family, request)? {
            let NfTablesMessage::NewRule(rule) = message else { continue };
            if !rule.attributes.contains(&RuleAttribute::Table(TABLE.into())) {
                continue;
            }
            let mut chain = String::new();
            let mut expressions = Vec::new();
            for attribute in rule.attributes {
                match attribute {
                    RuleAttribute::Chain(name) => chain = name,
                    RuleAttribute::Expressions(all) => expressions = all,
                    _ => {}
                }
            }
            found.entry(chain).or_default().push(expressions);
        }
        let planned = layout::chains().into_iter().filter(|chain| chain.family == family);
        let mut wanted: Rules = planned.map(|chain| (chain.name.to_owned(), chain.rules)).collect();
        if family == Family::NetDev {
            let hooks =
                shape.devices.iter().map(|(index, name)| (device_chain(*index, name), vec![layout::on_ingress()]));
            wanted.extend(hooks);
        }
        let same = |(a, b): (&Vec<Vec<Expression>>, &Vec<Vec<Expression>>)| {
            a.len() == b.len() && a.iter().zip(b).all(|(wanted, found)| rule_matches(wanted, found))
        };
        Ok(wanted.keys().eq(found.keys()) && wanted.values().zip(found.values()).all(same))
    }

    fn has_elements(&mut self, family: Family, shape: &Shape) -> Result<bool, NetlinkError> {
        for set in layout::ADDRESS_SETS.iter().filter(|set| set.family == family) {
            let wanted = shape.keys_in(set);
            let mut listings = 0;
            while self.elements(family, set.name)? != wanted {
                listings += 1;
                if listings == LISTINGS_MAX {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn elements(&mut self, family: Family, set: &str) -> Result<BTreeSet<Vec<u8>>, NetlinkError> {
        let request = NfTablesMessage::GetSetElement(SetElementMessage { attributes: element::of(set) });
        let request = NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), request);
        Ok(self.socket.dump_as("list elements", &request, keys)?.into_iter().collect())
    }

    fn list(
        &mut self,
        what: &str,
        family: Family,
        request: NfTablesMessage,
    ) -> Result<Vec<(Family, NfTablesMessage)>, NetlinkError> {
        let found = self.socket.dump(what, &NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), request))?;
        let inner = found.into_iter().filter_map(|message| match message.inner {
            NetfilterMessageInner::NfTables(inner) => Some((message.header.family, inner)),
            _ => None,
        });
        Ok(inner.collect())
    }
}

/// The keys in a set element message. Parsed by hand because `netlink-packet-netfilter` takes a millisecond for each:
/// it eagerly formats the whole message as error context.
fn keys(message: &KernelMessage<'_>) -> Vec<Vec<u8>> {
    let attributes = message.payload.get(FAMILY_HEADER_BYTES..).unwrap_or_default();
    let elements = within(attributes, ELEMENTS).flat_map(|elements| within(elements, ELEMENT));
    let keys = elements.flat_map(|element| within(element, KEY)).flat_map(|key| within(key, VALUE));
    keys.map(<[u8]>::to_vec).collect()
}

/// The values of all attributes of one type. Values from `NlasIterator` cannot outlive its items.
fn within(mut rest: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    const KIND_BITS: u16 = 0x3fff;
    std::iter::from_fn(move || {
        loop {
            let [a, b, c, d] = *rest.first_chunk()?;
            let length = usize::from(u16::from_ne_bytes([a, b]));
            let value = rest.get(4..length)?;
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
            if u16::from_ne_bytes([c, d]) & KIND_BITS == kind {
                return Some(value);
            }
        }
    })
}

/// Whether the kernel's rule matches the wanted one, ignoring default attributes that the kernel added.
fn rule_matches(wanted: &[Expression], found: &[Expression]) -> bool {
    wanted.len() == found.len() && wanted.iter().zip(found).all(|(wanted, found)| expression_matches(wanted, found))
}

fn expression_matches(wanted: &Expression, found: &Expression) -> bool {
    fn within<T: PartialEq>(wanted: &[T], found: &[T]) -> bool {
        wanted.iter().all(|attribute| found.contains(attribute))
    }
    let (Some(wanted), Some(found)) = (content(wanted), content(found)) else { return false };
    match (wanted, found) {
        (Expressions::Cmp(a), Expressions::Cmp(b)) => within::<Cmp>(a, b),
        (Expressions::Immediate(a), Expressions::Immediate(b)) => within::<Immediate>(a, b),
        (Expressions::Lookup(a), Expressions::Lookup(b)) => {
            // A flag would invert the lookup.
            within::<Lookup>(a, b) && !b.iter().any(|a| matches!(a, Lookup::Flags(flags) if *flags != 0))
        }
        (Expressions::Meta(a), Expressions::Meta(b)) => within::<Meta>(a, b),
        (Expressions::Payload(a), Expressions::Payload(b)) => within::<Payload>(a, b),
        _ => false,
    }
}

/// An expression's content, without its name.
fn content(expression: &Expression) -> Option<&Expressions> {
    let ListAttribute::Element(attributes) = expression else { return None };
    attributes.iter().find_map(|attribute| match attribute {
        ExpressionAttribute::Data(content) => Some(content),
        _ => None,
    })
}
