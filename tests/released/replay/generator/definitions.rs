//! Records the encoded form of the package files in `definitions`, and of JSON definitions that no file can express.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use pkgctl::engine::codec;
use pkgctl::package::kind::KINDS;
use pkgctl::package::{Package, check, parse};
use serde_json::{Map, Value, json};

use crate::{files, stem};

const COMMON_RESOURCE_KEYS: [&str; 6] = ["kind", "name", "on", "start_timeout", "stop_timeout", "check"];

pub fn record(folder: &Path) -> Result<()> {
    let mut output = String::new();
    let mut used_keys = BTreeSet::new();
    let mut sample_of_kind = BTreeMap::new();
    for path in files(&folder.join("definitions"), "toml")? {
        let name = stem(&path);
        let text = fs::read_to_string(&path)?;
        let package = parse(&name, &text).map_err(|problems| anyhow!("{problems}"))?;
        note_keys(&serde_json::to_value(text.parse::<toml::Table>()?)?, &mut used_keys);
        for resource in &package.resources {
            sample_of_kind.entry(resource.kind.word()).or_insert(serde_json::to_value(resource)?);
        }
        let json = serde_json::to_value(&package)?;
        let case = json!({ "name": name, "file": format!("{name}.toml"), "json": json, "bytes": encoded(&package) });
        writeln!(output, "{case}")?;
    }
    check_keys(&used_keys)?;

    for (kind, sample) in &sample_of_kind {
        for (variation, keys) in shared_keys() {
            let name = format!("{kind} with {variation}");
            let mut resource = sample.as_object().cloned().unwrap_or_default();
            resource.extend(keys);
            let json = json!({ "name": "odd", "nodes": ["n1"], "resources": [resource] });
            let package = serde_json::from_slice(&serde_json::to_vec(&json)?).context(name.clone())?;
            writeln!(output, "{}", json!({ "name": name, "json": json, "bytes": encoded(&package) }))?;
        }
    }
    Ok(fs::write(folder.join("definitions/encoded.jsonl"), output)?)
}

fn encoded(package: &Package) -> String {
    hex::encode(codec::encode(package))
}

/// Combinations of the keys that the JSON form accepts for every kind. Decoding drops those that do not apply, and
/// `hooks` and `replication` decide whether others do.
fn shared_keys() -> [(&'static str, Map<String, Value>); 4] {
    let all = json!({
        "unfenced": true, "replication": "sync", "persistent": true, "force_unmount": true,
        "hooks": [{ "when": ["owner"], "command": ["/bin/hook"] }], "harmless": true,
        "announce": "route", "label": "eth0:a", "routes": [{ "to": "10.2.0.0/16" }], "ping": ["10.0.0.254"],
        "no_tickle": true, "source_destinations": ["10.3.0.0/16"], "source_for": ["10.4.0.0/16"],
        "validate": ["/bin/test"], "update_watch": 10_000, "compare_files": ["/etc/a"],
    });
    let defaults = json!({
        "unfenced": false, "replication": null, "persistent": false, "force_unmount": false,
        "hooks": [], "harmless": false, "announce": "arp", "label": null, "routes": [], "ping": [],
        "no_tickle": false, "source_destinations": [], "source_for": [],
        "validate": [], "update_watch": null, "compare_files": [], "on": "owner", "check": null, "unknown": 1,
    });
    let without = |keys: &Value, omitted: &[&str]| {
        let mut keys = keys.as_object().cloned().unwrap_or_default();
        keys.retain(|key, _| !omitted.contains(&key.as_str()));
        keys
    };
    [
        ("all shared keys", without(&all, &[])),
        ("all shared keys but hooks", without(&all, &["hooks"])),
        ("all shared keys but hooks and replication", without(&all, &["hooks", "replication"])),
        ("explicit defaults and an unknown key", without(&defaults, &[])),
    ]
}

/// Collects the keys of a file as `TABLE.KEY`, where a resource's table is named after its kind.
fn note_keys(file: &Value, used: &mut BTreeSet<String>) {
    let mut note = |table: &str, keys: &Value| {
        used.extend(keys.as_object().into_iter().flatten().map(|(key, _)| format!("{table}.{key}")));
    };
    note("package", file);
    for resource in file["resource"].as_array().into_iter().flatten() {
        note("resource", resource);
        note(resource["kind"].as_str().unwrap_or_default(), resource);
        note("check", &resource["check"]);
    }
}

fn check_keys(used: &BTreeSet<String>) -> Result<()> {
    let mut all = BTreeSet::new();
    all.extend(parse::KEYS.iter().map(|key| format!("package.{key}")));
    all.extend(COMMON_RESOURCE_KEYS.map(|key| format!("resource.{key}")));
    all.extend(check::FIELDS.iter().map(|field| format!("check.{}", field.key)));
    for kind in KINDS {
        all.extend(kind.fields.iter().map(|field| format!("{}.{}", kind.word, field.key)));
    }
    let missing: Vec<&String> = all.difference(used).collect();
    ensure!(missing.is_empty(), "no package file has the keys {missing:?}");
    eprintln!("the package files have all {} keys of all {} kinds", all.len(), KINDS.len());
    Ok(())
}
