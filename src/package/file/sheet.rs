//! A file's source text: maps spans to lines and columns, and parses as much as syntax errors permit.

use std::ops::Range;

use toml::Spanned;
use toml::de::DeTable;

use super::repair::{self, Damage};
use super::report::Found;
use crate::display_control::changes_direction;
use crate::package::pasted;
use crate::package::problem::{Problem, Problems};
use crate::package::secret::mask_line;

/// Largest file read, in bytes: a definition must fit into one log record with room to spare.
pub(crate) const FILE_MAX_BYTES: usize = 32 << 10;
/// Longest part of a line shown with a problem, in characters.
const EXCERPT_MAX_CHARS: usize = 160;

/// The source text of a TOML file, indexed by line.
#[derive(Debug)]
pub struct Sheet {
    /// The file name for messages.
    pub file: String,
    /// The syntax errors.
    pub damage: Damage,
    lines: Vec<String>,
    text: String,
    starts: Vec<usize>,
}

impl Sheet {
    /// Checks a file's syntax, after normalizing pasted characters.
    ///
    /// # Errors
    /// The file is larger than [`FILE_MAX_BYTES`], and is not parsed.
    pub fn read(file: &str, text: &str) -> Result<Self, Problems> {
        Self::of(file, text, &pasted::plain(text), FILE_MAX_BYTES)
    }

    /// Like [`Sheet::read`], with another size limit and without normalization.
    ///
    /// # Errors
    /// As [`Sheet::read`].
    pub(crate) fn read_within(file: &str, text: &str, max_bytes: usize) -> Result<Self, Problems> {
        Self::of(file, text, text, max_bytes)
    }

    /// `plain` is parsed, and `text` is quoted in messages.
    fn of(file: &str, text: &str, plain: &str, max_bytes: usize) -> Result<Self, Problems> {
        if text.len() > max_bytes {
            let what = format!("the file is {} bytes long; the maximum is {max_bytes}", text.len());
            return Err(too_large(file, &what));
        }
        let (repaired, damage) = repair::repair(plain);
        let starts = line_starts(&repaired);
        let lines = text.split('\n').map(|l| l.trim_end_matches('\r').to_owned()).collect();
        Ok(Self { file: file.to_owned(), damage, lines, text: repaired, starts })
    }

    /// The root table, as far as it can be parsed.
    pub fn table(&self) -> Spanned<DeTable<'_>> {
        DeTable::parse_recoverable(&self.text).0
    }

    /// The error for a reader that failed without reporting a problem, which is a bug in the reader.
    pub fn unreadable(&self) -> Problems {
        let what = "cannot parse this file: unknown error";
        let remedy = "compare it with pkg-templates/template.toml, and report this as a pkgctl bug";
        let problems = vec![place(&self.lines, 1, 1, 1, what, remedy)];
        Problems { file: self.file.clone(), problems, unlisted: 0 }
    }

    /// The 1-based line that contains a byte offset.
    pub(crate) fn line_of(&self, offset: usize) -> usize {
        self.starts.partition_point(|start| *start <= offset).max(1)
    }

    /// Converts a problem's span to a line and column.
    pub fn problem(&self, found: &Found) -> Problem {
        let line = self.line_of(found.span.start);
        let start = self.starts[line - 1];
        let (column, width) = columns(&self.text[start..], found.span.start - start..found.span.end.max(start) - start);
        place(&self.lines, line, column, width, &found.what, &found.remedy)
    }
}

/// Builds a problem at a position, with its line as the excerpt.
pub(super) fn place(lines: &[String], line: usize, column: usize, width: usize, what: &str, remedy: &str) -> Problem {
    let whole = lines.get(line - 1).map_or("", String::as_str);
    let excerpt = mask_line(&whole.chars().take(EXCERPT_MAX_CHARS).map(printable).collect::<String>());
    let shown = excerpt.chars().count();
    let width = width.min((shown + 1).saturating_sub(column)).max(1);
    // Omit the excerpt if the position is beyond its end.
    let excerpt = if column > shown + 1 { String::new() } else { excerpt };
    let safe = |text: &str| text.chars().map(printable).collect();
    Problem { line, column, what: safe(what), remedy: safe(remedy), excerpt, width }
}

/// Replaces control and text-direction characters, which would distort an excerpt on a terminal. Columns are preserved.
fn printable(c: char) -> char {
    match c {
        c if changes_direction(c) => '\u{fffd}',
        c if c.is_control() => ' ',
        c => c,
    }
}

/// Converts a byte range to a 1-based column and a width, in characters. A multi-line span is cut at the end of its
/// first line.
pub(super) fn columns(line_and_rest: &str, bytes: Range<usize>) -> (usize, usize) {
    let line = line_and_rest.split('\n').next().unwrap_or_default();
    let before = |end: usize| line.char_indices().take_while(|(at, _)| *at < end).count();
    let start = before(bytes.start);
    let end = before(bytes.end);
    (start + 1, end.saturating_sub(start).max(1))
}

/// Where each line begins, in bytes.
pub(super) fn line_starts(text: &str) -> Vec<usize> {
    std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect()
}

/// The error for a file that is too large.
pub(crate) fn too_large(file: &str, what: &str) -> Problems {
    let remedy = "check that this is the right file; move long scripts into separate files and refer to them by path";
    Problems { file: file.to_owned(), problems: vec![place(&[], 1, 1, 1, what, remedy)], unlisted: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::file::Diagnostics;

    #[test]
    fn columns_count_characters_not_bytes() {
        assert_eq!(columns("# é = x\nnext", 5..9), (5, 3));
        assert_eq!(columns("abc", 1..2), (2, 1));
        assert_eq!(columns("", 0..0), (1, 1));
    }

    #[test]
    fn a_span_is_reported_as_line_and_column() {
        let sheet = Sheet::read("p", "a = 1\nb = 2\n").unwrap();
        let mut report = Diagnostics::default();
        report.add(6..7, "what", "remedy");
        let problems = report.finish(&sheet).unwrap().problems;
        assert_eq!((problems[0].line, problems[0].column, problems[0].excerpt.as_str()), (2, 1, "b = 2"));
    }

    #[test]
    fn control_characters_in_problems_are_replaced() {
        let shown = place(&["a\u{1b}b\u{202e}c\td".into()], 1, 1, 1, "x\u{1b}[2J", "y\ry");
        assert_eq!(
            (shown.excerpt.as_str(), shown.what.as_str(), shown.remedy.as_str()),
            ("a b\u{fffd}c d", "x [2J", "y y")
        );
    }

    #[test]
    fn a_huge_file_is_refused_unread() {
        let problems = Sheet::read("p", &"#".repeat(FILE_MAX_BYTES + 1)).unwrap_err();
        assert_eq!(problems.count(), 1);
        assert!(Sheet::read("p", &"#".repeat(FILE_MAX_BYTES)).is_ok());
    }
}
