//! What pkgctl requires of a node's Redis. A start tests it, and so does `pkgctl check`, through the inspector.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use super::config::Config;
use super::connection::Failure;
use super::other_servers::{block_on, configured_connection, read_server, search};
use super::process::{self, Output, Process};
use crate::engine::replication::{ServerSearch, client_addresses};
use crate::package::kind::{PASSWORD_KEY, RUNNING_SERVER_KEY, RedisResource};
use crate::package::{NodeProblem, Package, ResourceName};
use crate::replica::tool;
use crate::resource::Credentials;

const VERSION_MIN: u32 = 7;
const COMMANDS: [&str; 4] = ["CLIENT", "INFO", "PING", "REPLICAOF"];
const TEST_WITHIN: Duration = Duration::from_secs(30);
/// Redis has no option that only tests its configuration. It stops at the first invalid line, so it gets one after the file.
const TEST_DIRECTIVE: &str = "pkgctl-end-of-configuration";

/// A requirement that is not met.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unmet {
    #[error("Redis {0} is not supported")]
    Version(u32),
    #[error("Redis rejects its configuration: {0}")]
    Syntax(String),
    #[error("pkgctl and the replicas need a TCP port without TLS")]
    Tls,
    #[error("Redis Cluster is not supported")]
    Cluster,
    #[error("the configuration sets no data directory")]
    NoDirectory,
    #[error("the user {user} cannot write to the data directory {}", .directory.display())]
    ReadOnly { user: String, directory: PathBuf },
    #[error("'persistent' is set, but the configuration lacks `appendonly yes`")]
    NotPersistent,
    #[error("Redis listens only on the loopback interface, so no replica can connect")]
    LoopbackOnly,
    #[error("Redis has no password, so its protected mode rejects the replicas")]
    Protected,
    #[error("the command {0} is renamed, but pkgctl needs it")]
    Renamed(&'static str),
    #[error("Redis does not listen on the package's address {0}")]
    NotBound(IpAddr),
    #[error("{0}")]
    AmbiguousServer(String),
    #[error("the running Redis does not accept the password in its configuration file")]
    Password,
}

impl Unmet {
    pub(super) fn remedy(&self, redis: &RedisResource) -> String {
        let file = &redis.config;
        match self {
            Self::Version(_) => format!("install Redis {VERSION_MIN} or later, or Valkey"),
            Self::Syntax(_) => format!("correct {file}"),
            Self::Tls => {
                format!("set a `port` and remove `tls-replication` in {file}; clients can still use `tls-port`")
            }
            Self::Cluster => format!("remove `cluster-enabled` from {file}"),
            Self::NoDirectory => format!("set `dir` to an absolute path in {file}"),
            Self::ReadOnly { user, .. } => format!("make {user} its owner, and mount its filesystem writable"),
            Self::NotPersistent => format!("add that line to {file} and restart the package, or remove 'persistent'"),
            Self::Renamed(_) => format!("remove that `rename-command` from {file}, and restrict clients with an ACL"),
            Self::LoopbackOnly | Self::NotBound(_) => format!("add `bind * -::*` to {file}"),
            Self::AmbiguousServer(_) => {
                "stop each with `SHUTDOWN SAVE`, and start those of other instances again after the seed".to_owned()
            }
            Self::Password => format!("set the same password in {file} and on the running server, on every node"),
            Self::Protected => format!("set `requirepass` in {file}, or give the ACL user `default` a password"),
        }
    }

    fn finding(&self, resource: &ResourceName, redis: &RedisResource) -> NodeProblem {
        let key = match self {
            Self::Version(_) => "server",
            Self::NotPersistent => "persistent",
            Self::Password => PASSWORD_KEY,
            Self::AmbiguousServer(_) => RUNNING_SERVER_KEY,
            Self::Syntax(_)
            | Self::Tls
            | Self::Cluster
            | Self::NoDirectory
            | Self::ReadOnly { .. }
            | Self::LoopbackOnly
            | Self::Protected
            | Self::Renamed(_)
            | Self::NotBound(_) => "config",
        };
        NodeProblem {
            resource: resource.clone(),
            key: key.to_owned(),
            what: self.to_string(),
            remedy: self.remedy(redis),
            wrong: *self == Self::NotPersistent,
            // A running copy does not read the file again when it is promoted.
            prevents_start: false,
        }
    }
}

/// The requirements of a start that the configuration does not meet.
pub(super) fn unmet_by(config: &Config, is_persistent: bool) -> Vec<Unmet> {
    let requirements = [
        (config.port() == 0 || config.is_on("tls-replication"), Unmet::Tls),
        (config.is_on("cluster-enabled"), Unmet::Cluster),
        (config.directory() == Path::new("/"), Unmet::NoDirectory),
        (is_persistent && !config.is_on("appendonly"), Unmet::NotPersistent),
    ];
    let renamed = COMMANDS.into_iter().filter(|command| config.is_renamed(command)).map(Unmet::Renamed);
    requirements.into_iter().filter_map(|(is_unmet, unmet)| is_unmet.then_some(unmet)).chain(renamed).collect()
}

fn unmet_for_replicas(config: &Config) -> Vec<Unmet> {
    let requirements =
        [(config.listens_only_on_loopback(), Unmet::LoopbackOnly), (config.is_protected(), Unmet::Protected)];
    requirements.into_iter().filter_map(|(is_unmet, unmet)| is_unmet.then_some(unmet)).collect()
}

