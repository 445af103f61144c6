//! Model check of the rules in docs/internals/leases.md.
//!
//! It explores every reachable state of up to four voters, one holder, the log and a network that can replay any
//! message. Time is unbounded; some configurations limit restarts. Disabling rule 1, 3, 4a, 5, 6, 7, 8, 9, 10, 12, 17
//! or 20 produces a split-brain. Rules 6a and 8a and the new `VoterUp` of rule 11 serve liveness, and rules 14 and 15
//! availability. Without replays, the model shows that leases can still be acquired and expire.
//!
//! The model omits MACs, the leader and additional sessions, and keeps only the order of sequence numbers and nonces.
//! Sessions share only the log, knowledge and restarts, which are modelled. New owners act immediately, which is the
//! worst case. `lockstep.rs` compares the model with `Holder`, `Promiser`, `Retirement` and `apply` after every step of
//! random walks. The model's steps `Longer` and `SayShorter` (rule 4a) and `Supersede` (rule 5) correspond to
//! `keeper::core::own_session`. `two_node.rs` adds the lease rules of two-node mode, and `pause.rs` paused nodes.
//!
//! The default bounds take seconds. `cargo test --release --test lease_model -- --ignored --nocapture` uses larger
//! ones, and is slow and memory-intensive.

mod lockstep;
mod model;
mod pause;
mod state;
mod two_node;

use model::ONE_ACTOR;
use pkgctl::engine::lease::Rule;
use pkgctl::lab::Moment;
use state::{Bounds, DriverRule};
use stateright::{Checker, HasDiscoveries, Model};

/// {0,1,2} becomes {1,2,3}.
const REPLACE: &[u8] = &[0b0111, 0b1110];
/// {0} becomes {1}.
const SWAP: &[u8] = &[0b01, 0b10];

/// Explores every state within the bounds, and asserts the safety and reachability properties.
fn holds(name: &str, bounds: Bounds) {
    let begun = Moment::now();
    let checked = bounds.checker().threads(threads()).spawn_bfs().join();
    println!("{name}: {} states, {:.1} s", checked.unique_state_count(), Moment::now().since(begun).as_secs_f64());
    checked.assert_properties();
}

