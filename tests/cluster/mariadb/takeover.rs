//! `check` and `replica seed` on servers that pkgctl has not started.

use super::fixture::{Database, PAIR};
use super::writer;
use crate::support::commands::expect;
use crate::support::postgresql::NODES;

#[lab]
fn a_seed_keeps_the_data_and_refuses_what_is_unsafe() {
    let Some(database) = &Database::cluster("vm", &NODES, PAIR, "") else { return };
    for node in PAIR {
        database.start_by_hand(node);
    }
    database.sql("n1", writer::SETUP);
    database.sql("n1", "CREATE TABLE app.old (id INT) ENGINE = MyISAM; INSERT INTO app.old VALUES (7)");
    expect(database.init(), 0, "is stored");
    let seed = |node: &str| database.ctl(&format!("replica seed testpkg1 --from {node}"));
    assert!(database.ctl("check testpkg1").1.contains("app.old"));

    expect(seed("n1"), 4, "the account 'app'@'%' would admit clients");
    expect(seed("n2"), 4, "the copy on n1 has data that n2 may lack");
    database.configure("n1", "bind-address = *");
    for (line, problem) in
        [("wsrep_on = ON", "Galera"), ("replicate-do-db = app", "miss writes"), ("sync_binlog = 0", "power loss")]
    {
        database.configure("n2", line);
        expect(seed("n1"), 4, problem);
    }
    database.configure("n2", "");
    database.sql("n1", "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = 1");
    expect(seed("n1"), 4, "a primary outside pkgctl");
    database.sql("n1", "RESET SLAVE ALL");

    // No unit runs these servers, so pkgctl asks for their stop.
    expect(database.ctl("replica seed testpkg1 --from n1 --no-wait"), 0, "");
    database.until_problem("n1", "has to stop first");
    database.sql("n1", "SHUTDOWN");
    assert_eq!(database.assert_nothing_lost(), "n1");
    database.until_problem("n2", "replica rebuild");
    database.sql("n2", "SHUTDOWN");
    expect(database.ctl("replica rebuild testpkg1 --node n2"), 0, "in sync");
    database.operate("move testpkg1");
    assert_eq!(database.assert_nothing_lost(), "n2");
    assert_eq!(database.sql("n2", "SELECT id FROM app.old"), "7");
}
