//! Check 1: no package is ever active on two nodes, according to the programs' heartbeats and the outside client's
//! probes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use pkgctl::lab::verdict::{FaultWindow, judge};
use pkgctl::lab::{Lab, Life, Moment, Observer, Probe, read_lives};

use super::tokens::Tokens;
use crate::testbed::Target;

/// Ten packages are probed; together that is a probe every five milliseconds.
const PROBE_EVERY: Duration = Duration::from_millis(50);
/// Consecutive windows overlap by this much, so that a split-brain across their boundary is detected.
const WINDOW_OVERLAP: Duration = Duration::from_secs(5);
/// The maximum interval between checks. The shared map holds about a minute of heartbeats.
pub const CHECK_EVERY: Duration = Duration::from_secs(15);

/// Identifies one run of a program by its token, node and PID.
pub type Instance = (u64, String, u64);

/// The recent observations of one package.
pub struct Watch {
    observer: Observer,
    beats: BTreeMap<Instance, Vec<Moment>>,
    /// The time of the last heartbeat read from each instance.
    read: BTreeMap<Instance, Moment>,
    tokens: Tokens,
    judged: Moment,
    pub answered: usize,
    pub double_activity: Duration,
}

impl Watch {
    pub fn start(lab: &Lab, of: &Target) -> Result<Self> {
        let observer = Observer::start_every(lab, of.at, PROBE_EVERY)?;
        Ok(Self {
            observer,
            beats: BTreeMap::new(),
            read: BTreeMap::new(),
            tokens: Tokens::default(),
            judged: Moment::now(),
            answered: 0,
            double_activity: Duration::ZERO,
        })
    }

    /// Reads and checks the activity since the previous call.
    pub fn check(&mut self, lab: &Lab, of: &Target) -> Result<()> {
        self.read(of)?;
        let observer = std::mem::replace(&mut self.observer, Observer::start_every(lab, of.at, PROBE_EVERY)?);
        self.judge(&observer.finish(), of)
    }

    /// The latest heartbeat of each instance.
    pub fn last_heartbeats(&self) -> impl Iterator<Item = (&Instance, Moment)> {
        self.read.iter().map(|(start, at)| (start, *at))
    }

    /// Whether a probe sent since a moment has been answered.
    pub fn is_answered(&self, since: Moment) -> bool {
        self.observer.wait_for_answer(since, Duration::ZERO, |_| true).is_some()
    }

    /// Reads new heartbeats and checks their tokens, but not whether they overlap.
    pub fn read(&mut self, of: &Target) -> Result<()> {
        let lives = read_lives(&of.beats)?;
        if let Err(why) = self.tokens.check(&lives) {
            bail!("{}: {why}", of.name);
        }
        for life in lives {
            let start = (life.token, life.node.clone(), life.pid);
            let since = self.read.get(&start).copied().unwrap_or_default();
            let known = life.beats.iter().any(|beat| *beat <= since) || life.forgotten == 0;
            let Some(newest) = life.beats.last().copied().filter(|newest| *newest > since) else { continue };
            if !known {
                bail!("{}: beats of {start:?} were overwritten before they were read; look more often", of.name);
            }
            let new = life.beats.into_iter().filter(|beat| *beat > since);
            self.beats.entry(start.clone()).or_default().extend(new);
            self.read.insert(start, newest);
        }
        Ok(())
    }

    fn judge(&mut self, probes: &[Probe], of: &Target) -> Result<()> {
        let to = Moment::now();
        let life = |(start, beats): (&Instance, &Vec<Moment>)| {
            let (token, node, pid) = start.clone();
            Life { node, token, pid, beats: beats.clone(), forgotten: 0 }
        };
        let lives: Vec<Life> = self.beats.iter().map(life).collect();
        let window = FaultWindow { at: self.judged, owner: String::new(), from: self.judged, to };
        let verdict = judge(&window, probes, &lives, PROBE_EVERY);
        self.answered += verdict.answered;
        self.double_activity += verdict.double_activity;
        if !verdict.double_activity.is_zero() {
            let spans = lives.iter().filter_map(|l| Some((&l.node, l.token, *l.beats.first()?, *l.beats.last()?)));
            bail!("two nodes acted for {} at once: {verdict:?}; {:?}", of.name, spans.collect::<Vec<_>>());
        }
        self.judged =
            Moment(to.0.saturating_sub(u64::try_from(WINDOW_OVERLAP.as_nanos()).unwrap_or(0))).max(self.judged);
        let keep = self.judged;
        self.beats.values_mut().for_each(|beats| beats.retain(|beat| *beat >= keep));
        self.beats.retain(|_, beats| !beats.is_empty());
        Ok(())
    }
}
