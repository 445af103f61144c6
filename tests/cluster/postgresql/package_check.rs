//! What `status P --check` says about a database during planned moves, and without a usable replica.

use std::time::Duration;

use test_support::pause;

use crate::support::commands::expect;
use crate::support::postgresql::Pair;

#[lab]
fn the_check_of_a_database_passes_after_planned_moves_and_warns_without_a_replica() {
    let Some(pair) = Pair::new("check = { every = '200ms', failures = 20 }\n") else { return };
    let bench = &pair.bench;
    let until_check = |state: &str| {
        bench.until_observed(state, || pair.ctl("status testpkg1 --check").1, |said| said.starts_with(state))
    };
    std::thread::scope(|scope| {
        let work = scope.spawn(|| {
            for (line, primary) in [("move testpkg1", "n2"), ("restart testpkg1", "n1")] {
                until_check("PKGCTL OK");
                expect(pair.ctl(line), 0, "");
                pair.is_whole_with(primary);
            }
        });
        while !work.is_finished() {
            let findings = bench.get("n3", "/v1/status").unwrap()["findings"].to_string();
            assert!(!findings.contains("\"check_"), "{findings}");
            pause(Duration::from_millis(50));
        }
    });
    until_check("PKGCTL OK");

    pair.block_replication("n2", true);
    let said = until_check("PKGCTL WARNING");
    assert!(said.contains("'testpkg1' has no standby"), "{said}");
    pair.block_replication("n2", false);
    until_check("PKGCTL OK");
}
