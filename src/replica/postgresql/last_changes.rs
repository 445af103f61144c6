//! Tracks a recent change of each data file, which every older version of that file lacks.
//!
//! A checkpoint makes all earlier changes durable. PostgreSQL then never removes one, except by a truncation or a drop.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::wal_effects::{Block, Effect, Relation};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DataFile {
    /// A segment of a main fork.
    Relation(Relation, u32),
    /// A segment of `pg_xact`.
    Commits(u32),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Change {
    /// The start of the WAL record.
    pub lsn: u64,
    pub xid: u32,
    /// Counted from the start of the relation.
    pub block: u32,
    /// The change may never reach the disk, so it counts only after it has been seen there.
    is_optional: bool,
    /// WAL is missing since the change, so its page may have been truncated.
    precedes_gap: bool,
    /// The file's change time when it was last found to have the change.
    pub verified: Option<(i64, i64)>,
    #[serde(skip)]
    loss: Option<Loss>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    OlderPage,
    /// The file is too short, or has zeros.
    NoPage,
}

/// The result of looking for a change on disk.
pub(super) enum Lookup {
    /// With the file's change time.
    Found((i64, i64)),
    Lost(Loss),
    /// The file may rightly lack the change.
    Obsolete,
    Unreadable,
}

#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub blocks_per_file: u32,
    pub commits_per_file: u32,
    pub pg_database: Option<Relation>,
}

#[derive(Default)]
pub(super) struct LastChanges {
    /// Before the last checkpoint.
    pub durable: BTreeMap<DataFile, Change>,
    /// In WAL order: the last change before the newest checkpoint, and the first and the last after it. A busy file's last change is
    /// too recent for every checkpoint.
    pending: BTreeMap<DataFile, Vec<Change>>,
}

impl Change {
    pub(super) fn new(lsn: u64, xid: u32) -> Self {
        Self { lsn, xid, block: 0, is_optional: false, precedes_gap: false, verified: None, loss: None }
    }

    /// Returns whether the change is still worth tracking.
    fn update(&mut self, lookup: Lookup) -> bool {
        match lookup {
            Lookup::Found(time) => {
                self.verified = Some(time);
                self.is_optional = false;
            }
            Lookup::Lost(loss) => self.loss = Some(loss),
            Lookup::Obsolete => return false,
            Lookup::Unreadable => {}
        }
        !self.is_optional
    }
}

impl LastChanges {
    /// `redo` is the start of the newest completed checkpoint.
    pub(super) fn apply(&mut self, effect: Effect, change: Change, redo: u64, layout: Layout) {
        match effect {
            Effect::Change(block) | Effect::Deletion(block) | Effect::IndexChange(block) => {
                // `DROP DATABASE` discards unwritten pages and forces a checkpoint before it logs anything else.
                if matches!(effect, Effect::Deletion(_)) && Some(block.relation) == layout.pg_database {
                    for pending in self.pending.values_mut().flatten() {
                        pending.is_optional = true;
                    }
                }
                self.check_image(block, layout);
                let is_optional = matches!(effect, Effect::IndexChange(_));
                self.push(file_of(block, layout), Change { block: block.number, is_optional, ..change }, redo);
            }
            Effect::Maintenance(block) => self.check_image(block, layout),
            Effect::Truncation { relation, blocks } => self.truncate(relation, blocks),
            Effect::TransactionEnd { is_commit, dropped } => {
                for relation in dropped {
                    self.truncate(relation, 0);
                }
                if is_commit {
                    self.push(DataFile::Commits(change.xid / layout.commits_per_file), change, redo);
                }
            }
            Effect::Database(oid) => {
                let is_inside = |file: &DataFile| matches!(file, DataFile::Relation(it, _) if it.database == oid);
                self.durable.retain(|file, _| !is_inside(file));
                self.pending.retain(|file, _| !is_inside(file));
            }
        }
    }

    fn push(&mut self, file: DataFile, change: Change, redo: u64) {
        let pending = self.pending.entry(file).or_default();
        match pending[..] {
            _ if change.lsn < redo => pending.clear(),
            [.., first, _] if first.lsn >= redo => _ = pending.pop(),
            _ => {}
        }
        pending.push(change);
    }

    /// Even a query can give an outdated page a new LSN, but the WAL then has the outdated image.
    fn check_image(&mut self, block: Block, layout: Layout) {
        if let Some(lsn) = block.previous_lsn
            && let Some(change) = self.durable.get_mut(&file_of(block, layout))
            && change.block == block.number
            && (1..=change.lsn).contains(&lsn)
        {
            change.loss = Some(Loss::OlderPage);
        }
    }

    fn truncate(&mut self, relation: Relation, blocks: u32) {
        let files = DataFile::Relation(relation, 0)..=DataFile::Relation(relation, u32::MAX);
        self.durable.extract_if(files.clone(), |_, change| change.block >= blocks).for_each(drop);
        let emptied = self.pending.extract_if(files, |_, pending| {
            pending.retain(|change| change.block < blocks);
            pending.is_empty()
        });
        emptied.for_each(drop);
    }

    pub(super) fn discard_pending(&mut self) {
        self.pending.clear();
    }

    /// Some WAL is unreadable.
    pub(super) fn skip_gap(&mut self) {
        self.discard_pending();
        for change in self.durable.values_mut() {
            change.precedes_gap = true;
        }
    }

