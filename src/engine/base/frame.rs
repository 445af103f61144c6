//! Values as length-prefixed frames on a byte stream: four bytes of length, big endian, then an `engine::base::codec` value.
//! No I/O: bytes in, values out.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::engine::base::codec::{self, DecodeError};

/// Bytes of the length prefix.
pub(crate) const PREFIX_BYTES: usize = 4;

/// Why a frame could not be encoded or decoded. The stream is unusable afterwards.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Longer than the protocol allows.
    #[error("a message of {bytes} bytes exceeds the limit of {limit} bytes")]
    TooLong { bytes: usize, limit: usize },
    /// The body does not decode as the expected type.
    #[error("cannot decode a message ({0}); the sender may run a different version of pkgctl")]
    Form(#[from] DecodeError),
}

/// Encodes a value as one frame.
///
/// # Errors
/// [`FrameError::TooLong`] when the value is too large for the protocol.
pub fn encode<T: Serialize + ?Sized>(value: &T, limit_bytes: usize) -> Result<Vec<u8>, FrameError> {
    let body = codec::encode(value);
    let too_long = || FrameError::TooLong { bytes: body.len(), limit: limit_bytes };
    if body.len() > limit_bytes {
        return Err(too_long());
    }
    let prefix = u32::try_from(body.len()).map_err(|_| too_long())?;
    let mut out = Vec::with_capacity(PREFIX_BYTES + body.len());
    out.extend_from_slice(&prefix.to_be_bytes());
    out.extend_from_slice(&body);
    Ok(out)
}

/// Buffers received bytes and yields complete frames.
#[derive(Debug)]
pub struct Frames {
    limit_bytes: usize,
    pending: Vec<u8>,
    /// The number of bytes of `pending` that are already consumed.
    consumed: usize,
}

impl Frames {
    pub fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, pending: Vec::new(), consumed: 0 }
    }

    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.consumed > 0 {
            self.pending.drain(..self.consumed);
            self.consumed = 0;
        }
        self.pending.extend_from_slice(bytes);
    }

    /// The next whole frame, if there is one.
    ///
    /// # Errors
    /// The frame is too long or malformed; the stream must be closed.
    pub fn pop<T: DeserializeOwned>(&mut self) -> Result<Option<T>, FrameError> {
        let rest = &self.pending[self.consumed..];
        let Some((prefix, body)) = rest.split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let length = u32::from_be_bytes(*prefix) as usize;
        if length > self.limit_bytes {
            return Err(FrameError::TooLong { bytes: length, limit: self.limit_bytes });
        }
        let Some(body) = body.get(..length) else { return Ok(None) };
        let value = codec::decode(body)?;
        self.consumed += PREFIX_BYTES + length;
        Ok(Some(value))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const LIMIT: usize = 1000;

    fn config() -> ProptestConfig {
        ProptestConfig { rng_seed: RngSeed::Fixed(2), ..ProptestConfig::default() }
    }

    proptest! {
        #![proptest_config(config())]

        #[test]
        fn frames_round_trip_with_any_chunk_size(texts in prop::collection::vec(".{0,40}", 0..8), cut in 1..50usize) {
            let bytes: Vec<u8> = texts.iter().flat_map(|t| encode(t, LIMIT).unwrap()).collect();
            let mut frames = Frames::new(LIMIT);
            let mut back = Vec::new();
            for piece in bytes.chunks(cut) {
                frames.push(piece);
                while let Some(text) = frames.pop::<String>().unwrap() {
                    back.push(text);
                }
            }
            prop_assert_eq!(back, texts);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut frames = Frames::new(LIMIT);
            frames.push(&bytes);
            while let Ok(Some(_)) = frames.pop::<String>() {}
        }
    }

    #[test]
    fn a_frame_beyond_the_limit_is_refused_before_its_body_comes() {
        let mut frames = Frames::new(LIMIT);
        frames.push(&1001u32.to_be_bytes());
        assert_eq!(frames.pop::<String>(), Err(FrameError::TooLong { bytes: 1001, limit: LIMIT }));
        assert_matches!(encode(&"x".repeat(LIMIT), LIMIT), Err(FrameError::TooLong { .. }));
    }
}
