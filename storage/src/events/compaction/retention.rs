//! Event retention: hides events before a cutoff time and reclaims their storage.
//!
//! The leader advances the cutoff with a replicated command ([`events_from`]), so all replicas hide the same events at
//! the same log index. Each replica then reclaims space independently. It drops a fully expired chunk or segment
//! ([`commit_drop`]), rewrites a mostly expired segment, and omits expired events from merges. Events stay on disk
//! until every rollup has materialized them.
//!
//! Dropped chunks and segments leave a segment record without a file that spans their sequence numbers, so that a real
//! gap is always detected (INV-S4).

use std::{ops::Range, sync::Arc};

use galoo_proto::{ChunkId, Hlc, RollupId, SegmentId, Seq, record};
use prost::Message;

use crate::{
    Result,
    engine::{Engine, Family, WriteBatch},
    key,
    rollup::maintain::{corrections, pending_erasure, watermark},
    segment::{FORMAT_VERSION_INITIAL, RetainFilter},
    view::{Source, View},
};

/// The minimum step of the retention cutoff. Each step costs a replicated command.
const STEP_MS_MIN: u64 = 1_000;
/// The maximum step of the retention cutoff.
const STEP_MS_MAX: u64 = 3_600_000;

/// Returns a shard's new retention cutoff in Unix milliseconds, or `None` if it should not advance yet. Called on the
/// leader.
///
/// The cutoff trails `now` by `retention_ms`. It advances in steps of 1% of that, and only if older events exist.
pub fn events_from(retention_ms: u64, view: &View, now: Hlc) -> Result<Option<i64>> {
    let sources = view.sources()?.iter().filter(|source| source.rows() > 0);
    let oldest_ms = sources.map(|source| source.times().0).min();
    Ok(next_from(retention_ms, view.state().events_from_ms, oldest_ms, now))
}

/// Returns the smallest amount by which the retention cutoff advances.
pub(crate) fn step_ms(retention_ms: u64) -> i64 {
    (retention_ms / 100).clamp(STEP_MS_MIN, STEP_MS_MAX).cast_signed()
}

fn next_from(retention_ms: u64, from_ms: i64, oldest_ms: Option<i64>, now: Hlc) -> Option<i64> {
    let to_ms = i64::try_from(now.millis().checked_sub(retention_ms)?).ok()?;
    let step_ms = step_ms(retention_ms);
    (to_ms >= from_ms.saturating_add(step_ms) && oldest_ms? < to_ms).then_some(to_ms)
}

/// Returns the sequence number up to which all of the shard's rollups are materialized.
///
/// Returns 0 while a rollup has pending erasures or deletions, because applying them needs the events.
pub fn materialized_seq(view: &View) -> Result<u64> {
    if pending_erasure::has_pending_erasures(view)? || corrections::pending_events(view, &view.rollups()?)? > 0 {
        return Ok(0);
    }
    let mut materialized = u64::MAX;
    for rollup in view.rollups()?.iter() {
        materialized = materialized.min(watermark::of(view, RollupId(rollup.id))?.seq);
    }
    Ok(materialized)
}

/// Returns the filter for rewriting a shard's segments up to `through`.
///
/// It retains only visible events, unless a rollup still needs events in that range, in which case it retains all.
pub fn retain_filter(view: &View, through: Seq) -> Result<RetainFilter> {
    if through.0 > materialized_seq(view)? {
        return Ok(RetainFilter::ALL);
    }
    let hidden = Some((view.last_hidden(), view.erasures()?));
    Ok(RetainFilter { from_ms: view.state().events_from_ms, tokens: view.range(), hidden })
}

/// A step that reclaims the space of expired events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExpiryAction {
    /// Drop the sources in this index range, whose events have all expired.
    Drop(Range<usize>),
    /// Rewrite this segment, in which an estimated half or more of the events have expired.
    Rewrite(Arc<record::Segment>),
}

