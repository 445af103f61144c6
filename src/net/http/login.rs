//! The account with which a local caller logged in. The kernel keeps it across `sudo` and `su`, unlike the environment.

use std::time::Duration;

use nix::unistd::{Uid, User};
use tokio::time::timeout;

use crate::blocking;

/// A request must not wait for an unreachable user directory.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Attached to the requests of a local process that runs as another user than the one who logged in.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Login {
    pub uid: u32,
}

impl Login {
    /// `None` for a process outside any login session, such as a service.
    pub(super) fn of(pid: i32) -> Option<Self> {
        let uid = std::fs::read_to_string(format!("/proc/{pid}/loginuid")).ok()?.trim().parse().ok()?;
        (uid != u32::MAX).then_some(Self { uid })
    }

    /// The account's name, or else its number.
    pub(crate) async fn name(self) -> String {
        let lookup = blocking::run(format!("user {}", self.uid), move || User::from_uid(Uid::from_raw(self.uid)));
        match timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(Ok(Some(user)))) => user.name,
            _ => format!("uid {}", self.uid),
        }
    }
}
