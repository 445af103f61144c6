//! Measures a package's downtime by repeating every fault of the demo on a real cluster in the lab. Prints a table or
//! JSON; `--check` compares the results with the documented bounds.
//!
//! `cargo bench --bench failover -- --runs 10 --check`. One lab at a time; a full run of all profiles takes about
//! half an hour.
//!
//! - `run`: one fault, with the phases that the cluster's ledger records.
//! - `program_times`: the program's own start and stop times.
//! - `awake`: keeps the cores from sleeping.
//! - `bounds`, `statistics`, `report`: the limits, the medians and the output.
//! - `waiting`: the results of clients that wait on open connections.
//! - `keepalived`: the baseline. `comparison`: both products at their defaults and at their shortest stable settings.
//! - `load`: false failovers under load. `idle`: memory and CPU time without a fault.

mod awake;
mod bounds;
mod comparison;
mod idle;
mod keepalived;
mod load;
mod program_times;
#[path = "../shared/figures.rs"]
mod published;
mod report;
mod run;
#[path = "../shared/statistics.rs"]
mod statistics;
mod waiting;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use pkgctl::engine::Profile;
use pkgctl::lab::demo::DemoProfile;
use pkgctl::lab::demo::cluster::DemoCluster;
use pkgctl::lab::demo::fault::Fault;
use pkgctl::lab::{NodeProcess, WaitingClients};

use crate::awake::Awake;
use crate::keepalived::Setting;
use crate::published::Figures;
use crate::report::Series;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Measure how long a package is away after each fault
#[derive(Debug, Parser)]
#[command(name = "failover")]
struct Arguments {
    /// Runs of each fault
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,
    /// Only this fault; may be given several times
    #[arg(long, value_enum)]
    fault: Vec<Fault>,
    /// Only this profile; may be given several times
    #[arg(long, value_enum)]
    profile: Vec<DemoProfile>,
    /// Connections that wait for a reply when the owner loses its lease, from 0 to 10000
    #[arg(long, value_name = "CONNECTIONS", default_value_t = WaitingClients::DEFAULT)]
    #[arg(value_parser = RangedU64ValueParser::<usize>::new().range(0..=WaitingClients::MAX as u64))]
    waiting: usize,
    /// Inject no faults, but saturate the CPU and the disk for this long; a failover is a failure
    #[arg(long, value_name = "MINUTES", conflicts_with_all = ["runs", "fault", "waiting", "json"])]
    load: Option<u64>,
    /// Inject no faults, but measure memory and CPU usage for this long
    #[arg(long, value_name = "SECONDS", conflicts_with_all = ["runs", "fault", "waiting", "json", "load"])]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    idle: Option<u64>,
    /// Compare with keepalived at the defaults, and at the shortest settings that have no failover under load for this long
    #[arg(long, value_name = "SECONDS", conflicts_with_all = ["fault", "profile", "waiting", "json", "load", "idle"])]
    compare: Option<u64>,
    /// Leave keepalived out although it is installed
    #[arg(long)]
    alone: bool,
    /// The pkgctl to measure, such as an earlier release
    #[arg(long, value_name = "PATH", default_value = env!("CARGO_BIN_EXE_pkgctl"))]
    binary: PathBuf,
    /// Print JSON for machines as the last line
    #[arg(long)]
    json: bool,
    /// Fail when a median misses its bound, or a waiting connection hangs (with up to 200: for over 1 s)
    #[arg(long)]
    check: bool,
    /// Write the figures for the benchmark page to this file
    #[arg(long, value_name = "FILE")]
    figures: Option<PathBuf>,
    /// Given by `cargo bench`; without it nothing is measured
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !arguments.bench {
        println!("failover: measures only under `cargo bench --bench failover`");
        return ExitCode::SUCCESS;
    }
    match measure(&arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("failover: {error:#}");
            ExitCode::from(3)
        }
    }
}

