//! Kind `mariadb`: a database with a copy on every listed node, promoted on the owner.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::options::COMPARE_FILES;
use super::postgresql::directory;
use super::program::{RESTART_WINDOW_DEFAULT, RESTART_WINDOW_MAX, RESTART_WINDOW_MIN, RESTARTS_MAX};
use super::redis::file;
use super::verbs::{RESTART_WINDOW, restart_values};
use super::{Capabilities, Field, Guarantee, Hold, Named, Replicated, ReplicationMode, Schema, Spec};
use crate::package::file::{Diagnostics, Keys};
use crate::package::{Claim, Millis, Prerequisite};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "mariadb",
    whose: "a mariadb resource",
    about: "a MariaDB database, replicated to every listed node",
    timeout: Millis::from_secs(300),
    fields: &[
        Field::new("config", "absolute path", "the distribution's files", "the only option file that the server reads"),
        Field::new("data", "absolute path", "`datadir` of the option files", "the data directory"),
        Field::new("user", "user name", "`\"mysql\"`", "owner of the data directory"),
        Field::new("clone_port", "1 to 65535", "`4444`", "TCP port on which the primary sends clones to replicas"),
        Field::new("restarts", "0 to 1000", "`0`", "local restarts allowed within `restart_window` before failover")
            .live(),
        RESTART_WINDOW,
        COMPARE_FILES,
    ],
    has_processes: false,
    is_replicated: true,
    asks_itself: true,
    named: |_| Named::default(),
};

/// The key of the inspector's findings about server options that cannot be made safe.
pub(crate) const OPTIONS_KEY: &str = "options";

/// Galera uses the same port for the same purpose, so firewall rules for MariaDB often include it.
const CLONE_PORT: u16 = 4444;
/// The option files of the server that the distribution's unit runs.
const DISTRIBUTION_FILES: [&str; 3] = ["/etc/my.cnf", "/etc/mysql/my.cnf", "/etc/mysql/mariadb.cnf"];

/// A replicated MariaDB database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MariadbResource {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) config: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) data: Option<String>,
    pub(crate) user: String,
    pub(crate) clone_port: u16,
    restarts: u32,
    restart_window: Millis,
}

impl MariadbResource {
    /// The distribution's unit, unless that runs another instance.
    pub(super) fn unit(&self) -> Option<String> {
        let is_same_instance = self.config.as_deref().is_none_or(|file| DISTRIBUTION_FILES.contains(&file));
        is_same_instance.then(|| "mariadb.service".to_owned())
    }

    pub(super) fn capabilities(&self) -> Capabilities<'_> {
        Capabilities {
            mode: ReplicationMode::Sync,
            min_copies: 1,
            followers: &[],
            restarts: (self.restarts, self.restart_window),
            manages_files: true,
            can_rebuild: true,
            is_persistent: true,
            promotes_by_position: false,
            has_one_acknowledger: true,
            // Every server has its own binary log.
            has_common_positions: false,
            // `read_only` does not apply to an account with ALL PRIVILEGES.
            is_promoted_first: true,
            resumes_after_halt: true,
            takes_guidance: true,
            reports_details: true,
            has_urgent_warnings: false,
            verifies_reload: true,
            has_lineage: true,
            inspected_product: Some("MariaDB"),
            seed_obstacle: Some(OPTIONS_KEY),
            restart_obstacle: Some(OPTIONS_KEY),
        }
    }
}

impl Spec for MariadbResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let paths = [("config", &self.config), ("data", &self.data)];
        let mut values: Vec<_> = paths.into_iter().filter_map(|(key, is)| Some((key, is.as_deref()?.into()))).collect();
        values.push(("user", self.user.as_str().into()));
        values.push(("clone_port", i64::from(self.clone_port).into()));
        values.extend(restart_values(self.restarts, self.restart_window));
        values
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Port(self.clone_port)]
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Replica(Replicated::Mariadb(self))
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let config = self.config.clone().map(|file| ("config", Prerequisite::Path(file)));
        config.into_iter().chain([("user", Prerequisite::User(self.user.clone()))]).collect()
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Kernel
    }
}

/// Parses a mariadb resource. Problems go to `report`.
pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<MariadbResource> {
    let user = keys.text("user", "user = \"mysql\"", report);
    let window = RESTART_WINDOW_MIN..=RESTART_WINDOW_MAX;
    Some(MariadbResource {
        config: file(keys, "config", "config = \"/etc/mysql/second.cnf\"", report),
        data: directory(keys, "data", "/var/lib/mysql", report),
        user: user.map_or("mysql", |given| given.get_ref().trim()).to_owned(),
        clone_port: keys.number("clone_port", CLONE_PORT.into(), 1..=u16::MAX.into(), report).try_into().ok()?,
        // A failover is faster than crash recovery.
        restarts: keys.number("restarts", 0, 0..=RESTARTS_MAX, report),
        restart_window: keys.duration("restart_window", RESTART_WINDOW_DEFAULT, window, report),
    })
}

#[cfg(test)]
mod tests {
    use crate::package::{On, Package, parse};

    fn read(lines: &str) -> Package {
        let address = "kind = 'ip'\naddress = '10.0.0.9/24'\ndevice = 'eth0'";
        let text =
            format!("name = 'db'\nnodes = ['n1']\n[[resource]]\n{address}\n[[resource]]\nkind = 'mariadb'\n{lines}");
        parse("db.toml", &text).unwrap()
    }

    #[test]
    fn only_the_unit_of_the_same_instance_is_stopped() {
        for (lines, is_stopped) in [
            ("", true),
            ("data = '/srv/mysql/'", true),
            ("config = ' /etc/my.cnf'", true),
            ("config = '/etc/mysql/second.cnf'", false),
        ] {
            assert_eq!(read(lines).replicated().unwrap().1.unit_to_stop().is_some(), is_stopped, "{lines}");
        }
    }

    #[test]
    fn the_database_is_promoted_before_its_address_starts() {
        let package = read("");
        assert_eq!(
            Vec::from_iter(package.part(On::Owner).resources.iter().map(|it| it.kind.word())),
            ["mariadb", "ip"]
        );
    }
}
