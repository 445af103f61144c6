//! The rolling upgrade of a running pair in two-node mode. Both releases must agree on every change of the voters.

use pkgctl::lab::{LabSpec, Moment};

use super::{
    PREVIOUS_LEVEL, agent_from_disk, cluster_of, level, previous_program, until_newest_level, upgrade_in_place,
};
use crate::support::bench::{Bench, PKGCTL};
use crate::support::commands::{expect, run};
use crate::support::machine::LOST;
use crate::support::pair::until_both_vote;

const NODES: [&str; 2] = ["n1", "n2"];

/// Powers off the owner, lets the survivor take over, and waits until the pair is complete again.
fn lose_owner(bench: &Bench, owner: &str, survivor: &str) {
    bench.ctl(owner, &["kv", "set", "written-on", owner]);
    let watch = bench.watch();
    bench.lab.power_off(owner).unwrap();
    let confirm = format!("fence confirm {owner}");
    bench.until("the survivor accepts the confirmation", || run(bench, survivor, &confirm).0 == 0);
    bench.answered_by(&watch, Moment::now(), survivor);
    assert_eq!(bench.ctl(survivor, &["kv", "get", "written-on"]).trim(), owner, "{}", LOST);
    bench.lab.power_on(owner).unwrap();
    bench.wait_for_all_nodes();
    until_both_vote(bench);
    assert_eq!(bench.owner(), survivor);
    bench.no_double_activity(watch);
}

#[lab]
fn a_pair_of_the_previous_release_is_upgraded_while_it_runs_and_takes_over_between_releases() {
    let Some(previous) = previous_program() else { return };
    let spec = LabSpec::new(PKGCTL, &NODES).command(agent_from_disk);
    let Some(bench) = cluster_of(&previous, &NODES, spec) else { return };
    bench.run_package(&NODES);
    until_both_vote(&bench);
    expect(run(&bench, "n1", "cluster two-node on"), 0, "causes split-brain");

    let upgrade_without_downtime = |node: &str| {
        let before = (bench.token(), bench.program_pid());
        let watch = bench.watch();
        upgrade_in_place(&bench, node);
        until_both_vote(&bench);
        assert_eq!((bench.token(), bench.program_pid()), before);
        bench.assert_no_failed_probes(watch);
    };
    upgrade_without_downtime("n2");
    super::transfer_leadership(&bench, &["n2", "n1"]);
    lose_owner(&bench, "n1", "n2");
    lose_owner(&bench, "n2", "n1");
    assert_eq!(level(&bench), Some(PREVIOUS_LEVEL));
    upgrade_without_downtime("n1");
    until_newest_level(&bench, "n2");
    lose_owner(&bench, "n1", "n2");
}
