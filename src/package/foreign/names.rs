//! What Pacemaker, systemd and Compose call the kinds and keys of a package file. The first applicable entry wins.

use super::Form::{
    Address, Advice, Check, Command, Count, Duration, Element, Example, List, Packages, Port, Same, Test, Threshold,
    Uuid,
};
use super::{Form, Hint};

const fn hint(names: &'static str, key: &'static str, form: Form) -> Hint {
    Hint { names, key, form }
}

/// Kinds and their foreign names.
pub(super) const KINDS: &[(&str, &str)] = &[
    ("ip", "IPaddr IPaddr2 IPv6addr vip virtual_ip floating_ip address ip_address"),
    ("program", "process exec command daemon simple anything"),
    ("systemd", "service unit systemd_unit systemd_service"),
    ("container", "docker podman compose docker_compose"),
    ("filesystem", "mount fs Filesystem"),
    ("volume_group", "lvm LVM-activate vg"),
    ("lun", "disk scsi iscsi sg_persist mpathpersist"),
    ("network_mount", "nfs nfs4 cifs smb"),
    ("bind_mount", "bind"),
    ("script", "lsb init"),
    ("ocf", "agent primitive"),
    ("postgresql", "postgres pgsql pgsqlms"),
    ("drbd", "drbd"),
    ("redis", "valkey"),
    ("mariadb", "mysql"),
    ("health_port", "azure-lb"),
];

/// Names of a prefix length.
pub(super) const PREFIX: &str = "cidr_netmask netmask prefix cidr";

/// Keys outside the resources.
pub(in crate::package) const PACKAGE: &[Hint] = &[
    hint("id package package_name group", "name", Same),
    hint("hosts node node_name members location prefers preferred_node", "nodes", List),
    hint("depends_on depends requires wants order After", "after", Packages),
    hint("colocation colocate colocate_with BindsTo PartOf", "with", Packages),
    hint("conflicts anti_affinity anti_colocation", "apart_from", Packages),
    hint("auto_run enabled", "autostart", Same),
    hint(
        "stickiness resource-stickiness auto_failback",
        "failback",
        Advice("remove it; a package stays on its node unless you set failback = \"automatic\""),
    ),
    hint(
        "Install WantedBy target-role",
        "name",
        Advice("remove it; `pkgctl run` and `pkgctl halt` start and stop a package"),
    ),
    hint("version", "name", Advice("remove it; package files have no version")),
];

const IN_UNIT_FILE: Form = Advice("remove it; set it in the unit file, or use kind = \"program\" to run a command");

