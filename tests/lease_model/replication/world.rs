//! The abstract servers, their disks and the watched write.

use super::log::{Logs, Proposal, Summary};
use super::{Bounds, COPIES_MAX, Rule};

#[derive(Clone, Copy, Debug, Default)]
pub struct World {
    pub log: usize,
    servers: [Server; COPIES_MAX],
    /// The claimant's controller still has the binding that the claim names.
    is_bound: bool,
    /// The node of an `Admit` that is in flight.
    admission: Option<usize>,
    pub write: Write,
    pub has_lost_disk: bool,
}

/// A server acts on the last orders that it received, however old they are. Sets of nodes are bit masks.
#[derive(Clone, Copy, Debug, Default)]
struct Server {
    is_primary: bool,
    /// The wait set as ordered.
    wait_for: u8,
    /// The wait set in force.
    waits: u8,
    upstream: Option<usize>,
    permit: Permit,
    /// It has carried out the rebuild that the log names.
    is_rebuilt: bool,
    /// Its disk is not the one that the log names.
    is_replaced: bool,
    has_write: bool,
}

/// An unused permission to overwrite the copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Permit {
    #[default]
    None,
    Latest,
    Older,
}

#[derive(Clone, Copy, Debug, Default)]
pub enum Write {
    #[default]
    Unwritten,
    Pending {
        on: usize,
        confirmed: u8,
    },
    Acknowledged,
}

/// What one node does, or what happens to it.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Commit(Proposal),
    ReceiveOrders,
    EnforceWaitSet,
    /// The node flushes the primary's barrier, and `Admit` is sent.
    PassBarrier,
    Write,
    Flush,
    Acknowledge,
    Overwrite,
    Crash,
    ReplaceDisk,
    PromoteUnclaimed,
    StopWaitingForIt,
    ReceiveOrdersOfClaim,
    FollowOldPrimary,
}

impl World {
    /// Packs the state, because derived comparisons are several times slower in a debug build.
    pub fn key(&self) -> u128 {
        let node = |node: Option<usize>| node.map_or(3, |at| at as u128);
        let write = match self.write {
            Write::Unwritten => 0,
            Write::Acknowledged => 1,
            Write::Pending { on, confirmed } => 32 | (on as u128) << 3 | confirmed as u128,
        };
        let flags = (self.is_bound as u128) << 1 | self.has_lost_disk as u128;
        let mut key = (self.log as u128) << 10 | write << 4 | node(self.admission) << 2 | flags;
        for it in &self.servers {
            let flags = (it.is_primary as u8) << 3
                | (it.is_rebuilt as u8) << 2
                | (it.is_replaced as u8) << 1
                | it.has_write as u8;
            let (sets, rest) = (it.wait_for << 3 | it.waits, (it.permit as u8) << 4 | flags);
            key = key << 14 | (sets as u128) << 8 | (rest as u128) << 2 | node(it.upstream);
        }
        key
    }

    /// The claimant, if it has been promoted and still runs.
    pub fn primary(&self, log: &Summary) -> Option<usize> {
        log.claimant.filter(|at| self.servers[*at].is_primary)
    }

    pub fn violation(&self, log: &Summary) -> Option<&'static str> {
        let Write::Acknowledged = self.write else { return None };
        if self.primary(log).is_some_and(|at| !self.servers[at].has_write) {
            return Some("the primary lacks an acknowledged write (I7)");
        }
        let keeps =
            |at: usize| log.in_sync & 1 << at != 0 && self.servers[at].has_write && !self.servers[at].is_replaced;
        (!self.has_lost_disk && !(0..COPIES_MAX).any(keeps)).then_some("no promotable copy has an acknowledged write")
    }

    /// The server comes back as a replica. None if that ends the pending write: nothing is owed then, and the same run
    /// without the write is explored too.
    fn crash(mut self, log: &Summary, at: usize) -> Option<Self> {
        if matches!(self.write, Write::Pending { on, .. } if on == at) {
            return None;
        }
        self.servers[at] = Server { is_primary: false, wait_for: 0, waits: 0, ..self.servers[at] };
        self.is_bound &= log.claimant != Some(at);
        Some(self)
    }

    fn promote(&mut self, at: usize) {
        self.servers[at] = Server { is_primary: true, upstream: None, permit: Permit::None, ..self.servers[at] };
    }
}

