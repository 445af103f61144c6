//! The keys of a resource that are not among its kind's settings.
//!
//! To add an option, declare its [`Field`] and list that in the schema of each kind that accepts it. Then give it a field of
//! [`Options`]; the compiler names the functions here that must handle it.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use toml::Value;

use super::replicated::{self, PERSISTENT, SCRIPT_REPLICATION};
use super::verification::{self, Verification};
use super::{Field, Hook, IpOptions, Kind, ProgramResource, ReplicationMode, Schema, hooks, ip_options};
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;

pub(super) const UNFENCED: Field = Field::new(
    "unfenced",
    "true or false",
    "`false`",
    "accept that the service can outlive the lease; its guarantee is `none`",
);
pub(super) const FORCE_UNMOUNT: Field = Field::new(
    "force_unmount",
    "true or false",
    "`false`",
    "terminate processes that [keep the mount busy](#busy-mounts)",
);
pub(super) const SOURCE_FOR: Field = Field::new(
    "source_for",
    "list of addresses or networks",
    "none",
    "destinations whose traffic has the address as its [source](networking.md#source-address)",
);
pub(super) const HARMLESS: Field = Field::new(
    "harmless",
    "true or false",
    "`false`",
    "instead of `unfenced`: the [hooks](#hooks) start nothing that must run on only one node",
);
pub(super) const COMPARE_FILES: Field = Field::new(
    "compare_files",
    "list of strings",
    "none",
    "files and directories that `doctor` [compares between the nodes](readiness.md#file-comparison)",
)
.live();
pub(super) const FAILOVER_WITHOUT_FENCING: Field = Field::new(
    "failover_without_fencing",
    "true or false",
    "`false`",
    "fail over [without waiting](fencing.md#without-a-fence-device) for an owner that has no fence device, at the risk of two writers",
)
.live();

const DESTINATIONS_MAX: usize = 64;
const COMPARED_PATHS_MAX: usize = 32;

/// They are stored beside the kind's settings. Defaults are omitted, so that the previous release can read the resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    /// Of a kind with processes. Storage kinds have the key in their settings, because the keeper needs it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) unfenced: bool,
    /// Makes a script or OCF agent a replicated resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) replication: Option<ReplicationMode>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) persistent: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) force_unmount: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) hooks: Vec<Hook>,
    #[serde(flatten)]
    pub(crate) ip: IpOptions,
    #[serde(flatten)]
    pub(crate) verification: Verification,
    /// The destinations for which an address is the source.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) source_for: Vec<IpNet>,
    /// The hooks start nothing that must run on only one node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) harmless: bool,
    /// The files and directories that should be equal on all nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) compare_files: Vec<String>,
    /// The operator accepts that a former owner may still write to this storage.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) failover_without_fencing: bool,
    /// What the keeper runs in place of the kind's mechanism: the anchor of hooks, or the holder of a route.
    #[serde(skip)]
    pub(in crate::package) internal_program: Option<Box<ProgramResource>>,
}

impl Options {
    /// Parses the options that `schema` has. Problems go to `report`.
    pub(in crate::package) fn read(schema: &Schema, keys: &Keys<'_>, report: &mut Diagnostics) -> Self {
        let truth =
            |field: Field, report: &mut Diagnostics| schema.has(field.key) && keys.truth(field.key, false, report);
        // None if the resource has no valid address, which is reported elsewhere.
        let address = (schema.named)(keys).address.map(|(_, address)| address);
        let unfenced = schema.has_processes && truth(UNFENCED, report);
        let replication = replicated::read_mode(schema, keys, report);
        let harmless = truth(HARMLESS, report);
        Self {
            unfenced,
            replication,
            persistent: replicated::read_persistent(schema, replication, keys, report),
            force_unmount: truth(FORCE_UNMOUNT, report),
            hooks: if schema.has("hooks") { hooks::read(keys, unfenced, harmless, report) } else { Vec::new() },
            ip: if schema.has("announce") { ip_options::read(keys, address, report) } else { IpOptions::default() },
            verification: if schema.has_processes { verification::read(keys, report) } else { Verification::default() },
            source_for: if schema.has(SOURCE_FOR.key) { destinations(keys, address, report) } else { Vec::new() },
            harmless,
            compare_files: if schema.has(COMPARE_FILES.key) { compared_paths(keys, report) } else { Vec::new() },
            failover_without_fencing: truth(FAILOVER_WITHOUT_FENCING, report),
            internal_program: None,
        }
    }

