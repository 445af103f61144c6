//! The format of `pkgctl kv save`: JSON Lines with a header, one line per key, and a trailer (docs/reference/kv.md).
//!
//! The trailer has the number of keys and the SHA-256 of all preceding lines, so a truncated or edited file is detected
//! before anything is changed.
//!
//! The file is pure ASCII, so it survives tools that re-encode text, such as PowerShell's `>`. The reader accepts
//! UTF-16, blank lines and CR LF. None of these alters a value, because line breaks in values are escaped.

use std::io::{self, BufRead, BufReader, Read, Write};

use encoding_rs_io::DecodeReaderBytesBuilder;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use crate::api::types::backup::SETTINGS_MAX_BYTES;
use crate::api::types::kv::KvItem;
use crate::bounded::{Limit, TooLarge, in_units};
use crate::engine::apply::backup::Settings;
use crate::engine::kv::{ITEM_COST_BYTES, KEY_MAX_BYTES, Key, Range, TREE_MAX_BYTES, VALUE_MAX_BYTES, Value};
use crate::engine::{ClusterId, LogIndex};

const FORMAT: &str = "pkgctl-kv";
/// The same format with the cluster's settings in the head, written by `pkgctl cluster backup`.
const CLUSTER_FORMAT: &str = "pkgctl-cluster";
const VERSION: u32 = 1;
/// The longest line: a byte takes at most six bytes in JSON, and the field names and numbers need some more.
const LINE_LIMIT: Limit = Limit { of: "the line", bytes: 6 * (KEY_MAX_BYTES + VALUE_MAX_BYTES) + (1 << 10) };

/// The first line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    format: String,
    version: u32,
    pub cluster: ClusterId,
    /// The saved directory with a trailing `/`, or empty for all keys.
    pub dir: String,
    /// The log index at which all keys were read.
    pub revision: LogIndex,
    pub keys: u64,
    /// The index at which the node was forced standalone. The old cluster never had the keys with a higher revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alone_after: Option<LogIndex>,
    /// Only in a cluster backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) settings: Option<Settings>,
}

impl Head {
    pub fn new(cluster: ClusterId, dir: String, revision: LogIndex, keys: u64) -> Self {
        let format = FORMAT.to_owned();
        Self { format, version: VERSION, cluster, dir, revision, keys, alone_after: None, settings: None }
    }

    /// The head of a cluster backup with the same keys.
    pub(crate) fn with_settings(self, settings: Settings) -> Self {
        Self { format: CLUSTER_FORMAT.to_owned(), settings: Some(settings), ..self }
    }
}

/// The fields of [`Head`] that are needed to verify a file. The settings are decoded only after the checksum has
/// matched, because damaged ones can take many times their size in memory.
#[derive(Deserialize)]
struct Outline {
    format: String,
    version: u32,
    cluster: ClusterId,
    dir: String,
    revision: LogIndex,
    keys: u64,
}

/// The last line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct End {
    end: bool,
    keys: u64,
    sha256: String,
}

/// Writes a file line by line.
pub(crate) struct BackupWriter {
    sum: Context,
    keys: u64,
}

impl BackupWriter {
    /// Returns the writer and the header line.
    pub fn begin(head: &Head) -> (Self, Vec<u8>) {
        let mut writer = Self { sum: Context::new(&SHA256), keys: 0 };
        let line = writer.line(head);
        (writer, line)
    }

    /// A key's line.
    pub fn item(&mut self, item: &KvItem) -> Vec<u8> {
        self.keys += 1;
        self.line(item)
    }

    /// The last line.
    pub fn end(mut self) -> Vec<u8> {
        let end = End { end: true, keys: self.keys, sha256: hex(self.sum.clone()) };
        self.line(&end)
    }

    fn line(&mut self, value: &impl Serialize) -> Vec<u8> {
        let mut line = Vec::new();
        let mut json = serde_json::Serializer::with_formatter(&mut line, Ascii);
        value.serialize(&mut json).expect("these types are JSON");
        line.push(b'\n');
        self.sum.update(&line);
        line
    }
}

/// Compact JSON with all non-ASCII characters escaped.
struct Ascii;

impl serde_json::ser::Formatter for Ascii {
    fn write_string_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        let mut rest = fragment;
        while let Some(at) = rest.find(|c: char| !c.is_ascii()) {
            let (plain, other) = rest.split_at(at);
            writer.write_all(plain.as_bytes())?;
            let Some(character) = other.chars().next() else { break };
            for unit in character.encode_utf16(&mut [0; 2]) {
                write!(writer, "\\u{unit:04x}")?;
            }
            rest = &other[character.len_utf8()..];
        }
        writer.write_all(rest.as_bytes())
    }
}

