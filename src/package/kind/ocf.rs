//! Kind `ocf`: a resource agent as Pacemaker uses it (Open Cluster Framework, API 1.1).
//!
//! [`metadata`] validates parameters against an agent's metadata, and [`not_here`] lists the unsupported agents.

pub mod metadata;
pub mod not_here;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use toml::Value;
use toml::de::DeValue;

use self::not_here::{ALLOWED_IF_UNFENCED, NOT_HERE};
use super::UNFENCED;
use super::options::COMPARE_FILES;
use super::replicated::{OCF_REPLICATION, PERSISTENT};
use super::verbs::{RESTART_WINDOW, RESTARTS, Verb, Verbs, read_restarts, restart_values};
use super::verification::{UPDATE_WATCH, VALIDATE};
use super::{Field, Guarantee, Hold, MASK, Named, Schema, Spec};
use crate::package::file::keys::kind_of;
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::secret::{Secret, variables};
use crate::package::{Millis, Prerequisite};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "ocf",
    whose: "an ocf resource",
    about: "an OCF resource agent",
    timeout: Millis::from_secs(60),
    fields: &[
        Field::new(
            "agent",
            "string `PROVIDER:TYPE`",
            "required",
            "the agent below `/usr/lib/ocf/resource.d`: `heartbeat:nginx`",
        ),
        Field::new(
            "parameters",
            "table",
            "empty",
            "agent parameters, as listed by `pcs resource describe` or the agent's manual; see [Secrets](package-file.md#secrets)",
        ),
        RESTARTS,
        RESTART_WINDOW,
        UNFENCED,
        VALIDATE,
        UPDATE_WATCH,
        COMPARE_FILES,
        OCF_REPLICATION,
        PERSISTENT,
    ],
    has_processes: true,
    is_replicated: false,
    asks_itself: true,
    named: |_| Named::default(),
};

const ROOT: &str = "/usr/lib/ocf";
/// The agents' state directory. It is created at boot only on hosts with systemd.
const STATE: &str = "/run/resource-agents";
const AGENT: &str = "agent = \"heartbeat:nginx\"";
const PARAMETERS: &str = "parameters = { configfile = \"/etc/nginx/nginx.conf\" }";
const WORD_MAX_BYTES: usize = 64;

/// A resource agent with its parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OcfResource {
    /// `PROVIDER:TYPE`, such as `heartbeat:nginx`.
    pub agent: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", with = "variables")]
    pub parameters: BTreeMap<String, String>,
    /// Restarts in place within `restart_window` before the package moves elsewhere.
    pub restarts: u32,
    /// The sliding window in which restarts are counted.
    pub restart_window: Millis,
}

impl OcfResource {
    fn provider_and_type(&self) -> (&str, &str) {
        self.agent.split_once(':').unwrap_or(("heartbeat", &self.agent))
    }
}

impl Spec for OcfResource {
    fn mask(&mut self) {
        self.parameters.values_mut().for_each(|value| MASK.clone_into(value));
    }

    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = vec![("agent", self.agent.as_str().into())];
        if !self.parameters.is_empty() {
            values.push(("parameters", variables::to_toml(&self.parameters)));
        }
        values.extend(restart_values(self.restarts, self.restart_window));
        values
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Verbs(self)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let agent = ("agent", Prerequisite::Agent { agent: Box::new(self.clone()), is_complete: false });
        let secrets =
            variables::files(&self.parameters).map(|path| ("parameters", Prerequisite::Secret(path.to_owned())));
        [agent].into_iter().chain(secrets).collect()
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Kernel
    }

    fn passed_on(&self) -> Vec<&str> {
        variables::literals(&self.parameters).collect()
    }
}

impl Verbs for OcfResource {
    fn command(&self, verb: Verb) -> Vec<String> {
        let (provider, agent) = self.provider_and_type();
        let word = match verb {
            Verb::Start => "start",
            Verb::Stop => "stop",
            Verb::Ask | Verb::Probe => "monitor",
        };
        vec![format!("{ROOT}/resource.d/{provider}/{agent}"), word.to_owned()]
    }

