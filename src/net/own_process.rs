//! Isolates tests that close a socket and then rely on its port being free. In a shared process, a child that another
//! test has forked keeps a copy of the socket until its exec.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

/// Set in the process that runs the test's body.
const INSIDE: &str = "PKGCTL_TEST_OWN_PROCESS";

/// Runs the calling test in a new process and returns true once it has passed. Returns false in that process.
pub(super) fn delegate() -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return false;
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    let output = command.args([&test_support::test_name(), "--exact"]).env(INSIDE, "1").output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed"), "{report}");
    true
}

/// Port 0 of a loopback address that contains the PID, so that no other process takes a port that this one releases.
pub(super) fn any_port() -> SocketAddr {
    let [_, a, b, c] = std::process::id().to_be_bytes();
    (Ipv4Addr::new(127, a | 0x40, b, c), 0).into()
}
