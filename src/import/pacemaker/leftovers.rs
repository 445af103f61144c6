//! Reports every element, attribute and setting of the configuration that the translation did not consume.

use super::cib::{Cib, Element, id, is_conditional};
use super::values::truth;
use crate::import::ImportOutcome;

const SETS: [&str; 4] = ["instance_attributes", "meta_attributes", "utilization", "cluster_property_set"];
/// Elements that only contain others.
const CONTAINERS: [&str; 14] = [
    "alerts",
    "attributes",
    "cib",
    "configuration",
    "constraints",
    "crm_config",
    "description",
    "fencing-topology",
    "nodes",
    "nvpair",
    "op_defaults",
    "operations",
    "resources",
    "rsc_defaults",
];
/// Settings that only record facts about Pacemaker, tune its scheduler or pace its clones.
const NO_EFFECT: &[&str] = &[
    "batch-limit",
    "cluster-delay",
    "cluster-infrastructure",
    "cluster-name",
    "cluster-recheck-interval",
    "concurrent-fencing",
    "crmd-transition-delay",
    "dc-deadtime",
    "dc-version",
    "election-timeout",
    "expected-quorum-votes",
    "interleave",
    "last-lrm-refresh",
    "notify",
    "pcmk_delay_base",
    "pcmk_delay_max",
    "pe-error-series-max",
    "pe-input-series-max",
    "pe-warn-series-max",
    "priority-fencing-delay",
    "record-pending",
    "shutdown-escalation",
    "stonith-max-attempts",
    "stop-orphan-actions",
    "stop-orphan-resources",
    "transition-delay",
];
/// Values that describe what pkgctl does anyway.
const SAME: [(&str, &str); 14] = [
    ("allow-migrate", "false"),
    ("clone-node-max", "1"),
    ("collocated", "true"),
    ("globally-unique", "false"),
    ("have-watchdog", "false"),
    ("maintenance-mode", "false"),
    ("master-node-max", "1"),
    ("no-quorum-policy", "stop"),
    ("ordered", "true"),
    ("pcmk_reboot_action", "off"),
    ("promoted-node-max", "1"),
    ("start-failure-is-fatal", "true"),
    ("stonith-action", "off"),
    ("stop-all-resources", "false"),
];

pub fn report(cib: &Cib<'_>) {
    visit(cib, cib.root);
}

fn visit<'d>(cib: &Cib<'d>, element: Element<'d>) {
    let (tag, consumed) = (element.tag_name().name(), cib.consumed(element));
    if cib.is_covered(element) || matches!(tag, "status" | "tags") {
        return;
    }
    if SETS.contains(&tag) && is_conditional(element) {
        return cib.omit(
            element,
            id(element),
            "settings that depend on a rule are not imported; the unconditional ones apply",
        );
    }
    if consumed.is_none() && !SETS.contains(&tag) && !CONTAINERS.contains(&tag) {
        return cib.omit(element, format!("{tag} {}", id(element)).trim_end(), reason(tag));
    }
    let consumed = consumed.unwrap_or_default();
    for attribute in element.attributes().filter(|attribute| !consumed.contains(attribute.name())) {
        let (name, value) = match (tag, attribute.name()) {
            ("cib", _) | (_, "id" | "description") | ("nvpair", "name") => continue,
            ("nvpair", "value") => (element.attribute("name").unwrap_or_default(), attribute.value()),
            (_, name) => (name, attribute.value()),
        };
        let is_same = |(known, usual): &(&str, &str)| {
            *known == name && (*usual == value || (truth(usual).is_some() && truth(usual) == truth(value)))
        };
        if !NO_EFFECT.contains(&name) && !SAME.iter().any(is_same) {
            let what = format!("{} {name}={value}", owner(element));
            let is_replaced = matches!(name, "no-quorum-policy" | "maintenance-mode");
            let outcome = if is_replaced { ImportOutcome::Differs } else { ImportOutcome::LeftOut };
            cib.note(element, outcome, what.trim_start(), reason(name));
        }
    }
    element.children().filter(Element::is_element).for_each(|child| visit(cib, child));
}

/// The resource, node or constraint that an element belongs to.
fn owner(element: Element<'_>) -> &str {
    let is_owner = |one: &Element<'_>| {
        !SETS.contains(&one.tag_name().name())
            && !CONTAINERS.contains(&one.tag_name().name())
            && one.has_attribute("id")
    };
    element.ancestors().find(is_owner).map_or("", |owner| owner.attribute("uname").unwrap_or(id(owner)))
}

fn reason(name: &str) -> &'static str {
    match name {
        "no-quorum-policy" => {
            "a node that loses quorum kills its packages, to prevent split-brain: use three nodes, two and a \
             witness, or `pkgctl cluster two-node on`"
        }
        "maintenance-mode" | "stop-all-resources" => {
            "imported packages are halted until `pkgctl run`; `pkgctl maintenance on --all` starts maintenance mode"
        }
        "have-watchdog" | "stonith-watchdog-timeout" => "pkgctl does not use SBD: set `watchdog` in agent.toml instead",
        "stonith-action" | "stonith-timeout" => "pass --action or --timeout to `pkgctl fence set`",
        "acls" | "enable-acl" => "give remote users a role with `pkgctl cluster role`",
        "remote-node" => "guest nodes are out of scope: join the machine as a full member",
        "template" => "no imported resource uses this template",
        _ => "pkgctl has no equivalent, or the value is invalid",
    }
}
