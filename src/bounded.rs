//! Size-limited reading of user-supplied files and standard input.
//!
//! The limit keeps a mistake such as passing `/dev/zero` from exhausting memory and costing the node its lease.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Bytes per ASCII character in the widest encoding, UTF-16.
const ASCII_BYTES_MAX: usize = 2;

/// The maximum size of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The input's description, which starts the error message: "the value".
    pub of: &'static str,
    pub bytes: usize,
}

/// An input exceeds its limit.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {}; the maximum is {} ({})", limit.of, describe_size(*limit, *size), limit.bytes, in_units(limit.bytes))]
pub struct TooLarge {
    pub limit: Limit,
    /// The size in bytes, or `None` if the input was not read to its end.
    pub size: Option<u64>,
}

impl From<TooLarge> for io::Error {
    fn from(why: TooLarge) -> Self {
        io::Error::new(ErrorKind::FileTooLarge, why)
    }
}

fn describe_size(limit: Limit, size: Option<u64>) -> String {
    match size {
        Some(size) => format!("has {size} bytes"),
        None => format!("has more than {} bytes", limit.bytes),
    }
}

/// Formats a byte count with a unit: `128 KiB`.
pub(crate) fn in_units(bytes: usize) -> String {
    const KIB: usize = 1 << 10;
    const MIB: usize = 1 << 20;
    match bytes {
        MIB.. if bytes.is_multiple_of(MIB) => format!("{} MiB", bytes / MIB),
        KIB.. if bytes.is_multiple_of(KIB) => format!("{} KiB", bytes / KIB),
        _ => format!("{bytes} bytes"),
    }
}

/// Reads to the end, but at most one byte beyond the limit.
///
/// # Errors
/// [`TooLarge`] wrapped in an [`io::Error`], or an I/O error.
pub fn read(from: impl Read, limit: Limit) -> io::Result<Vec<u8>> {
    read_sized(from, limit, None)
}

/// Like [`read`] for an open file. The error includes the size of a regular file.
///
/// # Errors
/// As [`read`].
pub(crate) fn read_open(file: &File, limit: Limit) -> io::Result<Vec<u8>> {
    let found = file.metadata()?;
    read_sized(file, limit, found.is_file().then_some(found.len()))
}

/// Like [`read_open`] for a path.
///
/// # Errors
/// As [`read`].
pub(crate) fn read_file(path: &Path, limit: Limit) -> io::Result<Vec<u8>> {
    read_open(&File::open(path)?, limit)
}

/// Reads a file of UTF-8, or of UTF-16 with a byte order mark, and converts CR LF to LF. The limit applies to the converted text.
///
/// # Errors
/// As [`read`], and if the file is in another encoding.
pub(crate) fn read_text(path: &Path, limit: Limit) -> io::Result<String> {
    read_open_text(&File::open(path)?, limit)
}

/// Like [`read_text`] for an open file.
///
/// # Errors
/// As [`read_text`].
pub(crate) fn read_open_text(file: &File, limit: Limit) -> io::Result<String> {
    match decode(file, limit)? {
        (text, false) => Ok(text),
        (text, true) => Err(not_utf8(&text, char::REPLACEMENT_CHARACTER)),
    }
}

/// Names the first line with this character. It never quotes the file, which may hold a secret.
fn not_utf8(text: &str, invalid: char) -> io::Error {
    let line = text.lines().take_while(|line| !line.contains(invalid)).count() + 1;
    io::Error::new(ErrorKind::InvalidData, format!("line {line} is not UTF-8 text; save the file as UTF-8"))
}

/// Like [`read_open_text`], but replaces malformed bytes with U+FFFD.
///
/// # Errors
/// As [`read`].
pub(crate) fn read_open_lossy(file: &File, limit: Limit) -> io::Result<String> {
    Ok(decode(file, limit)?.0)
}

/// The text, and whether any bytes were malformed.
fn decode(file: &File, limit: Limit) -> io::Result<(String, bool)> {
    let found = file.metadata()?;
    let size = found.is_file().then_some(found.len());
    // One more character for the byte order mark.
    let bytes = read_up_to((limit.bytes + 1) * ASCII_BYTES_MAX, file, limit, size)?;
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    let text = text.replace("\r\n", "\n");
    if text.len() > limit.bytes {
        return Err(TooLarge { limit, size: Some(text.len() as u64) }.into());
    }
    // UTF-32, and UTF-16 without a byte order mark, decode to text that is full of NUL.
    if text.contains('\0') {
        return Err(not_utf8(&text, '\0'));
    }
    Ok((text, is_malformed))
}

