//! The keywords of keepalived.conf(5), and notes for those that have no equivalent in pkgctl.

use super::machine::Group;
use super::syntax::Directive;
use crate::import::draft::{Conversion, ImportOutcome};

const NO_NAMESPACE: &str = "pkgctl adds addresses only in the host's network namespace: run the service there";
const NO_BALANCER: &str = "IPVS load balancing is out of scope: keep keepalived for that, or use a load balancer";
const AT_BOOT: &str = "this is removed when keepalived stops: configure it at boot on this machine";
const NO_NOTIFY_SCRIPT: &str =
    "pkgctl does not send these events: use the `hooks` of a script resource, or a [[notify]] target in agent.toml";
const OWN_MAC: &str = "pkgctl uses the interface's own MAC address and announces the IP address when it moves";
const NO_ROUTING_RULES: &str = "routing rules are not imported: configure them at boot on every node";
const NO_INCLUDE: &str = "included files are not read: replace this line with their contents and import again";

/// The unsupported keywords whose loss could cause an outage.
const BLOCKING: &[&str] = &[
    "net_namespace",
    "notify_fifo",
    "notify_fifo_script",
    "startup_script",
    "static_ipaddress",
    "static_routes",
    "static_rules",
    "track_bfd",
    "track_file",
    "virtual_rules",
    "virtual_server",
    "vrrp_notify_fifo",
    "vrrp_notify_fifo_script",
    "full_command",
    "param_match",
    "quorum",
];

/// The blocking keywords that only introduce a list, which may be empty.
const LISTS: &[&str] =
    &["static_ipaddress", "static_routes", "static_rules", "track_bfd", "track_file", "virtual_rules"];

/// A setting that the operator must resolve.
#[derive(Debug)]
pub struct Blocker {
    pub line: usize,
    pub what: String,
    pub why: &'static str,
    /// The instance or sync group that contains it.
    within: Option<String>,
}

impl Blocker {
    pub(crate) fn affects(&self, group: &Group<'_>) -> bool {
        self.within.as_ref().is_none_or(|name| group.name == *name || group.instances.iter().any(|it| it.name == *name))
    }
}

/// The keywords of one kind of block. A trailing `*` matches any suffix.
struct Vocabulary {
    /// The translation consumes them, unless they are invalid, overridden or unused.
    read: &'static [&'static str],
    /// Settings for peer discovery, address announcements and the keepalived daemon, which need no equivalent.
    protocol: &'static [&'static str],
    /// Unsupported settings that an operator may rely on, each with its note.
    unsupported: &'static [(&'static str, &'static str)],
}

const FILE: Vocabulary = Vocabulary {
    read: &[
        "global_defs",
        "vrrp_instance",
        "vrrp_script",
        "vrrp_sync_group",
        "vrrp_track_process",
        "vrrp_track_file",
        "track_file",
        "bfd_instance",
    ],
    protocol: &[
        "child_wait_time",
        "garp_group",
        "include_check",
        "instance",
        "interface_up_down_delays",
        "linkbeat_interfaces",
        "linkbeat_use_polling",
        "namespace_with_ipsets",
        "net_namespace_ipvs",
        "track_group",
        "use_pid_dir",
        "SSL",
    ],
    unsupported: &[
        ("net_namespace", NO_NAMESPACE),
        ("static_ipaddress", AT_BOOT),
        ("static_routes", AT_BOOT),
        ("static_rules", AT_BOOT),
        ("virtual_server", NO_BALANCER),
        ("virtual_server_group", NO_BALANCER),
        ("local_address_group", NO_BALANCER),
    ],
};

