//! Sends log entries to systemd's journal with a priority and structured fields, in its native protocol. The `tracing-journald`
//! crate would write from the logging thread, which a stalled journal then blocks.

use std::fmt::{self, Debug, Write as _};
use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

const SOCKET: &str = "/run/systemd/journal/socket";
/// Longer values are truncated, so that an entry fits in a datagram.
const VALUE_MAX_BYTES: usize = 16 << 10;

/// Sends each write as one entry.
pub(super) struct Journal(UnixDatagram);

impl Journal {
    /// `None` unless systemd has connected standard error to the journal. A redirected process inherits the variable too.
    pub(super) fn of_stderr() -> Option<Self> {
        let stderr = nix::sys::stat::fstat(io::stderr()).ok()?;
        let is_journal = std::env::var("JOURNAL_STREAM").ok()? == format!("{}:{}", stderr.st_dev, stderr.st_ino);
        let socket = UnixDatagram::unbound().ok().filter(|socket| is_journal && socket.connect(SOCKET).is_ok())?;
        Some(Self(socket))
    }
}

impl Write for Journal {
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        // Names the socket each time, because it may have been recreated.
        self.0.send_to(&encode(&String::from_utf8_lossy(entry)), SOCKET).map(|_| entry.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Converts an entry of [`Format`] to the protocol's binary form, in which a value can contain line breaks.
fn encode(entry: &str) -> Vec<u8> {
    let mut datagram = Vec::new();
    for (name, value) in entry.split('\0').filter_map(|field| field.split_once('=')) {
        datagram.extend(name.as_bytes());
        datagram.push(b'\n');
        datagram.extend((value.len() as u64).to_le_bytes());
        datagram.extend(value.as_bytes());
        datagram.push(b'\n');
    }
    datagram
}

/// An entry with the priority of a warning.
pub(super) fn warning(message: &str) -> String {
    Entry { message: message.to_owned(), ..Entry::default() }.finish(Level::WARN)
}

/// Formats an event as `NAME=value` fields that are separated by NUL, because a formatter can write only text.
pub(super) struct Format;

impl<S, N> FormatEvent<S, N> for Format
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut entry = Entry::default();
        event.record(&mut entry);
        writer.write_str(&entry.finish(*event.metadata().level()))
    }
}

#[derive(Default)]
struct Entry {
    message: String,
    /// The fields as they follow the message, for `journalctl`'s default output.
    suffix: String,
    fields: String,
}

impl Entry {
    fn finish(self, level: Level) -> String {
        let priority = match level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let message = bounded(&(self.message + &self.suffix));
        format!("PRIORITY={priority}\0SYSLOG_IDENTIFIER=pkgctl\0MESSAGE={message}\0{}", self.fields)
    }
}

impl Visit for Entry {
    fn record_str(&mut self, field: &Field, value: &str) {
        let name = field.name();
        if name == "message" {
            value.clone_into(&mut self.message);
            return;
        }
        let _ = if value.contains(' ') {
            write!(self.suffix, " {name}={value:?}")
        } else {
            write!(self.suffix, " {name}={value}")
        };
        let _ = write!(self.fields, "PKGCTL_{}={}\0", name.to_ascii_uppercase().replace('.', "_"), bounded(value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

fn bounded(value: &str) -> String {
    value[..value.floor_char_boundary(VALUE_MAX_BYTES)].replace('\0', " ")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn an_entry_has_a_priority_and_fields_that_its_text_cannot_forge() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let logger = tracing_subscriber::fmt().event_format(Format).with_writer(Arc::new(log.reopen().unwrap()));
        tracing::subscriber::with_default(logger.finish(), || {
            tracing::warn!(node = "n1", index = 7, "lost\nPRIORITY=7\0PRIORITY=7");
        });
        let entry = std::fs::read_to_string(log.path()).unwrap();
        let message = "MESSAGE=lost\nPRIORITY=7 PRIORITY=7 node=n1 index=7";
        let expected = ["PRIORITY=4", "SYSLOG_IDENTIFIER=pkgctl", message, "PKGCTL_NODE=n1", "PKGCTL_INDEX=7"];
        assert_eq!(entry.split_terminator('\0').collect::<Vec<_>>(), expected);
        assert_eq!(encode("A=b\nc\0"), b"A\n\x03\0\0\0\0\0\0\0b\nc\n");
    }
}
