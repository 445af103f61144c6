//! The model's transitions: Raft with joint consensus, and the takeover.

use super::state::{Attempt, Entry, Session, THIRD, World};

/// A deliberate error in one rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weakening {
    /// P1: a lease needs both acks.
    BothAcks,
    /// P1: one agreement expires a session.
    OneAgrees,
    /// P2: the vote is removed without joint consensus.
    SingleStep,
    /// P3: the learner is not promoted.
    NoPromotion,
    /// P4: a session from an earlier boot counts, as it would if a container's boots were told apart by `boot_id` alone.
    AnyBoot,
    /// P4: an uncommitted session counts.
    UnappliedSession,
    /// P4: one voter set of a joint membership is enough.
    AnyVoterSet,
    /// P4: the applied membership counts instead of the newest.
    AppliedVoters,
    /// P4: a third member does not prevent a takeover.
    ThirdIgnored,
    /// P5: a node that is not current may fence.
    FenceFirst,
    /// P5: the power state is not verified.
    Unverified,
    /// P6: P4 is not checked again.
    NoRecheck,
    /// P6: the peer's registration is not compared.
    OldProof,
    /// P6: a session of the peer is overlooked once it has expired.
    LiveSessionOnly,
    /// P7: entries that are not known to be committed are dropped.
    DropTail,
    /// P7: the takeover reuses the term.
    SameTerm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    TwoOwners,
    CommitLost,
    LogsDiverge,
    /// A node that lacks committed entries powers off the node that has them.
    StaleNodeFences,
    /// The peer's failure stops a node's packages.
    OwnerStops,
    NoFailover,
    NoRejoin,
}

/// A step of node 0 or 1. A `usize` argument is the node that it concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Reboot,
    RestartAgent,
    /// Both daemons restart within one boot. The node's record of its `Register` remains.
    RestartKeeper,
    LearnTerm,
    /// Wins an election with its own vote and that of this node, which may be itself.
    Elect(usize),
    /// Sends the peer one entry and the commit index.
    Replicate,
    /// Commits with its own copy and that of this node, which may be itself.
    Commit(usize),
    Append(Command),
    Fence,
    SeePeerOff,
    /// The agent crashes between the vote and the snapshot of P7.
    StoreVoteOnly,
    TakeOver,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// The first entry of a term.
    Blank,
    Write,
    Register(usize),
    Expire(usize),
    SetTwoNode(bool),
    AddThird,
    ForgetThird,
    Promote(usize),
    Demote(usize),
    /// Leaves joint consensus.
    FinishChange,
}

/// Events that a search can add to failures, elections, writes, registrations, promotions and takeovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Demotion,
    Expiry,
    KeeperRestart,
    ModeSwitch,
    ThirdNode,
}

/// The configuration and limits of one search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The limit on [`World::depth`].
    pub depth: usize,
    pub features: &'static [Feature],
    pub weakening: Option<Weakening>,
}

impl Bounds {
    pub fn has(&self, weakening: Weakening) -> bool {
        self.weakening == Some(weakening)
    }

    /// The steps that the search tries in every state.
    pub fn steps(&self, me: usize) -> Vec<Step> {
        use {Command::*, Step::*};
        let peer = 1 - me;
        let mut steps =
            vec![Reboot, RestartAgent, LearnTerm, Elect(me), Elect(peer), Replicate, Commit(me), Commit(peer)];
        steps.extend([Fence, SeePeerOff, StoreVoteOnly, TakeOver]);
        steps.extend([Blank, Write, Register(me), Register(peer), Promote(peer), FinishChange].map(Append));
        for feature in self.features {
            match feature {
                Feature::Demotion => steps.push(Append(Demote(peer))),
                Feature::Expiry => steps.extend([Expire(me), Expire(peer)].map(Append)),
                Feature::KeeperRestart => steps.push(RestartKeeper),
                Feature::ModeSwitch => steps.extend([SetTwoNode(false), SetTwoNode(true)].map(Append)),
                Feature::ThirdNode => {
                    steps.extend([Elect(THIRD), Commit(THIRD)]);
                    steps.extend([AddThird, Promote(THIRD), Demote(THIRD), ForgetThird].map(Append));
                }
            }
        }
        steps
    }

    /// Whether the node may be running packages (P1).
    pub fn runs(&self, world: &World, me: usize) -> bool {
        let sessions = world.nodes[me].applied_state().sessions;
        sessions[me] == Session::Live && (!self.has(Weakening::BothAcks) || sessions[1 - me] == Session::Live)
    }

