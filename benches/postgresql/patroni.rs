//! The database under Patroni, with the shortest timeouts that it accepts.
//!
//! The layout favours Patroni: etcd runs only on the third node, which never fails, and no proxy delays the client.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use pkgctl::lab::{CLIENT, Database, Lab, LabNode, LabSpec, Moment, Writer};
use serde_json::{Value, json};

use crate::manager::{Manager, NODES, PATIENCE, as_user, node_named, peer, run_in, server, until};

const API_PORT: u16 = 8008;
const ETCD_PORT: u16 = 2379;
/// Where a node sees the virtual environment. The database's user may be unable to reach the target directory.
const MOUNT: &str = "/run/patroni";

/// The programs that the comparison needs.
pub struct Installation {
    venv: PathBuf,
    database: Database,
}

impl Installation {
    /// The error says how to install what is missing.
    pub fn find() -> Result<Self> {
        let venv = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("patroni");
        let mut remedies = Vec::new();
        if !venv.join("bin/patroni").exists() {
            remedies.push(format!("{} has no Patroni; run `benches/postgresql/install`", venv.display()));
        }
        let path = std::env::var_os("PATH").unwrap_or_default();
        for (program, package) in [("etcd", "etcd-server"), ("curl", "curl")] {
            if !std::env::split_paths(&path).any(|dir| dir.join(program).exists()) {
                remedies.push(format!("there is no {program}; run `apt install {package}`"));
            }
        }
        ensure!(remedies.is_empty(), remedies.join("; "));
        let database = Database::find().context("there is no PostgreSQL 15 or later; run `apt install postgresql`")?;
        Ok(Self { venv, database })
    }

    fn command(&self, place: &LabNode) -> Vec<String> {
        if place.name == NODES[2] {
            let (data, url) = (place.disk.join("etcd"), format!("http://{}:{ETCD_PORT}", place.address));
            let data = data.display().to_string();
            let etcd = ["etcd", "--data-dir", &data, "--listen-client-urls", &url, "--advertise-client-urls", &url];
            return etcd.map(str::to_owned).into();
        }
        // A restarted node reuses PIDs immediately, so the PID in an old lock file would be mistaken for a live server.
        let boot = format!(
            "[ -d {MOUNT} ] || {{ mkdir {MOUNT} && mount --bind \"$1\" {MOUNT}; install -d -o \"$2\" /run/postgresql; \
             rm -f \"$3/postmaster.pid\"; }}; shift 3; exec \"$@\""
        );
        let [venv, data, config] = [self.venv.clone(), Database::directory(place), config_file(place)];
        let [venv, data, config] = [venv, data, config].map(|path| path.display().to_string());
        let python = format!("{MOUNT}/bin/python3");
        let patroni = as_user(&self.database, &["env", "HOME=/run/postgresql", &python, "-m", "patroni", &config]);
        let boot = ["/bin/sh", "-c", &boot, "sh", &venv, self.database.user(), &data].map(str::to_owned);
        self.database.on_node(place, boot.into_iter().chain(patroni).collect())
    }
}

fn config_file(place: &LabNode) -> PathBuf {
    place.disk.join("patroni.yml")
}

/// JSON is valid YAML.
fn config(lab: &Lab, database: &Database, node: &str) -> Value {
    let api = format!("{}:{API_PORT}", lab.address(node));
    json!({
        "scope": "lab",
        "name": node,
        "restapi": { "listen": api, "connect_address": api },
        "etcd3": { "host": format!("{}:{ETCD_PORT}", lab.address(NODES[2])) },
        "watchdog": { "mode": "off" },
        "bootstrap": {
            "dcs": {
                "ttl": 20,
                "loop_wait": 1,
                "retry_timeout": 3,
                "synchronous_mode": true,
                "postgresql": { "use_pg_rewind": true },
            },
            // The options that pkgctl uses.
            "initdb": ["data-checksums", { "encoding": "UTF8" }, { "locale": "C.UTF-8" }],
        },
        "postgresql": {
            "listen": server(lab, node),
            "connect_address": server(lab, node),
            "data_dir": Database::directory(lab.place(node)),
            "bin_dir": Path::new(&database.program("postgres")).parent(),
            "basebackup": { "checkpoint": "fast" },
            "pg_hba": ["local all all peer", "host all,replication all samenet trust"],
            "authentication": {
                "superuser": { "username": database.user() },
                "replication": { "username": "replicator", "password": "unused" },
            },
        },
    })
}

