//! Reads players' events in time order from row files and chunks, without Arrow.
//!
//! The row files and chunks of a [`Plan`] are merged here. Each has a cursor that stays closed until its time bounds say
//! that it may hold the next event, so a read of the newest events does not touch older files. [`super::player`] adds
//! the plan's segments.
//!
//! A row file mixes the types of a player's events, whereas a segment keeps rare types apart from frequent ones. A read
//! that passes over many events of other types therefore starts again on the segments ([`Skipped`]).

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, binary_heap::PeekMut},
    ops::RangeInclusive,
    sync::Arc,
};

use arrow::record_batch::RecordBatch;
use galoo_proto::{
    ChunkId, Hlc, Seq, Token, record,
    value::{Event, StoredEvent},
};

use super::{
    plan::{Inputs, PageQuery, Plan},
    sequence::stored_event,
};
use crate::{
    Error, Result,
    alias::moved::is_within,
    chunk::{EventRow, Run, index::EventLocation, missing},
    engine::{Direction, Family},
    erasure::Erasures,
    key,
    row_file::{PlayerCursor, Position, RowFile},
    scan::{
        Column, Effort, ReadKind, all_hold,
        columns::{RowColumns, project},
    },
    view::{PlayerPage, View},
};

/// The number of times that a read tries row files. A file can vanish in a merge between the plan and the read.
const ROW_FILE_ATTEMPTS: usize = 3;
/// The number of events for which a page reserves memory at once.
const PAGE_CAPACITY_MAX: usize = 128;
/// Passing over this many events of a row file takes about as long as reading a player from a segment.
const SKIPPED_EVENTS_MAX: usize = 1_024;

/// Returns a position's rank in the order of a scan. The next event has the lowest rank.
fn rank((time_ms, seq): Position, direction: Direction) -> Position {
    if direction == Direction::Forward { (time_ms, seq) } else { (!time_ms, Seq(!seq.0)) }
}

/// Returns a stored event's position among its player's events.
pub fn position_of(stored: &StoredEvent) -> Position {
    (stored.event.as_ref().map_or(0, |event| event.event_time_ms), Seq(stored.seq))
}

/// Converts events into a batch of `columns`.
pub(super) fn batch_of(events: &[StoredEvent], columns: &[Column]) -> Result<RecordBatch> {
    let mut builder = RowColumns::new(columns);
    events.iter().filter_map(row_of).try_for_each(|row| builder.push(&row))?;
    builder.finish()
}

fn row_of(stored: &StoredEvent) -> Option<EventRow<'_>> {
    let Event { player_id, event_time_ms, event_type, properties, .. } = stored.event.as_ref()?;
    let (seq, ingest) = (Seq(stored.seq), Hlc(stored.ingest_hlc));
    Some(EventRow { player: player_id, time_ms: *event_time_ms, seq, ingest, event_type, properties })
}

impl View {
    /// Plans a query and reads its page from the row files and chunks. The caller must add the plan's segments.
    ///
    /// If a row file fails, the read starts again without it. `hold` is called with the size of the events so far.
    pub(super) fn read_timeline(
        &self,
        query: &PageQuery<'_>,
        effort: &Effort,
        hold: &mut dyn FnMut(usize) -> Result<()>,
    ) -> Result<(Plan<'_>, PlayerPage)> {
        let mut inputs = Inputs::Recent;
        let mut failures = 0;
        loop {
            let plan = self.plan(query, inputs, effort)?;
            match self.merge(&plan, inputs, query, effort, hold) {
                Ok(mut page) => {
                    let Some(omitted_ms) = plan.omitted_ms else { return Ok((plan, page)) };
                    if query.last_time(&page).is_some_and(|last_ms| last_ms > omitted_ms) {
                        page.more = true;
                        return Ok((plan, page));
                    }
                    inputs = Inputs::All;
                }
                Err(Failure::RowFile(file, failure)) if effort.may_block() => {
                    self.files.rows().report(self.keyspace, &file, &failure);
                    failures += 1;
                    if failures == ROW_FILE_ATTEMPTS {
                        inputs = Inputs::WithoutRowFiles;
                    }
                }
                Err(Failure::RowFile(..)) => return Err(Error::Cancelled),
                Err(Failure::RareTypes) => inputs = Inputs::SegmentsFirst,
                Err(Failure::Other(failure)) => return Err(failure),
            }
        }
    }

