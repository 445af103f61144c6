//! Prints the results as a table and as JSON.

use pkgctl::engine::Profile;
use pkgctl::lab::WaitingOutcome;
use pkgctl::lab::demo::fault::Fault;
use pkgctl::print_table;
use serde_json::{Map, Value, json};

use crate::bounds::{self, Bound};
use crate::keepalived::Baseline;
use crate::program_times::ProgramTimes;
use crate::published::{Figures, Unit};
use crate::run::{PHASES, Run, ms};
use crate::statistics::{median, range};
use crate::waiting;

/// All runs of one fault under one profile.
pub struct Series {
    pub profile: Profile,
    pub scheduling: String,
    pub fault: Fault,
    pub program: ProgramTimes,
    pub runs: Vec<Run>,
}

impl Series {
    pub fn outages(&self) -> Vec<f64> {
        self.runs.iter().map(|run| ms(run.outcome.verdict.outage)).collect()
    }

    pub fn waiting(&self) -> Vec<WaitingOutcome> {
        self.runs.iter().filter_map(|run| run.waiting).collect()
    }

    fn worst(&self, of: impl Fn(&Run) -> f64) -> f64 {
        range(&self.runs.iter().map(of).collect::<Vec<_>>()).1
    }

    /// The median of a phase over the runs that had it.
    fn phase(&self, number: usize) -> Option<f64> {
        let all: Vec<f64> = self.runs.iter().filter_map(|run| run.phases[number]).collect();
        (!all.is_empty()).then(|| median(&all))
    }

    fn failed(&self) -> usize {
        self.runs.iter().map(|run| run.outcome.verdict.failed).sum()
    }
}

/// Prints the results and returns the number of missed bounds. Without `check`, only series that failed to recover
/// count.
pub fn tables(all: &[Series], check: bool) -> usize {
    let head: Vec<&str> = ["PROFILE", "FAULT", "RUNS", "MIN ms", "MEDIAN ms", "MAX ms", "BOUND ms"]
        .into_iter()
        .chain(["NOTICED", "AGREED", "COMMITTED", "ANSWERING", "RUNNING"])
        .chain(["SPLIT-BRAIN ms", "FAILED PROBES", "OBSERVER STALL ms"])
        .collect();
    println!();
    print_table(&head, &all.iter().map(row).collect::<Vec<_>>());
    println!(
        "\nOutages in ms; phases are medians of the ms since the fault, by the cluster's own ledger, ANSWERING by the \
         client.\nOwn stall: the longest this machine kept the observer in any run. The program by itself: {}.",
        all.first().map_or_default(|s| format!("start {:.1} ms, stop {:.1} ms", s.program.start, s.program.stop))
    );
    let mut count = 0;
    for series in all {
        let unhealed = series.runs.iter().any(|run| !run.outcome.good);
        for missed in bounds::missed(series).into_iter().filter(|_| check || unhealed) {
            count += 1;
            println!("MISSED: {} {}: {missed}", series.profile.word(), series.fault.word());
        }
    }
    if check && count == 0 {
        println!("Every bound was kept.");
    }
    count
}

fn row(series: &Series) -> Vec<String> {
    let (least, most) = range(&series.outages());
    let bound = match bounds::bound(series) {
        Bound::Outage(limit) => format!("{limit:.1}"),
        Bound::Undisturbed => "no failed probe".to_owned(),
        Bound::Healed => "-".to_owned(),
    };
    let number = |value: f64| format!("{value:.1}");
    let mut row = vec![series.profile.word().to_owned(), series.fault.word().to_owned(), series.runs.len().to_string()];
    row.extend([number(least), number(median(&series.outages())), number(most), bound]);
    row.extend((0..PHASES.len()).map(|phase| series.phase(phase).map_or_else(|| "-".to_owned(), number)));
    row.push(number(series.worst(|run| ms(run.outcome.verdict.double_activity))));
    row.push(series.failed().to_string());
    row.push(number(series.worst(|run| ms(run.outcome.verdict.stall))));
    row
}

