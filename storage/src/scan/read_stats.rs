//! What reading events came to: how much was looked at, and how much was known to be no match without.

use std::sync::atomic::{AtomicU64, Ordering};

/// What is counted.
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
}

const NAMES: [&str; 8] =
    ["segments", "segments_pruned", "chunks", "chunks_pruned", "pages", "pages_pruned", "bytes_read", "bytes_pruned"];

/// Counts what is read of events through the views that are told to ([`View::counting`](crate::view::View::counting)), while it is.
#[derive(Debug, Default)]
pub struct ReadStats([AtomicU64; NAMES.len()]);

impl ReadStats {
    pub(crate) fn count(&self, what: ReadKind, more: usize) {
        self.0[what as usize].fetch_add(more as u64, Ordering::Relaxed);
    }

    /// Each count with its name. Pages are those of segments; bytes are a segment's as they are in its file, and a chunk's runs. Bytes that were pruned
    /// are those of whole segments and chunks.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        NAMES.into_iter().zip(self.0.iter().map(|count| count.load(Ordering::Relaxed)))
    }
}
