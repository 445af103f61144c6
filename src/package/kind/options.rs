//! The resource options of release 0.5.0 and later.
//!
//! A kind's settings are public structs, which cannot get new fields. To add an option, add a field to [`Options`], read it in
//! [`read`], write it in `values`, and list its key in the schema of each kind that accepts it.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use toml::Value;

use super::{Field, Guarantee, Hold, Kind, Schema, Spec, Steering};
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Claim, Thing};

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

/// Defaults are omitted, so that earlier releases can read the resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Options {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub source_for: Vec<IpNet>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub harmless: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub compare_files: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub failover_without_fencing: bool,
}

/// The settings of another kind, with options that they have no field for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WithOptions {
    pub(super) inner: Box<Kind>,
    pub(super) options: Options,
}

impl Kind {
    pub(super) fn with_options(self, mut options: Options) -> Self {
        // JSON reaches this function without the checks of the parser.
        options.harmless &= self.hooks().is_some();
        options.failover_without_fencing &= self.schema().has(FAILOVER_WITHOUT_FENCING.key);
        if !self.schema().has(SOURCE_FOR.key) {
            options.source_for.clear();
        }
        if !self.schema().has(COMPARE_FILES.key) {
            options.compare_files.clear();
        }
        if options == Options::default() {
            return self;
        }
        Self::WithOptions(WithOptions { inner: Box::new(self), options })
    }

    /// The options, unless all have their defaults.
    pub(crate) fn options(&self) -> Option<&Options> {
        if let Self::WithOptions(it) = self { Some(&it.options) } else { None }
    }

    /// The destinations for which an address is the source.
    pub(crate) fn source_for(&self) -> &[IpNet] {
        self.options().map_or(&[], |options| &options.source_for)
    }

    /// The files and directories that should be equal on all nodes.
    pub(crate) fn compared_files(&self) -> &[String] {
        self.options().map_or(&[], |options| &options.compare_files)
    }

    /// Whether the operator accepts that a former owner may still write to this storage.
    pub(crate) fn fails_over_without_fencing(&self) -> bool {
        self.options().is_some_and(|options| options.failover_without_fencing)
    }

    pub(super) fn without_options(&self) -> &Self {
        if let Self::WithOptions(it) = self { &it.inner } else { self }
    }

    pub(super) fn without_options_mut(&mut self) -> &mut Self {
        if let Self::WithOptions(it) = self { &mut it.inner } else { self }
    }
}

impl Spec for WithOptions {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let Options { source_for, harmless, compare_files, failover_without_fencing } = &self.options;
        let mut values = self.inner.spec().values();
        if !source_for.is_empty() {
            values.push((SOURCE_FOR.key, source_for.iter().map(IpNet::to_string).collect::<Vec<_>>().into()));
        }
        values.extend(harmless.then(|| (HARMLESS.key, true.into())));
        values.extend(failover_without_fencing.then(|| (FAILOVER_WITHOUT_FENCING.key, true.into())));
        if !compare_files.is_empty() {
            values.push((COMPARE_FILES.key, compare_files.clone().into()));
        }
        values
    }

    fn hold(&self) -> Hold<'_> {
        self.inner.hold()
    }

    fn claims(&self) -> Vec<Claim> {
        let destinations = self.options.source_for.iter().copied().map(Claim::Source);
        self.inner.spec().claims().into_iter().chain(destinations).collect()
    }

    fn provides(&self, device: &str) -> bool {
        self.inner.spec().provides(device)
    }

    fn guarantee(&self, below: Option<Guarantee>) -> Guarantee {
        if self.options.harmless { Guarantee::Harmless } else { self.inner.spec().guarantee(below) }
    }

    fn needs(&self) -> Vec<(&'static str, Thing)> {
        self.inner.spec().needs()
    }

    fn mask(&mut self) {
        self.inner.mask();
    }

    fn passed_on(&self) -> Vec<&str> {
        self.inner.spec().passed_on()
    }

    fn steering(&self) -> Option<Steering<'_>> {
        self.inner.spec().steering()
    }
}

/// `address` is none if the resource has no valid one, which is reported elsewhere.
pub(super) fn read(schema: &Schema, keys: &Keys<'_>, address: Option<IpAddr>, report: &mut Diagnostics) -> Options {
    Options {
        source_for: if schema.has(SOURCE_FOR.key) { destinations(keys, address, report) } else { Vec::new() },
        harmless: schema.has(HARMLESS.key) && keys.truth(HARMLESS.key, false, report),
        compare_files: if schema.has(COMPARE_FILES.key) { compared_paths(keys, report) } else { Vec::new() },
        failover_without_fencing: schema.has(FAILOVER_WITHOUT_FENCING.key)
            && keys.truth(FAILOVER_WITHOUT_FENCING.key, false, report),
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
        assert!(package.resources[0].kind.ip_options().is_some_and(|it| it.label.is_some() && !it.ping.is_empty()));
        assert!(package.resources[1].kind.hooks().is_some());
        assert_eq!(package.resources[1].kind.compared_files(), ["/etc/app"]);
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
}
