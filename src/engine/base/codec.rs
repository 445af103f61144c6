//! Serialization: MessagePack with named fields, so that fields can be added, and a checksummed envelope for disk.
//!
//! The human-readable mode is used because serde loses the mode when it buffers flattened fields and tagged enums. IP
//! addresses in the compact mode would then fail to decode.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Version of the envelope and its contents. Readers reject any other version.
pub const VERSION: u8 = 1;

/// Bytes the envelope adds: version, CRC-32 of the rest.
pub(crate) const ENVELOPE_BYTES: usize = 5;

/// Why a record could not be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Shorter than an envelope.
    #[error("record is truncated: {bytes} bytes")]
    Short { bytes: usize },
    /// Written by a newer release.
    #[error("record has version {version}, but this release supports only up to {VERSION}; reinstall the newer pkgctl")]
    Version { version: u8 },
    /// The record is corrupt.
    #[error("the record is damaged: checksum is {found:08x}, expected {expected:08x}")]
    Checksum {
        /// As stored.
        expected: u32,
        /// As computed.
        found: u32,
    },
    /// The bytes do not decode as the expected type.
    #[error("cannot decode record: {0}")]
    Form(String),
}

/// Encodes a value for the wire, without an envelope.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map().with_human_readable();
    // Encoding into memory fails only for types that refuse to be serialized; ours do not, and tests cover each.
    value.serialize(&mut serializer).expect("our own types serialize");
    bytes
}

/// Decodes the output of [`encode`].
///
/// # Errors
/// [`DecodeError::Form`] when the bytes are not such a value.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    deserializer.set_max_depth(DEPTH_MAX);
    T::deserialize(&mut deserializer).map_err(|e| DecodeError::Form(e.to_string()))
}

/// The deepest nesting that is decoded. No stored type comes close, and rmp-serde's default can overflow a thread's stack.
pub(crate) const DEPTH_MAX: usize = 128;

/// Encodes a value for disk: version, CRC-32, value.
pub fn seal<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let body = encode(value);
    let mut out = Vec::with_capacity(body.len() + ENVELOPE_BYTES);
    out.push(VERSION);
    out.extend_from_slice(&crc32fast::hash(&body).to_be_bytes());
    out.extend_from_slice(&body);
    out
}

/// Verifies and decodes the output of [`seal`].
///
/// # Errors
/// The record is truncated, corrupt, of an unknown version, or of another type.
pub fn open<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let Some((head, body)) = bytes.split_at_checked(ENVELOPE_BYTES) else {
        return Err(DecodeError::Short { bytes: bytes.len() });
    };
    if head[0] != VERSION {
        return Err(DecodeError::Version { version: head[0] });
    }
    let expected = u32::from_be_bytes([head[1], head[2], head[3], head[4]]);
    let found = crc32fast::hash(body);
    if expected != found {
        return Err(DecodeError::Checksum { expected, found });
    }
    decode(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{IpResource, Kind, Millis, On, Resource, ResourceName};

    fn resource() -> Resource {
        Resource {
            name: ResourceName::new("ip").unwrap(),
            on: On::Owner,
            start_timeout: Millis(1),
            stop_timeout: Millis(2),
            options: Default::default(),
            check: None,
            kind: Kind::Ip(IpResource { address: "fd00::1".parse().unwrap(), prefix: 64, device: "eth0".into() }),
        }
    }

    #[test]
    fn flattened_tagged_values_round_trip() {
        assert_eq!(decode::<Resource>(&encode(&resource())), Ok(resource()));
    }

    #[test]
    fn every_flipped_bit_of_a_sealed_record_is_refused() {
        let sealed = seal(&resource());
        for bit in 0..sealed.len() * 8 {
            let mut bad = sealed.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(open::<Resource>(&bad).is_err(), "bit {bit}");
        }
    }
    #[test]
    fn excessive_depth_and_false_lengths_are_errors() {
        let huge = [0xff; 4];
        for bytes in [vec![0x91; 5000], [&[0xdb], &huge[..], b"a"].concat(), [&[0xdd], &huge[..], &[1]].concat()] {
            assert!(decode::<serde_json::Value>(&bytes).is_err(), "{:x}", bytes[0]);
        }
    }
}