    /// Returns the erasures that may hide events of `players`.
    fn hidden_of(&self, players: &[(Token, &str)]) -> Result<Arc<Erasures>> {
        match (&self.hidden, players) {
            (Some(hidden), _) => Ok(hidden.clone()),
            // One lookup, however many erasures are pending.
            (None, [(_, player)]) if self.state.erased_hlc > 0 && self.erasures.get().is_none() => Ok(Arc::new(
                Erasures::read_player(self.reader(), self.keyspace, player)?.with_deletions(self.deletions()?),
            )),
            (None, _) => self.erasures(),
        }
    }

    fn merge(
        &self,
        plan: &Plan<'_>,
        selection: Inputs,
        query: &PageQuery<'_>,
        effort: &Effort,
        hold: &mut dyn FnMut(usize) -> Result<()>,
    ) -> Result<PlayerPage, Failure> {
        let PageQuery { filter, direction, limit, bytes_max, .. } = *query;
        let mut page = PlayerPage { events: Vec::with_capacity(limit.min(PAGE_CAPACITY_MAX)), more: false };
        let Some(positions) = self.positions(query) else { return Ok(page) };
        let mut players: Vec<_> =
            filter.players.iter().flatten().map(|player| (Token::of(player), player.as_str())).collect();
        players.retain(|(token, _)| self.tokens.contains(*token) && filter.tokens.contains(*token));
        players.sort_unstable();
        players.dedup();
        let hidden = self.hidden_of(&players)?;
        let moved = players.iter().map(|(_, player)| self.hidden_ranges(player)).collect::<Result<Vec<_>>>()?;
        let copies = self.unlinked_copies(filter.seqs.clone())?;
        let needed = Column::needed_properties(query.columns);

        // The heap ranks each input by its next event, or by a lower bound while that event has not been read.
        let mut inputs = Vec::with_capacity(players.len() * (plan.files.len() + plan.chunks.len()));
        let mut heap = BinaryHeap::with_capacity(inputs.capacity());
        let files = plan.files.iter().map(|file| (Origin::File(file), file.times().unwrap_or_default()));
        let chunks = plan.chunks.iter().map(|chunk| (Origin::Chunk(chunk), (chunk.time_min_ms, chunk.time_max_ms)));
        for (origin, (first_ms, last_ms)) in files.chain(chunks) {
            let bound = if direction == Direction::Forward { (first_ms, Seq(0)) } else { (last_ms, Seq(u64::MAX)) };
            for player in &players {
                heap.push(Reverse((rank(bound, direction), inputs.len())));
                inputs.push(Input { origin, player: *player, cursor: Cursor::Closed });
            }
        }

        let reader = Reader { view: self, positions, direction, effort };
        let may_use_segments = matches!(selection, Inputs::Recent | Inputs::All);
        let mut skipped = Skipped::default();
        let mut bytes = 0;
        while let Some(mut top) = heap.peek_mut() {
            if page.events.len() >= limit || bytes >= bytes_max {
                page.more = true;
                break;
            }
            let Reverse((next, index)) = &mut *top;
            // Each file and chunk has one input per player, in order.
            let moved = &moved[*index % players.len()];
            let input = &mut inputs[*index];
            let player = input.player.1;
            let is_from_file = matches!(input.origin, Origin::File(_));
            match input.pop(&reader)? {
                Some(event) if !filter.takes_type(event.event_type) => {
                    if may_use_segments
                        && is_from_file
                        && let Some(seqs) = skipped.add(event.seq, page.events.len())
                        && self.local_segment_count(&seqs, effort)?.is_some_and(|count| count <= 2)
                    {
                        return Err(Failure::RareTypes);
                    }
                }
                Some(event)
                    if event.player == player
                        && event.seq.0 <= self.state.last_seq
                        && filter.seqs.contains(&event.seq.0)
                        && !hidden.hide(player, event.seq, event.time_ms)
                        && !is_within(moved, event.seq)
                        && !copies.as_ref().is_some_and(|copies| copies.contains(event.seq))
                        && (filter.conditions.is_empty() || all_hold(&filter.conditions, event.properties)?) =>
                {
                    let projected = match needed.as_deref() {
                        None => None,
                        Some([]) => Some(String::new()),
                        Some(names) => Some(project(event.properties, names)?),
                    };
                    let event = EventRow { properties: projected.as_deref().unwrap_or(event.properties), ..event };
                    bytes += event.bytes();
                    page.events.push(stored_event(self.shard(), &event));
                }
                Some(_) => {}
                None => {
                    self.check_cancelled()?;
                    hold(bytes)?;
                    input.load(&reader)?;
                }
            }
            match input.peek(direction) {
                Some(rank) => *next = rank,
                None if input.has_unread() => {}
                None => drop(PeekMut::pop(top)),
            }
        }
        hold(bytes)?;
        Ok(page)
    }
}

