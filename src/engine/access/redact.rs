//! Removes secrets from bug reports and package logs.
//!
//! pkgctl cannot know which arguments or variables are secret. A bug report therefore loses all values that are passed to
//! programs, and the parts of them that a program is likely to print separately. That would make a log useless to an
//! operator, so a log loses only the values that come from files or are named as secrets.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Range;

use percent_encoding::percent_decode_str;
use toml::Value;

use crate::engine::State;
use crate::engine::membership::fence::secret::{MASK, is_secret, secrets_of, strike};
use crate::package::{Package, PackageName};

/// Shorter values, such as `1` or `on`, occur everywhere. They are removed only if their name marks them as secret.
const LENGTH_MIN: usize = 4;
/// A shorter lowercase word within a value is assumed to be a command or a path component.
const PLAIN_WORD_MAX: usize = 11;
/// Settings of checks and notification targets that are never secret.
const PUBLIC_KEYS: &[&str] = &["name", "format", "severity", "events", "packages", "tcp", "status", "every", "timeout"];

/// The secrets known to one node.
#[derive(Default)]
pub(crate) struct Redactor {
    secrets: BTreeSet<String>,
    /// Settings of the form `{ file = PATH }` refer to these.
    files: BTreeSet<String>,
    /// Values that are not named as secrets are kept.
    is_selective: bool,
}

impl Redactor {
    /// Collects the secrets in package definitions, fence devices and `local`, the node's own sensitive settings.
    pub(crate) fn new(state: &State, local: &[Value]) -> Self {
        let mut redactor = Self::default();
        state.packages.values().for_each(|entry| redactor.add_package(&entry.definition));
        for (name, value) in state.all_fence_devices().flat_map(|device| &device.options) {
            redactor.secrets.extend(secrets_of(name, value));
            redactor.add_value(name, value);
        }
        for value in local.iter() {
            redactor.add_setting("", value, true);
        }
        let nodes = state.nodes.values().map(|node| node.name.as_str());
        for name in nodes.chain(state.packages.keys().map(|name| name.as_str())) {
            redactor.secrets.remove(name);
        }
        redactor
    }

    /// Collects the secrets that are masked in a package's log. During an update, two definitions are in use.
    pub(crate) fn for_log(state: &State, package: &PackageName) -> Self {
        let mut redactor = Self { is_selective: true, ..Self::default() };
        let stored = state.packages.get(package).map(|entry| &entry.definition);
        let previous = state.rollout_progress(package).map(|progress| &progress.from);
        stored.into_iter().chain(previous).for_each(|definition| redactor.add_package(definition));
        redactor
    }

    fn add_package(&mut self, package: &Package) {
        for resource in &package.resources {
            for (key, value) in resource.values() {
                if matches!(key, "command" | "environment" | "parameters") {
                    self.add_setting(key, &value, false);
                }
            }
            resource.check.iter().for_each(|check| self.add_setting("check", &check.value(), true));
        }
    }

    /// The files that contain further secrets, for the caller to read and pass to [`Self::add_secret`].
    pub(crate) fn files(&self) -> Vec<String> {
        self.files.iter().cloned().collect()
    }

    pub(crate) fn add_secret(&mut self, text: &str) {
        text.lines().for_each(|line| self.add_value("secret", line.trim()));
    }

    /// `own_keys` says that the keys of a table are pkgctl's, as opposed to names that the user chose.
    fn add_setting(&mut self, key: &str, value: &Value, own_keys: bool) {
        match value {
            Value::String(text) => self.add_value(key, text),
            Value::Array(items) if key == "command" => {
                // The program's path is public. An argument is named by the option before it.
                let words: Vec<&str> = items.iter().filter_map(Value::as_str).collect();
                words.windows(2).for_each(|pair| self.add_value(pair[0], pair[1]));
            }
            Value::Array(items) => items.iter().for_each(|item| self.add_setting(key, item, own_keys)),
            Value::Table(table) => {
                if !matches!(key, "environment" | "parameters") {
                    self.files.extend(table.get("file").and_then(Value::as_str).map(str::to_owned));
                }
                for (key, value) in table.iter().filter(|(key, _)| !(own_keys && PUBLIC_KEYS.contains(&key.as_str()))) {
                    self.add_setting(key, value, false);
                }
            }
            Value::Integer(_) | Value::Float(_) | Value::Boolean(_) | Value::Datetime(_) => {}
        }
    }

    fn add_value(&mut self, name: &str, value: &str) {
        if self.is_selective {
            // A preceding argument does not name this value if it is a path or has a value of its own.
            let is_named = !name.contains(['/', '=', ' ']);
            let mut found = secrets_of(if is_named { name } else { "" }, value);
            found.extend(labelled(value).into_iter().map(|at| value[at].to_owned()));
            found.iter().filter(|secret| secret.len() >= LENGTH_MIN).for_each(|secret| self.insert(secret));
            return;
        }
        if value.len() >= LENGTH_MIN || (is_secret(name) && !value.starts_with('-')) {
            self.insert(value);
        }
        // An option with its value attached, as in `mysql -pSECRET`.
        if let Some(attached) = value.strip_prefix('-').filter(|rest| !rest.starts_with('-')).and_then(|v| v.get(1..))
            && attached.len() >= LENGTH_MIN
        {
            self.insert(attached);
        }
        let mut previous = "";
        for (separator, word) in words(value) {
            let is_plain = word.len() <= PLAIN_WORD_MAX && word.bytes().all(|byte| byte.is_ascii_lowercase());
            let is_port = word.len() <= 5 && word.bytes().all(|byte| byte.is_ascii_digit());
            let is_assigned = separator.ends_with(['=', ':']);
            if word.len() >= LENGTH_MIN && (is_secret(previous) || (!is_port && (is_assigned || !is_plain))) {
                self.insert(word);
            }
            previous = word;
        }
    }

