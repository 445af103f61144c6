//! Checks that a DRBD configuration lets a write complete only on both disks, or with pkgctl's permission.

use crate::package::kind::DrbdResource;

/// Options that could lose acknowledged writes: their section, their default, and the values that are safe.
const OPTIONS: [(&str, &str, &str, &[&str]); 7] = [
    ("fencing", "disk", "dont-care", &[super::FENCING]),
    ("protocol", "net", "C", &["C", "c"]),
    ("allow-two-primaries", "net", "no", &["no"]),
    ("after-sb-0pri", "net", "disconnect", &["disconnect", "discard-zero-changes"]),
    ("after-sb-1pri", "net", "disconnect", &["disconnect", "discard-secondary", "consensus"]),
    ("after-sb-2pri", "net", "disconnect", &["disconnect"]),
    ("rr-conflict", "net", "disconnect", &["disconnect"]),
];

/// The changes that a configuration needs. `up` and `fence_peer` are the outputs of those commands with `--dry-run`, in which
/// drbdadm has merged the `common` section.
pub(super) fn remedies(drbd: &DrbdResource, up: &str, fence_peer: &str) -> Vec<String> {
    let mut remedies = Vec::new();
    for (option, section, default, safe) in OPTIONS {
        let value =
            |word: &str| Some(word.strip_prefix("--")?.strip_prefix(option)?.trim_start_matches('=').to_owned());
        if !safe.contains(&up.split_whitespace().find_map(value).as_deref().unwrap_or(default)) {
            remedies.push(format!("set `{section} {{ {option} {}; }}`", safe[0]));
        }
    }
    if !fence_peer.is_empty() {
        remedies.push("remove the fence-peer handler".to_owned());
    }
    let minors = up.lines().filter_map(|line| line.split(' ').skip_while(|word| *word != "new-minor").nth(2));
    match minors.collect::<Vec<_>>()[..] {
        [minor] if minor == drbd.minor.to_string() => {}
        [minor] => remedies.push(format!("write device = \"/dev/drbd{minor}\" in the package file")),
        _ => remedies.push("define exactly one volume".to_owned()),
    }
    remedies
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_unsafe_setting_is_named() {
        let drbd = DrbdResource { resource: "r0".to_owned(), minor: 0 };
        let safe = "drbdsetup-84 new-minor r0 0 0\ndrbdsetup-84 attach 0 /dev/b /dev/b internal \
                    --fencing=resource-and-stonith\ndrbdsetup-84 connect r0 a b --after-sb-1pri=discard-secondary";
        assert_eq!(remedies(&drbd, safe, ""), [""; 0]);
        let risky = "drbdsetup-84 new-minor r0 3 0\ndrbdsetup-84 connect r0 a b --allow-two-primaries --protocol=A";
        assert_eq!(
            remedies(&drbd, risky, "/bin/sh -c /usr/lib/drbd/crm-fence-peer.sh"),
            [
                "set `disk { fencing resource-and-stonith; }`",
                "set `net { protocol C; }`",
                "set `net { allow-two-primaries no; }`",
                "remove the fence-peer handler",
                "write device = \"/dev/drbd3\" in the package file",
            ]
        );
    }
}