/// `size` comes from the file's metadata; reading may yield more.
fn read_sized(from: impl Read, limit: Limit, size: Option<u64>) -> io::Result<Vec<u8>> {
    read_up_to(limit.bytes, from, limit, size)
}

/// Reads at most `max_bytes` bytes. `limit` is only for the error, because it may apply to the decoded size.
fn read_up_to(max_bytes: usize, from: impl Read, limit: Limit, size: Option<u64>) -> io::Result<Vec<u8>> {
    if let Some(size) = size.filter(|size| *size > max_bytes as u64) {
        return Err(TooLarge { limit, size: Some(size) }.into());
    }
    let mut bytes = Vec::new();
    from.take(max_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > max_bytes {
        return Err(TooLarge { limit, size: None }.into());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Limit = Limit { of: "the value", bytes: 128 << 10 };

    /// An endless reader that counts the bytes read.
    struct Endless(usize);

    impl Read for Endless {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            into.fill(0);
            self.0 += into.len();
            Ok(into.len())
        }
    }

    #[test]
    fn endless_input_is_read_to_one_byte_beyond_the_limit() {
        let mut endless = Endless(0);
        let message = read(&mut endless, LIMIT).unwrap_err().to_string();
        assert_eq!(message, "the value has more than 131072 bytes; the maximum is 131072 (128 KiB)");
        assert_eq!(endless.0, LIMIT.bytes + 1);
        let message = read_file(Path::new("/dev/zero"), LIMIT).unwrap_err().to_string();
        assert!(message.contains("more than 131072"), "{message}");
    }

    #[test]
    fn an_oversized_file_is_reported_with_its_size_and_one_at_the_limit_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(LIMIT.bytes as u64 + 1).unwrap();
        let error = read_file(file.path(), LIMIT).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
        assert_eq!(error.to_string(), "the value has 131073 bytes; the maximum is 131072 (128 KiB)");
        file.as_file().set_len(LIMIT.bytes as u64).unwrap();
        assert_eq!(read_file(file.path(), LIMIT).unwrap().len(), LIMIT.bytes);
    }

    #[test]
    fn limits_are_formatted_in_the_largest_exact_unit() {
        let message = [256 << 20, 192 << 10, 1 << 20, 1000, 1025].map(in_units);
        assert_eq!(message, ["256 MiB", "192 KiB", "1 MiB", "1000 bytes", "1025 bytes"]);
    }

    #[test]
    fn the_limit_applies_to_the_decoded_text() {
        let few = Limit { of: "the file", bytes: 10 };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), utf16("0123456789", u16::to_le_bytes)).unwrap();
        assert_eq!(read_text(file.path(), few).unwrap(), "0123456789");
        std::fs::write(file.path(), "0123456789a").unwrap();
        let message = read_text(file.path(), few).unwrap_err();
        assert_eq!(message.to_string(), "the file has 11 bytes; the maximum is 10 (10 bytes)");
        assert_eq!(read_text(Path::new("/dev/zero"), few).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn text_is_read_as_editors_save_it_and_other_encodings_are_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| std::fs::write(file.path(), bytes).and_then(|()| read_text(file.path(), LIMIT));
        let text = "a = 'é😀'\nb = 1\n";
        let windows = text.replace('\n', "\r\n");
        let marked = format!("\u{feff}{windows}");
        for bytes in [text.into(), marked.into(), utf16(&windows, u16::to_le_bytes), utf16(text, u16::to_be_bytes)] {
            assert_eq!(read(&bytes).unwrap(), text);
        }
        for (bytes, line) in
            [(&b"\na = 'Caf\xe9'"[..], 2), (b"\xff\xfea\0b", 1), (b"a\0", 1), (b"\xff\xfe\0\0a\0\0\0", 1)]
        {
            let expected = format!("line {line} is not UTF-8 text; save the file as UTF-8");
            assert_eq!(read(bytes).unwrap_err().to_string(), expected);
        }
    }
}
