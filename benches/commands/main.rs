//! Measures the CPU time of the commands and routes on three nodes with a full history, for several numbers of packages.
//!
//! `cargo bench --profile release --bench commands -- --check`, or `-- --churn 60` for the cost of a cluster's age.
//!
//! - `cluster`: the nodes, and what a call costs them. `packages`: the generated definitions.
//! - `calls`: what is measured. `churn`: months of changes.

mod calls;
mod churn;
mod cluster;
#[path = "../shared/nodes.rs"]
mod nodes;
mod packages;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Parser;
use pkgctl::print_table;

use crate::cluster::{Cluster, Cost};

/// For ten times the packages.
const GROWTH_MAX: f64 = 15.0;
/// Below this, the cluster's background work decides the ratio.
const NOISE: Duration = Duration::from_millis(5);

/// Measure how the cost of each command and route grows with the number of packages
#[derive(Debug, Parser)]
#[command(name = "commands")]
struct Arguments {
    /// How many packages, each number with a cluster of its own
    #[arg(long, value_delimiter = ',', default_value = "10,100,1000")]
    packages: Vec<usize>,
    /// Selects the packages' kinds, dependencies and constraints
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Do not fill the history, whose queries take most of the time
    #[arg(long)]
    short_history: bool,
    /// Fail if a call's CPU time grows more than 15 times between the last two numbers
    #[arg(long)]
    check: bool,
    /// Instead, show memory, files and idle CPU usage during this many rounds of changes
    #[arg(long, value_name = "ROUNDS", conflicts_with = "check")]
    churn: Option<usize>,
    /// The absolute path of the pkgctl to measure
    #[arg(long, default_value = env!("CARGO_BIN_EXE_pkgctl"))]
    binary: PathBuf,
    /// Given by `cargo bench`; without it nothing is measured
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if !arguments.bench {
        println!("commands: measures only under `cargo bench --bench commands`");
        return Ok(());
    }
    if let Some(rounds) = arguments.churn {
        return churn::run(&Cluster::build(&arguments.binary)?, rounds, arguments.seed);
    }
    let mut columns = Vec::new();
    for size in &arguments.packages {
        let cluster = Cluster::build(&arguments.binary)?;
        columns.push(calls::measure(&cluster, *size, arguments.seed, !arguments.short_history)?);
    }
    let mut rows = Vec::new();
    let mut too_steep = Vec::new();
    for (at, (name, _)) in columns[0].iter().enumerate() {
        let costs: Vec<Cost> = columns.iter().map(|column| column[at].1).collect();
        let growth = costs.last_chunk().map_or(1.0, |[few, many]| many.cpu.div_duration_f64(few.cpu.max(NOISE)));
        if growth > GROWTH_MAX {
            too_steep.push(name.as_str());
        }
        let cells = costs.iter().map(|cost| format!("{} ({})", cost.cpu.as_millis(), cost.wall.as_millis()));
        rows.push([name.clone()].into_iter().chain(cells).chain([format!("{growth:.1}")]).collect());
    }
    let sizes: Vec<String> = arguments.packages.iter().map(|size| format!("{size} PACKAGES")).collect();
    let header = ["CALL"].into_iter().chain(sizes.iter().map(String::as_str)).chain(["GROWTH"]);
    print_table(&Vec::from_iter(header), &rows);
    println!(
        "Milliseconds of CPU time in the client, the agents and the keepers, and the elapsed time in parentheses."
    );
    ensure!(too_steep.is_empty() || !arguments.check, "these grow too fast: {}", too_steep.join(", "));
    Ok(())
}
