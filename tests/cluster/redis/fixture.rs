//! Three nodes, each with its own configuration file and data directory, and a client that writes to `testpkg1`.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use pkgctl::engine::Level;
use pkgctl::lab::{LabNode, LabSpec, Moment, NodeProcess, Output, floating_address, wait_until};
use redis::{Connection, RedisResult};
use serde_json::Value;
use test_support::paced;

use super::client::{Client, PASSWORD, Writer};
use crate::support::bench::{Bench, PATIENCE, PKGCTL, agent, lab_of};
use crate::support::commands::{expect, run};
use crate::support::machine::LOST;
use crate::support::postgresql::{NODES, copy};
use crate::support::shell::on;

pub const REDIS: &str = "/usr/bin/redis-server";
pub const VALKEY: &str = "/opt/pkgctl-test-valkey/bin/valkey-server";
pub const REDIS_8: &str = "/opt/pkgctl-test-redis/bin/redis-server";
/// A link to the node's own server, for packages whose nodes have different ones.
const OWN_SERVER: &str = "/run/cache/server";
/// At the next boot, append-only files that were written after this file's time lose their end, as in a power loss.
pub const UNSYNCED_SINCE: &str = "/run/cache/unsynced-since";
pub const PAIR: &[&str] = &["n1", "n2"];
pub const CONFIG: &str = "/run/cache/redis.conf";
pub const DATA: &str = "/run/cache/data";
/// The part that all passwords in these tests share.
pub const SECRET: &str = "sesame";
/// Longer than the check of [`Cache::definition`] takes to fail.
pub const FAILED_CHECK: Duration = Duration::from_secs(7);

