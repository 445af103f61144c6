//! Decodes the effect of a WAL record on the data files. The layouts are those of `xlogrecord.h`, `xact.h` and `storage_xlog.h`.

use serde::{Deserialize, Serialize};

use super::wal::{RM_XACT, RM_XLOG, Record, XACT_TYPE_MASK, field};

/// Resource managers, and the types of their records.
const XLOG_FPI_FOR_HINT: u8 = 0xa0;
const XLOG_FPI: u8 = 0xb0;
const XACT_COMMIT: u8 = 0x00;
const XACT_COMMIT_PREPARED: u8 = 0x30;
/// Commit and abort, also of a prepared transaction.
const XACT_ENDS: [u8; 4] = [XACT_COMMIT, 0x20, XACT_COMMIT_PREPARED, 0x40];
const XACT_HAS_INFO: u8 = 0x80;
const RM_SMGR: u8 = 2;
const SMGR_CREATE: u8 = 0x10;
const SMGR_TRUNCATE: u8 = 0x20;
const SMGR_TRUNCATES_MAIN_FORK: u32 = 1;
const MAIN_FORK: u32 = 0;
const INIT_FORK: u32 = 3;
const RM_DBASE: u8 = 4;
const RM_HEAP2: u8 = 9;
const HEAP2_MULTI_INSERT: u8 = 0x50;
const RM_HEAP: u8 = 10;
const HEAP_DELETE: u8 = 0x10;
const HEAP_INPLACE: u8 = 0x70;
const HEAP_TYPE_MASK: u8 = 0x70;
const HEAP_INIT_PAGE: u8 = 0x80;
const RM_BTREE: u8 = 11;
const RM_SEQUENCE: u8 = 15;
/// Hash, GIN, GiST, SP-GiST, BRIN, and the generic records of extensions.
const RM_OTHER_INDEXES: [u8; 6] = [12, 13, 14, 16, 17, 20];

/// The parts of a record's body. Lower ids are those of blocks.
const ID_TOPLEVEL_XID: u8 = 252;
const ID_ORIGIN: u8 = 253;
const ID_DATA_LONG: u8 = 254;
const ID_DATA_SHORT: u8 = 255;
const BLOCK_FORK_MASK: u8 = 0x0f;
const BLOCK_HAS_IMAGE: u8 = 0x10;
const BLOCK_SAME_RELATION: u8 = 0x80;
const IMAGE_HAS_HOLE: u8 = 0x01;
const IMAGE_COMPRESSED_BEFORE_15: u8 = 0x02;
const IMAGE_COMPRESSED: u8 = 0x1c;
/// The optional parts of a commit or an abort, in their order.
const XINFO_HAS_DATABASE: u32 = 1;
const XINFO_HAS_SUBTRANSACTIONS: u32 = 2;
const XINFO_HAS_RELATIONS: u32 = 4;
const XINFO_HAS_STATISTICS: u32 = 0x100;
const XINFO_HAS_INVALIDATIONS: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Relation {
    pub tablespace: u32,
    pub database: u32,
    pub number: u32,
}

/// A block of a main fork.
#[derive(Clone, Copy)]
pub(super) struct Block {
    pub relation: Relation,
    pub number: u32,
    /// The LSN that a table's page had before the record, if the record has an uncompressed image of it.
    pub previous_lsn: Option<u64>,
}

pub(super) enum Effect {
    /// The page gets the record's LSN.
    Change(Block),
    /// A change that deletes a row.
    Deletion(Block),
    /// A change that adds the first row to an empty page.
    FirstRow(Block),
    /// The page may keep its LSN, or bypass the checkpoint.
    UnconfirmedChange(Block),
    /// Hint bits or statistics.
    Hint(Block),
    /// The page may become empty.
    Pruning(Block),
    Truncation {
        relation: Relation,
        blocks: u32,
    },
    TransactionEnd {
        /// The transaction's id, unless it was rolled back.
        committed: Option<u32>,
        dropped: Vec<Relation>,
    },
    /// The database with this OID was created, moved or dropped.
    Database(u32),
}

pub(super) fn numbers(pair: &[u8]) -> [u32; 2] {
    [0, 4].map(|at| u32::from_ne_bytes(field(pair, at)))
}

/// The LSN at the start of a page.
pub(super) fn page_lsn(page: &[u8]) -> u64 {
    let [high, low] = numbers(page).map(u64::from);
    high << 32 | low
}

/// Only one block of a record is considered: the last of a bulk write, and otherwise the first.
pub(super) fn decode(record: &Record, version: u32) -> Option<Effect> {
    let (block, last_number, mut data) = split(record.body(), version)?;
    // An index page may be built from another page, whose LSN it then has.
    let index_block = block.map(|block| Block { previous_lsn: None, ..block });
    match (record.manager, record.kind & HEAP_TYPE_MASK) {
        (RM_HEAP, HEAP_DELETE) => block.map(Effect::Deletion),
        (RM_HEAP, HEAP_INPLACE) => block.map(Effect::Hint),
        (RM_HEAP | RM_HEAP2, _) if record.kind & HEAP_INIT_PAGE != 0 => block.map(Effect::FirstRow),
        (RM_HEAP, _) | (RM_HEAP2, HEAP2_MULTI_INSERT) => block.map(Effect::Change),
        (RM_HEAP2, _) => block.map(Effect::Pruning),
        (RM_XLOG, _) if record.kind == XLOG_FPI_FOR_HINT => block.map(Effect::Hint),
        // A new file, as from `VACUUM FULL`. It is durable only with its transaction.
        (RM_XLOG, _) if record.kind == XLOG_FPI && record.xid != 0 => {
            index_block.map(|first| Effect::UnconfirmedChange(Block { number: last_number, ..first }))
        }
        (RM_BTREE | RM_SEQUENCE, _) => index_block.map(Effect::Change),
        (manager, _) if RM_OTHER_INDEXES.contains(&manager) => index_block.map(Effect::UnconfirmedChange),
        (RM_SMGR, SMGR_CREATE) => {
            let truncation = Effect::Truncation { relation: data.relation()?, blocks: 0 };
            matches!(data.u32()?, MAIN_FORK | INIT_FORK).then_some(truncation)
        }
        (RM_SMGR, SMGR_TRUNCATE) => {
            let truncation = Effect::Truncation { blocks: data.u32()?, relation: data.relation()? };
            (data.u32()? & SMGR_TRUNCATES_MAIN_FORK != 0).then_some(truncation)
        }
        (RM_DBASE, _) => data.u32().map(Effect::Database),
        (RM_XACT, _) if XACT_ENDS.contains(&(record.kind & XACT_TYPE_MASK)) => {
            transaction_end(record.kind, record.xid, data, version)
        }
        _ => None,
    }
}