const GLOBAL: Vocabulary = Vocabulary {
    read: &["router_id"],
    protocol: &[
        "bfd_*",
        "checker_*",
        "config_save_dir",
        "data_use_instance",
        "dbus_service_name",
        "default_interface",
        "disable_local_igmp",
        "dynamic_interfaces",
        "enable_*",
        "fifo_write_vrrp_states_on_reload",
        "include_check",
        "log_unknown_vrids",
        "lvs_*",
        "max_auto_priority",
        "min_auto_priority_delay",
        "nftables*",
        "no_checker_emails",
        "no_email_faults",
        "notification_email*",
        "process_*",
        "random_seed",
        "reload_*",
        "rs_init_notifies",
        "script_user",
        "smtp_*",
        "snmp_*",
        "startup_script_timeout",
        "shutdown_script_timeout",
        "tmp_config_directory",
        "umask",
        "use_symlink_paths",
        "vmac_*",
        "vrrp_*",
    ],
    unsupported: &[
        ("lvs_notify_fifo", NO_NOTIFY_SCRIPT),
        ("lvs_sync_daemon", NO_BALANCER),
        ("net_namespace", NO_NAMESPACE),
        ("notify_fifo", NO_NOTIFY_SCRIPT),
        ("notify_fifo_script", NO_NOTIFY_SCRIPT),
        ("startup_script", "run it from a systemd unit at boot"),
        ("shutdown_script", "run it from a systemd unit at shutdown"),
        ("vrrp_notify_fifo", NO_NOTIFY_SCRIPT),
        ("vrrp_notify_fifo_script", NO_NOTIFY_SCRIPT),
    ],
};

const INSTANCE: Vocabulary = Vocabulary {
    read: &[
        "dont_track_primary",
        "interface",
        "nopreempt",
        "notify",
        "notify_backup",
        "notify_fault",
        "notify_master",
        "notify_stop",
        "preempt",
        "preempt_delay",
        "priority",
        "track_interface",
        "track_process",
        "track_script",
        "unicast_peer",
        "virtual_ipaddress",
        "virtual_ipaddress_excluded",
        "virtual_routes",
    ],
    protocol: &[
        "accept",
        "advert_int",
        "authentication",
        "check_unicast_src",
        "debug",
        "down_timer_adverts",
        "garp_*",
        "higher_prio_send_advert",
        "kernel_rx_buf_size",
        "linkbeat_use_polling",
        "lower_prio_no_advert",
        "mcast_dst_ip",
        "mcast_src_ip",
        "native_ipv6",
        "notify_priority_changes",
        "old_unicast_checksum",
        "promote_secondaries",
        "skip_check_adv_addr",
        "smtp_alert",
        "state",
        "strict_mode",
        "track_src_ip",
        "unicast_fault_no_peer",
        "unicast_src_ip",
        "unicast_ttl",
        "version",
        "virtual_router_id",
        "vrf",
    ],
    unsupported: &[
        ("lvs_sync_daemon_interface", NO_BALANCER),
        (
            "no_accept",
            "in pkgctl the owner accepts traffic for the address: block unwanted traffic with a firewall rule",
        ),
        ("notify*", NO_NOTIFY_SCRIPT),
        ("track_bfd", "pkgctl does not support BFD: add a health check that probes a host behind that neighbour"),
        (
            "track_file",
            "read that file in the health check of a program with on = \"every-node\", as for imported tracking \
             scripts",
        ),
        ("use_ipvlan", OWN_MAC),
        ("use_vmac", OWN_MAC),
        ("use_vmac_addr", OWN_MAC),
        ("virtual_rules", NO_ROUTING_RULES),
        ("vmac_xmit_base", OWN_MAC),
    ],
};

const SYNC_GROUP: Vocabulary = Vocabulary {
    read: &[
        "group",
        "notify",
        "notify_backup",
        "notify_fault",
        "notify_master",
        "notify_stop",
        "track_interface",
        "track_process",
        "track_script",
    ],
    protocol: &["global_tracking", "notify_priority_changes", "smtp_alert", "sync_group_tracking_weight"],
    unsupported: INSTANCE.unsupported,
};

/// `vrrp_script` and `vrrp_track_process`.
const TRACKED: Vocabulary = Vocabulary {
    read: &["fall", "interval", "process", "script", "timeout", "user", "weight"],
    protocol: &["init_fail"],
    unsupported: &[
        ("delay", ONLY_ACTIVE),
        ("fork_delay", ONLY_ACTIVE),
        ("full_command", ONLY_ACTIVE),
        ("param_match", ONLY_ACTIVE),
        ("quorum", ONLY_ACTIVE),
        ("quorum_max", ONLY_ACTIVE),
        ("rise", "one passed check makes a resource healthy"),
        ("terminate_delay", ONLY_ACTIVE),
    ],
};
const ONLY_ACTIVE: &str =
    "the check tests only whether a process has that name: add counts, arguments and delays to the check";

