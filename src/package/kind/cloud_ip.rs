//! Kind `cloud_ip`: a command that makes a provider's network send an address's traffic to the owner.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use toml::Value;

use super::{Field, Guarantee, Hold, MASK, Named, ProgramResource, Schema, Spec, Steering, mask_arguments, program};
use crate::package::file::{Diagnostics, Keys};
use crate::package::secret::variables;
use crate::package::{Millis, Prerequisite};

pub(super) static SCHEMA: Schema = Schema {
    word: "cloud_ip",
    whose: "a cloud_ip resource",
    about: "an address or route in a cloud provider's API",
    timeout: Millis::from_secs(30),
    fields: &[
        Field::new(
            "command",
            "list of strings",
            "required",
            "absolute path and arguments; `take` or `where` is appended",
        ),
        program::ENVIRONMENT,
    ],
    has_processes: false,
    is_replicated: false,
    asks_itself: false,
    named: |_| Named::default(),
};

/// Keeps the leash open in which the command runs.
static ANCHOR: LazyLock<ProgramResource> = LazyLock::new(|| ProgramResource::internal(["anchor"]));

/// A command that calls a provider's API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloudIpResource {
    command: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", with = "variables")]
    environment: BTreeMap<String, String>,
}

impl CloudIpResource {
    /// The command for `take` or `where`.
    pub(crate) fn call(&self, action: &str) -> ProgramResource {
        let command = self.command.iter().cloned().chain([action.to_owned()]).collect();
        ProgramResource { command, environment: self.environment.clone(), ..ANCHOR.clone() }
    }
}

impl Spec for CloudIpResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let environment = (!self.environment.is_empty()).then(|| variables::to_toml(&self.environment));
        let mut values = vec![("command", self.command.clone().into())];
        values.extend(environment.map(|table| ("environment", table)));
        values
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Program(&ANCHOR)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        self.call("where").needs()
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Steering
    }

    fn mask(&mut self) {
        mask_arguments(&mut self.command);
        self.environment.values_mut().for_each(|value| MASK.clone_into(value));
    }

    fn passed_on(&self) -> Vec<&str> {
        self.command.iter().map(String::as_str).chain(variables::literals(&self.environment)).collect()
    }

    fn steering(&self) -> Option<Steering<'_>> {
        Some(Steering::Provider(self))
    }
}

pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<CloudIpResource> {
    if let Some(check) = keys.get("check") {
        let what = "a cloud_ip resource does not accept 'check', because pkgctl checks it with its own 'command'";
        report.add(check.span(), what, "remove 'check', or move it to the service's resource");
    }
    let command = program::command(keys, report);
    let environment = program::environment(keys, report);
    Some(CloudIpResource { command: command?, environment })
}
