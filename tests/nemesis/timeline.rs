//! A log of the test's actions, for failure reports.

use std::fmt::Write as _;
use std::sync::{Mutex, PoisonError};

use pkgctl::lab::Moment;

/// Timestamped lines from several threads.
pub struct Timeline {
    start: Moment,
    verbose: bool,
    lines: Mutex<Vec<(Moment, String)>>,
}

impl Timeline {
    /// With `verbose`, each line is also printed immediately.
    pub fn new(verbose: bool) -> Self {
        Self { start: Moment::now(), verbose, lines: Mutex::default() }
    }

    pub fn log(&self, line: impl Into<String>) {
        let (at, line) = (Moment::now(), line.into());
        if self.verbose {
            println!("{}", self.line(at, &line));
        }
        self.lines.lock().unwrap_or_else(PoisonError::into_inner).push((at, line));
    }

    /// All lines. Their wall times match those in the nodes' logs.
    pub fn text(&self) -> String {
        let lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        lines.iter().fold(String::new(), |mut text, (at, line)| {
            let _ = writeln!(text, "{}", self.line(*at, line));
            text
        })
    }

    /// Formats a moment as seconds since the start.
    pub fn at(&self, at: Moment) -> String {
        format!("{:9.3}", at.since(self.start).as_secs_f64())
    }

    fn line(&self, at: Moment, line: &str) -> String {
        format!("{} [{:.0}] {line}", self.at(at), at.wall())
    }
}
