//! The fields of Redis's `INFO` that the controller uses. Valkey has the same names.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use crate::engine::LogIndex;
use crate::engine::replication::{Branch, StreamEnd};

/// One reading of a server's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Reading {
    pub config_file: String,
    /// In the server's own PID namespace.
    pub process: Option<u64>,
    pub is_loading: bool,
    pub is_client_limit_reached: bool,
    pub memory: Memory,
    pub evicted_keys: u64,
    /// The commands that were refused for lack of memory.
    pub memory_errors: u64,
    /// The writes since the last snapshot.
    pub changes: u64,
    /// The replicas that count towards `min-replicas-to-write`, if that is set.
    pub good_replicas: Option<u64>,
    pub append_only_file: AppendOnlyFile,
    pub has_failed_to_append: bool,
    pub has_changed_since_snapshot: bool,
    /// The snapshots that have been begun, and whether one is being written.
    pub snapshots: u64,
    pub is_saving: bool,
    pub has_failed_snapshot: bool,
    pub used_memory_bytes: u64,
    pub keys: u64,
    /// None on a primary.
    pub upstream: Option<Upstream>,
    /// The start of the replication ID.
    pub history: u64,
    pub offset: u64,
    /// The history that the server had before it was promoted or followed a promoted server.
    pub previous_history: Option<Branch>,
    /// The offset that each synchronized replica has acknowledged.
    pub replicas: BTreeMap<IpAddr, u64>,
    pub has_backlog: bool,
    /// The bytes of snapshots and commands that primaries have sent.
    pub received_bytes: u64,
    /// On a replica, the commands of the primary that have failed. Its offset includes them.
    pub rejected_commands: u64,
}

/// Whether the append-only files have all of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AppendOnlyFile {
    Off,
    /// After a resynchronization, they have the earlier data until this rewrite ends. INFO does not tell it from a routine one.
    Rewriting,
    Failing,
    Current,
}

impl AppendOnlyFile {
    fn parse(fields: &Fields<'_>) -> Self {
        if !fields.is("aof_enabled", "1") {
            Self::Off
        } else if fields.is("aof_last_write_status", "err") || fields.is("aof_last_bgrewrite_status", "err") {
            Self::Failing
        } else if fields.is("aof_rewrite_in_progress", "1") || fields.is("aof_rewrite_scheduled", "1") {
            Self::Rewriting
        } else {
            Self::Current
        }
    }
}

/// A replica's link to its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Upstream {
    /// None for a host name, which pkgctl never sets.
    pub address: Option<SocketAddr>,
    /// The seconds since the primary last sent anything; none unless the link is up.
    pub idle_seconds: Option<u64>,
    pub is_resynchronizing: bool,
}

