//! The error for a write that exceeds the capacity of the disk or the engine.

use super::{
    disk::DiskFull,
    memory::{EngineStalled, MemtablesFull},
};

/// The reason why writes are currently rejected. Commands that free space are still accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CapacityError {
    /// The disk is full.
    #[error(transparent)]
    Disk(#[from] DiskFull),
    /// The engine's memtables are full.
    #[error(transparent)]
    Memtables(#[from] MemtablesFull),
    /// The engine is in a write stall because its compaction lags.
    #[error(transparent)]
    Stalled(#[from] EngineStalled),
}
