//! A resource of Pacemaker's as one of ours.

use std::collections::BTreeMap;

use roxmltree::Node;

use super::values::{pairs, truth};
use super::{Cib, id, is_fence_device};
use crate::import::ImportOptions;
use crate::import::draft::{ImportOutcome, Imported, Part};
use crate::package::Millis;
use crate::package::kind::ocf::not_here::NOT_HERE;
use crate::package::kind::program::{RESTART_WINDOW_MAX, RESTART_WINDOW_MIN, RESTARTS_MAX};

/// Failures after which Pacemaker never moves a resource.
const NEVER: &str = "INFINITY";

/// What to do where a package's data is on DRBD.
const DRBD: &str = "DRBD is not imported: add a resource with kind = \"drbd\" before the filesystem or volume group, or leave \
     this service in Pacemaker. Neither a `lun` nor `unfenced = true` promotes DRBD";

/// Whether DRBD's agent is in it.
pub fn is_drbd(top: Node<'_, '_>) -> bool {
    top.descendants().any(|node| node.attribute("provider") == Some("linbit"))
}

/// Has the file's own remedy, a `lun` or `unfenced`, replaced by one that helps.
pub fn lies_on_drbd(part: &mut Part) {
    match part.kind {
        "filesystem" => part.remedies.push(("device", DRBD)),
        "volume_group" => part.remedies.push(("group", DRBD)),
        _ => {}
    }
}

/// Why a top-level resource is not imported at all.
pub fn unsupported(top: Node<'_, '_>) -> Option<&'static str> {
    let is_promotable = pairs(top, "meta_attributes").any(|(key, it)| key == "promotable" && truth(it) == Some(true));
    match top.tag_name().name() {
        "bundle" => Some("bundles are not imported: use kind = \"container\""),
        tag if tag != "master" && !is_promotable => None,
        _ if is_drbd(top) => Some(DRBD),
        _ => Some(
            "promotable clones are not imported: use kind = \"postgresql\" or replication = \"async\"; a service that \
             elects its own primary can run with on = \"every-node\"",
        ),
    }
}

/// Everything in a primitive, a group or a clone, in its order.
pub fn parts(cib: &Cib<'_, '_>, top: Node<'_, '_>, wishes: &ImportOptions, imported: &mut Imported) -> Vec<Part> {
    let at = (cib.file, cib.line(top));
    if let Some(why) = unsupported(top) {
        imported.note(at, ImportOutcome::LeftOut, id(top), why);
        return Vec::new();
    }
    let limit = pairs(top, "meta_attributes").find(|(key, _)| *key == "clone-max").map(|(_, limit)| limit.trim());
    let is_everywhere = top.has_tag_name("clone") && limit != Some("1");
    if let Some(limit) = limit.filter(|_| is_everywhere) {
        let why = "an every-node resource runs on all nodes of its package";
        imported.note(at, ImportOutcome::Differs, &format!("{} clone-max={limit}", id(top)), why);
    }
    let primitives = top.descendants().filter(|node| node.has_tag_name("primitive") && !is_fence_device(*node));
    let mut is_stopped = false;
    let mut parts = Vec::new();
    for primitive in primitives {
        // A stopped member of a group also stops the later ones.
        is_stopped |= Primitive::read(cib, primitive)
            .meta
            .get("target-role")
            .is_some_and(|it| it.eq_ignore_ascii_case("stopped"));
        if is_stopped {
            let why = "Pacemaker keeps it stopped (target-role of itself, its group or an earlier member): enable it \
                 and import again if it should run";
            imported.note((cib.file, cib.line(primitive)), ImportOutcome::LeftOut, id(primitive), why);
            continue;
        }
        let Some(mut part) = part(cib, primitive, wishes, imported) else { continue };
        part.every_node = is_everywhere;
        if is_everywhere && !matches!(part.kind, "program" | "script" | "ocf" | "systemd") {
            let why = "pkgctl cannot run this kind of resource on every node";
            imported.note((cib.file, cib.line(primitive)), ImportOutcome::LeftOut, id(primitive), why);
            continue;
        }
        parts.push(part);
    }
    parts
}

/// A primitive with what its template says.
struct Primitive<'d> {
    class: &'d str,
    provider: &'d str,
    agent: &'d str,
    parameters: BTreeMap<&'d str, &'d str>,
    meta: BTreeMap<&'d str, &'d str>,
    /// What is to happen when an operation fails, where that is not what always happens here.
    on_fail: Vec<(&'d str, &'d str)>,
    /// `interval` and `timeout` of its operations.
    operations: BTreeMap<&'d str, (Option<Millis>, Option<Millis>)>,
    /// For operations that name none.
    timeout: Option<Millis>,
}

