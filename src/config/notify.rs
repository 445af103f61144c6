//! Parses the notification targets, `[[notify]]` in `agent.toml`.

use std::collections::BTreeSet;
use std::fmt;

use toml::de::DeValue;
use url::Url;

use crate::engine::reporting::notice::{Choice, EVENTS, Severity, TARGETS_MAX};
use crate::package::PackageName;
use crate::package::file::suggest::choice;
use crate::package::file::{At, Diagnostics, Keys};
use crate::package::secret::Secret;

const KEYS: &[&str] = &["name", "command", "url", "format", "token", "routing_key", "severity", "events", "packages"];
const COMMAND: &str = "command = [\"/usr/local/bin/page-me\"]";
const URL: &str = "url = \"https://hooks.example.org/pkgctl\"";
const PAGERDUTY_URL: &str = "https://events.pagerduty.com/v2/enqueue";
const FORMATS: [(&str, Format); 6] = [
    ("json", Format::Json),
    ("slack", Format::Slack),
    ("teams", Format::Teams),
    ("discord", Format::Discord),
    ("pagerduty", Format::PagerDuty),
    ("ntfy", Format::Ntfy),
];

/// A recipient of notifications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The key under which the cluster records delivery progress.
    pub name: String,
    pub way: Channel,
    /// Selects the events to send.
    pub choice: Choice,
}

/// How notifications are delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Channel {
    /// A program with its arguments, which reads JSON.
    Command(Vec<String>),
    /// A URL to which JSON is posted.
    Webhook {
        url: String,
        /// Send only a `text` field, as Slack and compatible services expect.
        slack: bool,
    },
    /// A webhook with another format, a token, or a URL from a file.
    Service(Webhook),
}

/// The settings of a webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Webhook {
    pub(crate) url: Secret,
    pub(crate) format: Format,
    /// PagerDuty's routing key, or a bearer token for the other formats.
    pub(crate) token: Option<Secret>,
}

/// The service whose request format a webhook uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Slack,
    Teams,
    Discord,
    PagerDuty,
    Ntfy,
}

impl Channel {
    /// Whether the receiver opens incidents that must be resolved.
    pub(crate) fn tracks_incidents(&self) -> bool {
        matches!(self, Channel::Service(Webhook { format: Format::PagerDuty, .. }))
    }
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Channel::Command(words) => f.write_str(words.first().map_or("", String::as_str)),
            // Show only the host: the rest of the URL often contains a secret.
            Channel::Webhook { url, .. } | Channel::Service(Webhook { url: Secret::Text(url), .. }) => {
                f.write_str(&host(url).unwrap_or_default())
            }
            Channel::Service(Webhook { url: Secret::File { file }, .. }) => f.write_str(file),
        }
    }
}

/// The host of a valid HTTP or HTTPS URL.
fn host(url: &str) -> Option<String> {
    Url::parse(url).ok().filter(|url| matches!(url.scheme(), "http" | "https"))?.host_str().map(str::to_owned)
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
    let misplaced = |key: &str| {
        super::KEYS.contains(&key).then(|| "this is a top-level key: move it above the first [[notify]]".to_owned())
    };
    keys.check(KEYS, misplaced, report);
    let owned = |all: Vec<At<&str>>| all.into_iter().map(|one| (*one.get_ref()).to_owned()).collect::<Vec<_>>();
    let command = keys.texts("command", COMMAND, report);
    let format = format(keys, report);
    let default_url = (format == Format::PagerDuty && command.is_none())
        .then(|| At::new(header.clone(), Secret::Text(PAGERDUTY_URL.to_owned())));
    let url =
        keys.get("url").map_or(default_url, |url| Some(At::new(url.span(), Secret::read(url, "url", URL, report)?)));
    let token = token(keys, format, report);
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
            if token.is_some() {
                report.add(
                    command.span(),
                    "a [[notify]] with 'command' takes no 'token' or 'routing_key'",
                    "remove it",
                );
            }
            Channel::Command(words)
        }
        (None, Some(url)) => webhook(url, format, token, report),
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
    Some(Target { name: name.unwrap_or_else(|| way.to_string()), way, choice: event_filter(keys, report) })
}

fn webhook(url: At<Secret>, format: Format, token: Option<Secret>, report: &mut Diagnostics) -> Channel {
    if let Secret::Text(text) = url.get_ref() {
        let has_credentials = Url::parse(text).is_ok_and(|url| url.authority().contains('@'));
        if host(text).is_none() {
            report.add(url.span(), "'url' must be a full http:// or https:// URL", format!("write {URL}"));
        } else if has_credentials && token.is_some() && format != Format::PagerDuty {
            report.add(
                url.span(),
                "a [[notify]] cannot have both credentials in 'url' and a 'token'",
                "remove one of them",
            );
        }
    }
    match (url.into_inner(), format, token) {
        (Secret::Text(url), Format::Json | Format::Slack, None) => {
            Channel::Webhook { url, slack: format == Format::Slack }
        }
        (url, format, token) => Channel::Service(Webhook { url, format, token }),
    }
}

