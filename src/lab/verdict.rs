//! Computes the cost of a fault from probes and heartbeats, without I/O.
//!
//! **Outage** is the longest gap between the send times of consecutive successful probes. The edges of the window count
//! as successes, so an unfinished outage lasts until the window ends. A response slower than [`LATE`] does not end an
//! outage, because its packets may have been queued until the recovery.
//!
//! **Double activity** measures split-brain. An *actor* is a node with a fencing token, and its *acts* are its
//! heartbeats and responses. Acts of one actor that are at most [`JOIN`] apart form a span. Double activity is the sum
//! of:
//! - the time during which spans of two actors overlap;
//! - one [`BEAT`] for each other act that falls between the first and last act of another actor's incarnation. For each
//!   pair of actors the smaller count is used, but any such act makes the total nonzero. This detects split-brain even
//!   if the machine is too busy for heartbeats to form spans.
//!
//! The result is zero exactly when no actor acted during another's incarnation. Time without evidence is not counted: a
//! stopped program or a stalled machine contributes only its individual acts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::beats::Life;
use super::moment::Moment;
use super::probe::{Probe, ProbeResult};

/// Acts of one actor at most this far apart are taken as continuous activity.
pub(crate) const JOIN: Duration = Duration::from_millis(5);
/// The duration attributed to an isolated act: one heartbeat interval.
pub(crate) const BEAT: Duration = Duration::from_millis(1);
/// An answer later than this proves nothing about the time its probe was sent.
pub(crate) const LATE: Duration = Duration::from_millis(100);

/// A fault, and the period around it that is evaluated.
#[derive(Clone, Debug)]
pub struct FaultWindow {
    /// When the fault was injected.
    pub at: Moment,
    /// The node that owned the package then.
    pub owner: String,
    /// Probes and acts outside `from..=to` are ignored.
    pub from: Moment,
    pub to: Moment,
}

/// The measured cost of a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub outage: Duration,
    /// From the fault to the first answer from another node; `None` if none came.
    pub first_other: Option<Duration>,
    pub double_activity: Duration,
    pub answered: usize,
    /// Answered, but later than [`LATE`].
    pub late: usize,
    /// Refused, reset, or without an answer in time.
    pub failed: usize,
    /// The longest delay in sending a probe that was due. An outage or latency of about this length may be caused by
    /// the machine and not by the cluster.
    pub stall: Duration,
    /// Whether the last probe of the window was answered promptly.
    pub healed: bool,
}

/// Evaluates one fault. `probes` must be sorted by send time, and `probe_every` is their interval.
pub fn judge(window: &FaultWindow, probes: &[Probe], lives: &[Life], probe_every: Duration) -> Verdict {
    let probes: Vec<&Probe> = probes.iter().filter(|p| p.sent >= window.from && p.sent <= window.to).collect();
    let mut answered = 0;
    let mut late = 0;
    for probe in &probes {
        answered += usize::from(is_answered(probe));
        late += usize::from(is_answered(probe) && !is_prompt(probe));
    }
    let prompt: Vec<Moment> = probes.iter().filter(|p| is_prompt(p)).map(|p| p.sent).collect();
    let sent: Vec<Moment> = probes.iter().map(|p| p.sent).collect();
    Verdict {
        outage: longest_gap(window, &prompt),
        first_other: first_other(window, &probes),
        double_activity: double_activity(window, &probes, lives),
        answered,
        late,
        failed: probes.len() - answered,
        stall: longest_gap(window, &sent).saturating_sub(probe_every),
        healed: probes.last().is_some_and(|p| is_prompt(p)),
    }
}

fn is_answered(probe: &Probe) -> bool {
    matches!(probe.result, ProbeResult::Answered(_))
}

fn is_prompt(probe: &Probe) -> bool {
    is_answered(probe) && probe.ended.since(probe.sent) <= LATE
}

/// The longest gap between consecutive `moments`, including the edges of the window.
fn longest_gap(window: &FaultWindow, moments: &[Moment]) -> Duration {
    let starts = std::iter::once(&window.from).chain(moments);
    let ends = moments.iter().chain(std::iter::once(&window.to));
    starts.zip(ends).map(|(start, end)| end.since(*start)).max().unwrap_or_default()
}

fn first_other(window: &FaultWindow, probes: &[&Probe]) -> Option<Duration> {
    let other = |probe: &&&Probe| {
        probe.ended >= window.at && matches!(&probe.result, ProbeResult::Answered(reply) if reply.node != window.owner)
    };
    probes.iter().filter(other).map(|probe| probe.ended.since(window.at)).min()
}

