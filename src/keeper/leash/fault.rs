//! Leash errors and their messages for the operator.

use std::fmt;

use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use crate::host::packets::PACKET_MAX_BYTES;

/// The step at which the leash or its init failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SetupStep {
    /// Setting the parent-death signal.
    Parent,
    /// Arming the kill timer.
    Timer,
    /// Setting up descriptors, session and signals.
    Housekeeping,
    /// Creating a PID namespace.
    PidNamespace,
    /// Starting the namespace's init.
    Init,
    /// Creating a mount namespace.
    MountNamespace,
    /// Enabling mount propagation from the host.
    Propagation,
    /// Mounting the namespace's /proc.
    Proc,
    /// Handling requests.
    Serving,
}

impl SetupStep {
    /// True for steps that a container or a rootless host refuses as a matter of policy.
    pub(crate) fn needs_namespaces(self) -> bool {
        match self {
            SetupStep::PidNamespace | SetupStep::MountNamespace | SetupStep::Propagation | SetupStep::Proc => true,
            SetupStep::Parent | SetupStep::Timer | SetupStep::Housekeeping | SetupStep::Init | SetupStep::Serving => {
                false
            }
        }
    }
}

impl fmt::Display for SetupStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SetupStep::Parent => "setting the parent-death signal",
            SetupStep::Timer => "arming the kill timer",
            SetupStep::Housekeeping => "setting up its own process",
            SetupStep::PidNamespace => "creating a PID namespace",
            SetupStep::Init => "starting the namespace's init",
            SetupStep::MountNamespace => "creating a mount namespace",
            SetupStep::Propagation => "setting up mount propagation from the host",
            SetupStep::Proc => "mounting /proc in the namespace",
            SetupStep::Serving => "serving",
        })
    }
}

/// Where a program's start failed, between init's fork and the program's first instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExecStep {
    /// Validating the request.
    Request,
    Fork,
    /// Resetting signals, limits and scheduling, and creating a session.
    Reset,
    /// Setting up the standard streams.
    Descriptors,
    /// Setting the supplementary groups.
    Groups,
    Group,
    User,
    /// Entering the working directory.
    Directory,
    Exec,
}

impl ExecStep {
    /// All steps. A failed child reports its step as an index into this array.
    pub const ALL: [ExecStep; 9] = [
        ExecStep::Request,
        ExecStep::Fork,
        ExecStep::Reset,
        ExecStep::Descriptors,
        ExecStep::Groups,
        ExecStep::Group,
        ExecStep::User,
        ExecStep::Directory,
        ExecStep::Exec,
    ];
}

/// A failure to start a program. No process is left running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("cannot start \"{program}\": {}; no process is left running. {}", self.happened(), self.remedy())]
pub struct ExecFault {
    /// The executable as given.
    pub program: String,
    /// The working directory as given.
    pub directory: String,
    pub step: ExecStep,
    pub errno: i32,
}

impl ExecFault {
    fn happened(&self) -> String {
        let said = Errno::from_raw(self.errno).desc();
        match self.step {
            ExecStep::Request => "the command is empty, or it or its environment contains a NUL byte".to_owned(),
            ExecStep::Fork => format!("fork: {said}"),
            ExecStep::Reset => format!("resetting signals, limits and scheduling: {said}"),
            ExecStep::Descriptors => format!("opening its standard input and output: {said}"),
            ExecStep::Groups => format!("setgroups: {said}"),
            ExecStep::Group => format!("setgid: {said}"),
            ExecStep::User => format!("setuid: {said}"),
            ExecStep::Directory => format!("chdir to \"{}\": {said}", self.directory),
            ExecStep::Exec => format!("exec: {said}"),
        }
    }

    fn remedy(&self) -> &'static str {
        match self.step {
            ExecStep::Request => {
                "Correct `command` or `environment` in the package file and apply it with `pkgctl init --update`"
            }
            ExecStep::Fork => "This node is out of processes or memory; free some, then retry with `pkgctl run`",
            ExecStep::Reset | ExecStep::Descriptors => "This is a problem with the node; see the keeper's log",
            ExecStep::Groups | ExecStep::Group | ExecStep::User => {
                "The keeper is not permitted to switch to that user; run the keeper as root, or omit `user`"
            }
            ExecStep::Directory => "Check that `working_directory` exists on this node and that the user may enter it",
            ExecStep::Exec => match Errno::from_raw(self.errno) {
                Errno::ENOENT => "Check that the file, and its interpreter if it is a script, exist on this node",
                Errno::EACCES => "Check that the file is executable for that user and not on a noexec mount",
                Errno::ENOEXEC => "Check that the file is a program for this machine, or a script that begins with #!",
                _ => "Check the file on this node",
            },
        }
    }
}

