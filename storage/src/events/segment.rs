//! Segments: immutable Parquet files built from adjacent chunks, sorted by (token, player, event_time, seq).
//!
//! ```text
//! token       i64 (bits of the u64)   sorted, so the page index locates a player
//! player_id   text, bloom filter      event_time  i64, Unix ms      event_type  text
//! seq         i64                     ingest_hlc  i64 (bits of the u64)
//! b:NAME i:NAME f:NAME s:NAME j:NAME  a property's booleans, integers, floats, strings and JSON texts (nested values,
//!                                     numbers that no other kind holds exactly, and `null` for JSON null)
//! extra       text                    properties beyond the column limit, and values that do not fit their declared
//!                                     type, as JSON members without the braces
//! ```
//!
//! Shredding a property by kind preserves every value exactly and distinguishes null from absent, while the columns
//! still compress and prune well. The Parquet pages, footer, indexes and filters carry no checksums. Instead, the
//! segment's record in the engine holds the file's length and a CRC-32 of each 64 KiB block.

mod blocks;
mod cold;
mod files;
mod kinds;
mod merge;
mod property_index;
mod quarantine;
mod read;
mod time_index;
mod write;

pub(crate) use self::{
    blocks::{BLOCK_BYTES, SegmentBytes},
    cold::Object,
    files::{failed, list, remove_if_present, sync_dirs},
    merge::merge,
    read::SegmentFile,
};
pub use self::{
    blocks::{OnRead, RemoteFiles},
    cold::{ColdOptions, ColdStats, ColdStore, ColdTier, PREVIOUS, SENTINEL, object_tag},
    files::{OPEN_BYTES, SegmentFiles},
    merge::RetainFilter,
    property_index::{IndexFiles, IndexTarget, PropertyIndexes},
    quarantine::QuarantinedSegment,
    read::SegmentScan,
    write::SegmentWriter,
};
pub use crate::scan::layout::{PropertyTag, names};

/// Returns whether a segment has a file. A segment whose events were all dropped has only a record.
pub fn has_file(record: &galoo_proto::record::Segment) -> bool {
    record.rows > 0
}

/// The newest segment format version that this binary supports.
pub const FORMAT_VERSION: u32 = 1;
