//! Pacemaker's CIB: what has to run together becomes a package.
//!
//! - `constraints`: what runs together, in which order, and where.
//! - `primitive`: a resource of theirs as one of ours.
//! - `fencing`: fence devices. `values`: booleans, scores and sets of attributes.

mod constraints;
mod fencing;
mod primitive;
mod values;

use roxmltree::{Document, Node};

use self::constraints::Constraints;
use self::values::{is_conditional, pairs, truth};
use super::draft::{Draft, ImportOutcome, Imported, Made};
use super::{ImportOptions, Source, Unread};

/// A file while it is read.
pub(super) struct Cib<'s, 'd> {
    pub file: &'s str,
    pub document: &'d Document<'d>,
}

impl<'d> Cib<'_, 'd> {
    /// Where an element stands.
    pub fn line(&self, node: Node<'d, 'd>) -> usize {
        self.document.text_pos_at(node.range().start).row as usize
    }

    fn elements(&self, tag: &'static str) -> impl Iterator<Item = Node<'d, 'd>> + use<'d> {
        self.document.descendants().filter(move |node| node.has_tag_name(tag))
    }
}

/// An element's `id`.
pub(super) fn id<'d>(node: Node<'d, 'd>) -> &'d str {
    node.attribute("id").unwrap_or_default()
}

pub fn import(sources: &[Source], wishes: &ImportOptions) -> Result<Imported, Unread> {
    let mut imported = Imported::default();
    for source in sources {
        let document = Document::parse(&source.text).map_err(|error| Unread::Broken {
            file: source.name.clone(),
            line: error.pos().row as usize,
            what: error.to_string(),
        })?;
        read(&Cib { file: &source.name, document: &document }, wishes, &mut imported);
    }
    Ok(imported)
}

fn read(cib: &Cib<'_, '_>, wishes: &ImportOptions, imported: &mut Imported) {
    let nodes: Vec<String> = match wishes.nodes.is_empty() {
        true => members(cib, imported),
        false => wishes.nodes.iter().map(ToString::to_string).collect(),
    };
    let mut tops = Vec::new();
    let resources = cib.elements("resources").next();
    for top in resources.iter().flat_map(|resources| resources.children()).filter(Node::is_element) {
        let primitives = top.descendants().filter(|node| node.has_tag_name("primitive"));
        let (devices, others): (Vec<_>, Vec<_>) = primitives.partition(|node| is_fence_device(*node));
        devices.iter().for_each(|device| fencing::read(cib, *device, &nodes, imported));
        if !top.has_tag_name("template") && (devices.is_empty() || !others.is_empty()) {
            tops.push(top);
        }
    }
    let constraints = Constraints::read(cib, &tops, &nodes, imported);
    let mut made_of = Vec::new();
    for together in constraints.packages() {
        let mut made = Made::default();
        let line = together.first().map_or(1, |top| cib.line(*top));
        let is_replicated = together.iter().any(|top| primitive::is_drbd(*top));
        for top in &together {
            made.resources.extend(primitive::parts(cib, *top, wishes, imported));
        }
        if is_replicated {
            made.resources.iter_mut().for_each(primitive::lies_on_drbd);
        }
        made.lacks = together.iter().find(|top| primitive::unsupported(**top).is_some()).map(|top| id(*top).to_owned());
        made.nodes = constraints.nodes(&together, &nodes);
        // A clone that nothing needs to be beside has no owner.
        let moves = made.resources.iter().any(|part| !part.every_node);
        let name = constraints.name(&together);
        if made.resources.is_empty() {
            continue;
        }
        if !moves {
            let why = "it runs on every node and no other resource moves with it: enable the distribution's systemd unit \
                 at boot instead";
            imported.note((cib.file, line), ImportOutcome::LeftOut, name, why);
            continue;
        }
        made_of.push((imported.packages.len(), together));
        imported.packages.push(Draft::new(name, made));
    }
    for (index, together) in &made_of {
        let [before, apart] = constraints.others(together);
        for lost in before.iter().filter(|top| made_of.iter().all(|(_, tops)| !tops.contains(top))) {
            let why = format!("it is not imported, so {} no longer waits for it", imported.packages[*index].name);
            imported.note((cib.file, cib.line(*lost)), ImportOutcome::Differs, id(*lost), why);
        }
        for (key, others) in [("after", before), ("apart_from", apart)] {
            let others = made_of.iter().filter(|(_, tops)| others.iter().any(|other| tops.contains(other)));
            let names: Vec<String> = others.map(|(other, _)| imported.packages[*other].name.clone()).collect();
            if !names.is_empty() {
                imported.packages[*index].made_of.wishes.push((key, names.into()));
            }
        }
    }
    if nodes.len() == 2 {
        imported.two_machines((cib.file, cib.elements("nodes").next().map_or(1, |all| cib.line(all))));
    }
    standbys(cib, imported);
    properties(cib, imported);
    conditional_sets(cib, imported);
}

