//! Acquires a LUN with a reservation of the type "write exclusive, registrants only". Each step is one command to the
//! device, so the process can be paused between any two (rule 23).
//!
//! To acquire a LUN with token t, a node reads the registered keys, registers a key containing t on every path that
//! responds, reads them again, preempts the others, and reserves. It mounts only after verifying that its key is the
//! only one and holds the reservation. It *withdraws* (gives up, and unregisters unless it has preempted a key) on
//! seeing another key of this cluster with a token of t or higher, or a foreign key unless `preempt_foreign` is set.
//!
//! 1. *A former owner that resumes cannot write.* Its registration was removed before the new owner mounted. It
//!    registers only during an acquisition, which requires a lease and withdraws on finding a newer key.
//! 2. *A paused acquisition cannot steal the LUN back.* To preempt the newer key it must first read it, and then it
//!    withdraws. After a late `REGISTER` it is briefly registered, but has nothing mounted.
//! 3. *Concurrent acquisitions terminate.* If the older one preempts a previous owner's key first, the newer one's
//!    PREEMPT fails and it reads the keys again. The older one then sees the newer key and withdraws.
//! 4. *Protection outlasts the new owner.* Without any reservation, a frozen former owner could write again. A node
//!    that finds other registrations therefore sets the *heir* bit ([`ReservationKey::heir`]) in its key, and stays
//!    registered and reserved when it stops. The next owner is then an heir too. A node that has preempted another
//!    never unregisters. Only a node that found no registrations releases everything, because all earlier owners have
//!    unmounted and unregistered. A node that finds its own heir key, with any token, counts as having preempted.

use super::{Abort, PrFault, Reservation, ReservationKey, ReservationKind, Reservations};
use crate::engine::Token;

/// An acquisition fails after this many retries caused by concurrent changes.
pub const ROUNDS_MAX: u32 = 16;
/// The maximum number of keys listed in an error message. The rest are counted.
const NAMED_MAX: usize = 4;

/// Options for acquiring a LUN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Policy {
    /// Whether a preempted node's outstanding commands are aborted.
    pub abort: Abort,
    /// Whether keys that are not this cluster's may be preempted.
    pub preempt_foreign: bool,
}

/// Why a LUN was not acquired.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum TakeError {
    /// An ownership with an equal or newer token is registered, so this one must not proceed.
    #[error(
        "the LUN is registered with key {key} by an owner with an equal or newer fencing token ({token}), so this \
         node did not take over the LUN"
    )]
    Newer {
        /// The other ownership's key.
        key: ReservationKey,
        /// Its token.
        token: Token,
    },
    /// Another cluster or program is registered.
    #[error(
        "the LUN has registrations from another cluster or program ({}), so it was not taken over. Identify their \
         owner (sg_persist --in --read-full-status DEVICE); if they are no longer needed, set preempt_foreign = true \
         in the lun resource",
        format_keys(keys)
    )]
    Foreign { keys: Vec<ReservationKey> },
    /// The registrations kept changing during the acquisition.
    #[error(
        "the LUN's registrations changed {ROUNDS_MAX} times during the takeover, so the attempt was abandoned; check \
         which other machines use the LUN (sg_persist --in --read-full-status DEVICE)"
    )]
    Restless,
    /// The device refused a step.
    #[error("{fault}")]
    Device { fault: PrFault },
}

fn format_keys(keys: &[ReservationKey]) -> String {
    let mut words: Vec<String> = keys.iter().take(NAMED_MAX).map(ReservationKey::to_string).collect();
    if keys.len() > NAMED_MAX {
        words.push(format!("{} more", keys.len() - NAMED_MAX));
    }
    words.join(", ")
}

/// The result of one step of a reservation state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepOutcome<E> {
    /// There is another step.
    More,
    /// Finished. After an acquisition, this node is the only registrant and holds the reservation. After a release, an
    /// heir's registration remains.
    Done,
    /// Failed. The key is unregistered again, unless it keeps a preempted owner out or the device refused that too.
    Failed(E),
}

