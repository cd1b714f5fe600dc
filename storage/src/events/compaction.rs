//! Compaction of chunks into segments: pure policy functions, and the operations that carry out their decisions.
//!
//! [`choose`] decides a shard's next step from its arguments alone. Sealing a chunk is a replicated command, so every
//! replica seals the same chunk at the same log index. Building a segment is local to a replica, because it only
//! changes where events are stored. [`build_segment`] writes the file from a view, off the apply thread, and
//! [`commit_segment`] atomically replaces the chunks with the segment. Adjacent segments are merged in the same way
//! ([`choose_merge`], [`merge_segments`], [`commit_merge`]).

mod deletion;
mod erasure;
mod merge;
pub mod property_indexes;
mod retention;
pub mod row_files;

use std::{collections::BTreeSet, sync::Arc};

use galoo_proto::{ChunkId, Hlc, Keyspace, SegmentId, record};
use prost::Message;

pub(crate) use self::retention::step_ms;
pub use self::{
    deletion::{commit_deletions, completed_deletions},
    erasure::{choose_erasure, clean, commit_clean, rewrite_names, rewrite_rows},
    merge::{MergeMode, RetiredFiles, choose_merge, commit_merge, merge_segments},
    retention::{ExpiryAction, choose_expired, commit_drop, events_from, materialized_seq, retain_filter},
};
use crate::{
    Error, Result,
    chunk::Run,
    engine::{Direction, Engine, Family, WriteBatch},
    key,
    segment::{Layout, SegmentBuilder, SegmentFiles, has_file},
    shard,
    view::{Source, View},
};

/// Thresholds for sealing chunks, building and merging segments, and garbage collecting state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The size in bytes at which the open chunk is sealed.
    pub seal_bytes: u64,
    /// The age of its first event at which the open chunk is sealed, regardless of size.
    pub seal_age_ms: u64,
    /// The event count at which the open chunk is sealed, regardless of size. This bounds memory for the chunk's index
    /// (about 40 bytes per event) and for the rollup cells folded from the chunk.
    pub seal_events: u64,
    /// The total size in bytes at which adjacent sealed chunks become a segment.
    pub segment_bytes_min: u64,
    /// The age at which sealed chunks become a segment, regardless of size.
    pub segment_age_ms: u64,
    /// The limit on the total size of the chunks in a new segment, in bytes. The builder holds them in memory.
    pub segment_bytes_max: u64,
    /// The size limit of a merged segment, measured as its events' size in chunks. A scan in sequence order holds part
    /// of a segment in memory.
    pub merged_bytes_max: u64,
    /// The time without new events after which a shard counts as idle and merges even a few segments.
    pub merge_idle_ms: u64,
    /// How long past versions of player state remain readable.
    pub history_ms: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            seal_bytes: 16 << 20,
            seal_age_ms: 60_000,
            seal_events: 1 << 18,
            segment_bytes_min: 4 << 20,
            segment_age_ms: 600_000,
            segment_bytes_max: 32 << 20,
            merged_bytes_max: 256 << 20,
            merge_idle_ms: 600_000,
            history_ms: 600_000,
        }
    }
}

/// The next compaction step for a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Propose to seal this chunk. Only the leader does this.
    Seal(ChunkId),
    /// Build a segment of the chunks `first..=last`.
    Build {
        /// The first chunk.
        first: ChunkId,
        /// The last chunk.
        last: ChunkId,
        /// Whether the build yields to foreground work.
        is_throttled: bool,
    },
}

/// Returns the compaction steps that are due at `now`, most urgent first.
///
/// `chunks` are the sealed chunks that are not yet in a segment, ordered by id.
pub fn choose(policy: &Policy, open: &record::Chunk, chunks: &[record::Chunk], now: Hlc) -> Vec<Choice> {
    let age_ms = |since: u64| now.millis().saturating_sub(Hlc(since).millis());
    let mut choices = Vec::new();

    let events = (open.last_seq + 1).saturating_sub(open.first_seq);
    let is_full = open.bytes >= policy.seal_bytes || events >= policy.seal_events;
    if events > 0 && (is_full || age_ms(open.opened_hlc) >= policy.seal_age_ms) {
        choices.push(Choice::Seal(ChunkId(open.id)));
    }

    if let Some(first) = chunks.first() {
        // Always take the first chunk, so that an oversized chunk cannot block the ones after it.
        let mut bytes = 0;
        let fits = chunks.iter().take_while(|chunk| {
            bytes += chunk.bytes;
            chunk.id == first.id || bytes <= policy.segment_bytes_max
        });
        let taken: Vec<_> = fits.collect();
        debug_assert!(!taken.is_empty(), "the first chunk is always taken");
        let bytes: u64 = taken.iter().map(|chunk| chunk.bytes).sum();
        if let Some(last) = taken.last()
            && (bytes >= policy.segment_bytes_min || age_ms(first.sealed_hlc) >= policy.segment_age_ms)
        {
            let is_throttled = overdue_bytes(policy, chunks) == 0;
            choices.push(Choice::Build { first: ChunkId(first.id), last: ChunkId(last.id), is_throttled });
        }
    }
    choices
}

