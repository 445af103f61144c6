//! Deprecated items of release 0.1.0, which are re-exported at their original paths.

#![expect(deprecated, reason = "implements the deprecated items")]

use std::fmt;

use netlink_packet_netfilter::nftables::{DataAttribute, Expressions, Immediate, Lookup, MetaKey, Operator, Register};

use super::expr::{Expression, compare, meta};

/// The key of a package's element in the guard of 0.1.0.
#[deprecated(note = "the guard no longer uses this")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(pub u32);

impl Slot {
    /// The key in network byte order.
    pub fn key(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Matches if the packet's metadata differs from the value.
#[deprecated(note = "the guard no longer uses this")]
pub fn meta_is_not(key: MetaKey, value: &[u8]) -> [Expression; 2] {
    [meta(key), compare(Operator::NotEqual, value)]
}

/// Looks the register up in a verdict map.
#[deprecated(note = "the guard no longer uses this")]
pub fn judge_by(map: &str) -> Expression {
    lookup(map, Lookup::DestinationRegister(Register::Verdict))
}

/// Matches if the register is not in the set.
#[deprecated(note = "the guard no longer uses this")]
pub fn absent_from(set: &str) -> Expression {
    const INVERTED: u32 = 1;
    lookup(set, Lookup::Flags(INVERTED))
}

/// Loads a value into the register.
#[deprecated(note = "the guard no longer uses this")]
pub fn constant(value: &[u8]) -> Expression {
    let value = Immediate::Data(DataAttribute::Value(value.to_vec()));
    Expressions::Immediate(vec![Immediate::DestinationRegister(Register::Reg1), value]).into()
}

fn lookup(set: &str, option: Lookup) -> Expression {
    Expressions::Lookup(vec![Lookup::Set(set.into()), Lookup::SourceRegister(Register::Reg1), option]).into()
}