/// Returns whether every run recovered and, with `--check`, every bound was met.
fn measure(arguments: &Arguments) -> Result<bool> {
    let asked = !arguments.profile.is_empty();
    let profiles = if asked { arguments.profile.clone() } else { DemoProfile::value_variants().to_vec() };
    if let Some(minutes) = arguments.load {
        let endure =
            |profile: DemoProfile| load::endure(&build(profile.into(), arguments)?, Duration::from_mins(minutes));
        return profiles.into_iter().try_fold(true, |all, profile| Ok(endure(profile)? && all));
    }
    if let Some(seconds) = arguments.compare {
        comparison::measure(arguments, Duration::from_secs(seconds))?.save(arguments.figures.as_deref())?;
        return Ok(true);
    }
    if let Some(seconds) = arguments.idle {
        measure_idle(&profiles, Duration::from_secs(seconds), arguments)?;
        return Ok(true);
    }
    let faults = if arguments.fault.is_empty() { Fault::value_variants().to_vec() } else { arguments.fault.clone() };
    let mut all = Vec::new();
    for profile in profiles {
        match build(profile.into(), arguments) {
            Ok(cluster) => all.extend(series(&cluster, profile.into(), &faults, arguments)?),
            // Unless profiles were requested, skip one that this machine cannot run.
            Err(error) if !asked && profile != DemoProfile::Default => eprintln!("failover: left out: {error:#}"),
            Err(error) => return Err(error),
        }
    }
    let is_compared = faults.contains(&Fault::PowerOff) && !arguments.alone;
    let peer = is_compared.then(|| {
        keepalived::measure(&keepalived::start(&arguments.binary, Setting::USUAL)?, arguments.runs, arguments.waiting)
    });
    let peer =
        peer.and_then(|peer| peer.inspect_err(|error| eprintln!("failover: keepalived left out: {error:#}")).ok());
    let missed = report::tables(&all, arguments.check);
    for peer in peer.iter() {
        report::keepalived(&all, &peer.outages);
    }
    report::waiting_clients(&all, peer.as_ref());
    if arguments.json {
        report::json(&all, peer.as_ref(), missed);
    }
    report::figures(&all, peer.as_ref()).save(arguments.figures.as_deref())?;
    Ok(missed == 0)
}

fn measure_idle(profiles: &[DemoProfile], window: Duration, arguments: &Arguments) -> Result<()> {
    let mut figures = Figures::default();
    for profile in profiles.iter().copied().map(Profile::from) {
        let cluster = build(profile, arguments)?;
        idle::measure(&cluster.lab, &NODES, NodeProcess::is_ours, window, profile.word(), &mut figures)?;
    }
    if !arguments.alone {
        let lab = keepalived::start(&arguments.binary, Setting::USUAL)?;
        idle::measure(&lab, &keepalived::NODES, idle::is_keepalived, window, "keepalived", &mut figures)?;
    }
    figures.save(arguments.figures.as_deref())
}

fn build(profile: Profile, arguments: &Arguments) -> Result<DemoCluster> {
    let binary = std::path::absolute(&arguments.binary)?;
    DemoCluster::build(binary, &NODES, profile, &|text| eprintln!("{}: {text}", profile.word()))
}

fn series(cluster: &DemoCluster, profile: Profile, faults: &[Fault], arguments: &Arguments) -> Result<Vec<Series>> {
    let runs = arguments.runs;
    let program = program_times::measure(&std::path::absolute(&arguments.binary)?)
        .context("cannot time the program by itself")?;
    let scheduling = cluster.scheduling()?;
    let _awake = Awake::keep();
    let mut all = Vec::new();
    for fault in faults {
        let mut done = Vec::new();
        for number in 1..=runs {
            let run = run::once(cluster, *fault, arguments.waiting)
                .with_context(|| format!("run {number} of {}", fault.word()))?;
            eprintln!("{} {} {number}/{runs}: {}", profile.word(), fault.word(), run.line());
            done.push(run);
        }
        all.push(Series { profile, scheduling: scheduling.clone(), fault: *fault, program, runs: done });
    }
    Ok(all)
}
