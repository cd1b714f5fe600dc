//! Paginated reads of one player's events in time order, reading only as much of each input as the page needs.
//!
//! Most pages come from row files and chunks alone ([`super::timeline`]). This module adds the events of the segments
//! that no row file covers.
//!
//! Segments overlap in time, and so do a player's events in them. The scan tracks each segment's unread time range, and
//! always continues with the range that starts earliest in the scan's direction. It first reads only the timestamps to
//! find which events can be in the page, and then decodes only those. A page is complete when no unread range can hold
//! an event that belongs in it.

use std::{ops::RangeInclusive, sync::Arc};

use arrow::{
    array::AsArray,
    compute::interleave_record_batch,
    datatypes::{Int64Type, TimestampMillisecondType},
    record_batch::RecordBatch,
};
use galoo_proto::{Seq, value::StoredEvent};

use super::{
    batches::BATCH_BYTES_MAX,
    plan::{PageQuery, Plan},
    timeline::batch_of,
};
use crate::{
    Error, Result,
    engine::Direction,
    row_file::Position,
    scan::{Column, Effort, EventFilter, with_own_texts},
    view::{Batches, Source, View, stored_events},
};

/// The work that [`View::try_player_page`] may do, in bytes of decoded events. It takes about half a millisecond.
const QUICK_EFFORT_BYTES: usize = 512 << 10;

/// A page of one player's events.
#[derive(Clone, Debug, PartialEq)]
pub struct PlayerPage<Events = Vec<StoredEvent>> {
    /// The events, ordered by (event_time, seq) in the scan's direction.
    pub events: Events,
    /// Whether more events may follow the last one.
    pub more: bool,
}

/// A page that is being filled.
struct PageBuilder {
    direction: Direction,
    after: Option<Position>,
    limit: usize,
    /// The indexes of the event time and sequence number columns in the batches.
    position: [usize; 2],
    batches: Vec<RecordBatch>,
    /// The candidate events for the page, each with its batch and row.
    events: Vec<(Position, (usize, usize))>,
    more: bool,
}

impl PageBuilder {
    fn take(&mut self, found: RecordBatch) -> Result<()> {
        let buffered: usize = self.batches.iter().map(RecordBatch::num_rows).sum();
        if buffered > self.limit.saturating_mul(2).max(1_024) {
            let page = self.page()?.as_ref().map(with_own_texts).transpose()?;
            self.batches = page.into_iter().collect();
            self.events.iter_mut().enumerate().for_each(|(row, (_, location))| *location = (0, row));
        }
        let [times, seqs] = self.position.map(|index| found.column(index));
        let times = times.as_primitive::<TimestampMillisecondType>().values().iter().copied();
        let seqs = seqs.as_primitive::<Int64Type>().values().iter().map(|seq| Seq(seq.cast_unsigned()));
        let events = times.zip(seqs).zip((0..).map(|row| (self.batches.len(), row)));
        self.events.reserve(found.num_rows());
        self.events.extend(events.filter(|(position, _)| match (self.after, self.direction) {
            (None, _) => true,
            (Some(after), Direction::Forward) => *position > after,
            (Some(after), Direction::Backward) => *position < after,
        }));
        self.batches.push(found);
        Ok(())
    }

    fn keep(&mut self) {
        match self.direction {
            Direction::Forward => self.events.sort_by_key(|(position, _)| *position),
            Direction::Backward => self.events.sort_by_key(|(position, _)| std::cmp::Reverse(*position)),
        }
        self.more |= self.events.len() > self.limit;
        self.events.truncate(self.limit);
    }

    /// Returns the time of the page's last event once the page is full. No event beyond it can enter the page.
    fn last_time(&mut self) -> Option<i64> {
        if self.events.len() < self.limit {
            return None;
        }
        self.keep();
        self.events.last().map(|((time_ms, _), _)| *time_ms)
    }

    /// Returns the page so far, or `None` if it is empty.
    fn page(&mut self) -> Result<Option<RecordBatch>> {
        self.keep();
        let locations: Vec<_> = self.events.iter().map(|(_, location)| *location).collect();
        let Some(&(batch, first)) = locations.first() else { return Ok(None) };
        if locations.iter().zip(first..).all(|(location, row)| *location == (batch, row)) {
            return Ok(Some(self.batches[batch].slice(first, locations.len())));
        }
        Ok(Some(interleave_record_batch(&self.batches.iter().collect::<Vec<_>>(), &locations)?))
    }
}

impl View {
    /// Counts a player's visible events. Reads one column of the pages that may hold them.
    pub fn count_events(&self, player: &str) -> Result<u64> {
        let columns = Arc::from([Column::Seq]);
        let filter = Arc::new(EventFilter::player(player));
        let mut events = 0;
        for source in self.sources()? {
            for batch in self.source_batches(source, &columns, &filter)? {
                events += batch?.num_rows() as u64;
            }
        }
        Ok(events)
    }

