//! Captures a bounded part of a program's output, and masks the secrets in it.

use itertools::Itertools;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::Keep;
use crate::engine::membership::fence::metadata::METADATA_MAX_BYTES;
use crate::engine::membership::fence::secret::strike;
use crate::engine::reporting::output::plain_text;

/// Only the end of the output is kept, because errors appear there.
pub(in crate::host) const TAIL_MAX_BYTES: usize = 400;
const READ_BYTES: usize = 16 << 10;

/// The last lines of several texts, in one line.
pub(super) fn last_lines(texts: &[String]) -> String {
    let lines =
        texts.iter().flat_map(|text| text.lines()).map(str::trim).filter(|line| line.contains(char::is_alphanumeric));
    let all = lines.map(|line| plain_text(line).replace('\t', " ")).join(" | ");
    match all.char_indices().rev().nth(TAIL_MAX_BYTES) {
        Some((at, _)) => format!("...{}", &all[at..]),
        None => all,
    }
}

/// The retained part of an output stream. The rest is read and discarded, so the writer never blocks on a full pipe.
pub(super) struct CapturedOutput {
    keep: Keep,
    bytes: Vec<u8>,
    /// The length of the longest secret, in bytes.
    longest_secret: usize,
    /// The beginning was dropped, perhaps in the middle of a secret.
    is_truncated: bool,
}

impl CapturedOutput {
    pub(super) fn new(keep: Keep, longest_secret: usize) -> Self {
        Self { keep, bytes: Vec::new(), longest_secret, is_truncated: false }
    }

    pub(super) async fn read(&mut self, stream: Option<impl AsyncRead + Unpin>) {
        let Some(mut stream) = stream else { return };
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(count @ 1..) = stream.read(&mut buffer).await {
            self.add(&buffer[..count]);
        }
    }

    fn add(&mut self, bytes: &[u8]) {
        match self.keep {
            Keep::Beginning => {
                let room = METADATA_MAX_BYTES - self.bytes.len();
                self.bytes.extend_from_slice(&bytes[..room.min(bytes.len())]);
            }
            Keep::End => {
                self.bytes.extend_from_slice(bytes);
                let over = self.bytes.len().saturating_sub(4 * TAIL_MAX_BYTES + self.longest_secret);
                self.bytes.drain(..over);
                self.is_truncated |= over > 0;
            }
        }
    }

    /// The text with `secrets` masked. After truncation the start is dropped too, because it may be the tail of a
    /// secret.
    pub(super) fn masked(&self, secrets: &[String]) -> String {
        let text = strike(&self.text(), secrets.iter().map(String::as_str));
        let dropped = if self.is_truncated { self.longest_secret } else { 0 };
        text.char_indices().find(|(at, _)| *at >= dropped).map_or_default(|(at, _)| text[at..].to_owned())
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}
