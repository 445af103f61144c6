//! Streams values to and from files in the sealed format of `engine::base::codec`, avoiding a second copy in memory.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;

use rmp_serde::{decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::disk::{Disk, Part};
use crate::engine::base::codec::{DecodeError, ENVELOPE_BYTES, VERSION};

/// The size of the buffers for reading and writing.
const BUFFER_BYTES: usize = 256 << 10;

/// Writes a value to an empty file and returns the file's size. Does not sync.
///
/// # Errors
/// Any I/O error.
pub fn write<T: Serialize>(value: &T, file: &File, disk: &dyn Disk) -> io::Result<u64> {
    let body = ChecksumWriter { file, disk, at: ENVELOPE_BYTES as u64, sum: crc32fast::Hasher::new() };
    let mut body = BufWriter::with_capacity(BUFFER_BYTES, body);
    match value.serialize(&mut rmp_serde::Serializer::new(&mut body).with_struct_map().with_human_readable()) {
        Ok(()) => {}
        // The caller tells a full disk from other failures.
        Err(encode::Error::InvalidValueWrite(error)) => return Err(error.into()),
        Err(error) => return Err(io::Error::other(error)),
    }
    let body = body.into_inner()?;
    let mut envelope = [VERSION; ENVELOPE_BYTES];
    envelope[1..].copy_from_slice(&body.sum.finalize().to_be_bytes());
    file.write_all_at(&envelope, 0)?;
    Ok(body.at)
}

/// Reads the output of [`write()`] or `codec::seal`, verifying the checksum before decoding.
///
/// # Errors
/// `InvalidData` if the file is damaged or is not a `T`, or any I/O error.
pub fn read<T: DeserializeOwned>(file: &File) -> io::Result<T> {
    check(file)?;
    let from = BufReader::with_capacity(BUFFER_BYTES, OffsetReader { file, at: ENVELOPE_BYTES as u64 });
    let mut deserializer = rmp_serde::Deserializer::new(from).with_human_readable();
    deserializer.set_max_depth(crate::engine::base::codec::DEPTH_MAX);
    match T::deserialize(&mut deserializer) {
        Ok(value) => Ok(value),
        // A disk that fails is no evidence of a damaged file.
        Err(decode::Error::InvalidMarkerRead(error) | decode::Error::InvalidDataRead(error))
            if error.raw_os_error().is_some() =>
        {
            Err(error)
        }
        Err(error) => Err(damaged(&DecodeError::Form(error.to_string()))),
    }
}

fn check(file: &File) -> io::Result<()> {
    let mut envelope = [0; ENVELOPE_BYTES];
    let mut from = OffsetReader { file, at: 0 };
    from.read_exact(&mut envelope).map_err(|e| match e.kind() {
        io::ErrorKind::UnexpectedEof => damaged(&DecodeError::Short { bytes: 0 }),
        _ => e,
    })?;
    let [version, sum @ ..] = envelope;
    if version != VERSION {
        return Err(damaged(&DecodeError::Version { version }));
    }
    let mut found = crc32fast::Hasher::new();
    let mut piece = vec![0; BUFFER_BYTES];
    loop {
        match from.read(&mut piece)? {
            0 => break,
            n => found.update(&piece[..n]),
        }
    }
    let expected = u32::from_be_bytes(sum);
    let found = found.finalize();
    if expected == found { Ok(()) } else { Err(damaged(&DecodeError::Checksum { expected, found })) }
}

fn damaged(why: &DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

/// Writes the body after the space reserved for the envelope, and computes its checksum.
struct ChecksumWriter<'a> {
    file: &'a File,
    disk: &'a dyn Disk,
    at: u64,
    sum: crc32fast::Hasher,
}

impl Write for ChecksumWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.disk.admit(Part::Snapshot, bytes.len())?;
        self.file.write_all_at(bytes, self.at)?;
        self.at += bytes.len() as u64;
        self.sum.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader with its own offset, unaffected by other readers of the file.
struct OffsetReader<'a> {
    file: &'a File,
    at: u64,
}

impl Read for OffsetReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read_at(into, self.at)?;
        self.at += n as u64;
        Ok(n)
    }
}

#[cfg(test)]
mod tests {
    use super::super::disk::RealDisk;
    use super::*;
    use crate::engine::base::codec;

    #[test]
    fn file_matches_the_codec_format_and_damage_is_refused() {
        let value: Vec<(u64, String)> = (0..40_000).map(|n| (n, format!("value {n}"))).collect();
        let file = tempfile::tempfile().unwrap();
        let bytes = write(&value, &file, &RealDisk).unwrap();
        let mut whole = vec![0; usize::try_from(bytes).unwrap()];
        file.read_exact_at(&mut whole, 0).unwrap();
        assert!(whole == codec::seal(&value), "the two differ");
        assert!(read::<Vec<(u64, String)>>(&file).unwrap() == value);

        let refusal = |file: &File| read::<Vec<(u64, String)>>(file).unwrap_err().to_string();
        file.write_all_at(&[!whole[300_000]], 300_000).unwrap();
        assert!(refusal(&file).contains("checksum"), "{}", refusal(&file));
        file.write_all_at(&[VERSION + 1], 0).unwrap();
        assert!(refusal(&file).contains("newer pkgctl"), "{}", refusal(&file));
        file.set_len(3).unwrap();
        assert!(refusal(&file).contains("truncated"), "{}", refusal(&file));
    }
}
