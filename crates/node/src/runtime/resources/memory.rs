//! Memory accounting, and backpressure from the storage engine.
//!
//! Each component has its own limit ([`MemoryComponent`]), and the limits add up to the node's budget
//! ([`crate::config::Memory`]). Usage and limits are exported as metrics, per component and in total.
//!
//! The memtables are the only component that client writes fill. If flushes lag, for example on a hung disk, RocksDB
//! first slows writes down and then blocks the apply threads indefinitely, without any error. So commands that add data
//! are rejected earlier, while the memtables hold more than twice their budget. If compaction lags, RocksDB slows
//! writes down by its own rules, and commands are also rejected while that rate is close to zero. Only a group's leader
//! makes these checks, against its own engine.

use std::{
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use galoo_storage::engine::{Engine, Load};
use tokio::{
    sync::watch,
    task::{JoinHandle, spawn_blocking},
};
use tracing::{info, warn};

use super::capacity::CapacityError;
use crate::runtime::components;

components!(local: LocalNode, reads: Reads);

/// Interval between polls of the engine. Rows written within one interval are not yet counted.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Poll interval while no entries are applied. The next applied entry ends the wait.
const POLL_INTERVAL_IDLE: Duration = Duration::from_millis(500);
/// Writes are rejected when the memtables exceed this multiple of their budget. A flush starts when one budget is full,
/// and a second one fills while it runs.
const BUDGETS_MAX: u64 = 2;
/// Below this delayed write rate, in bytes per second, RocksDB counts as stalled.
const SLOWED_TO_MIN: u64 = 1 << 20;

/// The engine's memtables exceed their limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the memtables hold {bytes} unflushed bytes; writes are rejected above {bytes_max} bytes")]
pub struct MemtablesFull {
    /// The size of the memtables, in bytes.
    pub bytes: u64,
    /// The limit, in bytes.
    pub bytes_max: u64,
}

/// The engine is stalling writes because its compaction cannot keep up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "write stall: the engine is limited to {slowed_to} bytes per second; writes are rejected until compaction catches up"
)]
pub struct EngineStalled {
    /// The remaining write rate in bytes per second. 0 means that writes are stopped.
    pub slowed_to: u64,
}

/// Returns the reason to reject writes at this load, if any. `bytes_max` is the memtable limit.
fn refusal(load: &Load, bytes_max: u64) -> Option<CapacityError> {
    match *load {
        Load { memtable_bytes: bytes, .. } if bytes > bytes_max => Some(MemtablesFull { bytes, bytes_max }.into()),
        Load { writes_stopped: true, .. } => Some(EngineStalled { slowed_to: 0 }.into()),
        Load { slowed_to: slowed_to @ 1..SLOWED_TO_MIN, .. } => Some(EngineStalled { slowed_to }.into()),
        _ => None,
    }
}

/// Returns the size of the memtables, given the size that the engine reports and the previous verdict.
///
/// When a flush starts, RocksDB stops counting the unused end of each sealed memtable, although nothing is freed yet.
/// Full memtables therefore keep their size until a clear drop shows that a flush has finished.
fn memtable_bytes(reported: u64, previous: Option<CapacityError>) -> u64 {
    match previous {
        Some(CapacityError::Memtables(full)) if reported > full.bytes_max / 4 * 3 => reported.max(full.bytes),
        _ => reported,
    }
}

/// Monitors the engine's memtables and write stalls.
pub struct Memtables {
    engine: Arc<dyn Engine>,
    bytes_max: u64,
    refusal: RwLock<Option<CapacityError>>,
}

impl Memtables {
    /// Monitors an engine whose memtable budget is `budget_bytes`.
    pub fn new(engine: Arc<dyn Engine>, budget_bytes: usize) -> Self {
        let bytes_max = (budget_bytes as u64).saturating_mul(BUDGETS_MAX);
        Self { engine, bytes_max, refusal: RwLock::default() }
    }

    /// Fails if the engine was overloaded at the last poll.
    pub fn check_capacity(&self) -> Result<(), CapacityError> {
        let refusal = *self.refusal.read().unwrap_or_else(PoisonError::into_inner);
        refusal.map_or(Ok(()), Err)
    }

