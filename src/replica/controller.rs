//! `pkgctl replica-controller SOCKET SETTINGS`: the main process of a copy's leash.
//!
//! It carries out one operation at a time, and outlives the agent. Whenever the state of the service is in doubt it exits,
//! which kills the service; the next controller starts it as a replica (R3).
//!
//! This file sets up the process. `roles` is its state machine.

mod roles;

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};

use self::roles::Controller;
use super::commands::Commands;
use super::drbd::Drbd;
use super::driver::{Driver, log};
use super::mariadb::Mariadb;
use super::postgresql::Postgresql;
use super::redis::Redis;
use super::server::Shared;
use crate::host::packets::PacketListener;
use crate::host::replica::{FailureRecord, by_short_name};
use crate::resource::replica::Settings;

/// The entry point of `pkgctl replica-controller`.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let [socket, settings] = arguments else {
        eprintln!("pkgctl replica-controller is an internal command started by the keeper; nothing was done");
        return ExitCode::from(2);
    };
    match start(Path::new(socket), &settings.to_string_lossy()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Creates the driver that `settings` describes, and runs it until the copy stops.
fn start(socket: &Path, settings: &str) -> Result<()> {
    let failure = FailureRecord::beside(socket);
    failure.remove();
    let listener = bind(socket)?;
    let shared = Rc::new(Shared::new(failure));
    match serde_json::from_str(settings)? {
        Settings::Postgresql { database, credentials } => {
            serve(Postgresql::new(database, &credentials, shared.clone())?, listener, &shared)
        }
        Settings::Mariadb { database, credentials } => {
            serve(Mariadb::new(database, &credentials, shared.clone())?, listener, &shared)
        }
        Settings::Drbd(resource) => serve(Drbd::new(resource, shared.clone()), listener, &shared),
        Settings::Redis(settings) => serve(Redis::new(settings, shared.clone()), listener, &shared),
        Settings::Commands { program, is_ocf, mode, timeout, check } => {
            shared.timeout.set(timeout.duration());
            shared.check.replace(check);
            serve(Commands::new(program, is_ocf, mode, socket, shared.clone())?, listener, &shared)
        }
    }
}

/// Replaces the socket of the previous controller.
fn bind(socket: &Path) -> Result<PacketListener> {
    let _ = fs::remove_file(socket);
    let listener = by_short_name(socket, PacketListener::bind).with_context(|| socket.display().to_string())?;
    fs::set_permissions(socket, Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Runs the state machine and the two sources of its inputs on one thread, until one of them ends.
fn serve(mut driver: impl Driver, listener: PacketListener, shared: &Rc<Shared>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = tokio::task::LocalSet::new().block_on(&runtime, async {
        tokio::select! {
            ended = Controller::new(&mut driver, shared).run() => ended,
            ended = forward_signals(shared) => ended,
            ended = shared.clone().listen(listener) => Ok(ended?),
        }
    });
    // A file operation may hang in a blocking thread.
    runtime.shutdown_background();
    result
}

/// Turns SIGTERM into a stop, and SIGHUP into a reload.
async fn forward_signals(shared: &Shared) -> Result<()> {
    let mut term = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    loop {
        tokio::select! {
            _ = term.recv() => shared.inputs.send_modify(|inputs| inputs.must_stop = true),
            _ = hangup.recv() => shared.inputs.send_modify(|inputs| inputs.must_reload = true),
        }
    }
}
