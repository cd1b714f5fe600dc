//! Size-tiered merging of adjacent segments. A merge runs in the background and commits in one atomic write.
//!
//! The input files stay on disk until neither crash recovery nor a live snapshot can reference them ([`RetiredFiles`]).

use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use galoo_proto::{Keyspace, SegmentId, ShardId, record};
use prost::Message;

use super::Policy;
use crate::{
    Error, Result,
    engine::{Engine, Family, WriteBatch},
    key,
    scan::Step,
    segment::{Layout, RetainFilter, SegmentFiles, has_file, merge},
};

/// The number of adjacent segments that triggers a merge on a shard with writes.
const FAN_IN: usize = 8;
/// The maximum number of inputs to one merge.
const INPUTS_MAX: usize = 64;
/// The number of low bits of a segment id that hold its first chunk's id. See [`merged_id`].
const CHUNK_BITS: u32 = 36;
/// The number of high bits of a segment id that hold the low bits of its generation.
const GENERATION_LOW_BITS: u32 = 16;
/// The largest generation that fits into a segment id.
const GENERATION_MAX: u64 = u64::MAX >> CHUNK_BITS;

/// How aggressively segments are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeMode {
    /// Merge at least eight adjacent segments, small ones first, if the result is at least twice the size of the
    /// largest input. An event is thus rewritten at most once per doubling of its segment.
    WhenMany,
    /// Merge as few as two segments under the same condition, so that an idle shard ends up with few files.
    WhenIdle,
    /// Merge any adjacent segments that fit within the size limit.
    Always,
}

/// Returns the index range of the segments to merge next, if any. `segments` are one shard's, in sequence order.
pub fn choose_merge(policy: &Policy, segments: &[record::Segment], eagerness: MergeMode) -> Option<Range<usize>> {
    let most = policy.merged_bytes_max;
    // The longest run from `start` that fits the limits and whose segments are each smaller than `bytes_limit`.
    // Segments without a file are included.
    let run = |start: usize, bytes_limit: u64| {
        let mut bytes = 0;
        let fits = segments[start..].iter().take(INPUTS_MAX).take_while(|segment| {
            bytes += segment.event_bytes;
            segment.event_bytes < bytes_limit && bytes <= most
        });
        start..start + fits.count()
    };
    let files = |run: &Range<usize>| segments[run.clone()].iter().filter(|segment| has_file(segment)).count();
    let runs = |bytes_limit: u64| (0..segments.len()).map(move |start| run(start, bytes_limit));
    let doubles = |run: &Range<usize>| {
        let bytes = || segments[run.clone()].iter().map(|segment| segment.event_bytes);
        bytes().sum::<u64>() >= bytes().max().unwrap_or_default().saturating_mul(2)
    };
    let parts = |run: Range<usize>| (run.start..run.end).rev().map(move |last| run.start..last + 1);
    match eagerness {
        MergeMode::Always => runs(most).find(|run| files(run) >= 2),
        MergeMode::WhenMany => {
            let smaller = |size: &u64| Some(size / FAN_IN as u64).filter(|size| *size >= policy.segment_bytes_min);
            let mut sizes: Vec<_> = std::iter::successors(Some(most), smaller).collect();
            sizes.reverse();
            // A tier includes all smaller segments, so a count alone would rewrite a large one for every seven new ones.
            sizes.into_iter().flat_map(runs).flat_map(parts).find(|run| files(run) >= FAN_IN && doubles(run))
        }
        MergeMode::WhenIdle => runs(most).flat_map(parts).find(|run| files(run) >= 2 && doubles(run)),
    }
}

