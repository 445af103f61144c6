//! Converts text files from other systems to UTF-8 with line feeds.
//!
//! PowerShell's `>` writes UTF-16 with a byte order mark (BOM), and Notepad writes UTF-8 with one. Windows ends lines
//! with CR LF, old Macs with CR, and some tools append a control-Z. All of these can be detected without guessing. A
//! legacy code page cannot, so it causes an error that names the line and the remedy.

use std::io::{self, BufRead, ErrorKind, Read};

/// The end-of-file marker of some DOS tools.
pub const CONTROL_Z: u8 = 0x1a;
const BOM: char = '\u{feff}';
/// Bytes examined to detect UTF-16 without a BOM.
const DETECTION_BYTES: usize = 512;
/// The first bytes of compressed files, and the programs that unpack them.
const COMPRESSED: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gunzip"),
    (b"\xfd7zXZ", "unxz"),
    (b"\x28\xb5\x2f\xfd", "unzstd"),
    (b"BZh", "bunzip2"),
    (b"PK\x03\x04", "unzip"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Utf8,
    Utf16 { big: bool },
    Utf32 { big: bool },
}

impl Encoding {
    /// Returns the encoding and the length of its BOM. Without a BOM, UTF-16 that starts with ASCII is recognised by
    /// the positions of its zero bytes.
    fn of(start: &[u8]) -> (Self, usize) {
        match start {
            [0xff, 0xfe, 0, 0, ..] => (Self::Utf32 { big: false }, 4),
            [0, 0, 0xfe, 0xff, ..] => (Self::Utf32 { big: true }, 4),
            [0xff, 0xfe, ..] => (Self::Utf16 { big: false }, 2),
            [0xfe, 0xff, ..] => (Self::Utf16 { big: true }, 2),
            [0xef, 0xbb, 0xbf, ..] => (Self::Utf8, 3),
            unmarked => (Self::by_zeros(unmarked), 0),
        }
    }

    fn by_zeros(start: &[u8]) -> Self {
        let units = start[..start.len().min(DETECTION_BYTES)].as_chunks::<2>().0;
        let zeros = |at: usize| units.iter().filter(|unit| unit[at] == 0).count();
        let first = zeros(0);
        let second = zeros(1);
        // A few non-Latin letters have a zero in the other byte.
        let most = |zeros: usize, others: usize| zeros > units.len() / 2 && others <= zeros / 8;
        match (most(second, first), most(first, second)) {
            (true, _) => Self::Utf16 { big: false },
            (_, true) => Self::Utf16 { big: true },
            (false, false) => Self::Utf8,
        }
    }

    fn unit_bytes(self) -> usize {
        match self {
            Self::Utf8 => 1,
            Self::Utf16 { .. } => 2,
            Self::Utf32 { .. } => 4,
        }
    }
}

/// Decodes bytes and normalises line endings.
///
/// # Errors
/// The encoding is unknown or the text is corrupt.
pub fn text(bytes: Vec<u8>) -> io::Result<String> {
    let text = match Encoding::of(&bytes).0 {
        Encoding::Utf8 => String::from_utf8(bytes).map_err(|e| not_utf8(e.as_bytes(), 1))?,
        Encoding::Utf16 { .. } | Encoding::Utf32 { .. } => {
            let mut text = String::new();
            Decoded::new(&bytes[..])?.read_to_string(&mut text)?;
            text
        }
    };
    let text = text.trim_prefix(BOM);
    let text = text.trim_end_matches(char::from(CONTROL_Z));
    Ok(if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text.to_owned() })
}

