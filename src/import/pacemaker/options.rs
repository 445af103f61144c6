//! The options of Pacemaker 2 and 3 and of the translated agents, and what it means if the translation does not use one.

use super::values::{duration, number, parse_bool, role, score};

/// Current and former names.
const RENAMED: [(&str, &str); 10] = [
    ("cancel-removed-actions", "stop-orphan-actions"),
    ("fencing-action", "stonith-action"),
    ("fencing-enabled", "stonith-enabled"),
    ("fencing-max-attempts", "stonith-max-attempts"),
    ("fencing-reaction", "fence-reaction"),
    ("fencing-timeout", "stonith-timeout"),
    ("fencing-watchdog-timeout", "stonith-watchdog-timeout"),
    ("promoted-max", "master-max"),
    ("promoted-node-max", "master-node-max"),
    ("stop-removed-resources", "stop-orphan-resources"),
];
/// Settings that only record facts about Pacemaker, tune its scheduler and fencer, or pace its clones.
const NO_EFFECT: &[&str] = &[
    "allow-unhealthy-nodes",
    "batch-limit",
    "cancel-removed-actions",
    "cluster-delay",
    "cluster-infrastructure",
    "cluster-ipc-limit",
    "cluster-name",
    "cluster-recheck-interval",
    "concurrent-fencing",
    "crmd-transition-delay",
    "dc-deadtime",
    "dc-version",
    "description",
    "election-timeout",
    "expected-quorum-votes",
    "fence-remote-without-quorum",
    "fencing-max-attempts",
    "fencing-reaction",
    "interleave",
    "interval-origin",
    "join-finalization-timeout",
    "join-integration-timeout",
    "last-lrm-refresh",
    "load-threshold",
    "migration-limit",
    "node-action-limit",
    "node-pending-timeout",
    "notify",
    "pcmk_action_limit",
    "pcmk_delay_base",
    "pcmk_delay_max",
    "pcmk_list_timeout",
    "pcmk_monitor_action",
    "pcmk_monitor_retries",
    "pcmk_monitor_timeout",
    "pcmk_off_retries",
    "pcmk_reboot_retries",
    "pcmk_status_timeout",
    "pe-error-series-max",
    "pe-input-series-max",
    "pe-warn-series-max",
    "priority-fencing-delay",
    "record-pending",
    "shutdown-escalation",
    "shutdown-lock-limit",
    "stop-removed-resources",
    "transition-delay",
    "transition-idle-timeout",
];
/// Settings that the translation reads for every resource on which they have an effect.
const READ_WHERE_NEEDED: &[&str] =
    &["critical", "failure-timeout", "migration-threshold", "resource-stickiness", "start-delay", "timeout"];
/// Values that are the default, or that describe what pkgctl does anyway.
const SAME: &[(&str, &str)] = &[
    ("OCF_CHECK_LEVEL", "0"),
    ("allow-migrate", "false"),
    ("clone-min", "0"),
    ("clone-node-max", "1"),
    ("clusterip_hash", "sourceip-sourceport"),
    ("collocated", "true"),
    ("depth", "0"),
    ("enable-acl", "false"),
    ("enable-startup-probes", "true"),
    ("fencing-timeout", "60"),
    ("fencing-watchdog-timeout", "0"),
    ("force_clones", "false"),
    ("globally-unique", "false"),
    ("have-watchdog", "false"),
    ("is-managed", "true"),
    ("lvs_ipv6_addrlabel", "false"),
    ("lvs_support", "false"),
    ("maintenance-mode", "false"),
    ("maintenance", "false"),
    ("multiple-active", "stop_start"),
    ("no-quorum-policy", "stop"),
    ("node-health-base", "0"),
    ("node-health-green", "0"),
    ("node-health-red", "-INFINITY"),
    ("node-health-strategy", "none"),
    ("node-health-yellow", "0"),
    ("noprefixroute", "false"),
    ("on-fail", "restart"),
    ("ordered", "false"),
    ("ordered", "true"),
    ("partial_activation", "false"),
    ("pcmk_off_action", "off"),
    ("pcmk_reboot_action", "off"),
    ("pcmk_reboot_action", "reboot"),
    ("preferred_lft", "forever"),
    ("priority", "0"),
    ("promoted-max", "1"),
    ("promoted-node-max", "1"),
    ("remote-allow-migrate", "true"),
    ("remote-connect-timeout", "60"),
    ("remote-port", "3121"),
    ("remove-after-stop", "false"),
    ("requires", "fencing"),
    ("requires", "quorum"),
    ("shutdown-lock", "false"),
    ("start-failure-is-fatal", "true"),
    ("startup-fencing", "true"),
    ("stop-all-resources", "false"),
    ("target-role", "Started"),
    ("unique_clone_address", "false"),
];

