//! Verifies a store against the acknowledgements that its writer reported before it died.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use pkgctl::raft::store::Table;
use pkgctl::raft::store::disk::RealDisk;
use pkgctl::raft::store::load::open;

use super::writer::record;

/// The acknowledged operations, which must survive.
#[derive(Clone, Default)]
pub struct Promises {
    /// The number of report lines parsed.
    pub said: u64,
    /// Acknowledged entries: index → term.
    entries: BTreeMap<u64, u64>,
    vote: u64,
    purged: Option<u64>,
}

impl Promises {
    /// Parses one line of the writer's output, ignoring lines from the test harness.
    pub fn parse_line(&mut self, line: &str) {
        let mut words = line.split(' ');
        let what = words.next().unwrap_or_default();
        let numbers: Vec<u64> = words.map_while(|word| word.parse().ok()).collect();
        match (what, numbers.as_slice()) {
            ("acked", [index, term]) => drop(self.entries.insert(*index, *term)),
            ("voted", [term]) => self.vote = *term,
            // These entries are no longer guaranteed, whether or not the truncation completes.
            ("truncating", [last]) => drop(self.entries.split_off(&(last + 1))),
            ("purged", [index]) => self.purged = Some(*index),
            _ => return,
        }
        self.said += 1;
    }

    /// Opens the store and verifies its contents.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check<T: Table>(&self, dir: &Path) -> Result<(), String> {
        let store = open::<T>(dir, Arc::new(RealDisk)).map_err(|e| e.to_string())?;
        let vote = store.log.vote().map_err(|e| e.to_string())?.map_or(0, |vote| vote.term);
        if vote < self.vote {
            return Err(format!("it voted in term {} and remembers {vote}", self.vote));
        }
        let purged = store.log.purged().map(|mark| mark.index);
        if purged < self.purged {
            return Err(format!("it was purged to {:?} and remembers {purged:?}", self.purged));
        }
        let first = purged.map_or(0, |index| index + 1);
        for (index, term) in self.entries.range(first..) {
            let found = store.log.records(*index..*index + 1).map_err(|e| e.to_string())?;
            // An unacknowledged entry of a later term may have replaced this one.
            let kept = found
                .first()
                .is_some_and(|found| **found == record(found.mark.term, *index) && found.mark.term >= *term);
            if !kept {
                let found = found.first().map(|found| found.mark);
                return Err(format!("entry {index} of term {term} was acknowledged; there is {found:?}"));
            }
        }
        Ok(())
    }
}
