//! An operator restores a copy. It joins only if nothing suggests that it is incomplete.

use pkgctl::lab::Moment;

use super::Pair;
use super::readiness::listed_file;
use crate::updates::expect;

const REPLACE: &str = "cp -a main restored; rm -r main; mv restored main";

/// Runs a script on the replica while the package is halted. Returns whether the copy was rebuilt before it first joined.
fn is_cloned_after(pair: &Pair, script: &str) -> bool {
    pair.halt();
    pair.shell("n2", script);
    let (since, clones) = (Moment::now(), pair.clones("n2"));
    expect(pair.ctl("run testpkg1"), 0, "runs on n1");
    let steps = || {
        let mut events = pair.bench.package()["events"].as_array().cloned().unwrap_or_default();
        events.retain(|event| event["wall"].as_f64() >= Some(since.wall()));
        let kinds = events.iter().filter_map(|event| event["what"].as_str());
        kinds.filter(|kind| ["rebuilding", "following"].contains(kind)).map(str::to_owned).collect::<Vec<_>>()
    };
    pair.bench.until("n2 joins", || steps().iter().any(|kind| kind == "following"));
    let is_cloned = steps()[0] == "rebuilding";
    pair.is_whole_with("n1");
    assert_eq!(pair.clones("n2"), clones + usize::from(is_cloned));
    is_cloned
}

#[lab]
fn a_restored_replica_is_never_in_sync_while_it_may_be_incomplete() {
    let Some(pair) = Pair::new("") else { return };
    // Without the checkpoint, replay would create the file again.
    pair.sql("n1", "CREATE TABLE orders AS SELECT 1; CHECKPOINT").unwrap();
    pair.until_sql("n2", "TABLE orders", "1");
    let file = listed_file(&pair, "n2", "orders");

    assert!(is_cloned_after(&pair, REPLACE), "a replaced directory");
    assert!(pair.log("n2").contains("the data directory /run/database/main was replaced"), "{}", pair.log("n2"));
    listed_file(&pair, "n2", "orders");
    assert!(is_cloned_after(&pair, &format!("rm main/pkgctl.id {file}")), "an incomplete restore in place");
    let new_node = format!("{REPLACE}; rm -r main.pkgctl");
    assert!(is_cloned_after(&pair, &format!("{new_node} {file}")), "an incomplete restore on a new node");
    assert!(!is_cloned_after(&pair, &new_node), "a complete restore on a new node");
    pair.move_to("n2");
    assert_eq!(pair.sql("n2", "TABLE orders").as_deref(), Ok("1"));

    // After a move of both copies to new disks, the operator chooses one.
    pair.halt();
    for node in ["n1", "n2"] {
        pair.shell(node, REPLACE);
    }
    assert_ne!(pair.ctl("run testpkg1").0, 0);
    pair.until_reported("n2", "problem", "was replaced");
    expect(pair.ctl("replica seed testpkg1 --from n2 --accept-loss"), 0, "runs on n2");
    pair.is_whole_with("n2");
}