    fn environment(&self, resource: &str, verb: Verb, within: Millis) -> BTreeMap<String, String> {
        let (provider, agent) = self.provider_and_type();
        let interval = if verb == Verb::Ask { "10000" } else { "0" };
        let fixed = [
            ("OCF_ROOT", ROOT),
            ("OCF_RA_VERSION_MAJOR", "1"),
            ("OCF_RA_VERSION_MINOR", "1"),
            ("OCF_RESOURCE_INSTANCE", resource),
            ("OCF_RESOURCE_PROVIDER", provider),
            ("OCF_RESOURCE_TYPE", agent),
            ("OCF_RESKEY_CRM_meta_interval", interval),
            ("OCF_RESKEY_crm_feature_set", "3.16.2"),
            ("HA_SBIN_DIR", "/usr/sbin"),
            // Agents then write to their standard error.
            ("HA_LOGFACILITY", "none"),
        ];
        let mut all: BTreeMap<String, String> =
            fixed.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        all.insert("OCF_RESKEY_CRM_meta_timeout".to_owned(), within.0.to_string());
        all.extend(self.parameters.iter().map(|(name, value)| (format!("OCF_RESKEY_{name}"), value.clone())));
        all
    }

    fn directory(&self) -> Option<&'static str> {
        Some(STATE)
    }

    /// The lease kills a container together with its monitor, so Podman lists it as running and refuses to replace it.
    fn recovery_command(&self, resource: &str) -> Option<Vec<String>> {
        let container = self.parameters.get("name").map_or(resource, String::as_str);
        let command = ["podman", "stop", "--ignore", "--time", "0", "--", container];
        (self.provider_and_type().1 == "podman").then(|| command.map(str::to_owned).to_vec())
    }

    fn trouble(&self, verb: Verb, code: Option<i32>) -> Option<String> {
        let words = match (verb, code) {
            (_, Some(0)) | (Verb::Ask, Some(8)) => return None,
            // Degraded, unpromoted or promoted: the service runs.
            (Verb::Ask | Verb::Start, Some(190 | 191)) => return None,
            // Not running is the goal of a stop.
            (Verb::Stop, Some(7)) => return None,
            (_, Some(1 | 9)) => "the resource has failed",
            (_, Some(2)) => "an argument is invalid",
            (_, Some(3)) => "the OCF agent does not implement the action",
            (_, Some(4)) => "the OCF agent has insufficient permissions",
            (_, Some(5)) => "a required component is not installed",
            (_, Some(6)) => "the resource is misconfigured",
            (_, Some(7)) => "the resource is not running",
            (_, Some(code)) => return Some(format!("exit code {code}")),
            (_, None) => "the OCF agent was killed by a signal",
        };
        Some(words.to_owned())
    }

    fn is_down(&self, code: Option<i32>) -> bool {
        code == Some(7)
    }

    fn is_gone(&self, code: Option<i32>) -> bool {
        self.is_down(code)
    }

    fn restarts(&self) -> (u32, Millis) {
        (self.restarts, self.restart_window)
    }
}

/// Parses an ocf resource. Problems go to `report`.
pub fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<OcfResource> {
    let agent = agent(keys, report);
    let parameters = parameters(keys, report);
    let (restarts, restart_window) = read_restarts(keys, report);
    Some(OcfResource { agent: agent?, parameters, restarts, restart_window })
}

