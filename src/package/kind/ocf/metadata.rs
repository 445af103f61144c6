//! Reads an OCF agent's metadata (`AGENT meta-data`): its parameters and recommended timeouts.

use std::collections::BTreeMap;

use roxmltree::{Document, Node, ParsingOptions};

use crate::package::Millis;
use crate::package::file::suggest::nearest;
use crate::package::problem::quoted;
use crate::package::secret::variables;

/// Parameters that every agent accepts without declaring them.
const IMPLICIT_PARAMETERS: [&str; 3] = ["OCF_CHECK_LEVEL", "trace_dir", "trace_ra"];
/// The accepted spellings of booleans. Agents can silently treat any other word, such as `Yes`, as false.
const BOOLEANS: [&str; 18] = [
    "true", "True", "TRUE", "yes", "YES", "on", "ON", "1", "ja", "false", "False", "FALSE", "no", "NO", "off", "OFF",
    "0", "nein",
];

/// The result of checking a resource against its agent's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// Everything that is wrong with the given parameters.
    pub flaws: Vec<Flaw>,
    /// The agent's recommended minimum `start_timeout`.
    pub start: Option<Millis>,
    /// The recommended minimum `stop_timeout`.
    pub stop: Option<Millis>,
    /// The recommended minimum `timeout` of the health check.
    pub monitor: Option<Millis>,
}

/// A problem with the parameters or the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flaw {
    /// What is wrong.
    pub what: String,
    /// What to write instead.
    pub remedy: String,
}

/// Validates the `given` parameters against the output of the agent's `meta-data` action.
pub fn check(printed: &str, given: &BTreeMap<String, String>) -> Description {
    // Agents' metadata declares a DTD.
    let options = ParsingOptions { allow_dtd: true, ..ParsingOptions::default() };
    let document = match Document::parse_with_options(printed.trim(), options) {
        Ok(document) if document.root_element().has_tag_name("resource-agent") => document,
        Ok(document) => {
            return unreadable(&format!("the output begins with <{}>", document.root_element().tag_name().name()));
        }
        Err(error) => return unreadable(&error.to_string()),
    };
    let parameters: Vec<Parameter<'_>> = elements(&document, "parameter").filter_map(Parameter::read).collect();
    let unknown = given.keys().filter_map(|name| unknown(name, &parameters));
    let missing = parameters.iter().filter_map(|parameter| parameter.missing(given));
    let mistyped = parameters.iter().filter_map(|parameter| parameter.mistyped(given.get(parameter.name)?));
    let timeout = |action| {
        let actions = elements(&document, "action").filter(|node| node.attribute("name") == Some(action));
        // Deeper checks take longer, and run only on request.
        let plain = actions.filter(|node| node.attribute("depth").is_none_or(|depth| depth == "0"));
        plain.filter_map(|node| parse_timeout(node.attribute("timeout")?)).max()
    };
    Description {
        flaws: unknown.chain(missing).chain(mistyped).collect(),
        start: timeout("start"),
        stop: timeout("stop"),
        monitor: timeout("monitor"),
    }
}

fn unreadable(why: &str) -> Description {
    let what = format!("the OCF agent's meta-data is invalid: {why}");
    let remedy = "run the agent with the argument meta-data and check the output; it may be broken or not an OCF agent"
        .to_owned();
    Description { flaws: vec![Flaw { what, remedy }], ..Description::default() }
}

fn elements<'d>(document: &'d Document<'_>, name: &'static str) -> impl Iterator<Item = Node<'d, 'd>> {
    document.descendants().filter(move |node| node.has_tag_name(name))
}

/// Parses a timeout such as `20s` or `2min`. A bare number is in seconds.
fn parse_timeout(text: &str) -> Option<Millis> {
    match text.parse::<u64>() {
        Ok(secs) => secs.checked_mul(1000).map(Millis),
        Err(_) => text.parse().ok(),
    }
}

fn unknown(name: &str, parameters: &[Parameter<'_>]) -> Option<Flaw> {
    let known: Vec<&str> = parameters.iter().map(|parameter| parameter.name).collect();
    if known.contains(&name) || IMPLICIT_PARAMETERS.contains(&name) {
        return None;
    }
    let in_capitals = known.iter().copied().find(|known| known.eq_ignore_ascii_case(name));
    let remedy = match in_capitals.or_else(|| nearest(name, &known)) {
        Some(meant) => format!("did you mean '{meant}'?"),
        None if known.is_empty() => "remove it; the OCF agent takes no parameters".to_owned(),
        None => format!("remove it; valid parameters: {}", known.join(", ")),
    };
    Some(Flaw { what: format!("the OCF agent has no parameter {}", quoted(name)), remedy })
}

struct Parameter<'d> {
    name: &'d str,
    is_required: bool,
    /// The agent's short description.
    purpose: &'d str,
    kind: &'d str,
    default: Option<&'d str>,
}

