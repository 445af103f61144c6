//! `pkgctl output`: copies the output of the keeper's programs from their pipes to their logs, and records its time.
//!
//! One thread drains the pipes and another writes the logs, so an unresponsive disk does not stall programs. Output
//! that overflows the queue is dropped, and the log records the amount once it is writable again. The process exits
//! when the keeper has exited, all pipes are closed and all output is written. A message without a pipe tells it to
//! write what it has read, and to leave the pipes to a successor.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::unistd::setsid;

use super::log;
use super::queue::{Queue, WriterJob};
use crate::engine::WallMillis;
use crate::engine::base::codec;
use crate::engine::base::time::BootTime;
use crate::engine::reporting::package_log::format_timestamp;
use crate::host::clock::{boot_now, wall_now};
use crate::host::packets::{Packets, Wait};
use crate::host::process::{block_signals, close_from};
use crate::host::timed_log::TimedLog;

/// The read size, equal to a pipe's capacity.
const READ_BYTES: usize = 64 << 10;
/// Logs are reopened at this interval, in case they were rotated.
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum events per epoll call.
const READY_MAX: usize = 64;
/// The epoll key of the keeper's socket. Pipes use the following numbers.
const KEEPER_KEY: u64 = 0;

/// The entry point. Standard input is a socket to the keeper.
pub fn run(words: &[std::ffi::OsString]) -> ExitCode {
    if !words.is_empty() {
        eprintln!("pkgctl output is an internal command started by the keeper; nothing was done");
        return ExitCode::from(2);
    }
    match begin().and_then(serve) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("pkgctl output: {error}; the keeper will restart this log writer");
            ExitCode::FAILURE
        }
    }
}

fn begin() -> io::Result<Packets> {
    close_from(3)?;
    // Ignore signals meant for the keeper. This process exits once all output is written.
    setsid()?;
    block_signals()?;
    Ok(Packets::from_fd(io::stdin().as_fd().try_clone_to_owned()?))
}

/// A pipe that is being drained.
struct Source {
    log: Arc<Path>,
    from: File,
    /// Bytes dropped since output was last queued.
    lost: u64,
}

fn serve(socket: Packets) -> io::Result<()> {
    let queue = Arc::new(Queue::default());
    let writer = thread::Builder::new().name("pkgctl-writer".into()).spawn({
        let queue = Arc::clone(&queue);
        move || write_all(&queue)
    })?;
    let emptied = drain_pipes(&socket, &queue);
    queue.close();
    // The thread has no result, and any panic has already been printed.
    let _ = writer.join();
    emptied
}

fn drain_pipes(socket: &Packets, queue: &Queue) -> io::Result<()> {
    let watch = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    watch.add(socket, EpollEvent::new(EpollFlags::EPOLLIN, KEEPER_KEY))?;
    let mut sources = BTreeMap::<u64, Source>::new();
    let mut last = KEEPER_KEY;
    let mut has_keeper = true;
    let mut buffer = vec![0; READ_BYTES];
    while has_keeper || !sources.is_empty() {
        let mut ready = [EpollEvent::empty(); READY_MAX];
        let count = match watch.wait(&mut ready, EpollTimeout::NONE) {
            Err(Errno::EINTR) => 0,
            other => other?,
        };
        for number in ready[..count].iter().map(EpollEvent::data) {
            if number == KEEPER_KEY {
                while has_keeper && let Some(message) = receive(socket)? {
                    match message {
                        Message::Pipe(source) => {
                            last += 1;
                            watch.add(&source.from, EpollEvent::new(EpollFlags::EPOLLIN, last))?;
                            sources.insert(last, source);
                        }
                        Message::Replaced => return Ok(()),
                        Message::KeeperExited => {
                            has_keeper = false;
                            watch.delete(socket)?;
                        }
                    }
                }
            } else if let Some(source) = sources.get_mut(&number)
                && !source.pass_on(&mut buffer, queue)
            {
                // The pipe leaves the poll set once its last descriptor is closed.
                sources.remove(&number);
            }
        }
    }
    Ok(())
}

/// What arrives on the keeper's socket.
enum Message {
    Pipe(Source),
    /// An upgraded keeper starts a process of its own release instead.
    Replaced,
    KeeperExited,
}

