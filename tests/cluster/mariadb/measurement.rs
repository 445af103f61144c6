//! The figures in docs/reference/mariadb.md. No limit is asserted.

use std::time::Duration;

use pkgctl::lab::{CLIENT, Moment};

use super::fixture::{Database, PAIR};
use crate::support::bench::PATIENCE;
use crate::support::postgresql::NODES;
use crate::support::shell::on;

const ROUNDS: usize = 5;
const COMMITS: u32 = 8000;

fn summary(mut times: Vec<Duration>) -> String {
    times.sort();
    format!("median {:.2?}, maximum {:.2?}", times[times.len() / 2], times[times.len() - 1])
}

/// The time that 8 clients need for their commits on n1.
fn load(database: &Database) -> Duration {
    let options = format!(
        "mariadb-slap --no-defaults -h {} -u app -papp --create-schema=app --no-drop -c 8 --number-of-queries={COMMITS} \
         -q 'INSERT INTO app.writes VALUES (UUID_SHORT() % (1 << 56) + (1 << 62))'",
        database.bench.lab.address("n1")
    );
    let since = Moment::now();
    let ran = database.bench.lab.run_in(CLIENT, &["sh", "-c", &options], PATIENCE).unwrap();
    assert!(ran.success() && ran.stderr.is_empty(), "{ran:?}");
    Moment::now().since(since)
}

/// Runs the servers with the same options, and without pkgctl.
fn replicate_by_hand(database: &Database) {
    let commands = PAIR.iter().map(|node| (node, database.process(node).unwrap().argv));
    let commands = Vec::from_iter(commands);
    database.operate("halt testpkg1");
    for (node, argv) in commands {
        let words = argv.iter().filter(|word| !word.starts_with("--init-")).map(|word| format!("'{word}'"));
        let command = Vec::from_iter(words).join(" ");
        on(
            &database.bench,
            node,
            &format!("PATH=/usr/sbin:$PATH setsid {command} --user=mysql </dev/null >/dev/null 2>&1 &"),
        );
        database.bench.until("the server answers", || database.try_sql(node, "DO 0").is_ok());
    }
    database.sql("n1", "SET GLOBAL read_only = OFF, GLOBAL rpl_semi_sync_master_enabled = ON");
    database.sql(
        "n2",
        "SET GLOBAL rpl_semi_sync_slave_enabled = ON; CHANGE MASTER TO MASTER_USER = 'app', MASTER_PASSWORD = 'app'; START SLAVE",
    );
}

#[lab]
#[ignore = "a measurement"]
fn measure_pauses_and_throughput() {
    let Some(database) = &Database::cluster("default", &NODES, PAIR, "") else { return };
    database.create();
    let (mut failovers, mut moves) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let since = Moment::now();
        database.bench.lab.power_off("n1").unwrap();
        assert_eq!(database.assert_nothing_lost(), "n2");
        failovers.push(database.writer.longest_pause(since));
        database.bench.lab.power_on("n1").unwrap();
        database.until_replicated();
        let since = Moment::now();
        database.operate("move testpkg1");
        assert_eq!(database.assert_nothing_lost(), "n1");
        moves.push(database.writer.longest_pause(since));
        database.until_replicated();
    }
    eprintln!("power loss: {}\nmove: {}", summary(failovers), summary(moves));
    database.writer.stop();
    eprintln!("{COMMITS} commits with pkgctl: {}", summary((0..ROUNDS).map(|_| load(database)).collect()));
    replicate_by_hand(database);
    eprintln!("{COMMITS} commits without: {}", summary((0..ROUNDS).map(|_| load(database)).collect()));
}
