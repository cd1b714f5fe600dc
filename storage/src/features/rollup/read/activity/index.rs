//! The activity index of one shard: how it is built from a rollup's cells, advanced, and read at an earlier snapshot.
//!
//! An index contains exactly the events of one rollup scope up to one sequence number. Sequence numbers follow arrival
//! order, so late events need no special handling. An erasure or a split changes the scope, and the index is rebuilt.
//! A move of an alias only removes that id's days.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use arrow::{
    array::AsArray,
    datatypes::{Int64Type, TimestampMillisecondType},
    record_batch::RecordBatch,
};
use galoo_proto::{Hlc, Seq, record::Move};

use super::{DAY_MS, Reserve, counts::Counts, is_player, players::Players};
use crate::{
    Error, Result,
    alias::read_moved_aliases,
    engine::{Direction, Family},
    key,
    rollup::{
        Definition,
        aggregate::cell::{BUCKET_BYTES, Value, bucket_of, groups_of, is_sum},
        maintain::scope::{RollupScope, ScopedView},
    },
    scan::{Column, EventFilter, Step},
    view::{Batches, Source, View},
};

/// The number of cells read between two checks of cancellation and memory.
const PAGE_CELLS: usize = 16_384;
/// The maximum number of changes that can be undone for a reader with an older snapshot.
const UNDO_MAX: usize = 4_096;

/// The first event of a player on a day.
struct Change {
    seq: u64,
    player: u32,
    day: i64,
}

/// The activity of a shard's players.
pub(super) struct Index {
    scope: RollupScope,
    /// The prefixes of the ids that are not counted.
    entity_prefixes: Vec<String>,
    /// The time of the view that the index reflects.
    hlc: Hlc,
    /// The last sequence number in that view.
    seq: u64,
    counts: Counts,
    /// `None` if the players do not fit in the cache. The index then cannot be advanced.
    players: Option<Players>,
    /// All changes after the sequence number `undo_from`, oldest first.
    undo: VecDeque<Change>,
    undo_from: u64,
}

impl Index {
    /// Builds the index from the stored cells and the events after their watermark. Players beyond `bytes_max` are
    /// counted but not retained.
    pub(super) fn build(
        shard: &ScopedView,
        definition: &Definition,
        entity_prefixes: &[String],
        bytes_max: usize,
        reserve: Reserve<'_>,
    ) -> Result<Self> {
        let view = &shard.view;
        let mut players = Players::new();
        let mut counts = Counts::default();
        for source in view.sources_after(Seq(shard.watermark.seq))? {
            for batch in batches_after(shard, &source, shard.watermark.seq)? {
                for (player, day, _) in events(&batch?, entity_prefixes) {
                    let number = players.number(player);
                    players.insert(number, day);
                }
                check(reserve, players.memory_bytes())?;
            }
        }
        // Players with unmaterialized events are counted last, when all their days are known.
        let unmaterialized = players.count();
        let mut is_complete = true;
        let mut stored = StoredPlayers::new(view, definition);
        while let Some(page) = stored.next_page()? {
            for (player, days) in page.into_iter().filter(|(player, _)| is_player(player, entity_prefixes)) {
                let existing = players.find(&player);
                if existing.is_none() {
                    counts.add(&days);
                }
                if let Some(number) = existing.or_else(|| is_complete.then(|| players.number(&player))) {
                    days.iter().for_each(|day| _ = players.insert(number, *day));
                }
            }
            is_complete &= players.memory_bytes() <= bytes_max;
            check(reserve, players.memory_bytes() + counts.memory_bytes())?;
        }
        for number in 0..unmaterialized {
            if (number as usize).is_multiple_of(PAGE_CELLS) {
                view.check_cancelled()?;
            }
            counts.add(&players.days_of(number));
        }
        let seq = view.state().last_seq;
        let players = is_complete.then_some(players);
        Ok(Self {
            scope: shard.counts,
            entity_prefixes: entity_prefixes.to_vec(),
            hlc: view.hlc(),
            seq,
            counts,
            players,
            undo: VecDeque::new(),
            undo_from: seq,
        })
    }

    /// Returns whether the index reflects a later state of the shard than `view`.
    pub(super) fn is_newer_than(&self, view: &View) -> bool {
        self.seq > view.state().last_seq || self.hlc > view.hlc()
    }

