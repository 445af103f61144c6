//! The expressions that the guard's rules are made of.

use netlink_packet_netfilter::nftables::{
    Cmp, DataAttribute, ExpressionAttribute, Expressions, Immediate, ListAttribute, Lookup, Meta, MetaKey, Operator,
    Payload, Register, Verdict, VerdictAttribute,
};

/// One expression of a rule.
pub type Expression = ListAttribute<ExpressionAttribute>;

/// `NF_DROP` and `NF_ACCEPT`.
const DROP: u32 = 0;
const ACCEPT: u32 = 1;

/// Where a payload offset counts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// The link header: Ethernet.
    Link,
    /// The network header: IP, IPv6, ARP.
    Network,
    /// The transport header: ICMPv6.
    Transport,
}

/// What a rule does with the packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Judgement {
    Drop,
    /// Accept the packet in this base chain.
    Accept,
    /// Evaluate the named chain, then continue.
    Jump(String),
    /// Return to the calling chain.
    Return,
}

impl Judgement {
    /// Encodes the verdict for an immediate expression.
    pub fn verdict(&self) -> DataAttribute {
        let attributes = match self {
            Judgement::Drop => vec![VerdictAttribute::Code(Verdict::Other(DROP))],
            Judgement::Accept => vec![VerdictAttribute::Code(Verdict::Other(ACCEPT))],
            Judgement::Jump(chain) => {
                vec![VerdictAttribute::Code(Verdict::Jump), VerdictAttribute::Chain(chain.clone())]
            }
            Judgement::Return => vec![VerdictAttribute::Code(Verdict::Return)],
        };
        DataAttribute::Verdict(attributes)
    }
}

/// Loads a property of the packet.
pub fn meta(key: MetaKey) -> Expression {
    meta_into(Register::Reg1, key)
}

/// Loads packet metadata after the four bytes already loaded, forming a concatenated key.
pub(crate) fn meta_behind_four_bytes(key: MetaKey) -> Expression {
    meta_into(Register::Reg32_01, key)
}

fn meta_into(register: Register, key: MetaKey) -> Expression {
    Expressions::Meta(vec![Meta::Key(key), Meta::DestinationRegister(register)]).into()
}

/// Matches if the packet's metadata equals `value`.
pub(crate) fn meta_is(key: MetaKey, value: &[u8]) -> [Expression; 2] {
    [meta(key), compare(Operator::Equal, value)]
}

/// Matches a random `percent` of the packets.
pub(crate) fn by_chance(percent: u8) -> [Expression; 2] {
    let share = u64::from(u32::MAX) * u64::from(percent.min(100)) / 100;
    // Registers are compared byte by byte from the first, as big-endian numbers.
    [meta(MetaKey::PseudoRandom), compare(Operator::LessThan, &u32::try_from(share).unwrap_or(u32::MAX).to_be_bytes())]
}

/// Matches if the bytes at `offset` equal `value`.
pub(crate) fn payload_is(base: Base, offset: u32, value: &[u8]) -> [Expression; 2] {
    [payload(base, offset, u32::try_from(value.len()).unwrap_or(0)), compare(Operator::Equal, value)]
}

/// Loads bytes of the packet.
pub fn payload(base: Base, offset: u32, length: u32) -> Expression {
    let base = match base {
        Base::Link => 0,
        Base::Network => 1,
        Base::Transport => 2,
    };
    Expressions::Payload(vec![
        Payload::DestinationRegister(Register::Reg1),
        Payload::Base(base),
        Payload::Offset(offset),
        Payload::Len(length),
    ])
    .into()
}

pub(super) fn compare(operator: Operator, value: &[u8]) -> Expression {
    Expressions::Cmp(vec![
        Cmp::SourceRegister(Register::Reg1),
        Cmp::Op(operator),
        Cmp::Data(DataAttribute::Value(value.to_vec())),
    ])
    .into()
}

/// Matches if the loaded value is in the set.
pub(crate) fn is_in(set: &str) -> Expression {
    Expressions::Lookup(vec![Lookup::Set(set.into()), Lookup::SourceRegister(Register::Reg1)]).into()
}

/// The verdict that ends a rule.
pub fn judge(judgement: &Judgement) -> Expression {
    Expressions::Immediate(vec![
        Immediate::DestinationRegister(Register::Verdict),
        Immediate::Data(judgement.verdict()),
    ])
    .into()
}
