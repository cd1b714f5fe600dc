//! Scan statistics: how much data was read and how much was pruned.

use std::sync::atomic::{AtomicU64, Ordering};

/// Identifies a counter.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReadKind {
    Segment,
    SegmentPruned,
    Chunk,
    ChunkPruned,
    Page,
    PagePruned,
    Byte,
    BytePruned,
    RowFile,
    IndexLookup,
}

const NAMES: [&str; 10] = [
    "segments",
    "segments_pruned",
    "chunks",
    "chunks_pruned",
    "pages",
    "pages_pruned",
    "bytes_read",
    "bytes_pruned",
    "row_files",
    "index_lookups",
];

/// Live counters for the event reads of the views that use [`View::counting`](crate::view::View::counting).
#[derive(Debug, Default)]
pub struct ReadStats([AtomicU64; NAMES.len()]);

impl ReadStats {
    pub(crate) fn count(&self, kind: ReadKind, more: usize) {
        self.0[kind as usize].fetch_add(more as u64, Ordering::Relaxed);
    }

    /// Returns each counter's name and value.
    ///
    /// Pages are segment pages. Bytes are file bytes for segments, row files and indexes, and encoded runs for chunks.
    /// Pruned bytes count only segments and chunks that were skipped entirely. An index lookup is a read of a chunk or
    /// a segment through a property index.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.into_iter().zip(self.0.iter().map(|count| count.load(Ordering::Relaxed)))
    }
}