/// Tests the program's version and the syntax of the configuration, without touching the data.
pub(super) async fn test(redis: &RedisResource, credentials: &Credentials, config: &Config) -> Result<Option<Unmet>> {
    let banner =
        tool::run(process::command(&redis.server, credentials)?.arg("--version"), TEST_WITHIN).await?.output()?;
    let version = major_version(&banner).with_context(|| format!("{} is not a Redis server", redis.server))?;
    if version < VERSION_MIN {
        return Ok(Some(Unmet::Version(version)));
    }
    // Every release rejects an unbalanced quote, whereas an unknown directive may be left for a module.
    let invalid_line = format!("{TEST_DIRECTIVE} \"\n");
    let mut trial = Process::start(redis, credentials, &invalid_line, Vec::new(), Output::Discard).await?;
    trial.wait().await?;
    let output = trial.last_output().await;
    if output.contains(TEST_DIRECTIVE) {
        return Ok(None);
    }
    Ok(Some(Unmet::Syntax(process::without_passwords(&output, &config.passwords()))))
}

fn major_version(banner: &str) -> Option<u32> {
    banner.split_whitespace().find_map(|word| word.strip_prefix("v="))?.split('.').next()?.parse().ok()
}

/// The obstacles to running the resource of `package` on this node.
pub(in crate::replica) fn findings(
    resource: &ResourceName,
    redis: &RedisResource,
    package: &Package,
) -> Vec<NodeProblem> {
    match inspect(redis, package) {
        Ok(unmet) => unmet.iter().map(|unmet| unmet.finding(resource, redis)).collect(),
        Err(error) => vec![NodeProblem {
            resource: resource.clone(),
            key: "config".to_owned(),
            what: format!("{error:#}"),
            remedy: "correct the Redis installation on that node".to_owned(),
            wrong: false,
            prevents_start: false,
        }],
    }
}

fn inspect(redis: &RedisResource, package: &Package) -> Result<Vec<Unmet>> {
    // The agent reports a missing user, program or file itself.
    let Ok(credentials) = crate::host::users::lookup(&redis.user) else { return Ok(Vec::new()) };
    if !Path::new(&redis.server).exists() || !Path::new(&redis.config).exists() {
        return Ok(Vec::new());
    }
    let config = Config::read(Path::new(&redis.config))?;
    let mut unmet = Vec::from_iter(block_on(test(redis, &credentials, &config))?);
    unmet.extend(block_on(test_directory(redis, &credentials, &config))?);
    unmet.extend(unmet_by(&config, redis.persistent));
    if !unmet.contains(&Unmet::Tls) {
        if let ServerSearch::Ambiguous(why) = search(redis, &config)? {
            unmet.push(Unmet::AmbiguousServer(why));
        }
        let failure = read_server(configured_connection(&config, package)?).err().and_then(|it| it.downcast().ok());
        if matches!(failure, Some(Failure::NotLoggedIn)) {
            unmet.push(Unmet::Password);
        }
    }
    if package.nodes.len() > 1 {
        unmet.extend(unmet_for_replicas(&config));
    }
    if !unmet.contains(&Unmet::LoopbackOnly) {
        unmet.extend(client_addresses(package).into_iter().find(|it| !config.listens_on(*it)).map(Unmet::NotBound));
    }
    Ok(unmet)
}

/// Redis starts without that permission, and fails only when it saves or receives a snapshot.
async fn test_directory(redis: &RedisResource, credentials: &Credentials, config: &Config) -> Result<Option<Unmet>> {
    let directory = config.directory();
    // Both have their own findings.
    if directory == Path::new("/") || !directory.exists() {
        return Ok(None);
    }
    let ran = tool::run(process::command("/usr/bin/test", credentials)?.arg("-w").arg(&directory), TEST_WITHIN).await?;
    Ok((ran.code != Some(0)).then(|| Unmet::ReadOnly { user: redis.user.clone(), directory }))
}

#[cfg(test)]
mod tests {
    use super::super::config::tests::config;
    use super::*;

    #[test]
    fn unsupported_configurations_are_refused_and_ordinary_ones_are_not() {
        for (lines, expected) in [
            ("tls-port 6380\ntls-replication no", None),
            ("port 0\ntls-port 6379", Some(Unmet::Tls)),
            ("tls-replication yes", Some(Unmet::Tls)),
            ("cluster-enabled YES", Some(Unmet::Cluster)),
            ("rename-command CONFIG \"\"", None),
            ("rename-command replicaof x\nrename-command CONFIG y", Some(Unmet::Renamed("REPLICAOF"))),
            ("user default on nopass +@all", Some(Unmet::Protected)),
            ("aclfile /dev/null", Some(Unmet::Protected)),
            ("dir ./", Some(Unmet::NoDirectory)),
            ("appendonly no", Some(Unmet::NotPersistent)),
            ("bind 127.0.0.1 -::1", Some(Unmet::LoopbackOnly)),
            ("requirepass \"\"", Some(Unmet::Protected)),
            ("requirepass \"\"\nprotected-mode no", None),
        ] {
            let config = config(&format!("dir /var/lib/redis\nappendonly yes\nrequirepass sesame\n{lines}"));
            let mut unmet = unmet_by(&config, true);
            unmet.extend(unmet_for_replicas(&config));
            assert_eq!(unmet, Vec::from_iter(expected), "{lines}");
        }
    }

    #[test]
    fn the_version_is_read_from_either_banner() {
        assert_eq!(major_version("Redis server v=6.2.7 sha=00000000:0 bits=64"), Some(6));
        assert_eq!(major_version("Valkey server v=9.1.0 sha=30d80890:0"), Some(9));
        assert_eq!(major_version("redis-cli 7.0.15"), None);
    }
}