    /// P4, as in `State::check_current`.
    pub fn is_current(&self, world: &World, me: usize) -> bool {
        let whole = world.nodes[me].log.last();
        let applied = world.nodes[me].applied_state();
        let is_pair = whole.two_node && (!whole.has_third || self.has(Weakening::ThirdIgnored));
        let known = if self.has(Weakening::UnappliedSession) { whole } else { applied };
        let is_registered = known.sessions[me] != Session::Unregistered || self.has(Weakening::AnyBoot);
        let membership = if self.has(Weakening::AppliedVoters) { applied } else { whole };
        let votes =
            if self.has(Weakening::AnyVoterSet) { membership.in_any_set(me) } else { membership.in_every_set(me) };
        is_pair && is_registered && votes
    }

    /// P6, as in `Takeover::recheck`. A real `Registration` distinguishes more states, so it passes less often.
    fn passes_recheck(&self, world: &World, me: usize) -> bool {
        let Attempt::Proved(before) = world.nodes[me].attempt else { return false };
        let now = world.nodes[me].log.last().sessions[1 - me];
        let is_overlooked =
            self.has(Weakening::OldProof) || self.has(Weakening::LiveSessionOnly) && now == Session::Expired;
        (now == before || is_overlooked) && (self.is_current(world, me) || self.has(Weakening::NoRecheck))
    }

    pub fn is_enabled(&self, world: &World, me: usize, step: Step) -> bool {
        let node = &world.nodes[me];
        let peer = &world.nodes[1 - me];
        match step {
            Step::Reboot | Step::RestartKeeper => true,
            Step::RestartAgent => node.leads || node.attempt != Attempt::Idle,
            Step::LearnTerm => peer.term > node.term,
            Step::Elect(voter) => !node.leads && wins_election(world, me, voter),
            Step::Replicate => {
                // P9.
                let refuses = peer.applied_state().two_node && peer.log.last().voters == [1 << (1 - me); 2];
                node.leads
                    && !refuses
                    && peer.term <= node.term
                    && (peer.term < node.term
                        || peer.applied < node.applied
                        || node.log.matched(&peer.log) < node.log.length)
            }
            Step::Commit(voter) => node.leads && committable(world, me, voter).is_some(),
            Step::Append(command) => node.leads && self.entry_for(world, me, command).is_some(),
            Step::Fence => {
                node.attempt == Attempt::Idle && (self.is_current(world, me) || self.has(Weakening::FenceFirst))
            }
            Step::SeePeerOff => node.attempt == Attempt::Begun,
            Step::StoreVoteOnly | Step::TakeOver => self.passes_recheck(world, me),
        }
    }

    /// The entry that a leader appends for the command, if the command is possible.
    fn entry_for(&self, world: &World, me: usize, command: Command) -> Option<Entry> {
        let node = &world.nodes[me];
        let last = node.log.last();
        if last.term < node.term {
            return (command == Command::Blank).then_some(Entry { term: node.term, ..last });
        }
        let [old, new] = last.voters;
        let is_committed = node.applied_state().voters == last.voters && node.applied_state().term == node.term;
        let may_change = is_committed && old == new;
        match command {
            Command::Blank => None,
            Command::Write => Some(last),
            Command::Register(of) => (last.sessions[of] != Session::Live).then(|| last.with_session(of, Session::Live)),
            Command::Expire(of) => matches!(last.sessions[of], Session::Live | Session::Lapsed)
                .then(|| last.with_session(of, Session::Expired)),
            Command::SetTwoNode(on) => (last.two_node != on).then_some(Entry { two_node: on, ..last }),
            Command::AddThird => (!last.has_third).then_some(Entry { has_third: true, ..last }),
            Command::ForgetThird => {
                (last.has_third && !last.in_any_set(THIRD)).then_some(Entry { has_third: false, ..last })
            }
            Command::Promote(learner) => {
                let is_learner = !last.in_any_set(learner) && (learner != THIRD || last.has_third);
                let is_due = may_change && is_learner && !self.has(Weakening::NoPromotion);
                is_due.then_some(Entry { voters: [old, old | 1 << learner], ..last })
            }
            Command::Demote(voter) => {
                let rest = old & !(1 << voter);
                let voters = [if self.has(Weakening::SingleStep) { rest } else { old }, rest];
                (may_change && last.in_any_set(voter) && last.in_any_set(me)).then_some(Entry { voters, ..last })
            }
            Command::FinishChange => (is_committed && old != new).then_some(Entry { voters: [new; 2], ..last }),
        }
    }