pub struct Model {
    pub logs: Logs,
    bounds: Bounds,
    without: Option<Rule>,
}

impl Model {
    pub fn new(bounds: Bounds, without: Option<Rule>) -> Self {
        Self { logs: Logs::new(bounds.copies, without), bounds, without }
    }

    /// The steps to try for each node.
    pub fn steps(&self) -> Vec<Step> {
        use Proposal::{Admit, Assign, Claim, DropSilent, DropUnfit, Join, Rebuild, Release, Replace};
        let mut steps = Vec::from([Assign, Release, Claim, Join, Admit, DropSilent, DropUnfit].map(Step::Commit));
        steps.extend([Step::ReceiveOrders, Step::EnforceWaitSet, Step::PassBarrier, Step::Crash]);
        steps.extend([Step::Write, Step::Flush, Step::Acknowledge]);
        if self.bounds.erases_disks {
            steps.extend([Step::Commit(Rebuild), Step::Commit(Replace), Step::Overwrite, Step::ReplaceDisk]);
        }
        let faulty = [
            (Rule::ClaimPrecedesPromotion, Step::PromoteUnclaimed),
            (Rule::DropPrecedesShrinking, Step::StopWaitingForIt),
            (Rule::OlderOrdersAreIgnored, Step::ReceiveOrdersOfClaim),
            (Rule::ReplicasFollowTheNewestClaim, Step::FollowOldPrimary),
        ];
        steps.extend(faulty.into_iter().filter(|(rule, _)| self.drops(*rule)).map(|(_, step)| step));
        steps
    }

    fn drops(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }

    /// None if the step is not possible.
    pub fn next(&mut self, before: &World, log: &Summary, step: Step, at: usize) -> Option<World> {
        let (mut world, me, bit) = (*before, &before.servers[at], 1_u8 << at);
        match step {
            Step::Commit(proposal) => return self.commit(before, log, proposal, at),
            Step::ReceiveOrders => return self.receive_orders(before, log, at),
            Step::PassBarrier if log.members & !log.in_sync & bit != 0 => return self.pass_barrier(before, log, at),
            Step::EnforceWaitSet if me.waits != me.wait_for => world.servers[at].waits = me.wait_for,
            Step::Write if me.is_primary && matches!(before.write, Write::Unwritten) => {
                (world.write, world.servers[at].has_write) = (Write::Pending { on: at, confirmed: 0 }, true);
            }
            Step::Flush => {
                let source = &before.servers[me.upstream?];
                world.servers[at].has_write = (source.is_primary && source.has_write).then_some(true)?;
                if let Write::Pending { on, confirmed } = &mut world.write
                    && me.upstream == Some(*on)
                {
                    *confirmed |= bit;
                }
            }
            Step::Acknowledge => {
                let Write::Pending { on, confirmed } = before.write else { return None };
                let is_any_enough = me.waits & confirmed != 0 && self.drops(Rule::CommitsWaitForAll);
                world.write =
                    (on == at && (me.waits & !confirmed == 0 || is_any_enough)).then_some(Write::Acknowledged)?;
            }
            Step::Overwrite if me.permit != Permit::None && before.servers[me.upstream?].is_primary => {
                let (is_rebuilt, is_replaced) = (me.permit == Permit::Latest, log.members & bit != 0);
                world.servers[at] = Server { permit: Permit::None, is_rebuilt, is_replaced, has_write: false, ..*me };
            }
            Step::Crash if me.is_primary || before.is_bound && log.claimant == Some(at) => return world.crash(log, at),
            Step::ReplaceDisk if !before.has_lost_disk && log.members & bit != 0 => {
                world.servers[at] = Server { is_replaced: true, has_write: false, ..*me };
                world.has_lost_disk = true;
                return world.crash(log, at);
            }
            // The first claim also records the copy's id, and skipping that would drop R2 as well.
            Step::PromoteUnclaimed if log.owner == Some(at) && log.in_sync & bit != 0 && !me.is_replaced => {
                log.claimant?;
                world.promote(at);
            }
            Step::StopWaitingForIt if before.admission.is_none() => {
                world.servers[before.primary(log)?].wait_for &= !bit
            }
            // The orders that follow a claim have an empty wait set.
            Step::ReceiveOrdersOfClaim if me.is_primary => world.servers[at].wait_for = 0,
            Step::FollowOldPrimary if !me.is_primary => {
                let is_old = |other: &usize| before.servers[*other].is_primary && log.claimant != Some(*other);
                world.servers[at].upstream = Some((0..COPIES_MAX).find(is_old)?);
            }
            _ => return None,
        }
        Some(world)
    }

