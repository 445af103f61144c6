//! Closes packet sockets on a background thread. Closing one blocks for a kernel grace period of 10 ms or more, which
//! must not delay the release of an address or later orders.

use std::io;
use std::ops::Deref;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;

use crate::host::tap::Tap;

/// Capacity of the queue. When it is full, taps are closed synchronously.
const WAITING_MAX: usize = 256;

/// The handle of the thread, which exits once the handle and all wrapped taps are dropped.
pub(super) struct Closer {
    taps: SyncSender<Tap>,
}

impl Closer {
    pub fn start() -> io::Result<Self> {
        let (taps, inbox): (_, Receiver<Tap>) = sync_channel(WAITING_MAX);
        thread::Builder::new().name("pkgctl-closer".into()).spawn(move || {
            for tap in inbox {
                drop(tap);
            }
        })?;
        Ok(Self { taps })
    }

    pub(crate) fn wrap(&self, tap: Tap) -> DeferredCloseTap {
        DeferredCloseTap { tap: Some(tap), closer: self.taps.clone() }
    }
}

/// A tap that is closed in the background when it is dropped.
pub(super) struct DeferredCloseTap {
    /// `None` only during `drop`.
    tap: Option<Tap>,
    closer: SyncSender<Tap>,
}

impl Deref for DeferredCloseTap {
    type Target = Tap;

    fn deref(&self) -> &Tap {
        match &self.tap {
            Some(tap) => tap,
            None => unreachable!("it is taken by drop alone"),
        }
    }
}

impl Drop for DeferredCloseTap {
    fn drop(&mut self) {
        // If the queue rejects the tap, it is closed here.
        let _ = self.tap.take().map(|tap| self.closer.try_send(tap));
    }
}
