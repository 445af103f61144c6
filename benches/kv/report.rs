//! Prints the results as tables and as JSON. Ratios are pkgctl's value divided by etcd's; the goals are the project's
//! own.

use pkgctl::print_table;
use serde_json::{Value, json};

use crate::figures::Figures;
use crate::load::Measured;
use crate::published::{self, Unit};
use crate::target::{Op, Target};

/// The minimum ratio of the write rates.
const RATE_GOAL: f64 = 1.5;
/// The maximum ratio of the median write latencies.
const P50_GOAL: f64 = 2.0 / 3.0;
/// The maximum time from killing the leader to the next acknowledged write.
const GAP_GOAL_MS: f64 = 600.0;
/// The maximum resident memory with 100,000 distinct keys, in bytes.
const RSS_GOAL: u64 = 100_000_000;

/// The results of both targets for one operation and one number of clients.
pub struct Point {
    op: Op,
    clients: usize,
    ours: Vec<Measured>,
    theirs: Vec<Measured>,
}

/// The resource usage of one target.
pub struct Memory {
    pub target: Target,
    pub figures: Figures,
    /// In bytes, if it could be measured.
    pub written_per_write: Option<u64>,
}

pub struct Report {
    pub points: Vec<Point>,
    pub idle: Vec<Memory>,
    pub full: Vec<Memory>,
    pub gaps: Vec<(Target, f64)>,
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all.get(all.len() / 2).copied().unwrap_or(f64::NAN)
}

impl Point {
    pub fn new(op: Op, clients: usize) -> Self {
        Self { op, clients, ours: Vec::new(), theirs: Vec::new() }
    }

    pub fn add(&mut self, target: Target, measured: Measured) {
        match target {
            Target::Pkgctl => self.ours.push(measured),
            Target::Etcd => self.theirs.push(measured),
        }
    }

    fn turns(&self, target: Target) -> &[Measured] {
        match target {
            Target::Pkgctl => &self.ours,
            Target::Etcd => &self.theirs,
        }
    }

    fn of(&self, target: Target, figure: fn(&Measured) -> f64) -> f64 {
        median(self.turns(target).iter().map(figure).collect())
    }

    fn ratio(&self, figure: fn(&Measured) -> f64) -> f64 {
        self.of(Target::Pkgctl, figure) / self.of(Target::Etcd, figure)
    }

    fn row(&self) -> Vec<String> {
        let (rate, p50, p99) = (|m: &Measured| m.rate, |m: &Measured| m.p50, |m: &Measured| m.p99);
        let (rates, medians) = (self.ratio(rate), self.ratio(p50));
        let goal = match self.op {
            Op::Put if rates >= RATE_GOAL && medians <= P50_GOAL => "met",
            Op::Put => "missed",
            Op::Get | Op::GetStale => "",
        };
        vec![
            self.op.word().to_owned(),
            self.clients.to_string(),
            format!("{:.0}", self.of(Target::Pkgctl, rate)),
            format!("{:.0}", self.of(Target::Etcd, rate)),
            format!("{rates:.2}"),
            format!("{:.3}", self.of(Target::Pkgctl, p50)),
            format!("{:.3}", self.of(Target::Etcd, p50)),
            format!("{medians:.2}"),
            format!("{:.3}", self.of(Target::Pkgctl, p99)),
            format!("{:.3}", self.of(Target::Etcd, p99)),
            goal.to_owned(),
        ]
    }

    fn json(&self) -> Value {
        json!({ "op": self.op, "clients": self.clients, "pkgctl": self.ours, "etcd": self.theirs })
    }
}

/// Formats whole milliseconds, or a dash if nothing was measured.
fn format_ms(ms: f64) -> String {
    if ms.is_nan() { "-".to_owned() } else { format!("{ms:.0}") }
}

fn mib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

impl Report {
    pub fn print(&self) {
        println!();
        let head = [
            "",
            "CLIENTS",
            "OURS /s",
            "ETCD /s",
            "RATIO",
            "OURS p50 ms",
            "ETCD",
            "RATIO",
            "OURS p99 ms",
            "ETCD",
            "GOAL",
        ];
        print_table(&head, &self.points.iter().map(Point::row).collect::<Vec<_>>());
        println!(
            "\nMedians of {} turns. Goal of writes: rate at least {RATE_GOAL} and p50 at most {P50_GOAL:.2} of etcd's.\n",
            self.points.first().map_or(0, |point| point.ours.len())
        );
        let rows: Vec<Vec<String>> = self
            .idle
            .iter()
            .zip(&self.full)
            .map(|(idle, full)| {
                vec![
                    idle.target.word().to_owned(),
                    mib(idle.figures.rss),
                    mib(full.figures.rss),
                    mib(full.figures.disk),
                    full.written_per_write.map_or("-".to_owned(), |bytes| bytes.to_string()),
                    format_ms(median(self.gaps_of(idle.target))),
                    format_ms(self.gaps_of(idle.target).into_iter().fold(f64::NAN, f64::max)),
                ]
            })
            .collect();
        let head =
            ["", "RSS IDLE MiB", "RSS FULL MiB", "DISK MiB", "BYTES WRITTEN /WRITE", "LEADER KILL ms", "WORST ms"];
        print_table(&head, &rows);
        let full = self.full.iter().find(|memory| memory.target == Target::Pkgctl).map_or(0, |m| m.figures.rss);
        let gap = median(self.gaps_of(Target::Pkgctl));
        println!(
            "\nMemory after the distinct keys: {} (goal: {} MiB). Leader kill to next write: {} (goal: {GAP_GOAL_MS} ms).",
            if full <= RSS_GOAL { "met" } else { "missed" },
            mib(RSS_GOAL),
            match gap {
                gap if gap.is_nan() => "not measured",
                gap if gap <= GAP_GOAL_MS => "met",
                _ => "missed",
            },
        );
    }

    fn gaps_of(&self, target: Target) -> Vec<f64> {
        self.gaps.iter().filter(|(of, _)| *of == target).map(|(_, gap)| *gap).collect()
    }

    pub fn figures(&self) -> published::Figures {
        let mut figures = published::Figures::default();
        for (idle, full) in self.idle.iter().zip(&self.full) {
            let subject = idle.target.word();
            for point in &self.points {
                let name = format!("{:?} {}", point.op, point.clients);
                let turns = point.turns(idle.target);
                figures.add(subject, &name, Unit::Count, turns.iter().map(|turn| turn.rate));
                figures.add(subject, &format!("{name} p50"), Unit::Milliseconds, turns.iter().map(|turn| turn.p50));
                figures.add(subject, &format!("{name} p99"), Unit::Milliseconds, turns.iter().map(|turn| turn.p99));
            }
            figures.add(subject, "leader killed", Unit::Milliseconds, self.gaps_of(idle.target));
            figures.add(subject, "memory empty", Unit::Bytes, [idle.figures.rss as f64]);
            figures.add(subject, "memory full", Unit::Bytes, [full.figures.rss as f64]);
            figures.add(subject, "written", Unit::Bytes, full.written_per_write.map(|bytes| bytes as f64));
        }
        figures
    }

    pub fn json(&self) -> Value {
        let memory = |all: &[Memory]| -> Vec<Value> {
            let of = |m: &Memory| json!({ "target": m.target, "figures": m.figures, "written_per_write": m.written_per_write });
            all.iter().map(of).collect()
        };
        json!({
            "points": self.points.iter().map(Point::json).collect::<Vec<_>>(),
            "idle": memory(&self.idle),
            "full": memory(&self.full),
            "leader_kill_ms": self.gaps,
        })
    }
}
