//! Prints aligned tables of untrusted text, for the CLI and the demo.

use std::borrow::Cow;
use std::io::{IsTerminal, Write};

use anstyle::Style;
use unicode_width::UnicodeWidthStr;

use crate::display_control::is_display_control;

/// Prints a table to standard output. Write errors are ignored, because the exit code reports the command's result.
pub fn print_table(head: &[&str], rows: &[Vec<String>]) {
    let bold = if std::io::stdout().is_terminal() { Style::new().bold() } else { Style::new() };
    let mut lines = lines(head, rows);
    lines[0] = format!("{bold}{}{bold:#}", lines[0]);
    let _ = writeln!(anstream::stdout(), "{}", lines.join("\n"));
}

/// The aligned lines of a table. Cells beyond the columns of `head` are ignored.
pub(crate) fn lines(head: &[&str], rows: &[Vec<String>]) -> Vec<String> {
    let mut cells: Vec<Vec<Cow<'_, str>>> = vec![head.iter().copied().map(Cow::from).collect()];
    cells.extend(rows.iter().map(|row| row.iter().map(|cell| readable(cell)).collect()));
    let width = |column: usize| cells.iter().filter_map(|row| Some(row.get(column)?.width())).max().unwrap_or(0);
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let pad = |(cell, width): (&Cow<'_, str>, &usize)| format!("{cell}{}", " ".repeat(width + 2 - cell.width()));
    cells.iter().map(|row| row.iter().zip(&widths).map(pad).collect::<String>().trim_end().to_owned()).collect()
}

/// Makes untrusted text safe for a terminal. ASCII control characters are shown in caret notation, such as `^[`. Other control
/// characters, including those that change the writing direction, become spaces.
pub fn readable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_display_control) {
        return Cow::Borrowed(text);
    }
    let mut plain = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            letter if !is_display_control(letter) => plain.push(letter),
            '\0'..' ' => plain.extend(['^', char::from(letter as u8 + b'@')]),
            '\u{7f}' => plain.push_str("^?"),
            _ => plain.push(' '),
        }
    }
    Cow::Owned(plain)
}

#[cfg(test)]
mod tests {
    #[test]
    fn columns_align_by_display_width_and_lines_have_no_trailing_spaces() {
        let rows = [["数据库", "x"], ["ab", ""]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(super::lines(&["NAME", "NOTE"], &rows), ["NAME    NOTE", "数据库  x", "ab"]);
    }
}
