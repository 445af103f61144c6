//! A breadth-first search that checks safety in every state, and that recovery is possible from it. It does not use
//! stateright, because a recovery may exceed the bounds, and because its result is cached.

use std::collections::{BTreeSet, VecDeque};

use super::model::{Bounds, Command, Step, Violation, Weakening};
use super::state::{Session, THIRD, World};

/// A recovery that takes more steps counts as stuck.
const RECOVERY_STEPS_MAX: usize = 80;

/// A step, and the node that takes it.
type Action = (usize, Step);

#[derive(Debug)]
pub struct Counterexample {
    pub violation: Violation,
    pub trace: Vec<Action>,
}

/// Returns the number of reachable states, counting mirror images once.
pub fn explore(bounds: Bounds) -> Result<usize, Counterexample> {
    let actions: Vec<Action> = (0..2).flat_map(|me| bounds.steps(me).into_iter().map(move |step| (me, step))).collect();
    let mut checks = Checks::new(bounds);
    let mut seen = BTreeSet::from([World::new().fingerprint(0), World::new().fingerprint(1)]);
    let mut parents = vec![None];
    let mut queue = VecDeque::from([(0, World::new())]);
    while let Some((index, world)) = queue.pop_front() {
        checks.check(&world).map_err(|violation| counterexample(violation, &parents, parents[index]))?;
        for &(me, step) in &actions {
            if !bounds.is_enabled(&world, me, step) {
                continue;
            }
            let parent = Some((index, (me, step)));
            let mut next = world;
            bounds.take(&mut next, me, step).map_err(|violation| counterexample(violation, &parents, parent))?;
            if next.depth() > bounds.depth {
                continue;
            }
            next.normalize();
            if seen.insert(next.fingerprint(0)) {
                seen.insert(next.fingerprint(1));
                queue.push_back((parents.len(), next));
                parents.push(parent);
            }
        }
    }
    Ok(parents.len())
}

/// The index of a state's predecessor, and the action taken there.
type Parent = Option<(usize, Action)>;

fn counterexample(violation: Violation, parents: &[Parent], mut last: Parent) -> Counterexample {
    let mut trace = Vec::new();
    while let Some((index, action)) = last {
        trace.insert(0, action);
        last = parents[index];
    }
    Counterexample { violation, trace }
}

struct Checks {
    bounds: Bounds,
    rejoin: Recovery,
    failover: [Recovery; 2],
}

impl Checks {
    fn new(bounds: Bounds) -> Self {
        Self { bounds, rejoin: Recovery::rejoin(), failover: [0, 1].map(Recovery::failover) }
    }

    fn check(&mut self, world: &World) -> Result<(), Violation> {
        let bounds = &self.bounds;
        for me in 0..2 {
            if bounds.runs(world, me) {
                if world.committed.last().sessions[me] != Session::Live {
                    return Err(Violation::TwoOwners);
                }
                let mut alone = *world;
                alone.power_cycle(1 - me);
                if !bounds.runs(&alone, me) {
                    return Err(Violation::OwnerStops);
                }
            }
            let serves = |world: &World| {
                let node = &world.nodes[me];
                node.leads && node.log.last().voters == [1 << me; 2] && bounds.runs(world, me)
            };
            if bounds.weakening.is_none()
                && bounds.is_current(world, me)
                && !self.failover[me].reaches(bounds, *world, serves)
            {
                return Err(Violation::NoFailover);
            }
        }
        // A weakened safety rule must cause more harm than a failure to rejoin.
        let checks_rejoin = bounds.weakening.is_none() || bounds.has(Weakening::NoPromotion);
        let is_pair = |world: &World| bounds.is_current(world, 0) && bounds.is_current(world, 1);
        if checks_rejoin && !self.rejoin.reaches(bounds, *world, is_pair) {
            return Err(Violation::NoRejoin);
        }
        Ok(())
    }
}

/// A schedule without failures, which always takes the first of its actions that is enabled.
struct Recovery {
    actions: Vec<Action>,
    /// The states on earlier successful runs.
    recoverable: BTreeSet<u64>,
}

impl Recovery {
    /// The nodes are connected, and nobody fences.
    fn rejoin() -> Self {
        use {Command::*, Step::*};
        let mut steps = vec![LearnTerm, Replicate, Commit(0), Commit(1), Commit(THIRD)];
        steps.extend([Blank, Register(0), Register(1), FinishChange, Promote(0), Promote(1)].map(Append));
        steps.extend([Demote(THIRD), ForgetThird, SetTwoNode(true)].map(Append));
        steps.extend([Elect(0), Elect(1), Elect(THIRD)]);
        let actions = steps.into_iter().flat_map(|step| [(0, step), (1, step)]).collect();
        Self { actions, recoverable: BTreeSet::new() }
    }

    /// The node gets no help from its peer. Restarting the agent discards an attempt that P6 rejects.
    fn failover(me: usize) -> Self {
        use {Command::*, Step::*};
        let steps =
            [Commit(me), Elect(me), Append(Blank), Append(Register(me)), TakeOver, SeePeerOff, Fence, RestartAgent];
        Self { actions: steps.map(|step| (me, step)).into(), recoverable: BTreeSet::new() }
    }

    fn reaches(&mut self, bounds: &Bounds, mut world: World, goal: impl Fn(&World) -> bool) -> bool {
        let mut path = Vec::new();
        while !goal(&world) {
            let fingerprint = world.fingerprint(0);
            if self.recoverable.contains(&fingerprint) {
                break;
            }
            path.push(fingerprint);
            let next = self.actions.iter().find(|(me, step)| bounds.is_enabled(&world, *me, *step));
            let Some(&(me, step)) = next else { return false };
            if path.len() > RECOVERY_STEPS_MAX || bounds.take(&mut world, me, step).is_err() {
                return false;
            }
            world.normalize();
        }
        self.recoverable.extend(path);
        true
    }
}