    /// Only the proposer's own knowledge limits what is proposed. Everything else is for the state machine to refuse.
    fn commit(&mut self, before: &World, log: &Summary, proposal: Proposal, at: usize) -> Option<World> {
        let me = &before.servers[at];
        let proposal = match proposal {
            Proposal::Claim if log.owner != Some(at) || me.is_primary || before.is_bound => return None,
            Proposal::Claim if me.is_replaced && !self.drops(Rule::DiskMatchesTheLog) => Proposal::ClaimReplaced,
            Proposal::Join if me.upstream.is_none() || me.upstream != log.claimant => return None,
            Proposal::Join if me.is_rebuilt => Proposal::JoinRebuilt,
            Proposal::Admit if before.admission != Some(at) => return None,
            _ => proposal,
        };
        let commit = self.logs.propose(before.log, proposal, at)?;
        let (mut world, log) = (World { log: commit.log, ..*before }, self.logs.summary(commit.log));
        let me = &mut world.servers[at];
        match proposal {
            Proposal::Claim | Proposal::ClaimReplaced => (world.is_bound, me.is_replaced) = (true, false),
            Proposal::Admit => world.admission = None,
            Proposal::Rebuild | Proposal::Replace => me.is_rebuilt = false,
            _ => {}
        }
        let is_superseded = matches!(proposal, Proposal::Rebuild | Proposal::Replace) || !log.orders[at].rebuild;
        if me.permit == Permit::Latest && is_superseded {
            me.permit = Permit::Older;
        }
        // A late entry is refused. Without R7, it is applied as if it named the current revision.
        if commit.raises_revision && !self.drops(Rule::EntriesNameTheirRevision) {
            world.admission = None;
        }
        // Forgetting what can no longer matter merges equivalent states.
        world.is_bound &= log.claimant.is_some_and(|claimant| log.orders[claimant].promote);
        for (at, server) in world.servers.iter_mut().enumerate() {
            server.is_replaced &= log.members & 1 << at != 0;
            server.is_rebuilt &= log.orders[at].rebuild;
        }
        Some(world)
    }

    /// Mirrors `replica::controller`. Orders that arrive late equal orders that arrive at once and are obeyed late.
    fn receive_orders(&self, before: &World, log: &Summary, at: usize) -> Option<World> {
        let (mut world, me, orders) = (*before, &before.servers[at], &log.orders[at]);
        if orders.promote && before.is_bound {
            // At most one overtaken primary runs at a time.
            if !me.is_primary && before.servers.iter().filter(|server| server.is_primary).count() > 1 {
                return None;
            }
            world.promote(at);
            world.servers[at].wait_for = orders.wait_for;
        } else if me.is_primary {
            // An overtaken primary keeps its wait set.
            return None;
        } else {
            let permit = match orders.rebuild {
                true if !me.is_rebuilt => Permit::Latest,
                false if orders.is_stale && self.drops(Rule::RebuildPrecedesOverwriting) => Permit::Older,
                _ => Permit::None,
            };
            world.servers[at] = Server { upstream: orders.upstream, permit, ..*me };
        }
        Some(world)
    }

    /// Mirrors `Monitor`, which accepts only a barrier of the current revision.
    fn pass_barrier(&self, before: &World, log: &Summary, at: usize) -> Option<World> {
        let source = before.primary(log).filter(|_| before.is_bound)?;
        let (primary, me) = (&before.servers[source], &before.servers[at]);
        let is_current = primary.wait_for == log.orders[source].wait_for && me.upstream == Some(source);
        let is_in_force = primary.waits == primary.wait_for || self.drops(Rule::WaitPrecedesBarrier);
        let has_flushed = me.has_write || !primary.has_write || self.drops(Rule::BarrierPrecedesAdmit);
        (is_current && is_in_force && has_flushed).then_some(World { admission: Some(at), ..*before })
    }
}
