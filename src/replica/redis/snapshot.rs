//! Reads the beginning and the end of a snapshot. Redis's own tool would read all of it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The magic string and the version.
const MAGIC_BYTES: u64 = 9;
const OPCODE_MODULE_FIELD: u8 = 0xf7;
const OPCODE_FIELD: u8 = 0xfa;
const OPCODE_END: u8 = 0xff;
/// Longer strings are skipped, because no field that is used here has one.
const FIELD_BYTES_MAX: u64 = 64;

/// What precedes the first key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// Keys or functions follow.
    pub has_writes: bool,
    /// Such as `repl-id`.
    pub fields: BTreeMap<String, String>,
}

impl Header {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        Parser(BufReader::new(File::open(path)?)).header()
    }
}

/// The checksum of all contents. None if `rdbchecksum` is off.
pub(super) fn checksum(path: &Path) -> Option<u64> {
    let file = File::open(path).ok()?;
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes, file.metadata().ok()?.len().checked_sub(8)?).ok()?;
    Some(u64::from_le_bytes(bytes)).filter(|checksum| *checksum != 0)
}

struct Parser<R>(R);

/// The prefix of a string.
enum Length {
    Bytes(u64),
    /// The string is an integer, or is compressed.
    Encoding(u8),
}

impl<R: Read> Parser<R> {
    fn header(&mut self) -> io::Result<Header> {
        self.skip(MAGIC_BYTES)?;
        let mut fields = BTreeMap::new();
        loop {
            match self.bytes()? {
                [OPCODE_FIELD] => drop(fields.insert(self.string()?, self.string()?)),
                [OPCODE_MODULE_FIELD] => self.skip_module_field()?,
                [opcode] => return Ok(Header { has_writes: opcode != OPCODE_END, fields }),
            }
        }
    }

    /// The module's id is followed by values, each with its type.
    fn skip_module_field(&mut self) -> io::Result<()> {
        self.number()?;
        loop {
            match self.number()? {
                0 => return Ok(()),
                1 | 2 => drop(self.number()?),
                3 => self.skip(4)?,
                4 => self.skip(8)?,
                5 => drop(self.string()?),
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }

    /// Empty if it is long or compressed.
    fn string(&mut self) -> io::Result<String> {
        let skipped = match self.length()? {
            Length::Encoding(0) => return Ok(i8::from_le_bytes(self.bytes()?).to_string()),
            Length::Encoding(1) => return Ok(i16::from_le_bytes(self.bytes()?).to_string()),
            Length::Encoding(2) => return Ok(i32::from_le_bytes(self.bytes()?).to_string()),
            Length::Encoding(_) => {
                let compressed = self.number()?;
                self.number()?;
                compressed
            }
            Length::Bytes(length) if length > FIELD_BYTES_MAX => length,
            Length::Bytes(length) => {
                let mut bytes = Vec::new();
                self.0.by_ref().take(length).read_to_end(&mut bytes)?;
                return Ok(String::from_utf8_lossy_owned(bytes));
            }
        };
        self.skip(skipped)?;
        Ok(String::new())
    }

    fn number(&mut self) -> io::Result<u64> {
        match self.length()? {
            Length::Bytes(number) => Ok(number),
            Length::Encoding(_) => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn length(&mut self) -> io::Result<Length> {
        let [first] = self.bytes()?;
        let low_bits = first & 0x3f;
        Ok(match first >> 6 {
            0 => Length::Bytes(low_bits.into()),
            1 => Length::Bytes(u16::from_be_bytes([low_bits, self.bytes::<1>()?[0]]).into()),
            2 if low_bits == 0 => Length::Bytes(u32::from_be_bytes(self.bytes()?).into()),
            2 => Length::Bytes(u64::from_be_bytes(self.bytes()?)),
            _ => Length::Encoding(low_bits),
        })
    }

    fn bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn skip(&mut self, count: u64) -> io::Result<()> {
        io::copy(&mut self.0.by_ref().take(count), &mut io::sink()).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIELDS: &[u8] = b"REDIS0010\xfa\x09redis-ver\x067.0.15\xfa\x0brepl-offset\xc1\x34\x12";
    const MODULE_FIELD: &[u8] = b"\xf7\x81modulei1\x02\x01\x05\x03abc\x04double..\x00";

    fn header(parts: &[&[u8]]) -> io::Result<Header> {
        Parser(parts.concat().as_slice()).header()
    }

    #[test]
    fn a_snapshot_has_data_if_anything_follows_its_fields() {
        let empty = header(&[FIELDS, MODULE_FIELD, b"\xff"]).unwrap();
        assert!(!empty.has_writes);
        assert_eq!(empty.fields["repl-offset"], "4660");
        assert!(header(&[FIELDS, MODULE_FIELD, b"\xfe\x00"]).unwrap().has_writes);
        assert_eq!(header(&[&FIELDS[..20]]).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