    /// Drops the options that do not apply to `kind`. JSON bypasses the parser, and stored logs replay through these rules.
    pub(in crate::package) fn applied_to(self, kind: &Kind) -> Self {
        let schema = kind.schema();
        let (hooks, internal_program) = match kind {
            Kind::Script(script) if !self.hooks.is_empty() => (self.hooks, Some(Box::new(hooks::anchor(script)))),
            _ => (Vec::new(), None),
        };
        let replication = if schema.has(SCRIPT_REPLICATION.key) && hooks.is_empty() { self.replication } else { None };
        let is_address = matches!(kind, Kind::Ip(_));
        Self {
            unfenced: self.unfenced && schema.has_processes,
            replication,
            persistent: self.persistent && replication.is_some(),
            force_unmount: self.force_unmount && schema.has(FORCE_UNMOUNT.key),
            ip: if is_address {
                IpOptions { source_destinations: Vec::new(), ..self.ip }
            } else {
                IpOptions::default()
            },
            verification: if schema.has_processes { self.verification } else { Verification::default() },
            source_for: if schema.has(SOURCE_FOR.key) { self.source_for } else { Vec::new() },
            harmless: self.harmless && !hooks.is_empty(),
            compare_files: if schema.has(COMPARE_FILES.key) { self.compare_files } else { Vec::new() },
            failover_without_fencing: self.failover_without_fencing && schema.has(FAILOVER_WITHOUT_FENCING.key),
            hooks,
            internal_program,
        }
    }

    /// The keys and values for a package file, without defaults. The hooks replace the script, and are written in its place.
    pub(super) fn values(&self) -> Vec<(&'static str, Value)> {
        let Self {
            unfenced,
            replication,
            persistent,
            force_unmount,
            hooks: _,
            ip,
            verification,
            source_for,
            harmless,
            compare_files,
            failover_without_fencing,
            internal_program: _,
        } = self;
        let flag = |field: Field, is_set: &bool| is_set.then(|| (field.key, true.into()));
        let mut values = ip.values();
        values.extend(replication.map(|mode| (SCRIPT_REPLICATION.key, mode.word().into())));
        values.extend(flag(PERSISTENT, persistent));
        values.extend(flag(FORCE_UNMOUNT, force_unmount));
        values.extend(flag(UNFENCED, unfenced));
        values.extend(verification.values());
        if !source_for.is_empty() {
            values.push((SOURCE_FOR.key, source_for.iter().map(IpNet::to_string).collect::<Vec<_>>().into()));
        }
        values.extend(flag(HARMLESS, harmless));
        values.extend(flag(FAILOVER_WITHOUT_FENCING, failover_without_fencing));
        if !compare_files.is_empty() {
            values.push((COMPARE_FILES.key, compare_files.clone().into()));
        }
        values
    }
}

fn compared_paths(keys: &Keys<'_>, report: &mut Diagnostics) -> Vec<String> {
    const EXAMPLE: &str = "compare_files = [\"/etc/nginx\"]";
    let Some(given) = keys.texts(COMPARE_FILES.key, EXAMPLE, report) else { return Vec::new() };
    if given.get_ref().len() > COMPARED_PATHS_MAX {
        let what = format!("'compare_files' lists more than {COMPARED_PATHS_MAX} paths");
        report.add(given.span(), what, "list their directories");
        return Vec::new();
    }
    let mut paths = Vec::new();
    for word in given.get_ref() {
        let text = *word.get_ref();
        let parts: Vec<&str> = text.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
        let (what, remedy) = if !text.starts_with('/') {
            ("is not an absolute path", "use a path that begins with /")
        } else if parts.is_empty() {
            ("is the root directory", "list the service's own files and directories")
        } else if parts.contains(&"..") {
            ("contains '..'", "write the path without it")
        } else if text.contains(['*', '?']) {
            ("is a pattern", "list the directory, or each file")
        } else {
            paths.push(format!("/{}", parts.join("/")));
            continue;
        };
        report.add(word.span(), format!("{} {what}", quoted(text)), remedy);
    }
    paths
}

