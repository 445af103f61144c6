//! What the descriptors of the loop bring, each in bounded portions so that none keeps the others waiting; and the
//! service manager, if there is one.

use std::cell::Cell;
use std::time::Duration;

use nix::sys::epoll::EpollFlags;
use nix::sys::signal::Signal;

use super::links::Received;
use super::turn::{Daemon, Source};
use crate::host::systemd::Systemd;
use crate::keeper::core::{Input, ProgramEvent};
use crate::keeper_protocol::Place;

/// Datagrams taken from one socket at one time; the rest waits for the next turn.
const DATAGRAMS_MAX: usize = 256;
/// Whatever else comes is taken in portions of so many, with a look at the datagrams after each.
const PORTION: usize = 16;
/// The longest wait of the loop; the core and the service manager ask for less.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How much a source had to say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Portion {
    /// Everything was taken.
    Done,
    /// There may be more, which no descriptor says.
    Full,
}

impl Daemon {
    /// Takes a portion of what a ready descriptor brings.
    pub(super) fn attend(&mut self, source: Source, flags: EpollFlags) -> Portion {
        match source {
            Source::Signals => self.signalled(),
            Source::Listener => {
                if self.agent.accept() {
                    self.watch_new_agent();
                    self.take(Input::AgentConnected);
                }
            }
            Source::Agent => return self.agent_ready(flags),
            Source::Addresses => return self.in_portions(|daemon| daemon.addresses.next_event()),
            Source::Leashes => return self.in_portions(|daemon| daemon.leashes.next_event().map(program)),
            Source::Unleased => return self.in_portions(|daemon| daemon.unleased.next_event().map(program)),
            Source::Storages => {
                while let Some(stored) = self.storages.next_stored() {
                    self.take_stored(stored);
                }
            }
            Source::Mounts => self.mounts_changed(),
            Source::Storage(number) => self.storage_ended(number),
            Source::Link(_) => self.hear_links(),
        }
        Portion::Done
    }

    fn in_portions(&mut self, mut next: impl FnMut(&mut Self) -> Option<Input>) -> Portion {
        for _ in 0..PORTION {
            let Some(input) = next(self) else { return Portion::Done };
            self.take(input);
        }
        Portion::Full
    }

    /// Takes what other keepers say.
    pub(super) fn hear_links(&mut self) {
        for number in 0..self.links.count() {
            for _ in 0..DATAGRAMS_MAX {
                match self.links.receive(number) {
                    Received::Message(from, message) => {
                        if self.links.count() > 1 && self.apart.heard(from, number == 0, self.time()) {
                            // Before what it says: it may look for a node that was cut off until now.
                            self.mind_apart();
                        }
                        self.take(Input::Datagram { from, message });
                    }
                    Received::Dropped => {}
                    Received::Nothing => break,
                }
            }
        }
        self.bind_soon();
    }

    fn signalled(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            // There is no terminal to hang up and nothing to be read again.
            if signal.ssi_signo == Signal::SIGHUP as u32 {
                continue;
            }
            tracing::info!("received signal {}; shutting down gracefully", signal.ssi_signo);
            self.shown.leaving();
            self.take(Input::Terminate);
        }
    }

    fn agent_ready(&mut self, flags: EpollFlags) -> Portion {
        if flags.contains(EpollFlags::EPOLLOUT) {
            let written = self.agent.write();
            self.after_agent(written);
        }
        if flags.intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR) {
            return self.read_agent();
        }
        Portion::Done
    }

    /// Reads more only once everything that was read before has been taken.
    fn read_agent(&mut self) -> Portion {
        if self.is_pausing() {
            return Portion::Done;
        }
        if self.take_frames() == Portion::Full {
            return Portion::Full;
        }
        let read = self.agent.read();
        if read.is_ok() {
            return self.take_frames();
        }
        // What it said last still counts.
        while self.take_frames() == Portion::Full {}
        self.after_agent(read);
        Portion::Done
    }

    fn take_frames(&mut self) -> Portion {
        for _ in 0..PORTION {
            match self.agent.next_frame() {
                Ok(Some(frame)) => self.take(Input::Frame(frame)),
                Ok(None) => return Portion::Done,
                Err(why) => {
                    self.after_agent(Err(why));
                    return Portion::Done;
                }
            }
        }
        Portion::Full
    }
}

fn program((place, event): (Place, ProgramEvent)) -> Input {
    Input::Program { place, event }
}

/// What the service manager shows of the keeper, if one started it.
pub(super) struct Shown {
    systemd: Systemd,
    /// What it was told last: whether there is a lease, and how many programs.
    last: Cell<Option<(bool, usize)>>,
    leaving: Cell<bool>,
}

impl Shown {
    pub(super) fn new(systemd: Systemd) -> Self {
        Self { systemd, last: Cell::new(None), leaving: Cell::new(false) }
    }

    /// Says that the keeper is ready: its socket listens, and nothing of an earlier life is left.
    pub(super) fn ready(&self) {
        self.systemd.ready();
    }

    /// The longest wait between two turns.
    pub(super) fn turn_within(&self) -> Duration {
        self.systemd.turn_within().map_or(WAIT_MAX, |within| within.min(WAIT_MAX))
    }

    /// Says that the loop turns, and what it has come to.
    pub(super) fn turned(&self, leased: bool, programs: usize) {
        if self.last.replace(Some((leased, programs))) != Some((leased, programs)) {
            let leaving = if self.leaving.get() { "stopping; " } else { "" };
            let lease = if leased { "lease held" } else { "no lease" };
            let plural = if programs == 1 { "" } else { "s" };
            self.systemd.status(&format!("{leaving}{lease}, {programs} program{plural}"));
        }
        self.systemd.turned();
    }

    /// Says that the keeper is to end.
    fn leaving(&self) {
        if !self.leaving.replace(true) {
            self.last.set(None);
            self.systemd.stopping();
        }
    }
}
