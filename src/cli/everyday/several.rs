//! `pkgctl run` and `pkgctl halt` with several packages. All requests are sent before the first wait, because one package may
//! need another to start or stop.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use super::run::{self, RunCommand};
use super::stop::{self, HaltCommand};
use crate::api::route::Route;
use crate::api::types::PackageDetail;
use crate::cli::changed;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::follow::follow;
use crate::cli::print::Out;
use crate::engine::reporting::outcome::start::{started, started_without_dependency};
use crate::package::PackageName;

/// Each package's JSON result, or its failure.
type Outcomes<'a> = BTreeMap<&'a PackageName, Result<Value, Failed>>;

/// `pkgctl run`. One package has a result of its own, and several have a list of results.
pub(in crate::cli) async fn run(client: &Client, out: &Out, verb: &RunCommand) -> Result<(), Failed> {
    let packages = &verb.packages;
    if let [package] = &packages[..] {
        return run::run(client, out, package, verb).await;
    }
    let mut outcomes = Outcomes::new();
    let mut requested = Vec::new();
    // A base is placed with regard to those of its dependents that should already run.
    for (package, bases) in dependents_first(client, packages).await? {
        match run::request(client, package, verb.node.clone()).await {
            Ok(response) if verb.no_wait => {
                out.say(&run::requested(package));
                outcomes.insert(package, Ok(to_json(response)));
            }
            Ok(_) => requested.push((package, bases)),
            Err(failed) => drop(outcomes.insert(package, Err(failed))),
        }
    }
    // Bases come first, so that their starts do not count towards a dependent's timeout.
    let mut missed = Vec::new();
    for (package, bases) in requested.into_iter().rev() {
        let is_blocked = bases.iter().any(|base| missed.contains(&base));
        let judge = if is_blocked { started_without_dependency } else { started };
        let outcome = follow(client, &out.brief().naming_packages(), package, judge).await;
        if outcome.as_ref().is_err_and(Failed::is_outcome) {
            missed.push(package);
        }
        outcomes.insert(package, outcome.map(to_json));
    }
    report(out, "start", packages, outcomes, json!({}))
}

/// `pkgctl halt`, with results like those of [`run`].
pub(in crate::cli) async fn halt(client: &Client, out: &Out, verb: &HaltCommand) -> Result<(), Failed> {
    let packages = &verb.packages;
    if let [package] = &packages[..] {
        return stop::stop(client, out, &verb.of(package)).await;
    }
    halt_each(client, out, packages, verb, json!({})).await
}

/// Halts the packages, and adds the list of their results to the JSON object `document`.
pub(super) async fn halt_each(
    client: &Client,
    out: &Out,
    packages: &[PackageName],
    verb: &HaltCommand,
    document: Value,
) -> Result<(), Failed> {
    let out = &out.brief().naming_packages();
    let mut requests = Vec::new();
    for (package, _) in dependents_first(client, packages).await? {
        let one = verb.of(package);
        requests.push((package, stop::request(client, &one).await, one));
    }
    let mut outcomes = Outcomes::new();
    for (package, response, one) in requests {
        let outcome = match response {
            Ok(response) if verb.no_wait => {
                out.say(&stop::requested(package));
                Ok(to_json(response.answer))
            }
            Ok(response) => stop::wait(client, out, &one, response).await.map(to_json),
            Err(failed) => Err(failed),
        };
        outcomes.insert(package, outcome);
    }
    report(out, "halt", packages, outcomes, document)
}

/// Each package once, with its bases. An unknown name fails here, before anything is changed: in `halt web n2`, it is a node.
async fn dependents_first<'a>(
    client: &Client,
    packages: &'a [PackageName],
) -> Result<Vec<(&'a PackageName, Vec<PackageName>)>, Failed> {
    changed::note(false);
    let mut all = Vec::new();
    for package in packages {
        if all.iter().all(|(known, _)| *known != package) {
            all.push((package, bases(client, package).await?));
        }
    }
    // A dependent has more bases than any of its bases has.
    all.sort_by_key(|(_, bases)| Reverse(bases.len()));
    Ok(all)
}

/// The direct and indirect dependencies of a package.
async fn bases(client: &Client, package: &PackageName) -> Result<Vec<PackageName>, Failed> {
    let mut found = Vec::new();
    let mut pending = vec![package.clone()];
    while let Some(name) = pending.pop() {
        let detail: PackageDetail = client.get(Route::Package.of(&name)).await?;
        for base in detail.definition.constraints.bases() {
            if !found.contains(base) {
                found.push(base.clone());
                pending.push(base.clone());
            }
        }
    }
    Ok(found)
}

fn to_json(value: impl Serialize) -> Value {
    serde_json::to_value(value).unwrap_or_default()
}

/// Prints the results in the order of the command line, or returns one failure for all of them.
fn report(
    out: &Out,
    action: &str,
    packages: &[PackageName],
    mut outcomes: Outcomes<'_>,
    mut document: Value,
) -> Result<(), Failed> {
    let mut results = Vec::new();
    let mut failures = Vec::new();
    let mut lines = Vec::new();
    for (package, outcome) in packages.iter().filter_map(|package| outcomes.remove_entry(package)) {
        let mut result = outcome.as_ref().map_or_else(Failed::as_json, Value::clone);
        result["package"] = package.as_str().into();
        result["ok"] = outcome.is_ok().into();
        results.push(result);
        if let Err(failed) = outcome {
            lines.push(format!("{package}: {}", failed.message_without_no_change_claim()));
            failures.push(failed);
        }
    }
    document["packages"] = json!(results);
    let Some(first) = failures.first() else {
        out.value(&document);
        return Ok(());
    };
    let message = format!("cannot {action} {} of {} packages:\n{}", lines.len(), results.len(), lines.join("\n"));
    let is_uniform = failures.iter().all(|failed| failed.number() == first.number());
    let mut failed = if is_uniform { failures.swap_remove(0) } else { Failed::outcome(String::new()) };
    if changed::current() == Some(true) {
        // Only for its exit code, which must not mean that nothing was changed.
        failed = failed.after("");
    }
    failed.message = message;
    Err(failed.with_found(&document))
}
