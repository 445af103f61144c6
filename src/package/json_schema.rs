//! A JSON Schema of package files for editors, generated from the tables that also define the parser's keys and the reference.
//! It covers keys and types; `pkgctl check --offline` checks the rest.

use serde_json::{Map, Value, json};

use super::kind::{Field, KINDS, Schema};
use super::{check, constraints};

/// The JSON types for the beginnings of [`Field::takes`]. Everything else is a string.
const TYPES: &[(&str, &[&str])] = &[
    ("list", &["array"]),
    ("table", &["object"]),
    ("true or false", &["boolean"]),
    ("`true` or `false`", &["boolean"]),
    ("name or number", &["string", "integer"]),
    ("code, range or list", &["string", "integer", "array"]),
    ("string or file", &["string", "object"]),
];

pub(crate) fn json_schema() -> Value {
    let kinds: Vec<&str> = KINDS.iter().map(|kind| kind.word).collect();
    let mut package = properties(constraints::FIELDS);
    let strings = |about: &str| json!({"type": "array", "items": {"type": "string"}, "description": about});
    let own = json!({
        "name": {"type": "string", "description": "unique in the cluster"},
        "description": {"type": "string", "description": "free text"},
        "nodes": strings("eligible nodes in order of preference; [\"*\"] means all members except witnesses"),
        "ping": strings("prefer nodes that get a reply from one of these addresses"),
        "resource": {
            "type": "array",
            "minItems": 1,
            "description": "started in file order, stopped in reverse",
            "items": {
                "type": "object",
                "required": ["kind"],
                "properties": {"kind": {"enum": kinds}},
                "allOf": KINDS.iter().map(|kind| of_kind(kind)).collect::<Vec<_>>(),
            },
        },
    });
    package.extend(own.as_object().cloned().unwrap_or_default());
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "pkgctl package file",
        "type": "object",
        "required": ["name", "nodes", "resource"],
        "properties": package,
        "additionalProperties": false,
    })
}

fn of_kind(kind: &Schema) -> Value {
    let mut keys = properties(kind.fields);
    let timeout = |about: &str| json!({"type": "string", "default": kind.timeout.to_string(), "description": about});
    let common = json!({
        "kind": {"const": kind.word, "description": kind.about},
        "name": {"type": "string", "description": "unique in the package"},
        "on": {"enum": ["owner", "every-node"], "description": "where the resource runs"},
        "start_timeout": timeout("time limit for a start or a reload command"),
        "stop_timeout": timeout("time before a stop is forced"),
        "check": {"type": "object", "properties": properties(check::FIELDS), "additionalProperties": false},
    });
    keys.extend(common.as_object().cloned().unwrap_or_default());
    // Hooks can take the place of the script.
    let is_required = |field: &&Field| field.default == "required" && field.key != "script";
    let required: Vec<&str> = kind.fields.iter().filter(is_required).map(|field| field.key).collect();
    json!({
        "if": {"properties": {"kind": {"const": kind.word}}, "required": ["kind"]},
        "then": {"properties": keys, "required": required, "additionalProperties": false},
    })
}

fn properties(fields: &[Field]) -> Map<String, Value> {
    let property = |field: &Field| {
        let description = format!("{} ({}; default: {})", field.meaning, field.takes, field.default);
        (field.key.to_owned(), json!({"type": types(field.takes), "description": description}))
    };
    fields.iter().map(property).collect()
}

fn types(takes: &str) -> &'static [&'static str] {
    let is_range = takes.starts_with(|c: char| c.is_ascii_digit() || c == '-');
    let listed = TYPES.iter().find(|(beginning, _)| takes.starts_with(beginning)).map(|(_, types)| *types);
    listed.unwrap_or(if is_range { &["integer"] } else { &["string"] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{parse, to_toml};

    /// Validates with the keywords that the schema uses.
    fn is_valid(schema: &Value, value: &Value) -> bool {
        let actual = match value {
            Value::String(_) => "string",
            Value::Bool(_) => "boolean",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
            Value::Number(_) | Value::Null => "integer",
        };
        let list = |keyword: &str| schema[keyword].as_array().cloned();
        let has_valid_keys =
            value.as_object().into_iter().flatten().all(|(key, value)| match schema["properties"].get(key) {
                Some(property) => is_valid(property, value),
                None => schema["additionalProperties"] != false,
            });
        has_valid_keys
            && list("type")
                .map_or(schema["type"].is_null() || schema["type"] == actual, |types| types.contains(&actual.into()))
            && list("enum").is_none_or(|values| values.contains(value))
            && schema.get("const").is_none_or(|constant| constant == value)
            && list("required").into_iter().flatten().all(|key| value.get(key.as_str().unwrap()).is_some())
            && value.as_array().into_iter().flatten().all(|item| is_valid(&schema["items"], item))
            && list("allOf")
                .into_iter()
                .flatten()
                .all(|case| !is_valid(&case["if"], value) || is_valid(&case["then"], value))
    }

    fn accepts(text: &str) -> bool {
        is_valid(&json_schema(), &toml::from_str(text).unwrap())
    }

    #[test]
    fn every_template_and_every_kind_is_valid_as_written_and_as_shown() {
        let templates = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/pkg-templates")).unwrap();
        let templates = templates.map(|entry| std::fs::read_to_string(entry.unwrap().path()).unwrap());
        for text in templates.chain([include_str!("kind/all.toml").to_owned()]) {
            assert!(accepts(&text) && accepts(&to_toml(&parse("p", &text).unwrap())), "{text}");
        }
    }

    #[test]
    fn it_has_the_keys_of_the_parser_and_refuses_others() {
        let schema = json_schema();
        let mut keys = parse::KEYS.to_vec();
        keys.sort_unstable();
        let mut described: Vec<_> = schema["properties"].as_object().unwrap().keys().collect();
        described.sort_unstable();
        assert_eq!(described, keys);
        let program = "name = 'p'\nnodes = ['n']\n[[resource]]\nkind = 'program'\n";
        assert!(accepts(&format!("{program}command = ['/x']")));
        assert!(accepts(&(program.replace("program", "script") + "hooks = [{ when = ['owner'], command = ['/x'] }]")));
        for wrong in ["", "command = 7", "command = ['/x']\nusr = 'a'", "command = ['/x']\naddress = '10.0.0.1/8'"] {
            assert!(!accepts(&format!("{program}{wrong}")), "{wrong}");
        }
    }
}
