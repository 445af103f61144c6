//! Reads a package's log for clients. Each node masks its own log, because only it knows the secrets in its files.

use std::io;
use std::path::Path;

use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::api::routes::read_log;
use crate::api::types::journal::{JournalPart, JournalWindow};
use crate::api::types::{LogPart, LogWindow};
use crate::engine::access::redact::Redactor;
use crate::package::PackageName;

impl<P: Platform> Agent<P> {
    /// Offsets refer to the file, which is unchanged.
    pub(crate) async fn masked_log(&self, package: &PackageName, window: LogWindow) -> io::Result<LogPart> {
        let path = self.platform.log_file(package);
        let part = read_log(Path::new(&path), window).await?;
        if part.bytes.is_empty() {
            return Ok(part);
        }
        let redactor = self.log_redactor(package).await;
        // The window can begin or end within a secret.
        let margin = redactor.longest() as u64;
        let start = part.next.saturating_sub(part.bytes.len() as u64);
        let before = read_range(&path, start.saturating_sub(margin), margin.min(start)).await?;
        let after = read_range(&path, part.next, margin).await?;
        Ok(mask(&redactor, &before, part, &after))
    }

    /// The units come from this node's state, so that a request cannot name others.
    pub(crate) async fn masked_journal(
        &self,
        package: &PackageName,
        window: JournalWindow,
    ) -> Result<JournalPart, String> {
        let units = self.consensus.read(|state| state.journal_units(package));
        if units.is_empty() {
            return Ok(JournalPart::default());
        }
        let mut part = self.platform.journal(units, window).await?;
        if part.entries.is_empty() {
            return Ok(part);
        }
        let redactor = self.log_redactor(package).await;
        for entry in &mut part.entries {
            *entry = String::from_utf8_lossy_owned(redactor.mask(entry.as_bytes(), 0..entry.len()));
        }
        Ok(part)
    }

    async fn log_redactor(&self, package: &PackageName) -> Redactor {
        let mut redactor = self.consensus.read(|state| Redactor::for_log(state, package));
        for file in redactor.files() {
            if let Ok(text) = self.platform.read_secret(&file, true).await {
                redactor.add_secret(&text);
            }
        }
        redactor
    }
}

/// Masks each stretch of lines separately, because masking changes its length. `before` and `after` surround the part in the log.
fn mask(redactor: &Redactor, before: &[u8], mut part: LogPart, after: &[u8]) -> LogPart {
    let log = [before, &part.bytes[..], after].concat();
    let margin = redactor.longest();
    let mut start = before.len();
    part.bytes.clear();
    for stretch in &mut part.times {
        let end = start + stretch.length;
        let from = start.saturating_sub(margin);
        let masked = redactor.mask(&log[from..log.len().min(end + margin)], start - from..end - from);
        stretch.length = masked.len();
        part.bytes.extend(masked);
        start = end;
    }
    part
}

async fn read_range(path: &str, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    if length == 0 {
        return Ok(Vec::new());
    }
    let mut bytes = read_log(Path::new(path), LogWindow { offset: Some(offset), tail: None }).await?.bytes;
    bytes.truncate(usize::try_from(length).unwrap_or(usize::MAX));
    Ok(bytes)
}
