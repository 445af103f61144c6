//! Pacemaker's rules for booleans, scores, durations and roles. Each parser returns `None` for an invalid value.

use crate::package::Millis;

/// The score that means "must"; its negative means "must not".
pub const INFINITY: i64 = 1_000_000;

pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

pub fn number(text: &str) -> Option<u32> {
    text.trim().parse().ok()
}

pub fn score(text: &str) -> Option<i64> {
    match text.trim().to_ascii_uppercase().as_str() {
        "INFINITY" | "+INFINITY" => Some(INFINITY),
        "-INFINITY" => Some(-INFINITY),
        other => other.parse().ok().map(|score: i64| score.clamp(-INFINITY, INFINITY)),
    }
}

/// A ban outweighs everything, even INFINITY.
pub(crate) fn add_scores(one: i64, other: i64) -> i64 {
    match (one.min(other), one.max(other)) {
        (least, _) if least <= -INFINITY => -INFINITY,
        (_, most) if most >= INFINITY => INFINITY,
        _ => (one + other).clamp(-INFINITY, INFINITY),
    }
}

/// `20`, `20s`, `500ms`, `2min`, `PT1M30S`.
pub fn duration(text: &str) -> Option<Millis> {
    let text = text.trim();
    if let Some(time) = text.strip_prefix("PT") {
        return time
            .split_inclusive(['H', 'M', 'S'])
            .try_fold(Millis(0), |sum, part| Some(Millis(sum.0.saturating_add(with_unit(part)?.0))));
    }
    with_unit(text)
}

fn with_unit(text: &str) -> Option<Millis> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "s" | "sec" => 1000,
        "ms" | "msec" => 1,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    Some(Millis(digits.parse::<u64>().ok()?.saturating_mul(unit)))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Stopped,
    Started,
    Promoted,
    Unpromoted,
}

pub fn role(text: &str) -> Option<Role> {
    match text.trim().to_ascii_lowercase().as_str() {
        "stopped" => Some(Role::Stopped),
        "started" => Some(Role::Started),
        "promoted" | "master" => Some(Role::Promoted),
        "unpromoted" | "slave" => Some(Role::Unpromoted),
        _ => None,
    }
}
