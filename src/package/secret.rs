//! Values that can come from a file on the node: `PASSWORD = { file = "/etc/app/password" }`. Only the path is stored.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use regex_lite::Regex;
use serde::{Deserialize, Serialize};
use toml::Value;
use toml::de::DeValue;

use super::file::keys::text;
use super::file::{At, Diagnostics, Keys};
use super::kind::MASK;

const EXAMPLE: &str = "{ file = \"/etc/pkgctl/secrets/NAME\" }";
const SECRET_NAME_PARTS: [&str; 10] =
    ["pass", "pwd", "phrase", "secret", "token", "key", "community", "credential", "bearer", "cookie"];
/// A name followed by a value, as in `NAME = "value"`, `"--name=value"` and `"--name", "value"`; or the password in a URL.
static LABELLED: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"([\w-]+)["']?\s*=\s*(?:"([^"]*)|'([^']*)|([^\s"',{}\[\]]+))|(--[\w-]+)",\s*"([^"]*)|://[^\s/@:]*:([^\s@]+)@"#;
    Regex::new(pattern).expect("the pattern is valid")
});

/// Whether the name of a setting marks its value as confidential.
pub(crate) fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_NAME_PARTS.iter().any(|part| name.contains(part))
}

/// Masks the secrets in a line of a file, character by character so that columns stay valid.
pub(crate) fn mask_line(line: &str) -> String {
    let mut hidden = Vec::new();
    let mut from = 0;
    while let Some(found) = LABELLED.captures_at(line, from) {
        let Some(value) = [2, 3, 4, 6, 7].into_iter().find_map(|group| found.get(group)) else { break };
        let name = found.get(1).or(found.get(5));
        if name.is_none_or(|name| is_secret_name(name.as_str())) {
            hidden.push(value.range());
        }
        // The value can contain further assignments.
        from = value.start();
    }
    line.char_indices().map(|(at, c)| if hidden.iter().any(|range| range.contains(&at)) { '*' } else { c }).collect()
}

/// A value that may be confidential.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Secret {
    /// The value itself.
    Text(String),
    /// The content of a file on the node that uses the value.
    File {
        /// An absolute path.
        file: String,
    },
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.file().unwrap_or(MASK))
    }
}

impl Secret {
    /// Reads a string or a `{ file = PATH }` table.
    pub(crate) fn read(value: &At<DeValue<'_>>, key: &str, example: &str, report: &mut Diagnostics) -> Option<Self> {
        let DeValue::Table(table) = value.get_ref() else {
            return text(value, key, example, report).map(|text| Self::Text((*text.get_ref()).to_owned()));
        };
        let keys = Keys::new(table, value.span(), "a file reference");
        if table.len() != 1 || keys.get("file").is_none() {
            let what = format!("'{key}' must be a string or a file reference");
            report.add(value.span(), what, format!("write {example} or {key} = {EXAMPLE}"));
            return None;
        }
        path(&keys, "file", report).map(|file| Self::File { file })
    }

    /// Reads an optional key.
    pub(crate) fn of(keys: &Keys<'_>, key: &str, report: &mut Diagnostics) -> Option<Self> {
        Self::read(keys.get(key)?, key, &format!("{key} = \"…\""), report)
    }

    pub(crate) fn file(&self) -> Option<&str> {
        match self {
            Self::Text(_) => None,
            Self::File { file } => Some(file),
        }
    }

    /// The value, given the contents of files by path.
    pub(crate) fn resolve<'a>(&'a self, files: &'a BTreeMap<String, String>) -> &'a str {
        match self {
            Self::Text(text) => text,
            Self::File { file } => files.get(file).map_or("", String::as_str),
        }
    }

    pub(crate) fn mask(&mut self) {
        *self = Self::Text(MASK.to_owned());
    }

    pub(crate) fn to_toml(&self) -> Value {
        match self {
            Self::Text(text) => text.as_str().into(),
            Self::File { file } => toml::Table::from_iter([("file".to_owned(), file.as_str().into())]).into(),
        }
    }
}

/// Reads an optional key that holds the absolute path of a file.
pub(crate) fn path(keys: &Keys<'_>, key: &str, report: &mut Diagnostics) -> Option<String> {
    let given = keys.text(key, &format!("{key} = \"/etc/pkgctl/NAME\""), report)?;
    let path = *given.get_ref();
    if !path.starts_with('/') || path.ends_with('/') {
        report.add(
            given.span(),
            format!("'{key}' must be the absolute path of a file"),
            "use a path that begins with /",
        );
        return None;
    }
    Some(path.to_owned())
}

