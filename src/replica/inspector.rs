//! `pkgctl replica-inspector`: prints the obstacles to running a package's database on this node, or the answer to a
//! question about its copy, as JSON. It changes no data.

use std::ffi::OsString;
use std::process::ExitCode;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{mariadb, postgresql, redis};
use crate::package::kind::Replicated;
use crate::package::{NodeProblem, Package};
use crate::resource::replica::{CopyQuestion, DEFINITION_VARIABLE, QUESTION_VARIABLE};

/// The entry point of `pkgctl replica-inspector`.
pub fn run(_arguments: &[OsString]) -> ExitCode {
    let output = input(DEFINITION_VARIABLE).and_then(|package| match input(QUESTION_VARIABLE) {
        Some(question) => answer(question, &package),
        None => findings(&package).map(|findings| json!(findings)),
    });
    let Some(output) = output else {
        eprintln!("pkgctl replica-inspector is an internal command started by the agent; nothing was done");
        return ExitCode::from(2);
    };
    println!("{output}");
    ExitCode::SUCCESS
}

fn input<T: DeserializeOwned>(variable: &str) -> Option<T> {
    serde_json::from_slice(std::env::var(variable).ok()?.as_bytes()).ok()
}

fn findings(package: &Package) -> Option<Vec<NodeProblem>> {
    let (resource, service) = package.replicated()?;
    match service {
        Replicated::Postgresql(database) => Some(postgresql::findings(&resource.name, database, package.nodes.len())),
        Replicated::Redis(server) => Some(redis::findings(&resource.name, server, package)),
        Replicated::Mariadb(database) => Some(mariadb::findings(&resource.name, database)),
        Replicated::Drbd(_) | Replicated::Script(..) | Replicated::Agent(_) => None,
    }
}

fn answer(question: CopyQuestion, package: &Package) -> Option<Value> {
    Some(match (package.replicated()?.1, question) {
        (Replicated::Postgresql(database), CopyQuestion::Lineage) => json!(postgresql::lineage(database)),
        (Replicated::Redis(server), CopyQuestion::Lineage) => json!(redis::lineage(server, package)),
        (Replicated::Redis(server), CopyQuestion::Save) => json!(redis::save(server, package)),
        (Replicated::Redis(server), CopyQuestion::RunningServer) => json!(redis::running_server(server)),
        (Replicated::Mariadb(database), CopyQuestion::Lineage) => json!(mariadb::lineage(database)),
        (Replicated::Postgresql(_) | Replicated::Mariadb(_), CopyQuestion::Save | CopyQuestion::RunningServer)
        | (Replicated::Drbd(_) | Replicated::Script(..) | Replicated::Agent(_), _) => Value::Null,
    })
}
