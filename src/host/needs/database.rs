//! Checks a node's PostgreSQL or Redis installation, or a moved copy, in a separate process.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use ipnet::IpNet;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::process::Command;
use tokio::time::timeout;

use super::CHECK_TIMEOUT;
use crate::engine::replication::{Adoption, CopyId};
use crate::package::{NodeProblem, Package};
use crate::resource::replica::{
    ADOPTER, ADOPTION_VARIABLE, ADOPTION_WITHIN, CopyQuestion, DEFINITION_VARIABLE, INSPECTION_WITHIN, INSPECTOR,
    INTENDED_VARIABLE, IntendedNetworks, QUESTION_VARIABLE,
};

type Inspection = Shared<BoxFuture<'static, Option<Vec<NodeProblem>>>>;

/// Inspections in progress, keyed by package definition. On a busy node one can outlast its request, and the next
/// request joins it.
static RUNNING: Mutex<BTreeMap<String, Inspection>> = Mutex::new(BTreeMap::new());

pub(crate) async fn findings(package: &Package, nodes: Vec<IpAddr>) -> Vec<NodeProblem> {
    let Some((resource, service)) = package.replicated() else { return Vec::new() };
    let Some(product) = service.capabilities().inspected_product else { return Vec::new() };
    let addresses = package.resources.iter().filter_map(|resource| resource.hold().address());
    let subnets = addresses.filter_map(|ip| IpNet::new(ip.address, ip.prefix).ok());
    let intended = IntendedNetworks { nodes, package: subnets.collect() };
    let inspection = join_or_start(json!(package).to_string(), intended);
    timeout(CHECK_TIMEOUT, inspection).await.ok().flatten().unwrap_or_else(|| {
        vec![NodeProblem::incomplete(
            resource.name.clone(),
            &format!("the check of the {product} installation did not complete"),
        )]
    })
}

fn join_or_start(definition: String, intended: IntendedNetworks) -> Inspection {
    let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    running.retain(|_, inspection| inspection.peek().is_none());
    let inspection =
        running.entry(definition.clone()).or_insert_with(|| inspect(definition, intended).boxed().shared());
    tokio::spawn(inspection.clone());
    inspection.clone()
}

async fn inspect(definition: String, intended: IntendedNetworks) -> Option<Vec<NodeProblem>> {
    let input = [(DEFINITION_VARIABLE, definition), (INTENDED_VARIABLE, json!(intended).to_string())];
    serde_json::from_slice(&run(INSPECTOR, &input, INSPECTION_WITHIN).await?).ok()
}

/// The inspector's answer about the copy on this node. None if it has none.
pub(crate) async fn ask<T: DeserializeOwned>(question: CopyQuestion, package: &Package) -> Option<T> {
    let input = [(DEFINITION_VARIABLE, json!(package).to_string()), (QUESTION_VARIABLE, json!(question).to_string())];
    serde_json::from_slice(&run(INSPECTOR, &input, INSPECTION_WITHIN).await?).ok()?
}

/// Verifies the copy on this node and accepts it locally. Returns its id.
pub(crate) async fn adopt(adoption: &Adoption) -> Result<CopyId, String> {
    let output = run(ADOPTER, &[(ADOPTION_VARIABLE, json!(adoption).to_string())], ADOPTION_WITHIN).await;
    let result = output.and_then(|output| serde_json::from_slice(&output).ok());
    result.unwrap_or_else(|| Err("the check of its files did not complete; retry".to_owned()))
}

/// Returns the output of an internal command. Unlike the arguments, its environment is hidden from other users.
async fn run(role: &str, variables: &[(&str, String)], limit: Duration) -> Option<Vec<u8>> {
    let mut command = Command::new("/proc/self/exe");
    command.arg(role).envs(variables.iter().cloned()).env_remove("TMPDIR");
    command.current_dir("/").stdin(Stdio::null()).kill_on_drop(true);
    Some(timeout(limit, command.output()).await.ok()?.ok()?.stdout)
}
