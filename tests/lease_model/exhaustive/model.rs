//! The model's transitions, in a network that can deliver any past message at any time.
//!
//! One session is modelled exactly. Other hosts become active as soon as they are assigned the package, which is the
//! worst case. A renewal of any age may reach any voter at any time, which covers loss, delay, duplication and
//! reordering. Acks remain deliverable until they are too old to extend the lease.

use pkgctl::engine::lease::Rule;
use stateright::{Model, Property};

use super::state::{Bounds, DriverRule, FACTS, Fact, Voter, World};
use super::two_node::{self, Weakening};

/// A transition. A `usize` argument is a voter's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// The holder's clock and the voters' clocks advance by these numbers of ticks.
    Tick(u8, u8),
    /// A renewal of that age reaches a voter, and it acks.
    Renew(usize, u8),
    /// A renewal that asks for a shorter lease.
    RenewShorter(usize, u8),
    /// A voter's ack reaches the holder. The other arguments are its lease set and the age of its t0.
    Ack(usize, u8, u8),
    /// A voter agrees to the session's expiry.
    Agree(usize),
    /// A keeper learns the next fact of the log.
    Learn(usize),
    /// A keeper learns a lease set before the facts that precede it in the log.
    LearnAhead(usize),
    /// A keeper applies its own `VoterUp`.
    Up(usize),
    Restart(usize),
    /// A `VoterUp` is committed.
    VoterUp(usize),
    /// The next lease set is committed.
    AddSet,
    /// A keeper tells the leader that it knows the newest set.
    Confirm(usize),
    /// The oldest lease set is retired.
    Retire,
    /// A collector counts the agreements.
    Count,
    /// The session's expiry is committed, and moves the package to another host.
    Expire,
    /// The owner stops and releases the package.
    Release,
    /// The keeper loses its record of the released token.
    Forget,
    /// The keeper crashes.
    Die,
    /// A new keeper on the same host registers a session that supersedes this one.
    Supersede,
    /// The log allows longer leases.
    Longer,
    /// The holder starts to request longer (true) or shorter (false) leases.
    Ask(bool),
    /// The holder reports that its lease no longer depends on the longer ttl.
    SayShorter,
    /// The shorter ttl is committed.
    Shorter,
    /// The holder's keeper learns that two-node mode is on (true) or off (false).
    TwoNode(bool),
    /// Voter 0 powers off voter 1 and takes over.
    TakeOver,
}

impl Bounds {
    fn tick(&self, last: &World, holder: u8, voters: u8) -> World {
        let mut now = *last;
        now.lease = now.lease.saturating_sub(holder);
        now.wait = now.wait.map(|wait| wait.saturating_sub(voters));
        if self.retimes {
            let asked = if now.asks_longer { 0 } else { now.last_longer + holder };
            now.last_longer = asked.min(self.lease);
            now.first_longer = (now.first_longer + holder).min(self.lease);
        }
        for voter in &mut now.voters[..self.voters()] {
            voter.until_up = voter.until_up.saturating_sub(voters);
            voter.promise = voter.promise.saturating_sub(voters);
            voter.ack_age = (voter.ack_age + holder).min(self.lease);
            voter.barred = (voter.barred + holder).min(self.lease);
            if self.enabled.holds(Rule::SendTime) {
                voter.acks = self.older(voter.acks, holder);
            }
        }
        now
    }

    /// Ages a mask of acks by some ticks, and drops those that are too old to extend the lease.
    fn older(&self, acks: u32, by: u8) -> u32 {
        let mask = (1u32 << self.lease) - 1;
        (0..self.sets.len()).fold(0, |all, set| {
            let shift = set * usize::from(self.lease);
            all | (((acks >> shift & mask) << by) & mask) << shift
        })
    }

    pub fn may_ack(&self, world: &World, voter: usize) -> bool {
        let v = &world.voters[voter];
        let fenced = v.fenced && self.enabled.holds(Rule::Fence);
        let fresh = v.fresh && self.enabled.holds(Rule::VoterUpFirst);
        let ended = self.enabled.holds(Rule::LogRefuse) && world.knows_end(voter);
        !fenced && !fresh && !ended && !world.dead
    }

