//! Reads complete events in ascending or descending sequence order.

use std::{cmp::Reverse, collections::VecDeque, ops::Range, sync::Arc};

use arrow::{
    array::AsArray,
    datatypes::{Int64Type, TimestampMillisecondType, UInt64Type},
    record_batch::RecordBatch,
};
use galoo_proto::{
    Hlc, Seq, ShardId,
    value::{Event, StoredEvent},
};

use crate::{
    Result,
    chunk::EventRow,
    engine::Direction,
    scan::{Column, EventFilter},
    view::{Source, View},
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
        Events { view, columns, filter, direction, left, sources: None, page: Vec::new().into_iter() }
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
    page: std::vec::IntoIter<StoredEvent>,
}

/// The approximate size of events held in memory while a segment is read in sequence order, in bytes. Segments are
/// sorted by player, so each part may touch every page.
const SEGMENT_PART_BYTES: u64 = 64 << 20;
/// The approximate size of events held in memory while a chunk is read, in bytes. Chunks are in sequence order, but a
/// run is always decoded from its start and can be this large.
const CHUNK_PART_BYTES: u64 = 4 << 20;

fn part_bytes(source: &Source) -> u64 {
    match source {
        Source::Chunk(_) => CHUNK_PART_BYTES,
        Source::Segment(_) => SEGMENT_PART_BYTES,
    }
}

impl Events {
    /// Sets the columns to read, which must come from [`Column::event`].
    pub fn with_columns(self, columns: Arc<[Column]>) -> Self {
        Self { columns, ..self }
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

    /// Reads the next part into `page`. Returns false at the end.
    fn read_on(&mut self) -> Result<bool> {
        // Check here too, because a scan that matches nothing produces no batches to check on.
        self.view.check_cancelled()?;
        let Some((source, here)) = self.next_source()? else { return Ok(false) };
        let columns = self.columns.clone();

        // An index returns few events, so the segment need not be read in parts.
        if matches!(source, Source::Segment(_)) {
            let filter = Arc::new(EventFilter { seqs: here.start..=here.end - 1, ..self.filter.clone() });
            if let Some(batches) = self.view.indexed_batches(&source, &columns, &filter)? {
                let page = batches.iter().flat_map(|batch| stored_events(self.view.shard(), batch)).collect();
                self.set_page(here, page);
                return Ok(true);
            }
        }

        let mut rows = (part_bytes(&source) / source.event_bytes_mean()).clamp(1, here.end - here.start);
        loop {
            let part = match self.direction {
                Direction::Forward => here.start..here.start + rows,
                Direction::Backward => here.end - rows..here.end,
            };
            let filter = Arc::new(EventFilter { seqs: part.start..=part.end - 1, ..self.filter.clone() });
            if let Some(page) = self.part(&source, &columns, &filter, rows > 1)? {
                self.set_page(part, page);
                return Ok(true);
            }
            // The events in this part are larger than the source's average, so retry with half as many.
            rows = rows.div_ceil(2);
        }
    }

    /// Makes `page` the next events. It must have all matching events of `part`, which then counts as read.
    fn set_page(&mut self, part: Range<u64>, mut page: Vec<StoredEvent>) {
        match self.direction {
            Direction::Forward => {
                page.sort_unstable_by_key(|event| event.seq);
                self.left.start = part.end;
            }
            Direction::Backward => {
                page.sort_unstable_by_key(|event| Reverse(event.seq));
                self.left.end = part.start;
            }
        }
        self.page = page.into_iter();
    }

    /// Returns a source's matching events in source order, or `None` if they are too large and `may_be_fewer` allows a
    /// retry with a smaller part.
    fn part(
        &self,
        source: &Source,
        columns: &Arc<[Column]>,
        filter: &Arc<EventFilter>,
        may_be_fewer: bool,
    ) -> Result<Option<Vec<StoredEvent>>> {
        let mut page = Vec::new();
        let mut bytes = 0;
        for batch in self.view.source_batches(source, columns, filter)? {
            for event in stored_events(self.view.shard(), &batch?) {
                bytes += event.event.as_ref().map_or(0, galoo_proto::validate::event_bytes) as u64;
                page.push(event);
            }
            if bytes > 2 * part_bytes(source) && may_be_fewer {
                return Ok(None);
            }
        }
        Ok(Some(page))
    }
}

impl Iterator for Events {
    type Item = Result<StoredEvent>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(event) = self.page.next() {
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
    let [players, types, properties] = [0, 2, 5].map(|column| batch.column(column).as_string_view());
    let times = batch.column(1).as_primitive::<TimestampMillisecondType>();
    let seqs = batch.column(3).as_primitive::<Int64Type>();
    let hlcs = batch.column(4).as_primitive::<UInt64Type>();
    (0..batch.num_rows()).map(move |row| EventRow {
        player: players.value(row),
        time_ms: times.value(row),
        seq: Seq(seqs.value(row).cast_unsigned()),
        ingest: Hlc(hlcs.value(row)),
        event_type: types.value(row),
        properties: properties.value(row),
    })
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
