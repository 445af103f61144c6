//! Alternates a load between pkgctl's servers and a pair on the same nodes that has the same options, but no manager.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pkgctl::lab::{CLIENT, Lab, Moment};

use crate::manager::{COPIES, Instance, MANAGED, PRIMARY, REPLICA, SCHEMA, cluster};
use crate::nodes::{retry, run};
use crate::ours::Pkgctl;

const UNMANAGED: Instance = Instance { name: "unmanaged", port: 3307 };
const COMMITS: u32 = 10_000;
/// The options with which pkgctl names a server's own files.
const LOCATIONS: [&str; 4] = ["--defaults-file", "--datadir", "--socket", "--init-"];

/// The throughput under pkgctl in each turn, in percent of that without it.
pub fn shares(binary: &Path, turns: u32) -> Result<Vec<f64>> {
    let lab = cluster::<Pkgctl>(binary)?;
    replicate_by_hand(&lab)?;
    let mut shares = Vec::new();
    for turn in 0..=turns {
        // Each side begins in every other turn.
        let [first, second] = if turn % 2 == 0 { [MANAGED, UNMANAGED] } else { [UNMANAGED, MANAGED] };
        let times = [load(&lab, first)?, load(&lab, second)?];
        let [managed, unmanaged] = if turn % 2 == 0 { times } else { [times[1], times[0]] };
        println!("{COMMITS} commits: {managed:.2?} with pkgctl, {unmanaged:.2?} without");
        shares.push(100.0 * unmanaged.div_duration_f64(managed));
    }
    // The first turn only warms the servers up.
    Ok(shares.split_off(1))
}

fn replicate_by_hand(lab: &Lab) -> Result<()> {
    for node in COPIES {
        let mut servers = lab.processes(node)?.into_iter().map(|process| process.argv);
        let mut options =
            servers.find(|argv| argv.first().is_some_and(|it| it == "mariadbd")).context("no server runs")?;
        options.retain(|word| word.starts_with("--") && !LOCATIONS.iter().any(|option| word.starts_with(option)));
        UNMANAGED.configure(lab, node, "")?;
        UNMANAGED.install_and_start(lab, node, &options)?;
    }
    let account = "GRANT REPLICATION SLAVE ON *.* TO replica IDENTIFIED BY 'replica'";
    let settings = "SET GLOBAL read_only = OFF, GLOBAL rpl_semi_sync_master_enabled = ON";
    UNMANAGED.sql(lab, PRIMARY, &format!("{SCHEMA}; {account}; {settings}"))?;
    let follow = format!(
        "SET GLOBAL rpl_semi_sync_slave_enabled = ON; CHANGE MASTER TO MASTER_HOST = '{}', MASTER_PORT = {}, \
         MASTER_USER = 'replica', MASTER_PASSWORD = 'replica', MASTER_USE_GTID = slave_pos; START SLAVE",
        lab.address(PRIMARY),
        UNMANAGED.port
    );
    UNMANAGED.sql(lab, REPLICA, &follow).map(drop)
}

/// The time that four clients need for their commits. It returns once the replica has applied them.
fn load(lab: &Lab, instance: Instance) -> Result<Duration> {
    instance.until_semi_synchronous(lab)?;
    let options = format!(
        "--no-defaults --host={} --port={} --user=app --password=app --create-schema=app --no-drop --concurrency=4 \
         --number-of-queries={COMMITS}",
        lab.address(PRIMARY),
        instance.port
    );
    let words = ["mariadb-slap"].into_iter().chain(options.split(' '));
    let since = Moment::now();
    run(lab, CLIENT, &Vec::from_iter(words.chain(["--query=INSERT INTO writes VALUES (UUID_SHORT())"])))?;
    let time = Moment::now().since(since);
    retry(|| {
        let rows: u32 = instance.sql(lab, REPLICA, "SELECT COUNT(*) FROM app.writes")?.trim().parse()?;
        let committed: u32 = instance.sql(lab, PRIMARY, "SELECT COUNT(*) FROM app.writes")?.trim().parse()?;
        ensure!(
            rows == committed && rows > 0 && rows.is_multiple_of(COMMITS),
            "{rows} of {committed} rows are applied"
        );
        Ok(time)
    })
}
