//! I1: at no instant do two nodes act for one package.

use super::{Violation, violated};
use crate::engine::{NodeId, Token};
use crate::package::PackageName;

/// An interval in which a node acted for a package. Times are nanoseconds on a global clock, which only an external
/// observer such as the simulation has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActivityPeriod {
    pub package: PackageName,
    pub node: NodeId,
    pub token: Token,
    /// Inclusive.
    pub from_ns: u64,
    /// Exclusive.
    pub until_ns: u64,
}

/// Checks I1 over a complete history.
///
/// # Errors
/// The first overlap, with its length.
pub fn one_actor(periods: &[ActivityPeriod]) -> Result<(), Violation> {
    let mut sorted: Vec<&ActivityPeriod> = periods.iter().filter(|period| period.from_ns < period.until_ns).collect();
    sorted.sort_by(|a, b| (&a.package, a.from_ns, a.until_ns).cmp(&(&b.package, b.from_ns, b.until_ns)));
    // Of the periods seen so far: the one that ends last, and the one that ends last on any other node.
    let (mut longest, mut other): (Option<&ActivityPeriod>, Option<&ActivityPeriod>) = (None, None);
    for period in sorted {
        if longest.is_some_and(|of| of.package != period.package) {
            (longest, other) = (None, None);
        }
        let earlier = [longest, other].into_iter().flatten().find(|of| of.node != period.node);
        if let Some(of) = earlier.filter(|of| of.until_ns > period.from_ns) {
            return violated("I1", overlap(of, period));
        }
        if longest.is_none_or(|of| period.until_ns > of.until_ns) {
            other = longest.filter(|of| of.node != period.node).or(other.filter(|of| of.node != period.node));
            longest = Some(period);
        } else if longest.is_some_and(|of| of.node != period.node)
            && other.is_none_or(|of| period.until_ns > of.until_ns)
        {
            other = Some(period);
        }
    }
    Ok(())
}

fn overlap(first: &ActivityPeriod, second: &ActivityPeriod) -> String {
    let until = first.until_ns.min(second.until_ns);
    format!(
        "nodes {} (token {}) and {} (token {}) both act for '{}' from {:.3} ms for {:.3} ms",
        first.node,
        first.token,
        second.node,
        second.token,
        first.package,
        millis(second.from_ns),
        millis(until - second.from_ns)
    )
}

fn millis(ns: u64) -> f64 {
    ns as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(package: &str, node: u64, from_ns: u64, until_ns: u64) -> ActivityPeriod {
        let package = PackageName::new(package).unwrap();
        ActivityPeriod { package, node: NodeId(node), token: Token(from_ns), from_ns, until_ns }
    }

    #[test]
    fn consecutive_periods_do_not_violate_the_invariant() {
        assert_eq!(one_actor(&[period("p", 2, 10, 20), period("p", 1, 0, 10), period("q", 3, 5, 15)]), Ok(()));
        assert_eq!(one_actor(&[period("p", 1, 0, 10), period("p", 1, 5, 15)]), Ok(()), "one node is one actor");
        assert_eq!(one_actor(&[period("p", 1, 0, 10), period("p", 2, 5, 5)]), Ok(()), "no time is no act");
    }

    #[test]
    fn overlapping_periods_of_two_nodes_are_found() {
        let error = one_actor(&[period("p", 2, 9, 20), period("p", 1, 0, 10)]).unwrap_err();
        assert_eq!(error.invariant, "I1");
        assert!(error.what.contains("nodes 1 (token 0) and 2 (token 9)"), "{error}");
    }

    #[test]
    fn an_overlap_with_a_long_period_is_found_despite_shorter_ones() {
        let long = period("p", 1, 0, 100);
        assert!(one_actor(&[long.clone(), period("p", 1, 10, 20), period("p", 2, 90, 95)]).is_err());
        assert!(one_actor(&[long, period("p", 1, 10, 200), period("p", 2, 150, 160)]).is_err());
        assert!(one_actor(&[period("p", 1, 0, 50), period("p", 2, 50, 70), period("p", 1, 60, 61)]).is_err());
    }
}
