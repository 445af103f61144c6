//! Resource kinds. Each has a module, and an entry in the `kinds!` list below.
//!
//! A kind consists of a settings type, its keys ([`Schema`]) and its behaviour ([`Spec`]). Other code does not
//! distinguish kinds: the agent and the keeper use the mechanism ([`Hold`]), and validation uses
//! [`Claim`](crate::package::Claim), [`Prerequisite`](crate::package::Prerequisite) and [`Named`].
//!
//! - `schema`: a kind's name and keys. `spec`: the trait that every kind implements. `hold`: the mechanisms.
//! - `options`: the keys that several kinds share, or that the keeper does not get. `behaviour`: a kind's, adjusted by them.
//! - `replicated`: the drivers of replicated resources. `capabilities`: what the engine may assume about each.
//! - `verbs`: resources that start, stop and status commands control.
//! - `references`: the addresses, devices and paths that are cross-checked between the resources of a file.
//!
//! # Adding a resource kind
//!
//! ## Choose the mechanism
//!
//! Decide what stops the resource if its lease expires while no pkgctl process is running. The answer is a variant of
//! [`Hold`]; docs/reference/guarantees.md covers the existing kinds. A kind that only directs clients to the owner also
//! implements `Spec::steering`, which makes it start last.
//!
//! `Hold::Verbs` (start, stop and status commands in a leash) suits only processes. State in the kernel or another
//! daemon, such as a route or an NFS export, would outlive the lease and needs a cleanup mechanism like that of
//! `Hold::Mount`.
//!
//! ## Add the kind
//!
//! 1. Add a file without I/O to this directory, modelled on `script.rs`. Define the settings type, `read`, `SCHEMA` and
//!    `Spec`.
//! 2. Choose the guarantee. `Guarantee::Nothing` is for resources whose leftovers could act for the package. Make the
//!    kind require the `unfenced` key. Failovers wait for the owner's fence device, if any. A kind with harmless
//!    leftovers needs its own guarantee.
//! 3. Register the kind below, and add a table to `all.toml`.
//! 4. The previous release cannot decode the kind, so `engine::model::level` accepts it only from the newest level.
//! 5. Add a proptest strategy to `src/package/parse/properties.rs`, and a failover test like `tests/cluster/resources/control_scripts.rs`.
//!    `cargo check --lib --tests --keep-going` and unit tests report omissions, except in `prop_oneof!`.
//! 6. Update resource-kinds.md (`cargo test --test repo docs::` prints the table), guarantees.md, compatibility.md and
//!    the changelog.
//! 7. Search `docs`, `src/import` and `ocf/not_here.rs` for statements that the feature is unsupported.
//!
//! ## Add a mechanism
//!
//! If the resource needs explicit cleanup, add variants to `resource::Storage` and `keeper::storage::Task`, even if it
//! involves no disk. They provide the record of the operation, its deadline and cleanup after a keeper crash.
//!
//! Any other mechanism touches every layer: `Hold`, then `resource::start`, `stop` and `check`, an operation in
//! `keeper_protocol`, `keeper::core`, and the keeper code that executes it. The compiler finds most of these places.
//! Also check which resources the supervisor restarts in place, and raise `keeper_protocol::VERSION`.

mod behaviour;
mod bind_mount;
mod capabilities;
mod cloud_ip;
pub(crate) mod container;
pub(crate) mod drbd;
pub mod filesystem;
mod health_port;
mod hold;
mod hooks;
pub mod ip;
mod ip_options;
mod label;
pub mod lun;
mod mariadb;
mod network_mount;
pub mod ocf;
mod options;
mod postgresql;
pub mod program;
mod redis;
mod references;
mod replicated;
mod schema;
pub mod script;
mod spec;
pub(crate) mod systemd;
mod verbs;
mod verification;
pub(crate) mod volume_group;

use serde::{Deserialize, Serialize};

