//! Finds the versions of the compared products, and describes the machine.

use std::process::Command;

use regex_lite::Regex;

use crate::render::record::Installed;

pub struct Software {
    name: &'static str,
    /// A shell command that prints the version, and fails if anything that the benchmarks need is missing.
    version: &'static str,
}

pub const KEEPALIVED: Software = Software { name: "keepalived", version: "/usr/sbin/keepalived --version" };
pub const PACEMAKER: Software = Software {
    name: "Pacemaker",
    version: "test -x /usr/lib/ocf/resource.d/heartbeat/anything && crm_mon --version >/dev/null && pacemakerd --version",
};
pub const COROSYNC: Software = Software { name: "Corosync", version: "corosync -v" };
pub const FENCE_AGENT: Software = Software { name: "fence-agents", version: "/usr/sbin/fence_ipmilan --version" };
pub const IPMITOOL: Software = Software { name: "ipmitool", version: "ipmitool -V" };
pub const PYGHMI: Software = Software {
    name: "pyghmi",
    version: "/usr/bin/python3 -c 'from importlib.metadata import version; print(version(\"pyghmi\"))'",
};
pub const HAPROXY: Software = Software { name: "HAProxy", version: "/usr/sbin/haproxy -v" };
pub const POSTGRESQL: Software = Software {
    name: "PostgreSQL",
    version: "\"${PKGCTL_POSTGRESQL_BIN:-$(ls -dv /usr/lib/postgresql/*/bin | tail -n 1)}/postgres\" --version",
};
pub const PATRONI: Software = Software {
    name: "Patroni",
    version: concat!("\"$(dirname '", env!("CARGO_TARGET_TMPDIR"), "')/patroni/bin/patroni\" --version"),
};
pub const MARIADB: Software =
    Software { name: "MariaDB", version: "command -v mariadb-backup >/dev/null && /usr/sbin/mariadbd --version" };
pub const REDIS: Software = Software { name: "Redis and Sentinel", version: "redis-server --version" };
pub const ETCD: Software = Software { name: "etcd", version: "command -v etcdctl >/dev/null && etcd --version" };

impl Software {
    pub fn find(&self) -> Installed {
        let number = Regex::new(r"\d+(\.\d+)+").expect("the pattern is valid");
        let version = shell(self.version).and_then(|output| Some(number.find(&output)?.as_str().to_owned()));
        Installed { name: self.name.to_owned(), version }
    }
}

pub fn machine() -> Option<String> {
    let cores = std::thread::available_parallelism().ok()?;
    let model = shell("LC_ALL=C lscpu | sed -n 's/^ *Model name: *//p' | head -n 1")?;
    let kind = if shell("grep -qw hypervisor /proc/cpuinfo").is_some() { "virtual cores" } else { "cores" };
    let memory = shell("awk '/^MemTotal:/ { printf \"%.0f\", $2 / 1048576 }' /proc/meminfo")?;
    let kernel = shell("uname -r | cut -d . -f 1,2")?;
    Some(format!("{cores} {kind} ({model}), {memory} GiB, Linux {kernel}"))
}

/// The output of a command that succeeds. Some programs print their version on standard error.
pub fn shell(command: &str) -> Option<String> {
    let output = Command::new("sh").args(["-c", command]).output().ok()?;
    let text = [output.stdout, output.stderr].concat();
    output.status.success().then(|| String::from_utf8_lossy(&text).trim().to_owned())
}
