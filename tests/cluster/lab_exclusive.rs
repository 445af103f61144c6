//! The tests that need the whole machine, because they assert timing under load or use its files.

use crate::access::hostile;
use crate::failover::{basics, many_packages, tuning};
use crate::harness::demo;
use crate::membership::{removal, witness};
use crate::postgresql::failover;
use crate::reporting::events;
use crate::resources::{agents, templates};
use crate::support::machine;

macro_rules! exclusive {
    ($reason:literal: $($module:ident::$name:ident,)*) => {$(
        #[test]
        #[ignore = $reason]
        fn $name() {
            machine::running_alone($module::$name);
        }
    )*};
    ($($module:ident::$name:ident,)*) => {$(
        #[extended]
        fn $name() {
            machine::running_alone($module::$name);
        }
    )*};
}

exclusive! {
    basics::without_leases_the_observer_sees_two_nodes_acting,
    agents::ocf_services_recover_from_a_kill_and_a_power_loss_and_stop_cleanly,
    events::a_lost_node_and_a_halt_of_a_thousand_packages_are_reported_whole,
    many_packages::mass_failover_on_busy_cores_does_not_interrupt_running_packages,
    demo::the_printed_commands_work_in_namespaces,
    hostile::a_flood_of_forged_datagrams_costs_no_lease_and_one_line_per_interval,
    removal::a_leading_owner_is_removed_and_replaced_under_load_and_rejoins_with_a_new_id,
    templates::every_template_runs_and_moves_to_the_standby,
    tuning::changing_the_lease_duration_interrupts_nothing,
}

exclusive! {
    "soak test; .ci/full runs it":
    many_packages::soak_nine_hundred_packages_outlive_a_lost_node,
    failover::soak_the_demo_reports_no_lost_writes,
    removal::soak_growing_to_seven_voters_and_shrinking_to_one_interrupts_nothing,
}

exclusive! {
    "measures":
    witness::outages_of_a_pair_with_a_distant_witness_and_of_three_local_nodes,
}