/// Keys of resources.
pub(in crate::package) const RESOURCE: &[Hint] = &[
    hint("type class", "kind", Same),
    hint("id container_name", "name", Same),
    // Addresses.
    hint("ip vip ipaddr ipv6addr ip_address", "address", Address),
    hint(PREFIX, "address", Advice("remove it; append this prefix length to 'address', after a slash")),
    hint("nic interface iface dev", "device", Same),
    // Storage.
    hint("uuid wwn wwid", "abort", Advice("remove it; name the LUN in 'device' by its path below /dev/disk/by-id")),
    hint("uuid", "device", Uuid),
    hint("What source disk volume", "device", Same),
    hint("What device export share", "source", Same),
    hint("directory dir mount_point Where target path", "mount", Same),
    hint("fstype fs filesystem Type", "type", Same),
    hint("mount_options opts Options", "options", List),
    hint("vg vgname volgrpname volume_group", "group", Same),
    hint(
        "vg_access_mode activation_mode exclusive",
        "group",
        Advice("remove it; pkgctl always activates the group exclusively, by system ID"),
    ),
    hint("drbd_resource", "resource", Same),
    hint("pgdata datadir", "data", Same),
    hint("bindir", "bin", Same),
    // Containers.
    hint(
        "ports expose networks network_mode",
        "image",
        Advice("remove it; the container uses the host's network, so it must listen on the port that clients use"),
    ),
    hint("build", "image", Advice("remove it; build or pull the image on every node, and name it in 'image'")),
    hint(
        "user entrypoint working_dir workdir hostname privileged cap_add mem_limit run_opts",
        "image",
        Advice("remove it; pass it to Podman in 'options', as in options = [\"--user=1000\"]"),
    ),
    hint("volume mounts", "volumes", Element),
    // Services.
    hint("service service_name unit_name", "unit", Same),
    hint("ExecStart ExecStop start stop User Group Environment WorkingDirectory Type", "unit", IN_UNIT_FILE),
    hint("command cmd path file", "script", Same),
    hint("start stop status", "script", Advice("remove it; pkgctl calls 'script' with start, stop and status")),
    hint("params instance_attributes", "parameters", Example("{ NAME = \"VALUE\" }")),
    hint(
        "provider class type standard",
        "agent",
        Advice("remove it; name the agent as in agent = \"heartbeat:nginx\""),
    ),
    hint("ExecStart exec start start_command cmd run binfile entrypoint", "command", Command),
    hint(
        "args arguments cmdline_options",
        "command",
        Advice("remove it; append the arguments to the list in 'command'"),
    ),
    hint(
        "ExecStop stop stop_command",
        "stop_signal",
        Advice("remove it; a program is stopped by 'stop_signal'; for start and stop commands, use kind = \"script\""),
    ),
    hint(
        "Type PIDFile",
        "stop_signal",
        Advice(
            "remove it; a program must stay in the foreground; for one that forks, use kind = \"systemd\" or \"script\"",
        ),
    ),
    hint("Group", "stop_signal", Advice("remove it; the program runs with the groups of its 'user'")),
    hint(
        "ExecReload reload",
        "stop_signal",
        Advice("remove it; `pkgctl reload` sends SIGHUP, or the signal of --signal"),
    ),
    hint(
        "ExecStartPre",
        "stop_signal",
        Advice("remove it; use 'validate' to test the configuration, or a wrapper script to prepare the start"),
    ),
    hint(
        "StandardOutput StandardError logfile logging",
        "environment",
        Advice("remove it; output goes to `pkgctl logs`"),
    ),
    hint("workdir working_dir cwd chdir directory dir", "working_directory", Same),
    hint("env Environment", "environment", Example("{ NAME = \"VALUE\" }")),
    hint(
        "env_file EnvironmentFile",
        "environment",
        Advice(
            "remove it; list the variables in 'environment', where NAME = { file = \"/path\" } reads one from a file",
        ),
    ),
    hint("KillSignal", "stop_signal", Same),
    hint("restart restart_policy retries max_restarts StartLimitBurst", "restarts", Count),
    hint("migration-threshold", "restarts", Threshold),
    hint("StartLimitIntervalSec StartLimitInterval failure-timeout", "restart_window", Duration),
    hint("RestartSec restart_delay", "restarts", Advice("remove it; pkgctl chooses the delay between restarts")),
    hint("clone", "restarts", Advice("remove it; to run the resource on every node, set on = \"every-node\"")),
    // All kinds.
    hint("TimeoutStartSec TimeoutSec timeout", "start_timeout", Duration),
    hint("TimeoutStopSec stop_grace_period", "stop_timeout", Duration),
    hint("healthcheck health monitor op url http tcp port", "check", Check),
    hint(
        "interval monitor_interval check_interval every",
        "check",
        Advice(
            "remove it; set the interval inside the check, as in check = { tcp = \"127.0.0.1:80\", every = \"10s\" }",
        ),
    ),
    hint(
        "depends_on depends requires wants after before order",
        "kind",
        Advice(
            "remove it; resources start in the order of the file; to wait for another package, set 'after' above the \
             first [[resource]]",
        ),
    ),
    hint(
        "meta target-role is-managed",
        "kind",
        Advice("remove it; use `pkgctl run`, `halt` and `maintenance` instead"),
    ),
];

/// Keys of health checks.
pub(in crate::package) const CHECK: &[Hint] = &[
    hint("test", "command", Test),
    hint("cmd exec script", "command", Command),
    hint("url uri http_get", "http", Same),
    hint("port", "tcp", Port),
    hint("interval period period_seconds", "every", Duration),
    hint("timeout_seconds", "timeout", Duration),
    hint("retries fall failure_threshold", "failures", Count),
    hint("expect status_code expected_status", "status", Same),
    hint("type kind", "tcp", Advice("remove it; the key tcp, http or command selects the method")),
    hint(
        "start_period start-delay initial_delay",
        "tcp",
        Advice("remove it; the check is retried until it passes, for up to the resource's 'start_timeout'"),
    ),
    hint("on-fail", "tcp", Advice("remove it; an unhealthy resource is restarted, and fails over after 'restarts'")),
];