/// Returns the bytes of a shard's sealed chunks beyond those that the next segment takes at most.
///
/// A shard that has any is written faster than its segments are built, so its builds stop yielding to other work.
pub fn overdue_bytes(policy: &Policy, chunks: &[record::Chunk]) -> u64 {
    let next_bytes = policy.segment_bytes_max.max(chunks.first().map_or(0, |first| first.bytes));
    chunks.iter().map(|chunk| chunk.bytes).sum::<u64>().saturating_sub(next_bytes)
}

/// Returns whether to flush the engine so that a Raft log of `bytes`, above its limit `bytes_max`, can be truncated.
///
/// `flushed_at_bytes` is the log's size at the last flush, or its smallest size since. A flush cannot release entries
/// that a follower still needs, so the next flush waits until the log has grown by an eighth of `bytes_max`.
pub fn choose_flush(bytes: u64, bytes_max: u64, flushed_at_bytes: u64) -> bool {
    bytes > bytes_max && bytes >= flushed_at_bytes.saturating_add(bytes_max / 8)
}

/// The minimum step of a shard's garbage collection time. Each step costs a replicated command.
const GC_STEP_MS_MIN: u64 = 1_000;

/// The step of the garbage collection time for a shard whose only changes are expiring values.
const EXPIRY_STEP_MS: u64 = 3_600_000;

/// Returns a shard's new garbage collection time, or `None` if it should not advance yet. Called on the leader.
///
/// The time trails `now` by `history_ms` and advances in steps of an eighth of that. Once it passes the shard's last
/// state change, it advances only hourly, and it stops when all values with an expiry time have expired.
pub fn gc_time(policy: &Policy, state: &record::ShardState, now: Hlc) -> Option<Hlc> {
    let to_ms = now.millis().checked_sub(policy.history_ms)?;
    let step_ms = if state.state_hlc > state.gc_hlc {
        (policy.history_ms / 8).max(GC_STEP_MS_MIN)
    } else if state.expires_hlc > state.gc_hlc {
        EXPIRY_STEP_MS
    } else {
        return None;
    };
    (to_ms >= Hlc(state.gc_hlc).millis() + step_ms).then(|| Hlc::from_millis(to_ms))
}

/// Writes a segment file from the view's chunks `first..=last` and returns its record. Holds their events in memory.
///
/// No record references the file until [`commit_segment`].
///
/// # Errors
/// [`Error::Cancelled`] if the view's [cancellation check](View::with_cancel_check) cancels the build.
pub fn build_segment(
    view: &View,
    files: &SegmentFiles,
    keyspace: Keyspace,
    first: ChunkId,
    last: ChunkId,
    layout: Layout,
) -> Result<record::Segment> {
    let range = first.0..=last.0;
    let chunks = view.sources()?.iter().filter_map(|source| match source {
        Source::Chunk(chunk) if range.contains(&chunk.id) => Some(ChunkId(chunk.id)),
        _ => None,
    });

    let mut builder = SegmentBuilder::new(&view.declared()?);
    for chunk in chunks {
        let range = key::chunk_rows(keyspace, chunk);
        let mut rows = view.reader().rows(Family::Chunks, &range.start..&range.end, Direction::Forward)?;
        while let Some((key, value)) = rows.next()? {
            view.check_cancelled()?;
            Run::of(key, value)?.try_for_each(|event| builder.push(&event?))?;
        }
    }

    // The file is named after the first chunk, so a retry overwrites any partial file left by a crash.
    let id = SegmentId(first.0);
    let record = builder.finish(&files.path(keyspace, id), id, layout, &mut |_| view.check_cancelled())?;
    Ok(record::Segment { first_chunk: first.0, last_chunk: last.0, ..record })
}

