//! Errors in a file, each with its position and remedy, formatted like compiler diagnostics.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The maximum number of problems to list. The rest are only counted.
pub const PROBLEMS_MAX: usize = 50;

/// One thing wrong with a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// What is wrong.
    pub what: String,
    /// What to write instead.
    pub remedy: String,
    /// The source line, sanitized for printing.
    pub excerpt: String,
    /// The number of characters to underline, starting at `column`.
    pub width: usize,
}

/// Everything wrong with one file, in the order of its lines; never empty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problems {
    /// The file name for messages.
    pub file: String,
    /// In the order of lines and columns; at most [`PROBLEMS_MAX`].
    pub problems: Vec<Problem>,
    /// The number of problems that were omitted.
    pub unlisted: usize,
}

impl std::error::Error for Problems {}

impl Problems {
    /// How many problems there are in all.
    pub fn count(&self) -> usize {
        self.problems.len() + self.unlisted
    }
}

impl fmt::Display for Problems {
    /// One block per problem, then the count, without a trailing newline.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for problem in &self.problems {
            write_problem(f, &self.file, problem)?;
        }
        match (self.count(), self.unlisted) {
            (1, _) => write!(f, "1 problem in {}", self.file),
            (all, 0) => write!(f, "{all} problems in {}", self.file),
            (all, more) => write!(f, "{all} problems in {}, {more} of them not listed", self.file),
        }
    }
}

fn write_problem(f: &mut fmt::Formatter<'_>, file: &str, problem: &Problem) -> fmt::Result {
    let Problem { line, column, what, remedy, excerpt, width } = problem;
    writeln!(f, "{file}:{line}:{column}: {what}")?;
    let gutter = line.to_string().len().max(4);
    if !excerpt.trim().is_empty() {
        writeln!(f, "{line:>gutter$} | {excerpt}")?;
        let blank = " ".repeat(column - 1);
        writeln!(f, "{:>gutter$} | {blank}{}", "", "^".repeat((*width).max(1)))?;
    }
    writeln!(f, "{:>gutter$} = {remedy}\n", "")
}

/// Quotes input for a message, escaping control characters and truncating long text.
pub fn quoted(text: &str) -> String {
    const QUOTED_MAX_CHARS: usize = 60;
    let mut shown: String = text.chars().take(QUOTED_MAX_CHARS).flat_map(char::escape_debug).collect();
    if text.chars().nth(QUOTED_MAX_CHARS).is_some() {
        shown.push('…');
    }
    format!("'{shown}'")
}

/// Quotes a word of a shell command, if that is necessary.
pub(crate) fn shell_quoted(word: &str) -> String {
    if !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(line: usize) -> Problem {
        Problem {
            line,
            column: 1,
            what: "an ip resource has no key 'adress'".into(),
            remedy: "write address".into(),
            excerpt: "adress = \"10.0.0.100/24\"".into(),
            width: 6,
        }
    }

    #[test]
    fn a_problem_shows_its_place_its_line_and_its_remedy() {
        let problems = Problems { file: "testpkg1.toml".into(), problems: vec![problem(4)], unlisted: 0 };
        let expected = "\
testpkg1.toml:4:1: an ip resource has no key 'adress'
   4 | adress = \"10.0.0.100/24\"
     | ^^^^^^
     = write address

1 problem in testpkg1.toml";
        assert_eq!(problems.to_string(), expected);
    }

    #[test]
    fn unlisted_problems_are_counted() {
        let problems = Problems { file: "p".into(), problems: vec![problem(1), problem(2)], unlisted: 7 };
        assert!(problems.to_string().ends_with("9 problems in p, 7 of them not listed"));
    }

    #[test]
    fn quoted_text_cannot_steer_a_terminal() {
        assert_eq!(quoted("a\u{1b}[2Jb"), "'a\\u{1b}[2Jb'");
        assert_eq!(quoted(&"x".repeat(61)), format!("'{}…'", "x".repeat(60)));
    }
}
