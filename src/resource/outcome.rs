//! The outcome of a successful stop, and every reason for which a stop counts as forced.

use std::fmt;

use super::OperationError;
use crate::engine::reporting::marker::Marker;
use crate::package::Millis;

/// How a resource was stopped. Nothing of it remains in either case; a stop that leaves something is a [`OperationError`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StopOutcome {
    Graceful,
    Forced(ForceCause),
}

/// Why a stop was not graceful.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ForceCause {
    /// Processes in the leash outlasted this `stop_timeout`, and were killed.
    StopTimeout(Millis),
    /// The stop command failed or timed out, so any remaining processes were ended by signal.
    StopCommandFailed(String),
    /// systemd did not stop the unit, so it was killed by closing its leash.
    UnitStopFailed(OperationError),
    /// Processes outside the leash ignored SIGTERM, and were killed.
    EscapedProcessesKilled,
}

impl StopOutcome {
    /// The resource's detail in reports and logs, which is empty after a graceful stop. `engine::reporting::marker` decodes it.
    pub(crate) fn into_detail(self) -> String {
        match self {
            Self::Graceful => String::new(),
            Self::Forced(cause) => format!("{}{cause}", Marker::ForcedStop),
        }
    }
}

impl fmt::Display for ForceCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StopTimeout(timeout) => write!(f, "processes were still running after stop_timeout ({timeout})"),
            Self::StopCommandFailed(why) => f.write_str(why),
            Self::UnitStopFailed(trouble) => write!(f, "{trouble}"),
            Self::EscapedProcessesKilled => f.write_str("leftover processes of the service ignored SIGTERM"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::reporting::marker::forced_stop;

    #[test]
    fn a_graceful_stop_has_no_detail() {
        assert_eq!(StopOutcome::Graceful.into_detail(), "");
    }

    #[test]
    fn the_detail_of_a_forced_stop_is_decoded_with_its_cause() {
        for (cause, text) in [
            (ForceCause::StopTimeout(Millis::from_secs(5)), "processes were still running after stop_timeout (5s)"),
            (ForceCause::StopCommandFailed("db stop: exit code 1".to_owned()), "db stop: exit code 1"),
            (ForceCause::UnitStopFailed(OperationError::Failed("timed out".to_owned())), "timed out"),
            (ForceCause::EscapedProcessesKilled, "leftover processes of the service ignored SIGTERM"),
        ] {
            let note = format!("db: {}", StopOutcome::Forced(cause).into_detail());
            assert_eq!(forced_stop(&note), Some(("db", text)));
        }
    }
}
