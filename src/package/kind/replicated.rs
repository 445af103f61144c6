//! Replicated resources, and the `replication` key that makes a script or OCF agent one of them.

use serde::{Deserialize, Serialize};

use super::Capabilities;
use super::{DrbdResource, Field, MariadbResource, PostgresqlResource, RedisResource, Schema, Verbs, ocf};
use crate::package::Resource;
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;

pub(super) const SCRIPT_REPLICATION: Field = Field::new(
    "replication",
    "`\"async\"` or `\"sync\"`",
    "none",
    "run a [replica](replication.md#scripts) on every listed node and promote the owner's",
);
pub(super) const OCF_REPLICATION: Field = Field::new(
    "replication",
    "`\"async\"`",
    "none",
    "run the agent as a [promotable clone](replication.md#promotable-ocf-agents); a failover can lose writes",
);

pub(super) const PERSISTENT: Field = Field::new(
    "persistent",
    "true or false",
    "`false`",
    "with `replication = \"async\"`: declares that the service keeps its data across a restart. A primary that has \
     crashed then waits only briefly for an unreachable replica before it serves again",
)
.live();

/// Whether a commit waits for the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ReplicationMode {
    /// A promoted copy has every acknowledged write.
    Sync,
    /// A failover can lose writes.
    Async,
}

impl ReplicationMode {
    pub(super) fn word(self) -> &'static str {
        self.into()
    }
}