/// The error for invalid UTF-8 in `bytes`, which start at line `first`. It never quotes the line, which may hold a
/// secret.
pub fn not_utf8(bytes: &[u8], first: usize) -> io::Error {
    if let Some((_, tool)) = COMPRESSED.iter().find(|(magic, _)| first == 1 && bytes.starts_with(magic)) {
        return io::Error::new(ErrorKind::InvalidData, format!("the file is compressed; unpack it with {tool} first"));
    }
    let good = std::str::from_utf8(bytes).map_or_else(|e| e.valid_up_to(), str::len);
    let before = String::from_utf8_lossy(&bytes[..good]).replace("\r\n", "\n");
    let line = first + before.matches(['\n', '\r']).count();
    let column = before.rsplit(['\n', '\r']).next().map_or(0, |start| start.chars().count()) + 1;
    let byte = bytes.get(good).copied().unwrap_or_default();
    let hint = match char::from(byte) {
        letter if letter.is_alphabetic() => format!(" ('{letter}' in Windows-1252)"),
        _ => String::new(),
    };
    let said = format!(
        "line {line}, character {column}: byte {byte:02X} is not valid UTF-8. The file uses a legacy \
         encoding{hint} or is not text: save it as UTF-8, or convert it, for example with iconv -f WINDOWS-1252 \
         -t UTF-8"
    );
    io::Error::new(ErrorKind::InvalidData, said)
}

/// A reader that converts its input to UTF-8 and leaves line endings unchanged.
#[derive(Debug)]
pub struct Decoded<R> {
    from: R,
    encoding: Encoding,
    /// Decoded bytes, buffered for `read`.
    ready: Vec<u8>,
    consumed: usize,
    /// A pending high surrogate.
    high: Option<u16>,
}

impl<R: BufRead> Decoded<R> {
    /// Detects the encoding from the first buffer.
    ///
    /// # Errors
    /// Reading fails.
    pub fn new(mut from: R) -> io::Result<Self> {
        let (encoding, mark) = Encoding::of(from.fill_buf()?);
        from.consume(mark);
        Ok(Self { from, encoding, ready: Vec::new(), consumed: 0, high: None })
    }

    /// Decodes the source's buffered bytes, and at least one character unless the input has ended.
    fn decode(&mut self) -> io::Result<()> {
        (self.ready, self.consumed) = (Vec::new(), 0);
        let bytes = self.encoding.unit_bytes();
        while self.ready.is_empty() {
            let buffered = self.from.fill_buf()?;
            let whole = buffered.len() - buffered.len() % bytes;
            let units = if whole > 0 { buffered[..whole].to_vec() } else { self.split_unit(bytes)? };
            if units.is_empty() {
                return if self.high.is_some() { Err(corrupt_error()) } else { Ok(()) };
            }
            self.from.consume(whole);
            for unit in units.chunks_exact(bytes) {
                self.take(unit)?;
            }
        }
        Ok(())
    }

    /// Reads a code unit that spans two buffers. Returns no bytes at the end of the input.
    fn split_unit(&mut self, bytes: usize) -> io::Result<Vec<u8>> {
        let mut unit = Vec::new();
        Read::by_ref(&mut self.from).take(bytes as u64).read_to_end(&mut unit)?;
        if unit.is_empty() || unit.len() == bytes { Ok(unit) } else { Err(corrupt_error()) }
    }

    fn take(&mut self, unit: &[u8]) -> io::Result<()> {
        let number = match (self.encoding, unit) {
            (Encoding::Utf16 { big: true }, [a, b]) => u32::from(u16::from_be_bytes([*a, *b])),
            (Encoding::Utf16 { big: false }, [a, b]) => u32::from(u16::from_le_bytes([*a, *b])),
            (Encoding::Utf32 { big: true }, [a, b, c, d]) => u32::from_be_bytes([*a, *b, *c, *d]),
            (Encoding::Utf32 { big: false }, [a, b, c, d]) => u32::from_le_bytes([*a, *b, *c, *d]),
            (_, _) => return Err(corrupt_error()),
        };
        let character = match (self.high.take(), u16::try_from(number)) {
            (None, Ok(high @ 0xd800..=0xdbff)) => {
                self.high = Some(high);
                return Ok(());
            }
            (Some(high), Ok(low)) => char::decode_utf16([high, low]).next().and_then(Result::ok),
            (Some(_), Err(_)) => None,
            (None, _) => char::from_u32(number),
        };
        self.ready.extend_from_slice(character.ok_or_else(corrupt_error)?.encode_utf8(&mut [0; 4]).as_bytes());
        Ok(())
    }
}