    /// Adds a secret as written, percent-decoded and escaped for JSON.
    fn insert(&mut self, secret: &str) {
        if matches!(secret.trim(), "" | "true" | "false") || secret.parse::<IpAddr>().is_ok() {
            return;
        }
        let decoded = percent_decode_str(secret).decode_utf8_lossy().into_owned();
        let escaped = secret.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        self.secrets.extend([secret.to_owned(), decoded, escaped]);
    }

    /// The length of the longest known secret, in bytes.
    pub(crate) fn longest(&self) -> usize {
        self.secrets.iter().map(String::len).max().unwrap_or(0)
    }

    /// Returns `log[window]` with the known secrets masked, including those that cross an edge of the window.
    pub(crate) fn mask(&self, log: &[u8], window: Range<usize>) -> Vec<u8> {
        let mut is_hidden = vec![false; log.len()];
        for secret in self.secrets.iter().map(String::as_bytes) {
            for (at, _) in log.windows(secret.len()).enumerate().filter(|(_, bytes)| *bytes == secret) {
                is_hidden[at..at + secret.len()].fill(true);
            }
        }
        let mut masked = Vec::with_capacity(window.len());
        for at in window.clone() {
            if !is_hidden[at] {
                masked.push(log[at]);
            } else if at == window.start || !is_hidden[at - 1] {
                masked.extend(MASK.as_bytes());
            }
        }
        masked
    }

    /// Removes the known secrets, quoted program output, and values that are labelled as secrets.
    pub(crate) fn redact(&self, text: &str) -> String {
        let text = text.split('\n').map(without_quoted).collect::<Vec<_>>().join("\n");
        // All matches are found before any is replaced, because they can overlap.
        let known = self.secrets.iter().flat_map(|secret| text.match_indices(secret.as_str()));
        let mut ranges: Vec<Range<usize>> = known.map(|(at, secret)| at..at + secret.len()).collect();
        ranges.extend(labelled(&text));
        ranges.sort_by_key(|range| range.start);
        let mut redacted = String::new();
        let mut end = 0;
        for range in ranges {
            if range.start > end || redacted.is_empty() {
                redacted.extend([&text[end..range.start], MASK]);
            }
            end = end.max(range.end);
        }
        // This also removes the passwords of unknown URLs.
        strike(&(redacted + &text[end..]), std::iter::empty())
    }
}

/// Splits text into words, each with the separators that precede it.
fn words(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_separator = |c: char| c.is_whitespace() || "=:/?&@,;\"'`()<>[]{}".contains(c);
    let mut rest = text;
    std::iter::from_fn(move || {
        let (separator, tail) = rest.split_at(rest.find(|c| !is_separator(c)).unwrap_or(rest.len()));
        let (word, tail) = tail.split_at(tail.find(is_separator).unwrap_or(tail.len()));
        rest = tail;
        (!separator.is_empty() || !word.is_empty()).then_some((separator, word))
    })
}

/// Quoted program output (`engine::reporting::output`) can be truncated or predate the current definition, so matching is not enough.
fn without_quoted(line: &str) -> String {
    let Some((before, quoted)) = line.split_once('‹') else { return line.to_owned() };
    format!("{before}‹{MASK}›{}", quoted.rsplit_once('›').map_or("", |(_, after)| after))
}

/// Finds the values in `password=VALUE`, `Bearer VALUE` and the like, which programs may have read from their own files.
fn labelled(text: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut label = "";
    let mut end = 0;
    for (separator, word) in words(text) {
        let start = end + separator.len();
        end = start + word.len();
        let is_scheme = ["bearer", "basic"].iter().any(|scheme| label.eq_ignore_ascii_case(scheme));
        // Fencing tokens are numbers, and are needed to understand a failover.
        let is_token = label.ends_with("token") && (word.bytes().all(|byte| byte.is_ascii_digit()) || word == "null");
        let is_assigned = separator.contains(['=', ':']) && !separator.contains(['{', '[']);
        if !word.is_empty()
            && !separator.contains('\n')
            && (is_scheme || (is_assigned && is_secret(label) && !is_token))
        {
            found.push(start..end);
        }
        label = word;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redactor(settings: &str) -> Redactor {
        Redactor::new(&State::default(), &[Value::Table(settings.parse().unwrap())])
    }

    #[test]
    fn values_and_their_parts_are_removed_in_every_spelling() {
        let redactor = redactor(
            r#"
            command = ["/bin/db", "-pswordfish", "--auth=opensesame", "--password", "abc", "say \"Xy\""]
            url = "https://admin:p%40ss@hooks.example/T0AB/Zq81?sig=plainword"
            environment = { name = "first\nSecond9" }
            "#,
        );
        for secret in ["swordfish", "opensesame", "abc", r#"say \"Xy\""#, "p@ss", "Zq81", "plainword", "Second9"] {
            assert_eq!(redactor.redact(&format!("got {secret}.")), format!("got {MASK}."));
        }
        assert_eq!(redactor.redact("password=first\nSecond9!"), format!("password={MASK}!"));
        let kept = "/bin/db is running on 10.0.0.1 with token 17\n\"token\": 17,";
        assert_eq!(redactor.redact(kept), kept);
    }

    #[test]
    fn unknown_secrets_are_removed_where_they_are_labelled_or_quoted() {
        for line in [
            "PASSWORD=hunter2 x",
            "\"api_key\": \"hunter2\"",
            "Bearer hunter2",
            "pg://u:hunter2@db",
            "failed: ‹hunter2",
        ] {
            assert!(!Redactor::default().redact(line).contains("hunter2"), "{line}");
        }
    }
}