/// Returns the id of the segment that replaces `segments`. Files and caches rely on ids never being reused.
///
/// A segment built from chunks has generation 0, and a merged one has one more than the highest of its inputs. The
/// record of dropped events keeps its generation, so with retention it can rise throughout a shard's life.
///
/// | Bits | Content |
/// |---|---|
/// | 0 to 35 | The id of the first chunk |
/// | 36 to 47 | The generation's high 12 bits, which are 0 in the ids that versions 0.1.0 and 0.2.0 assign |
/// | 48 to 63 | The generation's low 16 bits |
///
/// Only this function interprets the bits.
fn merged_id(segments: &[record::Segment]) -> Result<SegmentId> {
    let low_shift = u64::BITS - GENERATION_LOW_BITS;
    let generation_of = |segment: &record::Segment| {
        let high = (segment.id >> CHUNK_BITS) & (GENERATION_MAX >> GENERATION_LOW_BITS);
        high << GENERATION_LOW_BITS | segment.id >> low_shift
    };
    let generation = segments.iter().map(generation_of).max().expect("a merge has an input") + 1;
    let chunk = segments[0].first_chunk;
    if generation > GENERATION_MAX || chunk >> CHUNK_BITS > 0 {
        return Err(Error::Engine(format!(
            "no segment id is left for generation {generation} of chunk {chunk}; the limits are {GENERATION_MAX} \
             generations and 2^{CHUNK_BITS} - 1 chunks: export the game and import it into a new one"
        )));
    }
    Ok(SegmentId(generation << low_shift | (generation >> GENERATION_LOW_BITS) << CHUNK_BITS | chunk))
}

/// Merges the events that `retain` retains from adjacent segments into a new file, and returns its record.
///
/// Calls `throttle` regularly with the size that the written events had in chunks, and returns `None` if `throttle`
/// cancels. No record references the file until [`commit_merge`]. No file is left if no event is retained.
pub fn merge_segments(
    files: &SegmentFiles,
    shard: ShardId,
    keyspace: Keyspace,
    segments: &[record::Segment],
    layout: Layout,
    retain: &RetainFilter,
    throttle: &mut dyn FnMut(usize) -> Step,
) -> Result<Option<record::Segment>> {
    if segments.is_empty() {
        return Ok(None);
    }
    let id = merged_id(segments)?;
    // Bypass the cache, because the input files are about to be deleted.
    let open = |segment: &record::Segment| files.open_uncached(shard, keyspace, segment);
    merge(segments, &open, (&files.path(keyspace, id), id), layout, retain, throttle)
}

/// Atomically replaces the input segments with the merged segment.
///
/// Returns false and changes nothing if an input has changed or no longer exists. Must run on the apply thread, which
/// is the shard's only writer.
pub fn commit_merge(
    engine: &Arc<dyn Engine>,
    keyspace: Keyspace,
    segments: &[record::Segment],
    merged: &record::Segment,
) -> Result<bool> {
    let mut batch = WriteBatch::default();
    let mut next = merged.first_seq;
    for segment in segments {
        let key = key::segment(keyspace, SegmentId(segment.id));
        if engine.get(Family::Meta, &key)? != Some(segment.encode_to_vec()) {
            return Ok(false);
        }
        assert!(segment.first_seq == next, "INV-S5: segment starts at #{}, expected #{next}", segment.first_seq);
        next = segment.last_seq + 1;
        batch.delete(Family::Meta, key);
    }
    let rows = merged.rows + merged.gone;
    let span = next - merged.first_seq;
    assert!(rows == span && next == merged.last_seq + 1, "INV-S5: merged {rows} events, expected {span}");
    batch.put(Family::Meta, key::segment(keyspace, SegmentId(merged.id)), merged.encode_to_vec());
    engine.write(batch)?;
    Ok(true)
}

/// The total size of retired files, in bytes, that justifies an engine flush so that they can be deleted.
const FLUSH_BYTES: u64 = 256 << 20;
/// How long retired files wait for an unrelated flush before they request one.
const FLUSH_DELAY: Duration = Duration::from_secs(60);

/// Segment files that no record references any more and that await deletion.
#[derive(Debug, Default)]
pub struct RetiredFiles {
    files: Vec<RetiredFile>,
}

#[derive(Debug)]
struct RetiredFile {
    keyspace: Keyspace,
    segment: SegmentId,
    bytes: u64,
    /// Snapshots taken before this mark may still reference the file.
    mark: u64,
    since: Instant,
    /// Whether the removal of the file's record is durable.
    flushed: bool,
}

impl RetiredFiles {
    /// Retires the files of segments whose records were just removed.
    pub fn add(&mut self, engine: &dyn Engine, keyspace: Keyspace, segments: &[record::Segment], now: Instant) {
        let mark = engine.snapshot_mark();
        self.files.extend(segments.iter().filter(|segment| has_file(segment)).map(|segment| RetiredFile {
            keyspace,
            segment: SegmentId(segment.id),
            bytes: segment.file_bytes,
            mark,
            since: now,
            flushed: false,
        }));
    }