/// A failed merge of inputs.
enum Failure {
    /// A row file could not be read. The events are also in chunks or segments.
    RowFile(Arc<RowFile>, Error),
    /// The wanted types are so rare among the player's events that segments are faster.
    RareTypes,
    Other(Error),
}

/// The events of other types that a read has passed over in row files.
#[derive(Default)]
struct Skipped {
    events: usize,
    seqs: Option<RangeInclusive<u64>>,
    /// The number of events that the page had before them.
    found_before: usize,
}

impl Skipped {
    /// Adds an event, at which the page has `found` events. After every [`SKIPPED_EVENTS_MAX`] events, returns their
    /// sequence numbers if fewer than one in 32 of the events among them were wanted.
    fn add(&mut self, Seq(seq): Seq, found: usize) -> Option<RangeInclusive<u64>> {
        self.events += 1;
        self.seqs = Some(self.seqs.take().map_or(seq..=seq, |seqs| seq.min(*seqs.start())..=seq.max(*seqs.end())));
        if self.events < SKIPPED_EVENTS_MAX {
            return None;
        }
        let full = std::mem::replace(self, Self { found_before: found, ..Self::default() });
        full.seqs.filter(|_| (found - full.found_before) * 32 < SKIPPED_EVENTS_MAX)
    }
}

impl From<Error> for Failure {
    fn from(failure: Error) -> Self {
        Self::Other(failure)
    }
}

/// The parameters that the inputs of one read share.
struct Reader<'r> {
    view: &'r View,
    positions: RangeInclusive<Position>,
    direction: Direction,
    effort: &'r Effort,
}

#[derive(Clone, Copy)]
enum Origin<'p> {
    File(&'p Arc<RowFile>),
    Chunk(&'p record::Chunk),
}

impl Origin<'_> {
    fn failure(self, failure: Error) -> Failure {
        match self {
            Self::File(file) => Failure::RowFile(file.clone(), failure),
            Self::Chunk(_) => Failure::Other(failure),
        }
    }
}

/// One player's events in a row file or a chunk.
struct Input<'p> {
    origin: Origin<'p>,
    player: (Token, &'p str),
    cursor: Cursor<'p>,
}

enum Cursor<'p> {
    Closed,
    File(Box<PlayerCursor<'p>>),
    Chunk(ChunkCursor),
}

