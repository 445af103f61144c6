//! "Did you mean" suggestions for unknown words.

use crate::package::pasted;

/// Synonyms from other cluster managers and common usage, each with pkgctl's key.
const SYNONYMS: &[(&str, &str)] = &[
    ("cmd", "command"),
    ("cidr_netmask", "address"),
    ("command", "script"),
    ("directory", "mount"),
    ("env", "environment"),
    ("fstype", "type"),
    ("interface", "device"),
    ("interval", "every"),
    ("ip", "address"),
    ("monitor", "check"),
    ("mount_point", "mount"),
    ("mountpoint", "mount"),
    ("nic", "device"),
    ("op", "check"),
    ("params", "parameters"),
    ("service", "unit"),
    ("vg", "group"),
    ("vgname", "group"),
    ("volgrpname", "group"),
];

/// The word in `known` of which `given` is a synonym.
pub(crate) fn also_called<'k>(given: &str, known: &[&'k str]) -> Option<&'k str> {
    let is_meant = |(called, meant): &&(&str, &str)| *called == given && known.contains(meant);
    SYNONYMS.iter().find(is_meant).map(|(_, meant)| *meant)
}

/// The known word that was most likely meant, if one is near enough.
pub(crate) fn nearest<'k>(given: &str, known: &[&'k str]) -> Option<&'k str> {
    const GIVEN_MAX_CHARS: usize = 40;
    let given = pasted::word(given).to_ascii_lowercase();
    if given.is_empty() || given.chars().count() > GIVEN_MAX_CHARS {
        return None;
    }
    if let Some(meant) = also_called(&given, known) {
        return Some(meant);
    }
    let (distance, best) = known.iter().map(|word| (strsim::osa_distance(&given, word), *word)).min()?;
    let near_enough = distance <= 1 + best.len().min(given.len()) / 5;
    near_enough.then_some(best)
}

/// Formats alternatives as `a, b or c`.
pub fn choice(known: &[&str]) -> String {
    match known {
        [] => String::new(),
        [only] => (*only).to_owned(),
        [first @ .., last] => format!("{} or {last}", first.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: &[&str] = &["address", "command", "device", "kind", "name", "start_timeout", "stop_timeout"];

    #[test]
    fn typos_and_synonyms_get_a_suggestion() {
        for (given, meant) in [
            ("adress", "address"),
            ("Address", "address"),
            ("knid", "kind"),
            ("comand", "command"),
            ("start-timeout", "start_timeout"),
            ("names", "name"),
            ("ｋｉｎｄ", "kind"),
            ("nic", "device"),
            ("Cmd", "command"),
        ] {
            assert_eq!(nearest(given, KEYS), Some(meant), "{given}");
        }
    }

    #[test]
    fn a_word_unlike_any_suggests_nothing() {
        for given in ["", "priority", "x", &"address".repeat(9)] {
            assert_eq!(nearest(given, KEYS), None, "{given}");
        }
    }

    #[test]
    fn a_choice_reads_as_a_sentence() {
        assert_eq!(choice(&["a"]), "a");
        assert_eq!(choice(&["a", "b", "c"]), "a, b or c");
    }
}
