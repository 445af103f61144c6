//! Replaces each `${...}` in a line of a script with a value from the current state.
//!
//! | placeholder | value |
//! |---|---|
//! | `${/POINTER}` | that part of the state's JSON form |
//! | `${first /POINTER}`, `${last /POINTER}` | the lowest or highest key of a map with numeric keys |
//! | `${id NODE}`, `${session NODE}` | a node's ID, or its live session |
//! | `${owner PACKAGE}`, `${token PACKAGE}` | the name of a package's owner, or its last fencing token |
//! | `${agreed}` | the agreement of every voter to an expiry |
//! | `${wall SECONDS}` | a time in the future |
//! | `${digest DIGIT}` | the digest of a join token |
//!
//! A value that does not exist becomes one that `apply` rejects, like that of a stale proposal.

use anyhow::{Context, Result, bail};
use pkgctl::engine::{Incarnation, NodeId, State};
use pkgctl::package::NodeName;
use serde_json::Value;

use crate::log::Log;

pub fn expand(log: &Log, line: &str) -> Result<String> {
    let mut line = line.to_owned();
    // The last placeholder contains no other, so nested ones are expanded from the inside.
    while let Some(start) = line.rfind("${") {
        let end = start + line[start..].find('}').context("a placeholder is not closed")?;
        let value = value_of(log, &line[start + 2..end])?;
        line.replace_range(start..=end, &value);
    }
    Ok(line)
}

pub fn node_id(state: &State, name: &str) -> Result<NodeId> {
    Ok(state.node_named(&NodeName::new(name)?).unwrap_or(NodeId(0)))
}

pub fn agreement(state: &State) -> Vec<(NodeId, Incarnation)> {
    state.voter_lives.iter().map(|(node, life)| (*node, life.incarnation)).collect()
}

fn value_of(log: &Log, placeholder: &str) -> Result<String> {
    let state = log.state();
    let words: Vec<&str> = placeholder.split_whitespace().collect();
    Ok(match words[..] {
        [pointer] if pointer.starts_with('/') => lookup(log, pointer),
        ["first", pointer] => numeric_keys(log, pointer).min().unwrap_or(0).to_string(),
        ["last", pointer] => numeric_keys(log, pointer).max().unwrap_or(0).to_string(),
        ["id", node] => node_id(state, node)?.to_string(),
        ["session", node] => state.session_of(node_id(state, node)?).map_or(0, |session| session.0).to_string(),
        ["owner", package] => {
            let node = lookup(log, &format!("/packages/{package}/owner/node"));
            state.nodes.get(&NodeId(node.parse()?)).map_or("nobody", |node| node.name.as_str()).to_owned()
        }
        ["token", package] => lookup(log, &format!("/packages/{package}/last_token")),
        ["agreed"] => serde_json::to_string(&agreement(state))?,
        ["wall", seconds] => (log.wall.0 + seconds.parse::<u64>()? * 1000).to_string(),
        ["digest", digit] => digit.repeat(64),
        _ => bail!("unknown placeholder `{placeholder}`"),
    })
}

fn lookup(log: &Log, pointer: &str) -> String {
    match log.view.pointer(pointer) {
        None | Some(Value::Null) => "0".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(value) => value.to_string(),
    }
}

fn numeric_keys<'l>(log: &'l Log, pointer: &str) -> impl Iterator<Item = u64> + use<'l> {
    let map = log.view.pointer(pointer).and_then(Value::as_object);
    map.into_iter().flatten().filter_map(|(key, _)| key.parse().ok())
}