/// Two members of Patroni, and etcd.
pub struct Patroni {
    writer: Writer,
    lab: Lab,
    database: Database,
}

impl Patroni {
    /// Creates the database, waits for its synchronous replica, and starts the writer.
    pub fn build(installation: Installation) -> Result<Self> {
        let database = installation.database.clone();
        let spec = LabSpec::new(env!("CARGO_BIN_EXE_pkgctl"), &NODES).command(move |place| installation.command(place));
        let lab = Lab::build(spec.powered_off())?;
        lab.power_on(NODES[2])?;
        for node in &NODES[..2] {
            std::fs::write(config_file(lab.place(node)), config(&lab, &database, node).to_string())?;
            lab.power_on(node)?;
        }
        until_in_sync(&lab)?;
        let primary = primary(&lab)?;
        let servers = [primary, peer(primary)].map(|node| server(&lab, node));
        let writer = database.start_writer(&lab, &servers).map_err(|why| anyhow!(why))?;
        Ok(Self { writer, lab, database })
    }

    pub fn version(&self) -> Result<String> {
        let status: Value = serde_json::from_str(&request(&self.lab, NODES[0], "patroni", &[])?)?;
        Ok(status["patroni"]["version"].as_str().context("Patroni reports no version")?.to_owned())
    }
}

impl Manager for Patroni {
    fn lab(&self) -> &Lab {
        &self.lab
    }

    fn database(&self) -> &Database {
        &self.database
    }

    fn writer(&self) -> &Writer {
        &self.writer
    }

    fn primary(&self) -> Result<&'static str> {
        primary(&self.lab)
    }

    fn switch_over(&self) -> Result<()> {
        let primary = self.primary()?;
        let body = json!({ "leader": primary, "candidate": peer(primary) }).to_string();
        request(&self.lab, primary, "switchover", &["--data", &body]).map(drop)
    }

    fn until_in_sync(&self, _since: Moment) -> Result<Moment> {
        until_in_sync(&self.lab).map(|()| Moment::now())
    }
}

/// Calls a member's REST API from the client. A status that reports a failure is an error.
fn request(lab: &Lab, node: &str, path: &str, options: &[&str]) -> Result<String> {
    let url = format!("http://{}:{API_PORT}/{path}", lab.address(node));
    let curl = ["curl", "-sS", "--fail-with-body", "--noproxy", "*", "--connect-timeout", "1", &url];
    run_in(lab, CLIENT, &[&curl, options].concat(), PATIENCE)
}

fn primary(lab: &Lab) -> Result<&'static str> {
    let cluster: Value = serde_json::from_str(&request(lab, NODES[0], "cluster", &[])?)?;
    let leader = cluster["members"].as_array().into_iter().flatten().find(|member| member["role"] == "leader");
    node_named(leader.and_then(|leader| leader["name"].as_str()).unwrap_or_default())
}

/// `/sync` succeeds only on a running replica that etcd lists as synchronous, which is Patroni's condition for a failover.
fn until_in_sync(lab: &Lab) -> Result<()> {
    let is_in_sync = || NODES[..2].iter().any(|node| request(lab, node, "sync", &[]).is_ok());
    until("Patroni has a synchronous replica", is_in_sync)
        .with_context(|| NODES.map(|node| format!("the console of {node}:\n{}", lab.console(node))).join("\n"))
}
