//! Non-blocking `sd_notify`: readiness, watchdog, status and stopping. If systemd's queue is full, a later call
//! retries. The existing crates block and do not support abstract sockets.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::clock::boot_now;
use crate::engine::BootTime;

/// Where systemd looks for a command without a directory.
pub(crate) const SEARCH_PATH: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// systemd's notification variables. Children must not inherit them, or they could notify on this process's behalf.
pub(crate) const ENVIRONMENT: [&str; 3] = [NOTIFY_SOCKET, WATCHDOG_USEC, WATCHDOG_PID];
const NOTIFY_SOCKET: &str = "NOTIFY_SOCKET";
const WATCHDOG_USEC: &str = "WATCHDOG_USEC";
const WATCHDOG_PID: &str = "WATCHDOG_PID";

/// Pets per watchdog timeout, so that two can be lost.
const PETS_PER_TIMEOUT: u32 = 3;
/// The maximum length of the one-line status.
const STATUS_MAX_CHARS: usize = 300;
/// The delay before retrying a failed notification.
const RETRY: Duration = Duration::from_millis(100);

/// The service manager that started this process, if one did.
#[derive(Debug, Default)]
pub struct Systemd {
    line: Option<(UnixDatagram, SocketAddr)>,
    watchdog_timeout: Option<Duration>,
    outbox: Mutex<Outbox>,
}

/// Pending notifications, and a record of those already sent.
#[derive(Debug, Default)]
struct Outbox {
    /// READY or STOPPING.
    phase: Option<&'static str>,
    /// A status that has not been sent yet.
    status: Option<String>,
    /// The last status sent.
    shown: String,
    petted: Option<BootTime>,
    /// The earliest time for another attempt after a failure.
    retry_at: Option<BootTime>,
}

impl Systemd {
    /// Reads the settings from the environment. Without systemd, all methods do nothing.
    pub(crate) fn of_environment() -> Self {
        let socket = env::var_os(NOTIFY_SOCKET);
        let number = |name| env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
        // Without WATCHDOG_PID, the watchdog applies to any process that sees the variable.
        let for_us = number(WATCHDOG_PID).is_none_or(|pid| pid == u64::from(std::process::id()));
        let watchdog_timeout = number(WATCHDOG_USEC).filter(|us| *us > 0 && for_us).map(Duration::from_micros);
        match Self::at(socket.as_deref(), watchdog_timeout) {
            Ok(systemd) => systemd,
            Err(why) => {
                tracing::warn!("cannot notify systemd: {why}; systemd may consider this process failed");
                Self::default()
            }
        }
    }

