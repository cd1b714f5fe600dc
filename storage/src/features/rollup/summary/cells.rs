//! Reads the cells of a rollup that is grouped by player, a few players at a time: all of them, or those that have
//! changed since a summary together with their earlier cells.
//!
//! A rollup's ended [versions](crate::rollup::definition::versions) hold its oldest buckets, each in its own layout.
//!
//! The earlier cells are not stored. They are the current ones minus the events that have arrived since, plus those
//! that have moved to another player or been hidden. That is exact for counts and sums. Minima and maxima keep their
//! current values.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use galoo_proto::{RollupId, Seq, Token, TokenRange, record::Move, rollup::Rollup};

use super::{Since, timelines::LISTED_PLAYERS_MAX};
use crate::{
    Error, Result,
    engine::{Direction, Family},
    key,
    rollup::{
        Definition,
        aggregate::{
            cell::{Cell, bucket_of, is_sum},
            partial::Partial,
        },
        maintain::{aliases::player_of, scope::ScopedView},
        read::{cache::RollupCache, sliced::token_slices},
    },
    scan::{EventFilter, ReadKind},
    view::{Source, View},
};

/// The approximate number of events that are aggregated at a time. Their cells take up to about 50 MiB.
const FOLDED_EVENTS: u64 = 100_000;
/// The approximate number of events whose stored cells are read at a time.
const PAGE_EVENTS: u64 = 20_000;

/// Cells by cell key, without sum cells.
pub(super) type Cells = BTreeMap<Vec<u8>, Cell>;
/// A callback that receives a token's earlier and current cells.
type ChangeFn<'v> = &'v mut dyn FnMut(&[Cells], &[Cells]) -> Result<()>;

/// Returns the ended versions that precede a rollup in a shard, newest first.
pub(super) fn ended_before(view: &View, rollup: &Rollup) -> Result<Vec<Rollup>> {
    let mut ended: Vec<Rollup> = Vec::new();
    loop {
        let replaces = ended.last().unwrap_or(rollup).replaces;
        let previous = if replaces == 0 { None } else { view.rollup(RollupId(replaces))? };
        let Some(previous) = previous.filter(|previous| previous.ends_ms.is_some()) else { return Ok(ended) };
        ended.push(previous);
    }
}

/// One version of the rollup.
pub(super) struct Version {
    shard: ScopedView,
    pub(super) definition: Definition,
    /// The starts of the buckets that it serves.
    buckets_ms: Range<i64>,
}

/// The cells of one shard. A visitor gets one element for each of `versions`.
pub(super) struct PlayerCells<'a> {
    /// Newest first.
    pub(super) versions: Vec<Version>,
    cache: &'a RollupCache,
}

impl<'a> PlayerCells<'a> {
    pub(super) fn open(view: &View, rollup: RollupId, cache: &'a RollupCache) -> Result<Self> {
        let newest = view.rollup(rollup)?.ok_or_else(|| Error::row("rollup", "the shard does not have it"))?;
        let ended = ended_before(view, &newest)?;
        let mut starts_ms = ended.iter().filter_map(|previous| previous.ends_ms);
        let mut versions = Vec::new();
        let mut end_ms = i64::MAX;
        for stored in std::iter::once(&newest).chain(&ended) {
            let definition = Definition::of_row(stored)?;
            let start_ms = starts_ms.next().unwrap_or(i64::MIN).min(end_ms);
            let buckets_ms = start_ms..std::mem::replace(&mut end_ms, start_ms);
            versions.push(Version { shard: ScopedView::open(view, &definition)?, definition, buckets_ms });
        }
        Ok(Self { versions, cache })
    }

    pub(super) fn view(&self) -> &View {
        &self.versions[0].shard.view
    }

    fn each<T>(&self, of_version: impl FnMut(&Version) -> Result<T>) -> Result<Vec<T>> {
        self.versions.iter().map(of_version).collect()
    }

