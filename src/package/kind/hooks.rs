//! The key `hooks` of kind `script`: commands that each node runs on the host when its role in the package changes.
//!
//! To the keeper, the resource is an idle program on the owner. The agent runs the commands; see `agent::operations::hooks`.

use serde::{Deserialize, Serialize};
use toml::Value;
use toml::de::DeValue;

use super::options::HARMLESS;
use super::{Field, ProgramResource, ScriptResource, program};
use crate::package::file::keys::name;
use crate::package::file::suggest::choice;
use crate::package::file::{At, Diagnostics, Keys};
use crate::package::{NodeName, Prerequisite, Resource};

pub(super) const HOOKS: Field = Field::new(
    "hooks",
    "list of tables",
    "none",
    "instead of `script`: [commands for changes of a node's role](#hooks)",
)
.live();

const EXAMPLE: &str = "hooks = [{ when = [\"owner\"], command = [\"/usr/local/bin/promote\"] }]";
const WHEN: &str = "when = [\"owner\"]";

/// A node's role in a package.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum NodeRole {
    Owner,
    Standby,
    /// Not the owner, and its every-node resources are unhealthy or an address would have no link.
    Unhealthy,
    /// It was the owner and has lost its lease.
    Lost,
    Stopped,
}

impl NodeRole {
    const ALL: [Self; 5] = [Self::Owner, Self::Standby, Self::Unhealthy, Self::Lost, Self::Stopped];

