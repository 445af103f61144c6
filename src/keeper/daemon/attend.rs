//! Handles ready descriptors in bounded batches, so that none starves the others, and reports status to systemd.

use std::cell::Cell;
use std::time::Duration;

use nix::sys::epoll::EpollFlags;
use nix::sys::signal::Signal;

use super::links::Received;
use super::turn::{Daemon, Source};
use crate::host::systemd::Systemd;
use crate::keeper::core::{Input, ProgramEvent};
use crate::keeper_protocol::Place;

/// Maximum datagrams read from one socket at a time.
const DATAGRAMS_MAX: usize = 256;
/// Batch size for other events. Datagrams are read between batches.
const PORTION: usize = 16;
/// The loop's longest wait. The core or systemd may require a shorter one.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Whether a batch drained its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Portion {
    Done,
    /// More events may be buffered even if the descriptor is not readable.
    Full,
}

impl Daemon {
    /// Handles one batch of events from `source`.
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

    /// Receives datagrams from other keepers.
    pub(super) fn hear_links(&mut self) {
        for number in 0..self.links.count() {
            for _ in 0..DATAGRAMS_MAX {
                match self.links.receive(number) {
                    Received::Message(from, message) => {
                        if self.links.count() > 1 && self.apart.heard(from, number == 0, self.time()) {
                            // Report the recovery first, because the message may be a ping for this previously
                            // partitioned node.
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
            // The keeper has no terminal and no configuration to reload.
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

    /// Reads from the socket only after all buffered frames have been handled.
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
        // Frames received before the disconnect are still valid.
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

/// The keeper's status in systemd, if systemd started it.
pub(super) struct Shown {
    systemd: Systemd,
    /// The last reported status: whether a lease is held, and the number of programs.
    last: Cell<Option<(bool, usize)>>,
    leaving: Cell<bool>,
}

impl Shown {
    pub(super) fn new(systemd: Systemd) -> Self {
        Self { systemd, last: Cell::new(None), leaving: Cell::new(false) }
    }

    /// Reports readiness: the socket is listening and the previous keeper's resources are gone.
    pub(super) fn ready(&self) {
        self.systemd.ready();
    }

    /// The longest permitted wait between loop iterations.
    pub(super) fn turn_within(&self) -> Duration {
        self.systemd.turn_within().map_or(WAIT_MAX, |within| within.min(WAIT_MAX))
    }

    /// Reports that the loop is alive, and updates the status line.
    pub(super) fn turned(&self, leased: bool, programs: usize) {
        if self.last.replace(Some((leased, programs))) != Some((leased, programs)) {
            let leaving = if self.leaving.get() { "stopping; " } else { "" };
            let lease = if leased { "lease held" } else { "no lease" };
            let plural = if programs == 1 { "" } else { "s" };
            self.systemd.status(&format!("{leaving}{lease}, {programs} program{plural}"));
        }
        self.systemd.turned();
    }

    /// Reports that a shutdown has begun.
    fn leaving(&self) {
        if !self.leaving.replace(true) {
            self.last.set(None);
            self.systemd.stopping();
        }
    }
}