    /// Returns the lowest watermark.
    fn materialized_seq(&self) -> u64 {
        self.versions.iter().map(|version| version.shard.watermark.seq).min().unwrap_or(0)
    }

    /// Returns whether the cells of all events after `seq` and after the watermarks fit in memory together.
    pub(super) fn can_fold_after(&self, seq: u64) -> bool {
        self.view().state().last_seq.saturating_sub(seq.min(self.materialized_seq())) <= FOLDED_EVENTS
    }

    /// Returns whether the files have all events that have arrived `since` and that the cells count.
    pub(super) fn has_arrived_events(&self, since: &Since) -> Result<bool> {
        let counted_seq = self.versions.iter().map(|version| version.shard.watermark.seq).max().unwrap_or(0);
        let is_dropped = |source: &Source| source.gone() > 0 && source.first_seq().0 <= counted_seq;
        Ok(since.has_all_events
            || since.seq >= counted_seq
            || !self.view().sources_after(Seq(since.seq))?.iter().any(is_dropped))
    }

    /// Returns the cells of the events after `seq`.
    pub(super) fn after(&self, seq: u64, tokens: TokenRange) -> Result<Vec<Cells>> {
        self.each(|version| version.after(seq, tokens))
    }

    /// Returns the cells of the events after the watermarks.
    pub(super) fn unmaterialized(&self, tokens: TokenRange) -> Result<Vec<Cells>> {
        if tokens != self.view().range() || !self.can_fold_after(u64::MAX) {
            return self.each(|version| version.after(version.shard.watermark.seq, tokens));
        }
        // These are up to a minute of events, so all readers share the work through the cache.
        self.each(|version| {
            let mut cells = Cells::new();
            self.cache.partials_after(&version.definition, &version.shard, version.shard.watermark.seq, |partial| {
                let served = partial.cells().filter(|(cell_key, _)| version.serves(cell_key));
                served.for_each(|(cell_key, cell)| merge(&mut cells, cell_key, cell.clone()));
            })?;
            Ok(cells)
        })
    }

    /// Like [`Self::unmaterialized`], for only the players who have lost events or have cells in `arrived`. Those of
    /// all players would take most of the cache, and each erasure would invalidate them.
    fn unmaterialized_of_changed(&self, since: &Since, arrived: &[Cells], tokens: TokenRange) -> Result<Vec<Cells>> {
        let mut players: BTreeSet<String> = since.players.iter().cloned().collect();
        for (version, cells) in self.versions.iter().zip(arrived) {
            for cell_key in cells.keys() {
                players.extend(player_of(&version.definition, cell_key)?);
            }
        }
        let filter = EventFilter { players: Some(players.into_iter().collect()), tokens, ..EventFilter::default() };
        let of_version = |(version, arrived): (&Version, &Cells)| {
            let (events, first) = (&version.shard.events, version.shard.watermark.seq + 1);
            if first > since.seq {
                return version.fold(events, EventFilter { seqs: first..=u64::MAX, ..filter.clone() });
            }
            let mut cells = version.fold(events, EventFilter { seqs: first..=since.seq, ..filter.clone() })?;
            arrived.iter().for_each(|(cell_key, cell)| merge(&mut cells, cell_key, cell.clone()));
            Ok(cells)
        };
        self.versions.iter().zip(arrived).map(of_version).collect()
    }

    /// Returns the cells of a few `tokens`, which [`Self::unmaterialized`] must have included.
    pub(super) fn of_tokens(&self, tokens: TokenRange, unmaterialized: &[Cells]) -> Result<Vec<Cells>> {
        let of_version = |(version, unmaterialized): (&Version, &Cells)| {
            let own = within(unmaterialized, tokens).map(|(cell_key, cell)| (cell_key.clone(), cell.clone()));
            version.with_stored(own.collect(), tokens)
        };
        self.versions.iter().zip(unmaterialized).map(of_version).collect()
    }