impl<'d> Primitive<'d> {
    fn read(cib: &Cib<'_, 'd>, node: Node<'d, 'd>) -> Self {
        let template = node.attribute("template");
        let template = template.and_then(|name| cib.elements("template").find(|template| id(*template) == name));
        let sources = || template.into_iter().chain([node]);
        let attribute = |name| sources().filter_map(|node| node.attribute(name)).next_back().unwrap_or_default();
        let operations = sources().flat_map(|node| node.descendants()).filter(|node| node.has_tag_name("op"));
        let operations: Vec<_> = operations.collect();
        let on_fail = operations.iter().filter_map(|op| Some((op.attribute("name")?, op.attribute("on-fail")?)));
        let length_of = |op: Node<'d, 'd>, name| op.attribute(name).and_then(length);
        let of_all = |tag| cib.elements(tag).flat_map(|defaults| pairs(defaults, "meta_attributes"));
        // The nearer one counts: the whole cluster's, a group's or clone's, its own.
        let around: Vec<_> =
            node.ancestors().filter(|one| one.has_tag_name("group") || one.has_tag_name("clone")).collect();
        let around = around.into_iter().rev().flat_map(|one| pairs(one, "meta_attributes"));
        let meta =
            of_all("rsc_defaults").chain(around).chain(sources().flat_map(|node| pairs(node, "meta_attributes")));
        Self {
            class: attribute("class"),
            provider: attribute("provider"),
            agent: attribute("type"),
            parameters: sources().flat_map(|node| pairs(node, "instance_attributes")).collect(),
            meta: meta.collect(),
            on_fail: on_fail.filter(|(_, what)| *what != "restart").collect(),
            operations: operations
                .iter()
                .filter_map(|op| Some((op.attribute("name")?, (length_of(*op, "interval"), length_of(*op, "timeout")))))
                .collect(),
            timeout: of_all("op_defaults").filter(|(name, _)| *name == "timeout").find_map(|(_, value)| length(value)),
        }
    }

    fn parameter(&self, names: &[&str]) -> Option<&'d str> {
        names.iter().find_map(|name| self.parameters.get(name)).map(|value| value.trim())
    }
}

fn part(cib: &Cib<'_, '_>, node: Node<'_, '_>, wishes: &ImportOptions, imported: &mut Imported) -> Option<Part> {
    let primitive = Primitive::read(cib, node);
    let (at, name) = ((cib.file, cib.line(node)), id(node));
    tell_conduct(at, name, &primitive, imported);
    let text = |names: &[&str]| primitive.parameter(names).unwrap_or_default().to_owned();
    let part = match (primitive.class, primitive.agent) {
        ("ocf", "IPaddr2" | "IPaddr" | "IPv6addr") => {
            let device = primitive.parameter(&["nic"]).map(str::to_owned).or_else(|| wishes.device.clone());
            let address = text(&["ip", "ipv6addr"]);
            let address = match address.contains('/') {
                true => address,
                false => format!("{address}/{}", prefix(primitive.parameter(&["cidr_netmask", "netmask"]), &address)),
            };
            tell_rest(at, name, &primitive, &["ip", "ipv6addr", "nic", "cidr_netmask", "netmask"], imported);
            Part::ip(name, address, device)
        }
        ("ocf", "Filesystem") => {
            tell_rest(at, name, &primitive, &["device", "directory", "fstype", "options"], imported);
            let options = text(&["options"]);
            let options: Vec<String> =
                options.split(',').filter(|one| !matches!(*one, "" | "defaults" | "rw")).map(str::to_owned).collect();
            let fstype = text(&["fstype"]);
            let part = match fstype.as_str() {
                "nfs" | "nfs4" | "cifs" | "smb3" => Part::new("network_mount", name).with("source", text(&["device"])),
                _ => Part::new("filesystem", name).with("device", device(&text(&["device"]))),
            };
            let mut part = part.with("mount", text(&["directory"])).with("type", fstype);
            if text(&["device"]).starts_with("/dev/drbd") {
                lies_on_drbd(&mut part);
            }
            part.with_some("options", (!options.is_empty()).then_some(options))
        }
        ("ocf", "LVM-activate" | "LVM") => {
            tell_rest(at, name, &primitive, &["vgname", "volgrpname"], imported);
            Part::new("volume_group", name).with("group", text(&["vgname", "volgrpname"]))
        }
        ("systemd", unit) => Part::new("systemd", name).with("unit", unit),
        ("lsb" | "service", script) => Part::new("script", name).with("script", format!("/etc/init.d/{script}")),
        ("ocf", agent) => {
            let agent = format!("{}:{agent}", primitive.provider);
            if let Some((_, why)) = NOT_HERE.iter().find(|(refused, _)| *refused == agent) {
                let why = if primitive.provider == "linbit" { DRBD } else { why };
                imported.note(at, ImportOutcome::LeftOut, &format!("{name} ({agent})"), why);
                return None;
            }
            let parameters: toml::Table =
                primitive.parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).into())).collect();
            Part::new("ocf", name)
                .with("agent", agent)
                .with_some("parameters", (!parameters.is_empty()).then_some(parameters))
        }
        (class, agent) => {
            imported.note(at, ImportOutcome::LeftOut, &format!("{name} ({class}:{agent})"), "pkgctl has no equivalent");
            return None;
        }
    };
    Some(timed(part, &primitive))
}