impl Reading {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let fields = Fields(text.lines().filter_map(|line| line.split_once(':')).collect());
        let upstream = match fields.text("role")? {
            "master" => None,
            _ => Some(Upstream::parse(&fields)),
        };
        let limit = fields.number("maxclients").unwrap_or(u64::MAX);
        // Replicas count towards the limit, but are not among the connected clients.
        let connections = fields.number("connected_clients")? + fields.number("connected_slaves")?;
        Some(Self {
            config_file: fields.text("config_file")?.to_owned(),
            process: fields.number("process_id"),
            is_loading: fields.is("loading", "1") || fields.is("async_loading", "1"),
            is_client_limit_reached: connections >= limit,
            memory: Memory::parse(&fields),
            evicted_keys: fields.number("evicted_keys").unwrap_or_default(),
            memory_errors: fields.pairs("errorstat_OOM").and_then(|errors| errors.number("count")).unwrap_or_default(),
            changes: fields.number("rdb_changes_since_last_save").unwrap_or_default(),
            good_replicas: fields.number("min_slaves_good_slaves"),
            append_only_file: AppendOnlyFile::parse(&fields),
            keys: fields.numbered("db").filter_map(|database| database.number("keys")).sum(),
            upstream,
            history: history_of(fields.text("master_replid")?)?,
            previous_history: previous_history(&fields),
            has_failed_to_append: fields.is("aof_last_write_status", "err"),
            has_changed_since_snapshot: !fields.is("rdb_changes_since_last_save", "0"),
            snapshots: fields.number("rdb_saves").unwrap_or_default(),
            is_saving: fields.is("rdb_bgsave_in_progress", "1"),
            has_failed_snapshot: fields.is("rdb_last_bgsave_status", "err"),
            used_memory_bytes: fields.number("used_memory").unwrap_or_default(),
            offset: fields.number("master_repl_offset")?,
            has_backlog: fields.is("repl_backlog_active", "1"),
            received_bytes: fields.number("total_net_repl_input_bytes").unwrap_or_default(),
            rejected_commands: fields.number("unexpected_error_replies").unwrap_or_default(),
            replicas: fields
                .numbered("slave")
                .filter(|replica| replica.is("state", "online"))
                .filter_map(|replica| Some((replica.text("ip")?.parse().ok()?, replica.number("offset")?)))
                .collect(),
        })
    }

    /// Whether the last snapshot, or the last write to the append-only file, has failed.
    pub(super) fn has_failed_to_save(&self) -> bool {
        self.has_failed_snapshot || self.has_failed_to_append
    }

    /// Whether the server is a replica that has been told to follow this address.
    pub(super) fn is_replica_of(&self, primary: SocketAddr) -> bool {
        self.upstream.is_some_and(|upstream| upstream.address == Some(primary))
    }

    /// Whether the server is a replica whose link is up.
    pub(super) fn is_linked(&self) -> bool {
        self.upstream.is_some_and(|upstream| upstream.idle_seconds.is_some())
    }

    pub(super) fn stream_end(&self, claim: LogIndex) -> StreamEnd {
        StreamEnd { claim, history: self.history, offset: self.offset }
    }
}

/// Shortens a replication ID.
pub(super) fn history_of(replication_id: &str) -> Option<u64> {
    u64::from_str_radix(replication_id.get(..16)?, 16).ok()
}

fn previous_history(fields: &Fields<'_>) -> Option<Branch> {
    // The field is the first offset of the new history, or -1.
    let end = fields.number("second_repl_offset")?.checked_sub(1)?;
    Some(Branch { id: history_of(fields.text("master_replid2")?)?, end })
}

impl Upstream {
    fn parse(fields: &Fields<'_>) -> Self {
        let host = fields.text("master_host").and_then(|host| host.parse().ok());
        let port = fields.text("master_port").and_then(|port| port.parse().ok());
        let is_up = fields.is("master_link_status", "up");
        Self {
            address: host.zip(port).map(|(host, port)| SocketAddr::new(host, port)),
            idle_seconds: if is_up { fields.number("master_last_io_seconds_ago") } else { None },
            is_resynchronizing: fields.is("master_sync_in_progress", "1"),
        }
    }
}

/// The server's memory compared with `maxmemory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Memory {
    Available,
    /// So little is left that the buffers of a client can exceed the limit. A cache that evicts keys is normally like this.
    Tight,
    /// The limit is exceeded, and eviction has not made room.
    Exceeded,
}

impl Memory {
    /// A few times the buffers of one client.
    const TIGHT_BYTES: u64 = 256 << 10;

    fn parse(fields: &Fields<'_>) -> Self {
        let number = |name| fields.number(name).unwrap_or_default();
        let limit = number("maxmemory");
        let counted = number("used_memory").saturating_sub(number("mem_not_counted_for_evict"));
        if limit == 0 || counted.saturating_add(Self::TIGHT_BYTES) < limit {
            return Self::Available;
        }
        // INFO's own buffer can take a healthy cache over the limit. The field has the result of the eviction before it.
        let lacks_room = fields.is("maxmemory_policy", "noeviction") || number("current_eviction_exceeded_time") > 0;
        if counted >= limit && lacks_room { Self::Exceeded } else { Self::Tight }
    }
}

