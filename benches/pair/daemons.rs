//! Runs Corosync and Pacemaker on the nodes of a lab. Shared with the benchmarks `mariadb` and `scale`.

#![allow(dead_code, reason = "each benchmark uses a part")]

use std::fmt::Write as _;
use std::time::Duration;

use pkgctl::lab::LabNode;

const PROGRAMS: [&str; 4] = ["corosync", "pacemakerd", "cibadmin", "crm_mon"];
const POLL_EVERY: Duration = Duration::from_millis(500);

pub fn is_installed() -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    PROGRAMS.iter().all(|program| std::env::split_paths(&path).any(|dir| dir.join(program).exists()))
}

/// Runs Corosync and Pacemaker with per-node directories.
pub fn command(place: &LabNode) -> Vec<String> {
    let mut nodes = String::new();
    for (number, (name, address)) in (1..).zip(&place.nodes) {
        let _ = writeln!(nodes, " node {{\n ring0_addr: {address}\n name: {name}\n nodeid: {number}\n }}");
    }
    let two_node = u8::from(place.nodes.len() == 2);
    let configuration = format!(
        "totem {{\n version: 2\n cluster_name: lab\n transport: udpu\n }}\nnodelist {{\n{nodes}}}\nquorum {{\n provider: \
         corosync_votequorum\n two_node: {two_node}\n }}\nlogging {{\n to_syslog: no\n to_stderr: no\n }}\n\
         system {{\n move_to_root_cgroup: no\n }}\n"
    );
    let script = format!(
        "set -e; own={disk}/pacemaker; mkdir -p $own/etc $own/corosync $own/lib/cib $own/lib/pengine $own/lib/cores \
         $own/lib/blackbox $own/log; printf '%s' '{configuration}' >$own/etc/corosync.conf; chown -R \
         hacluster:haclient $own/lib $own/log; mount --bind $own/etc /etc/corosync; mount --bind $own/corosync \
         /var/lib/corosync; mount --bind $own/lib /var/lib/pacemaker; mount --bind $own/log /var/log/pacemaker; mount -t \
         tmpfs tmpfs /dev/shm; mkdir -p /run/resource-agents; corosync -f & sleep 1; exec pacemakerd",
        disk = place.disk.display()
    );
    vec!["/bin/sh".into(), "-c".into(), script]
}

/// Limits the polling rate, because each poll costs the node CPU time.
pub fn paced<T>(poll: impl FnMut() -> Option<T>) -> impl FnMut() -> Option<T> {
    test_support::paced(POLL_EVERY, poll)
}

/// A set of `name=value` options in the CIB.
pub fn attributes(kind: &str, id: &str, options: &[&str]) -> String {
    let mut text = format!("<{kind}_attributes id='{id}-{kind}'>");
    for (name, value) in options.iter().filter_map(|option| option.split_once('=')) {
        text += &format!("<nvpair id='{id}-{name}' name='{name}' value='{value}'/>");
    }
    text + &format!("</{kind}_attributes>")
}
