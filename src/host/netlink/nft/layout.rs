//! The fixed part of the guard: its chains, rules and set definitions.
//!
//! Every version of `nft` must be able to reload the output of `nft list ruleset` (tests/keeper/guard/firewalls.rs). So
//! no name is a keyword, every key has a type, and no rule names an interface that may be missing at boot.

use netlink_packet_netfilter::NetfilterProtoFamily as Family;
use netlink_packet_netfilter::nftables::{HookNumber, InetHookNumber, MetaKey, SetFlags};

use super::expr::{self, Base, Expression, Judgement};

/// Every address that is guarded.
const GUARDED: &str = "guarded";
const GUARDED4: &str = "guarded4";
const GUARDED6: &str = "guarded6";
/// The guarded addresses whose traffic passes while the lease element exists. The others are starting or stopping.
const OPEN: &str = "open";
const OPEN4: &str = "open4";
const OPEN6: &str = "open6";
/// The open addresses, each with the only interface that answers ARP for it.
const HOMES: &str = "homes";
/// The set whose elements unblock the open addresses.
pub const LEASE: &str = "lease";
/// The set whose element authorises a first grant. Only the `inet` table needs it, because a batch spans all tables.
pub(crate) const PERMIT: &str = "permit";

/// Chains through which packets to and from a guarded address go.
const ENTERING: &str = "entering";
const LEAVING: &str = "leaving";

/// The guard's hooks run first, so no other hook sees the packets that they drop.
pub(super) const FIRST: i32 = -500;
/// After source NAT (priority 100), which can give a packet a guarded source address.
const LAST: i32 = 500;
/// `NF_ARP_IN` and `NF_ARP_OUT`.
const ARP_IN: HookNumber = HookNumber::Other(0);
const ARP_OUT: HookNumber = HookNumber::Other(1);

/// nft's numbers of data types.
const TYPE_NFPROTO: u32 = 2;
const TYPE_IPV4: u32 = 7;
const TYPE_IPV6: u32 = 8;
const TYPE_ETHERTYPE: u32 = 10;
const TYPE_IFNAME: u32 = 41;
/// A concatenated key type, with six bits per component.
const TYPE_HOME: u32 = TYPE_IPV4 << 6 | TYPE_IFNAME;

/// `NFPROTO_IPV4` and `NFPROTO_IPV6`, which identify the protocol in the `inet` family.
pub(super) const IPV4: [u8; 1] = [2];
pub(super) const IPV6: [u8; 1] = [10];
pub(super) const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
const ARP_REPLY: [u8; 2] = [0, 2];

/// Offsets in bytes.
const IPV4_SOURCE: u32 = 12;
const IPV4_DESTINATION: u32 = 16;
const IPV6_SOURCE: u32 = 8;
const IPV6_DESTINATION: u32 = 24;
const ARP_OPERATION: u32 = 6;
const ARP_SENDER: u32 = 14;
const ARP_TARGET: u32 = 24;

pub(super) struct Chain {
    pub family: Family,
    pub name: &'static str,
    /// For a base chain: where it hooks in, and its priority there.
    pub hook: Option<(HookNumber, i32)>,
    pub rules: Vec<Vec<Expression>>,
}

pub(super) struct Set {
    pub family: Family,
    pub name: &'static str,
    pub flags: SetFlags,
    /// The key's type and length.
    pub key: (u32, u32),
}

/// Which addresses a set holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Holds {
    Guarded,
    Open,
    /// The open addresses, each with the name of its interface.
    Homes,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct AddressSet {
    pub family: Family,
    pub name: &'static str,
    pub ipv4: bool,
    pub holds: Holds,
}

const fn addresses(family: Family, name: &'static str, ipv4: bool, holds: Holds) -> AddressSet {
    AddressSet { family, name, ipv4, holds }
}

pub(super) const ADDRESS_SETS: [AddressSet; 9] = [
    addresses(Family::Inet, GUARDED4, true, Holds::Guarded),
    addresses(Family::Inet, GUARDED6, false, Holds::Guarded),
    addresses(Family::Inet, OPEN4, true, Holds::Open),
    addresses(Family::Inet, OPEN6, false, Holds::Open),
    addresses(Family::ARP, GUARDED, true, Holds::Guarded),
    addresses(Family::ARP, OPEN, true, Holds::Open),
    addresses(Family::ARP, HOMES, true, Holds::Homes),
    addresses(Family::NetDev, GUARDED, true, Holds::Guarded),
    addresses(Family::NetDev, OPEN, true, Holds::Open),
];

pub(super) fn sets() -> Vec<Set> {
    let mut sets: Vec<Set> = ADDRESS_SETS
        .into_iter()
        .map(|set| {
            let key = match (set.ipv4, set.holds) {
                (true, Holds::Guarded | Holds::Open) => (TYPE_IPV4, 4),
                (true, Holds::Homes) => (TYPE_HOME, 20),
                (false, _) => (TYPE_IPV6, 16),
            };
            Set { family: set.family, name: set.name, flags: SetFlags::empty(), key }
        })
        .collect();
    let mut timed = |family, name, key| sets.push(Set { family, name, flags: SetFlags::Timeout, key });
    timed(Family::Inet, LEASE, (TYPE_NFPROTO, 1));
    timed(Family::Inet, PERMIT, (TYPE_NFPROTO, 1));
    timed(Family::ARP, LEASE, (TYPE_ETHERTYPE, 2));
    timed(Family::NetDev, LEASE, (TYPE_ETHERTYPE, 2));
    sets
}