struct Fields<'t>(BTreeMap<&'t str, &'t str>);

impl<'t> Fields<'t> {
    fn text(&self, name: &str) -> Option<&'t str> {
        self.0.get(name).copied()
    }

    fn is(&self, name: &str, value: &str) -> bool {
        self.text(name) == Some(value)
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    /// The fields of each line such as `db0:keys=1,expires=0`.
    fn numbered(&self, prefix: &str) -> impl Iterator<Item = Fields<'t>> {
        let is_numbered = move |name: &str| name.strip_prefix(prefix).is_some_and(|rest| rest.parse::<u32>().is_ok());
        let lines = self.0.iter().filter(move |(name, _)| is_numbered(name));
        lines.map(|(_, line)| Self::of_pairs(line))
    }

    /// The fields of one such line.
    fn pairs(&self, name: &str) -> Option<Self> {
        self.text(name).map(Self::of_pairs)
    }

    fn of_pairs(line: &'t str) -> Self {
        Self(line.split(',').filter_map(|pair| pair.split_once('=')).collect())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const COMMON: &str = "# Server\r\nconfig_file:/etc/redis/redis.conf\r\nconnected_clients:8\r\nmaxclients:10\r\n\
        loading:0\r\nrdb_last_bgsave_status:err\r\nmaster_replid:00000000000000ff28a0ae61c7ded74ba73db72c\r\n\
        master_repl_offset:900\r\ndb0:keys=2,expires=0\r\ndb11:keys=3,expires=1\r\n";

    /// A reading with these further lines.
    pub(in crate::replica::redis) fn reading(lines: &str) -> Reading {
        Reading::parse(&format!("{COMMON}{lines}")).unwrap()
    }

    #[test]
    fn a_primary_lists_only_its_synchronized_replicas() {
        let replicas = "role:master\r\nconnected_slaves:2\r\nslave0:ip=fd00::2,port=6379,state=online,offset=886,lag=0\r\n\
                        slave1:ip=10.0.0.3,port=6379,state=wait_bgsave,offset=0,lag=0\r\n";
        let reading = Reading::parse(&format!("{COMMON}{replicas}")).unwrap();
        assert_eq!((reading.upstream, reading.keys, reading.history, reading.offset), (None, 5, 0xff, 900));
        assert_eq!(reading.replicas, BTreeMap::from([("fd00::2".parse().unwrap(), 886)]));
        assert!(reading.is_client_limit_reached && reading.has_failed_to_save() && !reading.is_loading);
    }

    #[test]
    fn a_rewrite_may_leave_old_files() {
        let parse = |lines: &str| Reading::parse(&format!("{COMMON}role:master\nconnected_slaves:0\n{lines}")).unwrap();
        assert_eq!(parse("aof_enabled:1\naof_rewrite_in_progress:1").append_only_file, AppendOnlyFile::Rewriting);
        assert_eq!(parse("aof_enabled:1\naof_rewrite_in_progress:0").append_only_file, AppendOnlyFile::Current);
    }

    #[test]
    fn a_replica_has_an_idle_time_only_while_its_link_is_up() {
        for (status, idle_seconds) in [("up", Some(3)), ("down", None)] {
            let link = format!(
                "role:slave\r\nconnected_slaves:0\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\n\
                 master_link_status:{status}\r\nmaster_last_io_seconds_ago:3\r\nslave_repl_offset:900\r\n"
            );
            let reading = Reading::parse(&format!("{COMMON}{link}")).unwrap();
            assert!(reading.is_replica_of("10.0.0.1:6379".parse().unwrap()) && !reading.is_client_limit_reached);
            assert_eq!(reading.upstream.unwrap().idle_seconds, idle_seconds);
        }
    }
}
