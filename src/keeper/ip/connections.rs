//! Ends the connections of addresses that are given up, on a thread of its own: to find them takes the kernel milliseconds, however
//! few there are, and neither other addresses nor programs should wait for that. Those asked for at once are looked for at once.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use nix::sys::eventfd::EventFd;

use crate::host::netlink::sock_diag::destroy_sockets;

/// The thread that ends them. It ends with this handle.
pub(super) struct Connections {
    asked: Sender<IpAddr>,
    ended: Receiver<ClosedConnections>,
}

/// What became of the connections of some addresses.
pub(super) struct ClosedConnections {
    pub of: Vec<IpAddr>,
    /// What was not done, if anything was not.
    pub trouble: Option<String>,
}

impl Connections {
    /// Starts it in this thread's network namespace; `wake` is written when there is an answer.
    pub fn start(wake: Arc<EventFd>) -> io::Result<Self> {
        let ((asked, inbox), (answer, ended)) = (channel(), channel());
        thread::Builder::new().name("pkgctl-connect".into()).spawn(move || {
            while let Ok(first) = inbox.recv() {
                let of: Vec<IpAddr> = std::iter::once(first).chain(inbox.try_iter()).collect();
                let trouble = end(&of);
                if answer.send(ClosedConnections { of, trouble }).is_err() {
                    return;
                }
                let _ = wake.write(1);
            }
        })?;
        Ok(Self { asked, ended })
    }

    /// Asks for the end of an address's connections; false when nobody is there to do it.
    pub fn end(&self, address: IpAddr) -> bool {
        self.asked.send(address).is_ok()
    }

    /// The next answer, if there is one.
    pub fn ended(&self) -> Option<ClosedConnections> {
        self.ended.try_recv().ok()
    }
}

fn end(of: &[IpAddr]) -> Option<String> {
    let shown = || of.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    match destroy_sockets(of) {
        Ok(done) if done.refused == 0 => None,
        Ok(done) => Some(format!("cannot close {} connections on {}", done.refused, shown())),
        Err(e) => Some(format!("cannot close connections on {}: {e}", shown())),
    }
}