/// Why a leash operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeashError {
    /// The leash process could not be started.
    #[error("cannot start a supervisor process (leash) from \"{exe}\": {why}; nothing was started")]
    Spawn { exe: String, why: String },
    /// The host does not permit the namespaces that tie a program to the lease.
    #[error(
        "namespaces are not permitted on this node ({step}: {}); nothing was started. Run the keeper as root, or \
         allow user namespaces",
        Errno::from_raw(*errno).desc()
    )]
    NamespacesRefused { step: SetupStep, errno: i32 },
    /// The leash or its init failed otherwise.
    #[error(
        "the supervisor process (leash) failed while {step}: {}; all of its processes were killed",
        Errno::from_raw(*errno).desc()
    )]
    Setup { step: SetupStep, errno: i32 },
    /// Command and environment are too large for one message.
    #[error(
        "the command and environment total {bytes} bytes, above the limit of {PACKET_MAX_BYTES}; nothing was \
         started. Shorten them"
    )]
    TooLarge { bytes: usize },
    /// The program's log could not be opened.
    #[error(
        "cannot open the package log \"{path}\": {why}; nothing was started. Check the directory and its filesystem"
    )]
    Log { path: String, why: String },
    /// The leash is dead or dying, because its deadline passed or it was killed.
    #[error("the supervisor process (leash) has exited; the resource's processes were killed")]
    Gone,
    /// The leash is not reading its socket. Its last deadline stays in force.
    #[error("the resource's supervisor process (leash) is unresponsive")]
    Busy,
    /// The operation is not running.
    #[error("the process has exited or has not started yet")]
    NotRunning { op: u64 },
    /// Another system call failed.
    #[error("cannot {what}: {}", Errno::from_raw(*errno).desc())]
    System {
        /// The failed action.
        what: &'static str,
        errno: i32,
    },
}

impl LeashError {
    /// A failure reported by the leash or its init.
    pub(super) fn setup(step: SetupStep, errno: i32) -> Self {
        match (step.needs_namespaces(), Errno::from_raw(errno)) {
            (true, Errno::EPERM | Errno::EACCES | Errno::ENOSYS | Errno::EINVAL | Errno::ENOSPC) => {
                LeashError::NamespacesRefused { step, errno }
            }
            _ => LeashError::Setup { step, errno },
        }
    }

    /// A failed send to the leash or its init.
    pub(super) fn send(errno: Errno) -> Self {
        match errno {
            Errno::EPIPE | Errno::ECONNRESET | Errno::ECONNREFUSED => LeashError::Gone,
            Errno::EAGAIN | Errno::ENOBUFS => LeashError::Busy,
            other => LeashError::System { what: "send to the leash", errno: other as i32 },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_fault_states_the_error_consequence_and_remedy() {
        let fault = |step, errno: Errno| {
            let program = "/usr/sbin/x".to_owned();
            let directory = "/srv/x".to_owned();
            ExecFault { program, directory, step, errno: errno as i32 }.to_string()
        };
        assert_eq!(
            fault(ExecStep::Exec, Errno::ENOENT),
            "cannot start \"/usr/sbin/x\": exec: No such file or directory; no process is left running. Check that the file, \
             and its interpreter if it is a script, exist on this node"
        );
        assert_eq!(
            fault(ExecStep::Directory, Errno::EACCES),
            "cannot start \"/usr/sbin/x\": chdir to \"/srv/x\": Permission denied; no process is left running. Check that \
             `working_directory` exists on this node and that the user may enter it"
        );
        for step in ExecStep::ALL {
            assert!(fault(step, Errno::EPERM).contains("no process is left running. "), "{step:?}");
        }
    }

    #[test]
    fn a_refused_namespace_has_its_own_error() {
        let refused = LeashError::setup(SetupStep::PidNamespace, Errno::EPERM as i32);
        assert_matches!(refused, LeashError::NamespacesRefused { .. });
        assert!(refused.to_string().contains("creating a PID namespace: Operation not permitted"), "{refused}");
        let other = LeashError::setup(SetupStep::Timer, Errno::EAGAIN as i32);
        assert_matches!(other, LeashError::Setup { .. });
    }
}