/// A node and the fencing token under which it runs the package.
type Actor<'a> = (&'a str, u64);

/// A closed interval of time, in nanoseconds; possibly one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    start: u64,
    end: u64,
}

/// An actor's acts in ascending order, and the spans of its incarnations.
#[derive(Default)]
struct Activity {
    acts: Vec<u64>,
    incarnations: Vec<Span>,
}

fn double_activity(window: &FaultWindow, probes: &[&Probe], incarnations: &[Life]) -> Duration {
    let actors: Vec<Activity> = activities(window, probes, incarnations).into_values().collect();
    let overlaps = overlaps(&actors);
    let inside = |act: u64| overlaps.iter().any(|span| span.start <= act && act <= span.end);
    let alone = |actor: &Activity, other: &Activity| {
        let within =
            |act: u64| other.incarnations.iter().any(|incarnation| incarnation.start < act && act < incarnation.end);
        actor.acts.iter().filter(|act| within(**act) && !inside(**act)).count()
    };
    let mut single = 0;
    for (index, actor) in actors.iter().enumerate() {
        for other in &actors[index + 1..] {
            let ours = alone(actor, other);
            let theirs = alone(other, actor);
            // Use the smaller count, or every act of one actor during the other's freeze would be counted.
            single += ours.min(theirs).max(usize::from(ours + theirs > 0 && overlaps.is_empty()));
        }
    }
    let overlapping: u64 = overlaps.iter().map(|span| span.end - span.start).sum();
    Duration::from_nanos(overlapping) + BEAT * u32::try_from(single).unwrap_or(u32::MAX)
}

fn activities<'a>(
    window: &FaultWindow,
    probes: &[&'a Probe],
    incarnations: &'a [Life],
) -> BTreeMap<Actor<'a>, Activity> {
    let seen = |moment: &&Moment| window.from <= **moment && **moment <= window.to;
    let mut actors: BTreeMap<Actor<'a>, Activity> = BTreeMap::new();
    for incarnation in incarnations {
        let acts: Vec<u64> = incarnation.beats.iter().filter(seen).map(|beat| beat.0).collect();
        if let (Some(start), Some(end)) = (acts.iter().min(), acts.iter().max()) {
            let actor = actors.entry((&incarnation.node, incarnation.token)).or_default();
            actor.incarnations.push(Span { start: *start, end: *end });
            actor.acts.extend(&acts);
        }
    }
    let mut answers: BTreeMap<Actor<'a>, Vec<u64>> = BTreeMap::new();
    for probe in probes {
        if let ProbeResult::Answered(reply) = &probe.result
            && seen(&&reply.at)
        {
            answers.entry((&reply.node, reply.token)).or_default().push(reply.at.0);
        }
    }
    for (actor, acts) in answers {
        let activity = actors.entry(actor).or_default();
        // Without heartbeats, treat the responses as one incarnation: by I2, a released token is never used again.
        if activity.incarnations.is_empty() {
            let start = acts.iter().copied().min().unwrap_or_default();
            let end = acts.iter().copied().max().unwrap_or_default();
            activity.incarnations.push(Span { start, end });
        }
        activity.acts.extend(acts);
    }
    for activity in actors.values_mut() {
        activity.acts.sort_unstable();
    }
    actors
}

/// Joins acts into spans.
fn spans(acts: &[u64]) -> Vec<Span> {
    let join = u64::try_from(JOIN.as_nanos()).unwrap_or(u64::MAX);
    let mut spans: Vec<Span> = Vec::new();
    for act in acts {
        match spans.last_mut() {
            Some(last) if act - last.end <= join => last.end = *act,
            Some(_) | None => spans.push(Span { start: *act, end: *act }),
        }
    }
    spans
}

/// The nonempty intervals in which two or more actors were active, in ascending order.
fn overlaps(actors: &[Activity]) -> Vec<Span> {
    // At the same moment ends come before starts: touching is not overlapping.
    let mut edges: Vec<(u64, i32)> = Vec::new();
    for actor in actors {
        for span in spans(&actor.acts).into_iter().filter(|span| span.end > span.start) {
            edges.push((span.start, 1));
            edges.push((span.end, -1));
        }
    }
    edges.sort_unstable();
    let mut active = 0;
    let mut since = 0;
    let mut found = Vec::new();
    for (at, step) in edges {
        let before = active;
        active += step;
        if before < 2 && active >= 2 {
            since = at;
        }
        if before >= 2 && active < 2 && at > since {
            found.push(Span { start: since, end: at });
        }
    }
    found
}

#[cfg(test)]
#[path = "verdict_tests.rs"]
mod tests;
