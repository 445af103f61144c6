//! Translates the primitive of a promotable clone into a replicated resource.

use super::operations;
use super::primitive::Primitive;
use super::resources::Outcome;
use crate::import::draft::Part;

/// Agents that coordinate their copies through Pacemaker's node attributes.
const NEED_ATTRIBUTES: [&str; 6] = ["db2", "mysql", "mariadb", "SAPHana", "SAPHanaController", "ag"];

pub(crate) fn translate<'d>(primitive: &Primitive<'d>) -> Outcome<'d> {
    let part = match (primitive.class, primitive.agent) {
        ("ocf", "drbd") if matches!(primitive.provider, "linbit" | "heartbeat") => {
            primitive.parameters.accept("drbdconf", &["/etc/drbd.conf"]);
            primitive.differs(
                "remove the fence-peer handlers and set `fencing resource-and-stonith` (docs/guides/drbd.md), then \
                 start the package with `pkgctl replica seed PACKAGE --from LAST_PRIMARY`",
            );
            let resource = primitive.parameters.text("drbd_resource").unwrap_or_default();
            Part::new("drbd", primitive.name()).with("resource", resource)
        }
        ("ocf", "pgsql" | "pgsqlms") if primitive.provider == "heartbeat" => postgresql(primitive),
        ("ocf", "redis") if primitive.provider == "heartbeat" => redis(primitive),
        ("ocf", agent) if NEED_ATTRIBUTES.contains(&agent) => {
            return primitive.omit(
                "its promotion needs Pacemaker's node attributes: use kind = \"mariadb\" for MariaDB, and otherwise a \
                 script resource with `replication` (docs/reference/replication.md)",
            );
        }
        ("ocf", agent) => {
            if let Some(why) = primitive.refusal()
                && agent != "Stateful"
            {
                return primitive.omit(why);
            }
            primitive.differs(
                "start the package with `pkgctl replica seed PACKAGE --from LAST_PRIMARY`. Promotion scores are \
                 ignored, and pkgctl has not been tested with this agent",
            );
            primitive.as_agent().with("replication", "async")
        }
        _ => return primitive.omit("only OCF agents can be promoted"),
    };
    Outcome::Part(operations::apply(primitive, part))
}

/// The agent `redis`, whose own switchovers can lose writes.
fn redis(primitive: &Primitive<'_>) -> Part {
    let parameters = &primitive.parameters;
    primitive.differs(
        "pkgctl runs Redis 7 or later itself, takes the port from its configuration file, and by default fails over \
         instead of restarting a crashed primary. Check the path in `config`, and start the package with `pkgctl \
         replica seed PACKAGE --from LAST_PRIMARY` (docs/guides/redis.md)",
    );
    // These only tell the agent how to reach the server, and which copy to start first.
    parameters.ignore(&["client_bin", "pidfile_name", "port", "rundir", "socket_name", "wait_last_known_master"]);
    let config = parameters.any(&["config"]).unwrap_or("/etc/redis/redis.conf");
    Part::new("redis", primitive.name())
        .with("config", config)
        .with_some("server", parameters.any(&["bin"]))
        .with_some("user", parameters.any(&["user"]))
}

/// The agents `pgsql` and `pgsqlms` (PAF).
fn postgresql<'d>(primitive: &Primitive<'d>) -> Part {
    let parameters = &primitive.parameters;
    primitive.differs(
        "pkgctl replaces the agent's replication mode, user and connection options by its own synchronous \
         replication, takes the port from postgresql.conf, and by default fails over instead of restarting a \
         crashed primary. Start the package with `pkgctl replica seed PACKAGE \
         --from LAST_PRIMARY`, and rebuild the other copies (docs/guides/postgresql.md)",
    );
    // These only tell the agent how to reach and replicate the database.
    parameters.ignore(&["master_ip", "node_list", "pghost", "pgport", "primary_conninfo_opt", "psql", "rep_mode"]);
    parameters.ignore(&[
        "recovery_template",
        "replication_slot_name",
        "repuser",
        "restart_on_promote",
        "socketdir",
        "tmpdir",
    ]);
    let directory = |path| std::path::Path::new(path).parent().and_then(|parent| parent.to_str());
    let bin = parameters.any(&["bindir"]).or_else(|| parameters.read("pgctl", directory)).unwrap_or("/usr/bin");
    let pgdata = parameters.any(&["pgdata"]).unwrap_or("/var/lib/pgsql/data").trim_end_matches('/');
    let config_file = |name| {
        let file = |value: &'d str| value.trim().strip_prefix("-c config_file=").unwrap_or(value);
        parameters.read(name, |value| file(value).strip_suffix("/postgresql.conf").filter(|path| path.starts_with('/')))
    };
    let (data, config) = match parameters.any(&["datadir"]) {
        Some(data) => (data.trim_end_matches('/'), Some(pgdata)),
        None => (pgdata, config_file("start_opts").or(config_file("start_opt")).or(config_file("config"))),
    };
    let debian = data.strip_prefix("/var/lib/postgresql/").filter(|cluster| {
        let version = cluster.split('/').next().unwrap_or_default();
        bin.trim_end_matches('/') == format!("/usr/lib/postgresql/{version}/bin")
            && config.is_none_or(|config| config == format!("/etc/postgresql/{cluster}"))
    });
    let part = Part::new("postgresql", primitive.name());
    let part = match debian {
        Some(cluster) => part.with("cluster", cluster),
        None => part.with("data", data).with("bin", bin).with_some("config", config.filter(|config| *config != data)),
    };
    part.with_some("user", parameters.any(&["pgdba", "system_user"]))
}