    /// Looks up the changes before `redo`, and returns whether one appears to be lost. The WAL must have been applied up to the end of
    /// that checkpoint.
    pub(super) fn verify(&mut self, redo: u64, look_up: impl Fn(DataFile, &Change) -> Lookup) -> bool {
        self.durable.retain(|file, change| change.loss.is_some() || change.update(look_up(*file, change)));
        self.pending.retain(|file, pending| {
            let due = pending.partition_point(|change| change.lsn < redo);
            if let Some(mut change) = pending.drain(..due).next_back()
                && self.durable.get(file).is_none_or(|earlier| earlier.loss.is_none())
                && change.update(look_up(*file, &change))
            {
                self.durable.insert(*file, change);
            }
            !pending.is_empty()
        });
        self.durable.values().any(|change| change.loss.is_some())
    }

    /// The files that have lost a change. The WAL that was written during `verify` must have been applied.
    pub(super) fn outdated(&self) -> impl Iterator<Item = DataFile> {
        let is_proven =
            |change: &Change| change.loss.is_some_and(|loss| loss == Loss::OlderPage || !change.precedes_gap);
        self.durable.iter().filter(move |(_, change)| is_proven(change)).map(|(file, _)| *file)
    }

    /// Each loss is reported once, so that an operator can accept the file.
    pub(super) fn forget_lost(&mut self) {
        self.durable.retain(|_, change| change.loss.is_none());
    }
}

fn file_of(block: Block, layout: Layout) -> DataFile {
    DataFile::Relation(block.relation, block.number / layout.blocks_per_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: Relation = Relation { tablespace: 1663, database: 5, number: 16384 };
    const PG_DATABASE: Relation = Relation { tablespace: 1664, database: 0, number: 1262 };
    const LAYOUT: Layout = Layout { blocks_per_file: 10, commits_per_file: 10, pg_database: Some(PG_DATABASE) };
    const BLOCK: Block = Block { relation: TABLE, number: 12, previous_lsn: None };

    /// The records have the LSNs 10, 20 and so on.
    fn after(effects: impl IntoIterator<Item = Effect>) -> LastChanges {
        let mut changes = LastChanges::default();
        for (number, effect) in (1..).zip(effects) {
            changes.apply(effect, Change::new(10 * number, 7), 0, LAYOUT);
        }
        changes
    }

    fn is_reported(changes: &mut LastChanges, redo: u64, loss: Option<Loss>) -> bool {
        changes.verify(redo, |_, _| loss.map_or(Lookup::Found((0, 0)), Lookup::Lost));
        changes.outdated().any(|file| file == DataFile::Relation(TABLE, 1))
    }

    #[test]
    fn a_change_must_be_on_disk_unless_later_wal_removes_it() {
        let cases = [
            ("a truncation after the page", Effect::Truncation { relation: TABLE, blocks: 13 }, true),
            ("a truncation of the page", Effect::Truncation { relation: TABLE, blocks: 12 }, false),
            ("a commit", Effect::TransactionEnd { is_commit: true, dropped: Vec::new() }, true),
            ("a rollback of its creation", Effect::TransactionEnd { is_commit: false, dropped: vec![TABLE] }, false),
            ("the start of DROP DATABASE", Effect::Deletion(Block { relation: PG_DATABASE, ..BLOCK }), false),
            ("the end of DROP DATABASE", Effect::Database(5), false),
            ("another database", Effect::Database(6), true),
        ];
        for (case, effect, expected) in cases {
            let mut changes = after([Effect::Change(BLOCK), effect]);
            assert!(!is_reported(&mut changes, 10, Some(Loss::NoPage)), "{case}, before the checkpoint");
            assert_eq!(is_reported(&mut changes, 15, Some(Loss::NoPage)), expected, "{case}");
        }
    }

    #[test]
    fn a_busy_file_is_checked_in_bounded_memory() {
        let mut changes = after((0..100).map(|_| Effect::Change(BLOCK)));
        assert_eq!(changes.pending.values().flatten().count(), 2);
        assert!(is_reported(&mut changes, 500, Some(Loss::OlderPage)));
        assert!(is_reported(&mut changes, 2000, None), "a later change hides the loss");
        changes.forget_lost();
        assert!(!is_reported(&mut changes, 2000, Some(Loss::OlderPage)));
    }

    #[test]
    fn only_an_older_page_counts_after_a_gap() {
        for (loss, expected) in [(Loss::OlderPage, true), (Loss::NoPage, false)] {
            let mut changes = after([Effect::IndexChange(BLOCK)]);
            assert!(!is_reported(&mut changes, 15, None));
            changes.skip_gap();
            assert_eq!(is_reported(&mut changes, 50, Some(loss)), expected);
        }
    }

    #[test]
    fn an_outdated_image_counts_although_the_page_is_newer() {
        for (lsn, expected) in [(0, false), (10, true), (11, false)] {
            let mut changes = after([Effect::Change(BLOCK)]);
            assert!(!is_reported(&mut changes, 15, None));
            changes.apply(
                Effect::Maintenance(Block { previous_lsn: Some(lsn), ..BLOCK }),
                Change::new(20, 0),
                15,
                LAYOUT,
            );
            assert_eq!(is_reported(&mut changes, 15, None), expected, "LSN {lsn}");
        }
    }
}
