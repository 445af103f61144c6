//! Collects problems by byte span. A [`Sheet`] converts the spans to lines and columns at the end.

use std::ops::Range;

use super::Sheet;
use crate::package::problem::{PROBLEMS_MAX, Problems};

/// A problem whose position is still a byte span.
#[derive(Clone, Debug)]
pub struct Found {
    /// A byte range in the sheet's text.
    pub span: Range<usize>,
    /// What is wrong.
    pub what: String,
    /// What to write instead.
    pub remedy: String,
    /// The key, if the problem is a missing key. It may be on a line with a syntax error.
    pub missing: Option<String>,
}

/// The problems found so far.
#[derive(Debug, Default)]
pub struct Diagnostics {
    found: Vec<Found>,
}

impl Diagnostics {
    /// Reports a problem at `span`.
    pub fn add(&mut self, span: Range<usize>, what: impl Into<String>, remedy: impl Into<String>) {
        self.found.push(Found { span, what: what.into(), remedy: remedy.into(), missing: None });
    }

    /// Reports a missing key. `span` is the header of the table that lacks it.
    pub(crate) fn add_missing(&mut self, span: Range<usize>, key: &str, whose: &str, example: &str) {
        self.found.push(Found {
            span,
            what: format!("{whose} needs '{key}'"),
            remedy: format!("add a line like: {example}"),
            missing: Some(key.to_owned()),
        });
    }

    /// Puts `prefix` before the remedy of each problem that begins within `span`.
    pub(crate) fn prefix_remedies(&mut self, span: &Range<usize>, prefix: &str) {
        for found in self.found.iter_mut().filter(|found| span.contains(&found.span.start)) {
            found.remedy.insert_str(0, prefix);
        }
    }

    /// Whether no problem has been reported. The sheet's syntax errors are not counted.
    pub fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    /// The sheet's syntax errors and the reported problems that they did not cause, sorted by position.
    pub fn finish(self, sheet: &Sheet) -> Option<Problems> {
        let is_consequence = |found: &Found| sheet.damage.explains(found, sheet.line_of(found.span.start));
        let mut problems: Vec<_> = self.found.iter().filter(|f| !is_consequence(f)).map(|f| sheet.problem(f)).collect();
        problems.extend(sheet.damage.problems.iter().cloned());
        problems.sort_by_key(|p| (p.line, p.column));
        problems.dedup();
        if problems.is_empty() {
            return None;
        }
        let unlisted = problems.len().saturating_sub(PROBLEMS_MAX);
        problems.truncate(PROBLEMS_MAX);
        Some(Problems { file: sheet.file.clone(), problems, unlisted })
    }
}
