//! Compares the downtime after a power loss at each product's default, and at its shortest setting that is stable under load.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pkgctl::engine::Profile;
use pkgctl::lab::demo::cluster::DemoCluster;
use pkgctl::lab::demo::fault::Fault;
use pkgctl::lab::verdict::{FaultWindow, judge};
use pkgctl::lab::{Lab, Moment, Observer, PROBE_EVERY, ProbeResult};

use crate::awake::Awake;
use crate::keepalived::{self, Setting};
use crate::load::under_load;
use crate::published::{Figures, Unit};
use crate::run::{self, ms};
use crate::statistics::median;
use crate::{Arguments, build};

/// Shortest first. VRRPv3 counts in hundredths of a second.
const ADVERTS_MS: [u64; 7] = [10, 20, 50, 100, 200, 500, 1000];
const PROFILES: [Profile; 3] = [Profile::Fastest, Profile::Fast, Profile::Default];
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);

/// The first setting without a false failover.
struct Stable {
    /// The lease, or the interval between adverts.
    setting: Duration,
    /// The longest time without an answer under load.
    pause: Duration,
    /// The downtime after each power loss, without load.
    outages: Vec<f64>,
}

pub fn measure(arguments: &Arguments, load: Duration) -> Result<Figures> {
    let mut figures = Figures::default();
    let outages = power_losses(&build(Profile::Default, arguments)?, arguments.runs)?;
    add(&mut figures, "pkgctl", outages, stable_profile(arguments, load)?);
    if !arguments.alone {
        let outages =
            keepalived::measure(&keepalived::start(&arguments.binary, Setting::Default)?, arguments.runs, 0)?.outages;
        add(&mut figures, "keepalived", outages, stable_adverts(arguments, load)?);
    }
    Ok(figures)
}

fn add(figures: &mut Figures, product: &str, default_outages: Vec<f64>, stable: Stable) {
    let Stable { setting, pause, outages } = stable;
    println!("{product}: {:.0} ms by default, {:.0} ms with {setting:?}", median(&default_outages), median(&outages));
    let shortest = format!("{product} shortest");
    figures.add(product, "power-off", Unit::Milliseconds, default_outages);
    figures.add(&shortest, "power-off", Unit::Milliseconds, outages);
    figures.add(&shortest, "setting", Unit::Milliseconds, [ms(setting)]);
    figures.add(&shortest, "pause", Unit::Milliseconds, [ms(pause)]);
}

fn stable_profile(arguments: &Arguments, load: Duration) -> Result<Stable> {
    for profile in PROFILES {
        let cluster = build(profile, arguments)?;
        if let Some(pause) = endure(&cluster.lab, cluster.watch(PROBE_EVERY)?, load, profile.word())? {
            let outages = power_losses(&cluster, arguments.runs)?;
            return Ok(Stable { setting: profile.ttl().duration(), pause, outages });
        }
    }
    bail!("pkgctl has failed over under load with every profile")
}

fn stable_adverts(arguments: &Arguments, load: Duration) -> Result<Stable> {
    for setting in ADVERTS_MS.map(Duration::from_millis) {
        let lab = keepalived::start(&arguments.binary, Setting::RealTime(setting))?;
        let observer = Observer::start(&lab, keepalived::service())?;
        if let Some(pause) = endure(&lab, observer, load, &format!("keepalived at {setting:?}"))? {
            return Ok(Stable { setting, pause, outages: keepalived::measure(&lab, arguments.runs, 0)?.outages });
        }
    }
    bail!("keepalived has failed over under load with every interval")
}

/// The client's longest time without an answer. `None` as soon as another node or another ownership answers.
fn endure(lab: &Lab, observer: Observer, load: Duration, subject: &str) -> Result<Option<Duration>> {
    // Both of keepalived's nodes can briefly be the master when they start together.
    let settled = Moment::now().after(keepalived::SERVES_FOR);
    let probe = observer.wait_for_answer(settled, ANSWERS_WITHIN, |_| true).context("the service does not answer")?;
    let ProbeResult::Answered(first) = probe.result else { bail!("the service does not answer") };
    let from = Moment::now();
    let other = under_load(lab.scratch(), || {
        Ok(observer.wait_for_answer(from, load, |reply| reply.node != first.node || reply.token != first.token))
    })?;
    if let Some(other) = other {
        eprintln!("{subject}: a false failover after {:.0?} under load", other.ended.since(from));
        return Ok(None);
    }
    let window = FaultWindow { at: from, owner: first.node, from, to: Moment::now() };
    let verdict = judge(&window, &observer.finish(), &[], PROBE_EVERY);
    eprintln!(
        "{subject}: no failover under load; longest pause {:.0?}, own stall {:.0?}",
        verdict.outage, verdict.stall
    );
    Ok(Some(verdict.outage))
}

fn power_losses(cluster: &DemoCluster, runs: u32) -> Result<Vec<f64>> {
    let _awake = Awake::keep();
    let once = |_| {
        let run = run::once(cluster, Fault::PowerOff, 0)?;
        eprintln!("pkgctl power-off: {}", run.line());
        ensure!(run.outcome.good, "pkgctl has not recovered from a power loss, or two nodes were active");
        Ok(ms(run.outcome.verdict.outage))
    };
    (0..runs).map(once).collect()
}
