//! Maintains [row files](crate::row_file): decides which one to write next, and writes it.
//!
//! New events are sorted into a file as soon as there are a few megabytes of them ([`unsorted`]), so that only the end
//! of the open chunk needs an index. Everything else is background work ([`choose`]): files are rewritten without erased,
//! expired and moved events, merged by size, and rebuilt from segments.

mod write;

use std::{
    collections::HashSet,
    ops::{Range, RangeInclusive},
    sync::Arc,
};

use galoo_proto::{Hlc, Keyspace, Seq, Token};

use crate::{
    Result,
    engine::Direction,
    erasure::Erasures,
    row_file::{PlayerCursor, RowFile, RowFiles},
    scan::Effort,
    view::{Source, View},
};

/// The maximum number of inputs to one merge. The merge holds a descriptor and a block of each.
const INPUTS_MAX: usize = 32;

/// Decides which files are merged.
#[derive(Clone, Copy)]
struct Sizes {
    /// A merge must multiply the size of its largest input by this much.
    growth: u64,
    /// Smaller files count as this large.
    input_bytes_min: u64,
    merged_bytes_max: u64,
}

impl Sizes {
    /// An event is rewritten once per fourfold growth of its file. A shard has about three files of each size, and a
    /// small shard three in total.
    const BUSY: Self = Self { growth: 4, input_bytes_min: 256 << 10, merged_bytes_max: 1 << 30 };
    /// A shard without new events ends up with one file of each size.
    const IDLE: Self = Self { growth: 2, input_bytes_min: 0, ..Self::BUSY };
    const SMALL: Self = Self { merged_bytes_max: 64 << 20, ..Self::BUSY };

    /// Returns the longest run of files that is worth merging, given their sizes in bytes.
    fn longest_run(self, sizes: &[u64]) -> Option<Range<usize>> {
        let mut chosen: Option<Range<usize>> = None;
        for start in 0..sizes.len() {
            let mut bytes = 0;
            let mut weight = 0;
            let mut weight_max = 0;
            for (end, size) in (start + 1..).zip(sizes[start..].iter().take(INPUTS_MAX)) {
                bytes += size;
                weight += self.input_bytes_min.max(*size);
                weight_max = self.input_bytes_min.max(*size).max(weight_max);
                let is_longer = end - start > chosen.as_ref().map_or(1, Range::len);
                if is_longer && bytes <= self.merged_bytes_max && weight >= self.growth * weight_max {
                    chosen = Some(start..end);
                }
            }
        }
        chosen
    }
}

/// The work of writing one row file.
#[derive(Clone, Debug)]
pub enum RowTask {
    /// Sorts the events with these sequence numbers, which are all in chunks or all in one segment.
    Build(RangeInclusive<u64>),
    /// Merges adjacent files, or rewrites a single one, without the events that are no longer visible.
    Merge(Vec<Arc<RowFile>>),
}

/// The newest events of a shard, which are in chunks and not yet in a row file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsorted {
    /// Their sequence numbers.
    pub seqs: RangeInclusive<u64>,
    /// Their estimated size in bytes.
    pub bytes: u64,
    /// Whether some of them are in a sealed chunk.
    pub has_sealed: bool,
}

impl Unsorted {
    /// Returns the number of events.
    pub fn events(&self) -> u64 {
        self.seqs.end() + 1 - self.seqs.start()
    }
}

/// Returns the events after a shard's last row file and last segment, if there are any.
pub fn unsorted(view: &View) -> Result<Option<Unsorted>> {
    let rows = view.files().rows();
    let sorted_seq = rows.files(view.keyspace()).last().map_or(0, |file| *file.seqs().end());
    let after = sorted_seq.max(rows.evicted_seq(view.keyspace()));
    let mut found: Option<Unsorted> = None;
    for source in view.sources_after(Seq(after))?.iter().rev().take_while(|source| matches!(source, Source::Chunk(_))) {
        let (first, last) = (source.first_seq().0.max(after + 1), source.last_seq().0);
        let later = found.unwrap_or(Unsorted { seqs: first..=last, bytes: 0, has_sealed: false });
        found = Some(Unsorted {
            seqs: first..=*later.seqs.end(),
            bytes: later.bytes + source.bytes() / source.rows().max(1) * (last + 1 - first),
            has_sealed: later.has_sealed || !view.grows(source),
        });
    }
    Ok(found)
}