    /// Calls `visit` with the cells of all players in `tokens`. Each call has all cells of its players.
    pub(super) fn for_each(&self, tokens: TokenRange, visit: &mut dyn FnMut(&[Cells]) -> Result<()>) -> Result<()> {
        let last_seq = self.view().state().last_seq;
        for slice in self.divide(tokens, last_seq.saturating_sub(self.materialized_seq()), FOLDED_EVENTS) {
            let mut unmaterialized = self.each(|version| version.after(version.shard.watermark.seq, slice))?;
            for page in self.divide(slice, last_seq, PAGE_EVENTS) {
                let mut of_page = Vec::new();
                for (version, unmaterialized) in self.versions.iter().zip(&mut unmaterialized) {
                    let later = match page.end {
                        0 => Cells::new(),
                        end => unmaterialized.split_off(end.to_be_bytes().as_slice()),
                    };
                    of_page.push(version.with_stored(std::mem::replace(unmaterialized, later), page)?);
                }
                visit(&of_page)?;
            }
        }
        Ok(())
    }

    /// Calls `visit` with the earlier and the current cells of each token that has changed. Returns false, possibly
    /// after some calls, if the earlier cells cannot be reconstructed.
    pub(super) fn for_each_change(&self, since: &Since, visit: ChangeFn<'_>) -> Result<bool> {
        let view = self.view();
        let last_seq = view.state().last_seq;
        if since.seq == last_seq && since.players.is_empty() {
            return Ok(true);
        }
        // Events that are counted in the cells but no longer stored cannot be subtracted.
        if !self.has_arrived_events(since)? {
            return Ok(false);
        }
        // The same holds for moved events that have expired since the move, because compaction may have dropped them.
        let events_from_ms = view.state().events_from_ms;
        let has_expired =
            |entry: &Move| entry.slots.iter().any(|slot| slot.saturating_mul(entry.slot_ms) < events_from_ms);
        if since.moves.iter().any(|(_, entry)| has_expired(entry)) {
            return Ok(false);
        }

        let lost = self.each(|version| version.lost(since))?;
        let folded_events = last_seq.saturating_sub(since.seq.min(self.materialized_seq()));
        for slice in self.divide(view.range(), folded_events, FOLDED_EVENTS) {
            let arrived = self.after(since.seq, slice)?;
            let keys = arrived.iter().chain(&lost).flat_map(Cells::keys);
            let tokens: BTreeSet<u64> = keys.filter_map(|cell_key| key::take_u64(&mut cell_key.as_slice())).collect();
            let tokens: Vec<u64> = tokens.into_iter().filter(|token| slice.contains(Token(*token))).collect();
            if tokens.is_empty() {
                continue;
            }
            let unmaterialized = if tokens.len() <= LISTED_PLAYERS_MAX {
                self.unmaterialized_of_changed(since, &arrived, slice)?
            } else {
                self.unmaterialized(slice)?
            };
            for token in tokens.into_iter().map(|token| TokenRange { start: token, end: token.wrapping_add(1) }) {
                let current = self.of_tokens(token, &unmaterialized)?;
                let mut earlier = current.clone();
                for (cells, (lost, arrived)) in earlier.iter_mut().zip(lost.iter().zip(&arrived)) {
                    within(lost, token).for_each(|(cell_key, cell)| merge(cells, cell_key, cell.clone()));
                    if !within(arrived, token).all(|(cell_key, cell)| subtract(cells, cell_key, cell)) {
                        return Ok(false);
                    }
                }
                visit(&earlier, &current)?;
            }
        }
        Ok(true)
    }