impl<'d> Parameter<'d> {
    fn read(node: Node<'d, 'd>) -> Option<Self> {
        let child = |name| node.children().find(|child| child.has_tag_name(name));
        let content = child("content");
        Some(Self {
            name: node.attribute("name")?,
            is_required: matches!(node.attribute("required"), Some("1" | "true")),
            purpose: child("shortdesc").and_then(|node| node.text()).unwrap_or_default().trim(),
            kind: content.and_then(|node| node.attribute("type")).unwrap_or_default(),
            default: content.and_then(|node| node.attribute("default")),
        })
    }

    fn missing(&self, given: &BTreeMap<String, String>) -> Option<Flaw> {
        let Self { name, purpose, .. } = self;
        let is_there = given.get(*name).is_some_and(|value| !value.is_empty());
        if is_there || !self.is_required || self.default.is_some_and(|default| !default.is_empty()) {
            return None;
        }
        let remedy = format!("write parameters = {{ {name} = \"…\" }}");
        let remedy = if purpose.is_empty() { remedy } else { format!("{remedy}: {purpose}") };
        Some(Flaw { what: format!("the OCF agent needs the parameter '{name}'"), remedy })
    }

    fn mistyped(&self, value: &str) -> Option<Flaw> {
        let (is_fit, wanted, example): (fn(&str) -> bool, _, _) = match self.kind {
            "integer" => (is_integer, "a whole number", "10"),
            "boolean" => (|value| BOOLEANS.contains(&value), "true or false", "true"),
            _ => return None,
        };
        // Some agents declare the wrong type; do not enforce a type that the agent's own default violates.
        if is_fit(value) || variables::file(value).is_some() || self.default.is_some_and(|default| !is_fit(default)) {
            return None;
        }
        let Self { name, default, .. } = self;
        let what = format!("'{name}' must be {wanted}, not {}", quoted(value));
        Some(Flaw { what, remedy: format!("write for example {name} = {}", default.unwrap_or(example)) })
    }
}

fn is_integer(text: &str) -> bool {
    let digits = text.trim_prefix('-');
    !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRINTED: &str = r#"<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="share" version="1.0">
<parameters>
<parameter name="directory" required="1"><shortdesc lang="en"> What to share </shortdesc><content type="string" /></parameter>
<parameter name="SID" required="1"><content type="string" default="A1" /></parameter>
<parameter name="port"><content type="integer" default="80" /></parameter>
<parameter name="limit"><content type="integer" /></parameter>
<parameter name="dampen"><content type="integer" default="1s" /></parameter>
<parameter name="reuse"><content type="boolean" /></parameter>
</parameters>
<actions>
<action name="start" timeout="1m" />
<action name="stop" timeout="240" />
<action name="monitor" timeout="20s" interval="10s" depth="0" />
<action name="monitor" timeout="90s" interval="30s" depth="10" />
</actions>
</resource-agent>
"#;

    fn flaws(given: &[(&str, &str)]) -> Vec<(String, String)> {
        let given = given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        check(PRINTED, &given).flaws.into_iter().map(|flaw| (flaw.what, flaw.remedy)).collect()
    }

    #[test]
    fn good_parameters_have_no_flaw_and_times_come_with_and_without_a_unit() {
        let given = [("directory", "/srv"), ("port", "-1"), ("dampen", "5s"), ("reuse", "on"), ("trace_ra", "1")];
        assert_eq!(flaws(&given), []);
        let Description { start, stop, monitor, .. } = check(PRINTED, &BTreeMap::new());
        assert_eq!((start, stop, monitor), (Some(Millis(60_000)), Some(Millis(240_000)), Some(Millis(20_000))));
    }

    #[test]
    fn all_flaws_are_reported_together_with_remedies() {
        let found = flaws(&[("directry", "/srv"), ("sid", "B1"), ("port", "http"), ("limit", ""), ("reuse", "Yes")]);
        let wanted = [
            ("no parameter 'directry'", "did you mean 'directory'?"),
            ("no parameter 'sid'", "did you mean 'SID'?"),
            ("needs the parameter 'directory'", "directory = \"…\" }: What to share"),
            ("'port' must be a whole number, not 'http'", "port = 80"),
            ("'limit' must be a whole number, not ''", "limit = 10"),
            ("'reuse' must be true or false, not 'Yes'", "reuse = true"),
        ];
        assert_eq!(found.len(), wanted.len(), "{found:?}");
        for ((what, remedy), (part, written)) in found.iter().zip(wanted) {
            assert!(what.contains(part) && remedy.contains(written), "{what}: {remedy}");
        }
        let far = flaws(&[("directory", "/srv"), ("colour", "red")]);
        assert!(far.len() == 1 && far[0].1.contains("valid parameters: directory, SID, port"), "{far:?}");
    }

    #[test]
    fn invalid_metadata_gives_one_flaw_with_the_reason() {
        for (printed, why) in [
            ("", "root"),
            ("Usage: share {start|stop}", "unknown token"),
            ("<resource-agent><parameters></resource-agent>", "expected 'parameters' tag"),
            ("<html></html>", "begins with <html>"),
        ] {
            let description = check(printed, &BTreeMap::from([("a".to_owned(), "b".to_owned())]));
            assert!(
                description.flaws.len() == 1 && description.flaws[0].what.contains(why),
                "{printed:?}: {description:?}"
            );
            assert!(description.start.is_none());
        }
    }
}
