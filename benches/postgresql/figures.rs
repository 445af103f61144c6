//! The results, and their medians and ranges.

use std::fmt;
use std::time::Duration;

use pkgctl::engine::Profile;

use crate::fault::{Fault, Run};
use crate::throughput::Turn;

#[derive(Default)]
pub struct Results {
    pub scale: u32,
    pub database_bytes: u64,
    pub patroni_version: Option<String>,
    pub series: Vec<Series>,
    pub throughput: Vec<Turn>,
}

impl Results {
    /// pkgctl's rate as a percentage of the manual one. Only adjacent runs are compared, because the machine's speed drifts.
    pub fn throughput_percent(&self) -> Option<Spread> {
        Spread::of(self.throughput.iter().map(|turn| 100.0 * turn.pkgctl / turn.manual))
    }
}

/// The manager under test.
#[derive(Clone, Copy, PartialEq)]
pub enum Subject {
    Pkgctl(Profile),
    Patroni,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pkgctl(profile) => write!(f, "pkgctl {}", profile.word()),
            Self::Patroni => f.write_str("Patroni"),
        }
    }
}

/// The runs of one fault under one manager. There is at least one.
pub struct Series {
    pub subject: Subject,
    pub fault: Fault,
    pub runs: Vec<Run>,
}

impl Series {
    pub fn spread(&self, figure: impl Fn(&Run) -> f64) -> Spread {
        Spread::of(self.runs.iter().map(figure)).unwrap_or_default()
    }

    pub fn outage_ms(&self) -> f64 {
        self.spread(|run| run.outage_ms).median
    }

    /// Each run counts the losses of the earlier ones too.
    pub fn lost_writes(&self) -> usize {
        self.runs.iter().map(|run| run.lost_writes).max().unwrap_or_default()
    }
}

#[derive(Clone, Copy, Default)]
pub struct Spread {
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

impl Spread {
    pub fn of(values: impl Iterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = values.collect();
        sorted.sort_by(f64::total_cmp);
        let (min, max) = (*sorted.first()?, *sorted.last()?);
        Some(Self { min, median: f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2]), max })
    }
}

pub fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
