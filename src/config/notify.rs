//! `[[notify]]` in `agent.toml`: who is told of what happens.

use std::collections::BTreeSet;
use std::fmt;

use toml::de::DeValue;

use crate::engine::notice::{Choice, EVENTS, Severity, TARGETS_MAX};
use crate::package::PackageName;
use crate::package::file::suggest::choice;
use crate::package::file::{At, Diagnostics, Keys};

const KEYS: &[&str] = &["name", "command", "url", "format", "severity", "events", "packages"];
const COMMAND: &str = "command = [\"/usr/local/bin/page-me\"]";
const URL: &str = "url = \"https://hooks.example.org/pkgctl\"";

/// Somebody who is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// By which the cluster remembers how far it was told.
    pub name: String,
    /// How.
    pub way: Channel,
    /// Of what.
    pub choice: Choice,
}

/// How somebody is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Channel {
    /// A program with its arguments, which reads JSON.
    Command(Vec<String>),
    /// An address to which JSON is posted.
    Webhook {
        /// It.
        url: String,
        /// Only a `text`, as Slack and those like it want it.
        slack: bool,
    },
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Channel::Command(words) => f.write_str(words.first().map_or("", String::as_str)),
            // The rest of the address is often its secret.
            Channel::Webhook { url, .. } => f.write_str(host(url).unwrap_or(url)),
        }
    }
}

/// The host of an address.
fn host(url: &str) -> Option<&str> {
    url.split_once("://")?.1.split(['/', ':', '?']).next()
}

pub(super) fn targets(keys: &Keys<'_>, report: &mut Diagnostics) -> Vec<Target> {
    let Some(given) = keys.get("notify") else { return Vec::new() };
    let elements = if let DeValue::Array(elements) = given.get_ref() { elements.iter().collect() } else { vec![given] };
    let mut all: Vec<Target> = Vec::new();
    for one in elements {
        let span = one.span();
        let DeValue::Table(table) = one.get_ref() else {
            report.add(span, "'notify' must be an array of tables", format!("write [[notify]] followed by {COMMAND}"));
            continue;
        };
        let keys = Keys::new(table, span.clone(), "a [[notify]]");
        let Some(target) = target(&keys, span.clone(), report) else { continue };
        if all.iter().any(|other| other.name == target.name) {
            let what = format!("two [[notify]] targets are named '{}'", target.name);
            report.add(span.clone(), what, "rename one of them: name = \"night-shift\"");
        }
        all.push(target);
    }
    if all.len() > TARGETS_MAX {
        report.add(
            given.span(),
            format!("there are {} [[notify]] targets", all.len()),
            format!("the maximum is {TARGETS_MAX}"),
        );
    }
    all
}

fn target(keys: &Keys<'_>, header: std::ops::Range<usize>, report: &mut Diagnostics) -> Option<Target> {
    keys.check(KEYS, |_| None, report);
    let owned = |all: Vec<At<&str>>| all.into_iter().map(|one| (*one.get_ref()).to_owned()).collect::<Vec<_>>();
    let command = keys.texts("command", COMMAND, report);
    let url = keys.text("url", URL, report);
    let way = match (command, url) {
        (Some(command), None) => {
            let words = owned(command.get_ref().clone());
            if !words.first().is_some_and(|program| program.starts_with('/')) {
                report.add(
                    command.span(),
                    "'command' must begin with the absolute path of a program",
                    format!("write {COMMAND}"),
                );
            }
            Channel::Command(words)
        }
        (None, Some(url)) => {
            let text = (*url.get_ref()).to_owned();
            if !(text.starts_with("https://") || text.starts_with("http://")) || host(&text).is_none_or(str::is_empty) {
                report.add(url.span(), "'url' must be a full http:// or https:// URL", format!("write {URL}"));
            }
            Channel::Webhook { url: text, slack: format(keys, report) }
        }
        (Some(_), Some(url)) => {
            report.add(
                url.span(),
                "a [[notify]] cannot have both 'command' and 'url'",
                "write one [[notify]] for each",
            );
            return None;
        }
        (None, None) => {
            if keys.get("command").is_none() && keys.get("url").is_none() {
                report.add(header, "a [[notify]] has neither 'command' nor 'url'", format!("write {COMMAND} or {URL}"));
            }
            return None;
        }
    };
    let name = keys.text("name", "name = \"night-shift\"", report).map(|name| (*name.get_ref()).to_owned());
    Some(Target { name: name.unwrap_or_else(|| way.to_string()), way, choice: chosen(keys, report) })
}

