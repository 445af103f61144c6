//! Prints the results as tables and as JSON.

use std::collections::BTreeMap;

use pkgctl::print_table;
use serde_json::{Value, json};

use crate::fault::Run;
use crate::figures::{Results, Series, Spread, Subject};
use crate::published::{Figures, Unit};
use crate::targets::Target;
use crate::{pgbench, timeline};

pub fn tables(results: &Results, targets: &[Target]) {
    if !results.series.is_empty() {
        faults(results);
        let outage = timeline::OUTAGE.iter().map(|(name, _)| *name);
        let outage: Vec<_> = ["last_write"].into_iter().chain(outage).chain(["first_write"]).collect();
        steps(results, "Steps of the outage, in median ms since the fault", &outage, |run| &run.outage_steps_ms);
        let title = "Steps of the returning copy, in median ms since its host's return or the start of the switchover";
        steps(results, title, &timeline::REJOIN.map(|(name, _)| name), |run| &run.rejoin_steps_ms);
    }
    throughput(results);
    if !targets.is_empty() {
        let row = |it: &Target| {
            let result = if it.is_met { "met" } else { "MISSED" };
            vec![it.name.clone(), format!("{:.1}", it.measured), it.limit.to_string(), result.to_owned()]
        };
        println!();
        print_table(&["TARGET", "MEASURED", "LIMIT", "RESULT"], &targets.iter().map(row).collect::<Vec<_>>());
    }
}

fn faults(results: &Results) {
    let patroni = results.patroni_version.as_deref().unwrap_or("was not measured");
    println!("\nScale {} ({} MB); Patroni {patroni}. Times in ms:", results.scale, results.database_bytes / 1_000_000);
    let row = |series: &Series| {
        let outage = series.spread(|run| run.outage_ms);
        let times = [
            outage.median,
            outage.min,
            outage.max,
            series.spread(|run| run.in_sync_ms).median,
            series.spread(|run| run.rejoin_stall_ms).max,
            series.spread(|run| run.machine_stall_ms).max,
        ];
        let counts = [series.runs.len(), series.lost_writes()].map(|count| count.to_string());
        label(series).into_iter().chain(counts).chain(times.map(|time| format!("{time:.0}"))).collect()
    };
    let head =
        ["MANAGER", "FAULT", "RUNS", "LOST WRITES", "OUTAGE", "MIN", "MAX", "IN SYNC", "REJOIN STALL", "MACHINE STALL"];
    print_table(&head, &results.series.iter().map(row).collect::<Vec<_>>());
    println!("OUTAGE and IN SYNC are medians; the stalls are the longest of any run.");
}

fn steps(results: &Results, title: &str, names: &[&str], of: fn(&Run) -> &BTreeMap<&'static str, f64>) {
    let row = |series: &Series| {
        let median = |name: &&str| {
            let spread = Spread::of(series.runs.iter().filter_map(|run| of(run).get(name).copied()));
            spread.map_or_else(|| "-".to_owned(), |spread| format!("{:.0}", spread.median))
        };
        label(series).into_iter().chain(names.iter().map(median)).collect()
    };
    let rows: Vec<_> = results.series.iter().filter(|series| series.subject != Subject::Patroni).map(row).collect();
    if rows.is_empty() {
        return;
    }
    let names: Vec<String> = names.iter().map(|name| name.replace('_', " ").to_uppercase()).collect();
    println!("\n{title}:");
    print_table(&["MANAGER", "FAULT"].into_iter().chain(names.iter().map(String::as_str)).collect::<Vec<_>>(), &rows);
}

fn label(series: &Series) -> [String; 2] {
    [series.subject.to_string(), series.fault.word().to_owned()]
}

fn throughput(results: &Results) {
    let turns = &results.throughput;
    if turns.is_empty() {
        return;
    }
    let rows = [
        ("pkgctl /s", Spread::of(turns.iter().map(|turn| turn.pkgctl))),
        ("manual /s", Spread::of(turns.iter().map(|turn| turn.manual))),
        ("ratio %", results.throughput_percent()),
    ];
    let rows = rows.map(|(name, spread)| {
        let Spread { min, median, max } = spread.unwrap_or_default();
        [name.to_owned()].into_iter().chain([median, min, max].map(|value| format!("{value:.1}"))).collect()
    });
    println!("\npgbench at scale {} with {} clients, {} turns:", results.scale, pgbench::CLIENTS, turns.len());
    print_table(&["", "MEDIAN", "MIN", "MAX"], &rows);
}

/// One line with every run.
pub fn json(results: &Results, targets: &[Target], is_ok: bool) {
    let series = |series: &Series| {
        let [manager, fault] = label(series);
        json!({ "manager": manager, "fault": fault, "median_ms": series.outage_ms(), "runs": series.runs })
    };
    let all = json!({
        "ok": is_ok,
        "scale": results.scale,
        "database_bytes": results.database_bytes,
        "patroni_version": results.patroni_version,
        "series": results.series.iter().map(series).collect::<Vec<Value>>(),
        "throughput": results.throughput,
        "targets": targets,
    });
    println!("{all}");
}

pub fn figures(results: &Results) -> Figures {
    let mut figures = Figures::default();
    for series in &results.series {
        let [subject, fault] = label(series);
        figures.add(&subject, &fault, Unit::Milliseconds, series.runs.iter().map(|run| run.outage_ms));
        let in_sync = series.runs.iter().map(|run| run.in_sync_ms);
        figures.add(&subject, &format!("{fault} in sync"), Unit::Milliseconds, in_sync);
        let lost = results.series.iter().filter(|other| other.subject == series.subject).map(Series::lost_writes).max();
        figures.add(&subject, "lost", Unit::Count, lost.map(|lost| lost as f64));
    }
    figures.add("pkgctl", "database", Unit::Bytes, [results.database_bytes as f64]);
    let percent = results.throughput.iter().map(|turn| 100.0 * turn.pkgctl / turn.manual);
    figures.add("pkgctl", "throughput", Unit::Percent, percent);
    figures
}
