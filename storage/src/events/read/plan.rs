//! Plans a read by player: assigns each sequence number to a row file if one covers it, and otherwise to its chunk or
//! segment. Inputs outside the read's times and sequence numbers are left out.

use std::{ops::RangeInclusive, sync::Arc};

use galoo_proto::{SegmentId, Seq, record};

use crate::{
    Error, Result,
    engine::Direction,
    row_file::{EarlierEvents, Position, RowFile},
    scan::{Column, Effort, EventFilter},
    view::{PlayerPage, Source, View, position_of},
};

/// A request for a page of events in the order (event time, seq).
#[derive(Clone, Copy)]
pub(crate) struct PageQuery<'q> {
    /// The events to read. It must name players.
    pub(crate) filter: &'q EventFilter,
    /// The columns that the events will fill. A page holds only the properties that they need.
    pub(crate) columns: &'q [Column],
    pub(crate) direction: Direction,
    /// The position of the previous page's last event.
    pub(crate) after: Option<Position>,
    pub(crate) limit: usize,
    /// The page ends once its events have this many bytes.
    pub(crate) bytes_max: usize,
}

impl PageQuery<'_> {
    /// Returns the time of a page's last event if the page is full, so that no event beyond that time belongs in it.
    pub(super) fn last_time(&self, page: &PlayerPage) -> Option<i64> {
        page.events.last().filter(|_| page.more || page.events.len() >= self.limit).map(|last| position_of(last).0)
    }
}

/// Selects the inputs of a plan.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inputs {
    /// A read of the newest events may omit those before the first row file. Listing their segments takes time in
    /// proportion to the shard's history.
    Recent,
    All,
    /// Leaves out the row files whose events are all in local segments.
    SegmentsFirst,
    WithoutRowFiles,
}

/// The inputs of a read, which may hold events that it asks for.
#[derive(Default)]
pub(crate) struct Plan<'v> {
    pub(crate) files: Vec<Arc<RowFile>>,
    /// The parts of chunks that no file covers. Each has its own first and last sequence number.
    pub(crate) chunks: Vec<record::Chunk>,
    /// The segments, each with its sequence numbers that no file covers.
    pub(crate) segments: Vec<(&'v Source, RangeInclusive<u64>)>,
    /// The latest time of the events that [`Inputs::Recent`] has omitted, in Unix milliseconds.
    pub(super) omitted_ms: Option<i64>,
}

/// The times and sequence numbers that a read asks for.
struct Bounds {
    times_ms: RangeInclusive<i64>,
    seqs: RangeInclusive<u64>,
}

impl Bounds {
    fn has_times(&self, (first_ms, last_ms): (i64, i64)) -> bool {
        *self.times_ms.start() <= last_ms && first_ms <= *self.times_ms.end()
    }

    /// Returns the part of `seqs` that the read asks for, unless it is empty.
    fn part_of(&self, seqs: &RangeInclusive<u64>) -> Option<RangeInclusive<u64>> {
        Some(*self.seqs.start().max(seqs.start())..=*self.seqs.end().min(seqs.end())).filter(|part| !part.is_empty())
    }
}

impl Plan<'_> {
    /// Adds the part of a chunk that is in `gap`. The part does not depend on the read, because reads share its index.
    fn add_chunk(&mut self, chunk: &record::Chunk, gap: &RangeInclusive<u64>, bounds: &Bounds) {
        let first_seq = chunk.first_seq.max(*gap.start());
        let last_seq = chunk.last_seq.min(*gap.end());
        if bounds.part_of(&(first_seq..=last_seq)).is_some() && bounds.has_times((chunk.time_min_ms, chunk.time_max_ms))
        {
            self.chunks.push(record::Chunk { first_seq, last_seq, ..*chunk });
        }
    }
}

impl View {
    /// Returns the visible positions that a query asks for, or `None` if there are none.
    pub(crate) fn positions(&self, query: &PageQuery<'_>) -> Option<RangeInclusive<Position>> {
        let time_ms = &query.filter.time_ms;
        let mut first = (time_ms.start.max(self.times_ms.start), Seq(0));
        let mut last = (time_ms.end.min(self.times_ms.end).checked_sub(1)?, Seq(u64::MAX));
        match (query.after, query.direction) {
            (None, _) => {}
            (Some((time_ms, Seq(u64::MAX))), Direction::Forward) => {
                first = first.max((time_ms.checked_add(1)?, Seq(0)))
            }
            (Some((time_ms, seq)), Direction::Forward) => first = first.max((time_ms, Seq(seq.0 + 1))),
            (Some((time_ms, Seq(0))), Direction::Backward) => last = last.min((time_ms.checked_sub(1)?, Seq(u64::MAX))),
            (Some((time_ms, seq)), Direction::Backward) => last = last.min((time_ms, Seq(seq.0 - 1))),
        }
        (first <= last).then_some(first..=last)
    }