/// The state machine that acquires a LUN.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Take {
    key: ReservationKey,
    policy: Policy,
    rounds: u32,
    /// A preemption was attempted or this node was already an heir, so unregistering could leave the LUN unprotected.
    preempted: bool,
    /// A path is registered; others may be dead.
    registered: bool,
    stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Read the keys before changing anything.
    Look,
    /// Register this path.
    Register(usize),
    /// Read the keys again to find other registrants.
    Survey {
        /// A RESERVE was issued since the keys were last read.
        reserved: bool,
    },
    /// Preempt these keys, starting from the end.
    Preempt(Vec<ReservationKey>),
    Reserve,
    /// This node was the only registrant after reserving. Verify that it holds the reservation.
    Confirm,
    /// Unregister this node's paths, starting with this one, and then fail with the error.
    Withdraw(usize, TakeError),
    Over(Result<(), TakeError>),
}

impl Take {
    /// Begins acquiring a LUN with this key.
    pub fn new(key: ReservationKey, policy: Policy) -> Self {
        Self { key, policy, rounds: 0, preempted: false, registered: false, stage: Stage::Look }
    }

    /// Sends one command to the device.
    pub fn step(&mut self, lun: &mut impl Reservations) -> StepOutcome<TakeError> {
        let stage = std::mem::replace(&mut self.stage, Stage::Look);
        self.stage = match self.act(stage, lun) {
            Ok(next) => next,
            Err((_, over @ Stage::Over(_))) => over,
            // A failure after the initial read may leave this node registered, so it has to withdraw.
            Err((fault, Stage::Look)) => Stage::Over(Err(TakeError::Device { fault })),
            Err((fault, _)) => Stage::Withdraw(0, TakeError::Device { fault }),
        };
        match &self.stage {
            Stage::Over(Ok(())) => StepOutcome::Done,
            Stage::Over(Err(why)) => StepOutcome::Failed(why.clone()),
            Stage::Look
            | Stage::Register(_)
            | Stage::Survey { .. }
            | Stage::Preempt(_)
            | Stage::Reserve
            | Stage::Confirm
            | Stage::Withdraw(..) => StepOutcome::More,
        }
    }

    /// Returns the next stage, or a fault with the stage in which it occurred.
    fn act(&mut self, stage: Stage, lun: &mut impl Reservations) -> Result<Stage, (PrFault, Stage)> {
        match stage {
            Stage::Look => Ok(self.look(&lun.keys().map_err(|fault| (fault, Stage::Look))?)),
            Stage::Register(path) => self.register(path, lun),
            Stage::Survey { reserved } => {
                let keys = lun.keys().map_err(|fault| (fault, Stage::Survey { reserved }))?;
                Ok(self.survey(&keys, reserved))
            }
            Stage::Preempt(mut others) => {
                let Some(victim) = others.pop() else { return Ok(Stage::Survey { reserved: false }) };
                self.preempted = true;
                match lun.preempt(self.key, victim, self.policy.abort) {
                    Ok(()) if others.is_empty() => Ok(Stage::Survey { reserved: false }),
                    Ok(()) => Ok(Stage::Preempt(others)),
                    // The victim has unregistered, or this node was preempted. Read the keys again.
                    Err(PrFault::Conflict { .. }) => Ok(self.retry(Stage::Survey { reserved: false })),
                    Err(fault) => Err((fault, Stage::Preempt(others))),
                }
            }
            Stage::Reserve => match lun.reserve(self.key) {
                Ok(()) => Ok(Stage::Survey { reserved: true }),
                // Another node has reserved, perhaps only briefly, or this node is the holder over a path that has
                // failed.
                Err(PrFault::Conflict { .. }) => Ok(self.retry(Stage::Survey { reserved: true })),
                Err(fault) => Err((fault, Stage::Reserve)),
            },
            Stage::Confirm => {
                let held = lun.reservation().map_err(|fault| (fault, Stage::Confirm))?;
                let kind = ReservationKind::WriteExclusiveRegistrantsOnly;
                if held == Some(Reservation { key: self.key, kind }) {
                    // A key without the heir bit is removed on release, so it gets here only if no other key was ever
                    // seen.
                    Ok(Stage::Over(Ok(())))
                } else {
                    Ok(self.retry(Stage::Survey { reserved: false }))
                }
            }
            // Stay registered, so that the next owner becomes an heir, even if its acquisition is already in progress.
            Stage::Withdraw(_, why) if self.preempted => Ok(Stage::Over(Err(why))),
            Stage::Withdraw(path, why) if path < lun.paths() => {
                // Ignore errors: a conflict means that the path is unregistered, and a failed path must not block the
                // others.
                let _ = lun.unregister(path, self.key);
                Ok(Stage::Withdraw(path + 1, why))
            }
            Stage::Withdraw(_, why) => Ok(Stage::Over(Err(why))),
            Stage::Over(outcome) => Ok(Stage::Over(outcome)),
        }
    }

