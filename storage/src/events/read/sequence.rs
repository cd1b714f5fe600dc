//! Reads complete events in ascending or descending sequence order.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use arrow::record_batch::RecordBatch;
use galoo_proto::{
    Seq, ShardId, record,
    value::{Event, StoredEvent},
};

use crate::{
    Result,
    chunk::EventRow,
    engine::Direction,
    erasure::Erasures,
    scan::{
        Column, EventFilter, ReadKind,
        sorted::{EventColumns, SortedEvents},
    },
    segment::{SegmentFile, SegmentScan},
    view::{Batches, Source, View},
};

impl View {
    /// Returns the matching events with a sequence number above `after`, in sequence order.
    pub fn events_after(&self, after: Seq, filter: EventFilter) -> Events {
        let seqs = (*filter.seqs.start()).max(after.0.saturating_add(1))..=*filter.seqs.end();
        self.events(EventFilter { seqs, ..filter }, Direction::Forward)
    }

    /// Returns the matching events with a sequence number below `before`, newest first.
    pub fn events_before(&self, before: Seq, filter: EventFilter) -> Events {
        let seqs = *filter.seqs.start()..=(*filter.seqs.end()).min(before.0.saturating_sub(1));
        self.events(EventFilter { seqs, ..filter }, Direction::Backward)
    }

    fn events(&self, filter: EventFilter, direction: Direction) -> Events {
        let end = (*filter.seqs.end()).min(self.state.last_seq) + 1;
        let view = self.clone();
        let columns = Column::event(None);
        let left = (*filter.seqs.start()).max(1)..end;
        Events { view, columns, filter, direction, left, sources: None, part: None, segment_parts: 0 }
    }
}

/// An iterator over a shard's events by sequence number. It decodes one part of one source at a time.
pub struct Events {
    view: View,
    columns: Arc<[Column]>,
    filter: EventFilter,
    direction: Direction,
    /// The sequence numbers that have not been read yet.
    left: Range<u64>,
    /// The sources that may hold the unread events, in sequence order. Loaded on the first read.
    sources: Option<VecDeque<Source>>,
    part: Option<Part>,
    /// The number of parts that have been read from segments.
    segment_parts: usize,
}

/// The approximate size of events held in memory while a segment is read in sequence order, in bytes. Segments are
/// sorted by player, so each part may touch every page.
const SEGMENT_PART_BYTES: u64 = 64 << 20;
/// The size of the first parts of a read. It may want only one page, and the next read finds the rest in the cache.
const FIRST_PART_BYTES: u64 = 8 << 20;
/// The number of those parts. A page can begin at the end of one.
const FIRST_PARTS: usize = 2;
/// The approximate size of events held in memory while a chunk is read, in bytes. Chunks are in sequence order, but a
/// run is always decoded from its start and can be this large.
const CHUNK_PART_BYTES: u64 = 4 << 20;

/// The matching events of some sequence numbers of one source.
struct Part {
    events: Arc<SortedEvents>,
    /// Indexes in `events`.
    unread: Range<usize>,
    /// The erasures that have not been applied to `events`, so that those are the same for all views.
    hidden: Option<Arc<Erasures>>,
    /// The segment that caches `events` if the read ends within them.
    file: Option<Arc<SegmentFile>>,
}

impl Events {
    /// Sets the columns to read, which must come from [`Column::event`].
    pub fn with_columns(mut self, columns: Arc<[Column]>) -> Self {
        self.columns = columns;
        self
    }

    /// Returns the next source and its unread sequence numbers.
    fn next_source(&mut self) -> Result<Option<(Source, Range<u64>)>> {
        if self.left.is_empty() {
            return Ok(None);
        }
        if self.sources.is_none() {
            self.sources = Some(self.view.sources_after(Seq(self.left.start - 1))?.into());
        }
        let Some(sources) = &mut self.sources else { return Ok(None) };
        loop {
            let next = match self.direction {
                Direction::Forward => sources.front(),
                Direction::Backward => sources.back(),
            };
            let Some(source) = next else { return Ok(None) };
            let here = self.left.start.max(source.first_seq().0)..self.left.end.min(source.last_seq().0 + 1);
            if source.rows() > 0 && !here.is_empty() {
                return Ok(Some((source.clone(), here)));
            }
            match self.direction {
                Direction::Forward => sources.pop_front(),
                Direction::Backward => sources.pop_back(),
            };
        }
    }

    /// Opens the next part. Returns false at the end.
    fn read_on(&mut self) -> Result<bool> {
        // Check here too, because a scan that matches nothing produces no batches to check on.
        self.view.check_cancelled()?;
        self.part = None;
        let Some((source, here)) = self.next_source()? else { return Ok(false) };
        let filter = Arc::new(EventFilter { seqs: here.start..=here.end - 1, ..self.filter.clone() });

        // An index returns few events, so the segment need not be read in parts.
        let events = if let Some(batches) = self.view.indexed_batches(&source, &self.columns, &filter)? {
            SortedEvents::new(self.columns.clone(), filter, batches)
        } else {
            let read = |filter: &Arc<EventFilter>| self.view.source_batches(&source, &self.columns, filter);
            match &source {
                Source::Chunk(_) => self.first_events(&source, &filter, CHUNK_PART_BYTES, &read)?,
                Source::Segment(_) if filter.players.is_some() => {
                    self.first_events(&source, &filter, SEGMENT_PART_BYTES, &read)?
                }
                Source::Segment(segment) => return self.read_segment(&source, segment, &filter).map(|()| true),
            }
        };
        self.open(here, Arc::new(events), None, None);
        Ok(true)
    }

