//! Parses a package file into a [`Package`], or reports all of its problems. The format is in
//! docs/reference/package-file.md.
//!
//! - `resource`: one `[[resource]]`. Kind-specific keys are parsed in `package::kind`.
//! - `advised`: timeouts that agents and scripts recommend.
//! - `devices`: checks of devices and mount points across resources.
//! - `misplaced`: package keys below a table's header.
//! - `signal`: signals by name or number.

mod advised;
mod devices;
mod misplaced;
pub mod resource;
pub mod signal;

use std::collections::BTreeMap;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub(crate) use self::advised::take_advice;
use super::file::keys::{kind_of, name};
use super::file::sheet::too_large;
use super::file::{Diagnostics, Keys, Sheet};
use super::problem::{Problems, quoted};
use super::text::to_toml;
use super::{Constraints, NodeName, NodeProblem, Package, PackageName, constraints, foreign, ping};

/// Keys of the file outside its resources.
pub const KEYS: &[&str] = &[
    "name",
    "description",
    "nodes",
    "placement",
    "failback",
    "failback_after",
    "priority",
    "needs",
    "after",
    "with",
    "apart_from",
    "autostart",
    "ping",
    "resource",
];
/// The maximum size of a definition as TOML. This bounds the log record: sled stores values of 64 KiB or more in
/// separate files, which it never syncs.
pub(crate) const DEFINITION_MAX_BYTES: usize = 48 << 10;
/// The maximum number of nodes in a package's list.
pub(crate) const NODES_MAX: usize = 64;
/// The maximum number of resources in a package.
pub const RESOURCES_MAX: usize = 64;

const NAME: &str = "name = \"testpkg1\"";
const NODES: &str = "nodes = [\"n1\", \"n2\"]";
const RESOURCE: &str = "[[resource]]";
/// The wildcard in `nodes` for every member that may own packages.
pub(crate) const ALL_NODES: &str = "*";

/// Parses a package file. `file_name` is used only in messages.
///
/// # Errors
/// Everything that is wrong with the file, in the order of its lines.
pub fn parse(file_name: &str, text: &str) -> Result<Package, Problems> {
    let package = read(Sheet::read(file_name, text)?)?;
    let bytes = to_toml(&package).len();
    if bytes > DEFINITION_MAX_BYTES {
        let what = format!(
            "the definition is {bytes} bytes long with all defaults written out; the maximum is \
             {DEFINITION_MAX_BYTES}"
        );
        return Err(too_large(file_name, &what));
    }
    Ok(package)
}

/// Parses the output of [`to_toml`], which includes every default and may therefore exceed the size limit for files.
///
/// # Errors
/// As [`parse`].
pub(crate) fn parse_definition(text: &str) -> Result<Package, Problems> {
    read(Sheet::read_within("definition", text, DEFINITION_MAX_BYTES)?)
}

/// The package name in a file, whatever else is wrong with it.
pub(crate) fn name_in(text: &str) -> Option<PackageName> {
    let sheet = Sheet::read("", text).ok()?;
    let table = sheet.table();
    table.get_ref().get("name")?.get_ref().as_str()?.parse().ok()
}

