//! Masks the secrets of fence devices: options whose name indicates a secret, and credentials in URLs.

use std::cmp::Reverse;
use std::ops::Range;

/// Displayed in place of a secret.
pub(crate) const MASK: &str = "********";
/// Separates a URL's scheme from its authority.
const SCHEME_END: &str = "://";

/// Whether an option's value is never shown.
pub(crate) fn is_secret(option: &str) -> bool {
    // Agents' metadata does not say which options are secret.
    crate::package::secret::is_secret_name(option)
}

/// The secrets in an option's value.
pub(crate) fn secrets_of(option: &str, value: &str) -> Vec<String> {
    if is_secret(option) {
        return vec![value.to_owned()];
    }
    let found = url_secrets(value);
    // An agent may print the password percent-encoded or decoded.
    found.into_iter().flat_map(|at| [value[at.clone()].to_owned(), decoded(&value[at])]).collect()
}

/// An option's value as it may be shown.
pub fn shown(option: &str, value: &str) -> String {
    if is_secret(option) { MASK.to_owned() } else { without_url_secrets(value) }
}

/// Like [`shown`], for a caller who may not see secrets: an option that is not known to be harmless is masked.
pub(crate) fn shown_if_harmless(option: &str, value: &str) -> String {
    const HARMLESS: [&str; 22] = [
        "cipher",
        "delay",
        "domain",
        "ip",
        "ipaddr",
        "ipport",
        "lanplus",
        "login_timeout",
        "method",
        "plug",
        "port",
        "power_timeout",
        "power_wait",
        "privlvl",
        "region",
        "retry_on",
        "shell_timeout",
        "ssl",
        "ssl_insecure",
        "ssl_secure",
        "verbose",
        "zone",
    ];
    if HARMLESS.contains(&option.replace('-', "_").as_str()) { shown(option, value) } else { MASK.to_owned() }
}

/// Masks `secrets` and all URL passwords in `text`. Longer secrets go first, so that a secret that contains another one
/// is masked completely.
pub(crate) fn strike<'a>(text: &str, secrets: impl Iterator<Item = &'a str>) -> String {
    let mut secrets: Vec<&str> = secrets.filter(|secret| !secret.is_empty()).collect();
    secrets.sort_by_key(|secret| Reverse(secret.len()));
    let struck = secrets.into_iter().fold(text.to_owned(), |text, secret| text.replace(secret, MASK));
    without_url_secrets(&struck)
}

fn without_url_secrets(text: &str) -> String {
    let mut out = text.to_owned();
    // Replace from the end, so that earlier ranges stay valid.
    for at in url_secrets(text).into_iter().rev() {
        out.replace_range(at, MASK);
    }
    out
}

/// The byte ranges of the URL passwords in `text`, in order.
fn url_secrets(text: &str) -> Vec<Range<usize>> {
    let mut found: Vec<Range<usize>> = Vec::new();
    for (mark, _) in text.match_indices(SCHEME_END) {
        let from = found.last().map_or(0, |last| last.end);
        found.extend(url_secret(text, mark).filter(|at| at.start >= from));
    }
    found
}

/// The password of the URL whose [`SCHEME_END`] is at offset `mark`. `ssh://root@host` has none; in
/// `https://token@host` it is `token`.
fn url_secret(text: &str, mark: usize) -> Option<Range<usize>> {
    let start = mark + SCHEME_END.len();
    let url = text[start..].split(char::is_whitespace).next()?;
    let authority = url.split(['/', '?', '#']).next()?;
    let user = match authority.rfind('@') {
        Some(end) => &url[..end],
        // The colon is not followed by a port number, so it starts a password with an unencoded `/`, `?` or `#`.
        None if !authority.split_once(':')?.1.bytes().all(|byte| byte.is_ascii_digit()) => &url[..url.rfind('@')?],
        None => return None,
    };
    let web = text[..mark].ends_with("http") || text[..mark].ends_with("https");
    let secret = match user.find(':') {
        Some(colon) => colon + 1,
        None if web => 0,
        None => return None,
    };
    (secret < user.len()).then(|| start + secret..start + user.len())
}

/// Decodes percent escapes such as `%41`.
fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_of_secrets_are_known_however_they_are_written() {
        let secret =
            ["passwd", "snmp_priv_passwd", "PWD", "passphrase", "token", "client-secret", "private_key", "api_key"];
        assert_eq!(secret.map(is_secret), [true; 8]);
        assert_eq!(["ip", "plug", "username", "lanplus", "ssl_insecure", "login_timeout"].map(is_secret), [false; 6]);
    }

    #[test]
    fn a_urls_password_is_not_shown_and_the_rest_of_it_is() {
        let cases = [
            ("https://admin:hunter2@bmc.example:8443/x?y=a@b", "https://admin:********@bmc.example:8443/x?y=a@b"),
            ("https://hunter2@bmc", "https://********@bmc"),
            ("https://admin:hun#ter/2@bmc/x", "https://admin:********@bmc/x"),
            ("http://a:b@h http://c:d@h", "http://a:********@h http://c:********@h"),
            ("qemu+ssh://root@host/system", "qemu+ssh://root@host/system"),
            ("https://bmc:8443/x@y", "https://bmc:8443/x@y"),
            ("https://bmc/x, mail admin@bmc", "https://bmc/x, mail admin@bmc"),
            ("https://:@bmc", "https://:@bmc"),
        ];
        for (value, wanted) in cases {
            assert_eq!(shown("url", value), wanted);
            assert_eq!(strike(value, [].into_iter()), wanted);
        }
    }

    #[test]
    fn a_url_password_is_masked_in_encoded_and_decoded_form() {
        let secrets = secrets_of("url", "https://admin:hunter%2f2@bmc");
        let said = strike("no login as admin with hunter/2 (hunter%2f2)", secrets.iter().map(String::as_str));
        assert_eq!(said, "no login as admin with ******** (********)");
    }

    proptest! {
        #[test]
        fn masking_never_panics_and_is_idempotent(text in "(http|s|://|:|@|/|%|#| |ä|4|[a-z]){0,40}") {
            let once = without_url_secrets(&text);
            prop_assert_eq!(without_url_secrets(&once), once.clone());
            drop(secrets_of("x", &text));
        }
    }

    #[test]
    fn a_viewer_sees_only_the_options_that_are_known_to_be_harmless() {
        for (option, value, expected) in
            [("ip", "10.0.0.9", "10.0.0.9"), ("snmp-auth", "x", MASK), ("username", "x", MASK)]
        {
            assert_eq!(shown_if_harmless(option, value), expected);
        }
    }
}
