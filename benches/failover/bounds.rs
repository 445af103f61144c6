//! The limit for each fault. The docs and the README claim no more than this.

use pkgctl::engine::Profile;
use pkgctl::lab::WaitingClients;
use pkgctl::lab::demo::fault::Fault;

use crate::report::Series;
use crate::run::ms;
use crate::statistics::median;

/// Added to the lease for agreement, start and first answer.
const FAILOVER_MS: f64 = 200.0;
/// The shortest lease must be as fast as keepalived with adverts every 100 ms.
const FASTEST_MS: f64 = 300.0;
/// Added to the program's own start and stop times.
const HANDLING_MS: f64 = 50.0;
/// The limit for a switchover of a package that has only an address.
const ADDRESS_MS: f64 = 15.0;
/// From the return of the network to the first answer, after a loss of quorum.
const RESTART_MS: f64 = 500.0;
/// From the service's return to the end of up to 200 waiting connections, in every run.
const WAITING_MS: f64 = 1000.0;

/// The requirement that a series must meet.
pub enum Bound {
    /// The limit for the median outage, in milliseconds.
    Outage(f64),
    /// No probe failed.
    Undisturbed,
    /// Only recovery is required.
    Healed,
}

pub fn bound(series: &Series) -> Bound {
    let ttl = ms(series.profile.ttl().duration());
    match series.fault {
        Fault::PowerOff if series.profile == Profile::Fastest => Bound::Outage(FASTEST_MS),
        Fault::PowerOff | Fault::PowerOffLeader | Fault::LinkCut | Fault::LinkCutOut => {
            Bound::Outage(ttl + FAILOVER_MS)
        }
        Fault::LinkCutIn => Bound::Outage(1.25 * ttl + FAILOVER_MS),
        Fault::ProgramKill => Bound::Outage(HANDLING_MS + series.program.start),
        Fault::Move | Fault::Stop => Bound::Outage(HANDLING_MS + series.program.start + series.program.stop),
        Fault::MoveAddress => Bound::Outage(ADDRESS_MS),
        Fault::QuorumLoss => Bound::Outage(RESTART_MS),
        Fault::LeaderKill | Fault::AgentKill => Bound::Undisturbed,
        Fault::Freeze => Bound::Healed,
    }
}

/// Describes each requirement that a series missed.
pub fn missed(series: &Series) -> Vec<String> {
    let mut missed = Vec::new();
    let bad = series.runs.iter().filter(|run| !run.outcome.good).count();
    if bad > 0 {
        missed.push(format!("{bad} runs were not healed as they should have been, or two nodes acted"));
    }
    for run in series.waiting() {
        let is_timed = run.connections <= WaitingClients::DEFAULT;
        match run.all_ended_after {
            None => missed.push(run.to_string()),
            Some(after) if is_timed && ms(after) > WAITING_MS => {
                missed.push(format!("{run}, more than {WAITING_MS} ms"))
            }
            Some(_) => {}
        }
    }
    match bound(series) {
        Bound::Outage(limit) => {
            let found = median(&series.outages());
            if found > limit {
                missed.push(format!("the median outage is {found:.1} ms, more than {limit:.1} ms"));
            }
        }
        Bound::Undisturbed => {
            let failed: usize = series.runs.iter().map(|run| run.outcome.verdict.failed).sum();
            if failed > 0 {
                missed.push(format!("{failed} probes failed, and none should"));
            }
        }
        Bound::Healed => {}
    }
    missed
}