pub(super) fn is_fence_device(primitive: Node<'_, '_>) -> bool {
    primitive.attribute("class") == Some("stonith")
}

/// The names of the full members.
fn members(cib: &Cib<'_, '_>, imported: &mut Imported) -> Vec<String> {
    let named = cib.elements("node").filter_map(|node| Some((node, node.attribute("uname")?)));
    let (remote, members): (Vec<_>, Vec<_>) = named.partition(|(node, _)| node.attribute("type") == Some("remote"));
    for (node, name) in remote {
        let why = "remote nodes are not supported: join it as a full member, and add it to `nodes`";
        imported.note((cib.file, cib.line(node)), ImportOutcome::LeftOut, name, why);
    }
    members.into_iter().map(|(_, name)| name.to_owned()).collect()
}

fn conditional_sets(cib: &Cib<'_, '_>, imported: &mut Imported) {
    let sets = cib.elements("instance_attributes").chain(cib.elements("meta_attributes"));
    for set in sets.filter(|set| is_conditional(*set)) {
        let why = "settings that depend on a rule are not imported: every node uses the unconditional ones";
        imported.note((cib.file, cib.line(set)), ImportOutcome::LeftOut, id(set), why);
    }
}

/// Nodes that Pacemaker gives nothing to.
fn standbys(cib: &Cib<'_, '_>, imported: &mut Imported) {
    for node in cib.elements("node") {
        let is_set =
            |(name, value): &(&str, &str)| matches!(*name, "standby" | "maintenance") && truth(value) == Some(true);
        for (word, value) in pairs(node, "instance_attributes").filter(is_set) {
            let name = node.attribute("uname").unwrap_or_default();
            let why = format!(
                "this setting is not imported, so {name} can run packages: `pkgctl node drain {name}` keeps them off \
                 it"
            );
            imported.note((cib.file, cib.line(node)), ImportOutcome::Differs, &format!("{name} {word}={value}"), why);
        }
    }
}

/// A setting of the whole cluster.
pub(super) fn property<'d>(cib: &Cib<'_, 'd>, name: &str) -> Option<&'d str> {
    let all = cib.elements("crm_config").flat_map(|config| config.descendants());
    all.filter(|pair| pair.attribute("name") == Some(name)).find_map(|pair| pair.attribute("value"))
}

/// Settings of the whole cluster that people rely on.
fn properties(cib: &Cib<'_, '_>, imported: &mut Imported) {
    for pair in cib.elements("crm_config").flat_map(|config| config.descendants()) {
        let why = match (pair.attribute("name"), pair.attribute("value")) {
            (Some("no-quorum-policy"), Some("ignore")) => {
                "pkgctl needs quorum to prevent split-brain: use three voters, or two and a witness"
            }
            (Some("maintenance-mode"), Some(value)) if truth(value) == Some(true) => {
                "imported packages are halted until `pkgctl run` starts them; use `pkgctl maintenance` for \
                 maintenance mode"
            }
            _ => continue,
        };
        let what =
            format!("{}={}", pair.attribute("name").unwrap_or_default(), pair.attribute("value").unwrap_or_default());
        imported.note((cib.file, cib.line(pair)), ImportOutcome::Differs, &what, why);
    }
    for tag in ["rsc_ticket", "acls", "alerts", "fencing-topology"] {
        let why = match tag {
            "alerts" => "alerts are not imported: add [[notify]] targets to agent.toml",
            _ => "pkgctl has no equivalent",
        };
        for element in cib.elements(tag) {
            imported.note((cib.file, cib.line(element)), ImportOutcome::LeftOut, tag, why);
        }
    }
}