/// Returns the next step to reclaim events before `from_ms`, if any.
///
/// `sources` are the shard's sources in sequence order, without the open chunk. Events after `materialized_seq` are
/// kept because a rollup has not materialized them. `now_ms` is the shard's time and caps event times, so that an event
/// dated in the future does not delay the rewrite of its segment.
///
/// An expired chunk that follows a live chunk stays until both are in a segment. Segments are built from adjacent
/// chunks and merged with adjacent segments, so a dropped range must never lie between chunks.
pub fn choose_expired(sources: &[Source], from_ms: i64, materialized_seq: u64, now_ms: i64) -> Option<ExpiryAction> {
    let is_read = |source: &Source| source.last_seq().0 > materialized_seq || source.times().1 >= from_ms;
    let first_read = sources.iter().position(|source| matches!(source, Source::Chunk(_)) && is_read(source));
    let sources = &sources[..first_read.unwrap_or(sources.len())];
    let is_counted = |source: &Source| source.last_seq().0 <= materialized_seq;
    let is_gone = |source: &Source| source.rows() == 0;
    let is_old = |source: &Source| is_counted(source) && source.times().1 < from_ms;
    if let Some(first) = sources.iter().position(|source| is_old(source) && !is_gone(source)) {
        let mut taken = first..first + 1;
        while taken.start > 0 && (is_gone(&sources[taken.start - 1]) || is_old(&sources[taken.start - 1])) {
            taken.start -= 1;
        }
        while sources.get(taken.end).is_some_and(|source| is_gone(source) || is_old(source)) {
            taken.end += 1;
        }
        return Some(ExpiryAction::Drop(taken));
    }
    let half_old = |source: &Source| {
        let Source::Segment(segment) = source else { return None };
        let (first, last) = source.times();
        // Assume that events are spread evenly over the segment's time range.
        let half = first.saturating_add(last.min(now_ms).saturating_sub(first) / 2);
        let is_half_old = !is_gone(source) && is_counted(source) && first < from_ms && half < from_ms;
        is_half_old.then(|| ExpiryAction::Rewrite(segment.clone()))
    };
    sources.iter().find_map(half_old)
}