fn destinations(keys: &Keys<'_>, source: Option<IpAddr>, report: &mut Diagnostics) -> Vec<IpNet> {
    const EXAMPLE: &str = "source_for = [\"10.20.0.0/16\"]";
    let Some(given) = keys.texts(SOURCE_FOR.key, EXAMPLE, report) else { return Vec::new() };
    if given.get_ref().len() > DESTINATIONS_MAX {
        let what = format!("'source_for' lists more than {DESTINATIONS_MAX} destinations");
        report.add(given.span(), what, "list larger networks");
        return Vec::new();
    }
    if source.is_some_and(super::ip::is_link_local) {
        report.add(given.span(), "a link-local address cannot be the source for other networks", "remove 'source_for'");
        return Vec::new();
    }
    let mut networks = Vec::new();
    for word in given.get_ref() {
        let text = word.get_ref().trim();
        let what = match text.parse::<IpNet>().ok().or(text.parse::<IpAddr>().ok().map(Into::into)) {
            None => format!("{} is not an address or a network", quoted(text)),
            Some(network) if source.is_some_and(|source| source.is_ipv4() != network.addr().is_ipv4()) => {
                format!("{text} and the floating address belong to different address families")
            }
            Some(network) => {
                networks.push(network.trunc());
                continue;
            }
        };
        report.add(word.span(), what, format!("write for example {EXAMPLE}"));
    }
    networks
}

#[cfg(test)]
mod tests {
    use crate::package::{Package, parse, to_toml};

    const FILE: &str = "name = 'p'\nnodes = ['n1']\nping = ['10.0.0.1']\n\
        [[resource]]\nkind = 'ip'\naddress = '10.0.0.7/24'\nlabel = 'eth0:1'\nsource_for = ['10.20.1.2/16', ' 10.30.0.1']\n\
        [[resource]]\nkind = 'script'\nharmless = true\ncompare_files = ['/etc//app/']\nhooks = [{ when = ['owner'], command = ['/log'] }]\n";

    #[test]
    fn options_survive_storage_beside_the_older_ones() {
        let package = parse("p", FILE).unwrap();
        assert!(to_toml(&package).contains("10.20.0.0/16"));
        let ip = &package.resources[0].options.ip;
        assert!(ip.label.is_some() && !ip.ping.is_empty());
        assert!(package.resources[1].hooks().is_some());
        assert_eq!(package.resources[1].options.compare_files, ["/etc/app"]);
        assert_eq!(parse("p", &to_toml(&package)).unwrap(), package);
        assert_eq!(serde_json::from_value::<Package>(serde_json::to_value(&package).unwrap()).unwrap(), package);
    }

    #[test]
    fn invalid_options_are_refused() {
        for (from, to, problem) in [
            ("10.30.0.1", "fd00::1", "address families"),
            ("10.30.0.1", "mail", "not an address"),
            ("/etc//app/", "app", "not an absolute path"),
            ("/etc//app/", "/.", "root directory"),
            ("/etc//app/", "/etc/../app", "contains '..'"),
            ("/etc//app/", "/etc/*.conf", "is a pattern"),
            ("harmless = true", "harmless = true\nunfenced = true", "cannot be combined"),
            ("hooks = [{ when = ['owner'], command = ['/log'] }]", "script = '/x'", "applies only to hooks"),
        ] {
            let problems = parse("p", &FILE.replace(from, to)).unwrap_err().to_string();
            assert!(problems.contains(problem), "{problems}");
        }
    }
    #[test]
    fn every_mount_keeps_force_unmount_in_storage_and_in_its_file() {
        let text = include_str!("all.toml").replace("\nmount = ", "\nforce_unmount = true\nmount = ");
        let package = parse("all.toml", &text).unwrap();
        assert_eq!(package.resources.iter().filter(|resource| resource.options.force_unmount).count(), 3);
        assert_eq!(parse("all.toml", &to_toml(&package)).unwrap(), package);
        assert_eq!(serde_json::from_value::<Package>(serde_json::to_value(&package).unwrap()).unwrap(), package);
    }

    /// The parser refuses these, but a log can hold them.
    #[test]
    fn contradictory_options_in_json_keep_their_stored_meaning() {
        let script = |keys: &str| -> crate::package::Resource {
            let rest = r#""name":"s","kind":"script","script":"/x","start_timeout":1,"stop_timeout":1,"restarts":1,"restart_window":1"#;
            serde_json::from_str(&format!("{{{keys},{rest}}}")).unwrap()
        };
        let replicated = r#""replication":"async","persistent":true"#;
        assert!(script(replicated).is_persistent());
        let unfenced = script(&format!(r#"{replicated},"unfenced":true"#));
        assert!(unfenced.is_replicated() && unfenced.is_unfenced() && !unfenced.is_persistent());
        let hooked = script(&format!(r#"{replicated},"hooks":[{{"when":["owner"],"command":["/y"]}}]"#));
        assert!(hooked.hooks().is_some() && !hooked.is_replicated() && !hooked.is_persistent());
        let foreign = script(r#""harmless":true,"force_unmount":true,"label":"a","source_for":["10.0.0.0/8"]"#);
        assert_eq!(foreign.options, super::Options::default());
    }
}