/// Atomically replaces a segment's chunks with the segment.
///
/// Returns false and changes nothing if any of the chunks no longer exists. Must run on the apply thread, which is the
/// shard's only writer.
pub fn commit_segment(engine: &Arc<dyn Engine>, keyspace: Keyspace, segment: &record::Segment) -> Result<bool> {
    let mut batch = WriteBatch::default();
    let mut rows = 0;
    for id in (segment.first_chunk..=segment.last_chunk).map(ChunkId) {
        let key = key::chunk(keyspace, id);
        let Some(chunk) = engine.get(Family::Meta, &key)? else { return Ok(false) };
        let chunk = record::Chunk::decode(chunk.as_slice()).map_err(|error| Error::row("chunk", error))?;
        rows += chunk.last_seq + 1 - chunk.first_seq;
        batch.delete(Family::Meta, key);
        batch.delete_range(Family::Chunks, key::chunk_rows(keyspace, id));
    }

    assert!(
        rows == segment.rows && segment.last_seq + 1 - segment.first_seq == rows,
        "INV-S5: segment has {} rows, but its chunks have {rows} events",
        segment.rows
    );

    // One write removes the chunks and adds the segment, so a view sees each event exactly once (INV-S4).
    batch.put(Family::Meta, key::segment(keyspace, SegmentId(segment.id)), segment.encode_to_vec());
    engine.write(batch)?;
    Ok(true)
}

/// Durably deletes all engine rows of a keyspace and of its co-located shards, and returns the emptied keyspaces.
///
/// The caller can then remove their segment files.
pub fn destroy_keyspace(engine: &Arc<dyn Engine>, keyspace: Keyspace) -> Result<Vec<Keyspace>> {
    let colocated_shards = shard::read_colocated(engine.as_ref(), keyspace)?;
    let all: Vec<_> = std::iter::once(keyspace)
        .chain(colocated_shards.iter().map(|colocated_shard| colocated_shard.keyspace))
        .collect();

    let mut batch = WriteBatch::default();
    for keyspace in &all {
        Family::ALL.into_iter().for_each(|family| batch.delete_range(family, key::keyspace_range(*keyspace)));
    }
    engine.write(batch)?;
    // The deletion must be durable before the caller removes the files. Otherwise a crash could restore records of
    // missing segments.
    engine.flush()?;
    Ok(all)
}

/// Compacts the key range of a destroyed keyspace to reclaim the space of rows that no snapshot can see.
pub fn free_keyspace(engine: &dyn Engine, keyspace: Keyspace) -> Result<()> {
    let range = key::keyspace_range(keyspace);
    Family::ALL.into_iter().try_for_each(|family| engine.compact(family, Some(&range.start..&range.end)))
}

/// Returns every non-empty keyspace. Costs one seek per keyspace and column family.
pub fn keyspaces(engine: &dyn Engine) -> Result<BTreeSet<Keyspace>> {
    keyspaces_except(engine, &BTreeSet::new())
}

/// Returns every non-empty keyspace that is not in `excluded`. One seek skips a run of consecutive known keyspaces.
pub fn keyspaces_except(engine: &dyn Engine, excluded: &BTreeSet<Keyspace>) -> Result<BTreeSet<Keyspace>> {
    let mut found = BTreeSet::new();
    for family in Family::ALL {
        let mut from = Some(0);
        while let Some(start) = from {
            let start = key::keyspace_range(Keyspace(start)).start;
            let end = key::keyspace_range(Keyspace(u64::MAX)).end;
            let mut rows = engine.rows(family, &start..&end, Direction::Forward)?;
            let first = rows.next()?.and_then(|(key, _)| key::keyspace_of(key));
            found.extend(first.filter(|first| !excluded.contains(first)));
            // Seek past the rest of this keyspace and past the excluded keyspaces that directly follow it.
            from =
                first.and_then(|first| (first.0..=u64::MAX).skip(1).find(|next| !excluded.contains(&Keyspace(*next))));
        }
    }
    Ok(found)
}

