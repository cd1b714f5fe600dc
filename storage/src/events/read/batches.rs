//! Reads one chunk or segment as filtered Arrow batches.

mod lookup;

use std::{iter::Peekable, sync::Arc};

use arrow::record_batch::RecordBatch;
use galoo_proto::{ChunkId, Seq, Token, record, value::StoredEvent};

use super::{
    plan::{Inputs, PageQuery},
    timeline::batch_of,
};
use crate::{
    Result,
    chunk::{EventRow, Run, index::EventLocation, missing},
    engine::{Direction, Family},
    erasure::Erasures,
    key,
    scan::{Column, Effort, EventFilter, PlayerSet, ReadKind, columns::RowColumns, condition::all_hold},
    segment::SegmentScan,
    view::{PlayerPage, Source, View},
};

/// The maximum number of rows in a batch.
pub const BATCH_ROWS_MAX: usize = 8_192;
/// The size of events, in bytes, at which a batch of rows ends. A batch exceeds it by at most one event.
pub(super) const BATCH_BYTES_MAX: usize = 4 << 20;
/// The maximum number of players that a scan looks up in row files.
const ROW_FILE_PLAYERS_MAX: usize = 256;

/// The maximum number of runs at the end of a chunk that are read by point lookups before an iterator is opened.
const TAIL_RUNS_MAX: usize = 128;

/// An iterator over the batches of a scan.
pub type Batches = Box<dyn Iterator<Item = Result<RecordBatch>> + Send>;

impl View {
    /// Returns one source's visible events that match the filter.
    ///
    /// A chunk's events are in sequence order. A segment's have no order, but a player's are mostly adjacent. A source
    /// that cannot contain a match is not read.
    pub fn source_batches(
        &self,
        source: &Source,
        columns: &Arc<[Column]>,
        filter: &Arc<EventFilter>,
    ) -> Result<Batches> {
        if let Some(batches) = self.indexed_batches(source, columns, filter)? {
            return Ok(Box::new(batches.into_iter().map(Ok)));
        }
        match self.events_in_row_files(source, columns, filter)? {
            Some(events) if events.is_empty() => Ok(Box::new(std::iter::empty())),
            Some(events) => Ok(Box::new(std::iter::once(batch_of(&events, columns)))),
            None => self.stored_batches(source, columns, filter),
        }
    }

    /// Returns a source's matching events, if row files have them and they fit into one batch.
    ///
    /// Returns `None` unless the filter names a few players. More events than that are read faster by column.
    fn events_in_row_files(
        &self,
        source: &Source,
        columns: &[Column],
        filter: &EventFilter,
    ) -> Result<Option<Vec<StoredEvent>>> {
        if filter.players.as_ref().is_none_or(|players| players.len() > ROW_FILE_PLAYERS_MAX)
            || !source.may_match(filter)
        {
            return Ok(None);
        }
        let (first_ms, last_ms) = source.times();
        let filter = &EventFilter {
            time_ms: filter.time_ms.start.max(first_ms)..filter.time_ms.end.min(last_ms.saturating_add(1)),
            seqs: source.first_seq().0.max(*filter.seqs.start())..=source.last_seq().0.min(*filter.seqs.end()),
            ..filter.clone()
        };
        let (limit, bytes_max) = (BATCH_ROWS_MAX, BATCH_BYTES_MAX);
        let query = PageQuery { filter, columns, direction: Direction::Forward, after: None, limit, bytes_max };
        let plan = self.plan(&query, Inputs::All, &Effort::unlimited())?;
        if plan.files.is_empty() || !plan.segments.is_empty() {
            return Ok(None);
        }

        // A file that fails leaves a gap in the plan.
        let (plan, PlayerPage { mut events, more }) =
            self.read_timeline(&query, &Effort::unlimited(), &mut |_| Ok(()))?;
        if more || !plan.segments.is_empty() {
            return Ok(None);
        }
        match (source, filter.players.as_deref()) {
            (Source::Chunk(_), _) => events.sort_unstable_by_key(|event| event.seq),
            (Source::Segment(_), Some([_])) => {}
            // The sort is stable, so each player's events stay in time order.
            (Source::Segment(_), _) => events.sort_by_cached_key(|stored| {
                stored.event.as_ref().map(|event| (Token::of(&event.player_id), event.player_id.clone()))
            }),
        }
        Ok(Some(events))
    }

    /// Restricts a filter to the view's times and tokens, if the source may have events outside of them.
    pub(super) fn narrowed(&self, source: &Source, filter: &Arc<EventFilter>) -> Arc<EventFilter> {
        let read_ms = &self.times_ms;
        let time_ms = &filter.time_ms;
        let exceeds_view = time_ms.start < read_ms.start || read_ms.end < time_ms.end;
        let drops = exceeds_view && !self.is_in_time(source);
        let holds_others = self.holds_others(source);
        let narrowed = (drops || holds_others).then(|| {
            let start_ms = time_ms.start.max(read_ms.start);
            let time_ms = if drops { start_ms..time_ms.end.min(read_ms.end).max(start_ms) } else { time_ms.clone() };
            let tokens = if holds_others { filter.tokens.intersection(&self.tokens) } else { filter.tokens };
            Arc::new(EventFilter { time_ms, tokens, ..EventFilter::clone(filter) })
        });
        narrowed.unwrap_or_else(|| filter.clone())
    }

