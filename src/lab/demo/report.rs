//! The demo's text and JSON output.

use std::time::Duration;

use serde_json::json;

use super::fault::FaultOutcome;
use super::mode::Mode;
use crate::engine::Profile;
use crate::lab::{Moment, WaitingOutcome};
use crate::table::print_table;

/// The measurements that only one kind of demo has, in the order of the faults.
#[derive(Clone, Copy)]
pub(super) enum Extra<'a> {
    Waiting(&'a [Option<WaitingOutcome>]),
    LostWrites(&'a [usize]),
}

/// Prints timestamped progress messages and the final results.
pub(super) struct Reporter {
    json: bool,
    start: Moment,
}

impl Reporter {
    pub(super) fn new(json: bool) -> Self {
        Self { json, start: Moment::now() }
    }

    pub(super) fn progress(&self, text: &str) {
        let at = Moment::now().since(self.start);
        // In JSON mode, standard output is reserved for the result.
        if self.json {
            anstream::eprintln!("{:8.3} s  {text}", at.as_secs_f64())
        } else {
            anstream::println!("{:8.3} s  {text}", at.as_secs_f64())
        }
    }

    /// Prints a line without a timestamp, so that it can be copied.
    pub(super) fn plain(&self, text: &str) {
        if self.json { anstream::eprintln!("    {text}") } else { anstream::println!("    {text}") }
    }

    pub(super) fn observed(&self, seen: &FaultOutcome) {
        let both = ms(seen.verdict.double_activity);
        self.progress(&format!("the observer saw two active nodes for {both} ms: {}", seen.story));
    }

    pub(super) fn outcome(&self, outcome: &FaultOutcome) {
        let v = &outcome.verdict;
        let other = v.first_other.map_or_default(|t| format!(", another node answered after {} ms", ms(t)));
        self.progress(&format!("{}: outage {} ms{other}; {}", outcome.fault.word(), ms(v.outage), outcome.story));
    }

    pub(super) fn table(&self, outcomes: &[FaultOutcome]) {
        if self.json {
            return;
        }
        let row = |o: &FaultOutcome| {
            let v = &o.verdict;
            vec![
                o.fault.word().to_owned(),
                ms(v.outage),
                v.first_other.map_or_else(|| "-".to_owned(), ms),
                ms(v.double_activity),
                v.failed.to_string(),
                ms(v.stall),
                if o.good { "healed" } else { "FAILED" }.to_owned(),
            ]
        };
        anstream::println!();
        let head =
            ["FAULT", "OUTAGE ms", "TAKEOVER ms", "SPLIT-BRAIN ms", "FAILED PROBES", "OBSERVER STALL ms", "VERDICT"];
        print_table(&head, &outcomes.iter().map(row).collect::<Vec<_>>());
        anstream::println!(
            "(TAKEOVER: time until another node answered. SPLIT-BRAIN: time with two active nodes.\n \
             OBSERVER STALL: longest stall of the observer itself. A probe is a new connection every 5 ms, or every 1 ms \
             for move-address.)"
        );
    }

    /// Prints a line below the table for each fault that had waiting clients.
    pub(super) fn waiting(&self, outcomes: &[FaultOutcome], waiting: &[Option<WaitingOutcome>]) {
        if self.json {
            return;
        }
        for (outcome, clients) in outcomes.iter().zip(waiting) {
            if let Some(clients) = clients {
                anstream::println!("{}: {clients}", outcome.fault.word());
            }
        }
    }

    pub(super) fn json(
        &self,
        outcomes: &[FaultOutcome],
        extra: Extra<'_>,
        ok: bool,
        profile: Profile,
        scheduling: &str,
        mode: &Mode,
    ) {
        if !self.json {
            return;
        }
        let number = |t: Duration| (t.as_secs_f64() * 10_000.0).round() / 10.0;
        let mut faults: Vec<_> = outcomes
            .iter()
            .map(|o| {
                let v = &o.verdict;
                json!({
                    "fault": o.fault.word(),
                    "outage_ms": number(v.outage),
                    "first_other_ms": v.first_other.map(number),
                    "double_activity_ms": number(v.double_activity),
                    "failed_probes": v.failed,
                    "own_stall_ms": number(v.stall),
                    "good": o.good,
                })
            })
            .collect();
        match extra {
            Extra::LostWrites(lost_writes) => {
                faults.iter_mut().zip(lost_writes).for_each(|(fault, lost)| fault["lost_writes"] = (*lost).into());
            }
            Extra::Waiting(waiting) => {
                for (fault, clients) in faults.iter_mut().zip(waiting) {
                    let Some(clients) = clients else { continue };
                    fault["waiting_clients"] = json!({
                        "connections": clients.connections,
                        "ended": clients.ended,
                        "all_ended_after_ms": clients.all_ended_after.map(number),
                    });
                }
            }
        }
        let all = json!({"ok": ok, "mode": mode.word(), "profile": profile.word(), "scheduling": scheduling, "faults": faults});
        anstream::println!("{all}");
    }
}

fn ms(time: Duration) -> String {
    format!("{:.1}", time.as_secs_f64() * 1000.0)
}
