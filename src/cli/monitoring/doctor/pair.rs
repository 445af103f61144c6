//! Findings about automatic fencing in a pair: whether a partition would power off only one node, and the right one.

use super::list;
use super::survey::Survey;
use crate::api::types::health::{Finding, FindingKind};
use crate::api::types::two_node::GatewayTest;
use crate::engine::membership::fence::TIMEOUT_MAX;
use crate::engine::membership::fence::turns::shortest_delay;
use crate::package::{Millis, NodeName};

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let mode = &survey.two_node;
    let (Some(delay), Some(_)) = (mode.fence_delay_ms.map(Millis), &mode.peer) else { return Vec::new() };
    // One delay serves both nodes, so the slower device decides.
    let slowest = mode.power_off_ms.iter().max_by_key(|(_, took)| **took);
    let nodes = survey.cluster.nodes.iter().map(|node| &node.name);
    let untimed: Vec<&NodeName> = nodes.filter(|node| !mode.power_off_ms.contains_key(*node)).collect();
    let mut findings = Vec::new();
    findings.extend(slowest.and_then(|(node, took)| short_delay(delay, node, Millis(*took))));
    findings.extend(unverified_delay(delay, &untimed));
    findings.extend(survey.gateways.iter().filter_map(|test| silent_gateway(test, mode.without_gateway)));
    findings
}

/// From level 8 on, the delay follows the measurement.
fn short_delay(delay: Millis, node: &NodeName, took: Millis) -> Option<Finding> {
    if shortest_delay(took) <= delay {
        return None;
    }
    let message = format!(
        "the last power-off of {node} took {:.1} s, which is too slow for the fence delay of {delay}: a partition can \
         power off both nodes",
        took.duration().as_secs_f64()
    );
    // The margin covers the variation between power-offs.
    let fitting =
        (shortest_delay(Millis(took.0 + took.0 / 5)).duration().as_secs() + 1).min(TIMEOUT_MAX.duration().as_secs());
    let remedy = format!(
        "run `pkgctl cluster two-node on --fence-delay {fitting}s`; or repair the device, and time it again \
         with `pkgctl fence reboot {node} --force` on the other node"
    );
    Some(Finding::problem(FindingKind::FenceDelay, message, remedy).nodes([node]))
}

fn unverified_delay(delay: Millis, untimed: &[&NodeName]) -> Option<Finding> {
    let first = untimed.first()?;
    let message = format!(
        "the fence delay of {delay} is unverified, because no power-off has been timed for {}; with a slow device, a \
         partition can power off both nodes",
        list(untimed)
    );
    let remedy = format!(
        "run `pkgctl fence reboot {first} --force` on the other node, which cuts the power of {first}; see \
             docs/guides/two-nodes.md"
    );
    Some(Finding::advice(FindingKind::FenceDelay, message, remedy).nodes(untimed.iter().copied()))
}

fn silent_gateway(test: &GatewayTest, is_accepted: bool) -> Option<Finding> {
    let (message, remedy) = test.risk()?;
    let finding = if is_accepted {
        Finding::advice(FindingKind::Gateway, message, remedy)
    } else {
        let accept = "or accept that with `pkgctl cluster two-node on --without-gateway`";
        Finding::problem(FindingKind::Gateway, message, format!("{remedy}, {accept}"))
    };
    Some(finding.nodes([&test.node]))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DELAY: Millis = Millis::from_secs(10);

    #[test]
    fn the_delay_must_be_half_as_long_again_as_the_power_off() {
        let node = "n1".parse().unwrap();
        assert_eq!(short_delay(DELAY, &node, Millis(6600)), None);
        assert!(short_delay(DELAY, &node, Millis(6700)).unwrap().is_problem);
        assert!(short_delay(DELAY, &node, Millis(12_000)).unwrap().remedy.unwrap().contains("--fence-delay 22s`"));
        assert_eq!(short_delay(Millis::from_secs(22), &node, Millis(14_000)), None);
    }

    #[test]
    fn a_power_off_is_advised_until_every_node_has_been_timed() {
        let node = "n1".parse().unwrap();
        assert!(unverified_delay(DELAY, &[&node]).unwrap().remedy.unwrap().contains("fence reboot n1 --force"));
        assert_eq!(unverified_delay(DELAY, &[]), None);
    }
}