    /// Chooses the key to register. Registering overwrites this node's earlier key, so an heir must remain one.
    fn look(&mut self, keys: &[ReservationKey]) -> Stage {
        let others = match self.keys_to_preempt(keys) {
            Ok(others) => others,
            Err(why) => return Stage::Over(Err(why)),
        };
        let node = |key: ReservationKey| key.meaning().map(|meaning| (meaning.cluster, meaning.node));
        let was_heir = keys.iter().any(|key| key.is_heir() && node(*key) == node(self.key));
        self.preempted |= was_heir;
        if was_heir || !others.is_empty() {
            self.key = self.key.heir();
        }
        Stage::Register(0)
    }

    /// One working path is enough, because a failed path must not prevent a failover.
    fn register(&mut self, path: usize, lun: &mut impl Reservations) -> Result<Stage, (PrFault, Stage)> {
        let registered = lun.register(path, self.key);
        self.registered = registered.is_ok() || (path > 0 && self.registered);
        let is_last = path + 1 >= lun.paths();
        match registered {
            Err(fault @ PrFault::Unsupported { .. }) => Err((fault, Stage::Register(path))),
            Err(fault) if is_last && !self.registered => Err((fault, Stage::Register(path))),
            Ok(()) | Err(_) if is_last => Ok(Stage::Survey { reserved: false }),
            Ok(()) | Err(_) => Ok(Stage::Register(path + 1)),
        }
    }

    /// Chooses the next stage from the registered keys.
    fn survey(&mut self, keys: &[ReservationKey], reserved: bool) -> Stage {
        let others = match self.keys_to_preempt(keys) {
            Ok(others) => others,
            Err(why) => return Stage::Withdraw(0, why),
        };
        if !keys.contains(&self.key) {
            // This node was preempted after registering. Start over to find out by which key.
            return self.retry(Stage::Look);
        }
        match (others.is_empty(), reserved) {
            (false, _) if !self.key.is_heir() => {
                self.key = self.key.heir();
                Stage::Register(0)
            }
            (false, _) => Stage::Preempt(others),
            (true, false) => Stage::Reserve,
            (true, true) => Stage::Confirm,
        }
    }

    /// Returns the keys to preempt, or the reason why the acquisition must withdraw.
    fn keys_to_preempt(&self, keys: &[ReservationKey]) -> Result<Vec<ReservationKey>, TakeError> {
        let own = self.key.meaning().map(|meaning| meaning.token);
        let mut others: Vec<ReservationKey> = keys.iter().copied().filter(|key| !key.is_of(self.key)).collect();
        others.sort_unstable();
        others.dedup();
        let newer = |key: &ReservationKey| {
            self.key.sibling(*key).filter(|token| Some(*token) >= own).map(|token| (*key, token))
        };
        if let Some((key, token)) = others.iter().find_map(newer) {
            return Err(TakeError::Newer { key, token });
        }
        let foreign: Vec<ReservationKey> =
            others.iter().copied().filter(|key| self.key.sibling(*key).is_none()).collect();
        if foreign.is_empty() || self.policy.preempt_foreign {
            Ok(others)
        } else {
            Err(TakeError::Foreign { keys: foreign })
        }
    }

    fn retry(&mut self, stage: Stage) -> Stage {
        self.rounds += 1;
        if self.rounds < ROUNDS_MAX { stage } else { Stage::Withdraw(0, TakeError::Restless) }
    }
}

/// Acquires a LUN with this key. Errors do not name the device, so the caller must add it.
///
/// # Errors
/// See [`TakeError`]. The key is not left registered, unless it keeps an old owner out or unregistering failed too.
pub fn take(lun: &mut impl Reservations, key: ReservationKey, policy: Policy) -> Result<(), TakeError> {
    let mut taking = Take::new(key, policy);
    loop {
        match taking.step(lun) {
            StepOutcome::More => {}
            StepOutcome::Done => return Ok(()),
            StepOutcome::Failed(why) => return Err(why),
        }
    }
}