fn format(keys: &Keys<'_>, report: &mut Diagnostics) -> bool {
    let given = super::word(keys, "format", &["json", "slack"], report);
    given.as_deref() == Some("slack")
}

fn chosen(keys: &Keys<'_>, report: &mut Diagnostics) -> Choice {
    let severity = super::word(keys, "severity", &["info", "warning", "critical"], report);
    let severity = severity.and_then(|word| word.parse::<Severity>().ok()).unwrap_or_default();
    let known: Vec<&str> = EVENTS.iter().map(|(what, _)| *what).collect();
    let mut events = BTreeSet::new();
    for one in keys.texts("events", "events = [\"failed\", \"held\"]", report).map(At::into_inner).unwrap_or_default() {
        if known.contains(one.get_ref()) {
            events.insert((*one.get_ref()).to_owned());
        } else {
            report.add(
                one.span(),
                format!("unknown notification event '{}'", one.get_ref().escape_debug()),
                choice(&known),
            );
        }
    }
    let mut packages = BTreeSet::new();
    for one in keys.texts("packages", "packages = [\"db\"]", report).map(At::into_inner).unwrap_or_default() {
        packages.extend(crate::package::file::keys::name::<PackageName>(&one, report));
    }
    Choice { severity, events, packages }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn targets_have_a_way_a_choice_and_a_name_of_their_own() {
        let text = "[[notify]]\ncommand = [\"/bin/page\", \"-x\"]\n\n[[notify]]\nurl = \"https://h.example:1/s/SECRET\"\n\
                    format = \"slack\"\nseverity = \"critical\"\npackages = [\"db\"]\nevents = [\"held\"]\n";
        let config = Config::parse("agent.toml", text).unwrap();
        assert_eq!(config.notify[0].way, Channel::Command(vec!["/bin/page".to_owned(), "-x".to_owned()]));
        assert_eq!(config.notify[0].choice, Choice::default());
        let hook = &config.notify[1];
        assert_eq!(
            (hook.name.as_str(), hook.choice.severity),
            ("h.example", Severity::Critical),
            "no secret in a name"
        );
        assert!(matches!(&hook.way, Channel::Webhook { slack: true, .. }));
    }

    #[test]
    fn what_cannot_be_told_is_refused_with_what_to_write() {
        for (text, words) in [
            ("notify = 7", "'notify' must be an array of tables"),
            ("[[notify]]\n", "neither 'command' nor 'url'"),
            ("[[notify]]\ncommand = [\"page\"]", "absolute path"),
            ("[[notify]]\nurl = \"hooks.example\"", "full http:// or https:// URL"),
            ("[[notify]]\ncommand = [\"/a\"]\nurl = \"https://b\"", "both 'command' and 'url'"),
            ("[[notify]]\ncommand = [\"/a\"]\nevents = [\"failover\"]", "unknown notification event 'failover'"),
            ("[[notify]]\ncommand = [\"/a\"]\nseverty = \"info\"", "severty"),
            ("[[notify]]\ncommand = [\"/a\"]\n[[notify]]\ncommand = [\"/a\"]", "two [[notify]] targets are named '/a'"),
        ] {
            let said = Config::parse("agent.toml", text).unwrap_err().to_string();
            assert!(said.contains(words), "{text}: {said}");
        }
    }
}