/// The valid part of a file that [`parse`] refuses, for checking on the nodes. Returns `None` if it has no valid nodes
/// or no valid resources. `name` is used if the file has no valid name.
pub(crate) fn parse_sound_part(text: &str, name: &PackageName) -> Option<Package> {
    let sheet = Sheet::read("", text).ok()?;
    let table = sheet.table();
    let draft = draft(&Keys::new(table.get_ref(), 0..0, "a package"), &mut Diagnostics::default());
    let resources: Vec<_> = draft.resources?.into_iter().filter_map(|read| read.resource).collect();
    let mut nodes: Vec<NodeName> = Vec::new();
    for node in draft.nodes?.into_iter().flatten() {
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    let name = draft.name.unwrap_or_else(|| name.clone());
    let description = draft.description;
    let has_nodes = !nodes.is_empty() || draft.constraints.all_nodes;
    (has_nodes && !resources.is_empty()).then_some(Package {
        name,
        description,
        nodes,
        constraints: draft.constraints,
        resources,
    })
}

/// Combines a file's own problems with the nodes' findings, each at its position. Returns `None` if there are none.
/// `found` pairs each finding with the nodes that reported it, and `strangers` are listed nodes that are not members.
pub(crate) fn located(
    file_name: &str,
    text: &str,
    found: &[(String, NodeProblem)],
    strangers: &[&NodeName],
) -> Option<Problems> {
    let sheet = reread(file_name, text)?;
    let table = sheet.table();
    let tables = tables(&table);
    let mut report = Diagnostics::default();
    let draft = draft(&Keys::new(table.get_ref(), 0..0, "a package"), &mut report);
    misplaced::advise(table.get_ref(), &mut report);
    let names: Vec<_> = draft.resources.unwrap_or_default().into_iter().map(|read| read.name).collect();
    for (who, finding) in found {
        let at = names.iter().position(|name| name.as_ref() == Some(&finding.resource)).and_then(|at| tables.get(at));
        let span = at.map_or(0..0, |table| match table.get_ref() {
            DeValue::Table(keys) => keys.get(finding.key.as_str()).map_or_else(|| table.span(), |value| value.span()),
            _ => table.span(),
        });
        report.add(span, format!("on {who}: {}", finding.what), finding.remedy.clone());
    }
    for stranger in strangers {
        let remedy = "use a node that `pkgctl cluster status` lists, or join this node to the cluster first";
        report.add(span_of_node(&table, stranger), format!("the cluster has no node '{stranger}'"), remedy);
    }
    report.finish(&sheet)
}

/// Parses text again that is either a package file or the output of [`to_toml`].
fn reread(file_name: &str, text: &str) -> Option<Sheet> {
    Sheet::read(file_name, text).or_else(|_| Sheet::read_within(file_name, text, DEFINITION_MAX_BYTES)).ok()
}

/// The span of a node's name in `nodes`.
fn span_of_node(root: &Spanned<DeTable<'_>>, node: &NodeName) -> Range<usize> {
    let Some(list) = root.get_ref().get("nodes") else { return 0..0 };
    let DeValue::Array(names) = list.get_ref() else { return list.span() };
    let is_it = |name: &&Spanned<DeValue<'_>>| name.get_ref().as_str() == Some(node.as_str());
    names.iter().find(is_it).map_or_else(|| list.span(), Spanned::span)
}

/// The table of each resource.
fn tables<'t, 'd>(root: &'t Spanned<DeTable<'d>>) -> Vec<&'t Spanned<DeValue<'d>>> {
    match root.get_ref().get("resource").or(root.get_ref().get("resources")).map(|value| value.get_ref()) {
        Some(DeValue::Array(elements)) => elements.iter().filter(|one| one.get_ref().is_table()).collect(),
        _ => Vec::new(),
    }
}

fn read(sheet: Sheet) -> Result<Package, Problems> {
    let table = sheet.table();
    let mut report = Diagnostics::default();
    let keys = Keys::new(table.get_ref(), 0..0, "a package");
    let package = draft(&keys, &mut report).into_package();
    misplaced::advise(table.get_ref(), &mut report);
    match (package, report.finish(&sheet)) {
        (Some(package), None) => Ok(package),
        (_, Some(problems)) => Err(problems),
        (None, None) => Err(sheet.unreadable()),
    }
}

/// A partially parsed package. Invalid parts are `None`.
struct Draft {
    name: Option<PackageName>,
    description: String,
    nodes: Option<Vec<Option<NodeName>>>,
    constraints: Constraints,
    resources: Option<Vec<resource::Read>>,
}

impl Draft {
    fn into_package(self) -> Option<Package> {
        let resources: Option<Vec<_>> = self.resources?.into_iter().map(|read| read.resource).collect();
        let nodes: Option<Vec<_>> = self.nodes?.into_iter().collect();
        let name = self.name?;
        let description = self.description;
        let constraints = self.constraints;
        Some(Package { name, description, nodes: nodes?, constraints, resources: resources? })
    }
}

fn draft(keys: &Keys<'_>, report: &mut Diagnostics) -> Draft {
    keys.check(KEYS, |key| remedy(keys, key), report);
    let name = keys.need_text("name", NAME, report).and_then(|given| name::<PackageName>(&given, report));
    let description = keys.text("description", "description = \"web server\"", report);
    let all_nodes = lists_all_nodes(keys);
    let nodes = if all_nodes { Some(Vec::new()) } else { nodes(keys, report) };
    let constraints = constraints::read(keys, all_nodes, report);
    let mut resources = resources(keys, report);
    for resource in resources.iter_mut().flatten().filter_map(|read| read.resource.as_mut()) {
        for package in name.iter() {
            resource.kind.name_unit(package, &resource.name);
        }
    }
    let is_complete = resources.as_ref().is_some_and(|all| all.iter().all(|read| read.resource.is_some()));
    let valid = resources.iter_mut().flatten().filter_map(|read| read.resource.as_mut());
    ping::read(keys, valid.collect(), is_complete, report);
    let description = description.map_or_default(|d| (*d.get_ref()).to_owned());
    Draft { name, description, nodes, constraints, resources }
}

/// The remedy for an unknown key outside the resources.
fn remedy(keys: &Keys<'_>, key: &str) -> Option<String> {
    if matches!(key, "unresolved" | "missing_resource") {
        let remedy = "`pkgctl import` found differences that could cause an outage or lose data; resolve them before \
             you delete this key";
        return Some(remedy.to_owned());
    }
    let tables = ["check", "environment", "parameters", "settings"];
    let table = tables.into_iter().find(|table| *table == key).or(foreign::key(foreign::RESOURCE, &tables, key));
    let kind = resource::kind_named(key).map(|schema| schema.word);
    let remedy = match (keys.is_header(key), table, kind) {
        (true, Some(table), _) => format!("write [resource.{table}], below the {RESOURCE} it belongs to"),
        (true, ..) if ["package", "unit"].contains(&key.to_lowercase().as_str()) => {
            format!("remove this header; the package's keys go above the first {RESOURCE}")
        }
        (true, ..) if ["services", "Service", "primitive"].contains(&key) => {
            format!("describe each service in a {RESOURCE} with kind = \"program\", \"systemd\" or \"container\"")
        }
        (true, None, Some(kind)) => format!("write {RESOURCE} and kind = \"{kind}\""),
        (false, _, Some("ip")) => format!("move it to a {RESOURCE} with kind = \"ip\", as the key 'address'"),
        _ => match foreign::remedy(foreign::PACKAGE, keys, KEYS, key) {
            None if resource::is_key(key) => format!("move it below the {RESOURCE} it belongs to"),
            remedy => remedy?,
        },
    };
    Some(remedy)
}

/// Whether `nodes` is `["*"]`, which the cluster expands.
fn lists_all_nodes(keys: &Keys<'_>) -> bool {
    let Some(DeValue::Array(names)) = keys.get("nodes").map(Spanned::get_ref) else { return false };
    matches!(&names[..], [only] if only.get_ref().as_str().is_some_and(|name| name.trim() == ALL_NODES))
}

fn nodes(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<Vec<Option<NodeName>>> {
    keys.need("nodes", NODES, report)?;
    let given = keys.texts("nodes", NODES, report)?;
    if given.get_ref().is_empty() {
        let remedy = format!("name the nodes that may own it, the preferred one first: {NODES}");
        report.add(given.span(), "'nodes' is empty: no node could ever own the package", remedy);
        return None;
    }
    if given.get_ref().len() > NODES_MAX {
        let what = format!("{} nodes are listed; the maximum is {NODES_MAX}", given.get_ref().len());
        report.add(given.span(), what, "list only nodes that may own this package");
    }
    let mut seen = BTreeMap::new();
    let mut nodes = Vec::new();
    for one in given.get_ref() {
        if seen.insert(*one.get_ref(), ()).is_some() {
            let what = format!("node {} is listed twice", quoted(one.get_ref()));
            report.add(one.span(), what, "list each node once, in order of preference");
        }
        if one.get_ref().trim() == ALL_NODES {
            let what = "\"*\" means every node and cannot be combined with node names";
            report.add(one.span(), what, format!("write nodes = [\"{ALL_NODES}\"], or list only node names"));
            continue;
        }
        nodes.push(name::<NodeName>(one, report));
    }
    Some(nodes)
}

fn resources(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<Vec<resource::Read>> {
    let example = format!("{RESOURCE} followed by kind = \"ip\" or kind = \"program\"");
    // The plural is reported as an unknown key. Reading it shows its other problems in the same run.
    let value = keys.get("resource").or(keys.get("resources")).or_else(|| keys.need("resource", &example, report))?;
    let DeValue::Array(elements) = value.get_ref() else {
        let what = format!("'resource' must be a list of tables, not {}", kind_of(value.get_ref()));
        report.add(value.span(), what, format!("write {RESOURCE}, with two brackets, above each resource"));
        return None;
    };
    if elements.is_empty() {
        report.add(value.span(), "a package needs at least one resource", format!("write {example}"));
        return None;
    }
    if elements.len() > RESOURCES_MAX {
        let what = format!("the package has {} resources; the maximum is {RESOURCES_MAX}", elements.len());
        report.add(value.span(), what, "split it into several packages");
    }
    let mut tables = Vec::new();
    for element in elements {
        match element.get_ref() {
            DeValue::Table(table) => tables.push(Keys::new(table, element.span(), "a resource")),
            other => {
                let what = format!("a resource must be a table, not {}", kind_of(other));
                report.add(element.span(), what, format!("write {RESOURCE} above each resource"));
            }
        }
    }
    Some(resource::read_all(tables, report))
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
