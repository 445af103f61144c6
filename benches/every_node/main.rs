//! Runs HAProxy under load on two nodes, with a floating IP on a healthy one. Counts the requests that fail when
//! HAProxy exits, hangs or loses its backends, when its node is cut off, and when the address is moved.
//!
//! `cargo bench --bench every_node`. Needs the Debian package `haproxy`; takes about two minutes.
//!
//! `proxy` has HAProxy's configuration and the package, and `fault` injects the faults.

mod fault;
mod proxy;
#[path = "../shared/figures.rs"]
mod published;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use pkgctl::engine::Profile;
use pkgctl::lab::demo::cluster::{DemoCluster, PACKAGE, WHOLE_WITHIN};
use pkgctl::lab::verdict::{FaultWindow, Verdict, judge};
use pkgctl::lab::{Moment, Observer, PROBE_EVERY, floating_address, wait_until};
use pkgctl::print_table;

use crate::fault::Fault;
use crate::proxy::Backends;
use crate::published::{Figures, Unit};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Each client opens a connection and sends a request every 5 ms.
const CLIENTS: usize = 5;
/// The probe interval of an additional client, which measures the outage.
const WATCHED_EVERY: Duration = Duration::from_millis(1);
/// How long the clients continue after the address answers again.
const AFTERMATH: Duration = Duration::from_millis(500);

/// Measure what clients of an address notice whose service runs on every node
#[derive(Debug, Parser)]
#[command(name = "every_node")]
struct Arguments {
    /// Runs of each trouble
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,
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

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !arguments.bench {
        println!("every_node: measures only under `cargo bench --bench every_node`");
        return ExitCode::SUCCESS;
    }
    if !Path::new(proxy::PROGRAM).exists() {
        println!("every_node: there is no {} here; apt install haproxy", proxy::PROGRAM);
        return ExitCode::SUCCESS;
    }
    match measure(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("every_node: {error:#}");
            ExitCode::from(3)
        }
    }
}

fn measure(arguments: &Arguments) -> Result<()> {
    let binary = arguments.binary.clone();
    let cluster = DemoCluster::build(binary, &NODES, Profile::Default, &|text| eprintln!("{text}"))?;
    let mut backends = Backends::new(cluster.lab.scratch());
    NODES[..2].iter().try_for_each(|node| backends.put(node))?;
    // An update would start HAProxy while the demo's program still has the port.
    cluster.verb(NODES[0], &["halt", PACKAGE])?;
    cluster.define(&proxy::package(cluster.lab.scratch())?)?;
    cluster.verb(NODES[0], &["run", PACKAGE])?;
    let mut rows = Vec::new();
    let mut figures = Figures::default();
    for fault in Fault::ALL {
        let mut all = Vec::new();
        for _ in 0..arguments.runs {
            all.push(once(&cluster, &mut backends, fault).with_context(|| format!("during '{}'", fault.sentence()))?);
        }
        let outages = all.iter().map(|impact| impact.outage.as_secs_f64() * 1000.0);
        figures.add("pkgctl", &format!("{fault:?}"), Unit::Milliseconds, outages);
        rows.push(row(fault, &all));
        eprintln!("{}", rows.last().map_or_default(|row| row.join("  ")));
    }
    println!();
    print_table(&["TROUBLE", "FAILED REQUESTS", "OF", "AWAY ms (MEDIAN)", "MOST"], &rows);
    println!(
        "\n{CLIENTS} clients, each with a new connection every 5 ms; failed requests per run, as least to most. Away: as one more sees it that asks every ms."
    );
    figures.save(arguments.figures.as_deref())
}

/// The effect of a fault on the clients.
struct Impact {
    /// The longest time without an answer, to a resolution of [`WATCHED_EVERY`].
    outage: Duration,
    /// The number of failed requests, out of `sent`.
    failed: usize,
    sent: usize,
}

/// Injects a fault under load, and undoes it.
fn once(cluster: &DemoCluster, backends: &mut Backends, fault: Fault) -> Result<Impact> {
    let nodes = &NODES[..2];
    let healthy = || {
        let view = cluster.view().ok()?;
        (view["state"] == "running" && cluster.well_nodes(&view).len() == nodes.len()).then_some(())
    };
    wait_until(WHOLE_WITHIN, healthy).context("HAProxy is not well on both nodes")?;
    let (owner, ..) = cluster.owner()?;
    let other = nodes.iter().find(|node| **node != owner).context("no other node")?;
    let from = Moment::now();
    let address = SocketAddr::from((floating_address(0), proxy::PORT));
    let watch = Observer::start_every(&cluster.lab, address, WATCHED_EVERY)?;
    let clients = (0..CLIENTS).map(|_| Observer::start(&cluster.lab, address)).collect::<Result<Vec<_>, _>>()?;
    watch.wait_for_answer(from, WHOLE_WITHIN, |_| true).context("HAProxy does not answer")?;
    let from = Moment::now();
    let at = fault::inject(cluster, backends, fault, &owner, other)?;
    let answer = watch.wait_for_answer(at, WHOLE_WITHIN, |reply| reply.node == *other);
    let answer = answer.context("the other node does not answer")?;
    watch.wait_for_answer(answer.ended.after(AFTERMATH), WHOLE_WITHIN, |_| true).context("it stopped answering")?;
    let to = Moment::now();
    let watched = watch.finish();
    let probes: Vec<_> = clients.into_iter().map(Observer::finish).collect();
    fault::undo(cluster, backends, fault, &owner)?;
    let window = FaultWindow { at: from, owner, from, to };
    let Verdict { outage, healed, .. } = judge(&window, &watched, &[], WATCHED_EVERY);
    ensure!(healed, "requests fail although it is well");
    let verdicts: Vec<Verdict> = probes.iter().map(|probes| judge(&window, probes, &[], PROBE_EVERY)).collect();
    let failed = verdicts.iter().map(|verdict| verdict.failed).sum();
    Ok(Impact { outage, failed, sent: failed + verdicts.iter().map(|verdict| verdict.answered).sum::<usize>() })
}

fn row(fault: Fault, all: &[Impact]) -> Vec<String> {
    let mut failed: Vec<usize> = all.iter().map(|impact| impact.failed).collect();
    let mut outages_ms: Vec<f64> = all.iter().map(|impact| impact.outage.as_secs_f64() * 1000.0).collect();
    failed.sort_unstable();
    outages_ms.sort_by(f64::total_cmp);
    let sent = all.iter().map(|impact| impact.sent).max().unwrap_or_default();
    vec![
        fault.sentence().to_owned(),
        format!("{} to {}", failed.first().unwrap_or(&0), failed.last().unwrap_or(&0)),
        sent.to_string(),
        format!("{:.0}", outages_ms.get(outages_ms.len() / 2).copied().unwrap_or_default()),
        format!("{:.0}", outages_ms.last().copied().unwrap_or_default()),
    ]
}
