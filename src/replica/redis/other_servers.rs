//! Finds and reads a running server from outside its controller. Its configuration file may have been edited since its start.
//!
//! A controller sees only the processes of its own PID namespace, so the inspector does this.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use itertools::Itertools;
use nix::unistd::Pid;

use super::config::{Config, local_address};
use super::connection::{Connection, Failure};
use super::reading::Reading;
use super::start::permanent_addresses;
use super::takeover::{has_run_here, is_own_file};
use crate::engine::replication::{ServerAddress, ServerSearch, client_addresses};
use crate::host::listeners::{self, Listeners};
use crate::host::{procfs, users};
use crate::package::Package;
use crate::package::kind::RedisResource;
use crate::package::probe::{Listener, Protocol};

/// A hung server must not make a check run out of time.
pub(super) const READ_WITHIN: Duration = Duration::from_secs(2);
const PRODUCTS: [&str; 2] = ["redis", "valkey"];

/// What a running server has to do with the resource.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Relation {
    /// It saves its data as the resource's snapshot.
    Snapshot(ServerAddress),
    /// It was started with the resource's configuration file, and has, or may have, another snapshot.
    ConfigurationFile(ServerAddress),
    /// It uses the data directory, but does not tell which files. The text says why.
    Directory(String),
    Unrelated,
}

/// Runs exchanges with servers. It must not be called within a runtime.
pub(super) fn block_on<T>(exchanges: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, exchanges)
}

/// A connection to the server on this node that listens where the configuration says.
pub(super) fn configured_connection(config: &Config, package: &Package) -> Result<Connection> {
    let own_addresses = permanent_addresses(&client_addresses(package))?;
    Ok(Connection::new(config.endpoint(Ipv4Addr::LOCALHOST.into(), &own_addresses)))
}

pub(super) fn read_server(mut connection: Connection) -> Result<Reading> {
    block_on(async { Ok(connection.read(READ_WITHIN).await?) })
}

/// The answer to a controller that is about to start its first server. None if the configuration file cannot be read.
pub(in crate::replica) fn running_server(redis: &RedisResource) -> Option<ServerSearch> {
    search(redis, &Config::read(Path::new(&redis.config)).ok()?).ok()
}

/// Looks for the server that has the resource's data, unless pkgctl has run the last one.
pub(super) fn search(redis: &RedisResource, config: &Config) -> Result<ServerSearch> {
    if has_run_here(config) {
        return Ok(ServerSearch::Nothing);
    }
    let listeners = Listeners::read();
    let servers = procfs::pids().into_iter().filter(|pid| is_candidate(redis, *pid));
    let relations = block_on(async {
        let mut relations = Vec::new();
        for pid in servers {
            relations.push((pid, relation(redis, config, pid, &listeners).await));
        }
        Ok(relations)
    })?;
    let address = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), config.port());
    Ok(choose(&relations, listeners.conflict_with(Listener { protocol: Protocol::Tcp, address })))
}

/// The closest relation decides. Instances often share a directory, and sometimes a configuration file.
fn choose(relations: &[(Pid, Relation)], is_port_in_use: bool) -> ServerSearch {
    let mut of_snapshot = Vec::new();
    let mut of_file = Vec::new();
    let mut unidentified = None;
    for (pid, relation) in relations {
        match relation {
            Relation::Snapshot(address) => of_snapshot.push((pid, address)),
            Relation::ConfigurationFile(address) => of_file.push((pid, address)),
            Relation::Directory(why) => unidentified = Some((pid, why)),
            Relation::Unrelated => {}
        }
    }
    let closest = if of_snapshot.is_empty() { of_file } else { of_snapshot };
    match (closest.as_slice(), unidentified) {
        ([(pid, address)], _) => ServerSearch::Found { process: pid.as_raw(), address: (*address).clone() },
        // The server on the configured port is judged by the controller.
        ([], Some((pid, why))) if !is_port_in_use => ServerSearch::Ambiguous(format!(
            "the Redis with process ID {pid} uses the data directory, but cannot be identified: {why}"
        )),
        ([], Some(_) | None) => ServerSearch::Nothing,
        (several, _) => ServerSearch::Ambiguous(format!(
            "the Redis servers with the process IDs {} all use this configuration file or snapshot",
            several.iter().map(|(pid, _)| pid).join(" and ")
        )),
    }
}

