//! Translates a primitive's operations and failure settings into timeouts, a health check and restart limits.

use super::cib::{Element, Settings, children, id};
use super::primitive::Primitive;
use super::rules;
use super::values::{INFINITY, duration, parse_bool, role, score};
use crate::import::draft::Part;
use crate::package::Millis;
use crate::package::check::TIMEOUT_MAX;
use crate::package::kind::KINDS;
use crate::package::kind::program::{RESTART_WINDOW_MAX, RESTART_WINDOW_MIN, RESTARTS_MAX};

/// Operations that pcs adds by default, and that have no setting of their own in pkgctl.
const OTHERS: [&str; 10] = [
    "force-reload",
    "meta-data",
    "methods",
    "migrate_from",
    "migrate_to",
    "notify",
    "reload",
    "reload-agent",
    "restart",
    "validate-all",
];
/// Pacemaker's timeout for an operation that sets none.
const TIMEOUT_DEFAULT: Millis = Millis::from_secs(20);
/// The restart limit and window for a unit without a migration threshold. Only a unit that exits right after each start reaches
/// it, which is a failed start in Pacemaker.
const CRASH_LOOP: (i64, Millis) = (5, Millis::from_secs(10));

/// An operation, with the values that it inherits from `op_defaults`.
struct Operation<'d> {
    /// None if the primitive does not define it.
    element: Option<Element<'d>>,
    name: &'d str,
    every: Millis,
    timeout: Option<Millis>,
    start_delay: Option<Millis>,
    on_fail: &'d str,
    is_enabled: bool,
}

impl<'d> Operation<'d> {
    fn read(primitive: &Primitive<'d>, name: &'d str, element: Option<Element<'d>>) -> Self {
        let Primitive { cib, class, provider, agent, .. } = *primitive;
        let every = element.and_then(|op| cib.read(op, "interval", duration)).unwrap_or(Millis(0));
        let selects = |rule| rules::selects(rule, [class, provider, agent], Some((name, every)));
        let meta: Settings<'d> =
            cib.settings_where(element.into_iter().chain(cib.section("op_defaults")), "meta_attributes", selects);
        let time = |key| element.and_then(|op| cib.read(op, key, duration)).or(meta.read(key, duration));
        let is_enabled =
            element.and_then(|op| cib.read(op, "enabled", parse_bool)).or(meta.read("enabled", parse_bool));
        Self {
            element,
            name,
            every,
            timeout: time("timeout").filter(|time| time.0 > 0),
            start_delay: time("start-delay").filter(|time| time.0 > 0),
            on_fail: element.and_then(|op| cib.text(op, "on-fail")).or(meta.text("on-fail")).unwrap_or("restart"),
            is_enabled: is_enabled != Some(false),
        }
    }

    /// The enabled definition, or else the defaults.
    fn named(primitive: &Primitive<'d>, name: &'d str) -> Self {
        let mut defined = defined(primitive).into_iter();
        defined.find(|op| op.name == name && op.is_enabled).unwrap_or_else(|| Self::read(primitive, name, None))
    }

    fn role(&self) -> Option<&'d str> {
        self.element?.attribute("role")
    }

    /// Whether Pacemaker runs it and reacts to its failure.
    fn is_effective(&self) -> bool {
        self.is_enabled && self.on_fail != "ignore"
    }
}

fn defined<'d>(primitive: &Primitive<'d>) -> Vec<Operation<'d>> {
    let cib = primitive.cib;
    let mut found = Vec::new();
    let lists = primitive.sources.iter().flat_map(|source| children(*source, "operations"));
    for op in lists.filter_map(|list| cib.resolve(list)).flat_map(|list| children(list, "op")) {
        match op.attribute("name") {
            Some(name @ ("start" | "stop" | "monitor" | "status" | "promote" | "demote")) => {
                cib.text(op, "name");
                cib.read(op, "role", role);
                found.push(Operation::read(primitive, name, Some(op)));
            }
            Some(name) if OTHERS.contains(&name) => cib.ignore(op),
            Some(_) | None => {}
        }
    }
    found
}

/// The recurring monitors: effective ones first, and then the most frequent.
fn monitors<'d>(primitive: &Primitive<'d>) -> Vec<Operation<'d>> {
    let mut monitors = defined(primitive);
    monitors.retain(|op| matches!(op.name, "monitor" | "status") && op.every.0 > 0);
    monitors.sort_by_key(|op| (!op.is_effective(), op.every));
    monitors
}

pub fn apply(primitive: &Primitive<'_>, mut part: Part) -> Part {
    let cib = primitive.cib;
    let monitors = monitors(primitive);
    let is_replicated = part.kind == "drbd" || part.is_database() || part.text("replication").is_some();
    report_unmanaged(primitive, &part);
    for op in defined(primitive).iter().filter(|op| op.is_enabled) {
        report_on_fail(primitive, op, part.has_processes() && !is_replicated);
    }
    if part.has_processes() || part.is_database() {
        let leaves_node = monitors.iter().any(|op| op.is_enabled && matches!(op.on_fail, "fence" | "standby"));
        part = restarts(primitive, part, leaves_node);
    }
    let [mut start, stop] = ["start", "stop"].map(|name| Operation::named(primitive, name).timeout);
    // A start includes the first successful check.
    if let Some(delay) = monitors.first().and_then(|op| op.start_delay)
        && part.has_processes()
    {
        start = Some(Millis(start.unwrap_or(TIMEOUT_DEFAULT).0.saturating_add(delay.0)));
    }
    // A role change has no timeout of its own: `start_timeout` limits each one, and a stop includes the demotion.
    let role_changes = ["promote", "demote"].map(|name| Operation::named(primitive, name).timeout);
    let [promote, demote] = if is_replicated { role_changes } else { [None, None] };
    let of_kind = KINDS.iter().find(|schema| schema.word == part.kind).map(|schema| schema.timeout);
    for (key, own, role_change) in [("start_timeout", start, promote.max(demote)), ("stop_timeout", stop, demote)] {
        let timeout = if role_change > own.or(of_kind) { role_change } else { own };
        part = part.with_some(key, timeout.map(|time| time.to_string()));
    }
    if !part.has_processes() {
        // pkgctl watches the other kinds continuously.
        for op in monitors.iter().filter_map(|op| op.element) {
            cib.no_effect(op, format!("{} monitor", primitive.name()));
        }
        return part;
    }
    if monitors.is_empty() {
        part.remark = "Pacemaker did not monitor this resource.";
        let why = "pkgctl checks every service, and restarts it if it fails; comments in the package files mark these";
        cib.differs(cib.section("resources").unwrap_or(cib.root), "services without a monitor", why);
    }
    part.with("check", check(primitive))
}

