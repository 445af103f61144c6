//! Compares replicated Redis under pkgctl and under Redis Sentinel, with the same faults and the same writer.
//!
//! `cargo bench --bench redis`, as root, with Debian's `redis-server`. It fails only if a planned move
//! under pkgctl loses a write.
//!
//! - `manager`: the cluster interface that faults use. `ours` and `sentinel` implement it.
//! - `fault`: one fault in a new cluster. `client`: the writer.

mod client;
mod fault;
mod manager;
#[path = "../shared/nodes.rs"]
mod nodes;
mod ours;
#[path = "../shared/figures.rs"]
mod published;
mod sentinel;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};
use pkgctl::print_table;

use crate::fault::Fault;
use crate::manager::Manager;
use crate::published::{Figures, Unit};

/// Compare replicated Redis under pkgctl with Redis Sentinel
#[derive(Debug, Parser)]
#[command(name = "redis")]
struct Arguments {
    /// Runs of each fault
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,
    /// Measure only this product
    #[arg(long)]
    only: Option<Product>,
    /// The absolute path of the pkgctl to measure
    #[arg(long, default_value = env!("CARGO_BIN_EXE_pkgctl"))]
    binary: PathBuf,
    /// Write the figures for the benchmark page to this file
    #[arg(long, value_name = "FILE")]
    figures: Option<PathBuf>,
    /// Given by `cargo bench`; without it nothing is measured
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Product {
    Pkgctl,
    Sentinel,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if !arguments.bench {
        println!("redis: measures only under `cargo bench --bench redis`");
        return Ok(());
    }
    ensure!(nix::unistd::geteuid().is_root(), "run this benchmark as root, because it starts servers as another user");
    let mut rows = Vec::new();
    let mut figures = Figures::default();
    if arguments.only != Some(Product::Sentinel) {
        rows.extend(measure::<ours::Pkgctl>(&arguments, &mut figures)?);
    }
    if arguments.only != Some(Product::Pkgctl) {
        rows.extend(measure::<sentinel::Sentinel>(&arguments, &mut figures)?);
    }
    print_table(&["MANAGER", "FAULT", "PAUSE MS", "LOST WRITES"], &rows);
    println!("Medians of {} runs, with the range in parentheses.", arguments.runs);
    figures.save(arguments.figures.as_deref())?;
    // Replication is asynchronous, so the other faults may lose writes.
    if let Some(lost) = figures.get(ours::Pkgctl::NAME, &lost_writes(Fault::PlannedMove)) {
        ensure!(lost.runs.iter().all(|writes| *writes == 0.0), "a planned move has lost acknowledged writes");
    }
    Ok(())
}

/// The name of a fault's figure.
fn lost_writes(fault: Fault) -> String {
    format!("{} lost", fault.word())
}

/// Returns a table row for each fault.
fn measure<M: Manager>(arguments: &Arguments, figures: &mut Figures) -> Result<Vec<Vec<String>>> {
    let mut rows = Vec::new();
    for fault in Fault::ALL {
        let mut pauses = Vec::new();
        let mut losses = Vec::new();
        for number in 1..=arguments.runs {
            let what = format!("{}: {} {number}/{}", M::NAME, fault.word(), arguments.runs);
            let run = fault::run::<M>(&arguments.binary, fault, number).with_context(|| what.clone())?;
            eprintln!("{what}: pause {} ms, {} writes lost", run.pause.as_millis(), run.lost_writes);
            pauses.push(run.pause.as_millis());
            losses.push(run.lost_writes);
        }
        figures.add(M::NAME, fault.word(), Unit::Milliseconds, pauses.iter().map(|pause| *pause as f64));
        figures.add(M::NAME, &lost_writes(fault), Unit::Count, losses.iter().map(|lost| *lost as f64));
        rows.push(vec![M::NAME.to_owned(), fault.word().to_owned(), spread(pauses), spread(losses)]);
    }
    Ok(rows)
}

/// The median and the range.
fn spread<T: Ord + std::fmt::Display>(mut values: Vec<T>) -> String {
    values.sort();
    format!("{} ({} to {})", values[values.len() / 2], values[0], values[values.len() - 1])
}