    /// Like [`Self::source_batches`], but reads the source itself.
    pub(super) fn stored_batches(
        &self,
        source: &Source,
        columns: &Arc<[Column]>,
        filter: &Arc<EventFilter>,
    ) -> Result<Batches> {
        let filter = &self.narrowed(source, filter);
        let may_match = source.may_match(filter);
        let kind = match (source, may_match) {
            (Source::Segment(_), true) => ReadKind::Segment,
            (Source::Segment(_), false) => ReadKind::SegmentPruned,
            (Source::Chunk(_), true) => ReadKind::Chunk,
            (Source::Chunk(_), false) => ReadKind::ChunkPruned,
        };
        self.count(kind, 1);
        if !may_match {
            self.count(ReadKind::BytePruned, usize::try_from(source.bytes()).unwrap_or(usize::MAX));
            return Ok(Box::new(std::iter::empty()));
        }
        if let Err(cancelled) = self.check_cancelled() {
            return Ok(Box::new(std::iter::once(Err(cancelled))));
        }
        let batches: Batches = match source {
            Source::Chunk(chunk) => {
                Box::new(ChunkBatches::new(self.clone(), chunk, columns, filter, self.hidden_in(source, filter)?)?)
            }
            Source::Segment(record) => {
                let file = self.file(record)?;
                let hidden = self.hidden_in(source, filter)?;
                let reads = self.reads.as_ref();
                if hidden.is_none()
                    && let Some(events) = file.cached_minute(columns, filter, reads)?
                {
                    Box::new(Some(events).filter(|events| events.num_rows() > 0).map(Ok).into_iter())
                } else {
                    Box::new(SegmentScan::open(file, columns, filter, hidden, reads)?)
                }
            }
        };
        if self.cancel_check.is_none() {
            return Ok(batches);
        }
        let view = self.clone();
        Ok(Box::new(batches.map(move |batch| view.check_cancelled().and(batch))))
    }
}

/// Reads a chunk's runs one batch at a time, so that no engine iterator pins memory between batches.
struct ChunkBatches {
    view: View,
    columns: Arc<[Column]>,
    filter: Arc<EventFilter>,
    players: Option<PlayerSet>,
    hidden: Option<Arc<Erasures>>,
    chunk: ChunkId,
    left: Remaining,
}

/// The unread part of a chunk.
enum Remaining {
    /// A contiguous range of events whose first run is known.
    All(SeqRange),
    /// A contiguous range that starts after the chunk's first event, in a run that has not been located yet.
    Tail(SeqRange),
    /// Events that the chunk index located.
    Locations(Peekable<std::vec::IntoIter<EventLocation>>),
}

/// The events `next..=last`. `run` is the first sequence number of the run that holds `next`.
#[derive(Clone, Copy)]
struct SeqRange {
    run: Seq,
    next: Seq,
    last: Seq,
}

impl SeqRange {
    fn has_more_for(&self, page: &Page<'_>) -> bool {
        self.next <= self.last && !page.is_full()
    }

    /// Adds a run's events to the page, and advances the range past them.
    fn take(&mut self, run: Run<'_>, page: &mut Page<'_>) -> Result<()> {
        self.run = run.next_seq();
        if self.run > self.next {
            return Err(missing(self.next));
        }
        for event in run {
            let event = event?;
            if !self.has_more_for(page) {
                break;
            }
            if event.seq == self.next {
                page.take(&event)?;
                self.next.0 += 1;
            }
        }
        Ok(())
    }
}

/// A batch that is being filled.
struct Page<'a> {
    filter: &'a EventFilter,
    players: Option<&'a PlayerSet>,
    hidden: Option<&'a Erasures>,
    columns: RowColumns<'a>,
    bytes: usize,
}

impl Page<'_> {
    fn is_full(&self) -> bool {
        self.columns.rows() >= BATCH_ROWS_MAX || self.bytes >= BATCH_BYTES_MAX
    }

    fn take(&mut self, event: &EventRow<'_>) -> Result<()> {
        let EventFilter { time_ms, seqs, .. } = self.filter;
        if time_ms.contains(&event.time_ms)
            && seqs.contains(&event.seq.0)
            && self.filter.overlaps_ingest(event.ingest, event.ingest)
            && self.filter.takes_type(event.event_type)
            && self.players.is_none_or(|players| players.contains(event.player))
            && self.filter.takes_token_of(event.player)
            && !self.hidden.is_some_and(|hidden| hidden.hide(event.player, event.seq, event.time_ms))
            && (self.filter.conditions.is_empty() || all_hold(&self.filter.conditions, event.properties)?)
        {
            self.bytes += event.bytes();
            self.columns.push(event)?;
        }
        Ok(())
    }
}