    /// Takes a step that is enabled.
    pub fn take(&self, world: &mut World, me: usize, step: Step) -> Result<(), Violation> {
        let peer = 1 - me;
        match step {
            Step::Reboot => world.power_cycle(me),
            Step::RestartAgent => world.nodes[me].restart_agent(),
            Step::RestartKeeper => {
                world.lapse(me);
                world.nodes[me].restart_agent();
            }
            Step::LearnTerm => follow(world, me, world.nodes[peer].term),
            Step::Elect(voter) => {
                world.nodes[me].term += 1;
                follow(world, voter, world.nodes[me].term);
                world.nodes[me].leads = true;
            }
            Step::Replicate => replicate(world, me)?,
            Step::Commit(voter) => {
                let length = committable(world, me, voter).expect("enabled");
                if voter == THIRD {
                    world.third_term = world.nodes[me].term;
                    world.third_end = world.nodes[me].log.end();
                }
                commit(world, me, length)?;
            }
            Step::Append(command) => {
                let entry = self.entry_for(world, me, command).expect("enabled");
                if let Command::Expire(holder) = command
                    && !self.has(Weakening::OneAgrees)
                {
                    world.lapse(holder);
                }
                world.nodes[me].log.push(entry);
            }
            Step::Fence => {
                // Other weakenings must cause more harm than a needless power-off.
                let is_checked = self.weakening.is_none() || self.has(Weakening::FenceFirst);
                if is_checked && !world.nodes[me].log.extends(&world.committed) {
                    return Err(Violation::StaleNodeFences);
                }
                world.nodes[me].attempt = Attempt::Begun;
            }
            Step::SeePeerOff => {
                if !self.has(Weakening::Unverified) {
                    world.power_cycle(peer);
                }
                // The agent reads this before it fences. Either way, the power-off makes it that of an earlier boot.
                world.nodes[me].attempt = Attempt::Proved(world.nodes[me].log.last().sessions[peer]);
            }
            Step::StoreVoteOnly => self.store_vote(world, me),
            Step::TakeOver => self.take_over(world, me)?,
        }
        Ok(())
    }

    fn store_vote(&self, world: &mut World, me: usize) {
        world.nodes[me].term += u8::from(!self.has(Weakening::SameTerm));
        world.nodes[me].restart_agent();
    }

    /// P7. A snapshot counts as committed. The peer's session expires at once, which is the worst case.
    fn take_over(&self, world: &mut World, me: usize) -> Result<(), Violation> {
        self.store_vote(world, me);
        let node = &mut world.nodes[me];
        if self.has(Weakening::DropTail) {
            node.log.length = node.applied;
        }
        let mut entry = Entry { term: node.term, voters: [1 << me; 2], ..node.log.last() };
        if entry.sessions[1 - me] == Session::Live {
            entry.sessions[1 - me] = Session::Expired;
        }
        node.log.push(entry);
        let length = node.log.length;
        commit(world, me, length)
    }
}

fn follow(world: &mut World, node: usize, term: u8) {
    if node == THIRD {
        world.third_term = term;
    } else {
        world.nodes[node].term = term;
        world.nodes[node].leads = false;
    }
}

/// As in openraft, a node stands if it is a voter in its newest or its committed membership. With only the former, a
/// leader that restarts while it completes its own demotion would leave the pair unable to elect anyone.
fn wins_election(world: &World, me: usize, voter: usize) -> bool {
    let node = &world.nodes[me];
    let last = node.log.last();
    let (term, end) = match world.nodes.get(voter) {
        Some(voter) => (voter.term, voter.log.end()),
        None => (world.third_term, world.third_end),
    };
    let is_granted = last.in_any_set(voter) && term <= node.term && end <= node.log.end();
    let stands = last.in_any_set(me) || node.applied_state().in_any_set(me);
    stands && is_granted && last.is_quorum(1 << me | 1 << voter)
}

/// The length up to which a leader can newly commit. The peer's acknowledgement can arrive after its death.
fn committable(world: &World, me: usize, voter: usize) -> Option<usize> {
    let node = &world.nodes[me];
    let last = node.log.last();
    if !last.in_any_set(voter) || !last.is_quorum(1 << me | 1 << voter) {
        return None;
    }
    let length = match world.nodes.get(voter) {
        Some(voter) => node.log.matched(&voter.log),
        None => (world.third_term <= node.term).then_some(node.log.length)?,
    };
    (length > node.applied && node.log.entries()[length - 1].term == node.term).then_some(length)
}

fn commit(world: &mut World, me: usize, length: usize) -> Result<(), Violation> {
    world.nodes[me].applied = length;
    let log = world.nodes[me].log.prefix(length);
    if log.extends(&world.committed) {
        world.committed = log;
    }
    if world.committed.extends(&log) { Ok(()) } else { Err(Violation::CommitLost) }
}

fn replicate(world: &mut World, me: usize) -> Result<(), Violation> {
    let leader = world.nodes[me];
    follow(world, 1 - me, leader.term);
    let follower = &mut world.nodes[1 - me];
    let matched = leader.log.matched(&follower.log);
    if let Some(entry) = leader.log.entries().get(matched) {
        if matched < follower.applied {
            return Err(Violation::CommitLost);
        }
        follower.log.length = matched;
        follower.log.push(*entry);
    }
    follower.applied = follower.applied.max(leader.applied.min(matched + 1));
    if world.committed.extends(&follower.log.prefix(follower.applied)) { Ok(()) } else { Err(Violation::LogsDiverge) }
}