/// Parameters that pkgctl has no need of: it does what they ask for, or what they avoid does not happen here.
const NEEDLESS: &[&str] =
    &["arp_bg", "arp_count", "arp_interval", "exclusive", "fast_stop", "force_unmount", "run_fsck", "vg_access_mode"];

/// Tells the parameters of an agent for which there is a kind of resource, and which that does not have.
fn tell_rest(at: (&str, usize), name: &str, primitive: &Primitive<'_>, used: &[&str], imported: &mut Imported) {
    let rest = primitive.parameters.iter().filter(|(name, _)| !used.contains(name) && !NEEDLESS.contains(name));
    let rest: Vec<String> = rest.map(|(name, value)| format!("{name}={value}")).collect();
    if !rest.is_empty() {
        let why = "the resource is imported without this setting: pkgctl has no equivalent";
        imported.note(at, ImportOutcome::LeftOut, &format!("{name} {}", rest.join(" ")), why);
    }
}

/// Tells what Pacemaker does about a resource, or does not, and pkgctl does otherwise.
fn tell_conduct(at: (&str, usize), name: &str, primitive: &Primitive<'_>, imported: &mut Imported) {
    let is = |key, value| primitive.meta.get(key).and_then(|given| truth(given)) == Some(value);
    for (key, value) in [("is-managed", false), ("maintenance", true)] {
        if is(key, value) {
            let why = "pkgctl starts, monitors and moves every resource in a package: use `pkgctl maintenance` while you \
                 work on the package, or `pkgctl halt` to stop it";
            imported.note(at, ImportOutcome::Differs, &format!("{name} {key}={value}"), why);
        }
    }
    for (operation, what) in &primitive.on_fail {
        let why = match *what {
            "fence" => {
                "a resource failure does not fence the node: pkgctl restarts the resource, then fails the package \
                 over and kills its remaining processes"
            }
            "ignore" => "failures are not ignored: pkgctl restarts the resource, then fails the package over",
            _ => "pkgctl restarts the resource, then fails the package over",
        };
        imported.note(at, ImportOutcome::Differs, &format!("{name} {operation} on-fail={what}"), why);
    }
}

/// Its times, and how often it may fail.
fn timed(mut part: Part, primitive: &Primitive<'_>) -> Part {
    let timeout = |name| primitive.operations.get(name).and_then(|(_, timeout)| *timeout).or(primitive.timeout);
    if matches!(part.kind, "script" | "ocf" | "systemd") {
        let failures = primitive.meta.get("migration-threshold").filter(|value| **value != NEVER);
        let restarts = failures.and_then(|value| value.parse::<u32>().ok()).filter(|number| *number > 0);
        let restarts = restarts.map(|number| i64::from((number - 1).min(RESTARTS_MAX)));
        let window =
            primitive.meta.get("failure-timeout").and_then(|value| length(value)).filter(|window| window.0 > 0);
        let window = window.map(|window| window.clamp(RESTART_WINDOW_MIN, RESTART_WINDOW_MAX).to_string());
        part = part.with_some("restarts", restarts).with_some("restart_window", window);
    }
    for (key, operation) in [("start_timeout", "start"), ("stop_timeout", "stop")] {
        part = part.with_some(key, timeout(operation).map(|time| time.to_string()));
    }
    let monitor = primitive.operations.get("monitor").filter(|_| matches!(part.kind, "script" | "ocf"));
    let mut check = toml::Table::new();
    for (key, time) in monitor.iter().flat_map(|(every, timeout)| [("every", *every), ("timeout", *timeout)]) {
        check.extend(time.filter(|time| time.0 > 0).map(|time| (key.to_owned(), time.to_string().into())));
    }
    part.with_some("check", (!check.is_empty()).then_some(check))
}

/// A time as Pacemaker writes it: `20`, `20s`, `500ms`, `2min`.
fn length(text: &str) -> Option<Millis> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..digits].parse().ok()?;
    let unit = match text[digits..].trim() {
        "" | "s" | "sec" => 1000,
        "ms" | "msec" => 1,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    Some(Millis(number.saturating_mul(unit)))
}

/// The length of a netmask, however it is written. Without one the interface's own network is meant.
fn prefix(given: Option<&str>, address: &str) -> String {
    let whole = if address.contains(':') { 128 } else { 32 };
    match given.map(str::parse::<std::net::Ipv4Addr>) {
        Some(Ok(mask)) => u32::from(mask).leading_ones().to_string(),
        Some(Err(_)) => given.unwrap_or_default().to_owned(),
        None => whole.to_string(),
    }
}

/// A device by its path, where it is named by what is on it.
fn device(given: &str) -> String {
    for (start, directory) in [("UUID=", "by-uuid"), ("-U ", "by-uuid"), ("LABEL=", "by-label"), ("-L ", "by-label")] {
        if let Some(name) = given.strip_prefix(start) {
            return format!("/dev/disk/{directory}/{}", name.trim().trim_matches('"'));
        }
    }
    given.to_owned()
}
