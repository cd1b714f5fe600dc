//! Row files: a row-oriented copy of a shard's recent events, from which one player's events are read.
//!
//! A chunk is in arrival order, and a segment costs a page and a dictionary per column, so both are slow for one
//! player. A row file holds the events of a range of sequence numbers in small blocks, sorted by (token, player, event time,
//! seq). A read decompresses about one block per file.
//!
//! Row files are derived and local. They are not in snapshots, backups or cold storage, no engine record names them,
//! and they are never synced. Their ranges do not overlap, but are independent of those of chunks and segments, and may
//! leave gaps. Reads take the events of a gap from the chunks and segments, so any file can be deleted at any time.
//!
//! A file holds exactly the events of its range that were visible when it was written (INV-S8). It records that
//! [`Visibility`], and a view that sees more does not use it. A view that sees less applies its own filters.
//!
//! ```text
//! file       (block* page)* top footer
//! page       references to up to 48 blocks; only the last page has fewer
//! top        references to the pages
//! reference  first event's token u64 | event time u64 | seq u64 | offset u64 | length u32 | CRC-32 u32
//! footer     first seq | last seq | events | minimum time | maximum time | latest ingest HLC | retention cutoff
//!            | first token | end token | erasure HLC | flags (u64 each; flag 1: players share a token)
//!            | reference to the top | version u32 | CRC-32 u32                              (integers big-endian)
//! ```
//!
//! [`block`] documents the blocks. Each part's checksum is stored with its reference, so a part that a power loss left
//! stale fails its check too. [`crate::compaction::row_files`] decides when files are written.

pub(crate) mod block;
mod index;
mod read;
mod set;
#[cfg(test)]
mod tests;
mod write;

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use galoo_proto::{Hlc, Seq, Token, TokenRange, record};

use self::index::Footer;
pub use self::set::{Draft, EXTENSION, RowFiles};
pub(crate) use self::{
    read::{FileScan, PlayerCursor},
    set::EarlierEvents,
    write::RowWriter,
};

/// An event's position among its player's events: event time and sequence number.
pub type Position = (i64, Seq);

/// The filters that were applied when a row file was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Visibility {
    /// Events before this time are omitted, in Unix milliseconds.
    pub from_ms: i64,
    /// Events of players outside this range are omitted.
    pub tokens: TokenRange,
    /// Events that erasures and deletions up to this HLC hide are omitted.
    pub erased: Hlc,
}

impl Visibility {
    /// Returns the filters of a shard in this state.
    pub(crate) fn of(state: &record::ShardState) -> Self {
        let tokens = state.range.unwrap_or_default().into();
        Self { from_ms: state.events_from_ms, tokens, erased: Hlc(state.erased_hlc.max(state.deleted_hlc)) }
    }

    /// Returns whether these filters pass every event that `other` passes.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        self.from_ms <= other.from_ms
            && self.erased <= other.erased
            && self.tokens.contains(Token(other.tokens.start))
            && self.tokens.holds_end_of(&other.tokens)
    }
}

/// A complete row file. It holds no descriptor: [`RowFiles`] opens it on demand.
#[derive(Debug)]
pub struct RowFile {
    /// Unique among the node's row files.
    id: u64,
    path: PathBuf,
    bytes: u64,
    footer: Footer,
    /// The file has none of the events that erasures up to this HLC hide. Lookups advance it.
    clean_hlc: AtomicU64,
    /// Set when the file is corrupt or has left its list, so that no read opens it again.
    is_withdrawn: AtomicBool,
}

impl RowFile {
    fn new(id: u64, path: PathBuf, bytes: u64, footer: Footer) -> Self {
        let clean_hlc = AtomicU64::new(footer.visibility.erased.0);
        Self { id, path, bytes, footer, clean_hlc, is_withdrawn: AtomicBool::new(false) }
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file's size in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the sequence numbers that the file covers.
    pub fn seqs(&self) -> RangeInclusive<u64> {
        self.footer.first_seq..=self.footer.last_seq
    }

    /// Returns the number of events in the file.
    pub fn events(&self) -> u64 {
        self.footer.events
    }

    /// Returns the minimum and maximum event times in Unix milliseconds, or `None` if the file has no events.
    pub(crate) fn times(&self) -> Option<(i64, i64)> {
        (self.footer.events > 0).then_some((self.footer.time_min_ms, self.footer.time_max_ms))
    }

    pub(crate) fn visibility(&self) -> &Visibility {
        &self.footer.visibility
    }

    pub(crate) fn clean_hlc(&self) -> Hlc {
        Hlc(self.clean_hlc.load(Ordering::Relaxed))
    }

    /// Records that the file has none of the events that erasures up to `erased` hide.
    pub(crate) fn mark_clean(&self, erased: Hlc) {
        self.clean_hlc.fetch_max(erased.0, Ordering::Relaxed);
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::SeqCst)
    }
}
