//! Check 4: no acknowledged write is lost. Every node has each stored package and the last value of every register, and
//! nothing that was rejected or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pkgctl::lab::wait_until;

use crate::api_client::{ApiClient, Response};
use crate::clients::{Stored, read};
use crate::history::Value;
use crate::testbed::{NODES, Testbed};

/// The timeout for a response from a healed cluster.
const WITHIN: Duration = Duration::from_secs(60);

/// The state that every node must have.
#[derive(Default)]
pub struct ExpectedState {
    pub stored: BTreeMap<String, Stored>,
    /// The acceptable values: the last one read, and those of open writes that may have replaced it.
    pub registers: BTreeMap<&'static str, BTreeSet<Value>>,
}

impl ExpectedState {
    /// Checks every node's own copy, once it has caught up.
    pub fn check(&self, testbed: &Testbed, api: &ApiClient) -> Result<()> {
        for node in NODES {
            let answer = || api.status(&testbed.socket(node));
            let status =
                wait_until(WITHIN, answer).with_context(|| format!("{node} does not answer after the heal"))?;
            let there: BTreeSet<&str> = status.packages.iter().map(|p| p.name.as_str()).collect();
            for (name, known) in &self.stored {
                match (known, there.contains(name.as_str())) {
                    (Stored::Yes, false) => bail!("lost: {name} was acknowledged and is not on {node}"),
                    (Stored::No, true) => bail!("{name} was refused or deleted, and is on {node}"),
                    (Stored::Yes, true) | (Stored::No, false) | (Stored::Unknown, _) => {}
                }
            }
            for (register, values) in &self.registers {
                let is = wait_until(WITHIN, || read(testbed, api, node, register)).map(|(value, _)| value);
                if !is.is_some_and(|is| values.contains(&is)) {
                    bail!("lost: {register} was one of {values:?} in the end, and is {is:?} on {node}");
                }
            }
        }
        Ok(())
    }

    /// Deletes the stored packages to limit the size of the state. Returns the number of acknowledged deletions, which
    /// later checks verify like other writes.
    pub fn delete_stored(&mut self, testbed: &Testbed, api: &ApiClient) -> usize {
        let mut deleted = 0;
        for (name, known) in self.stored.iter_mut().filter(|(_, known)| **known != Stored::No) {
            let Some(node) = NODES.iter().find(|node| testbed.is_on(node)) else { continue };
            let socket = testbed.socket(node);
            let path = format!("/v1/packages/{name}");
            let Response::Answer { status: 200, body } = api.request(&socket, "GET", &path, None) else { continue };
            let Ok(detail) = serde_json::from_slice::<pkgctl::api::types::PackageDetail>(&body) else { continue };
            let path = format!("{path}?revision={}", detail.view.revision);
            *known = match api.request(&socket, "DELETE", &path, None) {
                Response::Answer { status: 200, .. } => Stored::No,
                Response::Answer { .. } | Response::Unsent => *known,
                Response::Lost => Stored::Unknown,
            };
            deleted += usize::from(*known == Stored::No);
        }
        deleted
    }
}