/// Returns a shard's next background task: a merge, else a rewrite, else a build. May read row files to look for erased players.
///
/// `bytes_max` is the limit on the size of all the node's row files. `is_idle` is whether the shard has had no new
/// events for a while. Only erasures and deletions up to the time `due` cause a rewrite.
pub fn choose(view: &View, bytes_max: u64, is_idle: bool, due: Hlc) -> Result<Option<RowTask>> {
    let rows = view.files().rows();
    let sizes = if is_idle { Sizes::IDLE } else { Sizes::BUSY };
    if let Some(task) = choose_merge(rows, view.keyspace(), sizes, bytes_max) {
        return Ok(Some(task));
    }

    // The file that has gone longest without a check is first, so that a flow of erasures reaches every file.
    let hidden = view.erasures()?.until(due);
    let mut unchecked = rows.available(view.keyspace());
    unchecked.sort_by_cached_key(|file| file.clean_hlc());
    for file in unchecked {
        if file.visibility().tokens != view.range()
            || is_half_expired(&file, view)
            || hidden.deletes_in(file.seqs(), file.visibility().erased)
            || !stored_players(view, &file, (&hidden, due), |_| true, 1).is_empty()
        {
            return Ok(Some(RowTask::Merge(vec![file])));
        }
    }
    Ok(choose_gap(view, &rows.files(view.keyspace()), bytes_max)?.map(RowTask::Build))
}

/// Returns a shard's next merge of small files. These must go on while a task of [`choose`] takes minutes.
pub fn choose_small_merge(rows: &RowFiles, keyspace: Keyspace, bytes_max: u64) -> Option<RowTask> {
    choose_merge(rows, keyspace, Sizes::SMALL, bytes_max)
}

fn choose_merge(rows: &RowFiles, keyspace: Keyspace, sizes: Sizes, bytes_max: u64) -> Option<RowTask> {
    // Files are evicted whole, so none may take a large part of the limit.
    let sizes = Sizes { merged_bytes_max: sizes.merged_bytes_max.min(bytes_max / 8), ..sizes };
    let files = rows.available(keyspace);
    files.chunk_by(|left, right| left.seqs().end() + 1 == *right.seqs().start()).find_map(|adjacent| {
        let chosen = sizes.longest_run(&adjacent.iter().map(|file| file.bytes()).collect::<Vec<_>>())?;
        Some(RowTask::Merge(adjacent[chosen].to_vec()))
    })
}

/// Returns whether an estimated half or more of a file's events have expired. Segments are rewritten by the same rule.
fn is_half_expired(file: &RowFile, view: &View) -> bool {
    let from_ms = view.state().events_from_ms;
    let now_ms = view.hlc().millis().cast_signed();
    file.times().is_some_and(|(first, last)| {
        first < from_ms && first.saturating_add(last.min(now_ms).saturating_sub(first) / 2) < from_ms
    })
}

/// Returns the newest part of a chunk or a local segment that lacks a row file and has space for one.
///
/// A gap between files stems from a crash or from corruption, and is filled at the expense of older files. The gap
/// before the first file is filled only while a fifth of the limit stays free, so that no file is built to be evicted.
fn choose_gap(view: &View, files: &[Arc<RowFile>], bytes_max: u64) -> Result<Option<RangeInclusive<u64>>> {
    let used_bytes = view.files().rows().bytes();
    let end = unsorted(view)?.map_or(view.state().last_seq + 1, |unsorted| *unsorted.seqs.start());
    let starts = std::iter::once(1).chain(files.iter().map(|file| file.seqs().end() + 1));
    let ends = files.iter().map(|file| *file.seqs().start()).chain([end]);
    let gaps: Vec<_> = starts.zip(ends).map(|(start, next)| start..next.min(end)).collect();
    for gap in gaps.into_iter().rev().filter(|gap| !gap.is_empty()) {
        let Some(source) = view.sources()?.iter().find(|source| source.last_seq().0 + 1 >= gap.end) else { continue };
        // The size before compression is an upper bound of the file's size.
        let bytes = match source {
            Source::Chunk(chunk) => chunk.bytes,
            Source::Segment(segment) => segment.event_bytes,
        };
        let fits = if gap.start == 1 { used_bytes + bytes < bytes_max / 5 * 4 } else { bytes < bytes_max / 2 };
        if fits && view.cold_object(source).is_none() {
            return Ok(Some(gap.start.max(source.first_seq().0)..=gap.end - 1));
        }
    }
    Ok(None)
}

