//! Link faults: one-way or two-way cuts, random packet loss, and partitions between two nodes. They are injected on the
//! bridge side, so the node's carrier stays up.
//!
//! Each direction is an nftables netdev base chain on the bridge port: the ingress hook filters the node's outgoing
//! packets, and the egress hook its incoming ones. A cut sets the policy to drop. Unlike tc's eBPF and netem, this
//! works in an unprivileged user namespace.

use std::io::Result;

use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DevHookNumber, Hook, HookNumber, NfTablesMessage, RuleAttribute, RuleMessage,
    TableAttribute, TableMessage,
};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};

use super::netlink;
use super::order::Direction;
use crate::host::netlink::nft::expr::{Base, Expression, Judgement, by_chance, judge, payload_is};

const TABLE: &str = "lab";
/// nf_tables' subsystem number, which batch marks carry in their resource field.
const NFT_SUBSYSTEM: u16 = 10;
const POLICY_DROP: u32 = 0;
const POLICY_ACCEPT: u32 = 1;
/// Byte offsets in an Ethernet header.
const DESTINATION: u32 = 0;
const SOURCE: u32 = 6;

/// The faults on a port: a [`super::order::Cable`] with node names resolved to MAC addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LinkFaults {
    pub(super) cut: Option<Direction>,
    pub(super) loss_percent: u8,
    pub(super) apart_from: Vec<[u8; 6]>,
}

/// Creates the table that holds all chains.
pub(super) fn prepare() -> Result<()> {
    let table = TableMessage { attributes: vec![TableAttribute::Name(TABLE.to_owned())] };
    batch(vec![(NfTablesMessage::NewTable(table), NLM_F_CREATE)])
}

/// Moves `port` from one state to another in one transaction, so that no packet slips through between.
pub(super) fn change(port: &str, from: &LinkFaults, to: &LinkFaults) -> Result<()> {
    let mut steps = Vec::new();
    for hook in [DevHookNumber::Ingress, DevHookNumber::Egress] {
        let old = hook_chain(from, hook);
        let new = hook_chain(to, hook);
        if old == new {
            continue;
        }
        if old.is_some() {
            steps.push((NfTablesMessage::DeleteChain(named(port, hook)), 0));
        }
        if let Some(hook_chain) = new {
            steps.push((NfTablesMessage::NewChain(chain(port, hook, hook_chain.policy)), NLM_F_CREATE));
            let rule = |expressions| NfTablesMessage::NewRule(rule(port, hook, expressions));
            steps.extend(hook_chain.rules.into_iter().map(|drop| (rule(drop), NLM_F_CREATE | NLM_F_APPEND)));
        }
    }
    if steps.is_empty() { Ok(()) } else { batch(steps) }
}

/// The chain on one hook of a port.
#[derive(PartialEq)]
struct HookChain {
    policy: u32,
    rules: Vec<Vec<Expression>>,
}

/// The chain needed on one hook of the bridge port; `None` if that direction has no faults.
fn hook_chain(faults: &LinkFaults, hook: DevHookNumber) -> Option<HookChain> {
    let sending = hook == DevHookNumber::Ingress;
    let closed = match faults.cut {
        None => false,
        Some(Direction::Both) => true,
        Some(Direction::In) => !sending,
        Some(Direction::Out) => sending,
    };
    if closed {
        return Some(HookChain { policy: POLICY_DROP, rules: Vec::new() });
    }
    let drop = |matches: [Expression; 2]| matches.into_iter().chain([judge(&Judgement::Drop)]).collect::<Vec<_>>();
    let far = if sending { DESTINATION } else { SOURCE };
    let mut rules: Vec<_> = faults.apart_from.iter().map(|mac| drop(payload_is(Base::Link, far, mac))).collect();
    if faults.loss_percent > 0 {
        rules.push(drop(by_chance(faults.loss_percent)));
    }
    (!rules.is_empty()).then_some(HookChain { policy: POLICY_ACCEPT, rules })
}

fn name(port: &str, hook: DevHookNumber) -> String {
    let suffix = if hook == DevHookNumber::Ingress { "from" } else { "to" };
    format!("{suffix}-{port}")
}

fn named(port: &str, hook: DevHookNumber) -> ChainMessage {
    ChainMessage { attributes: vec![ChainAttribute::Table(TABLE.to_owned()), ChainAttribute::Name(name(port, hook))] }
}

fn rule(port: &str, hook: DevHookNumber, expressions: Vec<Expression>) -> RuleMessage {
    let table = RuleAttribute::Table(TABLE.to_owned());
    let chain = RuleAttribute::Chain(name(port, hook));
    RuleMessage { attributes: vec![table, chain, RuleAttribute::Expressions(expressions)] }
}

fn chain(port: &str, hook: DevHookNumber, policy: u32) -> ChainMessage {
    let mut chain = named(port, hook);
    chain.attributes.push(ChainAttribute::Hook(vec![
        Hook::Number(HookNumber::Dev(hook)),
        Hook::Priority(0),
        Hook::NetDeviceName(port.to_owned()),
    ]));
    chain.attributes.push(ChainAttribute::Type("filter".to_owned()));
    chain.attributes.push(ChainAttribute::Policy(policy));
    chain
}

/// Runs one atomic nftables transaction.
fn batch(steps: Vec<(NfTablesMessage, u16)>) -> Result<()> {
    let mark = |control: ControlMessage| {
        let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFT_SUBSYSTEM);
        (NetfilterMessage::new(header, NetfilterMessageInner::None(control)), 0)
    };
    let mut messages = vec![mark(ControlMessage::BatchBegin)];
    for (step, flags) in steps {
        let header = NetfilterHeader::new(NetfilterProtoFamily::NetDev, 0, 0);
        messages.push((NetfilterMessage::new(header, step), NLM_F_ACK | flags));
    }
    messages.push(mark(ControlMessage::BatchEnd));
    netlink::request(libc::NETLINK_NETFILTER, messages)
}