/// All chains, with each jump target before its callers. The `netdev` base chains are created per interface instead,
/// with the rule [`on_ingress`].
///
/// Incoming packets are matched by destination and outgoing ones by source. A host that loads a copy of these tables
/// without having the address (a saved ruleset, at boot) can therefore still reach it.
pub(super) fn chains() -> Vec<Chain> {
    let chain = |family, name, hook, rules| Chain { family, name, hook, rules };
    let inet = |name, hook, rules| chain(Family::Inet, name, hook, rules);
    let arp = |name, hook, rules| chain(Family::ARP, name, hook, rules);
    let drop = || vec![expr::judge(&Judgement::Drop)];
    let hook = |number: InetHookNumber, priority| Some((HookNumber::Inet(number), priority));
    let [to4, from4] = [IPV4_DESTINATION, IPV4_SOURCE].map(|offset| ip(&IPV4, offset, 4));
    let [to6, from6] = [IPV6_DESTINATION, IPV6_SOURCE].map(|offset| ip(&IPV6, offset, 16));
    let while_leased = |head: &[Expression], open| {
        let lease = [expr::is_in(open), expr::meta(MetaKey::Nfproto), expr::is_in(LEASE)];
        [head, &lease, &[expr::judge(&Judgement::Return)]].concat()
    };
    let out = || vec![jump_if(&from4, GUARDED4, LEAVING), jump_if(&from6, GUARDED6, LEAVING)];
    let arp_target = [expr::payload(Base::Network, ARP_TARGET, 4)];
    let arp_sender = [expr::payload(Base::Network, ARP_SENDER, 4)];
    let arp_leased = || [expr::meta(MetaKey::EtherTypeProtocol), expr::is_in(LEASE), expr::judge(&Judgement::Return)];
    let is_arp_reply = expr::payload_is(Base::Network, ARP_OPERATION, &ARP_REPLY);
    // Linux answers ARP for all its addresses on every interface. The requester would see replies with two hardware
    // addresses as a conflict.
    let on_own_interface = [expr::meta_behind_four_bytes(MetaKey::Iifname), expr::is_in(HOMES)];
    vec![
        inet(ENTERING, None, vec![while_leased(&to4, OPEN4), while_leased(&to6, OPEN6), drop()]),
        inet(LEAVING, None, vec![while_leased(&from4, OPEN4), while_leased(&from6, OPEN6), drop()]),
        // Not `input`: packets that NAT redirects, for example to a container, never reach that hook.
        inet(
            "prerouting",
            hook(InetHookNumber::PreRouting, FIRST),
            vec![jump_if(&to4, GUARDED4, ENTERING), jump_if(&to6, GUARDED6, ENTERING)],
        ),
        inet("output", hook(InetHookNumber::LocalOut, FIRST), out()),
        inet("postrouting", hook(InetHookNumber::PostRouting, LAST), out()),
        // ARP requests from the address, and the replies to them, pass on any interface while the lease is valid,
        // because return traffic may be routed through another interface.
        arp(
            ENTERING,
            None,
            vec![
                [&arp_target[..], &on_own_interface, &arp_leased()].concat(),
                [&is_arp_reply[..], &arp_target, &[expr::is_in(OPEN)], &arp_leased()].concat(),
                drop(),
            ],
        ),
        arp(LEAVING, None, vec![[&arp_sender[..], &[expr::is_in(OPEN)], &arp_leased()].concat(), drop()]),
        arp("input", Some((ARP_IN, FIRST)), vec![jump_if(&arp_target, GUARDED, ENTERING)]),
        arp("output", Some((ARP_OUT, FIRST)), vec![jump_if(&arp_sender, GUARDED, LEAVING)]),
        chain(
            Family::NetDev,
            ENTERING,
            None,
            vec![[&arp_on_a_device()[..], &[expr::is_in(OPEN)], &arp_leased()].concat(), drop()],
        ),
    ]
}

/// The `netdev` rule that filters ARP on an address's own interface if the kernel lacks the `arp` family.
pub(super) fn on_ingress() -> Vec<Expression> {
    jump_if(&arp_on_a_device(), GUARDED, ENTERING)
}

fn arp_on_a_device() -> Vec<Expression> {
    let mut head = expr::meta_is(MetaKey::EtherTypeProtocol, &ETHERTYPE_ARP).to_vec();
    head.push(expr::payload(Base::Network, ARP_TARGET, 4));
    head
}

/// Matches `protocol` and loads the address at `offset`.
fn ip(protocol: &[u8; 1], offset: u32, length: u32) -> Vec<Expression> {
    let mut head = expr::meta_is(MetaKey::Nfproto, protocol).to_vec();
    head.push(expr::payload(Base::Network, offset, length));
    head
}

fn jump_if(head: &[Expression], set: &str, chain: &str) -> Vec<Expression> {
    [head, &[expr::is_in(set), expr::judge(&Judgement::Jump(chain.into()))]].concat()
}
