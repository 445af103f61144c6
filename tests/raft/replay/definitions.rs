//! Package definitions encode to the recorded bytes.
//!
//! Even the length matters: the state stores it for each earlier revision, and evicts revisions by it.

use std::fs;

use pkgctl::engine::base::codec;
use pkgctl::package::{Package, parse};
use serde::Deserialize;

use super::fixture;

#[derive(Deserialize)]
struct Case {
    name: String,
    /// The package file, if one can express the definition. JSON also accepts keys that do not apply to a kind.
    file: Option<String>,
    json: serde_json::Value,
    /// The encoded definition, in hexadecimal.
    bytes: String,
}

impl Case {
    fn decoded(&self) -> Package {
        codec::decode(&hex::decode(&self.bytes).unwrap()).unwrap_or_else(|error| panic!("{}: {error}", self.name))
    }

    fn assert_matches(&self, package: &Package) {
        assert_eq!(hex::encode(codec::encode(package)), self.bytes, "{}: {package:?}", self.name);
        // `apply` compares definitions, so a key that is dropped only when encoding would make members diverge.
        assert_eq!(*package, self.decoded(), "{}", self.name);
    }
}

fn cases() -> Vec<Case> {
    let text = fs::read_to_string(fixture("definitions/encoded.jsonl")).unwrap();
    let cases: Vec<Case> = text.lines().map(|line| serde_json::from_slice(line.as_bytes()).unwrap()).collect();
    assert!(cases.iter().any(|case| case.file.is_some()), "the fixture has no package files");
    cases
}

#[test]
fn package_files_encode_as_released() {
    for case in cases() {
        let Some(file) = &case.file else { continue };
        let text = fs::read_to_string(fixture(&format!("definitions/{file}"))).unwrap();
        case.assert_matches(&parse(file, &text).unwrap_or_else(|problems| panic!("{problems}")));
    }
}

#[test]
fn json_definitions_encode_as_released() {
    for case in cases() {
        let json = serde_json::to_vec(&case.json).unwrap();
        case.assert_matches(&serde_json::from_slice(&json).unwrap_or_else(|error| panic!("{}: {error}", case.name)));
    }
}

#[test]
fn stored_definitions_encode_back_to_the_same_bytes() {
    for case in cases() {
        case.assert_matches(&case.decoded());
    }
}