/// File references in `environment` and `parameters`.
///
/// Those maps are public and hold plain strings. In memory, a reference is therefore the path after a NUL byte, which no
/// literal value can contain, and which makes `exec` fail if the reference is not resolved. It is serialized as a [`Secret`].
pub(crate) mod variables {
    use serde::{Deserializer, Serializer};

    use super::{BTreeMap, Deserialize, Secret, Value};

    type Variables = BTreeMap<String, String>;

    pub(crate) fn encode(secret: Secret) -> String {
        match secret {
            Secret::Text(text) => text,
            Secret::File { file } => format!("\0{file}"),
        }
    }

    fn decode(value: &str) -> Secret {
        file(value).map_or_else(|| Secret::Text(value.to_owned()), |file| Secret::File { file: file.to_owned() })
    }

    /// The path, if the value refers to a file.
    pub(crate) fn file(value: &str) -> Option<&str> {
        value.strip_prefix('\0')
    }

    pub(crate) fn files(variables: &Variables) -> impl Iterator<Item = &str> {
        variables.values().filter_map(|value| file(value))
    }

    pub(crate) fn literals(variables: &Variables) -> impl Iterator<Item = &str> {
        variables.values().map(String::as_str).filter(|value| file(value).is_none())
    }

    pub(crate) fn to_toml(variables: &Variables) -> Value {
        variables.iter().map(|(name, value)| (name.clone(), decode(value).to_toml())).collect::<toml::Table>().into()
    }

    pub(crate) fn serialize<S: Serializer>(variables: &Variables, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(variables.iter().map(|(name, value)| (name, decode(value))))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Variables, D::Error> {
        let secrets = BTreeMap::<String, Secret>::deserialize(deserializer)?;
        Ok(secrets.into_iter().map(|(name, secret)| (name, encode(secret))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{Secret, variables};
    use crate::package::{Package, Prerequisite, needs, parse, to_toml};

    fn program(environment: &str) -> String {
        format!(
            "name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\nenvironment = {environment}\n"
        )
    }

    #[test]
    fn a_file_reference_is_stored_as_its_path_and_required_on_every_node() {
        let agent = "[[resource]]\nkind = \"ocf\"\nagent = \"heartbeat:mysql\"\nparameters = { test_passwd = { file = \"/b\" } }";
        let package = parse("p", &(program("{ A = { file = \"/a\" }, B = \"b\" }") + agent)).unwrap();
        assert_eq!(parse("p", &to_toml(&package)).unwrap(), package);
        let json = serde_json::to_value(&package).unwrap();
        assert_eq!(json["resources"][0]["environment"], serde_json::json!({"A": {"file": "/a"}, "B": "b"}));
        assert_eq!(serde_json::from_value::<Package>(json).unwrap(), package);
        let things: Vec<Prerequisite> =
            needs(&package).into_iter().filter_map(|need| need.prerequisite().cloned()).collect();
        assert!(
            ["/a", "/b"].iter().all(|path| things.contains(&Prerequisite::Secret((*path).to_owned()))),
            "{things:?}"
        );
    }

    #[test]
    fn a_parse_error_does_not_quote_secrets() {
        for line in [
            "environment = { COLOUR = \"red\", DB_PASSWORD = \"hunter2\", N = 1 }",
            "environment = { COLOUR = \"red\", URL = \"postgres://app:hunter2@db/x\", N = 1 }",
            "enviroment = { COLOUR = \"red\", OPTIONS = \"-v --token=hunter2\" }",
            "comand = [\"red\", \"--password\", \"hunter2\"]",
            "environment = { COLOUR = \"red\", PASSWORD = \"hunter2 }",
        ] {
            let text = program("{}").replace("environment = {}", line);
            let problems = parse("p", &text).unwrap_err().to_string();
            assert!(
                problems.contains("red") && problems.contains("*******") && !problems.contains("hunter2"),
                "{problems}"
            );
        }
    }

    #[test]
    fn invalid_file_references_are_rejected() {
        for (environment, expected) in [
            ("{ A = { file = \"a\" } }", "absolute path"),
            ("{ A = { path = \"/a\" } }", "a string or a file reference"),
            ("{ A = { file = 1 } }", "must be a string"),
            ("{ A = \"\\u0000/etc/shadow\" }", "NUL byte"),
        ] {
            let problems = parse("p", &program(environment)).unwrap_err();
            assert!(problems.count() == 1 && problems.to_string().contains(expected), "{environment}: {problems}");
        }
    }

    #[test]
    fn a_file_reference_keeps_its_released_encoding() {
        assert_eq!(variables::encode(Secret::File { file: "/a".to_owned() }), "\0/a");
        assert_eq!(["\0/a", "/a"].map(variables::file), [Some("/a"), None]);
    }
}
