//! Lists of global transaction IDs, as in `gtid_binlog_pos` and `gtid_binlog_state`, and the server IDs in them.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Result};
use itertools::Itertools;

use super::random;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gtid {
    pub domain: u32,
    pub server: u32,
    pub sequence: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Gtids(pub Vec<Gtid>);

impl Gtids {
    /// Whether this position is at or after `other` in every domain. Both must belong to one history.
    pub(super) fn has_reached(&self, other: &Self) -> bool {
        other.0.iter().all(|last| self.0.iter().any(|own| own.domain == last.domain && own.sequence >= last.sequence))
    }

    /// Whether the binary log with this state has the transactions up to `position`.
    pub(super) fn contains(&self, position: &Self) -> bool {
        let covers = |own: &Gtid, last: &Gtid| {
            own.domain == last.domain && own.server == last.server && own.sequence >= last.sequence
        };
        position.0.iter().all(|last| self.0.iter().any(|own| covers(own, last)))
    }

    pub(super) fn has_writes_of(&self, server: u32) -> bool {
        self.0.iter().any(|gtid| gtid.server == server)
    }
}

impl FromStr for Gtids {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = |gtid: &str| {
            let (domain, server, sequence) = gtid.split('-').collect_tuple()?;
            Some(Gtid { domain: domain.parse().ok()?, server: server.parse().ok()?, sequence: sequence.parse().ok()? })
        };
        let gtids = text.split(',').map(str::trim).filter(|gtid| !gtid.is_empty()).map(parse);
        gtids.collect::<Option<_>>().map(Self).with_context(|| format!("'{text}' is not a list of GTIDs"))
    }
}

impl fmt::Display for Gtids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(|it| format!("{}-{}-{}", it.domain, it.server, it.sequence)).join(","))
    }
}

/// Even, and above the small numbers that administrators choose. Some clients store a server ID as a signed integer.
pub(super) fn new_replica_id() -> Result<u32> {
    Ok((u32::from_ne_bytes(random()?) >> 2 | 1 << 30) & !1)
}

pub(super) fn new_primary_id() -> Result<u32> {
    Ok(new_replica_id()? | 1)
}

pub(super) fn is_primary_id(server: u32) -> bool {
    server >> 30 == 1 && server & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gtids(text: &str) -> Gtids {
        text.parse().unwrap()
    }

    #[test]
    fn a_log_contains_only_the_positions_of_its_own_history() {
        let state = gtids("0-1-100,0-3-200, 7-1-5");
        for (position, is_contained) in [
            ("", true),
            ("0-1-100", true),
            ("0-3-150,7-1-5", true),
            ("0-1-101", false),
            ("0-2-50", false),
            ("0-3-150,8-3-1", false),
        ] {
            assert_eq!(state.contains(&gtids(position)), is_contained, "{position}");
        }
    }

    #[test]
    fn a_position_is_reached_only_in_all_domains() {
        assert!(gtids("0-3-200,7-1-5").has_reached(&gtids("0-1-100,7-1-5")));
        assert!(!gtids("0-3-200,7-1-4").has_reached(&gtids("0-1-100,7-1-5")));
        assert!("0-1".parse::<Gtids>().is_err());
    }

    #[test]
    fn only_a_promoted_server_has_a_primarys_id() {
        assert!(is_primary_id(new_primary_id().unwrap()));
        assert!(!is_primary_id(new_replica_id().unwrap()));
        assert!(!is_primary_id(1));
    }
}
