//! Reports a guest's results on a dedicated serial port: one line per verified fact, then the verdict.

use std::cell::RefCell;
use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use pkgctl::lab::Moment;

use crate::bench::panic_message;

/// The serial port that `tests/guests/run` reads.
const SERIAL_PORT: &str = "/dev/ttyS1";

/// A scenario's name and entry point.
pub type Scenario = (&'static str, fn(&Facts));

/// Writes results to the host.
pub struct Facts {
    scenario: &'static str,
    out: RefCell<File>,
}

impl Facts {
    /// Reports a fact that the caller has just asserted.
    pub fn shown(&self, fact: impl Display) {
        self.line(format_args!("ok {:6.1} s  {}: {fact}", uptime(), self.scenario));
    }

    /// Reports a measurement or observation that is not asserted.
    pub fn noted(&self, fact: impl Display) {
        self.line(format_args!("   {:6.1} s  {}: {fact}", uptime(), self.scenario));
    }

    fn line(&self, text: impl Display) {
        writeln!(self.out.borrow_mut(), "{text}").expect("write to the line out of the guest");
    }
}

/// Seconds since boot.
fn uptime() -> f64 {
    Moment::now().since(Moment::default()).as_secs_f64()
}

/// Runs the named scenarios. A panic fails its scenario, and the remaining ones still run.
pub fn run_all(scenarios: &[Scenario], wanted: &[String]) -> ExitCode {
    let mut failed = false;
    let mut facts = Facts {
        scenario: "",
        out: RefCell::new(OpenOptions::new().write(true).open(SERIAL_PORT).expect("a second line")),
    };
    for name in wanted {
        let since = Moment::now();
        let Some((scenario, run)) = scenarios.iter().find(|(known, _)| known == name) else {
            facts.line(format_args!("FAILED {name}: there is no such scenario"));
            failed = true;
            continue;
        };
        facts.scenario = scenario;
        let took = || Moment::now().since(since).as_secs_f64();
        match catch_unwind(AssertUnwindSafe(|| run(&facts))) {
            Ok(()) => facts.line(format_args!("passed {name} in {:.1} s", took())),
            Err(panic) => {
                let why = panic_message(&*panic).unwrap_or("a panic without words");
                facts.line(format_args!("FAILED {name} after {:.1} s: {why}", took()));
                failed = true;
            }
        }
    }
    facts.line(if failed { "the guest failed" } else { "the guest passed" });
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