fn corrupt_error() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the file is truncated or corrupt UTF-16 or UTF-32: save it again as UTF-8")
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.encoding == Encoding::Utf8 {
            return self.from.read(into);
        }
        if self.consumed == self.ready.len() {
            self.decode()?;
        }
        let buffered = &self.ready[self.consumed..];
        let bytes = buffered.len().min(into.len());
        into[..bytes].copy_from_slice(&buffered[..bytes]);
        self.consumed += bytes;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    const CLEAN: &str = "name = \"ë…😀\"\nnodes = [\"n1\"]\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// The same text in each supported encoding and line-ending style.
    fn kinds() -> Vec<(&'static str, Vec<u8>)> {
        let crlf = CLEAN.replace('\n', "\r\n");
        let marked = format!("\u{feff}{crlf}");
        vec![
            ("clean", CLEAN.into()),
            ("UTF-8 with a mark", format!("\u{feff}{CLEAN}").into()),
            ("CR LF", crlf.clone().into()),
            ("CR", CLEAN.replace('\n', "\r").into()),
            ("mixed", CLEAN.replacen('\n', "\r\n", 1).into()),
            ("control-Z", format!("{crlf}\u{1a}").into()),
            ("PowerShell's >", utf16(&marked, u16::to_le_bytes)),
            ("UTF-16, the other end first", utf16(&marked, u16::to_be_bytes)),
            ("UTF-16 without a mark", utf16(&crlf, u16::to_le_bytes)),
            ("UTF-16 without a mark, the other end first", utf16(&crlf, u16::to_be_bytes)),
            ("UTF-32", marked.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect()),
            ("UTF-32, the other end first", marked.chars().flat_map(|c| u32::from(c).to_be_bytes()).collect()),
        ]
    }

    #[test]
    fn every_supported_encoding_decodes_to_the_same_text() {
        for (kind, bytes) in kinds() {
            assert_eq!(text(bytes).unwrap(), CLEAN, "{kind}");
        }
        assert_eq!(text(Vec::new()).unwrap(), "");
    }

    #[test]
    fn a_stream_is_decoded_wherever_its_buffers_end() {
        for (kind, bytes) in kinds() {
            // The first buffer must be large enough to detect the encoding.
            for size in [8, 9, 11, 4096] {
                let mut decoded = Decoded::new(BufReader::with_capacity(size, &bytes[..])).unwrap();
                let mut said = String::new();
                decoded.read_to_string(&mut said).unwrap();
                let plain = said.replace("\r\n", "\n").replace('\r', "\n").replace('\u{1a}', "");
                assert_eq!(plain, CLEAN, "{kind}, {size} bytes at a time");
            }
        }
    }

    #[test]
    fn a_legacy_code_page_is_reported_with_its_line_and_a_remedy() {
        let said = text(b"# one\r\n# two\r\ndescription = \"Gr\xfc\xdfe\"\r\n".to_vec()).unwrap_err().to_string();
        assert!(said.starts_with("line 3, character 18: byte FC is not valid UTF-8"), "{said}");
        assert!(said.contains("'ü'") && said.contains("iconv"), "{said}");
    }

    #[test]
    fn a_truncated_character_is_an_error() {
        let whole = utf16("\u{feff}a😀", u16::to_le_bytes);
        for length in [whole.len() - 1, whole.len() - 2] {
            assert!(
                text(whole[..length].to_vec()).unwrap_err().to_string().contains("truncated or corrupt"),
                "{length}"
            );
        }
    }
}