    /// Polls the engine's load. If that fails, the previous verdict stays in effect.
    fn poll_load(&self) -> Option<Load> {
        let mut load = match self.engine.load() {
            Ok(load) => load,
            Err(failure) => {
                warn!(%failure, "failed to read the engine's memory usage");
                return None;
            }
        };
        load.memtable_bytes = memtable_bytes(load.memtable_bytes, self.check_capacity().err());
        let refusal = refusal(&load, self.bytes_max);
        let before = std::mem::replace(&mut *self.refusal.write().unwrap_or_else(PoisonError::into_inner), refusal);
        match (before, refusal) {
            (None, Some(reason)) => warn!(%reason, "the engine is overloaded; rejecting writes"),
            (Some(_), None) => info!("the engine has recovered; accepting writes"),
            _ => {}
        }
        Some(load)
    }
}

/// The memory and spill space of a query engine, which the node reports and limits along with its own.
pub trait QueryMemory: Send + Sync {
    /// Returns the bytes that running queries hold, and their limit.
    fn memory_bytes(&self) -> (usize, usize);

    /// Limits spill files to the free disk space. Called at least twice a second.
    fn limit_spill(&self, free_bytes: u64);
}

/// The memory use of one component of the node.
struct MemoryComponent {
    name: &'static str,
    bytes: u64,
    /// The limit, or `None` if this memory counts towards another component's limit.
    bytes_max: Option<usize>,
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
fn show(parts: &[MemoryComponent]) {
    for MemoryComponent { name, bytes, bytes_max } in parts {
        metrics::gauge!("galoo_memory_bytes", "part" => *name).set(*bytes as f64);
        if let Some(bytes_max) = bytes_max {
            metrics::gauge!("galoo_memory_limit_bytes", "part" => *name).set(*bytes_max as f64);
        }
    }
    let bounded = || parts.iter().filter_map(|part| Some((part.bytes, part.bytes_max?)));
    metrics::gauge!("galoo_memory_whole_bytes").set(bounded().map(|(bytes, _)| bytes).sum::<u64>() as f64);
    metrics::gauge!("galoo_memory_whole_limit_bytes")
        .set(bounded().map(|(_, bytes_max)| bytes_max).sum::<usize>() as f64);
}

/// Publishes memory metrics, polls the engine's load and releases expired read snapshots, until `stopped` becomes true.
pub(crate) async fn run(
    node: Arc<Components>,
    queries: Option<Arc<dyn QueryMemory>>,
    mut stopped: watch::Receiver<bool>,
) {
    let config = node.local.config();
    let memtables = node.local.memtables();
    let budget = node.local.memory_budget();
    metrics::counter!("galoo_memory_cancelled_statements_total").increment(0);
    let mut load = Load::default();
    let mut flush: Option<JoinHandle<()>> = None;
    let mut entries = 0;
    loop {
        load = memtables.poll_load().unwrap_or(load);
        // RocksDB slows writes down before it stops them, and needs several budgets of memtables for either.
        let is_flush_behind = load.memtable_bytes > memtables.bytes_max / 4 * 3;
        let may_stall = load.writes_stopped || load.slowed_to > 0 || is_flush_behind;
        node.local.store().may_stall.store(may_stall, std::sync::atomic::Ordering::Relaxed);

        // Flush explicitly: only a write triggers a flush in RocksDB, and writes are being rejected.
        if load.memtable_bytes > memtables.bytes_max && flush.as_ref().is_none_or(JoinHandle::is_finished) {
            let engine = node.local.engine().clone();
            flush = Some(spawn_blocking(move || {
                if let Err(failure) = engine.flush() {
                    warn!(%failure, "memtable flush failed");
                }
            }));
        }
        let (rollups, rollups_max) = node.reads.rollup_cache().memory();
        let (queried, queried_max) = queries.as_ref().map_or((0, 0), |queries| queries.memory_bytes());
        if let Some(queries) = &queries {
            queries.limit_spill(node.local.disk_bytes_free());
        }
        let (indexes, indexes_max) = node.reads.chunk_index_memory();
        let (remote, remote_max) = node.reads.remote_cache().memory();
        let (readers, readers_max) = node.local.files().memory();
        let (pages, pages_max) = node.local.files().page_memory();
        let row_cache_max = config.memory.row_cache();
        show(&[
            MemoryComponent { name: "memtables", bytes: load.memtable_bytes, bytes_max: Some(config.memory.memtables) },
            MemoryComponent {
                name: "block_cache",
                bytes: load.block_cache_bytes,
                bytes_max: Some(config.memory.block_cache - row_cache_max),
            },
            MemoryComponent { name: "row_cache", bytes: load.row_cache_bytes, bytes_max: Some(row_cache_max) },
            MemoryComponent { name: "pinned_blocks", bytes: load.pinned_bytes, bytes_max: None },
            MemoryComponent { name: "table_readers", bytes: load.table_reader_bytes, bytes_max: None },
            MemoryComponent { name: "segment_readers", bytes: readers as u64, bytes_max: Some(readers_max) },
            MemoryComponent { name: "segment_pages", bytes: pages as u64, bytes_max: Some(pages_max) },
            MemoryComponent {
                name: "state_columns",
                bytes: load.column_cache_bytes,
                bytes_max: Some(config.memory.state_columns()),
            },
            MemoryComponent { name: "chunk_indexes", bytes: indexes as u64, bytes_max: Some(indexes_max) },
            MemoryComponent { name: "remote_rows", bytes: remote as u64, bytes_max: Some(remote_max) },
            MemoryComponent { name: "rollups", bytes: rollups as u64, bytes_max: Some(rollups_max) },
            MemoryComponent { name: "queries", bytes: queried as u64, bytes_max: Some(queried_max) },
            MemoryComponent { name: "buffers", bytes: budget.bytes() as u64, bytes_max: Some(budget.bytes_max()) },
        ]);
        metrics::gauge!("galoo_memory_waiting_statements").set(budget.waiting(crate::Consumer::Scan) as f64);
        metrics::gauge!("galoo_engine_writes_stopped").set(f64::from(u8::from(load.writes_stopped)));
        let oldest = node.local.engine().release_expired(config.read_age_max).unwrap_or_default();
        metrics::gauge!("galoo_oldest_read_seconds").set(oldest.as_secs_f64());
        #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
        metrics::gauge!("galoo_engine_slowed_to_bytes_per_second").set(load.slowed_to as f64);
        if load.writes_stopped || load.slowed_to > 0 {
            let counter = metrics::counter!("galoo_engine_stalled_milliseconds_total");
            counter.increment(POLL_INTERVAL.as_millis().try_into().unwrap_or(0));
        }
        let idle = std::mem::replace(&mut entries, node.local.entries_applied()) == entries && !load.writes_stopped;
        tokio::select! {
            () = tokio::time::sleep(if idle { POLL_INTERVAL_IDLE } else { POLL_INTERVAL }) => {}
            () = node.local.wait_for_next_apply(), if idle => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_that_would_stall_the_engine_are_rejected() {
        let refused = |load: Load| refusal(&load, 100);
        assert_eq!(refused(Load { memtable_bytes: 100, slowed_to: SLOWED_TO_MIN, ..Load::default() }), None);
        let full = Load { memtable_bytes: 101, writes_stopped: true, ..Load::default() };
        assert_eq!(refused(full), Some(MemtablesFull { bytes: 101, bytes_max: 100 }.into()));
        let stopped = Load { writes_stopped: true, ..Load::default() };
        assert_eq!(refused(stopped), Some(EngineStalled { slowed_to: 0 }.into()));
        let slowed_to = SLOWED_TO_MIN - 1;
        assert_eq!(refused(Load { slowed_to, ..Load::default() }), Some(EngineStalled { slowed_to }.into()));
    }

    #[test]
    fn full_memtables_stay_full_until_a_flush_frees_memory() {
        let full = Some(MemtablesFull { bytes: 103, bytes_max: 100 }.into());
        assert_eq!([110, 98, 76, 75].map(|reported| memtable_bytes(reported, full)), [110, 103, 103, 75]);
        assert_eq!(memtable_bytes(98, None), 98);
    }
}
