//! Checks that an OCF agent exists and accepts a resource's parameters.
//!
//! The steps are the agent's file, its `meta-data` and its `validate-all`. The first step with a finding ends the check.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use super::{CHECK_TIMEOUT, local};
use crate::blocking;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::membership::fence::secret::strike;
use crate::host::clock::boot_now;
use crate::host::command::{self, Keep};
use crate::host::secrets;
use crate::package::kind::ocf::metadata;
use crate::package::kind::{Verb, Verbs};
use crate::package::secret::variables;
use crate::package::{Millis, OcfResource};
use crate::package::{Outcome, Prerequisite, ResourceName};

/// How long an agent may take in all. It is shorter than [`CHECK_TIMEOUT`], so that a slow `validate-all` is only inconclusive.
const AGENT_TIMEOUT: Duration = Duration::from_secs(7);

// The exit codes for success, for an action that the agent lacks, and for software that is not installed.
const OCF_SUCCESS: i32 = 0;
const OCF_ERR_UNIMPLEMENTED: i32 = 3;
const OCF_ERR_INSTALLED: i32 = 5;

/// Checks the agent of the resource `name`. `is_complete` means that the files that its parameters name exist without a mount.
pub(super) async fn examine(name: &ResourceName, resource: &OcfResource, is_complete: bool) -> Vec<Outcome> {
    let began = boot_now();
    let Some(path) = resource.command(Verb::Probe).into_iter().next() else { return Vec::new() };
    if let Err((what, remedy)) = check_file(&path).await {
        return vec![Outcome::Blocks(what, remedy)];
    }
    let agent = Agent::prepare(name, resource, path).await;
    let mut outcomes = agent.check_metadata().await;
    if outcomes.iter().all(|outcome| matches!(outcome, Outcome::Recommends(..))) {
        let remaining = AGENT_TIMEOUT.saturating_sub(boot_now().since(began));
        outcomes.extend(agent.validate(is_complete, remaining).await);
    }
    outcomes
}

/// The timeout that an agent recommends for `monitor`. The agent gets this process's environment.
pub(super) async fn monitor_timeout(path: &str) -> Option<Millis> {
    let environment = std::env::vars().collect();
    let printed = read_metadata(path, &environment).await?;
    metadata::check(&printed, &BTreeMap::new()).monitor
}

/// Checks that the agent exists and can be run.
async fn check_file(path: &str) -> Result<(), super::Problem> {
    let file = path.to_owned();
    if let Ok(false) = blocking::run(path, move || Path::new(&file).exists()).await {
        let remedy = "install resource-agents on that node, or correct the name (see `ls /usr/lib/ocf/resource.d/*`)";
        return Err((format!("resource agent {path} does not exist"), remedy.to_owned()));
    }
    local::check(&Prerequisite::Executable(path.to_owned())).await
}

/// What `meta-data` prints, whatever its exit code.
async fn read_metadata(path: &str, environment: &BTreeMap<String, String>) -> Option<String> {
    match command::run_with(path, &["meta-data"], environment, CHECK_TIMEOUT, Keep::Beginning).await {
        CommandOutcome::Ran { output, .. } => Some(output),
        CommandOutcome::Absent | CommandOutcome::Failed { .. } => None,
    }
}

/// An installed agent, ready to run with a resource's parameters.
struct Agent<'a> {
    resource: &'a OcfResource,
    path: String,
    environment: BTreeMap<String, String>,
    /// The values in `environment` that come from files. One that cannot be read is empty.
    secrets: Vec<String>,
}

impl<'a> Agent<'a> {
    /// Builds the environment, and reads the secrets to which it refers.
    async fn prepare(name: &ResourceName, resource: &'a OcfResource, path: String) -> Self {
        let within = Millis(u64::try_from(CHECK_TIMEOUT.as_millis()).unwrap_or(u64::MAX));
        let mut environment = resource.environment(name.as_str(), Verb::Probe, within);
        let mut from_files = Vec::new();
        for value in environment.values_mut() {
            let Some(file) = variables::file(value) else { continue };
            // A file that cannot be read has its own finding.
            *value = secrets::read(file).await.unwrap_or_default();
            from_files.push(value.clone());
        }
        Self { resource, path, environment, secrets: from_files }
    }

    /// Compares the parameters with the agent's metadata, and collects the timeouts that it recommends.
    async fn check_metadata(&self) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        let Some(printed) = read_metadata(&self.path, &self.environment).await else { return outcomes };
        let metadata::Description { flaws, start, stop, monitor } =
            metadata::check(&printed, &self.resource.parameters);
        for (key, time) in [("start_timeout", start), ("stop_timeout", stop), ("check", monitor)] {
            if let Some(time) = time {
                outcomes.push(Outcome::Recommends(key, time));
            }
        }
        // An agent without metadata may be broken on this node only, which does not make the definition wrong.
        let has_metadata = start.is_some();
        for flaw in flaws {
            outcomes.push(Outcome::BadParameter { what: flaw.what, remedy: flaw.remedy, is_invalid: has_metadata });
        }
        outcomes
    }

    /// Runs `validate-all`. Only missing software proves that a start would fail, because agents also reject settings that
    /// a start does not use.
    async fn validate(&self, is_complete: bool, within: Duration) -> Option<Outcome> {
        if self.secrets.iter().any(String::is_empty) {
            return Some(Outcome::Unknown("validate-all needs a secret that is not available".to_owned()));
        }
        let outcome = command::run_with(&self.path, &["validate-all"], &self.environment, within, Keep::End).await;
        let lacks_software = matches!(outcome, CommandOutcome::Ran { code: OCF_ERR_INSTALLED, .. });
        let why = match outcome {
            CommandOutcome::Ran { code: OCF_SUCCESS | OCF_ERR_UNIMPLEMENTED, .. } | CommandOutcome::Absent => {
                return None;
            }
            CommandOutcome::Ran { code, output } => {
                format!("{}: {output}", self.resource.trouble(Verb::Start, Some(code)).unwrap_or_default())
            }
            CommandOutcome::Failed { why } => why,
        };
        let why = strike(&why, self.secrets.iter().flat_map(|secret| secret.lines()));
        if !is_complete {
            let why = format!("validate-all fails, perhaps only without the package's filesystems: {why}");
            return Some(Outcome::Unknown(why));
        }
        if lacks_software {
            let remedy = "fix the problem that the resource agent reports".to_owned();
            return Some(Outcome::Unmet(format!("{} cannot run on that node: {why}", self.resource.agent), remedy));
        }
        Some(Outcome::Unknown(format!("validate-all fails, although the resource may still start: {why}")))
    }
}
