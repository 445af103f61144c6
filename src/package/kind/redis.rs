//! Kind `redis`: a Redis or Valkey server with a copy on every listed node, promoted on the owner.

use std::path::Path;

use serde::{Deserialize, Serialize};
use toml::Value;

use super::options::COMPARE_FILES;
use super::program::{RESTART_WINDOW_DEFAULT, RESTART_WINDOW_MAX, RESTART_WINDOW_MIN, RESTARTS_MAX};
use super::verbs::{RESTART_WINDOW, restart_values};
use super::{Capabilities, ReplicationMode};
use super::{Field, Guarantee, Hold, Named, Replicated, Schema, Spec};
use crate::package::file::{Diagnostics, Keys};
use crate::package::{Millis, Prerequisite};

/// The key of the finding that a takeover cannot tell which server to stop.
pub(crate) const RUNNING_SERVER_KEY: &str = "port";
/// The key of the finding that the running server has another password than its file.
pub(crate) const PASSWORD_KEY: &str = "requirepass";

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "redis",
    whose: "a redis resource",
    about: "a Redis or Valkey server, replicated to every listed node",
    timeout: Millis::from_secs(300),
    fields: &[
        Field::new("config", "absolute path", "required", "the server's configuration file"),
        Field::new(
            "server",
            "absolute path",
            "`\"/usr/bin/redis-server\"`",
            "the server program; the default is Valkey's if the name of `config` begins with `valkey`",
        ),
        Field::new(
            "user",
            "user name",
            "`\"redis\"`",
            "the server's user; the default is `valkey` if the name of `config` begins with `valkey`",
        ),
        Field::new(
            "cache",
            "true or false",
            "`false`",
            "the data may be lost: pkgctl turns on no append-only file, and promotes an incomplete copy rather than wait",
        ),
        Field::new(
            "persistent",
            "true or false",
            "`false`",
            "the crashed primary of a cache waits only briefly for an unreachable replica before it serves again; \
             needs `appendonly yes`",
        )
        .live(),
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

const CONFIG: &str = "config = \"/etc/redis/redis.conf\"";
const SERVER: &str = "server = \"/usr/local/bin/redis-server\"";

/// A replicated Redis or Valkey server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RedisResource {
    pub(crate) config: String,
    pub(crate) server: String,
    pub(crate) user: String,
    pub(crate) persistent: bool,
    pub(crate) restarts: u32,
    pub(crate) restart_window: Millis,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cache: bool,
}

impl RedisResource {
    /// The units with which distributions run a server on this configuration file. Debian's names come first, because it has
    /// the others as aliases.
    pub(crate) fn units(&self) -> Vec<String> {
        let product = product(&self.config);
        if self.config == format!("/etc/{product}/{product}.conf") || self.config == format!("/etc/{product}.conf") {
            return vec![format!("{product}-server.service"), format!("{product}.service")];
        }
        let instance = self.config.strip_prefix(&format!("/etc/{product}/{product}-"));
        match instance.and_then(|name| name.strip_suffix(".conf")) {
            Some(instance) => vec![format!("{product}-server@{instance}.service")],
            None => Vec::new(),
        }
    }
}

/// The name that distributions give the user, the program and the unit.
fn product(config: &str) -> &'static str {
    let name = Path::new(config).file_name().unwrap_or_default();
    if name.to_string_lossy().starts_with("valkey") { "valkey" } else { "redis" }
}

impl RedisResource {
    /// Whether it is declared persistent, and `old` was not.
    pub(super) fn needs_inspection(&self, old: Option<Replicated<'_>>) -> bool {
        self.persistent && !matches!(old, Some(Replicated::Redis(old)) if old.persistent)
    }

    pub(super) fn capabilities(&self) -> Capabilities<'_> {
        Capabilities {
            mode: ReplicationMode::Async,
            min_copies: 1,
            followers: &[],
            restarts: (self.restarts, self.restart_window),
            manages_files: false,
            can_rebuild: false,
            is_persistent: self.persistent,
            promotes_by_position: true,
            has_one_acknowledger: false,
            has_common_positions: true,
            is_promoted_first: false,
            resumes_after_halt: true,
            takes_guidance: true,
            reports_details: true,
            has_urgent_warnings: true,
            verifies_reload: true,
            has_lineage: !self.cache,
            inspected_product: Some("Redis"),
            // A second server would overwrite the files of one that the takeover cannot identify.
            seed_obstacle: Some(RUNNING_SERVER_KEY),
            // A replica that restarts with another password than the primary's cannot follow it.
            restart_obstacle: Some(PASSWORD_KEY),
        }
    }
}

