//! Locates the TOML parser's errors, and rewords them for operators.
//!
//! The parser's messages are matched by prefix. An unknown message is passed on unchanged.

use toml::de::DeTable;

use super::sheet::{columns, line_starts};
use crate::package::problem::quoted;

/// A syntax error from which the parser does not recover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Break {
    /// The line is not of the form `key = value`.
    Pair,
    /// A table header without its closing brackets.
    Header,
    /// An unclosed list or inline table, with the missing bracket.
    List(char),
    /// An unclosed multi-line string, or excessive nesting. This cannot be repaired.
    Rest,
}

impl Break {
    /// Classifies a parser message. Returns `None` if the parser recovered.
    fn of(message: &str) -> Option<Self> {
        let begins = |words: &[&str]| words.iter().any(|w| message.starts_with(w));
        if begins(&["unclosed array table", "unclosed table"]) {
            Some(Self::Header)
        } else if begins(&["unclosed array", "unexpected `=` in array"]) {
            Some(Self::List(']'))
        } else if begins(&["unclosed inline table"]) {
            Some(Self::List('}'))
        } else if begins(&["key with no value"]) {
            Some(Self::Pair)
        } else if begins(&["invalid multi-line", "recursion limit", "cannot recurse"]) {
            Some(Self::Rest)
        } else {
            None
        }
    }
}

/// A parser error and its position.
pub(super) struct SyntaxError {
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// Width in characters.
    pub width: usize,
    /// The parser's message.
    pub message: String,
    /// Set if the parser did not recover.
    pub breaks: Option<Break>,
}

/// All parser errors, sorted by position.
pub(super) fn faults(text: &str) -> Vec<SyntaxError> {
    let starts = line_starts(text);
    let (_, errors) = DeTable::parse_recoverable(text);
    let fault = |error: toml::de::Error| {
        let span = error.span().unwrap_or(text.len()..text.len());
        let line = starts.partition_point(|start| *start <= span.start).max(1);
        let start = starts[line - 1];
        let (column, width) = columns(&text[start..], span.start - start..span.end.max(start) - start);
        SyntaxError { line, column, width, message: error.message().to_owned(), breaks: Break::of(error.message()) }
    };
    let mut faults: Vec<SyntaxError> = errors.into_iter().map(fault).collect();
    faults.sort_by_key(|f| (f.line, f.column));
    faults
}

/// Returns a description and a remedy for a parser message.
pub(super) fn explain(message: &str, line: &str) -> (String, String) {
    let pair = line.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
    let say = |what: &str, remedy: &str| (what.to_owned(), remedy.to_owned());
    match (message, pair) {
        (m, Some((key, ""))) if m.starts_with("string values must be quoted") => {
            (format!("{} has no value", quoted(key)), "write a value after the '=', or remove the line".to_owned())
        }
        (m, Some((key, value))) if unquoted(m, value) => match value.chars().next() {
            Some('[') => {
                say("strings must be in double quotes", "put every string in the list in quotes: [\"a\", \"b\"]")
            }
            Some('{') => {
                say("strings must be in double quotes", "put every string in the table in quotes: { key = \"text\" }")
            }
            _ => {
                let bare = value.trim_matches(['"', '\'', '“', '”']);
                say("strings must be in double quotes", &format!("write {key} = \"{bare}\""))
            }
        },
        (m, _) if m.starts_with("key with no value") => match line.trim().split_once(':') {
            Some((key, value)) => {
                let value = value.trim();
                let bare = !value.starts_with(['"', '\'', '[', '{']);
                let value = if bare { format!("\"{value}\"") } else { value.to_owned() };
                say("expected '=' between the key and its value", &format!("write {} = {value}", key.trim()))
            }
            None => say("expected a line of the form key = value", "write key = value, or begin a comment with #"),
        },
        (m, _) if m.starts_with("unclosed array table") || m.starts_with("unclosed table") => {
            let header = closed_header(line).unwrap_or_else(|| "[[resource]]".to_owned());
            say("the header is not closed", &format!("write {header}"))
        }
        (m, _) if m.starts_with("unclosed array") || m.starts_with("unexpected `=` in array") => {
            say("the list that begins here is not closed", "end it with ]")
        }
        (m, _) if m.starts_with("unclosed inline table") => {
            say("the table that begins here is not closed", "end it with }")
        }
        (m, _) if m.starts_with("duplicate key") => {
            if line.trim_start().starts_with('[') {
                say("duplicate table header", "for a list of tables, use double brackets in every header: [[…]]")
            } else {
                say("duplicate key", "keep one of the two lines")
            }
        }
        (m, _) if m.starts_with("invalid basic string") || m.starts_with("invalid literal string") => {
            say("the closing quote is missing", "close the string with a matching quote on the same line")
        }
        (m, _) if m.starts_with("invalid multi-line") => {
            say("the multi-line string that begins here is not closed", "close it with three matching quotes")
        }
        (m, _) if m.starts_with("missing escaped value") => {
            say("'\\' in double quotes begins an escape", "write \\\\ for a backslash, or use single quotes: 'a\\b'")
        }
        (m, _) if m.starts_with("missing comma") => say("a comma is missing here", "put a comma between the elements"),
        (m, _) => say(m, "write key = value, with strings in double quotes and lists in [ ]"),
    }
}

/// Whether the parser mistook an unquoted string for a number, date or boolean.
fn unquoted(message: &str, value: &str) -> bool {
    let numbers = ["integer", "hexadecimal", "octal", "binary", "float", "mantissa", "fraction", "exponent"];
    let invalid = message.strip_prefix("invalid ");
    let misread = invalid.is_some_and(|what| {
        what.starts_with("boolean") || what.starts_with("date") || numbers.iter().any(|n| what.starts_with(n))
    });
    let others = ["string values must be quoted", "unexpected leading zero", "redundant", "radix"];
    (misread || others.iter().any(|m| message.starts_with(m))) && !value.starts_with(['"', '\''])
}

/// Adds the missing closing brackets to a header such as `[[resource`.
pub(super) fn closed_header(text: &str) -> Option<String> {
    let inner = text.trim().trim_start_matches('[');
    let brackets = text.trim().len() - inner.len();
    let key: String = inner.chars().take_while(|c| is_key_char(*c)).collect();
    let (open, close) = if brackets > 1 { ("[[", "]]") } else { ("[", "]") };
    (!key.is_empty()).then(|| format!("{open}{key}{close}"))
}

/// Whether a character is valid in a bare or dotted key.
pub(super) fn is_key_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.')
}
