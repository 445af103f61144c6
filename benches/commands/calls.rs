//! The measured calls, in the order of a cluster's life.
//!
//! Commands whose work is independent of the packages, or needs hardware or replicated data, are left out.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::{Cluster, Cost};
use crate::nodes::retry;
use crate::packages;

/// A read counts with its cheapest run.
const READ_RUNS: usize = 3;

const READS: [&str; 25] = [
    "status",
    "status --json",
    "status --check",
    "status p0",
    "list",
    "show p0",
    "why p0",
    "logs p0",
    "history",
    "history p0",
    "history --changes",
    "check p0",
    "plan --lose n1",
    "plan --drain n1",
    "plan --worst",
    "plan p0 -f packages/p0.toml",
    "apply packages --dry-run",
    "maintenance",
    "cluster status",
    "node list",
    "node roll --dry-run -- true",
    "replica status",
    "fence list",
    "raft status",
    "doctor",
];

const CHANGES: [&str; 18] = [
    "move p0",
    "restart p0",
    "stop p0",
    "run p0",
    "edit p0",
    "init p0 -f packages/p0.toml --update",
    "maintenance on p0",
    "maintenance off p0",
    "maintenance on --all",
    "maintenance off --all",
    "node set n1 memory=100000",
    "kv set key value",
    "cluster backup backup",
    "cluster rotate-key",
    "node drain n1",
    "node undrain n1",
    "node roll -- true",
    "halt --all",
];

/// These wait for a change, or need a query.
const SKIPPED_ROUTES: [&str; 4] = ["/v1/changes", "/v1/plan", "/v1/watch/", "/v1/watch/{key}"];

pub fn measure(cluster: &Cluster, size: usize, seed: u64, fills_history: bool) -> Result<Vec<(String, Cost)>> {
    let names = packages::write(&cluster.package_directory(), "p", size, seed)?;
    let mut costs = Vec::new();
    let mut record = |name: &str, runs: usize, call: &dyn Fn() -> Result<()>| {
        let all = (0..runs).map(|_| cluster.cost(call)).collect::<Result<Vec<_>>>()?;
        let cost = all.into_iter().min_by_key(|cost| cost.cpu).context("nothing has run")?;
        eprintln!("{size} packages: {name}: {:.0?} of CPU in {:.0?}", cost.cpu, cost.wall);
        costs.push((name.to_owned(), cost));
        anyhow::Ok(())
    };
    let command = |line: &str| {
        let output = cluster.command(line)?;
        ensure!(!output.contains("by force"), "`{line}` has forced a stop: {output:.2000}");
        Ok(())
    };
    record("apply", 1, &|| command("apply packages"))?;
    record("run, all packages", 1, &|| command(&format!("run {}", names.join(" "))))?;
    until_running(cluster, size)?;
    if fills_history {
        cluster.fill_history()?;
    }
    for line in READS {
        record(line, READ_RUNS, &|| command(line))?;
    }
    for route in reading_routes(cluster)? {
        let name = if route.starts_with("/v1/packages/") { "p0" } else { "n1" };
        let path = route.replace("{name}", name).replace("{key}", "key");
        record(&format!("GET {route}"), READ_RUNS, &|| cluster.request("GET", &path, "").map(drop))?;
    }
    for line in CHANGES {
        until_running(cluster, size)?;
        record(line, 1, &|| command(line))?;
    }
    packages::write(&cluster.package_directory(), "last", 1, seed)?;
    record("apply --prune", 1, &|| command("apply packages --prune"))?;
    Ok(costs)
}

pub fn until_running(cluster: &Cluster, count: usize) -> Result<()> {
    retry(|| {
        let status: Value = serde_json::from_str(&cluster.request("GET", "/v1/status", "")?)?;
        let packages = status["packages"].as_array().into_iter().flatten();
        let running = packages.filter(|package| package["state"] == "running").count();
        ensure!(running >= count, "only {running} of {count} packages run");
        Ok(())
    })
}

/// From the API's description, so that new routes are measured too. The commands above use the routes that change something.
fn reading_routes(cluster: &Cluster) -> Result<Vec<String>> {
    let description: Value = serde_json::from_str(&cluster.request("GET", "/v1/openapi.json", "")?)?;
    let paths = description["paths"].as_object().context("the API describes no routes")?;
    let reads =
        paths.iter().filter(|(path, methods)| methods.get("get").is_some() && !SKIPPED_ROUTES.contains(&path.as_str()));
    Ok(reads.map(|(path, _)| path.clone()).collect())
}
