//! Compares replicated MariaDB under pkgctl and under Pacemaker's agent, and its throughput with and without pkgctl.
//!
//! `cargo bench --bench mariadb`, as root, with Debian's `mariadb-server` and `mariadb-backup`. It fails only if pkgctl
//! loses a commit.
//!
//! - `manager`: the cluster interface that faults use. `ours` and `pacemaker` implement it.
//! - `fault`: one fault in a new cluster. `client`: the writer. `throughput`: the load.

mod client;
#[path = "../pair/daemons.rs"]
mod daemons;
mod fault;
mod manager;
#[path = "../shared/nodes.rs"]
mod nodes;
mod ours;
mod pacemaker;
#[path = "../shared/figures.rs"]
mod published;
mod throughput;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::{Parser, ValueEnum};

use crate::fault::Fault;
use crate::manager::Manager;
use crate::ours::Pkgctl;
use crate::pacemaker::Pacemaker;
use crate::published::{Figures, Unit};

/// Compare replicated MariaDB under pkgctl and under Pacemaker
#[derive(Debug, Parser)]
#[command(name = "mariadb")]
struct Arguments {
    /// Runs of each fault
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,
    /// Runs of the load on each side
    #[arg(long, default_value_t = 10)]
    turns: u32,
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
    Pacemaker,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if !arguments.bench {
        println!("mariadb: measures only under `cargo bench --bench mariadb`");
        return Ok(());
    }
    ensure!(nix::unistd::geteuid().is_root(), "run this benchmark as root, because it starts servers as another user");
    let mut figures = Figures::default();
    if arguments.only != Some(Product::Pacemaker) {
        ensure!(measure::<Pkgctl>(&arguments, &mut figures)? == 0, "pkgctl has lost acknowledged commits");
        let shares = throughput::shares(&arguments.binary, arguments.turns)?;
        figures.add(Pkgctl::NAME, "throughput", Unit::Percent, shares);
    }
    if arguments.only != Some(Product::Pkgctl) && daemons::is_installed() {
        measure::<Pacemaker>(&arguments, &mut figures)?;
    }
    figures.save(arguments.figures.as_deref())
}

/// Returns the number of lost commits.
fn measure<M: Manager>(arguments: &Arguments, figures: &mut Figures) -> Result<usize> {
    let mut lost = 0;
    for fault in Fault::ALL {
        let mut pauses = Vec::new();
        for number in 1..=arguments.runs {
            let what = format!("{}: {} {number}/{}", M::NAME, fault.word(), arguments.runs);
            let run = fault::run::<M>(&arguments.binary, fault, number).with_context(|| what.clone())?;
            println!("{what}: pause {} ms, {} commits lost", run.pause.as_millis(), run.lost_commits);
            pauses.push(run.pause.as_secs_f64() * 1000.0);
            lost += run.lost_commits;
        }
        figures.add(M::NAME, fault.word(), Unit::Milliseconds, pauses);
    }
    figures.add(M::NAME, "lost", Unit::Count, [lost as f64]);
    Ok(lost)
}
