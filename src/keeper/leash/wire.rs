//! The messages between keeper, leash and init. They carry no version, because all three start from the same binary.
//! Leashes outlive an in-place upgrade, however, so the upgrade's `FORMAT` also covers these messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::fault::{ExecFault, SetupStep};
use crate::engine::base::time::BootTime;
use crate::keeper_protocol::Exit;
use crate::resource::Credentials;

/// The size of a deadline message: nanoseconds in little-endian order. The fixed encoding needs no allocation and
/// cannot fail.
pub const DEADLINE_BYTES: usize = 8;

/// Encodes a deadline.
pub fn deadline_bytes(at: BootTime) -> [u8; DEADLINE_BYTES] {
    at.0.to_le_bytes()
}

/// Decodes a deadline; none for anything else.
pub fn deadline(bytes: &[u8]) -> Option<BootTime> {
    bytes.try_into().ok().map(|bytes| BootTime(u64::from_le_bytes(bytes)))
}

/// Leash to keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FromLeash {
    /// Carries the pidfd of init, which is waiting for the handshake. Nothing runs before this is sent.
    Init {
        /// The leash has SCHED_FIFO.
        fifo: bool,
    },
    /// The leash failed and is exiting.
    Fault { step: SetupStep, errno: i32 },
}

/// Keeper to init.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecRequest {
    /// Identifies the operation in replies.
    pub op: u64,
    /// Executable and arguments.
    pub argv: Vec<String>,
    /// The whole environment.
    pub environment: BTreeMap<String, String>,
    /// `None` runs the command as the keeper's user.
    pub credentials: Option<Credentials>,
    /// Working directory.
    pub directory: String,
    /// Whether the command's process group is killed when it exits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_whole: bool,
}

/// Init to keeper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FromInit {
    /// The namespace is complete.
    Ready {
        /// The first PID was randomized.
        random_pids: bool,
        /// Init has SCHED_FIFO.
        fifo: bool,
    },
    /// The program is running. The message carries its pidfd, and its PID as credentials.
    Started { op: u64 },
    /// The program did not start.
    Refused { op: u64, fault: ExecFault },
    /// The program exited.
    Exited {
        op: u64,
        exit: Exit,
        /// Orphaned processes are still running.
        left_others: bool,
        /// No process remains. The leashes of release 0.7.0 do not report this.
        #[serde(default)]
        is_empty: bool,
    },
    /// Init failed and is exiting.
    Fault { step: SetupStep, errno: i32 },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_round_trip_and_other_lengths_are_rejected() {
        assert_eq!(deadline(&deadline_bytes(BootTime(u64::MAX - 7))), Some(BootTime(u64::MAX - 7)));
        assert_eq!(deadline(b""), None);
        assert_eq!(deadline(b"123456789"), None);
    }
}
