//! Writes log output to standard output, as text or as one JSON object per line.

use std::io::{ErrorKind, IsTerminal, Write};

use serde_json::{Value, json};

use super::select::Line;
use crate::cli::exit::Failed;
use crate::engine::WallMillis;
use crate::engine::reporting::log_times::{Stretch, prefix, timed_lines};
use crate::engine::reporting::package_log::{format_timestamp, time_of};
use crate::package::NodeName;

/// The code of a failure to write because the reader has closed the pipe, as `head` does.
pub(super) const READER_GONE: &str = "reader_gone";

/// How lines are printed.
#[derive(Clone, Copy)]
pub(super) struct Format {
    pub json: bool,
    pub timestamps: bool,
}

pub(super) struct Printer {
    format: Format,
    is_terminal: bool,
    /// The incomplete last line, which is buffered only for `--json`.
    partial_line: Vec<u8>,
    /// Whether the last line has no line feed yet.
    is_within_line: bool,
    /// The time of the last line, which also stands for later lines that have none.
    time: Option<WallMillis>,
    /// The last byte of the previous chunk, which may have ended within a character.
    last_byte: u8,
}

impl Printer {
    pub(super) fn new(format: Format) -> Self {
        let is_terminal = std::io::stdout().is_terminal();
        Self { format, is_terminal, partial_line: Vec::new(), is_within_line: false, time: None, last_byte: 0 }
    }

    /// Prints bytes that may begin or end within a line.
    pub(super) fn chunk(&mut self, bytes: &[u8], times: &[Stretch]) -> Result<(), Failed> {
        let mut text = Vec::new();
        for line in timed_lines(bytes, times) {
            self.time = line.time.or_else(|| time_of(line.text)).or(self.time);
            if self.format.json {
                self.add_to_json(line.text)?;
                continue;
            }
            if self.format.timestamps && !self.is_within_line {
                text.extend_from_slice(prefix(self.time).as_bytes());
            }
            text.extend_from_slice(line.text);
            self.is_within_line = !line.text.ends_with(b"\n");
        }
        self.text(&text)
    }

    /// Prints a line with `ending`, which is empty if later output continues it.
    pub(super) fn line(&mut self, line: &Line, ending: &[u8]) -> Result<(), Failed> {
        let bytes = [&line.text[..], ending].concat();
        self.chunk(&bytes, &[Stretch { length: bytes.len(), time: line.time }])
    }

    /// Prints a line after its node's name, which is padded to `width`.
    pub(super) fn line_of(&mut self, node: &NodeName, width: usize, line: &Line) -> Result<(), Failed> {
        if self.format.json {
            let time = line.time.map(format_timestamp);
            return write_json(&json!({"node": node, "time": time, "line": String::from_utf8_lossy(&line.text)}));
        }
        let time = if self.format.timestamps { prefix(line.time) } else { String::new() };
        let start = format!("{:width$} | {time}", node.as_str());
        self.text(&[start.as_bytes(), &line.text[..], b"\n"].concat())
    }

    /// Prints what is still buffered.
    pub(super) fn end(&mut self) -> Result<(), Failed> {
        if self.partial_line.is_empty() { Ok(()) } else { self.add_to_json(b"\n") }
    }

    /// Adds to the current line, and prints it once it is complete.
    fn add_to_json(&mut self, text: &[u8]) -> Result<(), Failed> {
        self.partial_line.extend_from_slice(text);
        let Some(line) = self.partial_line.strip_suffix(b"\n") else { return Ok(()) };
        let mut object = json!({"line": String::from_utf8_lossy(line)});
        if self.format.timestamps {
            object["time"] = json!(self.time.map(format_timestamp));
        }
        self.partial_line.clear();
        write_json(&object)
    }

    fn text(&mut self, bytes: &[u8]) -> Result<(), Failed> {
        if self.is_terminal { write(&without_controls(bytes, &mut self.last_byte)) } else { write(bytes) }
    }
}

fn write_json(value: &Value) -> Result<(), Failed> {
    write(format!("{value}\n").as_bytes())
}

fn write(bytes: &[u8]) -> Result<(), Failed> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            Err(Failed::outcome(error.to_string()).with_code(Some(READER_GONE.to_owned())))
        }
        Err(error) => Err(Failed::outcome(format!("cannot print: {error}"))),
    }
}

/// Shows control characters in caret notation, such as `^[`, so that program output cannot control the terminal.
fn without_controls(bytes: &[u8], previous: &mut u8) -> Vec<u8> {
    let mut plain = Vec::with_capacity(bytes.len());
    for byte in bytes {
        match byte {
            b'\n' | b'\t' | b' '..=b'~' => plain.push(*byte),
            0..b' ' => plain.extend([b'^', byte + b'@']),
            0x7f => plain.extend(*b"^?"),
            // The second UTF-8 byte of a C1 control character.
            0x80..0xa0 if *previous == 0xc2 => plain.push(b'\xa0'),
            _ => plain.push(*byte),
        }
        *previous = *byte;
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_a_log_are_escaped() {
        let shown = without_controls("a\u{1b}[2J\u{9b}2Jé\tb\r\n".as_bytes(), &mut 0);
        assert_eq!(String::from_utf8(shown).unwrap(), "a^[[2J\u{a0}2Jé\tb^M\n");
    }

    #[test]
    fn a_control_character_split_between_chunks_is_escaped() {
        let mut previous = 0;
        assert_eq!(without_controls(b"a\xc2", &mut previous), b"a\xc2");
        assert_eq!(without_controls(b"\x9b2J", &mut previous), b"\xa02J");
    }
}