/// The health check that corresponds to the primitive's monitors.
pub fn check(primitive: &Primitive<'_>) -> toml::Table {
    let timeout_of = |op: &Operation<'_>| op.timeout.unwrap_or(TIMEOUT_DEFAULT).min(TIMEOUT_MAX);
    let mut check = toml::Table::new();
    let monitors = monitors(primitive);
    let Some((first, others)) = monitors.split_first() else {
        check.insert("timeout".to_owned(), timeout_of(&Operation::named(primitive, "monitor")).to_string().into());
        return check;
    };
    if !first.is_effective() {
        primitive.differs(
            "its monitor is disabled or ignored, so its `check` always passes; pkgctl can still restart it if it \
             exits, and always checks a replica",
        );
        check.insert("command".to_owned(), vec!["/bin/true"].into());
        return check;
    }
    let mut timeout = timeout_of(first);
    for (other, element) in others.iter().filter_map(|op| Some((op, op.element?))) {
        if !other.is_effective() {
            primitive.cib.ignore(element);
        } else if other.role() == first.role() {
            let what = format!("{} monitor {}", primitive.name(), id(element));
            let why = "a resource has one health check; the most frequent monitor was imported";
            primitive.cib.omit(element, what.trim_end(), why);
        } else {
            timeout = timeout.max(timeout_of(other));
        }
    }
    check.insert("every".to_owned(), first.every.to_string().into());
    check.insert("failures".to_owned(), 1.into());
    check.insert("timeout".to_owned(), timeout.to_string().into());
    check
}

/// The number of failures after which Pacemaker moves a resource. None if it is unlimited, which is the default.
pub fn threshold(meta: &Settings<'_>) -> Option<i64> {
    meta.read("migration-threshold", score).filter(|failures| (1..INFINITY).contains(failures))
}

fn restarts(primitive: &Primitive<'_>, part: Part, leaves_node: bool) -> Part {
    let most = i64::from(RESTARTS_MAX);
    let (restarts, window) = match threshold(&primitive.meta) {
        _ if leaves_node => (0, None),
        Some(1) => (0, None),
        Some(failures) => {
            // By default, failures never expire.
            let window = primitive.meta.read("failure-timeout", duration).filter(|window| window.0 > 0);
            ((failures - 1).min(most), window.or(Some(RESTART_WINDOW_MAX)))
        }
        None if part.is_database() => return part,
        None if part.kind == "systemd" => (CRASH_LOOP.0, Some(CRASH_LOOP.1)),
        None => (most, None),
    };
    let window = window.map(|window| window.clamp(RESTART_WINDOW_MIN, RESTART_WINDOW_MAX).to_string());
    part.with("restarts", restarts).with_some("restart_window", window)
}

fn report_unmanaged(primitive: &Primitive<'_>, part: &Part) {
    for (key, value) in [("is-managed", false), ("maintenance", true)] {
        if primitive.meta.read(key, parse_bool) != Some(value) {
            continue;
        }
        if key == "is-managed" && part.has_processes() {
            let why = "pkgctl starts and stops this service, and cannot adopt an instance that something else has \
                 started: disable that instance, or replace the resource with a `check` that has `on_host = true`";
            primitive.must_resolve("is-managed=false", why);
        } else {
            let why = "pkgctl starts, monitors and moves every resource of a running package: suspend that with \
                 `pkgctl maintenance on PACKAGE`";
            primitive.cib.differs(primitive.element, &format!("{} {key}={value}", primitive.name()), why);
        }
    }
}

fn report_on_fail<'d>(primitive: &Primitive<'d>, op: &Operation<'d>, can_disable_check: bool) {
    let setting = format!("{} on-fail={}", op.name, op.on_fail);
    let why = match (op.name, op.on_fail) {
        (_, "restart") => return,
        ("monitor", "ignore") if can_disable_check => return,
        ("monitor" | "start", "block" | "stop" | "ignore") => {
            let why = "after this failure pkgctl restarts the resource or fails the package over, without waiting for \
                 an operator: verify that this is safe";
            return primitive.must_resolve(&setting, why);
        }
        ("stop", _) => {
            "pkgctl kills processes that do not stop, and continues; if they cannot be killed or storage is still in \
             use, the package is held (blocked) and the node is not fenced"
        }
        (_, "fence" | "standby") => {
            "a resource failure does not fence the node or drain it: only this package fails over"
        }
        _ => "pkgctl restarts the resource, then fails the package over",
    };
    primitive.cib.differs(op.element.unwrap_or(primitive.element), &format!("{} {setting}", primitive.name()), why);
}
