//! Fence devices. One that might report success while the node still has power is never imported.

use roxmltree::Node;

use super::values::pairs;
use super::{Cib, id};
use crate::import::draft::{FenceDraft, ImportOutcome, Imported, name_of};

/// The prefix of parameters that are for Pacemaker and not for the agent.
const FOR_PACEMAKER: &str = "pcmk_";

pub fn read(cib: &Cib<'_, '_>, device: Node<'_, '_>, nodes: &[String], imported: &mut Imported) {
    let options: Vec<(&str, &str)> = pairs(device, "instance_attributes").collect();
    let (agent, hosts) = (device.attribute("type").unwrap_or_default(), hosts(&options));
    let (at, name) = ((cib.file, cib.line(device)), format!("{agent} {}", id(device)));
    if let Some(why) = unsupported(cib, device, !hosts.is_empty()) {
        return imported.note(at, ImportOutcome::LeftOut, &name, why);
    }
    // Without a map, Pacemaker names the plug by the node.
    let plug_is_host = hosts.len() > 1 && !options.iter().any(|(name, _)| matches!(*name, "port" | "plug"));
    for (host, port) in hosts {
        let node = name_of(host);
        let left_out = if !nodes.is_empty() && !nodes.iter().any(|node| node == host) {
            Some("no imported node has this name: run `pkgctl fence set NODE` with its new name")
        } else if port.is_some_and(|port| port.contains(',')) {
            Some("the node has several outlets, and pkgctl switches only one: fence it through its BMC instead")
        } else if imported.fences.iter().any(|fence| fence.node == node) {
            Some("pkgctl supports one fence device per node, and another was already imported for this node")
        } else {
            None
        };
        if let Some(why) = left_out {
            imported.note(at, ImportOutcome::LeftOut, &format!("{name} for {host}"), why);
            continue;
        }
        let is_passed = |key: &str| !key.starts_with(FOR_PACEMAKER) && !matches!(key, "hostlist" | "action");
        let passed = options.iter().filter(|(key, _)| is_passed(key)).map(|(key, value)| format!("{key}={value}"));
        let port = port.or(plug_is_host.then_some(host)).map(|port| format!("port={port}"));
        imported.fences.push(FenceDraft { node, agent: agent.to_owned(), options: passed.chain(port).collect() });
    }
    if let Some((_, action)) = options.iter().find(|(key, _)| *key == "action") {
        let why = "pkgctl always switches the node off, and leaves it off";
        imported.note(at, ImportOutcome::Differs, &format!("{name} action={action}"), why);
    }
}

/// Why the device is imported for no node.
fn unsupported(cib: &Cib<'_, '_>, device: Node<'_, '_>, has_hosts: bool) -> Option<&'static str> {
    let mut levels = cib.elements("fencing-level").filter_map(|level| level.attribute("devices"));
    let is_one_of_several = levels.any(|all| all.contains(',') && all.split(',').any(|one| one.trim() == id(device)));
    Some(match device.attribute("type").unwrap_or_default() {
        "fence_scsi" | "fence_mpath" => {
            "use a `lun` resource above the filesystem instead. It refuses a LUN that has another cluster manager's \
             reservation keys: while the LUN is not in use, clear them with `sg_persist --out --clear --param-rk=KEY \
             DEVICE`"
        }
        "fence_kdump" => "it only waits for a crashed node, and cannot switch one off",
        agent if !agent.starts_with("fence_") => {
            "pkgctl uses standard fence agents (fence-agents-all) and has built-in watchdog support"
        }
        _ if is_one_of_several => {
            "it fences a node only together with another device, and pkgctl uses one: fence the node through its BMC instead"
        }
        _ if !has_hosts => "the device lists no hosts to fence: run `pkgctl fence set NODE` for each node",
        _ => return None,
    })
}

/// The nodes that a device fences, each with its outlets. The list selects the nodes, and the map names their outlets.
fn hosts<'d>(options: &[(&str, &'d str)]) -> Vec<(&'d str, Option<&'d str>)> {
    let value = |keys: &[&str]| options.iter().find(|(key, _)| keys.contains(key)).map(|(_, value)| *value);
    let entries = value(&["pcmk_host_map"]).unwrap_or_default().split([' ', '\t', ';']);
    let map: Vec<(&str, &str)> = entries.filter_map(|entry| entry.split_once([':', '='])).collect();
    let outlets = |host: &str| map.iter().find(|(mapped, _)| *mapped == host).map(|(_, outlets)| *outlets);
    match value(&["pcmk_host_list", "hostlist"]) {
        Some(list) => {
            list.split([' ', ',', ';']).filter(|it| !it.is_empty()).map(|host| (host, outlets(host))).collect()
        }
        None => map.iter().map(|(host, outlets)| (*host, Some(*outlets))).collect(),
    }
}
