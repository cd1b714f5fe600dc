//! A simulated node's disk: its log and its engine, and the bugs that alter them.

use std::sync::Arc;

use galoo_cluster::clock::ClockRecord;
use galoo_proto::{Keyspace, limits::GROUP_SHARDS_MAX, record::ShardState};
use galoo_storage::{
    engine::{Change, Direction, Engine, Family, Reader, WriteBatch, cached::CachedEngine, memory::MemoryEngine},
    key,
    segment::SegmentFiles,
};
use prost::Message;

use super::{Bug, log::SimLog};

/// Number of keyspace ids reserved for each group.
const KEYSPACES_PER_GROUP: u64 = GROUP_SHARDS_MAX as u64;

/// The state that survives a crash.
pub(crate) struct Disk {
    pub(crate) log: Arc<SimLog>,
    memory: MemoryEngine,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) files: Arc<SegmentFiles>,
    /// The allocator for keyspace ids, offer ids and node epochs. Values are never reused.
    numbers: u64,
    /// Log writes are slow until `slow_until`, and fail for lack of space until `full_until`.
    pub(crate) slow_until: u64,
    pub(crate) full_until: u64,
    /// The last record that the node's cluster clock has saved.
    pub(crate) clock_record: Option<ClockRecord>,
}

/// Puts a row cache in front of an engine. Some nodes get one that is small enough to evict rows all the time.
fn with_empty_cache(memory: &MemoryEngine, seed: u64) -> Arc<dyn Engine> {
    let bytes_max = if seed.is_multiple_of(3) { 32 << 10 } else { 4 << 20 };
    Arc::new(CachedEngine::new(Arc::new(memory.clone()), bytes_max, seed))
}

impl Disk {
    pub(super) fn new(files: Arc<SegmentFiles>, seed: u64, bug: Bug) -> Self {
        let memory = MemoryEngine::default();
        let log = Arc::new(SimLog::new(bug));
        let engine = with_empty_cache(&memory, seed);
        Self { log, engine, memory, files, numbers: 0, slow_until: 0, full_until: 0, clock_record: None }
    }

    /// Loses everything that is not durable.
    pub(super) fn crash(&mut self, seed: u64, bug: Bug) {
        let before = (bug == Bug::StateIsFlushedInParts).then(|| self.engine.snapshot());
        self.memory.crash();
        self.engine = with_empty_cache(&self.memory, seed);
        self.log.crash();
        if let Some(before) = before {
            self.restore(before.as_ref(), &[Family::Meta, Family::Chunks, Family::Producers, Family::Rollups]);
        }
    }

    /// Returns the current values of the cells that `batch` replaces.
    pub(crate) fn replaced_cells(&self, batch: &WriteBatch) -> Vec<(Vec<u8>, Vec<u8>)> {
        let current = |change: &Change| {
            let Change::Put(Family::Cells, key, _) = change else { return None };
            Some((key.clone(), self.engine.get(Family::Cells, key).expect("engine read succeeds")?))
        };
        batch.changes().iter().filter_map(current).collect()
    }

    /// Gives the row cache an outdated value of a cell, and leaves the engine behind it correct.
    pub(crate) fn plant_stale_row(&self, key: &[u8], stale: Vec<u8>) {
        let Some(current) = self.memory.get(Family::Cells, key).expect("engine read succeeds") else { return };
        for (engine, value) in [(self.engine.as_ref(), stale), (&self.memory as &dyn Engine, current)] {
            let mut batch = WriteBatch::default();
            batch.put(Family::Cells, key.to_vec(), value);
            engine.write(batch).expect("engine write succeeds");
        }
    }

    /// Allocates an id, and reserves one consecutive id for each shard that a group can have.
    pub(crate) fn number(&mut self) -> u64 {
        self.numbers += KEYSPACES_PER_GROUP;
        self.numbers
    }

    /// Restores `families` from a pre-crash snapshot, as if they had been flushed without the other column families.
    fn restore(&self, before: &dyn Reader, families: &[Family]) {
        let all = key::keyspace_range(Keyspace(0)).start
            ..key::keyspace_range(Keyspace(self.numbers + KEYSPACES_PER_GROUP)).end;
        let mut batch = WriteBatch::default();
        for family in families {
            batch.delete_range(*family, all.clone());
            let mut rows = before.rows(*family, &all.start..&all.end, Direction::Forward).expect("row scan starts");
            while let Some((key, value)) = rows.next().expect("row read succeeds") {
                batch.put(*family, key.to_vec(), value.to_vec());
            }
        }
        self.engine.write(batch).expect("engine write succeeds");
        self.engine.flush().expect("in-memory flush succeeds");
    }

    /// Changes the stored state of the shard in a keyspace. Returns whether there is one.
    pub(crate) fn edit_state(&self, keyspace: Keyspace, edit: impl FnOnce(&mut ShardState)) -> bool {
        let row = self.engine.get(Family::Meta, &key::state(keyspace)).expect("engine read succeeds");
        let Some(row) = row else { return false };
        let mut state = ShardState::decode(row.as_slice()).expect("the shard state decodes");
        edit(&mut state);
        let mut batch = WriteBatch::default();
        batch.put(Family::Meta, key::state(keyspace), state.encode_to_vec());
        self.engine.write(batch).expect("engine write succeeds");
        true
    }

    /// Deletes the stored outcomes of a shard's producer batches.
    pub(super) fn forget_outcomes(&self, keyspace: Keyspace) {
        let mut batch = WriteBatch::default();
        batch.delete_range(Family::Producers, key::all_outcomes(keyspace));
        self.engine.write(batch).expect("engine write succeeds");
    }
}