/// Atomically replaces adjacent sources with a segment record without a file, and returns the segments whose files are
/// now unreferenced.
///
/// Returns `None` and changes nothing if a source has changed or no longer exists. Must run on the apply thread, which
/// is the shard's only writer.
pub fn commit_drop(engine: &Arc<dyn Engine>, view: &View, sources: &[Source]) -> Result<Option<Vec<record::Segment>>> {
    let keyspace = view.keyspace();
    let mut batch = WriteBatch::default();
    let mut segments = Vec::new();
    let mut gone = record::Segment { version: FORMAT_VERSION_INITIAL, ..Default::default() };
    for source in sources {
        let (key, row, chunks) = match source {
            Source::Chunk(chunk) => {
                let id = ChunkId(chunk.id);
                batch.delete_range(Family::Chunks, key::chunk_rows(keyspace, id));
                (key::chunk(keyspace, id), chunk.encode_to_vec(), (chunk.id, chunk.id))
            }
            Source::Segment(segment) => {
                segments.push(record::Segment::clone(segment));
                let id = SegmentId(segment.id);
                (key::segment(keyspace, id), segment.encode_to_vec(), (segment.first_chunk, segment.last_chunk))
            }
        };
        if engine.get(Family::Meta, &key)? != Some(row) {
            return Ok(None);
        }
        batch.delete(Family::Meta, key);
        if gone.gone == 0 {
            (gone.first_chunk, gone.first_seq) = (chunks.0, source.first_seq().0);
            gone.id = if let Source::Segment(segment) = source { segment.id } else { chunks.0 };
        }
        (gone.last_chunk, gone.last_seq) = (chunks.1, source.last_seq().0);
        gone.gone += source.rows() + source.gone();
    }
    let span = gone.last_seq + 1 - gone.first_seq;
    assert!(gone.gone == span, "INV-S5: dropped {} events, expected {span}", gone.gone);
    batch.put(Family::Meta, key::segment(keyspace, SegmentId(gone.id)), gone.encode_to_vec());
    engine.write(batch)?;
    segments.retain(crate::segment::has_file);
    Ok(Some(segments))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_advances_in_steps_and_only_while_events_remain() {
        let next = |from_ms, oldest_ms, now_ms| next_from(1_000_000, from_ms, oldest_ms, Hlc::from_millis(now_ms));
        assert_eq!(next(0, Some(5), 999_999), None, "younger than its retention");
        assert_eq!(next(0, Some(5), 1_009_999), None, "less than a hundredth of it");
        assert_eq!(next(0, Some(5), 1_010_000), Some(10_000));
        assert_eq!(next(0, Some(10_000), 1_010_000), None, "nothing is old enough");
        assert_eq!(next(0, None, 1_010_000), None, "nothing is there");
        assert_eq!(next(10_000, Some(5), 1_019_999), None);
        assert_eq!(next(10_000, Some(5), 1_020_000), Some(20_000));
    }

    fn segment(seqs: Range<u64>, rows: u64, time_min_ms: i64, time_max_ms: i64) -> Source {
        let span = seqs.end - seqs.start;
        Source::Segment(Arc::new(record::Segment {
            first_seq: seqs.start,
            last_seq: seqs.end - 1,
            rows,
            gone: span - rows,
            time_min_ms,
            time_max_ms,
            ..Default::default()
        }))
    }

    #[test]
    fn adjacent_expired_sources_are_dropped_once_materialized() {
        let gone = segment(1..5, 0, 0, 9);
        let sources = [gone.clone(), segment(5..7, 2, 3, 9), segment(7..9, 2, 0, 8), segment(9..11, 2, 5, 20), gone];
        let choose = |from_ms, materialized| choose_expired(&sources, from_ms, materialized, i64::MAX);
        let rewrite = |position: usize| match &sources[position] {
            Source::Segment(segment) => Some(ExpiryAction::Rewrite(segment.clone())),
            Source::Chunk(_) => None,
        };
        assert_eq!(choose(8, u64::MAX), rewrite(1), "most of it is too old");
        assert_eq!(choose(6, u64::MAX), rewrite(2), "half of another's time is not over");
        assert_eq!(choose(9, u64::MAX), Some(ExpiryAction::Drop(2..3)));
        assert_eq!(choose(10, u64::MAX), Some(ExpiryAction::Drop(0..3)), "with those that went before");
        assert_eq!(choose(10, 7), Some(ExpiryAction::Drop(0..2)), "a rollup lacks the others");
        assert_eq!(choose(10, 5), None);
        assert_eq!(choose(0, u64::MAX), None);
        assert_eq!(choose(21, u64::MAX), Some(ExpiryAction::Drop(0..5)));
        assert_eq!(choose_expired(&sources[..1], 100, u64::MAX, i64::MAX), None, "nothing is left to drop");
    }

    /// One event from a skewed clock must not keep the rest of its segment forever.
    #[test]
    fn a_future_event_does_not_block_expiry_of_its_segment() {
        let sources = [segment(1..9, 8, 0, 1_000_000)];
        assert_eq!(choose_expired(&sources, 50, u64::MAX, i64::MAX), None);
        assert!(matches!(choose_expired(&sources, 51, u64::MAX, 100), Some(ExpiryAction::Rewrite(_))));
        assert_eq!(choose_expired(&sources, 50, u64::MAX, 100), None, "half of its time is not over");
    }

    /// A dropped chunk between two live chunks would prevent them from being built or merged into one segment.
    #[test]
    fn a_chunk_between_live_chunks_is_not_dropped() {
        let chunk = |id: u64, time_max_ms| {
            Source::Chunk(record::Chunk { id, first_seq: id, last_seq: id, time_max_ms, ..Default::default() })
        };
        let old = segment(1..2, 1, 0, 5);
        let sources = [old, chunk(2, 5), chunk(3, 20), chunk(4, 5)];
        assert_eq!(choose_expired(&sources, 10, u64::MAX, 100), Some(ExpiryAction::Drop(0..2)));
        assert_eq!(choose_expired(&sources[2..], 10, u64::MAX, 100), None);
        assert_eq!(choose_expired(&sources[1..], 10, 1, 100), None, "a rollup lacks the first");
        assert_eq!(choose_expired(&sources, 30, u64::MAX, 100), Some(ExpiryAction::Drop(0..4)));
    }
}
