//! Writer processes that record the result of each write: the package's program, and two rogue writers that keep
//! running after the lease expires.

use std::fmt::Display;
use std::fs::{self, File, OpenOptions};
use std::io::{Result, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitCode, Stdio};
use std::time::Duration;

use pkgctl::lab::{Lab, NodeProcess, wait_until};

use crate::disk::Disk;

/// The delay between writes.
const PAUSE: Duration = Duration::from_millis(5);
/// The block that the `raw` writer uses, beyond the end of the filesystem.
pub const RAW_BLOCK: u64 = FILESYSTEM_BLOCKS + 16;
/// The size of the filesystem in disk blocks.
pub const FILESYSTEM_BLOCKS: u64 = 12 << 10;

/// A log with one line per write, stored outside the disk under test.
struct Record(File);

impl Record {
    fn append(path: &str) -> Self {
        Self(OpenOptions::new().append(true).create(true).open(path).unwrap_or_else(|e| panic!("{path}: {e}")))
    }

    fn line(&mut self, text: impl Display) {
        self.0.write_all(format!("{text}\n").as_bytes()).expect("write the record");
    }
}

/// The entry point of the `writer` subcommand.
pub fn main(words: &[&str]) -> ExitCode {
    match words {
        ["program", file, record] => program(Path::new(file), record),
        ["raw", device, record] => {
            let disk = Disk::open(Path::new(device));
            rogue(record, |number| disk.write(RAW_BLOCK, number))
        }
        ["file", file, record] => {
            let open = OpenOptions::new().append(true).create(true).open(file);
            let mut file = open.unwrap_or_else(|e| panic!("{file}: {e}"));
            rogue(record, |number| write_synced(&mut file, &format!("{number}\n")))
        }
        _ => {
            eprintln!("no writer: {words:?}");
            ExitCode::FAILURE
        }
    }
}

fn write_synced(file: &mut File, line: &str) -> Result<()> {
    file.write_all(line.as_bytes())?;
    file.sync_all()
}

fn pause() {
    test_support::pause(PAUSE);
}

/// The package's program. Appends `TOKEN NUMBER` lines that continue the file's numbering, and records each one after
/// it is synced. Exits at the first error.
fn program(path: &Path, record: &str) -> ExitCode {
    let token = std::env::var("PKG_TOKEN").expect("a token");
    let before = fs::read_to_string(path).unwrap_or_default();
    let last = before.lines().last().and_then(|line| line.split(' ').nth(1)?.parse::<u64>().ok()).unwrap_or(0);
    let mut file = OpenOptions::new().append(true).create(true).open(path).expect("the file");
    let mut record = Record::append(record);
    for number in last + 1.. {
        let line = format!("{token} {number}");
        if let Err(e) = write_synced(&mut file, &format!("{line}\n")) {
            eprintln!("line {number}: {e}");
            return ExitCode::FAILURE;
        }
        record.line(line);
        pause();
    }
    ExitCode::SUCCESS
}

/// Writes increasing numbers regardless of errors, and records each result as `ok NUMBER` or `error ERRNO NUMBER`.
fn rogue(record: &str, mut write: impl FnMut(u64) -> Result<()>) -> ExitCode {
    let mut record = Record::append(record);
    for number in 1..=u64::MAX {
        match write(number) {
            Ok(()) => record.line(format_args!("ok {number}")),
            Err(e) => record.line(format_args!("error {} {number}", e.raw_os_error().unwrap_or(0))),
        }
        pause();
    }
    ExitCode::SUCCESS
}

/// A writer that runs on a node outside any package.
pub struct Rogue {
    child: Child,
    record: PathBuf,
    kind: &'static str,
}

impl Rogue {
    /// Starts a writer on a node and waits for its first successful write.
    pub fn start(lab: &Lab, node: &str, kind: &'static str, target: &str) -> Self {
        let record = lab.scratch().join(format!("{kind}.record"));
        // Remove an earlier writer's record.
        let _ = fs::remove_file(&record);
        let own = std::env::current_exe().unwrap();
        let words = [own.to_str().unwrap(), "writer", kind, target, record.to_str().unwrap()];
        let child = lab.command_in(node, &words).unwrap().stdin(Stdio::null()).spawn().unwrap();
        let rogue = Self { child, record, kind };
        rogue.until("it writes", |results| results.iter().any(|line| line.starts_with("ok ")));
        rogue
    }

    /// The results recorded so far.
    pub fn results(&self) -> Vec<String> {
        let text = fs::read_to_string(&self.record).unwrap_or_default();
        // The last line may be incomplete.
        let whole = text.rfind('\n').map_or("", |end| &text[..end]);
        whole.lines().map(str::to_owned).collect()
    }

    /// Waits until the results satisfy `condition`.
    pub fn until(&self, what: &str, condition: impl Fn(&[String]) -> bool) {
        let came = wait_until(crate::bench::PATIENCE * 2, || condition(&self.results()).then_some(()));
        assert!(
            came.is_some(),
            "waited in vain for the {} writer: {what}; it was told {:?}",
            self.kind,
            self.results().last()
        );
    }

    pub fn processes(&self, lab: &Lab, node: &str) -> Vec<NodeProcess> {
        let record = self.record.to_str().unwrap();
        let mut all = lab.processes(node).unwrap();
        all.retain(|process| process.role().is_none() && process.argv.iter().any(|word| word == record));
        assert!(!all.is_empty(), "the {} writer has ended", self.kind);
        all
    }

    /// Kills and reaps the writer.
    pub fn end(mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