fn hex(sum: Context) -> String {
    hex::encode(sum.finish())
}

/// A fully verified backup file.
#[derive(Debug, PartialEq, Eq)]
pub struct Backup {
    pub head: Head,
    /// Sorted by key.
    pub items: Vec<(Key, SavedValue)>,
}

/// A key's entry in a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedValue {
    pub value: Value,
    /// The log entry that wrote the value in the source cluster.
    pub revision: LogIndex,
}

/// Reads and verifies a whole file. Memory use is bounded by the store's size limit.
///
/// # Errors
/// The line number and the problem.
pub fn read(from: impl BufRead) -> Result<Backup, String> {
    read_within(from, TREE_MAX_BYTES)
}

/// Like [`read`], for a cluster backup.
pub(crate) fn read_cluster(from: impl BufRead) -> Result<Backup, String> {
    read_format(from, CLUSTER_FORMAT, Limit { bytes: SETTINGS_MAX_BYTES, ..LINE_LIMIT }, TREE_MAX_BYTES)
}

/// Like [`read`], with another size limit for the store.
fn read_within(from: impl BufRead, tree_max_bytes: u64) -> Result<Backup, String> {
    read_format(from, FORMAT, LINE_LIMIT, tree_max_bytes)
}

/// The next line, ending with LF as the checksum expects.
fn read_line(from: &mut impl BufRead, limit: Limit) -> io::Result<Option<Vec<u8>>> {
    let mut line = String::new();
    match from.take(limit.bytes as u64 + 1).read_line(&mut line)? {
        0 => Ok(None),
        bytes if bytes > limit.bytes => Err(TooLarge { limit, size: None }.into()),
        // With a line break, a record that is cut short would look invalid instead of truncated.
        _ if !line.ends_with('\n') => Ok(Some(line.into_bytes())),
        _ => Ok(Some(format!("{}\n", line.trim_end_matches(['\r', '\n'])).into_bytes())),
    }
}

const TEXT_REMEDY: &str = "a backup is UTF-8 text, so convert it, or unpack it with a tool such as gunzip";

fn read_format(from: impl BufRead, expected: &str, line_limit: Limit, tree_max_bytes: u64) -> Result<Backup, String> {
    let mut from = BufReader::new(DecodeReaderBytesBuilder::new().build(from));
    let mut at = 0;
    let mut next = || -> Result<_, String> {
        loop {
            at += 1;
            match read_line(&mut from, line_limit).map_err(|e| format!("line {at}: {e}"))? {
                // Editors and conversions add blank lines.
                Some(line) if line.trim_ascii().is_empty() => {}
                line => return Ok(line.map(|line| (at, line))),
            }
        }
    };
    let mut sum = Context::new(&SHA256);
    let first = next().map_err(|why| format!("{why}; {TEXT_REMEDY}"))?.map_or_default(|(_, line)| line);
    let bad_header = |e: serde_json::Error| format!("line 1 is not a backup header: {e}; {TEXT_REMEDY}");
    let Outline { format, version, cluster, dir, revision, keys } =
        serde_json::from_slice(&first).map_err(bad_header)?;
    let head = Head { format, version, ..Head::new(cluster, dir, revision, keys) };
    match head.format.as_str() {
        FORMAT if expected != FORMAT => return Err("this is a key-value backup; use `pkgctl kv load`".to_owned()),
        CLUSTER_FORMAT if expected != CLUSTER_FORMAT => {
            return Err("this is a backup of a whole cluster; use `pkgctl cluster restore`".to_owned());
        }
        _ => {}
    }
    if head.format != expected || head.version != VERSION {
        let format = &head.format;
        let version = head.version;
        return Err(format!(
            "line 1 specifies format {format} {version}; this version of pkgctl reads {expected} {VERSION}"
        ));
    }
    let range = head.range()?;
    sum.update(&first);
    let mut bytes = 0;
    let mut items: Vec<(Key, SavedValue)> = Vec::new();
    while let Some((at, line)) = next()? {
        let bad = |why: String| format!("line {at}: {why}");
        if let Ok(end) = serde_json::from_slice::<End>(&line) {
            finish(&head, &items, &end, &hex(sum)).map_err(bad)?;
            return match next()? {
                None => Ok(Backup { head: serde_json::from_slice(&first).map_err(bad_header)?, items }),
                Some(_) => Err(bad("unexpected data after the backup's trailer".to_owned())),
            };
        }
        let (key, in_file) = item(&line).map_err(bad)?;
        if !range.contains(&key) {
            return Err(bad(format!("'{key}' is not below '{}', the directory in the header", head.dir)));
        }
        if items.last().is_some_and(|(before, _)| *before >= key) {
            return Err(bad(format!("'{key}' is out of order or duplicated")));
        }
        bytes += (key.as_str().len() + in_file.value.bytes().len()) as u64 + ITEM_COST_BYTES;
        if bytes > tree_max_bytes {
            let most = in_units(tree_max_bytes as usize);
            return Err(bad(format!(
                "the keys so far take {bytes} bytes; the store's limit is {tree_max_bytes} ({most})"
            )));
        }
        sum.update(&line);
        items.push((key, in_file));
    }
    Err(format!("the file is truncated: it ends after {} of {} keys, without a trailer", items.len(), head.keys))
}