    pub fn may_agree(&self, world: &World, voter: usize) -> bool {
        let v = &world.voters[voter];
        let lapsed = v.promise == 0 || !self.enabled.holds(Rule::PromiseLapsed);
        let spared = u8::from(!world.is_longer(self, v.known));
        let up = v.until_up <= spared || !self.enabled.holds(Rule::UpForTtl);
        lapsed && up && !v.fresh && !world.knows_end(voter) && !(v.agreed && v.fenced)
    }

    /// Accepts a renewal: extends the promise and sends the ack (rules 6, 6a and 10).
    fn renewed(&self, last: &World, voter: usize, age: u8) -> Option<World> {
        let mut now = *last;
        let set = now.set_of(voter);
        if !self.replays {
            now.voters[voter].barred = age;
        }
        now.voters[voter].promise = now.voters[voter].promise.max(self.ttl);
        if self.late_acks {
            now.voters[voter].acks |= self.ack(set, age);
            return Some(now);
        }
        self.acked(&now, voter, set, age)
    }

    /// A lease that is one tick shorter is modelled as one that was requested one tick earlier.
    fn renewed_shorter(&self, last: &World, voter: usize, age: u8) -> Option<World> {
        let mut now = *last;
        let set = now.set_of(voter);
        now.voters[voter].promise = now.voters[voter].promise.max(self.ttl - 1);
        if self.late_acks {
            now.voters[voter].acks |= self.ack(set, age + 1);
            return Some(now);
        }
        self.acked(&now, voter, set, age + 1)
    }

    /// Rule 8.
    fn acked(&self, last: &World, voter: usize, set: u8, age: u8) -> Option<World> {
        let mut now = *last;
        let age = if self.enabled.holds(Rule::SendTime) { age } else { 0 };
        let ack_age = &mut now.voters[voter].ack_age;
        *ack_age = age.min(*ack_age);
        let newer = now
            .newest_acked_set
            .is_none_or(|newest_acked_set| set > newest_acked_set && self.enabled.holds(Rule::NewestSet));
        if newer {
            now.newest_acked_set = Some(set);
        }
        let newest_acked_set = now.newest_acked_set?;
        let reached = |age: u8| self.grants(&now, now.voters_where(self, |v| v.ack_age <= age), newest_acked_set);
        if let Some(age) = (0..self.lease).find(|age| reached(*age)) {
            now.lease = now.lease.max(self.lease - age);
        }
        Some(now)
    }

    /// Rule 12: a majority of every unretired lease set.
    pub fn agreed(&self, world: &World) -> bool {
        let agreed = world.voters_where(self, |v| v.agreed);
        let first = if self.enabled.holds(Rule::EverySet) { world.retired } else { world.newest() };
        (first..=world.newest()).all(|set| self.is_quorum(agreed, set, Weakening::OneAgrees))
    }

    fn voter_steps(&self, world: &World, voter: usize, steps: &mut Vec<Step>) {
        let v = &world.voters[voter];
        if self.may_ack(world, voter) {
            let ages = if self.late_renewals { self.lease } else { 1 };
            let sent = |age: &u8| (world.last_longer..=world.first_longer).contains(age);
            steps.extend((0..ages.min(v.barred)).filter(sent).map(|age| Step::Renew(voter, age)));
            if self.retimes {
                steps.extend((0..ages.min(self.lease - 1)).map(|age| Step::RenewShorter(voter, age)));
            }
        }
        let sets = 0..u8::try_from(self.sets.len()).expect("a few");
        let acks = sets.flat_map(|set| (0..self.lease).map(move |age| (set, age)));
        steps.extend(
            acks.filter(|(set, age)| v.acks & self.ack(*set, *age) != 0).map(|(set, age)| Step::Ack(voter, set, age)),
        );
        if self.may_agree(world, voter) {
            steps.push(Step::Agree(voter));
        }
        // A keeper applies its own `VoterUp` in log order with the other facts.
        match v.up_after {
            Some(after) if v.known >= after => steps.push(Step::Up(voter)),
            Some(_) | None if v.known < world.length => steps.push(Step::Learn(voter)),
            Some(_) | None => {}
        }
        if !self.enabled.drives(DriverRule::OnePrefix) && world.set_of(voter) < world.newest() {
            steps.push(Step::LearnAhead(voter));
        }
        if self.restarts.is_none_or(|most| world.restarts < most) {
            steps.push(Step::Restart(voter));
        }
        let again = !v.fresh && v.fenced && self.extra_voter_ups.is_none_or(|most| world.extra_voter_ups < most);
        if v.up_after.is_none() && (v.fresh || again) {
            steps.push(Step::VoterUp(voter));
        }
        let is_old = self.sets[usize::from(world.retired)] & (1 << voter) != 0;
        if world.retired < world.newest() && is_old && !v.confirmed && world.set_of(voter) == world.newest() {
            steps.push(Step::Confirm(voter));
        }
    }

