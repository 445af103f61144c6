//! Finds and reads a running server from outside its controller. Its configuration file may have been edited since its start.
//!
//! A controller sees only the processes of its own PID namespace, so the inspector does this.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use nix::unistd::Pid;

use super::append_only::RunNote;
use super::config::Config;
use super::connection::Connection;
use super::reading::Reading;
use super::start::permanent_addresses;
use super::stop_note::StopNote;
use crate::engine::replication::client_addresses;
use crate::host::listeners::Listeners;
use crate::host::procfs;
use crate::package::Package;
use crate::package::kind::RedisResource;
use crate::package::probe::{Listener, Protocol};

/// A hung server must not make a check run out of time.
const READ_WITHIN: Duration = Duration::from_secs(2);
const PRODUCTS: [&str; 2] = ["redis", "valkey"];

/// Reads the server on this node that the configuration describes. It must not be called within a runtime.
pub(super) fn read_server(config: &Config, package: &Package) -> Result<Reading> {
    let own_addresses = permanent_addresses(&client_addresses(package))?;
    let mut connection = Connection::new(config.endpoint(Ipv4Addr::LOCALHOST.into(), &own_addresses));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(tokio::task::LocalSet::new().block_on(&runtime, connection.read(READ_WITHIN))?)
}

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
