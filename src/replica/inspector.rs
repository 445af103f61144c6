//! `pkgctl replica-inspector`: prints the obstacles to running a package's PostgreSQL or Redis on this node, or the lineage of
//! its copy, as JSON. It changes nothing.

use std::ffi::OsString;
use std::process::ExitCode;

use super::{postgresql, redis};
use crate::engine::replication::Lineage;
use crate::package::kind::Replicated;
use crate::package::{Finding, Package};
use crate::resource::replica::{DEFINITION_VARIABLE, LINEAGE_VARIABLE};

/// The entry point of `pkgctl replica-inspector`.
pub fn run(_arguments: &[OsString]) -> ExitCode {
    let package_in = |variable| serde_json::from_slice::<Package>(std::env::var(variable).ok()?.as_bytes()).ok();
    if let Some(package) = package_in(LINEAGE_VARIABLE) {
        println!("{}", serde_json::json!(lineage(&package)));
        return ExitCode::SUCCESS;
    }
    let Some(findings) = package_in(DEFINITION_VARIABLE).as_ref().and_then(findings) else {
        eprintln!("pkgctl replica-inspector is an internal command started by the agent; nothing was done");
        return ExitCode::from(2);
    };
    println!("{}", serde_json::json!(findings));
    ExitCode::SUCCESS
}

fn findings(package: &Package) -> Option<Vec<Finding>> {
    let (resource, service) = package.replicated()?;
    match service {
        Replicated::Postgresql(database) => Some(postgresql::findings(&resource.name, database, package.nodes.len())),
        Replicated::Redis(server) => Some(redis::findings(&resource.name, server, package)),
        Replicated::Drbd(_) | Replicated::Script(..) | Replicated::Agent(_) => None,
    }
}

fn lineage(package: &Package) -> Option<Lineage> {
    match package.replicated()?.1 {
        Replicated::Postgresql(database) => postgresql::lineage(database),
        Replicated::Redis(server) => redis::lineage(server, package),
        Replicated::Drbd(_) | Replicated::Script(..) | Replicated::Agent(_) => None,
    }
}