    fn log_steps(&self, world: &World, steps: &mut Vec<Step>) {
        let room = usize::from(world.length) < FACTS;
        let newest = world.newest();
        // Rule 15: at most two unretired sets.
        if room && usize::from(newest) + 1 < self.sets.len() && world.retired == newest {
            steps.push(Step::AddSet);
        }
        let waited = world.wait == Some(0) || !self.enabled.holds(Rule::RetireWait);
        if world.retired < newest && waited {
            steps.push(Step::Retire);
        }
        if !room || world.ended() {
            return;
        }
        let checked = self.enabled.drives(DriverRule::CheckedInApply);
        if self.agreed(world) && !checked && !world.counted {
            steps.push(Step::Count);
        }
        if if checked { self.agreed(world) } else { world.counted } {
            steps.push(Step::Expire);
        }
    }

    /// Rule 4a.
    fn time_steps(&self, world: &World, steps: &mut Vec<Step>) {
        if !self.retimes || world.ended() {
            return;
        }
        let room = usize::from(world.length) < FACTS;
        let is_longer = world.is_longer(self, world.length);
        if room && (!is_longer || world.reported_shorter) {
            steps.push(Step::Longer);
        }
        let allowed = is_longer && !world.reported_shorter || !self.enabled.drives(DriverRule::LongerByLog);
        if world.asks_longer || allowed {
            steps.push(Step::Ask(!world.asks_longer));
        }
        let is_past = world.last_longer == self.lease || !self.enabled.drives(DriverRule::ShorterAfterwards);
        if is_longer && !world.asks_longer && !world.reported_shorter && is_past {
            steps.push(Step::SayShorter);
        }
        if room && world.reported_shorter {
            steps.push(Step::Shorter);
        }
    }

    fn owner_steps(&self, world: &World, steps: &mut Vec<Step>) {
        if !self.owner_acts {
            return;
        }
        if world.owns && world.lease > 0 && !world.released && !world.dead {
            steps.push(Step::Release);
        }
        if world.released && !self.enabled.holds(Rule::ReleasedToken) {
            steps.push(Step::Forget);
        }
        if !world.dead {
            steps.push(Step::Die);
        }
        if world.dead && !world.ended() && usize::from(world.length) < FACTS {
            steps.push(Step::Supersede);
        }
    }

    /// Assigns the package to another host, which becomes active immediately.
    fn reassign(&self, world: &mut World) {
        match (world.owns, self.enabled.drives(DriverRule::OwnerCheck)) {
            (true, _) => world.new_owners |= 1,
            (false, false) => world.new_owners |= 2,
            (false, true) => {}
        }
        world.owns = false;
    }

    pub fn apply_voter_step(&self, last: &World, step: Step, voter: usize) -> World {
        let mut now = *last;
        let newest = now.newest();
        let v = &mut now.voters[voter];
        match step {
            Step::Agree(_) => {
                v.fenced = true;
                // If the log has a newer `VoterUp`, the agreement names an outdated incarnation.
                v.agreed |= v.up_after.is_none();
            }
            Step::Learn(_) => v.known += 1,
            Step::LearnAhead(_) => v.ahead = newest,
            Step::Up(_) => {
                (v.fresh, v.up_after, v.fenced) = (false, None, false);
            }
            Step::Restart(_) => {
                let (acks, ack_age, agreed, confirmed) = (v.acks, v.ack_age, v.agreed, v.confirmed);
                // All renewals sent so far were addressed to the previous keeper process (rule 6a).
                let barred = if self.replays { self.lease } else { 0 };
                let life = Voter { until_up: self.ttl, fresh: true, barred, ..Voter::default() };
                *v = Voter { acks, ack_age, agreed, confirmed, ..life };
                now.restarts = now.restarts.saturating_add(u8::from(self.restarts.is_some()));
            }
            Step::VoterUp(_) => {
                v.up_after = Some(now.length);
                v.agreed &= !self.enabled.holds(Rule::CurrentIncarnation);
                let counts = self.extra_voter_ups.is_some() && !v.fresh;
                now.extra_voter_ups = now.extra_voter_ups.saturating_add(u8::from(counts));
            }
            Step::Confirm(_) => {
                v.confirmed = true;
                let confirmed = now.voters_where(self, |v| v.confirmed);
                if self.is_quorum(confirmed, now.retired, Weakening::OneConfirms) && now.wait.is_none() {
                    now.wait = Some(self.ttl);
                }
            }
            other => unreachable!("{other:?} is no voter's step"),
        }
        now
    }
}

