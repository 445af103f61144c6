//! Escapes values for display, so that they cannot control the terminal or break line-oriented output.

use crate::display_control::is_display_control;

/// Bytes of a value shown in a message.
const QUOTED_MAX_BYTES: usize = 200;

/// Whether the bytes are UTF-8 without control characters other than newline and tab.
pub(crate) fn is_plain(bytes: &[u8]) -> bool {
    let harmless = |c: char| !c.is_control() || matches!(c, '\n' | '\t');
    std::str::from_utf8(bytes).is_ok_and(|text| text.chars().all(harmless))
}

/// Escapes a value to one line. Control characters and backslashes become `\n`, `\t`, `\\`, `\x1b` or `\u{85}`, and
/// invalid UTF-8 becomes `\xff`.
pub fn line(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for part in bytes.utf8_chunks() {
        for c in part.valid().chars() {
            match c {
                '\\' => out.push_str("\\\\"),
                '\n' => out.push_str("\\n"),
                '\r' => out.push_str("\\r"),
                '\t' => out.push_str("\\t"),
                c if c.is_ascii_control() => out.push_str(&format!("\\x{:02x}", u32::from(c))),
                c if is_display_control(c) => out.extend(c.escape_unicode()),
                c => out.push(c),
            }
        }
        for byte in part.invalid() {
            out.push_str(&format!("\\x{byte:02x}"));
        }
    }
    out
}

/// Escapes, quotes and truncates a value for a message.
pub fn quoted(bytes: &[u8]) -> String {
    match bytes.get(..QUOTED_MAX_BYTES) {
        Some(head) if bytes.len() > QUOTED_MAX_BYTES => format!("'{}…' ({} bytes)", line(head), bytes.len()),
        Some(_) | None => format!("'{}'", line(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_and_control_characters_are_escaped() {
        assert_eq!(line(b"a\nb\t\\"), "a\\nb\\t\\\\");
        assert_eq!(line(b"\x1b[31m\xff\x7f"), "\\x1b[31m\\xff\\x7f");
        assert_eq!(line("é\u{85}".as_bytes()), "é\\u{85}");
        let all: Vec<u8> = (0..=255).collect();
        assert!(!line(&all).chars().any(char::is_control));
    }

    #[test]
    fn only_printable_utf8_is_plain() {
        assert!(is_plain("größe\n\tx".as_bytes()));
        assert!(!is_plain(b"\x1b]0;title\x07") && !is_plain(b"\xff") && !is_plain(b"a\rb"));
    }

    #[test]
    fn long_values_are_cut_in_messages() {
        assert_eq!(quoted(b"x"), "'x'");
        assert!(quoted(&[b'x'; 300]).ends_with("…' (300 bytes)"));
    }
}
