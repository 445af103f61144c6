//! The cluster interface that faults use, and the servers that both managers run.

use std::path::Path;

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode, LabSpec};

use crate::nodes::{retry, run, write_file};

pub const PRIMARY: &str = "n1";
pub const REPLICA: &str = "n2";
/// It has no copy, and never fails.
pub const VOTER: &str = "n3";
pub const COPIES: [&str; 2] = [PRIMARY, REPLICA];
/// Each node's own directory, on the disk.
pub const HOME: &str = "/run/db";
pub const SCHEMA: &str = "CREATE DATABASE app; CREATE TABLE app.writes (id BIGINT UNSIGNED PRIMARY KEY); \
                          GRANT ALL ON app.* TO app IDENTIFIED BY 'app'";

/// A failover manager under test.
pub trait Manager: 'static {
    const NAME: &str;
    /// The command that a node's init keeps running.
    fn command(place: &LabNode) -> Vec<String>;
    /// Starts the servers with [`SCHEMA`] behind the floating address, and waits until the replica could take over.
    fn set_up(lab: &Lab) -> Result<()>;
    /// Makes the replica the primary.
    fn switch_over(lab: &Lab) -> Result<()>;
}

/// The files and the port of a server. A node can have several.
#[derive(Clone, Copy)]
pub struct Instance {
    pub name: &'static str,
    pub port: u16,
}

pub const MANAGED: Instance = Instance { name: "managed", port: 3306 };

pub fn cluster<M: Manager>(binary: &Path) -> Result<Lab> {
    let lab = Lab::build(LabSpec::new(binary, &[PRIMARY, REPLICA, VOTER]).command(M::command))?;
    for node in COPIES {
        let own = lab.place(node).disk.join("db").display().to_string();
        run(&lab, node, &["sh", "-c", r#"mkdir -p "$0" "$1" && mount --bind "$0" "$1""#, &own, HOME])?;
    }
    M::set_up(&lab)?;
    Ok(lab)
}

impl Instance {
    pub fn path(self, file: &str) -> String {
        format!("{HOME}/{}/{file}", self.name)
    }

    /// Creates the directories, and an option file that ends with `lines`.
    pub fn configure(self, lab: &Lab, node: &str, lines: &str) -> Result<()> {
        let [home, data, socket, pid] = ["", "data", "socket", "pid"].map(|file| self.path(file));
        run(lab, node, &["install", "-d", "-o", "mysql", "-g", "mysql", &home, &data])?;
        let text = format!(
            "[mysqld]\ndatadir = {data}\nsocket = {socket}\npid-file = {pid}\ntmpdir = {home}\nport = {}\nskip-name-resolve\n{lines}",
            self.port
        );
        write_file(lab, node, &self.path("my.cnf"), &text)
    }

    pub fn sql(self, lab: &Lab, node: &str, sql: &str) -> Result<String> {
        run(lab, node, &["mariadb", "--no-defaults", "-NS", &self.path("socket"), "-e", sql])
    }

    /// Creates a database, and starts its server without a manager.
    pub fn install_and_start(self, lab: &Lab, node: &str, options: &[String]) -> Result<()> {
        let config = format!("--defaults-file={}", self.path("my.cnf"));
        run(lab, node, &["mariadb-install-db", &config, "--user=mysql", "--skip-test-db", "--skip-log-bin"])?;
        let start = r#"setsid /usr/sbin/mariadbd "$@" </dev/null >/dev/null 2>&1 &"#;
        let words = ["sh", "-c", start, "sh", &config, "--user=mysql"].into_iter();
        run(lab, node, &Vec::from_iter(words.chain(options.iter().map(String::as_str))))?;
        retry(|| self.sql(lab, node, "DO 0")).map(drop)
    }

    /// Waits until a commit on the primary is acknowledged by a replica.
    pub fn until_semi_synchronous(self, lab: &Lab) -> Result<()> {
        retry(|| {
            let status = self.sql(lab, PRIMARY, "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_%'")?;
            ensure!(status.contains("_clients\t1") && status.contains("_status\tON"), "no replica acknowledges");
            Ok(())
        })
    }
}