/// Asserts that disabling a rule lets two hosts be active, and prints the counterexample.
fn breaks(name: &str, bounds: Bounds) {
    let stop = HasDiscoveries::AnyOf([ONE_ACTOR].into_iter().collect());
    let checked = bounds.checker().finish_when(stop).spawn_bfs().join();
    let path = checked.discovery(ONE_ACTOR).unwrap_or_else(|| panic!("{name}: nobody needs this rule"));
    let steps: Vec<String> = path.into_actions().iter().map(|step| format!("{step:?}")).collect();
    println!("without {name}, after {} states: {}", checked.unique_state_count(), steps.join(", "));
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[lab_test::extended]
fn three_voters_with_delayed_messages_and_unbounded_restarts() {
    holds("three voters", Bounds::three());
}

#[test]
fn lease_is_granted_and_expires_without_replays() {
    holds("renewals taken once", Bounds { replays: false, ..Bounds::three() });
}

#[lab_test::extended]
fn a_set_that_is_replaced_by_another() {
    holds("{0} becomes {1}", Bounds::three().sets(SWAP));
    holds("{0,1,2} becomes {1,2,3}, lean", Bounds::three().sets(REPLACE).lean());
}

#[lab_test::extended]
fn clocks_that_run_at_different_rates() {
    let bounds = Bounds { late_acks: false, ..Bounds::three().drifting() };
    holds("drifting clocks", bounds);
}

#[lab_test::extended]
fn an_owner_that_releases_crashes_and_restarts() {
    holds("an owner that acts", Bounds { owner_acts: true, late_acks: false, ..Bounds::three() });
}

fn retimed() -> Bounds {
    Bounds { retimes: true, restarts: Some(1), ..Bounds::three().lean() }
}

#[lab_test::extended]
fn a_lease_time_that_changes_while_the_lease_is_held() {
    holds("a lease time that changes", retimed());
}

/// Generates one test per rule, which fails if the model is still safe without that rule.
macro_rules! needed {
    ($($test:ident: $name:literal, $bounds:expr;)*) => {
        $(
            #[lab_test::extended]
            fn $test() {
                breaks($name, $bounds);
            }
        )*
        /// Names of the rules that have a test.
        const NEEDED: &[&str] = &[$($name),*];
    };
}

fn three() -> Bounds {
    Bounds { late_renewals: false, ..Bounds::three() }
}

fn replaced() -> Bounds {
    Bounds::three().sets(REPLACE).lean()
}

fn acting() -> Bounds {
    Bounds { owner_acts: true, ..Bounds::three().lean() }
}

needed! {
    rule_1_both_clocks_may_err: "TwoClocksErr", Bounds::three().lean().without(Rule::TwoClocksErr).drifting();
    rule_3_time_is_read_before_the_send: "SendTime", three().without(Rule::SendTime);
    rule_4a_longer_leases_wait_for_the_log: "LongerByLog", retimed().without_driver_rule(DriverRule::LongerByLog);
    rule_4a_the_log_waits_for_shorter_ones: "ShorterAfterwards", retimed().without_driver_rule(DriverRule::ShorterAfterwards);
    rule_5_previous_keeper_is_cleaned_up_first: "CleanFirst", acting().without_driver_rule(DriverRule::CleanFirst);
    rule_6_expired_session_is_refused: "LogRefuse", replaced().without(Rule::LogRefuse);
    rule_7_knowledge_is_one_prefix: "OnePrefix", replaced().without_driver_rule(DriverRule::OnePrefix);
    rule_8_the_newest_set_counts: "NewestSet", replaced().without(Rule::NewestSet);
    rule_9_no_ack_before_the_own_voter_up: "VoterUpFirst", three().sets(SWAP).without(Rule::VoterUpFirst);
    rule_10_promises_are_kept: "PromiseLapsed", three().without(Rule::PromiseLapsed);
    rule_10_lost_promises_are_waited_for: "UpForTtl", three().without(Rule::UpForTtl);
    rule_10_voter_stops_acking_after_it_agrees: "Fence", three().without(Rule::Fence);
    rule_12_agreements_of_earlier_incarnations_do_not_count: "CurrentIncarnation", three().without(Rule::CurrentIncarnation);
    rule_12_every_unretired_set_agrees: "EverySet", replaced().without(Rule::EverySet);
    rule_12_apply_verifies_the_agreements: "CheckedInApply", replaced().without_driver_rule(DriverRule::CheckedInApply);
    rule_12_only_the_owner_is_moved_from: "OwnerCheck", acting().without_driver_rule(DriverRule::OwnerCheck);
    rule_17_an_old_set_is_waited_for: "RetireWait", replaced().without(Rule::RetireWait);
    rule_20_a_released_token_stays_released: "ReleasedToken", acting().without(Rule::ReleasedToken);
}

#[test]
fn every_rule_that_can_be_dropped_has_its_test() {
    // Rules 6a and 8a provide liveness. Without them, voters would renew forever for a dead node whose datagrams are
    // replayed, or for a node that can send but not receive.
    let live = [Rule::TakenOnce, Rule::ThisLife, Rule::QueryMode];
    let safety = Rule::ALL.into_iter().filter(|rule| !live.contains(rule)).map(|rule| format!("{rule:?}"));
    for name in safety.chain(DriverRule::ALL.map(|rule| format!("{rule:?}"))) {
        assert!(NEEDED.contains(&name.as_str()), "{name} has no test");
    }
}

/// Larger bounds, which need minutes and gigabytes. Run these manually.
mod further {
    use super::*;

    fn once() -> Bounds {
        Bounds { late_acks: false, restarts: Some(1), extra_voter_ups: Some(1), ..Bounds::three() }
    }

    #[test]
    #[ignore = "takes minutes"]
    fn a_lease_time_that_changes_with_delayed_renewals() {
        holds(
            "a lease time that changes, late renewals",
            Bounds { retimes: true, late_acks: false, ..Bounds::three() },
        );
    }

    #[test]
    #[ignore = "takes minutes"]
    fn longer_promises() {
        holds("three voters, ttl 3", Bounds { ttl: 3, lease: 3, ..Bounds::three() });
    }

    #[test]
    #[ignore = "takes minutes"]
    fn sets_that_grow_shrink_and_move_on() {
        let free = |sets: &[u8]| Bounds { late_acks: false, ..Bounds::three().sets(sets) };
        holds("{0} becomes {0,1,2}", free(&[0b001, 0b111]));
        holds("{0,1,2} becomes {0}", free(&[0b111, 0b001]));
        holds("{0} becomes {1} becomes {2}", free(&[0b001, 0b010, 0b100]));
    }

    #[test]
    #[ignore = "takes minutes"]
    fn a_voter_is_replaced_while_voters_restart() {
        holds("{0,1,2} becomes {1,2,3}, a restart", once().sets(REPLACE));
        holds(
            "{0,1,2} becomes {1,2,3}, ttl 1",
            Bounds { ttl: 1, lease: 1, late_acks: false, ..Bounds::three().sets(REPLACE) },
        );
    }

    #[test]
    #[ignore = "takes minutes"]
    fn a_set_is_replaced_while_clocks_drift() {
        holds("{0} becomes {1}, drift", Bounds { late_acks: false, ..Bounds::three().sets(SWAP).drifting() });
        holds("{0,1,2} becomes {1,2,3}, drift", Bounds::three().sets(REPLACE).lean().drifting());
    }

    #[test]
    #[ignore = "takes minutes"]
    fn an_owner_acts_while_its_set_is_replaced() {
        holds("an owner that acts, {0} becomes {1}", Bounds { owner_acts: true, ..Bounds::three().sets(SWAP) });
    }
}