    fn at(socket: Option<&OsStr>, watchdog_timeout: Option<Duration>) -> io::Result<Self> {
        let Some(socket) = socket.filter(|name| !name.is_empty()) else { return Ok(Self::default()) };
        let address = match socket.as_bytes() {
            [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
            _ => SocketAddr::from_pathname(socket)?,
        };
        let line = UnixDatagram::unbound()?;
        line.set_nonblocking(true)?;
        Ok(Self { line: Some((line, address)), watchdog_timeout, outbox: Mutex::default() })
    }

    /// The longest time between two calls of [`Systemd::turned`]; none if there is no watchdog.
    pub(crate) fn turn_within(&self) -> Option<Duration> {
        self.watchdog_timeout.map(|watchdog_timeout| watchdog_timeout / PETS_PER_TIMEOUT)
    }

    /// Reports that startup is complete.
    pub fn ready(&self) {
        self.notify(|outbox| outbox.phase = Some("READY=1"), false);
    }

    /// Reports that shutdown has begun.
    pub fn stopping(&self) {
        self.notify(|outbox| outbox.phase = Some("STOPPING=1"), false);
    }

    /// Sets the status line for `systemctl status`. An unchanged status is not sent again.
    pub fn status(&self, text: &str) {
        let line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(STATUS_MAX_CHARS).collect();
        self.notify(|outbox| outbox.status = (line != outbox.shown).then_some(line), false);
    }

    /// Pets the watchdog if that is due. Only the main loop may call this, once per iteration.
    pub fn turned(&self) {
        self.notify(|_| {}, true);
    }

    fn notify(&self, add: impl FnOnce(&mut Outbox), alive: bool) {
        let Some((line, address)) = &self.line else { return };
        let mut outbox = self.outbox.lock().unwrap_or_else(PoisonError::into_inner);
        add(&mut outbox);
        let now = boot_now();
        let pet =
            alive && self.turn_within().is_some_and(|within| outbox.petted.is_none_or(|petted| now - petted >= within));
        if outbox.retry_at.is_some_and(|at| now < at) {
            return;
        }
        let Some(text) = outbox.text(pet) else { return };
        match line.send_to_addr(text.as_bytes(), address) {
            Ok(_) => outbox.mark_sent(pet, now),
            Err(why) => {
                tracing::debug!("cannot notify systemd: {why}");
                outbox.retry_at = Some(now + RETRY);
            }
        }
    }
}

impl Outbox {
    fn text(&self, pet: bool) -> Option<String> {
        let status = self.status.as_ref().map(|status| format!("STATUS={status}"));
        let parts = [self.phase.map(str::to_owned), status, pet.then(|| "WATCHDOG=1".to_owned())];
        let lines: Vec<String> = parts.into_iter().flatten().collect();
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    fn mark_sent(&mut self, pet: bool, now: BootTime) {
        self.phase = None;
        self.retry_at = None;
        if let Some(status) = self.status.take() {
            self.shown = status;
        }
        if pet {
            self.petted = Some(now);
        }
    }
}

/// Whether systemd is this host's service manager, as `sd_booted` decides it.
pub(crate) fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(from: &UnixDatagram) -> Option<String> {
        let mut buffer = [0; 4096];
        let count = from.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..count]).into_owned())
    }

    fn pair(watchdog_timeout: Duration) -> (Systemd, UnixDatagram, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_nonblocking(true).unwrap();
        (Systemd::at(Some(path.as_os_str()), Some(watchdog_timeout)).unwrap(), socket, dir)
    }

    #[test]
    fn each_notification_is_sent_once_and_only_the_main_loop_pets_the_watchdog() {
        let (systemd, socket, _dir) = pair(Duration::from_secs(3600));
        systemd.status("waiting\nfor it");
        systemd.status("waiting\nfor it");
        systemd.ready();
        assert_eq!(next(&socket).as_deref(), Some("STATUS=waiting for it"));
        assert_eq!(next(&socket).as_deref(), Some("READY=1"));
        assert_eq!(next(&socket), None);
        systemd.turned();
        systemd.turned();
        assert_eq!(next(&socket).as_deref(), Some("WATCHDOG=1"));
        assert_eq!(next(&socket), None, "the next one is not due for twenty minutes");
        systemd.status("x".repeat(2 * STATUS_MAX_CHARS).as_str());
        assert_eq!(next(&socket).unwrap().len(), "STATUS=".len() + STATUS_MAX_CHARS);
    }

    #[test]
    fn a_full_queue_does_not_block_and_the_latest_state_is_sent_later() {
        let (systemd, socket, _dir) = pair(Duration::from_secs(3600));
        let mut said = 0;
        while systemd.outbox.lock().unwrap().retry_at.is_none() {
            systemd.status(&format!("status {said}"));
            said += 1;
            assert!(said < 1_000_000, "the queue has an end");
        }
        systemd.ready();
        while next(&socket).is_some() {}
        systemd.outbox.lock().unwrap().retry_at = None;
        systemd.turned();
        let last = next(&socket).unwrap();
        assert_eq!(last, format!("READY=1\nSTATUS=status {}\nWATCHDOG=1", said - 1));
    }

    #[test]
    fn an_abstract_socket_is_reached_and_no_socket_is_no_error() {
        let name = format!("pkgctl-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).unwrap();
        let socket = UnixDatagram::bind_addr(&address).unwrap();
        Systemd::at(Some(OsStr::new(&format!("@{name}"))), None).unwrap().ready();
        assert_eq!(next(&socket).as_deref(), Some("READY=1"));
        let nobody = Systemd::at(None, None).unwrap();
        nobody.ready();
        assert_eq!(nobody.turn_within(), None);
    }
}
