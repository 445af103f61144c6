//! Pacemaker's CIB: what has to run together becomes a package.
//!
//! - `constraints`: what runs together, in which order, and where.
//! - `primitive`: a resource of theirs as one of ours.

mod constraints;
mod primitive;

use roxmltree::{Document, Node};

use self::constraints::Constraints;
use super::draft::{Draft, FenceDraft, ImportOutcome, Imported, Made, name_of};
use super::{ImportOptions, Source, Unread};

/// Fence agents that end no machine: they take its registrations off the LUNs.
const GUARD_STORAGE: [&str; 2] = ["fence_scsi", "fence_mpath"];
/// Parameters of fence devices that say whom they switch off, or how Pacemaker calls them.
const ABOUT_HOSTS: &str = "pcmk_";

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

/// Names and values of its own sets: `instance_attributes` or `meta_attributes`.
pub(super) fn pairs<'d>(node: Node<'d, 'd>, set: &'static str) -> impl Iterator<Item = (&'d str, &'d str)> {
    let sets = node.children().filter(move |child| child.has_tag_name(set));
    sets.flat_map(|set| set.descendants()).filter_map(|pair| Some((pair.attribute("name")?, pair.attribute("value")?)))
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
        true => cib.elements("node").filter_map(|node| node.attribute("uname")).map(str::to_owned).collect(),
        false => wishes.nodes.iter().map(ToString::to_string).collect(),
    };
    let mut tops = Vec::new();
    let resources = cib.elements("resources").next();
    for top in resources.iter().flat_map(|resources| resources.children()).filter(Node::is_element) {
        match top.tag_name().name() {
            "template" => {}
            "primitive" if top.attribute("class") == Some("stonith") => fence(cib, top, &nodes, imported),
            _ => tops.push(top),
        }
    }
    let constraints = Constraints::read(cib, &tops, imported);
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
        for (key, others) in ["after", "apart_from"].into_iter().zip(constraints.others(together)) {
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
}

/// Nodes that Pacemaker gives nothing to.
fn standbys(cib: &Cib<'_, '_>, imported: &mut Imported) {
    for node in cib.elements("node") {
        let is_set = |(name, value): &(&str, &str)| {
            matches!(*name, "standby" | "maintenance")
                && matches!(value.to_ascii_lowercase().as_str(), "on" | "true" | "yes" | "1")
        };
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

/// What switches off the nodes that it names.
fn fence(cib: &Cib<'_, '_>, device: Node<'_, '_>, nodes: &[String], imported: &mut Imported) {
    let options: Vec<(&str, &str)> = pairs(device, "instance_attributes").collect();
    let agent = device.attribute("type").unwrap_or_default();
    let named = options.iter().find(|(name, _)| matches!(*name, "pcmk_host_list" | "pcmk_host_map" | "hostlist"));
    let hosts: Vec<(String, Option<String>)> = match named {
        Some((_, list)) => list
            .split([' ', ',', ';'])
            .filter(|word| !word.is_empty())
            .map(|word| match word.split_once(':') {
                Some((host, port)) => (host.to_owned(), Some(port.to_owned())),
                None => (word.to_owned(), None),
            })
            .collect(),
        None => Vec::new(),
    };
    let at = (cib.file, cib.line(device));
    if GUARD_STORAGE.contains(&agent) {
        let why = "use a `lun` resource above the filesystem instead. It refuses a LUN that has another cluster manager's \
             reservation keys: while the LUN is not in use, clear them with `sg_persist --out --clear --param-rk=KEY \
             DEVICE`";
        return imported.note(at, ImportOutcome::LeftOut, &format!("{agent} {}", id(device)), why);
    }
    if !agent.starts_with("fence_") || hosts.is_empty() {
        let why = match agent.starts_with("fence_") {
            true => "the device lists no hosts to fence: run `pkgctl fence set NODE` for each node",
            false => "pkgctl uses standard fence agents (fence-agents-all) and has built-in watchdog support",
        };
        return imported.note(at, ImportOutcome::LeftOut, &format!("{agent} {}", id(device)), why);
    }
    // Without a map, Pacemaker names the plug by the node.
    let plug_is_host = hosts.len() > 1 && !options.iter().any(|(name, _)| matches!(*name, "port" | "plug"));
    for (host, port) in hosts.into_iter().filter(|(host, _)| nodes.is_empty() || nodes.contains(host)) {
        let (node, port) = (name_of(&host), port.or_else(|| plug_is_host.then(|| host.clone())));
        if imported.fences.iter().any(|fence| fence.node == node) {
            let what = format!("{agent} {} for {host}", id(device));
            imported.note(
                at,
                ImportOutcome::LeftOut,
                &what,
                "pkgctl supports one fence device per node, and another was already imported for this node",
            );
            continue;
        }
        let given = options.iter().filter(|(name, _)| !name.starts_with(ABOUT_HOSTS) && *name != "hostlist");
        let mut options: Vec<String> = given.map(|(name, value)| format!("{name}={value}")).collect();
        options.extend(port.map(|port| format!("port={port}")));
        imported.fences.push(FenceDraft { node, agent: agent.to_owned(), options });
    }
}

/// Settings of the whole cluster that people rely on.
fn properties(cib: &Cib<'_, '_>, imported: &mut Imported) {
    for pair in cib.elements("crm_config").flat_map(|config| config.descendants()) {
        let why = match (pair.attribute("name"), pair.attribute("value")) {
            (Some("no-quorum-policy"), Some("ignore")) => {
                "pkgctl needs quorum to prevent split-brain: use three voters, or two and a witness"
            }
            (Some("maintenance-mode"), Some("true")) => {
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
