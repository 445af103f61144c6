//! One write to the disk fails late, while the store already waits for it. strace injects the error.

use std::process::Command;

use pkgctl::raft::store::sled::SledTable;

use super::promises::Promises;
use super::{trace, writer, writing_process};

/// The exit code of a writer that panicked because the store returned an error.
const PANICKED: i32 = 101;

/// Which of sled's code paths issues a given write is a matter of chance, so several writes are tried.
#[test]
fn sled_reports_a_failed_write_instead_of_blocking() {
    if let Err(why) = trace::available() {
        test_support::skip!("needs strace and ptrace: {why}");
        return;
    }
    std::thread::scope(|scope| {
        for nth in 3..11 {
            scope.spawn(move || fail_write(nth));
        }
    });
}

fn fail_write(nth: u32) {
    let dir = tempfile::tempdir().unwrap();
    writer::make::<SledTable>(dir.path());
    let writer = writing_process::<SledTable>(dir.path(), u64::MAX);
    let output = Command::new("strace")
        .args(["-f", "-o", "/dev/null", "-e", "trace=pwrite64", "-e"])
        .arg(format!("inject=pwrite64:error=EIO:delay_enter=300ms:when={nth}"))
        .arg("-P")
        .arg(dir.path().join("raft/sled/db"))
        .args(["timeout", "60"])
        .arg(writer.get_program())
        .args(writer.get_args())
        .envs(writer.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(PANICKED), "write {nth}: {errors}");
    assert!(errors.contains("Input/output error"), "write {nth}: {errors}");
    let mut promises = Promises::default();
    String::from_utf8_lossy(&output.stdout).lines().for_each(|line| promises.parse_line(line));
    promises.check::<SledTable>(dir.path()).unwrap_or_else(|broken| panic!("write {nth}: {broken}"));
}
