//! Fits long text, and tables that end with it, to the width of the output.

use std::io::IsTerminal;

use itertools::Itertools;
use textwrap::{Options, WordSplitter};
use unicode_width::UnicodeWidthStr;

use crate::cli::print::{Out, readable};
use crate::table;

/// The line width if the output is not a terminal.
const WIDTH_DEFAULT: usize = 120;
/// If a table has less room for its last column, that column is printed below each row.
const COLUMN_MIN: usize = 30;
const INDENT: &str = "    ";

pub(super) fn output_width() -> usize {
    if !std::io::stdout().is_terminal() {
        return WIDTH_DEFAULT;
    }
    terminal_size::terminal_size().map_or(WIDTH_DEFAULT, |(width, _)| width.0.into())
}

/// Breaks `text` into lines of at most `width` columns. The first begins with `prefix`, and the others are indented as far.
pub(super) fn wrap(prefix: &str, text: &str, width: usize) -> Vec<String> {
    let indent = " ".repeat(prefix.width());
    let options = Options::new(width)
        .initial_indent(prefix)
        .subsequent_indent(&indent)
        .word_splitter(WordSplitter::NoHyphenation);
    let text = readable(text).split_whitespace().join(" ");
    textwrap::wrap(&text, options).iter().map(|line| line.trim_end().to_owned()).collect()
}

/// Prints a table whose last column is wrapped.
pub(super) fn print_table(out: &Out, head: &[&str], rows: &[Vec<String>]) {
    let mut lines = table_lines(head, rows, output_width()).into_iter();
    let head = lines.next().unwrap_or_default();
    out.table(&[head.as_str()], &lines.map(|line| vec![line]).collect::<Vec<_>>());
}

fn table_lines(head: &[&str], rows: &[Vec<String>], width: usize) -> Vec<String> {
    let Some((title, other_titles)) = head.split_last() else { return Vec::new() };
    let starts = table::lines(other_titles, rows);
    let column = starts.iter().map(|start| start.width()).max().unwrap_or(0) + 2;
    let texts = std::iter::once(*title).chain(rows.iter().map(|row| row.last().map_or("", String::as_str)));
    let mut lines = Vec::new();
    for (start, text) in starts.into_iter().zip(texts) {
        if column + COLUMN_MIN <= width {
            lines.extend(wrap(&format!("{start}{}", " ".repeat(column - start.width())), text, width));
        } else {
            lines.push(start);
            lines.extend(wrap(INDENT, text, width));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_fits_the_width_and_loses_no_text() {
        let rows = [vec!["4711".to_owned(), "the health check failed three times in a row".to_owned()]];
        let beside = ["ID    REASON", "4711  the health check failed three", "      times in a row"];
        assert_eq!(table_lines(&["ID", "REASON"], &rows, 36), beside);
        let below = ["ID", "    REASON", "4711", "    the health check failed", "    three times in a row"];
        assert_eq!(table_lines(&["ID", "REASON"], &rows, 28), below);
        assert_eq!(wrap("> ", "/a/long/path x", 8), ["> /a/lon", "  g/path", "  x"]);
    }
}