/// Prints keepalived's outages after a power loss, and each profile's in relation to them.
pub fn keepalived(all: &[Series], outages: &[f64]) {
    let ((least, most), middle) = (range(outages), median(outages));
    println!("keepalived power-off: median {middle:.1} ms ({least:.1} to {most:.1})");
    for series in all.iter().filter(|series| series.fault == Fault::PowerOff) {
        println!("{} takes {:.2} times as long", series.profile.word(), median(&series.outages()) / middle);
    }
}

/// Prints a table of the series that had waiting clients.
pub fn waiting_clients(all: &[Series], keepalived: Option<&Baseline>) {
    let ours = |series: &Series| waiting::row(series.profile.word(), series.fault.word(), &series.waiting());
    let theirs = keepalived.and_then(|peer| waiting::row("keepalived", Fault::PowerOff.word(), &peer.waiting));
    let rows: Vec<_> = all.iter().filter_map(ours).chain(theirs).collect();
    if rows.is_empty() {
        return;
    }
    println!();
    print_table(&waiting::HEAD, &rows);
    println!("\nENDED: in the worst run. Times are from the service's return to the end of the last connection.");
}

/// Prints all results as one line, including each run's outage.
pub fn json(all: &[Series], keepalived: Option<&Baseline>, missed: usize) {
    let series: Vec<Value> = all.iter().map(one).collect();
    let report = json!({
        "ok": missed == 0,
        "series": series,
        "keepalived_outages_ms": keepalived.map(|peer| &peer.outages),
        "keepalived_waiting_clients": keepalived.map(|peer| waiting::json(&peer.waiting)),
    });
    println!("{report}");
}

fn one(series: &Series) -> Value {
    let phases: Map<String, Value> =
        PHASES.iter().enumerate().map(|(n, name)| ((*name).to_owned(), json!(series.phase(n)))).collect();
    let limit = match bounds::bound(series) {
        Bound::Outage(limit) => Some(limit),
        Bound::Undisturbed | Bound::Healed => None,
    };
    json!({
        "profile": series.profile.word(),
        "scheduling": series.scheduling,
        "fault": series.fault.word(),
        "outages_ms": series.outages(),
        "median_ms": median(&series.outages()),
        "bound_ms": limit,
        "phases_ms": phases,
        "double_activity_ms": series.worst(|run| ms(run.outcome.verdict.double_activity)),
        "failed_probes": series.failed(),
        "own_stall_ms": series.worst(|run| ms(run.outcome.verdict.stall)),
        "program_start_ms": series.program.start,
        "program_stop_ms": series.program.stop,
        "waiting_clients": waiting::json(&series.waiting()),
        "missed": bounds::missed(series),
    })
}

pub fn figures(all: &[Series], keepalived: Option<&Baseline>) -> Figures {
    let mut figures = Figures::default();
    for series in all {
        let profile = series.profile.word();
        figures.add(profile, series.fault.word(), Unit::Milliseconds, series.outages());
        let failed = series.runs.iter().map(|run| run.outcome.verdict.failed as f64);
        figures.add(profile, &format!("{} failed", series.fault.word()), Unit::Count, failed);
        figures.add(profile, "program-start", Unit::Milliseconds, [series.program.start]);
        let runs = all.iter().filter(|other| other.profile == series.profile).flat_map(|other| &other.runs);
        let longest = runs.map(|run| run.outcome.verdict.double_activity).max();
        figures.add(profile, "split-brain", Unit::Milliseconds, longest.map(ms));
        if series.fault == Fault::PowerOff {
            waiting::add_figures(profile, &series.waiting(), &mut figures);
        }
    }
    if let Some(peer) = keepalived {
        figures.add("keepalived", Fault::PowerOff.word(), Unit::Milliseconds, peer.outages.iter().copied());
        waiting::add_figures("keepalived", &peer.waiting, &mut figures);
    }
    figures
}
