//! The measured calls, in the order of a cluster's life.
//!
//! Left out are the commands that are interactive, replace a node's processes, or need hardware or replicated data.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::{Cluster, Cost};
use crate::nodes::{pkgctl, retry};
use crate::packages;

/// A read counts with its cheapest run.
const READ_RUNS: usize = 3;

const READS: &[&str] = &[
    "status",
    "status --json",
    "status --check",
    "status p0",
    "list",
    "show p0",
    "show p0 --revisions",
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
    "sync p0 --from n1 --dry-run",
    "maintenance",
    "cluster status",
    "cluster clients",
    "cluster two-node status",
    "node list",
    "node roll --dry-run -- true",
    "replica status",
    "fence list",
    "raft status",
    "doctor",
];

const CHANGES: &[&str] = &[
    "move p0",
    "restart p0",
    "stop p0",
    "run p0",
    "reload p0 --signal HUP",
    "drill p0 --target 60s --yes-i-know p0",
    "sync p0 --from n1 --yes",
    "edit p0",
    "init p0 -f packages/p0.toml --update",
    "maintenance on p0",
    "maintenance off p0",
    "maintenance on --all",
    "maintenance off --all",
    "node set n1 memory=100000",
    "kv set key value",
    "kv get key",
    "kv list",
    "kv save -o keys",
    "kv unset key",
    "cluster token",
    "cluster client user --role viewer",
    "cluster role user admin",
    "cluster revoke user",
    "cluster backup backup",
    "cluster rotate-key",
    "fence set n3 --agent /bin/true --unchecked",
    "fence show n3",
    "fence delete n3",
    "raft step-down",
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
        eprintln!("{size} packages: {name}: {:.2?} of CPU in {:.2?}", cost.cpu, cost.wall);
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
    // It must run in the owner's namespaces.
    record("exec p0 -- true", READ_RUNS, &|| pkgctl(&cluster.lab, "n1", &["exec", "p0", "--", "true"]).map(drop))?;
    for route in reading_routes(cluster)? {
        let name = if route.starts_with("/v1/packages/") { "p0" } else { "n1" };
        let path = route.replace("{name}", name).replace("{key}", "key");
        record(&format!("GET {route}"), READ_RUNS, &|| cluster.request("GET", &path, "").map(drop))?;
    }
    for line in CHANGES {
        until_running(cluster, size)?;
        record(line, 1, &|| command(line))?;
    }
    packages::write_one_program(&cluster.package_directory())?;
    record("apply --prune", 1, &|| command("apply packages --prune"))?;
    record("delete", 1, &|| command("delete last"))?;
    record("cluster restore", 1, &|| command("cluster restore backup --keep-existing"))?;
    Ok(costs)
}

pub fn until_running(cluster: &Cluster, count: usize) -> Result<()> {
    retry(|| {
        let running = count_packages(cluster, |package| package["state"] == "running")?;
        ensure!(running >= count, "only {running} of {count} packages run");
        Ok(())
    })
}

pub fn count_packages(cluster: &Cluster, is_counted: impl Fn(&Value) -> bool) -> Result<usize> {
    let status: Value = serde_json::from_str(&cluster.request("GET", "/v1/status", "")?)?;
    Ok(status["packages"].as_array().into_iter().flatten().filter(|package| is_counted(package)).count())
}

/// From the API's description, so that new routes are measured too. The commands above use the routes that change something.
fn reading_routes(cluster: &Cluster) -> Result<Vec<String>> {
    let description: Value = serde_json::from_str(&cluster.request("GET", "/v1/openapi.json", "")?)?;
    let paths = description["paths"].as_object().context("the API describes no routes")?;
    let reads =
        paths.iter().filter(|(path, methods)| methods.get("get").is_some() && !SKIPPED_ROUTES.contains(&path.as_str()));
    Ok(reads.map(|(path, _)| path.clone()).collect())
}
