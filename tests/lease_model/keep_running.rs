//! Lease rules 24 to 27 (`--keep-running`), checked exhaustively on the production `Coverage` and `Extension`.
//!
//! `exhaustive` shows that a session expires only after its promised lease has ended, so the voters are reduced to that
//! guarantee here. Any past order can reach the keeper at any time, and any past report can be committed at any time.
//!
//! The search covers two periods of the mode.

use std::collections::BTreeSet;
use std::time::Duration;

use pkgctl::engine::base::codec;
use pkgctl::engine::lease::coverage::{Coverage, Order, Report, Stage};
use pkgctl::engine::lease::extension::Extension;
use pkgctl::engine::{HolderTime, LogIndex, SessionId};
use stateright::{Checker, HasDiscoveries, Model, Property};

const ONE_ACTOR: &str = "the owner never acts after a takeover";
const SESSION: SessionId = SessionId(1);
/// Times are relative to the present, which keeps the state space finite.
const NOW: HolderTime = HolderTime(0);
const LEASE: u64 = 3;
/// Enough for on, off, on, off.
const SWITCHES: u8 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    CoveredSessionsDoNotExpire,
    ExtendOnlyWhenCovered,
    OlderOrdersAreIgnored,
    UpgradesKeepTheExtension,
    ExpiredLeasesAreNotExtended,
    PromisesBeforeAcknowledgement,
    OlderReportsAreRejected,
    CoverageOutlastsTheMode,
    ConfirmedNodesAreOff,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    index: u64,
    switches: u8,
    coverage: Coverage,
    orders: BTreeSet<Order>,
    reports: BTreeSet<Report>,
    extension: Extension,
    promised: HolderTime,
    powered_off: bool,
    /// Another node has taken over and acts at once.
    taken_over: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Switch(bool),
    Commit(Report),
    Deliver(Order),
    /// The keeper runs. It is frozen for as long as this step is not taken.
    Run,
    Upgrade,
    Renew,
    Tick,
    PowerOff,
    ConfirmOff,
    Expire,
    /// The keeper has reported its session as over; the new session is committed at any later time.
    Supersede,
}

impl World {
    fn has_lease(&self) -> bool {
        !self.powered_off && self.extension.until.max(Some(self.promised)) > Some(NOW)
    }

    /// Completes a log entry that changed the coverage.
    fn append(&mut self, without: Option<Rule>) {
        self.index += 1;
        let mut order = self.coverage.order(SESSION, LogIndex(self.index));
        order.extend |= without == Some(Rule::ExtendOnlyWhenCovered) && self.coverage.is_on();
        self.orders.insert(order);
    }
}

struct KeepRunning {
    without: Option<Rule>,
}

impl KeepRunning {
    fn drops(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }

    fn run_keeper(&self, world: &mut World) {
        let resumes = self.drops(Rule::ExpiredLeasesAreNotExtended) && !world.has_lease() && !world.powered_off;
        let promised = if resumes { HolderTime(1) } else { world.promised };
        world.extension.advance(NOW, promised, Duration::from_nanos(LEASE));
        let until = world.extension.until.filter(|_| !self.drops(Rule::PromisesBeforeAcknowledgement));
        world.reports.extend(Extension { until, ..world.extension }.report());
    }
}