async fn relation(redis: &RedisResource, config: &Config, pid: Pid, listeners: &Listeners) -> Relation {
    // Redis makes its data directory its working directory.
    let directory = config.directory().canonicalize().ok();
    let is_in_directory = directory.is_some() && procfs::link(pid, "cwd") == directory;
    // The password goes only to a server that could read it in the file, or that can read the data.
    if !is_in_directory && !runs_as(&redis.user, pid) {
        return Relation::Unrelated;
    }
    let tcp = listeners.tcp_addresses(pid).into_iter().map(|it| SocketAddr::new(local_address(it.ip()), it.port()));
    let unix = listeners::unix_paths(pid).into_iter().map(ServerAddress::Unix);
    let mut why = "it listens on no address that pkgctl can reach".to_owned();
    for address in tcp.map(ServerAddress::Tcp).chain(unix) {
        match ask(redis, config, address, is_in_directory).await {
            Ok(relation) => return relation,
            Err(failure) => why = failure.to_string(),
        }
    }
    if is_in_directory { Relation::Directory(why) } else { Relation::Unrelated }
}

async fn ask(
    redis: &RedisResource,
    config: &Config,
    address: ServerAddress,
    is_in_directory: bool,
) -> Result<Relation, Failure> {
    let mut server = Connection::new(config.endpoint_at(address.clone()));
    let reading = server.read(READ_WITHIN).await?;
    let name = server.setting("dbfilename", READ_WITHIN).await?;
    Ok(match name {
        Some(name) if is_in_directory && config.snapshot().ends_with(&name) => Relation::Snapshot(address),
        Some(_) | None if is_own_file(redis, &reading.config_file) => Relation::ConfigurationFile(address),
        None if is_in_directory => {
            Relation::Directory("it has another configuration file, and denies CONFIG".to_owned())
        }
        Some(_) | None => Relation::Unrelated,
    })
}

fn runs_as(user: &str, pid: Pid) -> bool {
    let owner = std::fs::metadata(format!("/proc/{pid}")).map(|process| process.uid());
    users::lookup(user).is_ok_and(|user| owner.is_ok_and(|uid| uid == user.uid))
}

/// Omits the child that writes a server's snapshot, and a process that only tests a configuration, which has no socket.
fn is_candidate(redis: &RedisResource, pid: Pid) -> bool {
    is_server(redis, pid)
        && !procfs::stat(pid).is_some_and(|stat| is_server(redis, stat.parent))
        && listeners::sockets(pid).next().is_some()
        && !belongs_to_another_resource(redis, pid)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_server_of_the_closest_relation_is_chosen() {
        let address = || ServerAddress::Unix("/run/redis/socket".to_owned());
        let snapshot = || Relation::Snapshot(address());
        let file = || Relation::ConfigurationFile(address());
        let directory = || Relation::Directory(String::new());
        let chosen = |relations: Vec<Relation>, is_port_in_use| {
            choose(&(1..).map(Pid::from_raw).zip(relations).collect::<Vec<_>>(), is_port_in_use)
        };
        let second = ServerSearch::Found { process: 2, address: address() };
        assert_eq!(chosen(vec![file(), snapshot(), directory()], false), second);
        assert_eq!(chosen(vec![directory(), file(), Relation::Unrelated], false), second);
        assert_eq!(chosen(vec![Relation::Unrelated], false), ServerSearch::Nothing);
        assert_eq!(chosen(vec![directory()], true), ServerSearch::Nothing);
        for relations in [vec![directory()], vec![file(), file()], vec![snapshot(), snapshot()]] {
            assert!(matches!(chosen(relations, false), ServerSearch::Ambiguous(_)));
        }
    }
}