impl Spec for RedisResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = vec![
            ("config", self.config.as_str().into()),
            ("server", self.server.as_str().into()),
            ("user", self.user.as_str().into()),
            ("persistent", self.persistent.into()),
        ];
        if self.cache {
            values.push(("cache", true.into()));
        }
        values.extend(restart_values(self.restarts, self.restart_window));
        values
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Replica(Replicated::Redis(self))
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        vec![
            ("config", Prerequisite::Path(self.config.clone())),
            ("server", Prerequisite::Executable(self.server.clone())),
            ("user", Prerequisite::User(self.user.clone())),
        ]
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Kernel
    }
}

/// Parses a redis resource. Problems go to `report`.
pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<RedisResource> {
    keys.need("config", CONFIG, report);
    let config = file(keys, "config", CONFIG, report);
    let product = product(config.as_deref().unwrap_or_default());
    let server = file(keys, "server", SERVER, report).unwrap_or_else(|| format!("/usr/bin/{product}-server"));
    let user = keys.text("user", "user = \"redis\"", report).map_or(product, |given| given.get_ref().trim());
    let persistent = keys.truth("persistent", false, report);
    let cache = keys.truth("cache", false, report);
    // A restarted server may have lost data that a replica still has.
    let restarts = keys.number("restarts", 0, 0..=RESTARTS_MAX, report);
    let window = RESTART_WINDOW_MIN..=RESTART_WINDOW_MAX;
    let restart_window = keys.duration("restart_window", RESTART_WINDOW_DEFAULT, window, report);
    Some(RedisResource { config: config?, server, user: user.to_owned(), persistent, restarts, restart_window, cache })
}

pub(super) fn file(keys: &Keys<'_>, key: &str, example: &str, report: &mut Diagnostics) -> Option<String> {
    let given = keys.text(key, example, report)?;
    let path = given.get_ref().trim();
    if !path.starts_with('/') || path.ends_with('/') || path.contains(char::is_control) {
        report.add(given.span(), format!("'{key}' must be the absolute path of a file"), format!("write {example}"));
        return None;
    }
    Some(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::kind::Kind;
    use crate::package::{parse, to_toml};

    fn read(lines: &str) -> Result<RedisResource, String> {
        let text = format!("name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'redis'\n{lines}\n");
        let package = parse("p", &text).map_err(|all| all.to_string())?;
        assert_eq!(parse("p", &to_toml(&package)).unwrap(), package);
        let Kind::Redis(redis) = &package.resources[0].kind else { panic!("{package:?}") };
        assert_eq!(package.resources[0].is_persistent(), redis.persistent);
        Ok(redis.clone())
    }

    #[test]
    fn the_program_the_user_and_the_unit_follow_from_the_configuration_file() {
        for (config, server, user, unit) in [
            ("/etc/redis/redis.conf", "/usr/bin/redis-server", "redis", Some("redis-server.service")),
            (" /etc/valkey/valkey.conf ", "/usr/bin/valkey-server", "valkey", Some("valkey-server.service")),
            ("/etc/redis/redis-jobs.conf", "/usr/bin/redis-server", "redis", Some("redis-server@jobs.service")),
            ("/srv/cache.conf", "/usr/bin/redis-server", "redis", None),
        ] {
            let redis = read(&format!("config = '{config}'\npersistent = true")).unwrap();
            assert_eq!((redis.server.as_str(), redis.user.as_str()), (server, user));
            assert_eq!(redis.units().first().map(String::as_str), unit);
        }
    }

    #[test]
    fn invalid_settings_are_reported_with_their_cause() {
        for (lines, problem) in [
            ("", "needs 'config'"),
            ("config = 'redis.conf'", "absolute path of a file"),
            ("config = '/etc/redis/'", "absolute path of a file"),
            ("config = '/a'\nserver = 'redis-server'", "'server' must be"),
            ("config = '/a'\non = 'every-node'", "already runs on every listed node"),
        ] {
            let problems = read(lines).unwrap_err();
            assert!(problems.contains(problem), "{lines}: {problems}");
        }
    }
}