/// For lists, and for blocks after keywords that take none.
const NOTHING: Vocabulary = Vocabulary { read: &[], protocol: &[], unsupported: &[] };

/// The category of a keyword.
enum Meaning {
    Read,
    Protocol,
    Unsupported(&'static str),
    Unknown,
}

impl Vocabulary {
    fn meaning(&self, word: &str) -> Meaning {
        let is = |known: &&str| known.strip_suffix('*').map_or(*known == word, |start| word.starts_with(start));
        // An exact match takes precedence over a wildcard.
        let unsupported = self.unsupported.iter().find(|(known, _)| *known == word);
        if let Some((_, why)) = unsupported {
            return Meaning::Unsupported(why);
        }
        if self.read.iter().any(is) {
            return Meaning::Read;
        }
        if self.protocol.iter().any(is) {
            return Meaning::Protocol;
        }
        match self.unsupported.iter().find(|(known, _)| is(known)) {
            Some((_, why)) => Meaning::Unsupported(why),
            None => Meaning::Unknown,
        }
    }

    fn words(&self) -> Vec<&'static str> {
        let unsupported = self.unsupported.iter().map(|(word, _)| *word);
        self.read.iter().chain(self.protocol).copied().chain(unsupported).filter(|word| !word.ends_with('*')).collect()
    }
}

/// Reports every line and word that the translation has not consumed, except for blockers, which are returned.
pub(crate) fn report_unconsumed(file: &str, directives: &[Directive], imported: &mut Conversion) -> Vec<Blocker> {
    let mut all = Vec::new();
    for directive in directives {
        let mut blockers = Vec::new();
        report_directive(file, directive, &FILE, &mut blockers, imported);
        let within = matches!(directive.keyword(), "vrrp_instance" | "vrrp_sync_group").then(|| directive.value());
        all.extend(blockers.into_iter().map(|blocker| Blocker { within: within.map(str::to_owned), ..blocker }));
    }
    all
}

fn report_directive(
    file: &str,
    line: &Directive,
    known: &Vocabulary,
    blockers: &mut Vec<Blocker>,
    imported: &mut Conversion,
) {
    let at = (file, line.line);
    let what = line.words.join(" ");
    if line.rest().len() < line.words.len() {
        if !line.rest().is_empty() {
            imported.note(at, ImportOutcome::LeftOut, &what, format!("imported without '{}'", line.rest().join(" ")));
        }
        let within = match line.keyword() {
            "global_defs" => &GLOBAL,
            "vrrp_instance" => &INSTANCE,
            "vrrp_sync_group" => &SYNC_GROUP,
            "vrrp_script" | "vrrp_track_process" => &TRACKED,
            _ => &NOTHING,
        };
        return line.block.iter().for_each(|inner| report_directive(file, inner, within, blockers, imported));
    }
    if matches!(line.keyword(), "include" | "includer" | "includem" | "includew" | "includeb" | "includea") {
        return blockers.push(Blocker { line: line.line, what, why: NO_INCLUDE, within: None });
    }
    match known.meaning(line.keyword()) {
        Meaning::Read => imported.note(
            at,
            ImportOutcome::LeftOut,
            &what,
            "it is invalid, overridden, or used by nothing that is imported",
        ),
        Meaning::Protocol => imported.no_effect(at, &what),
        Meaning::Unsupported(_) if LISTS.contains(&what.as_str()) && line.block.is_empty() => {
            imported.no_effect(at, &what);
        }
        Meaning::Unsupported(why) if BLOCKING.contains(&line.keyword()) => {
            blockers.push(Blocker { line: line.line, what, why, within: None });
        }
        Meaning::Unsupported(why) => imported.note(at, ImportOutcome::LeftOut, &what, why),
        Meaning::Unknown => imported.unknown(at, &line.words, &known.words()),
    }
}