fn format(keys: &Keys<'_>, report: &mut Diagnostics) -> Format {
    let given = super::word(keys, "format", &FORMATS.map(|(word, _)| word), report);
    FORMATS.into_iter().find(|(word, _)| given.as_deref() == Some(word)).map_or(Format::Json, |(_, format)| format)
}

fn token(keys: &Keys<'_>, format: Format, report: &mut Diagnostics) -> Option<Secret> {
    let (key, other) = if format == Format::PagerDuty { ("routing_key", "token") } else { ("token", "routing_key") };
    if let Some(value) = keys.get(other) {
        let remedy = "use 'routing_key' with format = \"pagerduty\", and 'token' with other formats";
        report.add(value.span(), format!("'{other}' does not apply to this format"), remedy);
    } else if format == Format::PagerDuty {
        keys.need(key, "routing_key = { file = \"/etc/pkgctl/secrets/pagerduty\" }", report);
    }
    Secret::of(keys, key, report)
}

fn event_filter(keys: &Keys<'_>, report: &mut Diagnostics) -> Choice {
    let severity = super::word(keys, "severity", &["info", "warning", "critical"], report);
    let severity = severity.and_then(|word| word.parse::<Severity>().ok()).unwrap_or_default();
    let known: Vec<&str> = EVENTS.iter().map(|(what, _)| *what).collect();
    let mut events = BTreeSet::new();
    for one in keys.texts("events", "events = [\"failed\", \"held\"]", report).map_or_default(At::into_inner) {
        if known.contains(one.get_ref()) {
            events.insert((*one.get_ref()).to_owned());
        } else {
            report.add(
                one.span(),
                format!("unknown notification event '{}'", one.get_ref().escape_debug()),
                format!("write one of {}", choice(&known)),
            );
        }
    }
    let mut packages = BTreeSet::new();
    for one in keys.texts("packages", "packages = [\"db\"]", report).map_or_default(At::into_inner) {
        packages.extend(crate::package::file::keys::name::<PackageName>(&one, report));
    }
    Choice { severity, events, packages }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::config::Config;

    #[test]
    fn targets_have_a_channel_a_filter_and_a_default_name() {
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
        assert_matches!(&hook.way, Channel::Webhook { slack: true, .. });
    }

    #[test]
    fn a_top_level_key_below_a_target_is_to_be_moved_up() {
        let remedy = |line: &str| {
            let text = format!("[[notify]]\ncommand = ['/bin/true']\n{line}\n");
            Config::parse("agent.toml", &text).unwrap_err().problems.remove(0).remedy
        };
        assert!(remedy("status_listen = '10.0.0.1:7421'").ends_with("move it above the first [[notify]]"));
        assert!(remedy("colour = 'red'").starts_with("remove it"));
    }

    #[test]
    fn the_default_name_contains_no_secret() {
        for (keys, name) in [
            ("url = \"https://SECRET@h.example?SECRET\"", "h.example"),
            ("url = \"http://bot:SECRET@[::1]:81/\"\nformat = \"ntfy\"", "[::1]"),
            ("url = { file = \"/etc/hook\" }", "/etc/hook"),
            ("format = \"pagerduty\"\nrouting_key = \"SECRET\"", "events.pagerduty.com"),
        ] {
            assert_eq!(Config::parse("agent.toml", &format!("[[notify]]\n{keys}")).unwrap().notify[0].name, name);
        }
    }

    #[test]
    fn invalid_targets_are_rejected() {
        for (text, words) in [
            ("notify = 7", "'notify' must be an array of tables"),
            ("[[notify]]\n", "neither 'command' nor 'url'"),
            ("[[notify]]\ncommand = [\"page\"]", "absolute path"),
            ("[[notify]]\nurl = \"hooks.example\"", "full http:// or https:// URL"),
            ("[[notify]]\ncommand = [\"/a\"]\nurl = \"https://b\"", "both 'command' and 'url'"),
            ("[[notify]]\ncommand = [\"/a\"]\nevents = [\"failover\"]", "unknown notification event 'failover'"),
            ("[[notify]]\nformat = \"pagerduty\"", "needs 'routing_key'"),
            ("[[notify]]\nurl = \"http://a\"\nrouting_key = \"k\"", "'routing_key' does not apply"),
            ("[[notify]]\nurl = \"http://u:p@a\"\ntoken = \"t\"", "both credentials in 'url' and a 'token'"),
            ("[[notify]]\nurl = { file = \"url\" }", "absolute path"),
            ("[[notify]]\ncommand = [\"/a\"]\nseverty = \"info\"", "severty"),
            ("[[notify]]\ncommand = [\"/a\"]\n[[notify]]\ncommand = [\"/a\"]", "two [[notify]] targets are named '/a'"),
        ] {
            let said = Config::parse("agent.toml", text).unwrap_err().to_string();
            assert!(said.contains(words), "{text}: {said}");
        }
    }
}