    /// Returns the number of files that await deletion.
    pub fn len(&self) -> usize {
        self.files.len()
    }

    /// Returns the total size of the files that await deletion, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Returns whether no file awaits deletion.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Returns whether any file awaits an engine flush.
    pub fn has_unflushed(&self) -> bool {
        self.files.iter().any(|file| !file.flushed)
    }

    /// Returns whether the engine should be flushed so that retired files can be deleted.
    pub fn wants_flush(&self, now: Instant) -> bool {
        let unflushed = || self.files.iter().filter(|file| !file.flushed);
        let bytes: u64 = unflushed().map(|file| file.bytes).sum();
        bytes >= FLUSH_BYTES || unflushed().any(|file| now.duration_since(file.since) >= FLUSH_DELAY)
    }

    /// Records the completion of an engine flush that started when `count` files were retired.
    ///
    /// Checking the persisted state of a single row is not enough: a flush in progress may still persist an older
    /// version of it.
    pub fn flushed(&mut self, count: usize) {
        self.files.iter_mut().take(count).for_each(|file| file.flushed = true);
    }

    /// Deletes the files that neither crash recovery nor a live snapshot can reference, and returns their number.
    ///
    /// # Errors
    /// The last failed deletion. Files that could not be deleted stay retired.
    pub fn sweep(&mut self, engine: &dyn Engine, files: &SegmentFiles) -> Result<usize> {
        let before = self.files.len();
        let mut failed = Ok(());
        self.files.retain(|file| {
            let mut waits = !file.flushed || engine.has_snapshot_before(file.mark);
            if !waits && let Err(failure) = files.remove(file.keyspace, file.segment) {
                (waits, failed) = (true, Err(failure));
            }
            waits
        });
        failed.map(|()| before - self.files.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(bytes: &[u64], eagerness: MergeMode) -> Option<Range<usize>> {
        let policy = Policy { segment_bytes_min: 4, merged_bytes_max: 256, ..Policy::default() };
        let segments: Vec<_> = bytes
            .iter()
            .map(|bytes| record::Segment { rows: *bytes, event_bytes: *bytes, ..Default::default() })
            .collect();
        choose_merge(&policy, &segments, eagerness)
    }

    #[test]
    fn eight_adjacent_segments_of_one_size_tier_are_merged() {
        let when_many = |bytes: &[u64]| chosen(bytes, MergeMode::WhenMany);
        assert_eq!(when_many(&[]), None);
        assert_eq!(when_many(&[1; 7]), None);
        assert_eq!(when_many(&[1; 8]), Some(0..8));
        assert_eq!(when_many(&[&[200, 200][..], &[3; 9]].concat()), Some(2..11), "the large ones stay");
        assert_eq!(when_many(&[&[3; 4][..], &[200], &[3; 4]].concat()), None, "also between small ones");
        assert_eq!(when_many(&[&[200][..], &[3; 7]].concat()), None, "and before them");
        assert_eq!(when_many(&[&[21][..], &[3; 7]].concat()), Some(0..8), "unless the merge doubles them");
        assert_eq!(when_many(&[&[3; 4][..], &[256], &[3; 4]].concat()), None, "a full one is never merged");
        assert_eq!(when_many(&[&[31; 8][..], &[3; 8]].concat()), Some(8..16), "small ones first");
        assert_eq!(when_many(&[31; 8]), Some(0..8));
        assert_eq!(when_many(&[33; 8]), None, "too many bytes");
        assert_eq!(when_many(&[1; 100]), Some(0..64));
    }

    /// A rewrite also restarts a segment's wait for cold storage.
    #[test]
    fn steady_writes_do_not_keep_rewriting_a_large_segment() {
        const BUILDS: usize = 2_000;
        let policy = Policy::default();
        let segment = |event_bytes| record::Segment { rows: 1, event_bytes, ..Default::default() };
        for sizes_kib in [&[100][..], &[4_096], &[16_384], &[1, 1, 1, 1, 1, 1, 3_000], &[10, 900, 30, 9_000, 200]] {
            let mut segments = Vec::new();
            let mut built_bytes = 0;
            let mut merged_bytes = 0;
            for kib in sizes_kib.iter().cycle().take(BUILDS) {
                built_bytes += kib << 10;
                segments.push(segment(kib << 10));
                while let Some(run) = choose_merge(&policy, &segments, MergeMode::WhenMany) {
                    let bytes: u64 = segments.drain(run.clone()).map(|input| input.event_bytes).sum();
                    merged_bytes += bytes;
                    segments.insert(run.start, segment(bytes));
                }
                let files_max = 24 + built_bytes / (32 << 20);
                assert!(segments.len() as u64 <= files_max, "{sizes_kib:?}: {} files", segments.len());
            }
            assert!(merged_bytes <= 6 * built_bytes, "{sizes_kib:?}: {} rewrites", merged_bytes / built_bytes);
        }
    }

    #[test]
    fn idle_merges_at_least_double_the_segment_size() {
        let idle = |bytes: &[u64]| chosen(bytes, MergeMode::WhenIdle);
        assert_eq!(idle(&[40; 5]), Some(0..5));
        assert_eq!(idle(&[100, 50, 49]), None, "the large one would be written again for little");
        assert_eq!(idle(&[100, 50, 50]), Some(0..3));
        assert_eq!(idle(&[100, 1, 1, 3]), Some(1..3), "small ones, and not the larger one beside them");
        assert_eq!(idle(&[100, 0, 20]), None);
        assert_eq!(idle(&[200, 60, 60, 200]), Some(1..3), "what fits together");
        // An event is rewritten at most once per doubling of its segment.
        let mut segments: Vec<(u64, u32)> = Vec::new();
        for _ in 0..256 {
            segments.push((1, 0));
            while let Some(run) = idle(&segments.iter().map(|(bytes, _)| *bytes).collect::<Vec<_>>()) {
                let merged: Vec<_> = segments.drain(run.clone()).collect();
                let bytes = merged.iter().map(|(bytes, _)| bytes).sum();
                let times = merged.iter().map(|(_, times)| times + 1).max().unwrap_or_default();
                segments.insert(run.start, (bytes, times));
            }
            assert!(segments.len() <= 8, "{segments:?}");
            assert!(segments.iter().all(|(bytes, times)| *times <= bytes.ilog2()), "{segments:?}");
        }
    }

    #[test]
    fn mode_always_merges_any_segments_within_the_size_limit() {
        let always = |bytes: &[u64]| chosen(bytes, MergeMode::Always);
        assert_eq!(always(&[100]), None);
        assert_eq!(always(&[100, 156]), Some(0..2));
        assert_eq!(always(&[100, 157, 99, 100]), Some(1..3));
        assert_eq!(always(&[256, 1, 256]), None);
        assert_eq!(always(&[100, 0]), None, "where nothing is left there is nothing to merge");
        assert_eq!(always(&[0, 100, 0, 100]), Some(0..4));
    }

    #[test]
    fn a_merged_segment_gets_a_distinct_id() {
        let segment = |id, first_chunk| record::Segment { id, first_chunk, ..Default::default() };
        let once = merged_id(&[segment(3, 3), segment(7, 7)]).expect("fits");
        let twice = merged_id(&[segment(once.0, 3), segment(9, 9)]).expect("fits");
        assert_eq!((once.0, twice.0), ((1 << 48) + 3, (2 << 48) + 3));
        assert_eq!(merged_id(&[segment(0xffff << 48 | 3, 3)]).expect("fits").0, (1 << 36) + 3);
        let mixed = [segment(0xffff << 48 | 3, 3), segment(1 << 36 | 7, 7)];
        assert_eq!(merged_id(&mixed).expect("fits").0, (1 << 48) + (1 << 36) + 3, "the second has more generations");
    }

    #[test]
    fn repeated_rewrites_never_reuse_an_id() {
        let mut segments = [record::Segment { id: 3, first_chunk: 3, ..Default::default() }];
        let mut used = std::collections::HashSet::from([3]);
        for rewrite in 1..200_000 {
            segments[0].id = merged_id(&segments).expect("fits").0;
            assert!(used.insert(segments[0].id), "rewrite {rewrite}");
        }
    }

    #[test]
    fn exhausted_segment_ids_are_an_error() {
        for (id, first_chunk) in [(u64::MAX << 36 | 3, 3), (1 << 36, 1 << 36)] {
            let error = merged_id(&[record::Segment { id, first_chunk, ..Default::default() }]).expect_err("is full");
            assert!(error.to_string().contains("no segment id is left"), "{error}");
        }
    }
}
