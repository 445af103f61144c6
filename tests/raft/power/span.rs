//! How much was written to one file between two syncs of it.

use std::path::Path;

use super::trace::{Call, Effect};

/// The maxima over all intervals between two syncs.
#[derive(Debug, Default)]
pub struct Most {
    /// Bytes written.
    pub bytes: usize,
    /// Segments started, counted as writes at a multiple of the segment size.
    pub begun: usize,
}

/// Measures from the first acknowledged vote onwards. Earlier calls belong to opening the store.
pub fn between_syncs(calls: &[Call], file: &Path, unit: usize) -> Most {
    let (mut most, mut now) = (Most::default(), Most::default());
    let promise = |call: &Call| matches!(&call.what, Effect::Said(text) if text.contains("voted"));
    for call in calls.iter().skip_while(|call| !promise(call)) {
        match &call.what {
            Effect::Write(path, Some(offset), bytes) if path == file => {
                now.bytes += bytes.len();
                now.begun += usize::from(offset % unit as u64 == 0);
                most = Most { bytes: most.bytes.max(now.bytes), begun: most.begun.max(now.begun) };
            }
            Effect::Sync(path) if path == file => now = Most::default(),
            Effect::Write(..)
            | Effect::Sync(_)
            | Effect::SetLength(..)
            | Effect::Create(..)
            | Effect::Rename(..)
            | Effect::Remove(_)
            | Effect::Said(_) => {}
        }
    }
    most
}
