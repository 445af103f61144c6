//! The rolling upgrade of a replicated PostgreSQL database. A client writes throughout, and no acknowledged row may be lost.

use std::fs;

use pkgctl::lab::{Database, LabSpec};

use super::{
    NODES, PREVIOUS_LEVEL, agent_from_disk, cluster_of, level, previous_program, until_newest_level, upgrade_in_place,
};
use crate::support::bench::PKGCTL;
use crate::support::commands::expect;
use crate::support::postgresql::{Pair, installed, until_copy};

const COPIES: [&str; 2] = ["n1", "n2"];

/// `testpkg1` is a database that the previous release has created, with its primary on n1.
fn created_by_previous_release() -> Option<Pair> {
    let database = installed()?;
    let wrapper = database.clone();
    let spec = LabSpec::new(PKGCTL, &NODES).command(move |place| wrapper.on_node(place, agent_from_disk(place)));
    let bench = cluster_of(&previous_program()?, &NODES, spec)?;
    bench.run_definition(&database.definition("testpkg1", &COPIES, ""));
    until_copy(&bench, "n2", "replica", "in_sync");
    for node in COPIES {
        Database::trust_client(&bench.lab, &Database::directory(bench.lab.place(node))).unwrap();
    }
    bench.ctl("n3", &["reload", "testpkg1"]);
    bench.until("the client is admitted", || database.sql(&bench.lab, Database::address(), "SELECT").is_ok());
    let writer = database.start_writer(&bench.lab, &[Database::address()]).unwrap();
    Some(Pair { writer, bench, database })
}

fn switch_to(pair: &Pair, node: &str) {
    pair.bench.ctl("n3", &["move", "testpkg1", "--to", node]);
    pair.is_whole_with(node);
}

fn controller_pid(pair: &Pair, node: &str) -> i32 {
    let processes = pair.bench.lab.processes(node).unwrap();
    processes.iter().find(|process| process.role() == Some("replica-controller")).expect("a controller").pid
}

/// The ownership, the old controller and its server must all outlive the upgrade.
fn upgrade_primary(pair: &Pair, node: &str) {
    let started = || pair.sql(node, "SELECT pg_postmaster_start_time()").unwrap();
    let identity = || (pair.bench.token(), controller_pid(pair, node), started());
    let before = identity();
    upgrade_in_place(&pair.bench, node);
    pair.is_whole_with(node);
    assert_eq!(identity(), before);
}

fn set_work_mem(pair: &Pair, size: &str) -> (i32, String) {
    let file = pair.bench.lab.scratch().join("testpkg1.toml");
    let settings = format!("settings = {{ work_mem = {size:?} }}\n");
    fs::write(&file, pair.database.definition("testpkg1", &COPIES, &settings)).unwrap();
    pair.bench.try_ctl("n3", &["init", "testpkg1", "--update", "-f", file.to_str().unwrap()])
}

fn until_work_mem(pair: &Pair, size: &str) {
    let has_it = |node: &&str| pair.sql(node, "SHOW work_mem").as_deref() == Ok(size);
    pair.bench.until("both copies have the setting", || COPIES.iter().all(has_it));
}

#[lab]
fn a_database_of_the_previous_release_is_upgraded_under_load_without_losing_a_write() {
    let Some(pair) = created_by_previous_release() else { return };
    let bench = &pair.bench;
    let old_controllers = COPIES.map(|node| controller_pid(&pair, node));
    upgrade_in_place(bench, "n3");
    upgrade_primary(&pair, "n1");

    // The new agent on n1 demotes and promotes through its old controller.
    for node in ["n2", "n1", "n2"] {
        switch_to(&pair, node);
    }
    assert_eq!(COPIES.map(|node| controller_pid(&pair, node)), old_controllers);

    // After a reboot, a new controller follows an old one, and then leads it.
    bench.lab.power_off("n1").unwrap();
    until_copy(bench, "n1", "stopped", "stale");
    bench.lab.power_on("n1").unwrap();
    bench.wait_for_all_nodes();
    pair.is_whole_with("n2");
    switch_to(&pair, "n1");
    switch_to(&pair, "n2");
    assert_eq!(level(bench), Some(PREVIOUS_LEVEL));

    upgrade_primary(&pair, "n2");
    until_newest_level(bench, "n3");

    // The old controller still serves at the new level, until a restart replaces it.
    switch_to(&pair, "n1");
    assert_eq!(controller_pid(&pair, "n2"), old_controllers[1]);
    bench.ctl("n3", &["restart", "testpkg1"]);
    pair.is_whole_with(&bench.owner());
    assert_ne!(controller_pid(&pair, "n2"), old_controllers[1]);
    expect(set_work_mem(&pair, "9MB"), 0, "is updated");
    until_work_mem(&pair, "9MB");
    pair.is_whole_with(&bench.owner());

    for node in COPIES {
        let log = pair.log(node);
        assert!(!log.contains("rewound") && !log.contains("the previous data is kept"), "{node} was rebuilt: {log}");
    }
}
