//! Paginated reads of one player's events in time order, reading only as much of each source (chunk or segment) as the
//! page needs.
//!
//! Sources overlap in time, and so do a player's events in them. The scan tracks each source's unread time range, and
//! always continues with the range that starts earliest in the scan's direction. It first reads only the timestamps,
//! from a segment's column or a chunk's index, to find which events can be in the page, and then decodes only those. A
//! page is complete when no unread range can hold an event that belongs in it.

use std::{ops::RangeInclusive, sync::Arc};

use arrow::{
    array::AsArray,
    compute::interleave_record_batch,
    datatypes::{Int64Type, TimestampMillisecondType},
    record_batch::RecordBatch,
};
use galoo_proto::{Seq, record, value::StoredEvent};

use super::{Batches, Source, View, events::stored_event};
use crate::{
    Result,
    engine::Direction,
    scan::{Column, EventFilter, with_own_texts},
};

/// A page of one player's events.
#[derive(Clone, Debug, PartialEq)]
pub struct PlayerPage<Events = Vec<StoredEvent>> {
    /// The events, ordered by (event_time, seq) in the scan's direction.
    pub events: Events,
    /// Whether more events may follow the last one.
    pub more: bool,
}

/// An event's sort key: event time and sequence number.
type Position = (i64, Seq);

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
    pub fn player_page(
        &self,
        filter: &EventFilter,
        columns: &[Column],
        direction: Direction,
        after: Option<Position>,
        limit: usize,
    ) -> Result<PlayerPage> {
        let page = self.fill(filter, columns, direction, after, limit, |_| Ok(()))?;
        let batches: Vec<_> = page.batches.iter().map(|batch| stored_event(self.shard(), batch)).collect();
        let events = page.events.iter().map(|(_, (batch, row))| batches[*batch](*row)).collect();
        Ok(PlayerPage { events, more: page.more })
    }

    /// Returns up to `limit` events of one player that follow `after` in the scan's direction, as a batch.
    ///
    /// The order is (event_time, seq). `filter.players` must hold exactly one player, and `limit` must be at least 1.
    /// `hold` is called after each batch with the number of bytes held in memory, and an error from it ends the read.
    pub fn player_batch(
        &self,
        filter: &EventFilter,
        columns: &[Column],
        direction: Direction,
        after: Option<Position>,
        limit: usize,
        hold: impl FnMut(usize) -> Result<()>,
    ) -> Result<PlayerPage<RecordBatch>> {
        let mut page = self.fill(filter, columns, direction, after, limit, hold)?;
        let events = page.page()?.unwrap_or_else(|| RecordBatch::new_empty(Column::schema(columns)));
        Ok(PlayerPage { events: events.project(&Vec::from_iter(0..columns.len()))?, more: page.more })
    }

    /// Collects the events of a player's page. The resulting batches start with `columns`.
    fn fill(
        &self,
        filter: &EventFilter,
        columns: &[Column],
        direction: Direction,
        after: Option<Position>,
        limit: usize,
        mut hold: impl FnMut(usize) -> Result<()>,
    ) -> Result<PageBuilder> {
        let end_ms = filter.time_ms.end.min(self.times_ms.end);
        let mut times = filter.time_ms.start.max(self.times_ms.start)..=end_ms.saturating_sub(1);
        match (after, direction) {
            (None, _) => {}
            (Some((time_ms, _)), Direction::Forward) => times = time_ms.max(*times.start())..=*times.end(),
            (Some((time_ms, _)), Direction::Backward) => times = *times.start()..=time_ms.min(*times.end()),
        }
        let stretch_of = |source| {
            let (first, last) = Source::times(source);
            let first = first.max(*times.start());
            let last = last.min(*times.end());
            UnreadRange { view: self, source, filter, direction, first, last }
        };
        let mut left: Vec<_> = self.sources()?.iter().filter(|source| source.rows() > 0).map(stretch_of).collect();
        let mut read = columns.to_vec();
        let position = [Column::EventTime, Column::Seq].map(|column| {
            columns.iter().position(|wanted| *wanted == column).unwrap_or_else(|| {
                read.push(column);
                read.len() - 1
            })
        });
        let read = Arc::from(read);
        let mut filling =
            PageBuilder { direction, after, limit, position, batches: Vec::new(), events: Vec::new(), more: false };
        loop {
            left.retain(|stretch| !stretch.is_empty());
            let next = match direction {
                Direction::Forward => left.iter_mut().min_by_key(|stretch| stretch.first),
                Direction::Backward => left.iter_mut().max_by_key(|stretch| stretch.last),
            };
            let Some(next) = next else { break };
            let is_behind = |last: i64| match direction {
                Direction::Forward => next.first > last,
                Direction::Backward => next.last < last,
            };
            let last_time = filling.last_time();
            if last_time.is_some_and(is_behind) {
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

/// The time range of a source that the scan has not read yet.
#[derive(Clone)]
struct UnreadRange<'v> {
    view: &'v View,
    source: &'v Source,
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
        self.view.source_batches(self.source, columns, &Arc::new(EventFilter { time_ms, ..self.filter.clone() }))
    }

    /// Returns the time of the `count`-th next event. Returns `None` if there are fewer events, or if reading the whole
    /// range once is cheaper than two passes.
    fn time_of(self, count: usize) -> Result<Option<i64>> {
        let Some([player]) = self.filter.players.as_deref() else { return Ok(None) };
        match self.source {
            Source::Chunk(chunk) => self.time_in_chunk(chunk, player, count),
            Source::Segment(record) => self.time_in_segment(record, player, count),
        }
    }

    /// Reads only the chunk's index.
    fn time_in_chunk(&self, chunk: &record::Chunk, player: &str, count: usize) -> Result<Option<i64>> {
        // The index cannot evaluate other predicates. Ignoring them would take one round per `count` rejected events.
        let (EventFilter { event_types, conditions, seqs, .. }, view) = (self.filter, self.view);
        let is_selective = event_types.is_some() || !conditions.is_empty() || *seqs != (0..=u64::MAX);
        if is_selective || view.holds_others(self.source) || view.hidden_in(self.source)?.is_some() {
            return Ok(None);
        }
        let time_ms = self.first..self.last.saturating_add(1);
        let mut times = view.indexes.times(view.reader(), view.keyspace, chunk, player, &time_ms)?;
        let rank = match (times.len().checked_sub(count), self.direction) {
            (None | Some(0), _) => return Ok(None),
            (Some(_), Direction::Forward) => count - 1,
            (Some(others), Direction::Backward) => others,
        };
        Ok(Some(*times.select_nth_unstable(rank).1))
    }

    /// Reads only timestamps, and doubles the number of pages in each round.
    fn time_in_segment(mut self, record: &record::Segment, player: &str, mut count: usize) -> Result<Option<i64>> {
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