    /// Opens the next part of a segment, which an earlier read may have left in the cache.
    fn read_segment(&mut self, source: &Source, segment: &record::Segment, filter: &Arc<EventFilter>) -> Result<()> {
        let here = *filter.seqs.start()..filter.seqs.end() + 1;
        let filter = self.view.narrowed(source, filter);
        let may_match = source.may_match(&filter);
        self.view.count(if may_match { ReadKind::Segment } else { ReadKind::SegmentPruned }, 1);
        if !may_match {
            self.open(here, Arc::new(SortedEvents::new(self.columns.clone(), filter, Vec::new())), None, None);
            return Ok(());
        }

        let file = self.view.file(segment)?;
        let next = if self.direction == Direction::Forward { here.start } else { here.end - 1 };
        let (events, file) = match file.cached_events(&self.columns, &filter, next) {
            Some(events) => (events, None),
            None => {
                let read = |filter: &Arc<EventFilter>| -> Result<Batches> {
                    Ok(Box::new(SegmentScan::open(
                        file.clone(),
                        &self.columns,
                        filter,
                        None,
                        self.view.reads.as_ref(),
                    )?))
                };
                let bytes = if self.segment_parts < FIRST_PARTS { FIRST_PART_BYTES } else { SEGMENT_PART_BYTES };
                (Arc::new(self.first_events(source, &filter, bytes, &read)?), Some(file))
            }
        };
        self.segment_parts += 1;
        let hidden = self.view.hidden_in(source, &events.filter)?;
        self.open(here, events, hidden, file);
        Ok(())
    }

    /// Makes those of `events` that are in `here` the next ones. Their sequence numbers then count as read.
    fn open(
        &mut self,
        here: Range<u64>,
        events: Arc<SortedEvents>,
        hidden: Option<Arc<Erasures>>,
        file: Option<Arc<SegmentFile>>,
    ) {
        let seqs = here.start.max(*events.filter.seqs.start())..here.end.min(events.filter.seqs.end() + 1);
        match self.direction {
            Direction::Forward => self.left.start = seqs.end,
            Direction::Backward => self.left.end = seqs.start,
        }
        self.part = Some(Part { unread: events.indexes_of(&seqs), events, hidden, file });
    }

    /// Reads as many of the filter's first sequence numbers in the read's direction as have about `bytes` of events.
    fn first_events(
        &self,
        source: &Source,
        filter: &EventFilter,
        bytes: u64,
        read: &dyn Fn(&Arc<EventFilter>) -> Result<Batches>,
    ) -> Result<SortedEvents> {
        let (first, last) = filter.seqs.clone().into_inner();
        let mut rows = (bytes / source.event_bytes_mean()).clamp(1, last + 1 - first);
        'attempt: loop {
            let seqs = match self.direction {
                Direction::Forward => first..=first + rows - 1,
                Direction::Backward => last + 1 - rows..=last,
            };
            let filter = Arc::new(EventFilter { seqs, ..filter.clone() });
            let mut batches = Vec::new();
            let mut found_bytes = 0;
            for batch in read(&filter)? {
                self.view.check_cancelled()?;
                let batch = batch?;
                found_bytes += EventColumns::of(&batch).bytes() as u64;
                batches.push(batch);
                // The events in this part are larger than the source's average, so retry with half as many.
                if found_bytes > 2 * bytes && rows > 1 {
                    rows = rows.div_ceil(2);
                    continue 'attempt;
                }
            }
            return Ok(SortedEvents::new(self.columns.clone(), filter, batches));
        }
    }

    /// Returns the next visible event of the current part.
    fn next_of_part(&mut self) -> Option<StoredEvent> {
        let Part { events, unread, hidden, .. } = self.part.as_mut()?;
        loop {
            let event =
                events.get(if self.direction == Direction::Forward { unread.next() } else { unread.next_back() }?);
            if !hidden.as_ref().is_some_and(|hidden| hidden.hide(event.player, event.seq, event.time_ms)) {
                return Some(stored_event(self.view.shard(), &event));
            }
        }
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        if let Some(Part { events, unread, file: Some(file), .. }) = self.part.take()
            && !unread.is_empty()
            && let Some(events) = Arc::into_inner(events)
        {
            file.cache_events(events);
        }
    }
}

impl Iterator for Events {
    type Item = Result<StoredEvent>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(event) = self.next_of_part() {
                return Some(Ok(event));
            }
            match self.read_on() {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// Converts a batch with the columns of [`Column::event`] into events.
pub(crate) fn stored_events(shard: ShardId, batch: &RecordBatch) -> Vec<StoredEvent> {
    event_rows(batch).map(|row| stored_event(shard, &row)).collect()
}

/// Borrows the events of a batch with the columns of [`Column::event`].
pub(crate) fn event_rows(batch: &RecordBatch) -> impl Iterator<Item = EventRow<'_>> {
    let columns = EventColumns::of(batch);
    (0..batch.num_rows()).map(move |row| columns.get(row))
}

/// Copies a row into an event of `shard`.
pub(super) fn stored_event(shard: ShardId, row: &EventRow<'_>) -> StoredEvent {
    let event = Event {
        player_id: row.player.to_owned(),
        event_time_ms: row.time_ms,
        event_type: row.event_type.to_owned(),
        properties: if row.properties.is_empty() { "{}" } else { row.properties }.to_owned(),
        event_id: String::new(),
    };
    StoredEvent { event: Some(event), seq: row.seq.0, ingest_hlc: row.ingest.0, shard: shard.0 }
}
