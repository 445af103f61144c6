//! Runs the probing client and collects its results as they arrive.

use std::io::{BufRead, BufReader, Error};
use std::net::SocketAddr;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use super::handle::{Lab, LabError};
use super::moment::Moment;
use super::probe::PROBE_EVERY;
use super::spec::CLIENT;

pub use super::probe::{Probe, ProbeResult};
pub use super::program::DemoReply;

/// Maximum number of probes kept, more than an hour's worth. At the limit, the older half is discarded.
const MAX_KEPT: usize = 1 << 20;

/// A client that probes one address until it is finished or dropped.
pub struct Observer {
    process: Child,
    input: Option<ChildStdin>,
    reader: Option<JoinHandle<()>>,
    seen: Arc<Seen>,
}

#[derive(Default)]
struct Seen {
    probes: Mutex<Vec<Probe>>,
    changed: Condvar,
}

impl Seen {
    fn probes(&self) -> MutexGuard<'_, Vec<Probe>> {
        self.probes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer {
    /// Starts probing `target` from the lab's client.
    pub fn start(lab: &Lab, target: SocketAddr) -> Result<Self, LabError> {
        Self::start_in(lab, CLIENT, target)
    }

    /// Starts probing `target` from the lab's client at a custom interval.
    pub fn start_every(lab: &Lab, target: SocketAddr, every: Duration) -> Result<Self, LabError> {
        Self::launch(lab, CLIENT, target, every)
    }

    /// Starts probing `target` from any node.
    pub fn start_in(lab: &Lab, node: &str, target: SocketAddr) -> Result<Self, LabError> {
        Self::launch(lab, node, target, PROBE_EVERY)
    }

    fn launch(lab: &Lab, node: &str, target: SocketAddr, every: Duration) -> Result<Self, LabError> {
        let failed = |source: Error| LabError::Io { what: "start its observer", source };
        let binary = lab.place(node).binary.to_string_lossy().into_owned();
        let mut process = lab
            .command_in(
                node,
                &[
                    &binary,
                    "lab-observe",
                    "--target",
                    &target.to_string(),
                    "--every-ms",
                    &every.as_millis().to_string(),
                ],
            )?
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let input = process.stdin.take();
        let output = process.stdout.take().ok_or_else(|| failed(Error::other("it has no output")))?;
        let seen = Arc::new(Seen::default());
        let sink = Arc::clone(&seen);
        let reader = std::thread::Builder::new().name("observer".to_owned()).spawn(move || collect(output, &sink));
        Ok(Self { process, input, reader: Some(reader.map_err(failed)?), seen })
    }

    /// The completed probes, in order of completion.
    pub fn probes(&self) -> Vec<Probe> {
        self.seen.probes().clone()
    }

    /// Evaluates `condition` whenever probes complete, until it returns a value. Returns `None` after `limit`.
    pub fn wait_for<T>(&self, limit: Duration, mut condition: impl FnMut(&[Probe]) -> Option<T>) -> Option<T> {
        let end = Moment::now().after(limit);
        let mut probes = self.seen.probes();
        loop {
            if let Some(found) = condition(&probes) {
                return Some(found);
            }
            let left = end.since(Moment::now());
            if left.is_zero() {
                return None;
            }
            let woken = self.seen.changed.wait_timeout(probes, left);
            probes = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// Waits for an answer to a probe sent at or after `since`, from a node that `from` accepts.
    pub fn wait_for_answer(&self, since: Moment, limit: Duration, from: impl Fn(&DemoReply) -> bool) -> Option<Probe> {
        let mut looked_at = 0;
        self.wait_for(limit, |probes| {
            let new = probes.get(looked_at.min(probes.len())..).unwrap_or_default();
            looked_at = probes.len();
            let accepted = |p: &&Probe| p.sent >= since && matches!(&p.result, ProbeResult::Answered(r) if from(r));
            new.iter().find(accepted).cloned()
        })
    }

    /// Stops probing, waits for the probes in flight, and returns all probes sorted by send time.
    pub fn finish(mut self) -> Vec<Probe> {
        self.stop();
        let mut probes = std::mem::take(&mut *self.seen.probes());
        probes.sort_by_key(|probe| probe.sent);
        probes
    }

    fn stop(&mut self) {
        self.input = None;
        if let Some(reader) = self.reader.take() {
            // The reader exits when the client closes its output, after the last probe in flight.
            let _ = reader.join();
        }
        let _ = self.process.wait();
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        self.stop();
    }
}

fn collect(output: ChildStdout, sink: &Seen) {
    for line in BufReader::new(output).lines() {
        let Ok(line) = line else { return };
        let Ok(probe) = serde_json::from_str(&line) else {
            eprintln!("unexpected output from the observer: {line}");
            continue;
        };
        let mut probes = sink.probes();
        if probes.len() >= MAX_KEPT {
            probes.drain(..MAX_KEPT / 2);
        }
        probes.push(probe);
        drop(probes);
        sink.changed.notify_all();
    }
}
