//! `pkgctl demo`: runs a three-node cluster on this machine, injects faults and measures their effect on a client.
//!
//! - [`cluster`]: the cluster in the lab.
//! - [`fault`]: fault injection.
//! - `story`: the timeline printed after each fault.
//! - [`observed`]: a self-test that the observer detects split-brain.
//! - [`postgresql`]: the demo with a replicated database.
//! - `mode`: namespaces, or loopback where they are denied.
//! - `report`: text and JSON output.
//! - `kept`: `--keep`, which leaves the cluster running.

pub mod cluster;
pub mod fault;
mod kept;
mod mode;
pub mod observed;
pub mod postgresql;
mod report;
mod story;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::{Parser, ValueEnum};

use self::cluster::DemoCluster;
use self::fault::{Fault, FaultOutcome};
use self::mode::Mode;
use self::report::{Extra, Reporter};
use crate::engine::Profile;

/// The demo's nodes; the first two may own the package.
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Show a failover on this machine, in network namespaces; needs no root and nothing installed
#[derive(Clone, Debug, Parser)]
pub struct DemoArgs {
    /// Inject only this fault [default: several faults, in under a minute]
    #[arg(long, value_enum)]
    pub fault: Option<Fault>,
    /// Timing profile of the cluster; `fast` and `fastest` need real-time scheduling (SCHED_FIFO)
    #[arg(long, value_enum, default_value_t = DemoProfile::Default)]
    pub profile: DemoProfile,
    /// After the faults, keep the cluster running until Ctrl-C, and print commands to try on it
    #[arg(long)]
    pub keep: bool,
    /// Cut the owner's link with leases disabled, to verify that the observer detects split-brain
    #[arg(long, hide = true, conflicts_with_all = ["fault", "keep"])]
    pub without_leases: bool,
    /// Fail over a replicated database under write load, and count lost writes (`lost_writes` in JSON); needs
    /// PostgreSQL 15 or later
    #[arg(long, conflicts_with_all = ["keep", "without_leases"])]
    pub postgresql: bool,
}

/// Profiles that make sense on one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DemoProfile {
    /// A lease of 1500 ms
    Default,
    /// A lease of 400 ms
    Fast,
    /// A lease of 250 ms
    Fastest,
}

impl From<DemoProfile> for Profile {
    fn from(word: DemoProfile) -> Self {
        match word {
            DemoProfile::Default => Profile::Default,
            DemoProfile::Fast => Profile::Fast,
            DemoProfile::Fastest => Profile::Fastest,
        }
    }
}

/// Runs the demo. Exits with 0 only if the cluster recovered from every fault without split-brain.
pub fn run(args: &DemoArgs, json: bool) -> ExitCode {
    let result = if args.postgresql { show_database(args, json) } else { show(args, json) };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            anstream::eprintln!("pkgctl demo: {error:#}");
            ExitCode::from(3)
        }
    }
}

fn show(args: &DemoArgs, json: bool) -> Result<bool> {
    let reporter = Reporter::new(json);
    let binary = std::env::current_exe().context("cannot find the pkgctl executable")?;
    let profile = Profile::from(args.profile);
    let mode = Mode::detect(&binary)?;
    if args.without_leases {
        mode.require_namespaces("--without-leases")?;
        return show_unleased(binary, profile, &reporter);
    }
    let faults = mode.faults(args.fault)?;
    if args.fault.is_none() && matches!(mode, Mode::Namespaces) {
        reporter.progress(
            "self-test: with leases disabled, two nodes become active at once, and the observer must detect this \
             split-brain",
        );
        let seen = unleased(binary.clone(), profile, &reporter)?;
        reporter.observed(&seen);
    }
    mode.announce(&reporter);
    let build = match mode {
        Mode::Namespaces => DemoCluster::build,
        Mode::Loopback { .. } => DemoCluster::build_loopback,
    };
    let cluster = build(binary, &NODES, profile, &|text| reporter.progress(text))?;
    let (owner, token, reason) = cluster.owner()?;
    reporter.progress(&format!("testpkg1 runs on {owner} (fencing token {token}): {reason}"));
    let mut outcomes: Vec<FaultOutcome> = Vec::new();
    let mut waiting = Vec::new();
    for fault in faults {
        let progress = |text: &str| reporter.progress(text);
        let (outcome, clients) = fault::run_with_waiting(&cluster, fault, mode.waiting_clients(), &progress)
            .with_context(|| format!("during {}", fault.word()))?;
        waiting.push(clients);
        reporter.outcome(&outcome);
        outcomes.push(outcome);
    }
    let good = outcomes.iter().all(|o| o.good);
    let scheduling = cluster.scheduling()?;
    reporter.table(&outcomes);
    reporter.waiting(&outcomes, &waiting);
    if args.keep {
        kept::wait(&cluster, &mode, &reporter)?;
    }
    reporter.json(&outcomes, Extra::Waiting(&waiting), good, profile, &scheduling, &mode);
    Ok(good)
}

fn show_database(args: &DemoArgs, json: bool) -> Result<bool> {
    let reporter = Reporter::new(json);
    let profile = Profile::from(args.profile);
    let progress = |text: &str| reporter.progress(text);
    let faults = args.fault.map_or_else(|| postgresql::FAULTS.to_vec(), |one| vec![one]);
    if !faults.iter().all(|fault| postgresql::FAULTS.contains(fault)) {
        bail!("with --postgresql, --fault must be one of {}", postgresql::FAULTS.map(Fault::word).join(", "));
    }
    let binary = std::env::current_exe().context("cannot find the pkgctl executable")?;
    let mode = Mode::detect(&binary)?;
    mode.require_namespaces("--postgresql")?;
    let database = postgresql::DatabaseCluster::build(binary, profile, &progress)?;
    let mut outcomes = Vec::new();
    let mut lost_writes = Vec::new();
    for fault in faults {
        let (outcome, lost) = database.run(fault, &progress).with_context(|| format!("during {}", fault.word()))?;
        reporter.outcome(&outcome);
        outcomes.push(outcome);
        lost_writes.push(lost);
    }
    let good = outcomes.iter().all(|outcome| outcome.good);
    reporter.table(&outcomes);
    progress(&format!("{} acknowledged writes were lost", lost_writes.iter().max().unwrap_or(&0)));
    reporter.json(&outcomes, Extra::LostWrites(&lost_writes), good, profile, &database.cluster.scheduling()?, &mode);
    Ok(good)
}

/// Runs only the fault without leases. The result is always a failure, because it causes split-brain.
fn show_unleased(binary: PathBuf, profile: Profile, reporter: &Reporter) -> Result<bool> {
    let seen = unleased(binary, profile, reporter)?;
    reporter.observed(&seen);
    reporter.table(std::slice::from_ref(&seen));
    reporter.json(&[seen], Extra::Waiting(&[]), false, profile, "none", &Mode::Namespaces);
    Ok(false)
}

/// Causes split-brain deliberately, and fails unless the observer detects it.
fn unleased(binary: PathBuf, profile: Profile, reporter: &Reporter) -> Result<FaultOutcome> {
    let seen = observed::run_unleased(binary, &NODES, profile, &|text| reporter.progress(text));
    let seen = seen.context("without leases")?;
    if seen.verdict.double_activity.is_zero() {
        bail!(
            "self-test failed: the observer did not detect the split-brain with leases disabled, so its results \
             cannot be trusted on this machine"
        );
    }
    Ok(seen)
}