impl Head {
    /// The range that was saved.
    ///
    /// # Errors
    /// `dir` is not a valid directory.
    pub fn range(&self) -> Result<Range, String> {
        match self.dir.strip_suffix('/') {
            None if self.dir.is_empty() => Ok(Range::All),
            Some(dir) => Key::new(dir).map(Range::Below).map_err(|e| format!("line 1: {e}")),
            None => Err(format!("line 1: the saved key directory '{}' must end with '/'", self.dir)),
        }
    }
}

fn item(line: &[u8]) -> Result<(Key, SavedValue), String> {
    let item: KvItem = serde_json::from_slice(line).map_err(|e| {
        if e.is_eof() {
            "the file is truncated here; save or copy the backup again".to_owned()
        } else {
            format!("invalid key record: {e}")
        }
    })?;
    let value = item.value.ok_or_else(|| format!("'{}' has no value", item.key))?.0;
    let length = value.bytes().len();
    if length > VALUE_MAX_BYTES {
        return Err(format!("the value of '{}' has {length} bytes; the limit is {VALUE_MAX_BYTES}", item.key));
    }
    Ok((item.key, SavedValue { value, revision: item.revision }))
}

fn finish(head: &Head, items: &[(Key, SavedValue)], end: &End, sum: &str) -> Result<(), String> {
    let keys = items.len() as u64;
    if keys != end.keys || keys != head.keys {
        return Err(format!(
            "the file has {keys} keys, but its header specifies {} and its trailer {}",
            head.keys, end.keys
        ));
    }
    if end.sha256 != sum {
        return Err(format!(
            "checksum mismatch: the SHA-256 of the preceding lines is {sum}. If you edited them, put that checksum \
             on this line. Otherwise the file was damaged in transit; copy it with scp instead of pasting its text"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Read};

    use super::*;

    fn saved(keys: &[(&str, &[u8])], dir: &str) -> Vec<u8> {
        let head = Head::new(ClusterId(7), dir.to_owned(), LogIndex(9), keys.len() as u64);
        let (mut writer, mut file) = BackupWriter::begin(&head);
        for (key, value) in keys {
            let value = Some(Value::from(value).into());
            let created = LogIndex(1);
            let revision = LogIndex(2);
            file.extend(writer.item(&KvItem { key: Key::new(key).unwrap(), value, created, revision }));
        }
        file.extend(writer.end());
        file
    }

    #[test]
    fn a_backup_round_trips() {
        let keys: [(&str, &[u8]); 3] = [("a/b", b"1"), ("a/c d", b"\xff\n"), ("a/\u{e9}", b"")];
        let backup = read(&*saved(&keys, "a/")).unwrap();
        let came: Vec<(&str, &[u8])> = backup.items.iter().map(|(k, v)| (k.as_str(), v.value.bytes())).collect();
        assert_eq!(came, keys);
        assert_eq!((backup.head.revision, backup.head.dir.as_str()), (LogIndex(9), "a/"));
        assert!(read(&*saved(&[], "")).unwrap().items.is_empty());
    }

    #[test]
    fn a_backup_survives_changed_line_endings_and_encodings() {
        let keys: [(&str, &[u8]); 3] = [("a", "é😀\r\n\u{1a}".as_bytes()), ("b/ü", b"\xff"), ("c", b"")];
        let file = saved(&keys, "");
        let whole = read(&*file).unwrap();
        assert!(file.is_ascii());
        let text = String::from_utf8(file).unwrap();
        let crlf = text.replace('\n', "\r\n");
        let powershell: Vec<u8> = format!("\u{feff}{crlf}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (way, came) in [
            ("CR LF", crlf.clone().into_bytes()),
            ("CR CR LF", text.replace('\n', "\r\r\n").into()),
            ("a mark, blank lines", format!("\u{feff}{crlf}\r\n\r\n").into()),
            ("PowerShell's >", powershell),
        ] {
            assert_eq!(read(&*came).as_ref(), Ok(&whole), "{way}");
        }
    }

    #[test]
    fn an_older_backup_with_unescaped_utf8_is_readable() {
        let lines = [
            r#"{"format":"pkgctl-kv","version":1,"cluster":"0000000000000007","dir":"","revision":9,"keys":1}"#,
            r#"{"key":"a","value":"Noë","created":1,"revision":2}"#,
        ];
        let before: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let mut sum = Context::new(&SHA256);
        sum.update(before.as_bytes());
        let end = |sum: &str| format!(r#"{{"end":true,"keys":1,"sha256":"{sum}"}}"#);
        let file = format!("{before}{}\n", end(&hex(sum)));
        assert_eq!(read(file.as_bytes()).unwrap().items[0].1.value.bytes(), "Noë".as_bytes());
        let latin: Vec<u8> = file.chars().map(|c| u32::from(c) as u8).collect();
        let said = read(&*latin).unwrap_err();
        assert!(said.starts_with("line 2: ") && said.contains("UTF-8"), "{said}");
    }

    #[test]
    fn a_file_that_is_cut_anywhere_is_refused() {
        let file = saved(&[("a", b"1"), ("b", b"2")], "");
        let whole = file.len();
        for length in 0..whole - 1 {
            assert!(read(&file[..length]).is_err(), "{length} of {whole} bytes");
        }
        assert!(read(&file[..whole - 1]).is_ok(), "only the last line's end is missing");
    }

    #[test]
    fn every_changed_byte_is_noticed() {
        let file = saved(&[("a", b"1"), ("b", b"2")], "");
        for at in 0..file.len() - 1 {
            let mut other = file.clone();
            other[at] = if other[at] == b'x' { b'y' } else { b'x' };
            assert!(read(&*other).is_err(), "byte {at}");
        }
    }

    #[test]
    fn errors_include_the_line_number() {
        let order = saved(&[("b", b"1"), ("a", b"2")], "");
        assert!(read(&*order).unwrap_err().starts_with("line 3: 'a' is out of order"));
        let outside = saved(&[("b", b"1")], "a/");
        assert!(read(&*outside).unwrap_err().starts_with("line 2: 'b' is not below 'a/'"));
        let more = [saved(&[], ""), b"{}\n".to_vec()].concat();
        assert!(read(&*more).unwrap_err().contains("unexpected data after"));
        assert!(read(&b"PNG"[..]).unwrap_err().starts_with("line 1"));
    }

    #[test]
    fn a_truncated_or_compressed_backup_gets_a_remedy() {
        let whole = saved(&[("a", b"1")], "");
        assert!(read(&whole[..whole.len() - 20]).unwrap_err().contains("truncated"));
        assert!(read(&b"\x1f\x8b\x08\x00"[..]).unwrap_err().ends_with(TEXT_REMEDY));
    }

    /// An infinite stream of valid lines.
    struct Endless {
        line: Vec<u8>,
        at: usize,
        key: u64,
    }

    impl Read for Endless {
        fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
            if self.at == self.line.len() {
                let created = LogIndex(1);
                let revision = LogIndex(2);
                let value = Some(Value::from(&[b'x'; VALUE_MAX_BYTES][..]).into());
                let key = Key::new(&format!("{:09}", self.key)).unwrap();
                self.line = serde_json::to_vec(&KvItem { key, value, created, revision }).unwrap();
                self.line.push(b'\n');
                (self.at, self.key) = (0, self.key + 1);
            }
            let some = into.len().min(self.line.len() - self.at);
            into[..some].copy_from_slice(&self.line[self.at..self.at + some]);
            self.at += some;
            Ok(some)
        }
    }

    #[test]
    fn endless_input_stops_at_the_line_and_store_limits() {
        let zero = BufReader::new(std::fs::File::open("/dev/zero").unwrap());
        let said = read(zero).unwrap_err();
        assert!(
            said.starts_with("line 1: the line has more than 793600 bytes; the maximum is 793600 (775 KiB)"),
            "{said}"
        );
        let head = Head::new(ClusterId(7), String::new(), LogIndex(9), u64::MAX);
        let line = BackupWriter::begin(&head).1;
        let said = read_within(BufReader::new(Endless { line, at: 0, key: 0 }), 1 << 20).unwrap_err();
        assert!(said.starts_with("line 9: ") && said.ends_with("the store's limit is 1048576 (1 MiB)"), "{said}");
    }

    #[test]
    fn the_longest_value_fits_into_a_line_however_it_is_written() {
        let value = [1; VALUE_MAX_BYTES];
        assert!(read(&*saved(&[("a", &value)], "")).is_ok());
    }
}
