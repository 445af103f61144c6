//! Drives the watchdog device from a separate thread, because some drivers, such as IPMI, block on every pet. The
//! thread pets only when the loop orders it, so a stalled loop starves the watchdog.

use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, TrySendError, channel, sync_channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use crate::config::WATCHDOG_TIMEOUT_DEFAULT;
use crate::host::watchdog::{Dog, no_way_out};
use crate::keeper::core::{WatchdogEvent, WatchdogOrder};
use crate::package::Millis;

/// Time between two attempts to open a device that could not be opened.
const OPEN_RETRY: Duration = Duration::from_secs(10);
/// How long startup waits for the first attempt. A slower driver's result arrives later.
const FIRST_WITHIN: Duration = Duration::from_secs(5);
/// Capacity of the queue. Further orders would only repeat the queued one.
const ORDERS_MAX: usize = 1;

/// The watchdog's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchdogOptions {
    pub path: PathBuf,
    /// How long the keeper may stall before the reset. With `None`, the core chooses.
    pub timeout: Option<Millis>,
}

/// The handle of the thread; `None` without a watchdog.
#[derive(Default)]
pub(super) struct Watchdog(Option<Thread>);

struct Thread {
    orders: SyncSender<WatchdogOrder>,
    events: Receiver<WatchdogEvent>,
    /// The result of the first attempt, until the loop consumes it.
    first: Option<WatchdogEvent>,
    thread: JoinHandle<()>,
}

impl Watchdog {
    /// Opens the watchdog, if one is configured, and waits for the first attempt. The new thread calls `on_thread`
    /// first.
    pub(super) fn start(options: Option<WatchdogOptions>, on_thread: impl FnOnce() + Send + 'static) -> Self {
        let Some(options) = options else { return Self::default() };
        let (orders, to_do) = sync_channel(ORDERS_MAX);
        let (sender, events) = channel();
        let spawned = Builder::new().name("watchdog".into()).spawn(move || {
            on_thread();
            serve(&options, &to_do, &sender);
        });
        match spawned {
            Ok(thread) => {
                let first = events.recv_timeout(FIRST_WITHIN).ok();
                Self(Some(Thread { orders, events, first, thread }))
            }
            Err(why) => {
                tracing::error!("cannot start the watchdog thread: {why}. This node continues without a watchdog");
                Self::default()
            }
        }
    }

    pub(super) fn next_event(&mut self) -> Option<WatchdogEvent> {
        let thread = self.0.as_mut()?;
        thread.first.take().or_else(|| thread.events.try_recv().ok())
    }

    /// Executes an order. Only `Disarm` blocks, and all orders after it are ignored.
    pub(super) fn order(&mut self, order: WatchdogOrder) {
        match order {
            WatchdogOrder::Pet | WatchdogOrder::Stretch { .. } => {
                let Some(thread) = &self.0 else { return };
                if let Err(TrySendError::Full(_)) = thread.orders.try_send(order) {
                    tracing::warn!(
                        "the watchdog driver takes longer to process a keepalive than the keepalive interval"
                    );
                }
            }
            WatchdogOrder::Disarm => {
                let Some(thread) = self.0.take() else { return };
                // It fails only if the thread has ended.
                let _ = thread.orders.send(order);
                let _ = thread.thread.join();
            }
        }
    }
}

fn serve(options: &WatchdogOptions, to_do: &Receiver<WatchdogOrder>, sender: &Sender<WatchdogEvent>) {
    let mut last_error = None;
    let mut dog = loop {
        match Dog::open(&options.path, options.timeout.unwrap_or(WATCHDOG_TIMEOUT_DEFAULT)) {
            Ok(dog) => break dog,
            Err(why) => {
                let why = why.to_string();
                if last_error.as_ref() != Some(&why) {
                    last_error = Some(why.clone());
                    // Fails only while the keeper is exiting.
                    let _ = sender.send(WatchdogEvent::Unusable { why });
                }
            }
        }
        match to_do.recv_timeout(OPEN_RETRY) {
            Err(RecvTimeoutError::Timeout) | Ok(WatchdogOrder::Pet | WatchdogOrder::Stretch { .. }) => {}
            Err(RecvTimeoutError::Disconnected) | Ok(WatchdogOrder::Disarm) => return,
        }
    };
    log_settings(options, &dog);
    let _ = sender.send(WatchdogEvent::Opened { timeout: dog.timeout(), is_chosen: options.timeout.is_some() });
    // If the loop is gone, the device is closed without the magic character and keeps counting down.
    while let Ok(order) = to_do.recv() {
        match order {
            WatchdogOrder::Pet => pet(&mut dog),
            WatchdogOrder::Stretch { timeout } => {
                let took = dog.stretch(timeout);
                tracing::info!(
                    "the watchdog timeout is now {took} (requested: {timeout}, twice the cluster's lease duration)"
                );
                pet(&mut dog);
                let _ = sender.send(WatchdogEvent::Opened { timeout: took, is_chosen: true });
            }
            WatchdogOrder::Disarm => {
                match dog.disarm() {
                    Ok(()) => tracing::info!("the watchdog is disarmed, if its driver allows that"),
                    Err(why) => tracing::error!(
                        "cannot disarm the watchdog: {why}; its timer is still running and may reset this machine"
                    ),
                }
                return;
            }
        }
    }
}

fn pet(dog: &mut Dog) {
    if let Err(why) = dog.pet() {
        tracing::error!(
            "cannot send a keepalive to the watchdog: {why}; its timer is still running and may reset this machine"
        );
    }
}

fn log_settings(options: &WatchdogOptions, dog: &Dog) {
    let path = options.path.display();
    let timeout = dog.timeout();
    tracing::info!("the watchdog {path} resets this machine if the keeper stalls for {timeout}");
    if let Some(wanted) = options.timeout.filter(|wanted| *wanted != timeout) {
        tracing::warn!("the watchdog driver set a timeout of {timeout} instead of the configured {wanted}");
    }
    if dog.reset_before() {
        tracing::warn!("the watchdog caused this machine's last reboot");
    }
    if no_way_out(&options.path) == Some(true) {
        tracing::warn!("the watchdog cannot be disarmed (nowayout): stopping the keeper will reset the machine");
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_missing_device_is_reported_once_and_no_device_needs_no_thread() {
        let dir = tempfile::tempdir().unwrap();
        let options = WatchdogOptions { path: dir.path().join("watchdog"), timeout: None };
        let mut watchdog = Watchdog::start(Some(options), || {});
        assert_matches!(watchdog.next_event(), Some(WatchdogEvent::Unusable { .. }));
        assert_eq!(watchdog.next_event(), None);
        watchdog.order(WatchdogOrder::Disarm);
        assert!(watchdog.0.is_none(), "its thread has ended");
        let mut none = Watchdog::start(None, || panic!("a thread for nothing"));
        none.order(WatchdogOrder::Pet);
        assert_eq!(none.next_event(), None);
    }
}