const DATA_BYTES: u64 = 64 << 20;
/// Gives a node its own `/run/cache`, and the runtime directory that the distribution's unit would create.
const SETUP: &str = r#"
[ -d /run/cache ] || {
  mkdir /run/cache && mount --rbind "$1" /run/cache
  install -d -o redis -g redis /run/redis /run/cache/data /run/cache/log
  if [ -e /run/cache/unsynced-since ]; then
    find /run/cache/data/*appendonlydir -name '*.incr.aof' -newer /run/cache/unsynced-since -exec truncate -s -20 {} +
    rm /run/cache/unsynced-since
  fi
}
shift
exec "$@"
"#;

pub struct Cache {
    pub writer: Writer,
    pub client: Client,
    pub bench: Bench,
    server: &'static str,
    copies: &'static [&'static str],
}

fn with_own_files(place: &LabNode, agent: Vec<String>) -> Vec<String> {
    let own = place.disk.join("cache").display().to_string();
    ["/bin/sh", "-c", SETUP, "sh", &own].map(str::to_owned).into_iter().chain(agent).collect()
}

fn poll<T>(condition: impl FnMut() -> Option<T>) -> Option<T> {
    wait_until(PATIENCE, paced(Duration::from_millis(100), condition))
}

fn is_installed(server: &str) -> bool {
    let exists = fs::exists(server).unwrap();
    if !exists {
        test_support::skip!("there is no {server} here; .ci/install installs it");
    }
    exists
}

/// Nodes with their own files, which run this agent.
pub fn spec(server: &str, agent: fn(&LabNode) -> Vec<String>) -> Option<LabSpec> {
    if !is_installed(server) {
        return None;
    }
    if !nix::unistd::geteuid().is_root() {
        test_support::skip!("running Redis as its own user needs root");
        return None;
    }
    let spec = LabSpec::new(PKGCTL, &NODES).command(move |place| with_own_files(place, agent(place)));
    Some(NODES.iter().fold(spec, |spec, node| spec.small(node, "cache/data", DATA_BYTES)))
}

/// The other node of [`PAIR`].
pub fn other(node: &str) -> &'static str {
    if node == "n1" { "n2" } else { "n1" }
}

/// Setup and administration.
impl Cache {
    /// A cluster without a package. `lines` are added to each configuration file.
    pub fn cluster(server: &'static str, copies: &'static [&'static str], lines: &str) -> Option<Self> {
        let bench = Bench::founded_in(lab_of(spec(server, agent)?)?, &NODES, "vm")?;
        for node in &NODES[1..] {
            bench.join(node);
        }
        bench.until("the cluster is at the newest level", || bench.cluster()["cluster"]["level"] == Level::PROGRAM.0);
        Some(Self::on(bench, server, copies, lines))
    }

    /// Like [`Self::cluster`], for a cluster that was formed from [`spec`].
    pub fn on(bench: Bench, server: &'static str, copies: &'static [&'static str], lines: &str) -> Self {
        let client = Client::new(&bench.lab);
        let cache = Self { writer: Writer::start(client.clone()), client, bench, server, copies };
        for node in copies {
            cache.configure(node, lines);
        }
        cache
    }

    /// Like [`Self::cluster`], with a server for each node of [`PAIR`].
    pub fn with_servers(servers: [&'static str; 2]) -> Option<Self> {
        if !is_installed(servers[1]) {
            return None;
        }
        let mut cache = Self::cluster(servers[0], PAIR, "")?;
        for (node, server) in PAIR.iter().zip(servers) {
            std::os::unix::fs::symlink(server, cache.bench.lab.place(node).disk.join("cache/server")).unwrap();
        }
        cache.server = OWN_SERVER;
        Some(cache)
    }

    /// Like [`Self::start`], with the key `cache`.
    pub fn start_volatile(server: &'static str, copies: &'static [&'static str], lines: &str) -> Option<Self> {
        let cache = Self::cluster(server, copies, lines)?;
        expect(cache.init(&format!("{}cache = true\n", cache.definition()), ""), 0, "is stored");
        cache.seed("n1");
        Some(cache)
    }

    /// Like [`Self::cluster`], with a package whose primary is on n1.
    pub fn start(server: &'static str, copies: &'static [&'static str], lines: &str) -> Option<Self> {
        let cache = Self::cluster(server, copies, lines)?;
        expect(cache.init(&cache.definition(), ""), 0, "is stored");
        cache.seed("n1");
        Some(cache)
    }

    /// Writes a configuration file like Debian's, followed by `lines`.
    pub fn configure(&self, node: &str, lines: &str) {
        let text = format!(
            "bind * -::*\nport 6379\ndaemonize yes\npidfile /run/redis/redis-server.pid\n\
             logfile /run/cache/log/redis-server.log\ndir {DATA}\ndbfilename dump.rdb\nrequirepass {PASSWORD}\n\
             repl-diskless-sync-delay 0\n{lines}\n"
        );
        fs::write(self.bench.lab.place(node).disk.join("cache/redis.conf"), text).unwrap();
    }

    /// The keys of the redis resource.
    pub fn definition(&self) -> String {
        format!(
            "kind = 'redis'\nconfig = '{CONFIG}'\nserver = '{}'\nuser = 'redis'\n\
             check = {{ every = '1s', timeout = '2s', failures = 2 }}\n",
            self.server
        )
    }

    /// Runs `init` for a package with an address and this resource.
    pub fn init(&self, resource: &str, options: &str) -> (i32, String) {
        self.init_with("", resource, options)
    }

    /// Like [`Self::init`], with further keys of the package.
    pub fn init_with(&self, keys: &str, resource: &str, options: &str) -> (i32, String) {
        let file = self.bench.lab.scratch().join("testpkg1.toml");
        let text = format!(
            "name = 'testpkg1'\nnodes = {:?}\n{keys}\n[[resource]]\nkind = 'ip'\naddress = '{}/24'\ndevice = 'eth0'\n\
             [[resource]]\n{resource}",
            self.copies,
            floating_address(0)
        );
        fs::write(&file, text).unwrap();
        self.ctl(format!("init testpkg1 -f {} {options}", file.display()).trim_end())
    }

    #[track_caller]
    pub fn seed(&self, node: &str) {
        expect(self.ctl(&format!("replica seed testpkg1 --from {node}")), 0, &format!("runs on {node}"));
        assert_eq!(self.until_replicated(), node);
    }

    /// Runs a subcommand, which must print no password.
    #[track_caller]
    pub fn ctl(&self, line: &str) -> (i32, String) {
        let (code, output) = run(&self.bench, "n3", line);
        assert!(!output.contains(SECRET), "`{line}` shows a password: {output}");
        (code, output)
    }

    /// Runs a subcommand that must succeed. A refusal is retried, because a stalled machine can make a replica stale for a moment.
    #[track_caller]
    pub fn operate(&self, line: &str) {
        let accepted = poll(|| Some(self.ctl(line)).filter(|(code, _)| *code != 4));
        expect(accepted.unwrap_or_else(|| self.ctl(line)), 0, "");
    }

    pub fn halt(&self) {
        expect(self.ctl("halt testpkg1"), 0, "stopped in the whole cluster");
        self.bench.until("all servers have stopped", || self.copies.iter().all(|node| self.process(node).is_none()));
    }

    /// Runs the server on the node's configuration file without pkgctl.
    pub fn run_server(&self, node: &str, options: &[&str]) -> Output {
        let command = ["setpriv", "--reuid=redis", "--regid=redis", "--clear-groups", self.server, CONFIG];
        self.bench.lab.run_in(node, &[&command[..], options].concat(), PATIENCE).unwrap()
    }

    /// Sends a command to a node's server until it succeeds.
    #[track_caller]
    pub fn command(&self, node: &str, line: &str) {
        let error = || match self.client.query::<()>(self.bench.lab.address(node), line) {
            Ok(()) => String::new(),
            Err(error) => error.to_string(),
        };
        self.bench.until_observed(&format!("{node} accepts a command"), error, String::is_empty);
    }
}

/// Faults.
impl Cache {
    /// The server, which names its port in its process title.
    pub fn process(&self, node: &str) -> Option<NodeProcess> {
        let title = format!("{} *:6379", self.server);
        let processes = self.bench.lab.processes(node).unwrap();
        processes.into_iter().find(|process| process.argv.join(" ").starts_with(&title))
    }

    #[track_caller]
    pub fn signal(&self, node: &str, signal: Signal) {
        assert!(self.process(node).expect("the server runs").send(signal).unwrap());
    }

    /// Applies an nftables statement to the replication stream that a node receives, and to nothing else.
    pub fn filter_replication(&self, node: &str, statement: &str) {
        let chain =
            format!("chain input {{ type filter hook input priority 0; iif != lo tcp sport 6379 {statement}; }}");
        on(&self.bench, node, &format!("nft 'table inet test {{ {chain}; }}'"));
    }

    pub fn restore_replication(&self, node: &str) {
        on(&self.bench, node, "nft delete table inet test");
    }
}

/// Observations.
impl Cache {
    pub fn copy(&self, node: &str) -> Value {
        copy(&self.bench, node)
    }

    #[track_caller]
    pub fn until_warning(&self, node: &str, text: &str) {
        let warnings = || self.copy(node)["warnings"].to_string();
        self.bench.until_observed(&format!("{node} warns of {text}"), warnings, |all| all.contains(text));
    }

    /// Waits until the output of a subcommand contains `text`.
    #[track_caller]
    pub fn until_printed(&self, line: &str, text: &str) {
        let what = format!("`{line}` prints {text}");
        self.bench.until_observed(&what, || self.ctl(line).1, |output| output.contains(text));
    }

    /// Asserts that a condition holds throughout a period in which a timeout would expire.
    #[track_caller]
    pub fn holds_for(&self, period: Duration, what: &str, condition: impl Fn() -> bool) {
        let since = Moment::now();
        self.bench.until(what, || {
            assert!(condition(), "no longer true: {what}");
            Moment::now().since(since) > period
        });
    }

    /// Waits for further acknowledged writes.
    #[track_caller]
    pub fn until_written(&self) {
        let before = self.writer.count();
        self.bench.until("writes are acknowledged", || self.writer.count() >= before + 5);
    }

    /// The writer's keys on a node's server.
    pub fn keys_on(&self, node: &str) -> RedisResult<BTreeSet<u64>> {
        keys(&mut self.client.connect(self.bench.lab.address(node))?)
    }

    /// Waits until a node has every write that was acknowledged before the call, and returns the latest of them.
    #[track_caller]
    pub fn until_received(&self, node: &str) -> u64 {
        let acknowledged = self.writer.acknowledged();
        self.bench.until(&format!("{node} has every write"), || {
            self.keys_on(node).is_ok_and(|stored| stored.is_superset(&acknowledged))
        });
        acknowledged.last().copied().unwrap_or_default()
    }

    /// The acknowledged writes that the primary lacks. None if no primary answers at the floating address.
    fn lost_writes(&self) -> Option<BTreeSet<u64>> {
        let acknowledged = self.writer.acknowledged();
        let mut server = self.client.connect(floating_address(0)).ok()?;
        let replication: String = redis::cmd("INFO").arg("replication").query(&mut server).ok()?;
        if !replication.contains("role:master") {
            return None;
        }
        Some(&acknowledged - &keys(&mut server).ok()?)
    }

    /// Waits until the writer is served, and asserts that the primary has every acknowledged write up to `key`. Later writes that it
    /// lacks are no longer expected. Returns their number.
    #[track_caller]
    pub fn assert_kept_up_to(&self, key: u64) -> usize {
        self.assert_none_lost_of(|lost| lost <= key)
    }

    /// Like [`Self::assert_kept_up_to`], for any set of writes.
    #[track_caller]
    pub fn assert_kept(&self, keys: &BTreeSet<u64>) -> usize {
        self.assert_none_lost_of(|lost| keys.contains(&lost))
    }

    #[track_caller]
    fn assert_none_lost_of(&self, must_be_kept: impl Fn(u64) -> bool) -> usize {
        self.until_written();
        let lost = poll(|| self.lost_writes()).expect("the primary lists its keys");
        let forbidden = lost.iter().filter(|key| must_be_kept(**key)).count();
        assert_eq!(forbidden, 0, "{LOST}: keys from {:?} to {:?}", lost.first(), lost.last());
        self.writer.forget(&lost);
        lost.len()
    }

    #[track_caller]
    pub fn assert_nothing_lost(&self) {
        self.assert_kept_up_to(u64::MAX);
    }

    /// The primary, if every other copy follows it.
    fn followed_primary(&self) -> Option<&'static str> {
        let mut primary = None;
        for node in self.copies {
            let copy = self.copy(node);
            match (copy["role"].as_str()?, copy["status"].as_str()?) {
                ("primary", "source") => primary = Some(*node),
                ("replica", "following") if copy["promotable"] == true => {}
                _ => return None,
            }
        }
        primary
    }

    /// Waits until every copy has every acknowledged write and can take over. Returns the primary.
    #[track_caller]
    pub fn until_replicated(&self) -> &'static str {
        self.assert_nothing_lost();
        self.bench.wait_for_all_nodes();
        // This also clears the failures that would keep the package off a node.
        self.bench.until("the package runs", || self.ctl("run testpkg1").0 == 0);
        for node in self.copies {
            self.until_received(node);
        }
        let primary = poll(|| self.followed_primary());
        primary.unwrap_or_else(|| panic!("a replica does not follow: {}", self.ctl("replica status testpkg1").1))
    }
}

/// The writer's keys on a server.
fn keys(server: &mut Connection) -> RedisResult<BTreeSet<u64>> {
    redis::cmd("KEYS").arg("[0-9]*").query(server)
}
