//! `pkgctl-sim`: runs seeds of the simulation, and replays one that failed.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Parser;
use simulation::plant::Plant;
use simulation::run::{Options, Outcome, run};
use simulation::storm::plot::Plot;

/// The whole of pkgctl in virtual time: a cluster, storms of faults, and what must hold
///
/// Examples:
///   pkgctl-sim --seeds 1000                      a thousand seeds on every core
///   pkgctl-sim --seeds 1 --first 4711 --log      one seed, with everything that happens in it
///   pkgctl-sim --seeds 50 --plant LostFsync      a planted bug, to see it found
///
/// The last line is JSON. Exit codes: 0 no violation, 1 some, 2 a wrong command line.
#[derive(Parser)]
#[command(version, verbatim_doc_comment)]
struct Args {
    /// How many seeds
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    seeds: u64,
    /// The first of them
    #[arg(long, value_name = "S", default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=u64::MAX / 2))]
    first: u64,
    /// Plant a bug
    #[arg(long, value_name = "NAME")]
    plant: Option<Plant>,
    /// Play this plot in every seed
    #[arg(long, value_name = "NAME")]
    plot: Option<Plot>,
    /// Give the cluster another lease time again and again
    #[arg(long)]
    tunes: bool,
    /// Run routine operations instead of faults
    #[arg(long, conflicts_with_all = ["plot", "tunes"])]
    routine: bool,
    /// Run operations that overlap each other and faults
    #[arg(long, conflicts_with_all = ["plot", "tunes", "routine", "replicated", "tolerance", "pair"])]
    overlap: bool,
    /// Run the faults against a replicated database
    #[arg(long, conflicts_with_all = ["plot", "tunes", "routine"])]
    replicated: bool,
    /// Test the reported failure tolerance during membership changes
    #[arg(long, conflicts_with_all = ["plot", "tunes", "routine", "replicated"])]
    tolerance: bool,
    /// Check the downtime of a killed program, a switchover and a power loss
    #[arg(long, conflicts_with_all = ["plot", "tunes", "routine", "overlap", "replicated", "tolerance", "pair"])]
    downtime: bool,
    /// Check that every node gets a turn when starts fail slowly
    #[arg(long)]
    #[arg(conflicts_with_all = ["plot", "tunes", "routine", "overlap", "replicated", "tolerance", "downtime", "pair"])]
    bad_release: bool,
    /// Add, change and remove links while networks fail
    #[arg(long, conflicts_with_all = ["plot", "tunes", "routine", "overlap", "replicated", "tolerance", "downtime"])]
    #[arg(conflicts_with_all = ["bad_release", "pair"])]
    links: bool,
    /// Check that an hour of planned work raises nothing
    #[arg(long, conflicts_with_all = ["plot", "tunes", "routine", "overlap", "replicated", "tolerance", "downtime"])]
    #[arg(conflicts_with_all = ["bad_release", "links", "pair"])]
    planned: bool,
    /// Check that a standby without a package's program is reported and passed over
    #[arg(long, conflicts_with_all = ["plot", "tunes", "routine", "overlap", "replicated", "tolerance", "downtime"])]
    #[arg(conflicts_with_all = ["bad_release", "links", "planned", "pair"])]
    requirements: bool,
    /// Run the faults against a cluster in two-node mode; can be combined with --replicated
    #[arg(long, conflicts_with_all = ["plot", "tunes", "routine", "tolerance"])]
    pair: bool,
    /// Print everything that happens
    #[arg(long)]
    log: bool,
    /// Seeds run at the same time [default: one per core]
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
}

/// The totals over all seeds.
#[derive(Default)]
struct Total {
    violations: u64,
    virtual_time: Duration,
    faults: usize,
    answered: usize,
    verified_outages: usize,
    healed_within: Duration,
    done: u64,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let jobs = if args.log { 1 } else { args.jobs.unwrap_or(cores).max(1) };
    let (next, total) = (AtomicU64::new(args.first), Mutex::new(Total::default()));
    let Args {
        plant,
        plot,
        tunes,
        routine,
        overlap,
        replicated,
        tolerance,
        downtime,
        bad_release,
        requirements,
        links,
        planned,
        pair,
        log,
        ..
    } = args;
    let options = Options {
        plant,
        plot,
        tunes,
        routine,
        overlap,
        replicated,
        tolerance,
        downtime,
        bad_release,
        requirements,
        links,
        planned,
        pair,
        log,
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= args.first + args.seeds {
                        return;
                    }
                    let outcome = run(seed, options);
                    report(&args, options, seed, &outcome, &total);
                }
            });
        }
    });
    let total = total.into_inner().unwrap_or_default();
    println!(
        "{}",
        serde_json::json!({
            "seeds": total.done,
            "violations": total.violations,
            "virtual_hours": (total.virtual_time.as_secs_f64() / 36.0).round() / 100.0,
            "faults": total.faults,
            "answered": total.answered,
            "verified_outages": total.verified_outages,
            "healed_within_s": (total.healed_within.as_secs_f64() * 10.0).round() / 10.0,
        })
    );
    if total.violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn report(args: &Args, options: Options, seed: u64, outcome: &Outcome, total: &Mutex<Total>) {
    let mut total = total.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    total.done += 1;
    total.virtual_time += outcome.lasted;
    total.faults += outcome.faults;
    total.answered += outcome.answered;
    total.verified_outages += outcome.verified_outages;
    total.healed_within = total.healed_within.max(outcome.healed_within);
    if args.log {
        println!("{outcome:?}");
    }
    if let Some(failure) = &outcome.failure {
        total.violations += 1;
        println!("seed {seed}: {failure}");
        println!("  again: {}", options.replay_command(seed));
    } else if std::io::stderr().is_terminal() {
        eprint!("\r{} of {} seeds ", total.done, args.seeds);
    }
}