    pub fn word(self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hook {
    pub when: Vec<NodeRole>,
    pub command: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The node cannot become the owner while its every-node resources are unhealthy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_healthy: bool,
}

impl Hook {
    fn runs_on(&self, node: &NodeName) -> bool {
        self.node.as_ref().is_none_or(|own| own == node)
    }

    fn needs(&self) -> impl Iterator<Item = Prerequisite> {
        self.command
            .first()
            .cloned()
            .map(Prerequisite::Executable)
            .into_iter()
            .chain(self.user.clone().map(Prerequisite::User))
    }

    /// A change between two of the hook's own roles does not repeat it.
    pub fn is_due(&self, node: &NodeName, from: Option<NodeRole>, to: NodeRole) -> bool {
        self.runs_on(node) && self.when.contains(&to) && from.is_none_or(|from| !self.when.contains(&from))
    }

    pub fn value(&self) -> Value {
        let mut table = toml::Table::new();
        table.insert("when".into(), self.when.iter().map(|role| role.word()).collect::<Vec<_>>().into());
        table.insert("command".into(), self.command.clone().into());
        table.extend(self.node.iter().map(|node| ("node".into(), node.as_str().into())));
        table.extend(self.user.iter().map(|user| ("user".into(), user.as_str().into())));
        table.extend(self.require_healthy.then(|| ("require_healthy".into(), true.into())));
        table.into()
    }
}

/// The idle program that stands for the hooks on the owner.
pub(super) fn anchor(script: &ScriptResource) -> ProgramResource {
    let ScriptResource { restarts, restart_window, .. } = *script;
    ProgramResource { restarts, restart_window, ..ProgramResource::internal(["anchor"]) }
}

impl Resource {
    /// The programs and users that the hooks need on all of these nodes.
    pub(crate) fn hook_needs(&self, nodes: &[NodeName]) -> Vec<(&'static str, Prerequisite)> {
        let hooks = self.hooks().unwrap_or_default();
        let mut needs = Vec::new();
        for thing in hooks.iter().flat_map(Hook::needs) {
            let is_needed = |node| hooks.iter().any(|hook| hook.runs_on(node) && hook.needs().any(|it| it == thing));
            if nodes.iter().all(is_needed) && needs.iter().all(|(_, known)| *known != thing) {
                needs.push((HOOKS.key, thing));
            }
        }
        needs
    }

    /// `None` for a resource that does not consist of hooks.
    pub(crate) fn hooks(&self) -> Option<&[Hook]> {
        (!self.options.hooks.is_empty()).then_some(&self.options.hooks)
    }
}

pub(super) fn read(keys: &Keys<'_>, unfenced: bool, harmless: bool, report: &mut Diagnostics) -> Vec<Hook> {
    let declared = if harmless { keys.get(HARMLESS.key) } else { None };
    let Some(value) = keys.get(HOOKS.key) else {
        if let Some(declared) = declared {
            report.add(declared.span(), "'harmless' applies only to hooks", "remove it");
        }
        return Vec::new();
    };
    for key in ["script", "replication", "on"] {
        if let Some(other) = keys.get(key) {
            report.add(other.span(), format!("'{key}' cannot be combined with 'hooks'"), "remove one of them");
        }
    }
    match declared {
        Some(declared) if unfenced => {
            report.add(declared.span(), "'harmless' cannot be combined with 'unfenced'", "remove one of them");
        }
        None if !unfenced => {
            let what = "lease expiry does not undo the effects of hooks";
            let remedy = "set unfenced = true to accept the risk, or harmless = true if they only log or notify";
            report.add(value.span(), what, remedy);
        }
        Some(_) | None => {}
    }
    match value.get_ref() {
        DeValue::Array(list) if !list.is_empty() => list.iter().filter_map(|hook| read_hook(hook, report)).collect(),
        _ => {
            report.add(value.span(), "'hooks' must be a list of at least one table", format!("write {EXAMPLE}"));
            Vec::new()
        }
    }
}

fn read_hook(value: &At<DeValue<'_>>, report: &mut Diagnostics) -> Option<Hook> {
    let DeValue::Table(table) = value.get_ref() else {
        report.add(value.span(), "a hook must be a table", format!("write {EXAMPLE}"));
        return None;
    };
    let keys = Keys::new(table, value.span(), "a hook");
    keys.check(&["when", "command", "node", "user", "require_healthy"], |_| None, report);
    let command = program::command(&keys, report);
    let user = program::user(&keys, report);
    let node = keys.text("node", "node = \"n1\"", report).and_then(|text| name(&text, report));
    keys.need("when", WHEN, report)?;
    let words = keys.texts("when", WHEN, report)?;
    let role = |word: &At<&str>| NodeRole::ALL.into_iter().find(|role| role.word() == *word.get_ref());
    let when = words.get_ref().iter().map(role).collect::<Option<Vec<_>>>().filter(|roles| !roles.is_empty());
    if when.is_none() {
        let remedy = format!("use {}", choice(&NodeRole::ALL.map(NodeRole::word)));
        report.add(words.span(), "'when' must list one or more roles", remedy);
    }
    let require_healthy = keys.truth("require_healthy", false, report);
    Some(Hook { when: when?, command: command?, node, user, require_healthy })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{Package, parse, to_toml};

    const FILE: &str = "name = 'p'\nnodes = ['n1', 'n2']\n[[resource]]\nkind = 'script'\nunfenced = true\n\
        hooks = [{ when = ['standby', 'unhealthy'], command = ['/demote', 'SECRET'], node = 'n1', user = 'db' }]\n";

    #[test]
    fn hooks_round_trip_and_are_masked() {
        let package = parse("p", FILE).unwrap();
        assert_eq!(parse("p", &to_toml(&package)).unwrap(), package);
        assert_eq!(serde_json::from_value::<Package>(serde_json::to_value(&package).unwrap()).unwrap(), package);
        assert!(!to_toml(&package.masked()).contains("SECRET"));
    }

    #[test]
    fn a_hook_runs_on_its_node_when_one_of_its_roles_begins() {
        let Package { nodes, resources, .. } = parse("p", FILE).unwrap();
        let hook = &resources[0].hooks().unwrap()[0];
        assert!(hook.is_due(&nodes[0], Some(NodeRole::Owner), NodeRole::Unhealthy));
        assert!(!hook.is_due(&nodes[0], Some(NodeRole::Unhealthy), NodeRole::Standby));
        assert!(!hook.is_due(&nodes[0], None, NodeRole::Owner));
        assert!(!hook.is_due(&nodes[1], None, NodeRole::Standby));
        assert_eq!([&nodes[..1], &nodes[..]].map(|nodes| resources[0].hook_needs(nodes).len()), [2, 0]);
    }

    #[test]
    fn invalid_hooks_are_refused() {
        for (from, to, problem) in [
            ("true", "false", "set unfenced = true"),
            ("true", "true\nscript = '/x'", "cannot be combined"),
            ("true", "true\non = 'every-node'", "cannot be combined"),
            ("standby", "backup", "one or more roles"),
            ("[{", "[1, {", "must be a table"),
        ] {
            let problems = parse("p", &FILE.replace(from, to)).unwrap_err().to_string();
            assert!(problems.contains(problem), "{problems}");
        }
    }
}
