//! Segments: immutable Parquet files of adjacent chunks, sorted by (token, player, event_time, seq).
//!
//! ```text
//! token       i64 (bits of the u64)   sorted runs: an index by page finds a player
//! player_id   text, bloom filter      event_time  i64, Unix ms      event_type  text
//! seq         i64                     ingest_hlc  i64 (bits of the u64)
//! b:NAME i:NAME f:NAME s:NAME j:NAME  a property's booleans, integers, floats, strings, and JSON texts (nested values,
//!                                     numbers that nothing else holds exactly, and `null` for JSON null)
//! extra       text                    members of properties beyond the columns' limit, as JSON without the braces
//! ```
//!
//! Splitting a property by kind keeps every value exactly as it came, and null apart from absent, in columns that
//! compress and prune. The file's record in the engine holds its length and a CRC-32 of each 64 KiB block: Parquet's
//! own pages, footer, indexes and filters carry none.

mod blocks;
mod files;
mod kinds;
mod merge;
mod quarantine;
mod read;
mod time_index;
mod write;

pub(crate) use self::{
    blocks::BLOCK_BYTES,
    files::{failed, sync_dirs},
    merge::merge,
    read::SegmentFile,
};
pub use self::{
    blocks::{OnRead, RemoteFiles},
    files::SegmentFiles,
    merge::RetainFilter,
    quarantine::QuarantinedSegment,
    read::SegmentScan,
    write::SegmentWriter,
};
pub use crate::scan::layout::{PropertyTag, names};

/// Whether a segment has a file: where all of its events are gone there is none.
pub fn has_file(record: &galoo_proto::record::Segment) -> bool {
    record.rows > 0
}

/// The newest format of a segment that this version knows.
pub const FORMAT_VERSION: u32 = 1;