/// The next message, if one is waiting.
fn receive(socket: &Packets) -> io::Result<Option<Message>> {
    let packet = match socket.receive(Wait::No) {
        Ok(Some(packet)) => packet,
        Ok(None) => return Ok(Some(Message::KeeperExited)),
        Err(Errno::EAGAIN) => return Ok(None),
        Err(errno) => return Err(errno.into()),
    };
    let log = codec::decode::<String>(&packet.bytes).map_err(io::Error::other)?;
    match packet.fds.into_iter().next() {
        Some(from) => Ok(Some(Message::Pipe(Source { log: Path::new(&log).into(), from: File::from(from), lost: 0 }))),
        None if log.is_empty() => Ok(Some(Message::Replaced)),
        None => Err(io::Error::other("the keeper did not send a pipe")),
    }
}

impl Source {
    /// Moves data from the pipe to the queue. Returns false at EOF.
    fn pass_on(&mut self, buffer: &mut [u8], queue: &Queue) -> bool {
        let count = match self.from.read(buffer) {
            Ok(count) => count,
            Err(error) => return matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock),
        };
        if count == 0 {
            if self.lost > 0 {
                queue.offer(self.job(&[]));
            }
            // Close the log. It is reopened if another of the package's programs writes to it.
            queue.offer(WriterJob::Ended { log: Arc::clone(&self.log) });
            return false;
        }
        self.lost = if queue.offer(self.job(&buffer[..count])) { 0 } else { self.lost + count as u64 };
        true
    }

    fn job(&self, bytes: &[u8]) -> WriterJob {
        WriterJob::Bytes { log: Arc::clone(&self.log), lost: self.lost, bytes: bytes.to_vec(), time: wall_now() }
    }
}

/// A log that is being written.
#[derive(Default)]
struct Log {
    file: Option<(TimedLog, BootTime)>,
    lost: u64,
    why: String,
}

fn write_all(queue: &Queue) {
    let mut logs: BTreeMap<PathBuf, Log> = BTreeMap::new();
    while let Some(job) = queue.next() {
        match job {
            WriterJob::Ended { log } => drop(logs.remove(&*log)),
            WriterJob::Bytes { log, lost, bytes, time } => {
                let state = logs.entry(log.to_path_buf()).or_default();
                if lost > 0 {
                    state.lose(lost, "the disk was unresponsive");
                }
                if let Err(error) = state.write(&log, &bytes, time) {
                    if state.lost == 0 {
                        eprintln!("pkgctl output: {}: {error}; discarding program output for this log", log.display());
                    }
                    state.file = None;
                    state.lose(bytes.len() as u64, &error.to_string());
                }
            }
        }
    }
}

impl Log {
    fn lose(&mut self, bytes: u64, why: &str) {
        self.lost += bytes;
        why.clone_into(&mut self.why);
    }

    fn write(&mut self, path: &Path, bytes: &[u8], time: WallMillis) -> io::Result<()> {
        let mut file = match self.file.take() {
            Some((file, opened)) if boot_now().since(opened) < REOPEN_INTERVAL => (file, opened),
            Some(_) | None => (TimedLog::new(log::open(path).map_err(io::Error::other)?, path), boot_now()),
        };
        if self.lost > 0 {
            let at = format_timestamp(time);
            let note = format!("{at} pkgctl: {} bytes of earlier output were lost: {}\n", self.lost, self.why);
            file.0.append(note.as_bytes(), time)?;
            self.lost = 0;
        }
        file.0.append(bytes, time)?;
        self.file = Some(file);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_output_is_reported_once_the_log_is_writable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p.log");
        // A directory at the log's path makes opening it fail.
        std::fs::create_dir(&path).unwrap();
        let mut log = Log::default();
        for _ in 0..2 {
            let error = log.write(&path, b"gone\n", wall_now()).unwrap_err();
            log.lose(5, &error.to_string());
        }
        std::fs::remove_dir(&path).unwrap();
        log.write(&path, b"here\n", wall_now()).unwrap();
        log.write(&path, b"and here\n", wall_now()).unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].contains("10 bytes of earlier output were lost: "), "{text}");
        assert_eq!(lines[1..], ["here", "and here"]);
    }
}
