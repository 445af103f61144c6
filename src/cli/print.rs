//! Everything that is printed: tables, progress, JSON. Colour only on a terminal.

use std::fmt::Display;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use itertools::Itertools;
use serde::Serialize;

use super::changed;
use super::exit::Failed;
use crate::engine::WallMillis;
use crate::engine::reporting::view::StateWord;
use crate::table::print_table;
pub use crate::table::readable;

/// The maximum width of a table cell with free text. Longer text is truncated, and shown in full elsewhere.
const CELL_MAX_CHARS: usize = 48;

const BRIEF_FOR: Duration = Duration::from_secs(10);

/// A command's output, as text or JSON.
#[derive(Clone, Copy, Debug)]
pub struct Out {
    json: bool,
    colour: bool,
    verbose: bool,
    /// Whether this is a step of another command, which prints the only JSON document.
    nested: bool,
    /// Until then, the steps of a wait are details.
    brief_until: Option<Instant>,
    /// Whether each step names its package.
    names_packages: bool,
}

impl Out {
    pub fn new(json: bool) -> Self {
        Self {
            json,
            colour: !json && std::io::stdout().is_terminal(),
            verbose: false,
            nested: false,
            brief_until: None,
            names_packages: false,
        }
    }

    /// The output with or without `--verbose`.
    pub(crate) fn verbose(self, verbose: bool) -> Self {
        Self { verbose, ..self }
    }

    /// The output for a command that runs as a step of another one.
    pub(crate) fn nested(self) -> Self {
        Self { nested: true, ..self }
    }

    /// The output of a command that prints its steps only with `--verbose`, or once it has taken unusually long.
    #[expect(clippy::disallowed_methods, reason = "only the output depends on this clock")]
    pub(crate) fn brief(self) -> Self {
        Self { brief_until: (!self.verbose).then(|| Instant::now() + BRIEF_FOR), ..self }
    }

    /// The output of a command that waits for several packages, whose steps must be told apart.
    pub(crate) fn naming_packages(self) -> Self {
        Self { names_packages: true, ..self }
    }

    pub(crate) fn names_packages(self) -> bool {
        self.names_packages
    }

    /// Whether the steps of a wait are printed.
    #[expect(clippy::disallowed_methods, reason = "only the output depends on this clock")]
    pub(crate) fn shows_steps(self) -> bool {
        self.brief_until.is_none_or(|until| Instant::now() >= until)
    }

    pub(crate) fn is_json(self) -> bool {
        self.json
    }

    /// Prints a line of text output. Does nothing with `--json`.
    pub fn say(self, text: &str) {
        if !self.json {
            put(&readable(text));
        }
    }

    /// Prints a line of streamed output. Unlike `say`, it fails if the output is closed or full, so that the stream
    /// ends.
    ///
    /// # Errors
    /// Writing to standard output failed.
    pub fn line(self, text: &str) -> Result<(), Failed> {
        printed(text).map_err(|e| Failed::outcome(format!("cannot print: {e}")))
    }

    /// Prints a progress message to standard error. Does nothing with `--json`.
    pub fn progress(self, text: &str) {
        if !self.json {
            put_stderr(&readable(text));
        }
    }

    /// Prints the command's JSON result. Does nothing without `--json`.
    pub fn value<T: Serialize>(self, value: &T) {
        if self.json && !self.nested {
            // Our own types always serialize; a failure would be a defect worth seeing.
            let json = serde_json::to_string(value).unwrap_or_else(|e| format!("{{\"error\":\"{e}\"}}"));
            put(&changed::annotate(json, changed::current()));
        }
    }

    /// Prints a failure.
    pub fn failed(self, failed: &Failed) {
        if self.json {
            put(&changed::annotate(failed.as_json().to_string(), failed.changed()));
        } else {
            put_stderr(&format!("pkgctl: {}", readable(&failed.message)));
        }
    }

    /// A table with aligned columns; the last column is not padded.
    pub fn table(self, head: &[&str], rows: &[Vec<String>]) {
        if !self.json {
            print_table(head, rows);
        }
    }

    /// A warning line.
    pub(crate) fn warn(self, text: &str) {
        let style = anstyle::AnsiColor::Yellow.on_default();
        let text = readable(text);
        match (self.json, self.colour) {
            (true, _) => {}
            (false, true) => put(&format!("{style}! {text}{style:#}")),
            (false, false) => put(&format!("! {text}")),
        }
    }
}

/// Prints a line and ignores errors. The operation is already done, so a full or closed output must not change the exit
/// code.
fn put(text: &str) {
    let _ = printed(text);
}

fn printed(text: &str) -> std::io::Result<()> {
    let mut stdout = anstream::stdout();
    writeln!(stdout, "{text}").and_then(|()| stdout.flush())
}

/// Like [`put`], for standard error.
fn put_stderr(text: &str) {
    let _ = writeln!(anstream::stderr(), "{text}");
}

/// `1 key is`, `2 keys are`.
pub fn count<N: Display + PartialEq + From<u8>>(number: N, one: &str, more: &str) -> String {
    let what = if number == N::from(1) { one } else { more };
    format!("{number} {what}")
}

/// A text as a cell of a table: one line, cut to [`CELL_MAX_CHARS`].
pub fn cell(text: &str) -> String {
    let line = text.split_whitespace().join(" ");
    match line.char_indices().nth(CELL_MAX_CHARS) {
        Some(_) => line.chars().take(CELL_MAX_CHARS - 1).chain(['…']).collect(),
        None => line,
    }
}

/// `2026-11-21 02:43:07Z`, or `-`.
pub fn when(wall: Option<WallMillis>) -> String {
    wall.map_or_else(|| "-".to_owned(), WallMillis::utc)
}

/// The display name of a state.
pub fn word(state: StateWord) -> String {
    state.word().to_owned()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_cell_is_one_line_of_bounded_width() {
        assert_eq!(cell("as  it\nis"), "as it is");
        let cut = cell(&"ä".repeat(500));
        assert_eq!((cut.chars().count(), cut.ends_with("ä…")), (CELL_MAX_CHARS, true));
        let whole = "x".repeat(CELL_MAX_CHARS);
        assert_eq!(cell(&whole), whole);
    }

    #[test]
    fn control_characters_in_output_are_escaped() {
        assert_eq!(readable("a\u{1b}[31m\u{7}\u{9b}2J\u{202e}é\tb\n\r"), "a^[[31m^G 2J é\tb\n^M");
        assert_matches!(readable("plain é"), std::borrow::Cow::Borrowed(_));
    }

    #[test]
    fn count_uses_the_singular_only_for_one() {
        let keys_are = |number: u64| count(number, "key is", "keys are");
        assert_eq!([0, 1, 2].map(keys_are), ["0 keys are", "1 key is", "2 keys are"]);
    }
}