impl ChunkBatches {
    fn new(
        view: View,
        chunk: &record::Chunk,
        columns: &Arc<[Column]>,
        filter: &Arc<EventFilter>,
        hidden: Option<Arc<Erasures>>,
    ) -> Result<Self> {
        let id = Source::chunk_id(chunk);
        let players = filter.players.as_deref().map(PlayerSet::new);
        let locations = match &players {
            Some(players) => Some(view.indexes.find(
                &view.indexed(chunk),
                players.tokens(),
                &filter.time_ms,
                &Effort::unlimited(),
            )?),
            None => view.indexed_locations(chunk, filter)?,
        };
        let left = match locations {
            Some(mut locations) => {
                locations.retain(|location| filter.seqs.contains(&location.seq.0));
                locations.sort_unstable();
                locations.dedup();
                Remaining::Locations(locations.into_iter().peekable())
            }
            None => {
                let next = Seq(chunk.first_seq.max(*filter.seqs.start()));
                let last = Seq(chunk.last_seq.min(*filter.seqs.end()));
                let stretch = SeqRange { run: next, next, last };
                if next.0 > chunk.first_seq { Remaining::Tail(stretch) } else { Remaining::All(stretch) }
            }
        };
        Ok(Self { view, columns: columns.clone(), filter: filter.clone(), players, hidden, chunk: id, left })
    }

    fn page(&mut self) -> Result<Option<RecordBatch>> {
        let view = &self.view;
        let chunk = self.chunk;
        let filter = &*self.filter;
        let hidden = self.hidden.as_deref();
        let mut page =
            Page { filter, players: self.players.as_ref(), hidden, columns: RowColumns::new(&self.columns), bytes: 0 };
        match &mut self.left {
            Remaining::All(stretch) => view.read_runs(chunk, stretch, &mut page)?,
            Remaining::Tail(stretch) => {
                view.read_tail(chunk, stretch, &mut page)?;
                view.read_runs(chunk, stretch, &mut page)?;
                self.left = Remaining::All(*stretch);
            }
            Remaining::Locations(locations) => {
                while let Some(EventLocation { run: begin, .. }) = locations.peek().copied()
                    && !page.is_full()
                {
                    let key = key::run(view.keyspace, chunk, begin);
                    let value = view.reader.get(Family::Chunks, &key)?.ok_or_else(|| missing(begin))?;
                    view.count(ReadKind::Byte, value.len());
                    let run = Run::of(&key, &value)?;
                    while let Some(location) = locations.next_if(|location| location.run == begin && !page.is_full()) {
                        page.take(&run.event_at(location.seq, location.offset)?)?;
                    }
                }
            }
        }
        if page.columns.rows() > 0 { page.columns.finish().map(Some) } else { Ok(None) }
    }
}

impl View {
    /// Fills a page by iterating over the runs from `stretch.run` onwards.
    fn read_runs(&self, chunk: ChunkId, stretch: &mut SeqRange, page: &mut Page<'_>) -> Result<()> {
        if !stretch.has_more_for(page) {
            return Ok(());
        }
        let range = key::runs(self.keyspace, chunk, stretch.run);
        let mut rows = self.reader.rows(Family::Chunks, &range.start..&range.end, Direction::Forward)?;
        while stretch.has_more_for(page) {
            let (key, value) = rows.next()?.ok_or_else(|| missing(stretch.next))?;
            self.count(ReadKind::Byte, value.len());
            stretch.take(Run::of(key, value)?, page)?;
        }
        Ok(())
    }

    /// Locates the run that holds `stretch.next`, adding to the page any runs that it finds by point lookup.
    ///
    /// A subscriber at the tail of the stream needs only the few newest runs. Point lookups find them in the memtable,
    /// whereas an iterator first loads a block from every file.
    fn read_tail(&self, chunk: ChunkId, stretch: &mut SeqRange, page: &mut Page<'_>) -> Result<()> {
        // For a remote shard, each lookup costs an RPC.
        for _ in 0..if self.remote_location.is_some() { 1 } else { TAIL_RUNS_MAX } {
            if !stretch.has_more_for(page) {
                break;
            }
            let key = key::run(self.keyspace, chunk, stretch.next);
            let Some(value) = self.reader.get(Family::Chunks, &key)? else {
                stretch.run = self.run_of(chunk, stretch.next)?;
                break;
            };
            self.count(ReadKind::Byte, value.len());
            stretch.take(Run::of(&key, &value)?, page)?;
        }
        Ok(())
    }

    /// Returns the first sequence number of the run that holds `seq`, which must not be the run's first event.
    fn run_of(&self, chunk: ChunkId, seq: Seq) -> Result<Seq> {
        let range = key::chunk_rows(self.keyspace, chunk).start..key::run(self.keyspace, chunk, seq);
        let mut rows = self.reader.rows(Family::Chunks, &range.start..&range.end, Direction::Backward)?;
        rows.next()?.and_then(|(key, _)| key::run_seq(key)).ok_or_else(|| missing(seq))
    }
}

impl Iterator for ChunkBatches {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        self.page().transpose()
    }
}
