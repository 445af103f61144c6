//! Detects that the user of a long-running command has disconnected. An SSH connection without a terminal closes
//! without a signal.

use std::future::pending;
use std::io::IsTerminal;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::thread;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::sync::oneshot;

/// Returns once the other ends of both `input` and `output` are closed. Never returns for a terminal, whose hangup
/// sends a signal.
pub(crate) async fn abandoned(input: BorrowedFd<'_>, output: BorrowedFd<'_>) {
    let is_terminal = input.is_terminal() || output.is_terminal();
    let ends = (input.try_clone_to_owned(), output.try_clone_to_owned());
    let (false, (Ok(input), Ok(output))) = (is_terminal, ends) else { return pending().await };
    let (sender, receiver) = oneshot::channel();
    let watch = move || {
        if until_closed(&input) && until_closed(&output) {
            // The command may already have finished.
            let _ = sender.send(());
        }
    };
    // A detached thread, so that it does not delay the command's exit.
    if thread::Builder::new().name("pkgctl-ends".to_owned()).spawn(watch).is_err() || receiver.await.is_err() {
        pending().await
    }
}

/// Blocks until the other end is closed, which for a file or `/dev/null` is never. Returns false if `poll` fails.
fn until_closed(end: &OwnedFd) -> bool {
    loop {
        match poll(&mut [PollFd::new(end.as_fd(), PollFlags::empty())], PollTimeout::NONE) {
            Err(Errno::EINTR) => {}
            polled => return polled.is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Write, pipe};

    use super::*;

    #[tokio::test]
    async fn returns_only_after_both_pipes_are_closed() {
        let (input, mut types) = pipe().unwrap();
        let (reads, output) = pipe().unwrap();
        let gone = abandoned(input.as_fd(), output.as_fd());
        tokio::pin!(gone);
        types.write_all(b"unread").unwrap();
        assert!(futures::poll!(&mut gone).is_pending());
        drop(types);
        assert!(futures::poll!(&mut gone).is_pending(), "as with `ssh -n`");
        drop(reads);
        gone.await;
    }
}