/// A service that runs as a replica on every listed node, and is promoted on the owner.
#[derive(Clone, Copy, Debug)]
pub enum Replicated<'s> {
    /// A database that pkgctl manages itself.
    Postgresql(&'s PostgresqlResource),
    /// A mirrored block device.
    Drbd(&'s DrbdResource),
    /// A control script.
    Script(&'s dyn Verbs, ReplicationMode),
    /// A promotable OCF agent.
    Agent(&'s dyn Verbs),
    /// A Redis or Valkey server that pkgctl manages itself.
    Redis(&'s RedisResource),
    /// A MariaDB database that pkgctl manages itself.
    Mariadb(&'s MariadbResource),
}

/// Every match here names each driver, so that a new one does not compile until it has answered.
impl<'s> Replicated<'s> {
    pub(crate) fn capabilities(self) -> Capabilities<'s> {
        match self {
            Self::Postgresql(database) => database.capabilities(),
            Self::Redis(redis) => redis.capabilities(),
            Self::Mariadb(database) => database.capabilities(),
            Self::Drbd(drbd) => drbd.capabilities(),
            Self::Script(commands, mode) => capabilities_of_commands(commands, mode),
            Self::Agent(commands) => capabilities_of_commands(commands, ReplicationMode::Async),
        }
    }

    /// The checksum of the settings that the package file gives the service, and that its copies load without a restart.
    pub(crate) fn configuration_checksum(self) -> Option<u32> {
        match self {
            Self::Postgresql(database) => Some(database.configuration.checksum()),
            Self::Redis(_) | Self::Mariadb(_) | Self::Drbd(_) | Self::Script(..) | Self::Agent(_) => None,
        }
    }

    /// Whether the nodes must be inspected before this definition replaces `old`.
    pub(crate) fn needs_inspection(self, old: Option<Replicated<'_>>) -> bool {
        match self {
            Self::Postgresql(database) => database.needs_inspection(old),
            Self::Redis(redis) => redis.needs_inspection(old),
            Self::Mariadb(_) | Self::Drbd(_) | Self::Script(..) | Self::Agent(_) => false,
        }
    }

    /// The distribution's unit that a seed or a rebuild stops and disables.
    pub(crate) fn unit_to_stop(self) -> Option<String> {
        match self {
            Self::Postgresql(database) => database.unit(),
            Self::Mariadb(database) => database.unit(),
            Self::Redis(_) | Self::Drbd(_) | Self::Script(..) | Self::Agent(_) => None,
        }
    }

    /// The names that the distribution's unit may have, if it is masked once the package is seeded.
    pub(crate) fn units_to_mask(self) -> Option<Vec<String>> {
        match self {
            Self::Redis(redis) => Some(redis.units()),
            Self::Mariadb(database) => Some(vec![database.unit()?]),
            Self::Postgresql(_) | Self::Drbd(_) | Self::Script(..) | Self::Agent(_) => None,
        }
    }
}

fn capabilities_of_commands(commands: &dyn Verbs, mode: ReplicationMode) -> Capabilities<'static> {
    Capabilities {
        mode,
        min_copies: 1,
        followers: &[],
        restarts: commands.restarts(),
        manages_files: false,
        can_rebuild: false,
        // The option `persistent` can declare otherwise.
        is_persistent: false,
        promotes_by_position: false,
        has_one_acknowledger: false,
        has_common_positions: true,
        is_promoted_first: false,
        resumes_after_halt: false,
        takes_guidance: mode == ReplicationMode::Async,
        reports_details: false,
        has_urgent_warnings: false,
        verifies_reload: false,
        has_lineage: false,
        inspected_product: None,
        seed_obstacle: None,
        restart_obstacle: None,
    }
}

impl Resource {
    /// Whether it must start before the package's other resources.
    pub(crate) fn is_promoted_first(&self) -> bool {
        self.hold().replicated().is_some_and(|service| service.capabilities().is_promoted_first)
    }

    /// Whether it is replicated, and its copies keep their data across a restart.
    pub(crate) fn is_persistent(&self) -> bool {
        // The parser refuses `unfenced` here. A stored definition that has it was never counted as persistent.
        let is_declared = self.options.persistent && !self.options.unfenced;
        is_declared || self.hold().replicated().is_some_and(|service| service.capabilities().is_persistent)
    }
}

/// Reads the `replication` key of a kind that has it.
pub(super) fn read_mode(schema: &Schema, keys: &Keys<'_>, report: &mut Diagnostics) -> Option<ReplicationMode> {
    const EXAMPLE: &str = "replication = \"async\"";
    let key = Some(SCRIPT_REPLICATION.key).filter(|key| schema.has(key))?;
    let given = keys.text(key, EXAMPLE, report)?;
    if let Some(unfenced) = keys.get("unfenced").filter(|value| value.get_ref().as_bool() == Some(true)) {
        report.add(unfenced.span(), "a replicated resource cannot be unfenced", "remove 'unfenced'");
    }
    let what = match given.get_ref().trim().to_ascii_lowercase().as_str() {
        "async" => return Some(ReplicationMode::Async),
        "sync" if schema.word != ocf::SCHEMA.word => return Some(ReplicationMode::Sync),
        "sync" => "\"sync\" is not supported: an OCF agent cannot prove that a replica is in sync".to_owned(),
        _ => format!("'replication' cannot be {}", quoted(given.get_ref())),
    };
    report.add(given.span(), what, format!("write {EXAMPLE}, which accepts that a failover can lose writes"));
    None
}

pub(super) fn read_persistent(
    schema: &Schema,
    mode: Option<ReplicationMode>,
    keys: &Keys<'_>,
    report: &mut Diagnostics,
) -> bool {
    if !schema.has(SCRIPT_REPLICATION.key) {
        return false;
    }
    let Some(given) = keys.get(PERSISTENT.key) else { return false };
    if mode != Some(ReplicationMode::Async) {
        report.add(given.span(), "'persistent' applies only with replication = \"async\"", "remove it");
    }
    keys.truth(PERSISTENT.key, false, report)
}

#[cfg(test)]
mod tests {
    use crate::engine::base::codec;
    use crate::package::{Package, parse, to_toml};

    fn read(lines: &str) -> Result<Package, String> {
        parse("p", &format!("name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\n{lines}\n")).map_err(|all| all.to_string())
    }

    #[test]
    fn the_key_survives_storage_and_toml() {
        for lines in [
            "kind = \"script\"\nscript = \"/x\"\nreplication = \"sync\"",
            "kind = \"ocf\"\nagent = \"heartbeat:Stateful\"\nreplication = \"Async\"\npersistent = true",
        ] {
            let package = read(lines).unwrap();
            assert!(package.replicated().is_some(), "{lines}");
            assert_eq!(codec::decode::<Package>(&codec::encode(&package)).unwrap(), package);
            assert_eq!(parse("p", &to_toml(&package)).unwrap(), package);
        }
    }

    #[test]
    fn guarantees_that_cannot_be_kept_are_refused() {
        for (lines, problem) in [
            ("kind = \"ocf\"\nagent = \"heartbeat:redis\"\nreplication = \"sync\"", "cannot prove"),
            ("kind = \"script\"\nscript = \"/x\"\nreplication = \"async\"\nunfenced = true", "cannot be unfenced"),
            ("kind = \"script\"\nscript = \"/x\"\nreplication = \"semi\"", "cannot be 'semi'"),
            ("kind = \"script\"\nscript = \"/x\"\npersistent = true", "applies only with"),
            ("kind = \"ocf\"\nagent = \"heartbeat:Stateful\"", "replication = \"async\""),
        ] {
            let problems = read(lines).unwrap_err();
            assert!(problems.contains(problem), "{lines}: {problems}");
        }
    }
}