impl Model for Bounds {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::new(self)]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let rates = if self.drift { 1..=2 } else { 1..=1 };
        steps.extend(rates.clone().flat_map(|holder| rates.clone().map(move |voters| Step::Tick(holder, voters))));
        (0..self.voters()).for_each(|voter| self.voter_steps(world, voter, steps));
        self.log_steps(world, steps);
        self.time_steps(world, steps);
        self.owner_steps(world, steps);
        self.two_node_steps(world, steps);
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut now = *last;
        let now = match step {
            Step::Tick(holder, voters) => self.tick(last, holder, voters),
            Step::Renew(voter, age) => self.renewed(last, voter, age)?,
            Step::RenewShorter(voter, age) => self.renewed_shorter(last, voter, age)?,
            Step::Longer | Step::Shorter => {
                now.write(if step == Step::Longer { Fact::Longer } else { Fact::Shorter })?;
                World { reported_shorter: false, ..now }
            }
            Step::Ask(longer) => {
                if longer && now.last_longer == self.lease {
                    now.first_longer = 0;
                }
                now.last_longer = if longer { 0 } else { now.last_longer };
                World { asks_longer: longer, ..now }
            }
            Step::SayShorter => World { reported_shorter: true, ..now },
            Step::Ack(voter, set, age) => self.acked(last, voter, set, age)?,
            Step::Agree(v)
            | Step::Learn(v)
            | Step::LearnAhead(v)
            | Step::Up(v)
            | Step::Restart(v)
            | Step::VoterUp(v)
            | Step::Confirm(v) => self.apply_voter_step(last, step, v),
            Step::AddSet => {
                now.write(Fact::Set)?;
                now
            }
            Step::Retire => {
                now.retire_before(now.retired + 1);
                now
            }
            Step::TwoNode(on) => World { two_node: on, ..now },
            Step::TakeOver => self.take_over(last)?,
            Step::Count => World { counted: true, ..now },
            Step::Expire | Step::Supersede => {
                now.write(Fact::End)?;
                self.reassign(&mut now);
                now
            }
            Step::Release => {
                now.released = true;
                self.reassign(&mut now);
                now
            }
            Step::Forget => World { released: false, ..now },
            Step::Die => World { dead: true, gone: self.enabled.drives(DriverRule::CleanFirst), ..now },
        };
        Some(now.canonical(self)).filter(|now| now != last)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(ONE_ACTOR, |_, world: &World| {
                u32::from(world.acts()) + world.new_owners.count_ones() <= 1
            }),
            Property::sometimes("a lease is held", |_, world: &World| world.lease > 0),
            Property::sometimes("the session expires", |_, world: &World| world.ended()),
            Property::sometimes("the lease time was longer and is short again", |bounds: &Bounds, world: &World| {
                !bounds.retimes || world.facts.contains(&Fact::Shorter) && world.ended()
            }),
            Property::sometimes("a lease is held by the last set", |bounds: &Bounds, world: &World| {
                world.lease > 0 && world.newest_acked_set == Some(last_of(bounds)) && world.retired == last_of(bounds)
            }),
            Property::sometimes("the session expires in the last set", |bounds: &Bounds, world: &World| {
                world.ended() && world.retired == last_of(bounds)
            }),
        ];
        properties.extend(two_node::properties(self));
        properties
    }
}

/// I1: no two hosts act for the package.
pub const ONE_ACTOR: &str = "one actor";

fn last_of(bounds: &Bounds) -> u8 {
    u8::try_from(bounds.sets.len() - 1).expect("a few")
}
