//! `pkgctl replica-anchor SOCKET TOKEN`: represents the promotion in a leased leash.
//!
//! It holds the write end of a pipe that is tied to the copy, so the end of the lease kills both. On SIGTERM it has the copy
//! demoted and untied first. It exits with 0 only after such a demotion. If the controller reports a failure without
//! untying the copy, the anchor's exit kills it.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::SignalFd;

use crate::engine::Token;
use crate::engine::base::codec;
use crate::host::packets::{Packets, Wait};
use crate::host::replica::by_short_name;
use crate::host::sched;
use crate::resource::replica::Request;

/// Interval of attempts to reach a controller that is still starting.
const CONNECT_EVERY_MS: u16 = 20;

/// The entry point of `pkgctl replica-anchor`.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let token = arguments.get(1).and_then(|token| token.to_str()?.parse().ok());
    let (Some(socket), Some(token)) = (arguments.first(), token) else {
        eprintln!("pkgctl replica-anchor is an internal command started by the keeper; nothing was done");
        return ExitCode::from(2);
    };
    match hold(Path::new(socket), Token(token)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pkgctl: {error}");
            ExitCode::FAILURE
        }
    }
}

fn hold(socket: &Path, token: Token) -> io::Result<()> {
    let term = SigSet::from(Signal::SIGTERM);
    term.thread_block()?;
    let stop = SignalFd::new(&term)?;
    // The copy dies only once this process has been scheduled to exit.
    let _ = sched::prefer_fifo(sched::HANDS_PRIORITY);
    let _ = sched::protect_from_oom();
    let controller = loop {
        if let Ok(controller) = by_short_name(socket, Packets::connect) {
            break controller;
        }
        if poll(&mut [PollFd::new(stop.as_fd(), PollFlags::POLLIN)], CONNECT_EVERY_MS)? > 0 {
            return Ok(());
        }
    };
    // The writer is dropped before the connection, whose end makes the controller give up the tie.
    let (reader, _writer) = io::pipe()?;
    controller.send(&codec::encode(&Request::Bind { token }), &[reader.as_fd()], None, Wait::Forever)?;
    // A remaining reference would keep the tie in force after the controller has released it.
    drop(reader);
    let mut watched = [stop.as_fd(), controller.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    poll(&mut watched, PollTimeout::NONE)?;
    if watched[0].any() == Some(true) {
        // A controller that has just exited may have answered already.
        let _ = controller.send(&codec::encode(&Request::Demote), &[], None, Wait::Forever);
    }
    let answer = controller.receive(Wait::Forever)?.ok_or_else(|| io::Error::other("the promoted copy has exited"))?;
    let failure: Option<String> = codec::decode(&answer.bytes).map_err(io::Error::other)?;
    failure.map_or(Ok(()), |why| Err(io::Error::other(why)))
}