pub use self::bind_mount::BindMountResource;
pub(crate) use self::capabilities::Capabilities;
pub use self::cloud_ip::CloudIpResource;
pub use self::container::ContainerResource;
pub use self::drbd::DrbdResource;
pub use self::filesystem::FilesystemResource;
pub use self::health_port::HealthPortResource;
pub use self::hold::Hold;
pub(crate) use self::hooks::{Hook, NodeRole};
pub use self::ip::IpResource;
pub use self::ip_options::{Announce, IpOptions};
pub use self::lun::LunResource;
pub use self::mariadb::MariadbResource;
pub(crate) use self::mariadb::OPTIONS_KEY;
pub use self::network_mount::NetworkMountResource;
pub use self::ocf::OcfResource;
pub use self::options::Options;
use self::options::{FORCE_UNMOUNT, UNFENCED};
pub use self::postgresql::PostgresqlResource;
pub(crate) use self::postgresql::{
    Configuration, DELAY_KEY, DIRECTORY_KEY, HBA_KEY, LISTEN_KEY, RESTORE_KEY, SCRAM_METHOD, TARGET_KEY, UPGRADE_GUIDE,
    VERSION_KEY, VERSION_MIN, database_replacement,
};
pub use self::program::ProgramResource;
pub use self::redis::RedisResource;
pub(crate) use self::redis::{PASSWORD_KEY, RUNNING_SERVER_KEY};
pub use self::references::{Given, Named};
pub use self::replicated::{Replicated, ReplicationMode};
pub use self::schema::{Field, Schema};
pub use self::script::ScriptResource;
pub use self::spec::{Guarantee, Spec, Steering};
pub(crate) use self::spec::{MASK, mask_arguments};
pub use self::systemd::SystemdResource;
pub use self::verbs::{Verb, Verbs};
pub use self::volume_group::VolumeGroupResource;
use crate::package::file::{Diagnostics, Keys};

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident($settings:ty) in $module:ident;)*) => {
        /// A resource's kind and settings.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(tag = "kind", rename_all = "snake_case")]
        pub enum Kind {
            $($(#[$doc])* $kind($settings),)*
        }

        /// The schemas of all kinds.
        pub static KINDS: &[&Schema] = &[$(&$module::SCHEMA),*];

        impl Kind {
            /// The kind's name and keys.
            pub fn schema(&self) -> &'static Schema {
                match self {
                    $(Self::$kind(_) => &$module::SCHEMA,)*
                }
            }

            /// Other modules ask the resource, which also knows the options.
            fn spec(&self) -> &dyn Spec {
                match self {
                    $(Self::$kind(settings) => settings,)*
                }
            }

            fn spec_mut(&mut self) -> &mut dyn Spec {
                match self {
                    $(Self::$kind(settings) => settings,)*
                }
            }

            /// Parses the settings of the kind `schema` from a table. Problems go to `report`.
            pub fn read(schema: &Schema, keys: &Keys<'_>, report: &mut Diagnostics) -> Option<Self> {
                $(if schema.word == $module::SCHEMA.word {
                    return $module::read(keys, report).map(Self::$kind);
                })*
                None
            }
        }
    };
}

kinds! {
    /// A floating IP address.
    Ip(IpResource) in ip;
    /// A program run under a leash.
    Program(ProgramResource) in program;
    /// A LUN, reserved for the owner.
    Lun(LunResource) in lun;
    /// A filesystem, mounted on the owner.
    Filesystem(FilesystemResource) in filesystem;
    /// A control script, run in a leash.
    Script(ScriptResource) in script;
    /// An OCF resource agent, run in a leash.
    Ocf(OcfResource) in ocf;
    /// A systemd service, bound to a leash.
    Systemd(SystemdResource) in systemd;
    /// An LVM volume group, active on the owner.
    VolumeGroup(VolumeGroupResource) in volume_group;
    /// A PostgreSQL database, promoted on the owner.
    Postgresql(PostgresqlResource) in postgresql;
    /// A DRBD device, promoted on the owner.
    Drbd(DrbdResource) in drbd;
    /// A port for the health checks of an external load balancer.
    HealthPort(HealthPortResource) in health_port;
    /// An address or route in a provider's API.
    CloudIp(CloudIpResource) in cloud_ip;
    /// A Podman container.
    Container(ContainerResource) in container;
    /// A bind mount of a directory on one of the package's filesystems.
    BindMount(BindMountResource) in bind_mount;
    /// An NFS export or CIFS share, mounted on the owner.
    NetworkMount(NetworkMountResource) in network_mount;
    /// A Redis or Valkey server, promoted on the owner.
    Redis(RedisResource) in redis;
    /// A MariaDB database, promoted on the owner.
    Mariadb(MariadbResource) in mariadb;
}

impl Kind {
    /// The kind's name in package files and output.
    pub fn word(&self) -> &'static str {
        self.schema().word
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::parse;

    #[test]
    fn every_kind_is_stored_under_its_name_and_writes_only_its_schema_keys() {
        let file = include_str!("all.toml");
        let package = parse("all.toml", file).unwrap();
        let words: Vec<&str> = package.resources.iter().map(|resource| resource.kind.word()).collect();
        assert_eq!(words, KINDS.iter().map(|schema| schema.word).collect::<Vec<_>>(), "all.toml has each kind once");
        for resource in &package.resources {
            let stored = serde_json::to_value(&resource.kind).unwrap();
            assert_eq!(stored["kind"], resource.kind.word());
            for (key, _) in resource.values() {
                assert!(resource.kind.schema().has(key), "{} has no {key}", resource.kind.word());
            }
        }
    }
    #[test]
    fn unfenced_is_serialized_once_for_every_kind_that_has_it() {
        for resource in parse("all.toml", include_str!("all.toml")).unwrap().resources {
            let mut json = serde_json::to_value(&resource).unwrap();
            if resource.kind.schema().has("unfenced") {
                json["unfenced"] = true.into();
            }
            let read: crate::package::Resource = serde_json::from_value(json.clone()).unwrap();
            assert_eq!(read.is_unfenced(), resource.kind.schema().has_processes);
            assert_eq!(serde_json::to_value(&read).unwrap(), json);
        }
    }
}