    /// Returns whether the events that follow the index lead to the state of `shard`. They do not if retention has
    /// dropped some of them, which then exist only in the stored cells.
    pub(super) fn can_advance_to(&self, shard: &ScopedView) -> Result<bool> {
        if self.scope.with_moves(shard.counts.moves) != shard.counts
            || self.players.is_none()
            || self.moved_aliases(shard)?.is_none()
        {
            return Ok(false);
        }
        let watermark = shard.watermark.seq;
        let is_dropped = |source: &Source| source.gone() > 0 && source.first_seq().0 <= watermark;
        Ok(self.seq >= watermark || !shard.view.sources_after(Seq(self.seq))?.iter().any(is_dropped))
    }

    /// Returns the moves that follow the index, unless they are too many.
    fn moved_aliases(&self, shard: &ScopedView) -> Result<Option<Vec<(String, Move)>>> {
        read_moved_aliases(shard.view.reader(), shard.view.keyspace(), self.scope.moves, shard.counts.moves)
    }

    /// Adds the events that follow the index. [`Self::can_advance_to`] must hold.
    pub(super) fn advance(mut self, shard: &ScopedView, reserve: Reserve<'_>) -> Result<Self> {
        let moved = self.moved_aliases(shard)?.unwrap_or_default();
        let Some(players) = &mut self.players else { return Ok(self) };
        for (alias, entry) in &moved {
            let Some(number) = players.find(alias) else { continue };
            // As in the stored cells, the days whose events had all expired stay.
            let days = players.days_of(number);
            let (retained, removed) =
                days.split_at(days.partition_point(|day| (day + 1) * DAY_MS <= entry.events_from_ms));
            self.counts.remove(&days);
            self.counts.add(retained);
            removed.iter().for_each(|day| players.remove(number, *day));
        }
        for source in shard.view.sources_after(Seq(self.seq))? {
            for batch in batches_after(shard, &source, self.seq)? {
                for (player, day, seq) in events(&batch?, &self.entity_prefixes) {
                    let player = players.number(player);
                    if !players.insert(player, day) {
                        continue;
                    }
                    let mut days = players.days_of(player);
                    self.counts.add(&days);
                    days.retain(|listed| *listed != day);
                    self.counts.remove(&days);
                    if self.undo.len() == UNDO_MAX
                        && let Some(oldest) = self.undo.pop_front()
                    {
                        self.undo_from = oldest.seq;
                    }
                    self.undo.push_back(Change { seq, player, day });
                }
                check(reserve, players.memory_bytes() + self.counts.memory_bytes())?;
            }
            // A segment is not read in sequence order, so a change may not be that of the day's first event.
            if matches!(source, Source::Segment(_)) {
                self.undo.clear();
                self.undo_from = source.last_seq().0;
            }
        }
        (self.scope, self.seq, self.hlc) = (shard.counts, shard.view.state().last_seq, shard.view.hlc());
        if !moved.is_empty() {
            self.undo.clear();
            self.undo_from = self.seq;
        }
        Ok(self)
    }

    /// Returns the counts of `shard` if the index is at that state or can undo the changes since.
    pub(super) fn counts_at(&self, shard: &ScopedView) -> Option<Counts> {
        let seq = shard.view.state().last_seq;
        if self.scope != shard.counts || !(self.undo_from..=self.seq).contains(&seq) {
            return None;
        }
        let (mut counts, mut later) = (self.counts.clone(), HashMap::<u32, Vec<i64>>::new());
        for change in self.undo.iter().rev().take_while(|change| change.seq > seq) {
            later.entry(change.player).or_default().push(change.day);
        }
        for (player, added) in later {
            let mut days = self.players.as_ref()?.days_of(player);
            counts.remove(&days);
            days.retain(|day| !added.contains(day));
            counts.add(&days);
        }
        Some(counts)
    }

    pub(super) fn entity_prefixes(&self) -> &[String] {
        &self.entity_prefixes
    }

    pub(super) fn counts(&self) -> &Counts {
        &self.counts
    }

    pub(super) fn into_counts(self) -> Counts {
        self.counts
    }