    /// Like [`View::player_batch`], but returns events. `columns` must come from [`Column::event`].
    ///
    /// A page of large events may end before `limit`.
    pub fn player_page(
        &self,
        filter: &EventFilter,
        columns: &[Column],
        direction: Direction,
        after: Option<Position>,
        limit: usize,
    ) -> Result<PlayerPage> {
        let query = PageQuery { filter, columns, direction, after, limit, bytes_max: BATCH_BYTES_MAX };
        let (plan, page) = self.read_timeline(&query, &Effort::unlimited(), &mut |_| Ok(()))?;
        if is_complete(&page, &plan, &query) {
            return Ok(finish(page, &plan));
        }
        let mut page = self.add_segments(page, &plan, &query, &mut |_| Ok(()))?;
        let events = page.page()?.map(|batch| stored_events(self.shard(), &batch)).unwrap_or_default();
        Ok(PlayerPage { events, more: page.more })
    }

    /// Like [`View::player_page`], for a thread that must not block for long.
    ///
    /// Returns `None` if the page needs more than the open chunk and row files that are in memory, or much work.
    pub fn try_player_page(
        &self,
        filter: &EventFilter,
        columns: &[Column],
        direction: Direction,
        after: Option<Position>,
        limit: usize,
    ) -> Result<Option<PlayerPage>> {
        let query = PageQuery { filter, columns, direction, after, limit, bytes_max: BATCH_BYTES_MAX };
        match self.read_timeline(&query, &Effort::limited(QUICK_EFFORT_BYTES), &mut |_| Ok(())) {
            Ok((plan, page)) if is_complete(&page, &plan, &query) => Ok(Some(finish(page, &plan))),
            Ok(_) | Err(Error::Cancelled) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Returns up to `limit` events of one player that follow `after` in the scan's direction, as a batch.
    ///
    /// The order is (event_time, seq). `filter.players` must hold exactly one player, and `limit` must be at least 1.
    /// `hold` is called repeatedly with the number of bytes held in memory, and an error from it ends the read.
    pub fn player_batch(
        &self,
        filter: &EventFilter,
        columns: &[Column],
        direction: Direction,
        after: Option<Position>,
        limit: usize,
        mut hold: impl FnMut(usize) -> Result<()>,
    ) -> Result<PlayerPage<RecordBatch>> {
        let query = PageQuery { filter, columns, direction, after, limit, bytes_max: usize::MAX };
        let (plan, page) = self.read_timeline(&query, &Effort::unlimited(), &mut hold)?;
        let mut page = self.add_segments(page, &plan, &query, &mut hold)?;
        let events = page.page()?.unwrap_or_else(|| RecordBatch::new_empty(Column::schema(columns)));
        Ok(PlayerPage { events: events.project(&Vec::from_iter(0..columns.len()))?, more: page.more })
    }

    /// Completes a page from row files and chunks with the plan's segments. The batches start with the query's columns.
    fn add_segments(
        &self,
        page: PlayerPage,
        plan: &Plan<'_>,
        query: &PageQuery<'_>,
        hold: &mut dyn FnMut(usize) -> Result<()>,
    ) -> Result<PageBuilder> {
        let PageQuery { filter, columns, direction, after, .. } = *query;
        // If the page ended early, the events that follow it in the other inputs are unknown.
        let limit = if page.more { page.events.len() } else { query.limit };
        let mut read = columns.to_vec();
        let position = [Column::EventTime, Column::Seq].map(|column| {
            columns.iter().position(|wanted| *wanted == column).unwrap_or_else(|| {
                read.push(column);
                read.len() - 1
            })
        });
        let read: Arc<[Column]> = Arc::from(read);
        let mut filling =
            PageBuilder { direction, after, limit, position, batches: Vec::new(), events: Vec::new(), more: page.more };
        filling.take(batch_of(&page.events, &read)?)?;
        drop(page);

        let mut left = Vec::new();
        if let Some(positions) = self.positions(query) {
            left.extend(plan.segments.iter().map(|(source, seqs)| {
                let first = source.times().0.max(positions.start().0);
                let last = source.times().1.min(positions.end().0);
                UnreadRange { view: self, source, seqs, filter, direction, first, last }
            }));
        }
        loop {
            left.retain(|stretch| !stretch.is_empty());
            let next = match direction {
                Direction::Forward => left.iter_mut().min_by_key(|stretch| stretch.first),
                Direction::Backward => left.iter_mut().max_by_key(|stretch| stretch.last),
            };
            let Some(next) = next else { break };
            let last_time = filling.last_time();
            if last_time.is_some_and(|last_time| is_beyond((next.first, next.last), last_time, direction)) {
                filling.more = true;
                break;
            }
            // The event at `after` is read again, so allow for one more.
            let count = limit.saturating_add(after.is_some().into());
            let enough = next.clone().split_off(last_time).time_of(count)?.or(last_time);
            for batch in next.split_off(enough).read(&read)? {
                filling.take(batch?)?;
                hold(filling.batches.iter().map(RecordBatch::get_array_memory_size).sum())?;
            }
        }
        filling.keep();
        Ok(filling)
    }
}

/// Returns whether all of a time range follows `time_ms` in the scan's direction.
fn is_beyond((first_ms, last_ms): (i64, i64), time_ms: i64, direction: Direction) -> bool {
    if direction == Direction::Forward { first_ms > time_ms } else { last_ms < time_ms }
}

/// Returns whether no segment of the plan can have an event that belongs in a page from row files and chunks.
fn is_complete(page: &PlayerPage, plan: &Plan<'_>, query: &PageQuery<'_>) -> bool {
    let last_time = query.last_time(page);
    let follows =
        |source: &Source| last_time.is_some_and(|last_ms| is_beyond(source.times(), last_ms, query.direction));
    plan.segments.iter().all(|(source, _)| follows(source))
}

/// Finishes a complete page from row files and chunks. The plan's segments follow it.
fn finish(page: PlayerPage, plan: &Plan<'_>) -> PlayerPage {
    PlayerPage { more: page.more || !plan.segments.is_empty(), ..page }
}

/// The time range of a segment that the scan has not read yet.
#[derive(Clone)]
struct UnreadRange<'v> {
    view: &'v View,
    source: &'v Source,
    /// The sequence numbers to read, which replace those of `filter`.
    seqs: &'v RangeInclusive<u64>,
    filter: &'v EventFilter,
    direction: Direction,
    first: i64,
    last: i64,
}

impl UnreadRange<'_> {
    fn is_empty(&self) -> bool {
        self.last < self.first
    }

