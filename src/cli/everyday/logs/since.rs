//! Parses `logs --since`: a duration, or a time as journalctl accepts it or as the log prints it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::cli::monitoring::history::lookback;
use crate::engine::WallMillis;
use crate::engine::reporting::package_log::format_timestamp;

const DAY_MS: u64 = 86_400_000;
/// The length of a date such as `2027-01-04`.
const DATE_BYTES: usize = 10;
const EXPECTED: &str = "expected a duration such as 10m, or a time such as today, 14:30 or \"2027-01-04 14:30:00\" \
                        (in UTC, unless it ends with an offset such as +02:00)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Since {
    pub time: WallMillis,
    /// Whether the user named no time zone, and may have meant local time.
    pub assumes_utc: bool,
}

#[expect(clippy::disallowed_methods, reason = "only the output depends on this clock")]
pub(super) fn from_argument(text: &str) -> Result<Since, &'static str> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    parse(text, WallMillis(millis(now))).ok_or(EXPECTED)
}

fn parse(text: &str, now: WallMillis) -> Option<Since> {
    let text = text.trim();
    let midnight = now.0 - now.0 % DAY_MS;
    match text {
        "now" => return Some(Since { time: now, assumes_utc: false }),
        "today" => return Some(Since { time: WallMillis(midnight), assumes_utc: true }),
        "yesterday" => return Some(Since { time: WallMillis(midnight.saturating_sub(DAY_MS)), assumes_utc: true }),
        _ => {}
    }
    let duration = text.strip_prefix('-').or(text.strip_suffix("ago")).unwrap_or(text);
    if let Ok(duration) = lookback(duration) {
        return Some(Since { time: WallMillis(now.0.saturating_sub(millis(duration))), assumes_utc: false });
    }
    parse_time(text, now)
}

/// Parses `[DATE] [HH:MM[:SS[.FFF]]] [ZONE]`.
fn parse_time(text: &str, now: WallMillis) -> Option<Since> {
    let (date, rest) = match text.split_at_checked(DATE_BYTES) {
        Some((date, rest)) if date.as_bytes()[4] == b'-' => (Some(date), rest.trim_start_matches(['T', ' '])),
        Some(_) | None => (None, text),
    };
    let zone_start = rest.find(|letter: char| !letter.is_ascii_digit() && !":.".contains(letter)).unwrap_or(rest.len());
    let (clock, zone) = rest.split_at(zone_start);
    let offset_ms = zone_offset_ms(zone.trim())?;
    let clock = match clock.matches(':').count() {
        0 if clock.is_empty() && date.is_some() => "00:00:00".to_owned(),
        1 => format!("{clock}:00"),
        _ => clock.to_owned(),
    };
    let padding = if clock.find(':') == Some(1) { "0" } else { "" };
    let today = format_timestamp(WallMillis(now.0.saturating_add_signed(offset_ms)));
    let date = date.unwrap_or(&today[..DATE_BYTES]);
    let time = humantime::parse_rfc3339(&format!("{date}T{padding}{clock}Z")).ok()?;
    let time = millis(time.duration_since(UNIX_EPOCH).ok()?).saturating_add_signed(-offset_ms);
    Some(Since { time: WallMillis(time), assumes_utc: zone.is_empty() })
}

/// How far a zone such as `+02:00`, `-0500` or `UTC` is ahead of UTC.
fn zone_offset_ms(zone: &str) -> Option<i64> {
    if matches!(zone, "" | "Z" | "UTC") {
        return Some(0);
    }
    let (sign, digits) = match zone.split_at_checked(1)? {
        ("+", digits) => (1, digits.replace(':', "")),
        ("-", digits) => (-1, digits.replace(':', "")),
        _ => return None,
    };
    let number = i64::from(digits.parse::<u16>().ok()?);
    let (hours, minutes) = match digits.len() {
        2 => (number, 0),
        4 => (number / 100, number % 100),
        _ => return None,
    };
    (hours < 24 && minutes < 60).then_some(sign * (hours * 60 + minutes) * 60_000)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-04 12:00 UTC.
    const NOW: WallMillis = WallMillis(1_799_064_000_000);

    #[test]
    fn since_accepts_durations_and_the_times_of_journalctl_and_the_log() {
        for (text, time, assumes_utc) in [
            ("now", "2027-01-04T12:00:00.000Z", false),
            ("10m", "2027-01-04T11:50:00.000Z", false),
            ("-1h", "2027-01-04T11:00:00.000Z", false),
            ("2 hours ago", "2027-01-04T10:00:00.000Z", false),
            ("yesterday", "2027-01-03T00:00:00.000Z", true),
            ("9:30", "2027-01-04T09:30:00.000Z", true),
            ("2027-01-02", "2027-01-02T00:00:00.000Z", true),
            ("2027-01-02 14:30", "2027-01-02T14:30:00.000Z", true),
            ("2027-01-02 14:30:05 UTC", "2027-01-02T14:30:05.000Z", false),
            ("2027-01-02T14:30:05.123Z", "2027-01-02T14:30:05.123Z", false),
            ("2027-01-02T14:30:05+02:00", "2027-01-02T12:30:05.000Z", false),
            ("06:00 -0500", "2027-01-04T11:00:00.000Z", false),
        ] {
            let since = parse(text, NOW).expect(text);
            assert_eq!((format_timestamp(since.time).as_str(), since.assumes_utc), (time, assumes_utc), "{text}");
        }
    }

    #[test]
    fn since_refuses_what_it_cannot_interpret() {
        for text in ["", "10", "soon", "25:00", "2027-02-30", "14:30 CET", "14:30+99", "ääääää"] {
            assert_eq!(parse(text, NOW), None, "{text}");
        }
    }
}
