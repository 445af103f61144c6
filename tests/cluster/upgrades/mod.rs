//! Upgrades of pkgctl itself, within a release and from earlier ones.

mod in_place;
mod releases;
mod stored_data;

use serde_json::Value;

/// The first line of the text that is JSON; null if there is none.
fn json_of(text: &str) -> Value {
    text.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap_or_default()
}