    /// Removes and returns the next part of the range: up to and including `through_ms`, or all of it for `None`.
    fn split_off(&mut self, through_ms: Option<i64>) -> Self {
        let mut next = self.clone();
        match (through_ms, self.direction) {
            (Some(last), Direction::Forward) if last < self.last => (next.last, self.first) = (last, last + 1),
            (Some(first), Direction::Backward) if first > self.first => (next.first, self.last) = (first, first - 1),
            _ => (self.first, self.last) = (1, 0),
        }
        next
    }

    fn read(self, columns: &Arc<[Column]>) -> Result<Batches> {
        let time_ms = self.first..self.last.saturating_add(1);
        let filter = EventFilter { time_ms, seqs: self.seqs.clone(), ..self.filter.clone() };
        self.view.stored_batches(self.source, columns, &Arc::new(filter))
    }

    /// Returns the time of the `count`-th next event. Returns `None` if there are fewer events, or if reading the whole
    /// range once is cheaper than two passes.
    ///
    /// Reads only timestamps, and doubles the number of pages in each round.
    fn time_of(mut self, mut count: usize) -> Result<Option<i64>> {
        let (Some([player]), Source::Segment(record)) = (self.filter.players.as_deref(), self.source) else {
            return Ok(None);
        };
        let file = self.view.file(record)?;
        if file.has_little_of(player) {
            return Ok(None);
        }
        let pages = file.player_times(player);
        let columns = Arc::from([Column::EventTime]);
        let mut step = 1;
        while !self.is_empty() {
            let mut times = Vec::new();
            for batch in self.split_off(self.end_of(&pages, step)).read(&columns)? {
                times.extend_from_slice(batch?.column(0).as_primitive::<TimestampMillisecondType>().values());
            }
            // Each run of the segment has its own order.
            times.sort_unstable();
            match (times.len().checked_sub(count), self.direction) {
                (Some(_), Direction::Forward) => return Ok(Some(times[count - 1])),
                (Some(others), Direction::Backward) => return Ok(Some(times[others])),
                (None, _) => (count, step) = (count - times.len(), step * 2),
            }
        }
        Ok(None)
    }

    /// Returns the time at which the next `count` of `pages` end, or `None` if no pages follow them.
    fn end_of(&self, pages: &[RangeInclusive<i64>], count: usize) -> Option<i64> {
        let left = pages.iter().filter(|page| *page.start() <= self.last && *page.end() >= self.first);
        let is_forward = self.direction == Direction::Forward;
        let mut ends: Vec<_> = left.map(|page| if is_forward { *page.end() } else { *page.start() }).collect();
        ends.sort_unstable();
        (ends.len() > count).then(|| ends[if is_forward { count - 1 } else { ends.len() - count }])
    }
}