/// The consequence of not importing a setting, with its explanation.
pub(crate) enum Omission {
    NoEffect,
    LeftOut(&'static str),
    Differs(&'static str),
    MustResolve(&'static str),
}

pub(crate) const NO_EQUIVALENT: &str = "pkgctl has no equivalent";
pub(crate) const ACCESS_CONTROL: &str = "give remote users a role with `pkgctl cluster role`";

pub(crate) fn former_name(name: &str) -> Option<&'static str> {
    RENAMED.iter().find(|(current, _)| *current == name).map(|(_, former)| *former)
}

pub(crate) fn classify(name: &str, value: &str) -> Omission {
    use Omission::{Differs, LeftOut, MustResolve, NoEffect};
    let name = RENAMED.iter().find(|(_, former)| *former == name).map_or(name, |(current, _)| current);
    let is_same = SAME.iter().any(|(known, usual)| *known == name && is_equal(usual, value));
    match name {
        _ if is_same || value.is_empty() || NO_EFFECT.contains(&name) => NoEffect,
        _ if value == "lrm://" => {
            MustResolve("this secret is not in the CIB: add the parameter, with the value { file = \"PATH\" }")
        }
        _ if !is_valid(name, value) => LeftOut("the value is invalid: correct it and import again"),
        _ if READ_WHERE_NEEDED.contains(&name) => NoEffect,
        "no-quorum-policy" => Differs(
            "a node that loses quorum kills its packages, to prevent split-brain: use three nodes, two and a \
             witness, or `pkgctl cluster two-node on`",
        ),
        "maintenance-mode" | "stop-all-resources" => Differs(
            "imported packages are halted until `pkgctl run`; `pkgctl maintenance on --all` starts maintenance mode",
        ),
        "start-failure-is-fatal" => Differs("a failed start causes a failover; pkgctl retries that node later"),
        "shutdown-lock" => Differs("packages fail over when their node shuts down, unless they are in maintenance"),
        "have-watchdog" | "fencing-watchdog-timeout" => {
            LeftOut("pkgctl does not use SBD: set `watchdog` in agent.toml instead")
        }
        "fencing-timeout" | "pcmk_off_timeout" | "pcmk_reboot_timeout" => {
            LeftOut("pass --timeout to `pkgctl fence set`")
        }
        "enable-acl" => LeftOut(ACCESS_CONTROL),
        "remote-node" => LeftOut("guest nodes are out of scope: join the machine as a full member"),
        "OCF_CHECK_LEVEL" => LeftOut("pkgctl runs only the basic check: add a `check` for a deeper test"),
        "network_namespace" => MustResolve(
            "the address is added in the host's network namespace: verify that the service can use it there",
        ),
        "resource-discovery" => {
            LeftOut("the package can run on every node in `nodes`: remove those that lack the service")
        }
        // A promotion score that an agent has stored.
        _ if name.starts_with("master-") => NoEffect,
        "lvname" => Differs("pkgctl activates the whole volume group"),
        _ => LeftOut(NO_EQUIVALENT),
    }
}

fn is_equal(usual: &str, value: &str) -> bool {
    usual.eq_ignore_ascii_case(value)
        || parse_bool(usual).is_some_and(|usual| parse_bool(value) == Some(usual))
        || duration(usual).is_some_and(|usual| duration(value) == Some(usual))
}

/// True for a setting of unknown type.
fn is_valid(name: &str, value: &str) -> bool {
    match name {
        "critical"
        | "enabled"
        | "fencing-enabled"
        | "force_unmount"
        | "globally-unique"
        | "influence"
        | "is-managed"
        | "maintenance"
        | "maintenance-mode"
        | "promotable"
        | "require-all"
        | "sequential"
        | "standby"
        | "start-failure-is-fatal"
        | "startup-fencing"
        | "symmetric-cluster"
        | "symmetrical" => parse_bool(value).is_some(),
        "failure-timeout" | "fencing-timeout" | "interval" | "start-delay" | "timeout" => duration(value).is_some(),
        "migration-threshold" | "priority" | "resource-stickiness" | "score" => score(value).is_some(),
        "clone-max" | "clone-node-max" | "promoted-max" => number(value).is_some(),
        "role" | "rsc-role" | "target-role" | "with-rsc-role" => role(value).is_some(),
        // The translation consumes every valid value of these.
        "fencing-action" | "placement-strategy" => false,
        _ => true,
    }
}