/// Returns up to `count_max` of the erased players that `is_wanted` accepts and whose hidden events may be in a file.
/// `hidden` must have all erasures up to the time `last`.
fn stored_players<'e>(
    view: &View,
    file: &Arc<RowFile>,
    (hidden, last): (&'e Erasures, Hlc),
    is_wanted: impl Fn(&str) -> bool,
    count_max: usize,
) -> Vec<&'e str> {
    let mut is_clean = true;
    let mut stored = Vec::new();
    for player in hidden.since(file.clean_hlc(), *file.seqs().start()) {
        if stored.len() >= count_max {
            break;
        }
        if !is_wanted(player) {
            is_clean = false;
        } else if has_hidden_events(view, file, hidden, player).unwrap_or_else(|failure| {
            view.files().rows().report(view.keyspace(), file, &failure);
            true
        }) {
            is_clean = false;
            stored.push(player);
        }
    }
    if is_clean {
        file.mark_clean(view.erased().min(last));
    }
    stored
}

fn has_hidden_events(view: &View, file: &RowFile, hidden: &Erasures, player: &str) -> Result<bool> {
    let effort = &Effort::unlimited();
    let open = view.files().rows().open(file, effort)?;
    let all = (i64::MIN, Seq(0))..=(i64::MAX, Seq(u64::MAX));
    let mut cursor = PlayerCursor::open(open, (Token::of(player), player), all, Direction::Forward, effort)?;
    while cursor.has_unread_blocks() {
        cursor.load(effort)?;
        while let Some(event) = cursor.pop()? {
            if hidden.hide(player, event.seq, event.time_ms) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Adds the erased players whose hidden events may be in a row file to `players`, including a file in progress. The
/// deletion of the other players' events is durable when this returns.
pub(super) fn add_stored_players(view: &View, players: &mut HashSet<String>) -> Result<()> {
    let hidden = view.erasures()?;
    let rows = view.files().rows();
    let (files, in_progress) = rows.fence(view.keyspace(), view.erased());
    players.extend(in_progress.iter().flat_map(|erased| hidden.since(*erased, 0)).map(str::to_owned));
    for file in files.iter() {
        let stored =
            stored_players(view, file, (&hidden, view.erased()), |player| !players.contains(player), usize::MAX);
        players.extend(stored.into_iter().map(str::to_owned));
    }
    // A replaced file that a power loss brought back would have no erasure entry to hide its events.
    if players.len() < hidden.len() { rows.remove_unlisted(view.keyspace()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn chosen(sizes_mib: &[u64], sizes: Sizes) -> Option<Range<usize>> {
        let sizes = Sizes { merged_bytes_max: 100 * MIB, ..sizes };
        sizes.longest_run(&sizes_mib.iter().map(|size| size * MIB).collect::<Vec<_>>())
    }

    #[test]
    fn a_merge_multiplies_the_size_of_its_largest_input() {
        assert_eq!(chosen(&[], Sizes::BUSY), None);
        assert_eq!(chosen(&[2, 2, 2], Sizes::BUSY), None);
        assert_eq!(chosen(&[9, 2, 2, 2, 2], Sizes::BUSY), Some(1..5));
        assert_eq!(chosen(&[8, 8, 8, 2, 2, 2, 2], Sizes::BUSY), Some(0..7), "one merge instead of two");
        assert_eq!(chosen(&[30, 30, 30, 30], Sizes::BUSY), None, "above the size limit");
        assert_eq!(chosen(&[0; 4], Sizes::BUSY), Some(0..4), "empty files");
        assert_eq!(chosen(&[1; 40], Sizes::BUSY), Some(0..INPUTS_MAX));
        assert_eq!(chosen(&[9, 2, 2], Sizes::IDLE), Some(1..3));
        assert_eq!(Sizes::IDLE.longest_run(&[200_000, 300]), None, "one event must not rewrite thousands");
    }

    #[test]
    fn files_and_rewrites_grow_logarithmically() {
        let mut sizes = Vec::new();
        let mut written = 0;
        let mut total = 0;
        for step in 0..1_000 {
            let size = MIB + step * 7_919 % 1_000 * 1_024;
            total += size;
            sizes.push(size);
            while let Some(run) = Sizes::BUSY.longest_run(&sizes) {
                let merged: u64 = sizes[run.clone()].iter().sum();
                written += merged;
                sizes.splice(run, [merged]);
            }
            assert!(sizes.len() <= 18, "{sizes:?}");
        }
        assert!(written <= 5 * total, "{written} bytes were rewritten for {total}");
    }
}
