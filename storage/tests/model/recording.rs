//! An in-memory engine that also models an engine's files, which keep overwritten and deleted rows until a compaction.

use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{Arc, Mutex},
};

use galoo_proto::{Hlc, Keyspace};
use galoo_storage::{
    Result,
    engine::{Change, Direction, Engine, Family, Reader, Rows, WriteBatch, memory::MemoryEngine},
    scan::Step,
};

/// A column family, a key and a value.
pub type Row = (Family, Vec<u8>, Vec<u8>);

/// The column families whose former rows are recorded.
pub const RECORDED: [Family; 3] = [Family::Cells, Family::History, Family::Producers];

#[derive(Default)]
pub struct RecordingEngine {
    pub memory: MemoryEngine,
    /// Every version of a row that no compaction has dropped.
    written: Mutex<BTreeSet<Row>>,
}

/// Returns the live rows of a range.
pub fn live_rows(reader: &dyn Reader, family: Family, range: &Range<Vec<u8>>) -> Vec<Row> {
    let mut rows = reader.rows(family, &range.start..&range.end, Direction::Forward).expect("reads");
    let mut found = Vec::new();
    while let Some((key, value)) = rows.next().expect("reads") {
        found.push((family, key.to_vec(), value.to_vec()));
    }
    found
}

/// Returns the size that [`Engine::file_bytes`] attributes to a row.
pub fn row_bytes((_, key, value): &Row) -> u64 {
    (key.len() + value.len()) as u64
}

impl RecordingEngine {
    fn is_live(&self, (family, key, value): &Row) -> bool {
        self.memory.get(*family, key).expect("reads").as_ref() == Some(value)
    }

    /// Returns the overwritten and deleted rows that `matches` accepts and that the files would still hold.
    pub fn former_rows(&self, matches: impl Fn(&Row) -> bool) -> Vec<Row> {
        let written = self.written.lock().expect("is not poisoned");
        written.iter().filter(|row| matches(row) && !self.is_live(row)).cloned().collect()
    }
}

impl Reader for RecordingEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.memory.get(family, key)
    }

    fn rows(&self, family: Family, range: Range<&[u8]>, direction: Direction) -> Result<Box<dyn Rows + '_>> {
        self.memory.rows(family, range, direction)
    }
}

impl Engine for RecordingEngine {
    fn write(&self, batch: WriteBatch) -> Result<()> {
        let mut written = self.written.lock().expect("is not poisoned");
        for change in batch.changes() {
            if let Change::Put(family, key, value) = change
                && RECORDED.contains(family)
            {
                written.insert((*family, key.clone(), value.clone()));
            }
        }
        self.memory.write(batch)
    }

    fn compact(&self, family: Family, range: Option<Range<&[u8]>>) -> Result<()> {
        self.memory.compact(family, range.clone())?;
        let is_compacted =
            |row: &Row| row.0 == family && range.as_ref().is_none_or(|range| range.contains(&row.1.as_slice()));
        self.written.lock().expect("is not poisoned").retain(|row| !is_compacted(row) || self.is_live(row));
        Ok(())
    }

    fn file_bytes(&self, family: Family, range: &Range<Vec<u8>>) -> u64 {
        live_rows(&self.memory, family, range).iter().map(row_bytes).sum()
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.memory.snapshot()
    }

    fn flush(&self) -> Result<()> {
        self.memory.flush()
    }

    fn scrub(&self, throttle: &mut dyn FnMut(usize) -> Step) -> Result<bool> {
        self.memory.scrub(throttle)
    }

    fn set_gc_time(&self, keyspace: Keyspace, gc: Hlc) {
        self.memory.set_gc_time(keyspace, gc);
    }

    fn snapshot_mark(&self) -> u64 {
        self.memory.snapshot_mark()
    }

    fn has_snapshot_before(&self, mark: u64) -> bool {
        self.memory.has_snapshot_before(mark)
    }

    fn get_persisted(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.memory.get_persisted(family, key)
    }
}
