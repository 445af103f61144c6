//! The abstract servers, their disks and the watched write.

use super::log::{Logs, Proposal, Summary};
use super::{Bounds, COPIES_MAX, Rule};

#[derive(Clone, Copy, Debug, Default)]
pub struct World {
    pub log: usize,
    servers: [Server; COPIES_MAX],
    /// The claimant's controller still has the binding that the claim names.
    is_bound: bool,
    /// That claim is a `Resume`, and the server has yet to start.
    is_resuming: bool,
    /// A claim has made every intact copy of the write stale.
    has_discarded_write: bool,
    /// Adopted data was overwritten before its admission, although no operator had asked for that.
    has_discarded_adoption: bool,
    /// The node of an `Admit` that is in flight.
    admission: Option<usize>,
    pub write: Write,
    /// A disk was replaced, or its WAL was damaged.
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
    wal: Wal,
    files: Files,
    /// It was adopted, and has since been neither admitted nor given up by an operator.
    is_adopted: bool,
}

/// The state of a copy's relation files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Files {
    #[default]
    Complete,
    /// Adopted and complete, but not known to be.
    Unchecked,
    /// Adopted without the file of the watched write. The copy streams and replays like any other.
    Incomplete,
}

/// Where a copy's received and replayed positions are, relative to the watched write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Wal {
    #[default]
    Missing,
    /// Nothing forces a `Replay`, so this also stands for replay that is paused or has reached a recovery target.
    Received,
    /// Received, but replay cannot reach it.
    Unreadable,
    Replayed,
}

