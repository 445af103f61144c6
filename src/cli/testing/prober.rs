//! Measures downtime as clients see it, by repeatedly opening TCP connections to an address.

use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

const PROBE_EVERY: Duration = Duration::from_millis(10);
const PROBE_WITHIN: Duration = Duration::from_secs(1);

pub struct Prober {
    /// The start times of the successful attempts.
    answers: UnboundedReceiver<Instant>,
    first: Instant,
    task: JoinHandle<()>,
}

impl Prober {
    /// Starts probing. Returns `None` if no connection succeeds within `PROBE_WITHIN`.
    pub async fn begin(address: SocketAddr) -> Option<Self> {
        let (sender, mut answers) = unbounded_channel();
        let task = tokio::spawn(async move {
            let mut pace = interval(PROBE_EVERY);
            pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
            // Attempts run concurrently, so one that hangs does not delay the next.
            let mut attempts = JoinSet::new();
            loop {
                let began = pace.tick().await;
                while attempts.try_join_next().is_some() {}
                let sender = sender.clone();
                let attempt = async move {
                    if matches!(timeout(PROBE_WITHIN, TcpStream::connect(address)).await, Ok(Ok(_))) {
                        // The receiver is dropped when the measurement is over.
                        let _ = sender.send(began);
                    }
                };
                attempts.spawn(attempt.boxed());
            }
        });
        match timeout(PROBE_WITHIN, answers.recv()).await {
            Ok(Some(first)) => Some(Self { answers, first, task }),
            _ => {
                task.abort();
                None
            }
        }
    }

    /// Stops probing and returns the longest outage, including one that is still in progress.
    pub async fn end(mut self) -> Duration {
        let end = now().await;
        let mut answered = vec![self.first];
        while answered.last().is_some_and(|at| *at < end) {
            let Ok(Some(at)) = timeout(PROBE_WITHIN, self.answers.recv()).await else {
                answered.push(now().await);
                break;
            };
            answered.push(at);
        }
        self.task.abort();
        answered.sort_unstable();
        answered.windows(2).map(|pair| pair[1].duration_since(pair[0])).max().unwrap_or_default()
    }
}

/// The current time on the clock that paces the attempts. An interval's first tick is immediate.
async fn now() -> Instant {
    interval(PROBE_EVERY).tick().await
}