fn agent(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<String> {
    let given = keys.need_text("agent", AGENT, report)?;
    let text = *given.get_ref();
    // Accept the forms of pcs and crmsh: ocf:heartbeat:nginx, and the older ocf::heartbeat:nginx.
    let short = text.strip_prefix("ocf:").map_or(text, |rest| rest.trim_start_matches(':'));
    let is_word = |word: &str| {
        !word.is_empty()
            && word.len() <= WORD_MAX_BYTES
            && !word.starts_with('.')
            && word.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
    };
    match short.split_once(':') {
        Some((provider, agent)) if is_word(provider) && is_word(agent) => {
            let name = format!("{provider}:{agent}");
            let unfenced =
                keys.get(UNFENCED.key).is_some_and(|value| matches!(value.get_ref(), DeValue::Boolean(true)));
            let is_accepted = (unfenced && ALLOWED_IF_UNFENCED.contains(&name.as_str()))
                || (keys.get(OCF_REPLICATION.key).is_some() && agent == "Stateful");
            if let Some((_, why)) = NOT_HERE.iter().find(|(refused, _)| *refused == name && !is_accepted) {
                report.add(given.span(), format!("OCF agent {} is not supported", quoted(text)), *why);
                return None;
            }
            Some(name)
        }
        _ => {
            let what = format!("{} is not a valid OCF agent name", quoted(text));
            report.add(given.span(), what, format!("write provider and type, for example {AGENT}"));
            None
        }
    }
}

fn parameters(keys: &Keys<'_>, report: &mut Diagnostics) -> BTreeMap<String, String> {
    let Some(value) = keys.get("parameters") else { return BTreeMap::new() };
    let DeValue::Table(table) = value.get_ref() else {
        let what = format!("'parameters' must be a table, not {}", kind_of(value.get_ref()));
        report.add(value.span(), what, format!("write {PARAMETERS}"));
        return BTreeMap::new();
    };
    let mut parameters = BTreeMap::new();
    for (name, value) in table {
        let word = name.get_ref().as_ref();
        // Agents receive numbers and booleans as strings.
        let text = match value.get_ref() {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) => number.to_string(),
            DeValue::Boolean(truth) => truth.to_string(),
            DeValue::Float(number) => number.to_string(),
            DeValue::Table(_) => {
                let secret = Secret::read(value, word, &format!("{word} = \"…\""), report);
                secret.map_or_default(variables::encode)
            }
            other @ (DeValue::Datetime(_) | DeValue::Array(_)) => {
                let what = format!("{} must be a string, not {}", quoted(word), kind_of(other));
                report.add(value.span(), what, format!("write {word} = \"…\""));
                continue;
            }
        };
        let plain = word.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'));
        if word.is_empty() || !plain || value.get_ref().as_str().is_some_and(|text| text.contains('\0')) {
            report.add(
                name.span(),
                format!("{} is not a valid OCF parameter", quoted(word)),
                format!("write {PARAMETERS}"),
            );
        }
        parameters.insert(word.to_owned(), text);
    }
    parameters
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::kind::Kind;
    use crate::package::parse;

    fn read(agent: &str) -> Result<OcfResource, String> {
        let text = format!("name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"ocf\"\nagent = \"{agent}\"\n");
        let package = parse("p", &text).map_err(|problems| problems.to_string())?;
        match package.resources.into_iter().next().map(|resource| resource.kind) {
            Some(Kind::Ocf(ocf)) => Ok(ocf),
            other => Err(format!("{other:?}")),
        }
    }

    #[test]
    fn pacemaker_agent_names_are_accepted_and_refusals_have_a_remedy() {
        for written in ["heartbeat:nginx", "ocf:heartbeat:nginx", "ocf::heartbeat:nginx"] {
            assert_eq!(read(written).unwrap().agent, "heartbeat:nginx");
        }
        for (written, words) in [
            ("nginx", "write provider and type"),
            ("heartbeat:../nginx", "write provider and type"),
            ("ocf::heartbeat:IPaddr2", "use kind = \"ip\""),
            ("ocf:linbit:drbd", "kind = \"drbd\""),
        ] {
            let said = read(written).unwrap_err();
            assert!(said.contains(words), "{written}: {said}");
        }
    }

    #[test]
    fn an_agent_killed_by_a_signal_has_failed() {
        let ocf = read("heartbeat:nginx").unwrap();
        assert_eq!(ocf.trouble(Verb::Start, Some(0)), None);
        assert_eq!(ocf.trouble(Verb::Ask, Some(8)), None);
        assert!(ocf.trouble(Verb::Start, Some(8)).is_some() && ocf.trouble(Verb::Ask, None).is_some());
    }

    #[test]
    fn a_degraded_service_counts_as_running() {
        let ocf = read("heartbeat:nginx").unwrap();
        for code in [Some(190), Some(191)] {
            assert_eq!((ocf.trouble(Verb::Ask, code), ocf.trouble(Verb::Start, code)), (None, None));
            assert!(!ocf.is_down(code) && ocf.trouble(Verb::Stop, code).is_some());
        }
        assert!(ocf.trouble(Verb::Ask, Some(9)).is_some() && ocf.trouble(Verb::Stop, Some(7)).is_none());
    }
}