impl Wal {
    fn is_replay_behind(self) -> bool {
        matches!(self, Self::Received | Self::Unreadable)
    }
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
    Replay,
    DamageWal,
    Acknowledge,
    Overwrite,
    /// Between a claim and its orders, this is a promotion or a start that fails.
    Crash,
    ReplaceDisk,
    /// An operator puts a standby or a backup in place of the copy, and `AdoptStandby` commits.
    Adopt {
        is_complete: bool,
    },
    CheckFiles,
    /// A MariaDB replica restarts, or starts replication anew.
    LoseRelayLog,
    /// A former MariaDB primary starts with the recovery that truncates. After a power loss, that can remove any recent write.
    Truncate,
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
        let flags = (self.has_discarded_write as u128) << 3
            | (self.is_resuming as u128) << 2
            | (self.is_bound as u128) << 1
            | self.has_lost_disk as u128;
        let mut key = (self.log as u128) << 1 | self.has_discarded_adoption as u128;
        key = key << 12 | write << 6 | node(self.admission) << 4 | flags;
        for it in &self.servers {
            let flags =
                (it.is_primary as u8) << 4 | (it.is_rebuilt as u8) << 3 | (it.is_replaced as u8) << 2 | it.wal as u8;
            let (sets, rest) = (it.wait_for << 3 | it.waits, (it.permit as u8) << 5 | flags);
            key = key << 15 | (sets as u128) << 9 | (rest as u128) << 2 | node(it.upstream);
            key = key << 3 | (it.files as u128) << 1 | it.is_adopted as u128;
        }
        key
    }

    /// The claimant, if it has been promoted and still runs.
    pub fn primary(&self, log: &Summary) -> Option<usize> {
        log.claimant.filter(|at| self.servers[*at].is_primary)
    }

    pub fn violation(&self, log: &Summary) -> Option<&'static str> {
        if self.has_discarded_adoption {
            return Some("adopted data was overwritten without an operator");
        }
        let Write::Acknowledged = self.write else { return None };
        let lacks_write = |it: &Server| it.wal != Wal::Replayed || it.files == Files::Incomplete;
        if self.primary(log).is_some_and(|at| lacks_write(&self.servers[at])) {
            return Some("the primary lacks an acknowledged write (I7)");
        }
        let is_lost = self.has_discarded_write || !self.has_lost_disk && !self.keeps_write(log);
        is_lost.then_some("no promotable copy has an acknowledged write")
    }

    fn keeps_write(&self, log: &Summary) -> bool {
        let is_intact = |it: &Server| {
            matches!(it.wal, Wal::Received | Wal::Replayed) && !it.is_replaced && it.files != Files::Incomplete
        };
        (0..COPIES_MAX).any(|at| log.in_sync & 1 << at != 0 && is_intact(&self.servers[at]))
    }

    /// The server stops being a primary. None if that ends the pending write: nothing is owed then, and the same run
    /// without the write is explored too.
    fn crash(mut self, log: &Summary, at: usize) -> Option<Self> {
        if matches!(self.write, Write::Pending { on, .. } if on == at) {
            return None;
        }
        self.servers[at] = Server { is_primary: false, wait_for: 0, waits: 0, ..self.servers[at] };
        self.is_bound &= log.claimant != Some(at);
        self.is_resuming &= self.is_bound;
        Some(self)
    }

    /// Ends recovery, which discards whatever has not been replayed.
    fn promote(&mut self, at: usize) {
        if self.servers[at].wal.is_replay_behind() {
            self.servers[at].wal = Wal::Missing;
        }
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
        Self { logs: Logs::new(bounds, without), bounds, without }
    }

    /// The steps to try for each node.
    pub fn steps(&self) -> Vec<Step> {
        use Proposal::{Admit, Assign, Claim, DropSilent, DropUnfit, Join, Rebuild, Release, Replace, Resume};
        let mut steps =
            Vec::from([Assign, Release, Claim, Resume, Join, Admit, DropSilent, DropUnfit].map(Step::Commit));
        steps.extend([Step::ReceiveOrders, Step::EnforceWaitSet, Step::PassBarrier, Step::Crash]);
        steps.extend([Step::Write, Step::Flush, Step::Acknowledge]);
        if self.bounds.erases_disks {
            steps.extend([Step::Commit(Rebuild), Step::Commit(Replace), Step::Overwrite, Step::ReplaceDisk]);
        }
        if self.bounds.delays_replay {
            steps.extend([Step::Replay, Step::DamageWal]);
        }
        if self.bounds.adopts {
            steps.extend([Step::Adopt { is_complete: true }, Step::Adopt { is_complete: false }, Step::CheckFiles]);
        }
        if self.bounds.is_mariadb {
            // Its server starts before the claim.
            steps.retain(|step| !matches!(step, Step::Commit(Resume)));
            steps.extend([Step::Commit(Proposal::HandOver), Step::LoseRelayLog, Step::Truncate]);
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

    pub fn copies_in_sync(&self) -> usize {
        if self.bounds.is_mariadb { 2 } else { self.bounds.copies }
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
                (world.write, world.servers[at].wal) = (Write::Pending { on: at, confirmed: 0 }, Wal::Replayed);
            }
            Step::Flush => return self.flush(before, at),
            Step::Replay if me.wal == Wal::Received => world.servers[at].wal = Wal::Replayed,
            Step::DamageWal if me.wal == Wal::Received && !before.has_lost_disk => {
                (world.servers[at].wal, world.has_lost_disk) = (Wal::Unreadable, true);
            }
            Step::Acknowledge => {
                let Write::Pending { on, confirmed } = before.write else { return None };
                let heard = if self.drops(Rule::OnlyTheMemberAcknowledges) { confirmed } else { me.waits & confirmed };
                let is_any_enough = heard != 0 && (self.bounds.is_mariadb || self.drops(Rule::CommitsWaitForAll));
                world.write =
                    (on == at && (me.waits & !confirmed == 0 || is_any_enough)).then_some(Write::Acknowledged)?;
            }
            Step::Overwrite if me.permit != Permit::None && before.servers[me.upstream?].is_primary => {
                let (is_rebuilt, is_replaced) = (me.permit == Permit::Latest, log.members & bit != 0);
                world.servers[at] = Server { permit: Permit::None, is_rebuilt, is_replaced, wal: Wal::Missing, ..*me };
                world.servers[at].files = Files::Complete;
                world.has_discarded_adoption |= me.is_adopted;
            }
            Step::Adopt { is_complete } if !me.is_primary => {
                world = self.commit(before, log, Proposal::AdoptStandby, at)?;
                let files = if is_complete { Files::Unchecked } else { Files::Incomplete };
                // The controller was stopped for the restore, so its orders are gone.
                world.servers[at] = Server { files, is_adopted: true, ..Server::default() };
            }
            Step::CheckFiles if me.files == Files::Unchecked => world.servers[at].files = Files::Complete,
            Step::Crash if me.is_primary || before.is_bound && log.claimant == Some(at) => {
                // Crash recovery replays the write again.
                if me.wal == Wal::Replayed && !self.bounds.is_mariadb {
                    world.servers[at].wal = self.received();
                }
                return world.crash(log, at);
            }
            Step::LoseRelayLog if me.upstream.is_some() => {
                if me.wal.is_replay_behind() {
                    world.servers[at].wal = Wal::Missing;
                }
                world.servers[at].is_replaced |= log.members & bit != 0 && !self.drops(Rule::RestartChangesTheId);
            }
            Step::Truncate if !me.is_primary && me.upstream.is_none() => {
                let has_successor = log.orders[at].is_stale && before.primary(log).is_some();
                (has_successor || self.drops(Rule::PromotionPrecedesTruncation)).then_some(())?;
                world.servers[at].wal = Wal::Missing;
            }
            Step::ReplaceDisk if !before.has_lost_disk && log.members & bit != 0 => {
                world.servers[at] = Server { is_replaced: true, wal: Wal::Missing, ..*me };
                world.has_lost_disk = true;
                return world.crash(log, at);
            }
            // The first claim also records the copy's id, and skipping that would drop R2 as well.
            Step::PromoteUnclaimed if log.owner == Some(at) && log.in_sync & bit != 0 && !me.is_replaced => {
                log.claimant.filter(|_| !me.wal.is_replay_behind())?;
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

    fn received(&self) -> Wal {
        if self.bounds.delays_replay { Wal::Received } else { Wal::Replayed }
    }

    /// A replica confirms what it has received, whether or not it can replay it.
    fn flush(&self, before: &World, at: usize) -> Option<World> {
        let has_write = |it: &Server| it.is_primary && it.wal == Wal::Replayed;
        let source = before.servers[at].upstream.filter(|source| has_write(&before.servers[*source]))?;
        let mut world = *before;
        if world.servers[at].wal == Wal::Missing {
            world.servers[at].wal = self.received();
        }
        if let Write::Pending { on, confirmed } = &mut world.write
            && *on == source
        {
            *confirmed |= 1 << at;
        }
        Some(world)
    }

    /// Only the proposer's own knowledge limits what is proposed. Everything else is for the state machine to refuse.
    fn commit(&mut self, before: &World, log: &Summary, proposal: Proposal, at: usize) -> Option<World> {
        let me = &before.servers[at];
        let is_claim = matches!(proposal, Proposal::Claim | Proposal::Resume);
        let proposal = match proposal {
            _ if is_claim && (log.owner != Some(at) || me.is_primary || before.is_bound) => return None,
            _ if is_claim && me.wal.is_replay_behind() && !self.drops(Rule::ReplayPrecedesClaim) => return None,
            // A replica alone could restart, so the last primary gives up its standing only with its disk.
            Proposal::DropUnfit if self.bounds.is_mariadb && log.claimant == Some(at) && !me.is_replaced => {
                return None;
            }
            Proposal::Resume if me.is_replaced => Proposal::ResumeReplaced,
            Proposal::Claim if me.is_replaced && !self.drops(Rule::DiskMatchesTheLog) => Proposal::ClaimReplaced,
            Proposal::Join if me.upstream.is_none() || me.upstream != log.claimant => return None,
            Proposal::Join if me.files != Files::Complete && !self.drops(Rule::CheckPrecedesJoin) => return None,
            Proposal::Join if me.is_rebuilt => Proposal::JoinRebuilt,
            Proposal::Admit if before.admission != Some(at) => return None,
            _ => proposal,
        };
        let commit = self.logs.propose(before.log, proposal, at)?;
        let must_keep_write = is_claim && matches!(before.write, Write::Acknowledged) && before.keeps_write(log);
        let (mut world, log) = (World { log: commit.log, ..*before }, self.logs.summary(commit.log));
        let me = &mut world.servers[at];
        match proposal {
            Proposal::Claim | Proposal::ClaimReplaced => (world.is_bound, me.is_replaced) = (true, false),
            Proposal::Resume | Proposal::ResumeReplaced => (world.is_bound, world.is_resuming) = (true, true),
            Proposal::Admit => world.admission = None,
            Proposal::Rebuild | Proposal::Replace => me.is_rebuilt = false,
            _ => {}
        }
        // A MariaDB candidate has stopped receiving before it claims.
        if is_claim && self.bounds.is_mariadb {
            me.upstream = None;
        }
        if matches!(proposal, Proposal::Admit | Proposal::Replace) {
            me.is_adopted = false;
        }
        let is_superseded = matches!(proposal, Proposal::Rebuild | Proposal::Replace) || !log.orders[at].rebuild;
        if me.permit == Permit::Latest && is_superseded {
            me.permit = Permit::Older;
        }
        // A late entry is refused. Without R7, it is applied as if it named the current revision.
        if commit.raises_revision && !self.drops(Rule::EntriesNameTheirRevision) {
            world.admission = None;
        }
        world.has_discarded_write = must_keep_write && !world.keeps_write(&log);
        // Forgetting what can no longer matter merges equivalent states.
        world.is_bound &= log.claimant.is_some_and(|claimant| log.orders[claimant].promote);
        world.is_resuming &= world.is_bound;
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
            // The copy may have confirmed more to an overtaken primary since its claim.
            if me.wal.is_replay_behind() && !self.drops(Rule::ReplayPrecedesPromotion) {
                return None;
            }
            world.promote(at);
            world.servers[at].wait_for = orders.wait_for;
            if std::mem::take(&mut world.is_resuming) && !self.drops(Rule::ResumedPrimaryWaitsAtOnce) {
                world.servers[at].waits = orders.wait_for;
            }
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
        let has_flushed =
            me.wal != Wal::Missing || primary.wal == Wal::Missing || self.drops(Rule::BarrierPrecedesAdmit);
        (is_current && is_in_force && has_flushed).then_some(World { admission: Some(at), ..*before })
    }
}
