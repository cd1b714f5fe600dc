//! Room for more data: on the disk and in memory.

use super::{
    disk::DiskFull,
    memory::{EngineStalled, MemtablesFull},
};

/// Why nothing more is stored at the moment. Whatever frees space is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CapacityError {
    /// On the disk.
    #[error(transparent)]
    Disk(#[from] DiskFull),
    /// In the engine's memory.
    #[error(transparent)]
    Memtables(#[from] MemtablesFull),
    /// In the engine's files.
    #[error(transparent)]
    Stalled(#[from] EngineStalled),
}
