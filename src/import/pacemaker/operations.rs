//! Translates a primitive's operations and failure settings into timeouts, a health check and restart limits.

use super::cib::{Element, children, id};
use super::primitive::Primitive;
use super::values::{duration, role, score, truth};
use crate::import::draft::Part;
use crate::package::Millis;
use crate::package::kind::KINDS;
use crate::package::kind::program::{RESTART_WINDOW_MAX, RESTART_WINDOW_MIN, RESTARTS_MAX};

/// Operations that pcs adds by default, and that have no setting of their own in pkgctl.
const OTHERS: [&str; 11] = [
    "demote",
    "meta-data",
    "methods",
    "migrate_from",
    "migrate_to",
    "notify",
    "promote",
    "reload",
    "reload-agent",
    "status",
    "validate-all",
];

struct Monitor<'d> {
    element: Element<'d>,
    every: Millis,
    timeout: Option<Millis>,
}

pub fn apply(primitive: &Primitive<'_>, mut part: Part) -> Part {
    let cib = primitive.cib;
    report_unmanaged(primitive);
    let default = cib.settings(cib.section("op_defaults"), "meta_attributes").read("timeout", duration);
    let (mut start, mut stop, mut monitors) = (None, None, Vec::new());
    let (mut promote, mut demote) = (None, None);
    let is_replicated =
        matches!(part.kind, "drbd" | "postgresql") || part.keys.iter().any(|(key, _)| *key == "replication");
    let lists = primitive.sources.iter().flat_map(|source| children(*source, "operations"));
    for op in lists.filter_map(|list| cib.resolve(list)).flat_map(|list| children(list, "op")) {
        let is_known = |name: &&str| matches!(*name, "start" | "stop" | "monitor") || OTHERS.contains(name);
        let Some(name) = cib.read(op, "name", |name| Some(name).filter(is_known)) else { continue };
        if cib.read(op, "enabled", truth) == Some(false) {
            cib.cover(op);
            continue;
        }
        report_on_fail(primitive, op, name);
        cib.read(op, "role", role);
        match (name, cib.read(op, "interval", duration), cib.read(op, "timeout", duration)) {
            ("start", _, timeout) => start = start.or(timeout),
            ("stop", _, timeout) => stop = stop.or(timeout),
            ("promote", _, timeout) if is_replicated => promote = promote.or(timeout),
            ("demote", _, timeout) if is_replicated => demote = demote.or(timeout),
            ("monitor", Some(every), timeout) if every.0 > 0 => monitors.push(Monitor { element: op, every, timeout }),
            _ => {}
        }
    }
    let has_processes = part.has_processes();
    if has_processes || part.kind == "postgresql" {
        part = restarts(primitive, part);
    }
    // A role change has no timeout of its own: `start_timeout` limits each one, and a stop includes the demotion.
    let of_kind = KINDS.iter().find(|schema| schema.word == part.kind).map(|schema| schema.timeout);
    for (key, own, role_change) in [("start_timeout", start, promote.max(demote)), ("stop_timeout", stop, demote)] {
        let own = own.or(default);
        let timeout = if role_change > own.or(of_kind) { role_change } else { own };
        part = part.with_some(key, timeout.map(|time| time.to_string()));
    }
    // pkgctl watches the other kinds continuously.
    monitors.sort_by_key(|monitor| monitor.every);
    let Some((first, others)) = monitors.split_first().filter(|_| has_processes) else { return part };
    for other in others.iter().filter(|other| other.element.attribute("role") == first.element.attribute("role")) {
        let what = format!("{} monitor {}", primitive.name(), id(other.element));
        cib.omit(
            other.element,
            what.trim_end(),
            "a resource has one health check; the most frequent monitor was imported",
        );
    }
    let times = [("every", Some(first.every)), ("timeout", first.timeout.or(default))].into_iter();
    let check: toml::Table = times.filter_map(|(key, time)| Some((key.to_owned(), time?.to_string().into()))).collect();
    part.with("check", check)
}

fn restarts(primitive: &Primitive<'_>, part: Part) -> Part {
    let most = i64::from(RESTARTS_MAX);
    let restarts = primitive.meta.read("migration-threshold", score);
    let restarts = restarts.map(|failures| if failures > 0 { (failures - 1).min(most) } else { most });
    let window = primitive.meta.read("failure-timeout", duration);
    let window = window.map(|window| if window.0 > 0 { window } else { RESTART_WINDOW_MAX });
    let window = window.map(|window| window.clamp(RESTART_WINDOW_MIN, RESTART_WINDOW_MAX).to_string());
    part.with_some("restarts", restarts).with_some("restart_window", window)
}

fn report_unmanaged(primitive: &Primitive<'_>) {
    for (key, value) in [("is-managed", false), ("maintenance", true)] {
        if primitive.meta.read(key, truth) == Some(value) {
            let why = "pkgctl starts, monitors and moves every resource of a running package: suspend that with \
                 `pkgctl maintenance on PACKAGE` (2 hours by default)";
            primitive.cib.differs(primitive.element, &format!("{} {key}={value}", primitive.name()), why);
        }
    }
}

fn report_on_fail<'d>(primitive: &Primitive<'d>, op: Element<'d>, name: &str) {
    let Some(action) = primitive.cib.text(op, "on-fail") else { return };
    let why = match (name, action) {
        (_, "restart") => return,
        ("stop", "block") => {
            "pkgctl kills processes that do not stop, and continues; the package is held (blocked) if they cannot be \
             killed or its storage is still in use"
        }
        (_, "fence") => {
            "a resource failure does not fence the node: pkgctl restarts the resource, then fails the package over and kills \
             its remaining processes"
        }
        (_, "ignore") => "failures are not ignored: pkgctl restarts the resource, then fails the package over",
        _ => "pkgctl restarts the resource, then fails the package over",
    };
    primitive.cib.differs(op, &format!("{} {name} on-fail={action}", primitive.name()), why);
}
