//! Segments: immutable Parquet files that hold the events of adjacent chunks.
//!
//! Each row group is a *run*: the events of a window of time and a group of event types, sorted by (token, player,
//! event_time, seq). A scan skips the runs outside its times and types. [`layout`] chooses the runs.
//!
//! ```text
//! token       i64 (bits of the u64)   sorted, so the page index locates a player
//! player_id   text, bloom filter      event_time  i64, Unix ms      event_type  text
//! seq         i64                     ingest_hlc  i64 (bits of the u64)
//! b:NAME i:NAME f:NAME s:NAME j:NAME  a property's booleans, integers, floats, strings and JSON texts (nested values,
//!                                     numbers that no other kind holds exactly, and `null` for JSON null)
//! b0 i0 f0 s0 j0 i1 ...               slots: the same for several properties, of which no event type has two
//! extra       text                    properties beyond the limit of names, and values that do not fit their declared
//!                                     type, as JSON members without the braces
//! ```
//!
//! Shredding a property by kind preserves every value exactly and distinguishes null from absent, while the columns
//! still compress and prune well. With slots, the number of columns follows the widest event type instead of the sum of
//! all types. The [`footer`] says which property a slot holds for each type.
//!
//! Format 1, which releases up to 0.3.0 wrote, has no slots and no such footer, and its runs continue each other's
//! order. Cold segments are never converted, so it stays readable.
//!
//! The Parquet pages, footer, indexes and filters carry no checksums. Instead, the segment's record in the engine holds
//! the file's length and a CRC-32 of each 64 KiB block.

mod blocks;
mod buffer;
mod cold;
mod column_names;
mod files;
mod footer;
mod kinds;
mod layout;
mod merge;
mod property_index;
mod quarantine;
mod read;
mod sorted;
#[cfg(test)]
mod tests;
mod time_index;
mod write;

pub(crate) use self::{
    blocks::{BLOCK_BYTES, SegmentBytes},
    cold::Object,
    files::{failed, list, remove_if_present, sync_dirs},
    merge::merge,
    read::{SegmentFile, SegmentScan},
    sorted::sorted_events,
    write::SegmentBuilder,
};
pub use self::{
    blocks::{OnRead, RemoteFiles},
    cold::{ColdOptions, ColdStats, ColdStore, ColdTier, PREVIOUS, SENTINEL, object_tag},
    files::{OPEN_BYTES, SegmentFiles},
    layout::Layout,
    merge::RetainFilter,
    property_index::{IndexFiles, IndexTarget, PropertyIndexes},
    quarantine::QuarantinedSegment,
};

/// Returns whether a segment has a file. A segment whose events were all dropped has only a record.
pub fn has_file(record: &galoo_proto::record::Segment) -> bool {
    record.rows > 0
}

/// The newest segment format version that this binary supports.
pub const FORMAT_VERSION: u32 = 2;
/// The segment format version that every release reads. A record without a file keeps it.
pub const FORMAT_VERSION_INITIAL: u32 = 1;