impl Model for KeepRunning {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World { promised: HolderTime(LEASE), ..World::default() }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let is_on = world.coverage.is_on();
        steps.push(Step::Tick);
        if !world.powered_off {
            steps.extend([Step::Run, Step::Upgrade, Step::PowerOff]);
            steps.extend(world.orders.iter().copied().map(Step::Deliver));
        }
        if world.taken_over {
            return;
        }
        let ready = Report { session: SESSION, index: LogIndex(world.index), stage: Stage::Ready };
        let may_expire = !world.coverage.covers(SESSION) || self.drops(Rule::CoveredSessionsDoNotExpire);
        let enabled = [
            (Step::Switch(!is_on), world.switches < SWITCHES),
            (Step::Commit(ready), !world.powered_off),
            (Step::Renew, world.has_lease()),
            (Step::ConfirmOff, world.powered_off || self.drops(Rule::ConfirmedNodesAreOff)),
            (Step::Expire, world.promised == NOW && may_expire),
            (Step::Supersede, !world.has_lease()),
        ];
        steps.extend(enabled.into_iter().filter(|(_, is_enabled)| *is_enabled).map(|(step, _)| step));
        steps.extend(world.reports.iter().copied().map(Step::Commit));
    }

    fn next_state(&self, before: &World, step: Step) -> Option<World> {
        let mut world = before.clone();
        match step {
            Step::Switch(on) => {
                world.switches += 1;
                world.coverage.switch(on, LogIndex(world.index + 1));
                if !on && self.drops(Rule::CoverageOutlastsTheMode) {
                    world.coverage.remove(SESSION);
                }
                world.append(self.without);
            }
            Step::Commit(mut report) => {
                if self.drops(Rule::OlderReportsAreRejected) {
                    report.index = LogIndex(world.index);
                }
                world.coverage.record(report).then(|| world.append(self.without))?;
            }
            Step::Deliver(order) if self.drops(Rule::OlderOrdersAreIgnored) => world.extension.order = Some(order),
            Step::Deliver(order) => world.extension.receive(order),
            Step::Run => self.run_keeper(&mut world),
            Step::Upgrade if self.drops(Rule::UpgradesKeepTheExtension) => world.extension.order = None,
            Step::Upgrade => world.extension = codec::decode(&codec::encode(&world.extension)).unwrap(),
            Step::Renew => world.promised = HolderTime(LEASE),
            Step::Tick => {
                for time in world.extension.until.iter_mut().chain([&mut world.promised]) {
                    time.0 = time.0.saturating_sub(1);
                }
            }
            Step::PowerOff => (world.powered_off, world.extension) = (true, Extension::default()),
            Step::ConfirmOff => world.coverage.remove(SESSION).then(|| world.append(self.without))?,
            Step::Expire | Step::Supersede => world.taken_over = true,
        }
        // A report that is outdated stays outdated, so keeping it would only multiply the states.
        if !self.drops(Rule::OlderReportsAreRejected) {
            let switched = world.coverage.switched();
            world.reports.retain(|report| report.index >= switched);
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_ACTOR, |_, world: &World| !(world.taken_over && world.has_lease())),
            Property::sometimes("the owner runs without promises", |_, world: &World| {
                world.has_lease() && world.promised == NOW
            }),
            Property::sometimes("a running owner acknowledges the end of the second period", |_, world: &World| {
                let has_ended = world.reports.iter().any(|report| report.stage == Stage::Ended);
                world.switches == SWITCHES && has_ended && world.has_lease() && !world.coverage.covers(SESSION)
            }),
        ]
    }
}

#[test]
fn no_node_takes_over_while_the_owner_extends_its_lease() {
    let checked = KeepRunning { without: None }.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn dropping_any_rule_causes_split_brain() {
    for rule in [
        Rule::CoveredSessionsDoNotExpire,
        Rule::ExtendOnlyWhenCovered,
        Rule::OlderOrdersAreIgnored,
        Rule::UpgradesKeepTheExtension,
        Rule::ExpiredLeasesAreNotExtended,
        Rule::PromisesBeforeAcknowledgement,
        Rule::OlderReportsAreRejected,
        Rule::CoverageOutlastsTheMode,
        Rule::ConfirmedNodesAreOff,
    ] {
        let stop = HasDiscoveries::AnyOf([ONE_ACTOR].into_iter().collect());
        let checked = KeepRunning { without: Some(rule) }.checker().finish_when(stop).spawn_bfs().join();
        let path = checked.discovery(ONE_ACTOR).unwrap_or_else(|| panic!("{rule:?} is not needed"));
        println!("without {rule:?}: {:?}", path.into_actions());
    }
}
