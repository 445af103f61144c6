//! Finds a running server that a takeover would miss, because its configuration file has been edited since its start.
//!
//! A controller sees only the processes of its own PID namespace, so the inspector does this before a seed.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::Path;

use nix::unistd::Pid;

use super::append_only::RunNote;
use super::config::Config;
use super::stop_note::StopNote;
use crate::host::listeners::Listeners;
use crate::host::procfs;
use crate::package::kind::RedisResource;
use crate::package::probe::{Listener, Protocol};

const PRODUCTS: [&str; 2] = ["redis", "valkey"];

/// A server that may have the resource's data, although nothing listens on the configured port.
pub(super) fn unreachable(redis: &RedisResource, config: &Config) -> Option<Pid> {
    let address = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), config.port());
    let has_listener = Listeners::read().conflict_with(Listener { protocol: Protocol::Tcp, address });
    if has_listener || RunNote::read(config).is_some() || StopNote::read(config).is_some() {
        return None;
    }
    // Redis makes its data directory its working directory.
    let directory = config.directory().canonicalize().ok()?;
    procfs::pids().into_iter().find(|pid| {
        procfs::link(*pid, "cwd").is_some_and(|cwd| cwd == directory)
            && is_server(redis, *pid)
            && !belongs_to_another_resource(redis, *pid)
    })
}

fn is_server(redis: &RedisResource, pid: Pid) -> bool {
    let own_name = Path::new(&redis.server).file_name().unwrap_or_default();
    procfs::stat(pid).is_some_and(|stat| {
        own_name == stat.name.as_str() || PRODUCTS.iter().any(|product| stat.name == format!("{product}-server"))
    })
}

/// Instances often share a directory. Those of other packages, and those of the distribution's other units, have their own files.
fn belongs_to_another_resource(redis: &RedisResource, pid: Pid) -> bool {
    let is_contained = procfs::link(pid, "ns/pid") != procfs::link(Pid::this(), "ns/pid");
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    is_contained || cgroups.split(['/', '\n']).any(|unit| is_other_unit(redis, unit))
}

fn is_other_unit(redis: &RedisResource, unit: &str) -> bool {
    let is_of_distribution = PRODUCTS.iter().any(|product| {
        unit.strip_circumfix(product, ".service")
            .is_some_and(|name| name.is_empty() || name == "-server" || name.starts_with("-server@"))
    });
    let own = redis.units();
    is_of_distribution && !own.is_empty() && own.iter().all(|own| own != unit)
}