    /// Releases everything but the counts.
    pub(super) fn release_players(&mut self) {
        (self.players, self.undo, self.undo_from) = (None, VecDeque::new(), self.seq);
    }

    /// Returns the approximate memory usage in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let players = self.players.as_ref().map_or(0, Players::memory_bytes);
        size_of::<Self>() + players + self.counts.memory_bytes() + self.undo.capacity() * size_of::<Change>()
    }
}

fn check(reserve: Reserve<'_>, bytes: usize) -> Result<()> {
    match reserve(bytes) {
        Step::Continue => Ok(()),
        Step::Cancel => Err(Error::Cancelled),
    }
}

/// Reads the events of a source that the rollup counts and that follow `seq`.
fn batches_after(shard: &ScopedView, source: &Source, seq: u64) -> Result<Batches> {
    let columns: Arc<[Column]> = Arc::from([Column::PlayerId, Column::EventTime, Column::Seq]);
    let filter = Arc::new(EventFilter { seqs: seq + 1..=u64::MAX, ..EventFilter::default() });
    shard.events.source_batches(source, &columns, &filter)
}

/// Returns the player, day and sequence number of each event in a batch from [`batches_after`], except those of
/// pseudo-players and entities.
fn events<'a>(batch: &'a RecordBatch, entity_prefixes: &'a [String]) -> impl Iterator<Item = (&'a str, i64, u64)> {
    let players = batch.column(0).as_string_view();
    let times = batch.column(1).as_primitive::<TimestampMillisecondType>();
    let seqs = batch.column(2).as_primitive::<Int64Type>();
    (0..batch.num_rows())
        .map(move |row| (players.value(row), times.value(row).div_euclid(DAY_MS), seqs.value(row).cast_unsigned()))
        .filter(move |(player, ..)| is_player(player, entity_prefixes))
}

/// A player's id and active days, in ascending order.
type PlayerDays = (String, Vec<i64>);

/// Reads the keys of a shard's stored cells page by page, so that no engine iterator pins memory between pages.
struct StoredPlayers<'a> {
    view: &'a View,
    definition: &'a Definition,
    /// The first key that has not been read, or `None` at the end.
    next: Option<Vec<u8>>,
}

impl<'a> StoredPlayers<'a> {
    fn new(view: &'a View, definition: &'a Definition) -> Self {
        Self { view, definition, next: Some(definition.cells(view.keyspace(), 0).start) }
    }

    /// Returns the next players, each with all of their days.
    fn next_page(&mut self) -> Result<Option<Vec<PlayerDays>>> {
        let Some(start) = self.next.take() else { return Ok(None) };
        self.view.check_cancelled()?;
        let malformed = || Error::row("rollup cell key", "malformed");
        let end = self.definition.cells(self.view.keyspace(), 0).end;
        let mut rows = self.view.reader().rows(Family::Rollups, &start..&end, Direction::Forward)?;
        let (mut page, mut cells) = (Vec::<PlayerDays>::new(), 0);
        // Cells are ordered by token and day, so those of players who share a token are interleaved. `of_token` has
        // the encoded id of each such player, and the player's index in `page`.
        let (mut token, mut of_token) = (0, Vec::<(Vec<u8>, usize)>::new());
        while let Some((key, _)) = rows.next()? {
            let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
            if is_sum(cell_key) {
                continue;
            }
            let day = bucket_of(cell_key).ok_or_else(malformed)?.div_euclid(DAY_MS);
            let found = key::take_u64(&mut &*cell_key).ok_or_else(malformed)?;
            if found != token {
                if cells >= PAGE_CELLS {
                    self.next = Some(key.to_vec());
                    break;
                }
                token = found;
                of_token.clear();
            }
            cells += 1;
            let id = &cell_key[BUCKET_BYTES..];
            if let Some((_, at)) = of_token.iter().find(|(listed, _)| listed.as_slice() == id) {
                page[*at].1.push(day);
                continue;
            }
            let Some(Value::Text(player)) = groups_of(self.definition, cell_key)?.pop() else {
                return Err(malformed());
            };
            of_token.push((id.to_vec(), page.len()));
            page.push((player.into_owned(), vec![day]));
        }
        Ok(Some(page))
    }
}