    /// Divides `tokens` so that each part has about `events_max` of the shard's `events`. Tokens are hashes, so events
    /// are spread evenly over them.
    fn divide(&self, tokens: TokenRange, events: u64, events_max: u64) -> Vec<TokenRange> {
        let length = |range: TokenRange| u128::from(range.end.wrapping_sub(range.start).wrapping_sub(1)) + 1;
        let share = u128::from(events) * length(tokens) / length(self.view().range());
        token_slices(tokens, u64::try_from(share).unwrap_or(events).div_ceil(events_max))
    }
}

impl Version {
    /// Returns the cells of the events that the summary counts, and that have moved or been hidden since.
    fn lost(&self, since: &Since) -> Result<Cells> {
        if since.players.is_empty() {
            return Ok(Cells::new());
        }
        let filter =
            EventFilter { players: Some(since.players.clone()), seqs: 0..=since.seq, ..EventFilter::default() };
        let mut cells = self.fold(&since.before(&self.shard.events)?, filter.clone())?;
        for (cell_key, remaining) in self.fold(&self.shard.events, filter)? {
            subtract(&mut cells, &cell_key, &remaining);
        }
        Ok(cells)
    }

    fn serves(&self, cell_key: &[u8]) -> bool {
        !is_sum(cell_key) && bucket_of(cell_key).is_none_or(|start_ms| self.buckets_ms.contains(&start_ms))
    }

    /// Returns the cells of the events after `seq`.
    fn after(&self, seq: u64, tokens: TokenRange) -> Result<Cells> {
        self.fold(&self.shard.events, EventFilter { seqs: seq + 1..=u64::MAX, tokens, ..EventFilter::default() })
    }

    fn fold(&self, events: &View, filter: EventFilter) -> Result<Cells> {
        let mut partial = Partial::default();
        for source in self.shard.view.sources_after(Seq(filter.seqs.start().saturating_sub(1)))? {
            partial.fold(&self.definition, events, &source, filter.clone(), usize::MAX)?;
        }
        Ok(partial.cells.into_iter().filter(|(cell_key, _)| self.serves(cell_key)).collect())
    }

    fn with_stored(&self, mut cells: Cells, tokens: TokenRange) -> Result<Cells> {
        let view = &self.shard.view;
        view.check_cancelled()?;
        let keys_from = |token: u64| self.definition.cells_from(view.keyspace(), 0, Token(token));
        let Range { start, end } = keys_from(tokens.start);
        let end = if tokens.end == 0 { end } else { keys_from(tokens.end).start };
        let mut rows = view.reader().rows(Family::Rollups, &start..&end, Direction::Forward)?;
        let mut read_bytes = 0;
        while let Some((row_key, value)) = rows.next()? {
            read_bytes += value.len();
            let cell_key = &row_key[key::ROLLUP_CELL_PREFIX_BYTES..];
            if self.serves(cell_key) {
                merge(&mut cells, cell_key, Cell::decode(self.definition.parts_at(cell_key), value)?);
            }
        }
        view.count(ReadKind::Byte, read_bytes);
        Ok(cells)
    }
}

fn within(cells: &Cells, tokens: TokenRange) -> impl Iterator<Item = (&Vec<u8>, &Cell)> {
    let last = tokens.end.wrapping_sub(1).to_be_bytes();
    cells.range(tokens.start.to_be_bytes().to_vec()..).take_while(move |(cell_key, _)| cell_key[..8] <= last[..])
}

fn merge(cells: &mut Cells, cell_key: &[u8], cell: Cell) {
    match cells.get_mut(cell_key) {
        Some(existing) => existing.merge(&cell),
        None => drop(cells.insert(cell_key.to_vec(), cell)),
    }
}

/// Subtracts the counts and sums of `taken` from a cell. Returns false if the cell has fewer events.
fn subtract(cells: &mut Cells, cell_key: &[u8], taken: &Cell) -> bool {
    let Some(cell) = cells.get_mut(cell_key).filter(|cell| cell.events >= taken.events) else { return false };
    cell.subtract_partly(taken);
    if cell.events == 0 {
        cells.remove(cell_key);
    }
    true
}