/// Returns the segments in `keyspaces` whose records reference a file.
pub fn referenced_segments(
    engine: &dyn Engine,
    keyspaces: impl IntoIterator<Item = Keyspace>,
) -> Result<std::collections::HashSet<(Keyspace, SegmentId)>> {
    let mut referenced = std::collections::HashSet::new();
    for keyspace in keyspaces {
        let segments = crate::view::read_segments(engine, keyspace)?;
        referenced.extend(
            segments.iter().filter(|segment| has_file(segment)).map(|segment| (keyspace, SegmentId(segment.id))),
        );
    }
    Ok(referenced)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(id: u64, bytes: u64, sealed_ms: u64) -> record::Chunk {
        record::Chunk {
            id,
            first_seq: id,
            last_seq: id,
            bytes,
            sealed_hlc: Hlc::from_millis(sealed_ms).0,
            ..Default::default()
        }
    }

    fn choices(open_bytes: u64, opened_ms: u64, chunks: &[record::Chunk], now_ms: u64) -> Vec<Choice> {
        let policy = Policy {
            seal_bytes: 100,
            seal_age_ms: 60,
            seal_events: 10,
            segment_bytes_min: 50,
            segment_age_ms: 600,
            segment_bytes_max: 150,
            merged_bytes_max: 1_000,
            merge_idle_ms: 1_000,
            history_ms: 0,
        };
        let open = record::Chunk {
            id: 9,
            first_seq: 9,
            last_seq: 9,
            bytes: open_bytes,
            opened_hlc: Hlc::from_millis(opened_ms).0,
            ..Default::default()
        };
        choose(&policy, &open, chunks, Hlc::from_millis(now_ms))
    }

    #[test]
    fn chunks_are_sealed_by_size_or_age_and_built_in_batches() {
        let build = |first, last| Choice::Build { first: ChunkId(first), last: ChunkId(last), is_throttled: true };
        let seal = Choice::Seal(ChunkId(9));
        assert_eq!(choices(99, 0, &[], 59), vec![]);
        assert_eq!(choices(100, 0, &[], 59), vec![seal.clone()]);
        assert_eq!(choices(1, 0, &[], 60), vec![seal]);
        assert_eq!(choices(1, 0, &[chunk(1, 20, 0), chunk(2, 29, 0)], 1), vec![], "too small and too young");
        assert_eq!(choices(1, 0, &[chunk(1, 20, 0), chunk(2, 30, 0)], 1), vec![build(1, 2)]);
        assert_eq!(choices(1, 0, &[chunk(1, 900, 0)], 1), vec![build(1, 1)], "one is taken whatever its size");
        assert_eq!(choices(1, 599, &[chunk(1, 1, 0)], 600), vec![build(1, 1)], "old");
        let urgent = Choice::Build { first: ChunkId(1), last: ChunkId(1), is_throttled: false };
        assert_eq!(choices(1, 0, &[chunk(1, 100, 0), chunk(2, 60, 0)], 1), vec![urgent], "two would be too large");
    }

    #[test]
    fn gc_time_advances_in_steps_and_stops_on_idle_shards() {
        let policy = Policy { history_ms: 80_000, ..Policy::default() };
        let next = |gc_ms, changed_ms, now_ms| {
            let (gc_hlc, state_hlc) = (Hlc::from_millis(gc_ms).0, Hlc::from_millis(changed_ms).0);
            let state = record::ShardState { gc_hlc, state_hlc, ..Default::default() };
            gc_time(&policy, &state, Hlc::from_millis(now_ms)).map(Hlc::millis)
        };
        assert_eq!(next(0, 5_000, 79_999), None, "younger than its history");
        assert_eq!(next(0, 5_000, 89_999), None, "less than a step");
        assert_eq!(next(0, 5_000, 90_000), Some(10_000));
        assert_eq!(next(10_000, 5_000, 900_000), None, "nothing changed since");
        assert_eq!(next(10_000, 10_001, 900_000), Some(820_000));
        assert_eq!(next(0, 0, 900_000), None, "there is no state");
        let expiring = |now_ms| {
            let expires_hlc = Hlc::from_millis(10_000_000).0;
            let state = record::ShardState { expires_hlc, ..Default::default() };
            gc_time(&policy, &state, Hlc::from_millis(now_ms)).map(Hlc::millis)
        };
        assert_eq!((expiring(3_679_999), expiring(3_680_000)), (None, Some(3_600_000)), "once an hour");
    }

    #[test]
    fn an_empty_chunk_is_never_sealed() {
        let open = record::Chunk { id: 1, first_seq: 1, last_seq: 0, ..Default::default() };
        assert_eq!(choose(&Policy::default(), &open, &[], Hlc::from_millis(1 << 40)), vec![]);
    }

    #[test]
    fn a_chunk_of_many_small_events_is_sealed() {
        let policy = Policy { seal_events: 10, ..Policy::default() };
        for (first_seq, last_seq, sealed) in [(1, 9, false), (1, 10, true), (91, 99, false), (91, 100, true)] {
            let open = record::Chunk { id: 3, first_seq, last_seq, bytes: 1, ..Default::default() };
            let expected = if sealed { vec![Choice::Seal(ChunkId(3))] } else { vec![] };
            assert_eq!(choose(&policy, &open, &[], Hlc(0)), expected, "#{first_seq} to #{last_seq}");
        }
    }

    #[test]
    fn the_engine_is_flushed_when_the_log_is_large_and_grew_since() {
        for (bytes, flushed_at_bytes, expected, why) in [
            (800, 0, false, "as much as it may have"),
            (801, 0, true, "more"),
            (850, 801, false, "a follower needs it: flushing again does not help"),
            (900, 801, false, "it grew by less than an eighth of what it may have"),
            (901, 801, true, "by an eighth"),
            (801, 701, true, "it was cut, and is large again"),
            (u64::MAX, u64::MAX, true, "no sum overflows"),
        ] {
            assert_eq!(choose_flush(bytes, 800, flushed_at_bytes), expected, "{bytes}: {why}");
        }
    }
}