/// The events that a chunk's index has for a token. They may include those of another player.
struct ChunkCursor {
    chunk: ChunkId,
    /// The rank and the location of each unread event.
    left: BinaryHeap<Reverse<(Position, EventLocation)>>,
    /// The first sequence number and the value of the run that was read last.
    run: Option<(Seq, Vec<u8>)>,
}

impl Input<'_> {
    /// Opens the input, or reads its next block.
    fn load(&mut self, reader: &Reader<'_>) -> Result<(), Failure> {
        let Reader { view, ref positions, direction, effort } = *reader;
        let origin = self.origin;
        match (&mut self.cursor, origin) {
            (Cursor::File(cursor), _) => {
                view.count(ReadKind::Byte, cursor.load(effort).map_err(|failure| origin.failure(failure))?);
            }
            (Cursor::Chunk(_), _) => {}
            (Cursor::Closed, Origin::File(file)) => {
                view.count(ReadKind::RowFile, 1);
                let open = view.files.rows().open(file, effort);
                let cursor =
                    open.and_then(|open| PlayerCursor::open(open, self.player, positions.clone(), direction, effort));
                self.cursor = Cursor::File(Box::new(cursor.map_err(|failure| origin.failure(failure))?));
            }
            (Cursor::Closed, Origin::Chunk(chunk)) => {
                view.count(ReadKind::Chunk, 1);
                let time_ms = positions.start().0..positions.end().0.saturating_add(1);
                let found = view.indexes.find(&view.indexed(chunk), &[self.player.0], &time_ms, effort)?;
                let found = found.into_iter().filter(|event| positions.contains(&(event.time_ms, event.seq)));
                let left = found.map(|event| Reverse((rank((event.time_ms, event.seq), direction), event))).collect();
                self.cursor = Cursor::Chunk(ChunkCursor { chunk: ChunkId(chunk.id), left, run: None });
            }
        }
        Ok(())
    }

    /// Returns the rank of the next event, unless it has to be loaded first.
    fn peek(&self, direction: Direction) -> Option<Position> {
        match &self.cursor {
            Cursor::Closed => None,
            Cursor::File(cursor) => cursor.peek().map(|position| rank(position, direction)),
            Cursor::Chunk(cursor) => cursor.left.peek().map(|Reverse((rank, _))| *rank),
        }
    }

    /// Returns whether [`Self::load`] may find more events.
    fn has_unread(&self) -> bool {
        match &self.cursor {
            Cursor::Closed => true,
            Cursor::File(cursor) => cursor.has_unread_blocks(),
            Cursor::Chunk(_) => false,
        }
    }

    /// Removes and returns the next event, unless it has to be loaded first.
    fn pop(&mut self, reader: &Reader<'_>) -> Result<Option<EventRow<'_>>, Failure> {
        let origin = self.origin;
        match &mut self.cursor {
            Cursor::Closed => Ok(None),
            Cursor::File(cursor) => cursor.pop().map_err(|failure| origin.failure(failure)),
            Cursor::Chunk(cursor) => Ok(cursor.pop(reader)?),
        }
    }
}

impl ChunkCursor {
    fn pop(&mut self, Reader { view, effort, .. }: &Reader<'_>) -> Result<Option<EventRow<'_>>> {
        let Some(Reverse((_, location))) = self.left.pop() else { return Ok(None) };
        let (_, value) = match self.run.take().filter(|(first, _)| *first == location.run) {
            Some(run) => self.run.insert(run),
            None => {
                let key = key::run(view.keyspace, self.chunk, location.run);
                let value = view.reader.get(Family::Chunks, &key)?.ok_or_else(|| missing(location.run))?;
                view.count(ReadKind::Byte, value.len());
                effort.spend(value.len())?;
                view.check_cancelled()?;
                self.run.insert((location.run, value))
            }
        };
        Run::starting_at(location.run, value)?.event_at(location.seq, location.offset).map(Some)
    }
}