/// The first block, the number of the last, and the main data. A body has the headers of all its parts, and then their payloads in the
/// same order.
fn split(body: &[u8], version: u32) -> Option<(Option<Block>, u32, Reader<'_>)> {
    let compressed = if version < 15 { IMAGE_COMPRESSED_BEFORE_15 } else { IMAGE_COMPRESSED };
    let mut reader = Reader(body);
    let mut block_bytes = 0;
    let mut main_bytes = 0;
    let mut first = None;
    let mut last_number = 0;
    while reader.0.len() > block_bytes + main_bytes {
        match reader.u8()? {
            ID_DATA_SHORT => main_bytes = reader.u8()?.into(),
            ID_DATA_LONG => main_bytes = reader.u32()? as usize,
            ID_ORIGIN => reader.skip(2)?,
            ID_TOPLEVEL_XID => reader.skip(4)?,
            id => {
                let flags = reader.u8()?;
                block_bytes += usize::from(reader.u16()?);
                let mut has_plain_image = false;
                if flags & BLOCK_HAS_IMAGE != 0 {
                    block_bytes += usize::from(reader.u16()?);
                    let _hole_offset = reader.u16()?;
                    let image_flags = reader.u8()?;
                    has_plain_image = image_flags & compressed == 0;
                    if !has_plain_image && image_flags & IMAGE_HAS_HOLE != 0 {
                        let _hole_length = reader.u16()?;
                    }
                }
                let relation = if flags & BLOCK_SAME_RELATION == 0 { reader.relation() } else { None };
                last_number = reader.u32()?;
                if id == 0 && flags & BLOCK_FORK_MASK == 0 {
                    first = Some((relation?, last_number, has_plain_image));
                }
            }
        }
    }
    let block = first.map(|(relation, number, has_plain_image)| Block {
        relation,
        number,
        previous_lsn: has_plain_image.then(|| page_lsn(reader.0)),
    });
    reader.skip(block_bytes)?;
    Some((block, last_number, reader))
}

fn transaction_end(kind: u8, xid: u32, mut data: Reader, version: u32) -> Option<Effect> {
    let _time = data.take::<8>()?;
    let parts = if kind & XACT_HAS_INFO == 0 { 0 } else { data.u32()? };
    if parts & XINFO_HAS_DATABASE != 0 {
        data.skip(8)?;
    }
    let mut array = |part: u32, item_bytes: usize| {
        let count = if parts & part == 0 { 0 } else { data.u32()? };
        Some(data.0.split_off(..count as usize * item_bytes)?.chunks(item_bytes))
    };
    let _subtransactions = array(XINFO_HAS_SUBTRANSACTIONS, 4)?;
    let dropped = array(XINFO_HAS_RELATIONS, 12)?.filter_map(|item| Reader(item).relation()).collect();
    let committed = match kind & XACT_TYPE_MASK {
        XACT_COMMIT => Some(xid),
        // The id follows these arrays, because the record's header has none.
        XACT_COMMIT_PREPARED => array(XINFO_HAS_STATISTICS, if version < 18 { 12 } else { 16 })
            .and(array(XINFO_HAS_INVALIDATIONS, 16))
            .and(data.u32()),
        _ => None,
    };
    Some(Effect::TransactionEnd { committed, dropped })
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn skip(&mut self, length: usize) -> Option<()> {
        self.0.split_off(..length).map(drop)
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    fn u8(&mut self) -> Option<u8> {
        self.take().map(u8::from_ne_bytes)
    }

    fn u16(&mut self) -> Option<u16> {
        self.take().map(u16::from_ne_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_ne_bytes)
    }

    fn relation(&mut self) -> Option<Relation> {
        Some(Relation { tablespace: self.u32()?, database: self.u32()?, number: self.u32()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records of a prepared `DROP SEQUENCE`, without their time and all but one invalidation.
    #[test]
    fn a_prepared_commit_names_its_transaction() {
        let start = [0, 0, 0x15d, 5, 1663, 1, 1663, 5, 16384];
        let end = [1, 0xfe, 5, 16384, 0, 725];
        for (version, statistics) in [(15, &[1, 2, 5, 16384][..]), (18, &[1, 2, 5, 16384, 0])] {
            let bytes: Vec<u8> = [&start, statistics, &end].concat().into_iter().flat_map(u32::to_ne_bytes).collect();
            let effect = transaction_end(XACT_COMMIT_PREPARED | XACT_HAS_INFO, 0, Reader(&bytes), version);
            let Some(Effect::TransactionEnd { committed, dropped }) = effect else { panic!("version {version}") };
            assert_eq!(committed, Some(725));
            assert_eq!(dropped, [Relation { tablespace: 1663, database: 5, number: 16384 }]);
        }
    }
}
