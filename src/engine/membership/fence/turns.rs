//! The times at which the nodes of a pair may send a power-off, and the fence delay that a slow device needs.

use std::time::Duration;

use crate::package::Millis;

/// This long before the peer is due for fencing, a status query measures how fast its device is.
pub(crate) const MEASURE_AHEAD: Duration = Duration::from_secs(4);
/// Any device may take this long to respond.
const STATUS_USUALLY_WITHIN: Duration = Duration::from_secs(2);
/// A device that has just been reachable may take this long. With the default delay, such a call is still early in its turn.
const STATUS_OF_SLOW_DEVICE: Duration = Duration::from_secs(3);
/// The usual difference between two calls of a device, and between the times at which the nodes notice a fault.
const JITTER: Duration = Duration::from_secs(1);
/// The time that the nodes get to find each other after the network of a device has returned.
pub(crate) const RECONNECT_WITHIN: Duration = Duration::from_secs(3);

/// Whether a query that `took` this long may have waited for the device's network. `measured` is the duration of an earlier one in this outage.
pub(crate) fn may_have_waited(took: Duration, measured: Option<Duration>) -> bool {
    took > measured.map_or(STATUS_USUALLY_WITHIN, |measured| STATUS_OF_SLOW_DEVICE.max(measured + JITTER))
}

/// The further wait of a node that is `late` for its first turn. The nodes' turns alternate, one `fence_delay` apart, and a
/// command is sent only early in a turn. A retry at any other time could coincide with the peer's attempt.
pub(crate) fn until_own_turn(late: Duration, fence_delay: Duration) -> Duration {
    let round = fence_delay * 2;
    let Some(into_round) = Millis::from(late).0.checked_rem(Millis::from(round).0).map(Duration::from_millis) else {
        return Duration::ZERO;
    };
    let is_early = into_round <= STATUS_USUALLY_WITHIN.max(fence_delay / 3);
    if is_early { Duration::ZERO } else { round.saturating_sub(into_round) }
}

/// The shortest fence delay within which a `power_off` ends before the other node's turn. It may begin a third of the delay late.
pub(crate) fn shortest_delay(power_off: Millis) -> Millis {
    Millis(power_off.0.saturating_add(power_off.0.div_ceil(2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_attempts_of_the_two_nodes_never_coincide() {
        let fence_delay = Duration::from_secs(10);
        let lateness = || (0..600).map(|tenths| Duration::from_millis(100 * tenths));
        let sent = |first_turn: Duration, late: Duration| first_turn + late + until_own_turn(late, fence_delay);
        for (first, second) in lateness().flat_map(|first| lateness().map(move |second| (first, second))) {
            let apart = sent(Duration::ZERO, first).abs_diff(sent(fence_delay, second));
            assert!(apart >= Duration::from_millis(6600), "{first:?} and {second:?} late: {apart:?} apart");
        }
    }

    #[test]
    fn a_punctual_attempt_does_not_wait() {
        for fence_delay in [0, 1, 10, 600].map(Duration::from_secs) {
            assert_eq!(until_own_turn(STATUS_USUALLY_WITHIN, fence_delay), Duration::ZERO);
        }
    }

    #[test]
    fn a_slow_device_is_told_apart_from_a_returning_network() {
        let ms = Duration::from_millis;
        assert!(!may_have_waited(ms(2500), Some(ms(2200))) && !may_have_waited(ms(1900), None));
        assert!(!may_have_waited(ms(2500), Some(ms(100))), "the speed of a device varies");
        assert!(may_have_waited(ms(3100), Some(ms(100))) && may_have_waited(ms(2200), None));
        assert!(may_have_waited(ms(3600), Some(ms(2500))));
    }

    #[test]
    fn a_power_off_that_begins_late_ends_within_its_shortest_delay() {
        for power_off in (4..60).map(Duration::from_secs) {
            let delay = shortest_delay(power_off.into()).duration();
            let lateness = (0..delay.as_secs()).map(Duration::from_secs);
            let latest = lateness.filter(|late| until_own_turn(*late, delay).is_zero()).max().unwrap();
            assert!(latest + power_off <= delay, "{power_off:?} with {delay:?}");
        }
    }
}