    /// Plans a query. With limited `effort`, fails with [`Error::Cancelled`] instead of listing chunks and segments.
    pub(super) fn plan(&self, query: &PageQuery<'_>, inputs: Inputs, effort: &Effort) -> Result<Plan<'_>> {
        let mut plan = Plan::default();
        let Some(positions) = self.positions(query) else { return Ok(plan) };
        let seqs = *query.filter.seqs.start()..=self.state.last_seq.min(*query.filter.seqs.end());
        let bounds = Bounds { times_ms: positions.start().0..=positions.end().0, seqs };

        // A file that a newer view has written may lack events that this view sees.
        let listed = self.row_files().filter(|_| inputs != Inputs::WithoutRowFiles).unwrap_or_default();
        let visibility = self.visibility();
        let mut gaps = Vec::new();
        let mut next = 1;
        for file in listed.iter().filter(|file| !file.is_withdrawn() && file.visibility().includes(&visibility)) {
            let seqs = file.seqs();
            if inputs == Inputs::SegmentsFirst && self.local_segment_count(&seqs, effort)?.is_some() {
                continue;
            }
            if next < *seqs.start() {
                gaps.push(next..=(seqs.start() - 1).min(self.state.last_seq));
            }
            next = seqs.end() + 1;
            if bounds.part_of(&seqs).is_some() && file.times().is_some_and(|times| bounds.has_times(times)) {
                plan.files.push(file.clone());
            }
        }
        let has_files = next > 1;
        gaps.push(next..=self.state.last_seq);

        for gap in gaps {
            let Some(wanted) = bounds.part_of(&gap) else { continue };
            // The usual gap is the end of the open chunk, which needs no other record.
            if let Some(open) = self.state.open.as_ref().filter(|open| open.first_seq <= *gap.start()) {
                plan.add_chunk(open, &gap, &bounds);
                continue;
            }
            if has_files && *gap.start() == 1 {
                let time_max_ms = self.earlier_time_max(*gap.end(), effort)?;
                if time_max_ms < *bounds.times_ms.start() {
                    continue;
                }
                if inputs == Inputs::Recent && query.direction == Direction::Backward {
                    plan.omitted_ms = Some(time_max_ms);
                    continue;
                }
            }

            for source in self.sources_of(&wanted, effort)? {
                match source {
                    Source::Chunk(chunk) => plan.add_chunk(chunk, &gap, &bounds),
                    Source::Segment(_) if source.rows() > 0 && bounds.has_times(source.times()) => {
                        plan.segments.push((source, wanted.clone()));
                    }
                    Source::Segment(_) => {}
                }
            }
        }
        Ok(plan)
    }

    /// Returns the chunks and segments that have any of `seqs`.
    fn sources_of(&self, seqs: &RangeInclusive<u64>, effort: &Effort) -> Result<&[Source]> {
        let sources = if effort.may_block() { self.sources()? } else { return Err(Error::Cancelled) };
        let sources = &sources[sources.partition_point(|source| source.last_seq().0 < *seqs.start())..];
        Ok(&sources[..sources.partition_point(|source| source.first_seq().0 <= *seqs.end())])
    }

    /// Returns the number of segments that have any of `seqs`, or `None` if one is cold or a chunk has some.
    pub(super) fn local_segment_count(&self, seqs: &RangeInclusive<u64>, effort: &Effort) -> Result<Option<usize>> {
        let is_local_segment = |source: &Source| match source {
            Source::Segment(record) => !self.files.is_cold(self.keyspace, SegmentId(record.id)),
            Source::Chunk(_) => false,
        };
        let sources = self.sources_of(seqs, effort)?;
        Ok(sources.iter().all(is_local_segment).then_some(sources.len()))
    }

    /// Returns an upper bound of the event times up to `last_seq`, which precedes the first row file.
    fn earlier_time_max(&self, last_seq: u64, effort: &Effort) -> Result<i64> {
        let rows = self.files.rows();
        let visibility = self.visibility();
        let is_valid =
            |earlier: &EarlierEvents| earlier.last_seq == last_seq && earlier.visibility.includes(&visibility);
        if let Some(earlier) = rows.earlier(self.keyspace).filter(is_valid) {
            return Ok(earlier.time_max_ms);
        }
        let sources = self.sources_of(&(0..=last_seq), effort)?.iter();
        let time_max_ms = sources.filter(|source| source.rows() > 0).map(|source| source.times().1).max();
        let time_max_ms = time_max_ms.unwrap_or(i64::MIN);
        rows.set_earlier(self.keyspace, EarlierEvents { last_seq, time_max_ms, visibility });
        Ok(time_max_ms)
    }
}
