//! Where pkgctl has spent its time, according to the package's history and logs. All nodes of a lab share one wall clock.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use pkgctl::lab::Moment;
use pkgctl::lab::demo::cluster::{DemoCluster, PACKAGE};

use crate::figures::ms;
use crate::manager::NODES;

/// A step's name, and the kinds of event or beginnings of log lines that mark its end.
pub type Step = (&'static str, &'static [&'static str]);

/// The steps from a fault until writes resume.
pub const OUTAGE: [Step; 5] = [
    ("demoted", &["demoted the copy"]),
    ("takeover", &["taken_over", "moved"]),
    ("claim", &["promoting"]),
    ("promoted", &["promoted the copy"]),
    ("dropped", &["stale"]),
];
/// The steps of a copy that returns.
pub const REJOIN: [Step; 5] = [
    ("diverged", &["rebuilding"]),
    ("rewound", &["rewound the copy"]),
    ("cloned", &["cloned "]),
    ("following", &["following"]),
    ("in_sync", &["in_sync"]),
];

/// Events and log lines, with their wall times in ms.
#[derive(Default)]
pub struct Timeline(Vec<(f64, String)>);

impl Timeline {
    pub fn read(cluster: &DemoCluster) -> Result<Self> {
        let history = cluster.ledger()?;
        let events = history.iter().filter_map(|it| Some((it["wall"].as_f64()?, it["what"].as_str()?.to_owned())));
        let mut entries: Vec<_> = events.collect();
        for node in &NODES[..2] {
            let log = fs::read(cluster.lab.place(node).disk.join(format!("var/log/pkgctl/packages/{PACKAGE}.log")))?;
            entries.extend(String::from_utf8_lossy(&log).lines().filter_map(log_entry));
        }
        Ok(Self(entries))
    }

    /// The time from `since` to the first entry with one of these marks.
    pub fn first(&self, marks: &[&str], since: Moment) -> Option<Duration> {
        let since = since.wall();
        let marked = self.0.iter().filter(|(_, text)| marks.iter().any(|mark| text.starts_with(mark)));
        // The wall clock counts whole milliseconds.
        let first = marked.map(|(wall, _)| wall - since).filter(|after| *after >= -1.0).min_by(f64::total_cmp)?;
        Some(Duration::from_secs_f64(first.max(0.0) / 1000.0))
    }

    /// The ms from `since` to each of the steps that has happened.
    pub fn steps(&self, steps: &[Step], since: Moment) -> BTreeMap<&'static str, f64> {
        steps.iter().filter_map(|(name, marks)| Some((*name, ms(self.first(marks, since)?)))).collect()
    }
}

/// The log also has the server's own lines, which are skipped.
fn log_entry(line: &str) -> Option<(f64, String)> {
    let (time, text) = line.split_once(" pkgctl: ")?;
    let wall = humantime::parse_rfc3339(time).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some((ms(wall), text.to_owned()))
}
