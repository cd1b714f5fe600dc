//! Reads the cells of a rollup that is grouped by player, a few players at a time: all of them, or those that have
//! changed since a summary together with their earlier cells.
//!
//! The earlier cells are not stored. They are the current ones minus the events that have arrived since, plus those
//! that have moved to another player. That is exact for counts and sums. Minima and maxima keep their current values.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use galoo_proto::{Seq, Token, TokenRange, record::Move};

use super::Since;
use crate::{
    Result,
    engine::{Direction, Family},
    key,
    rollup::{
        Definition,
        aggregate::{
            cell::{Cell, is_sum},
            partial::Partial,
        },
        maintain::scope::ScopedView,
        read::sliced::token_slices,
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

/// The cells of one shard.
pub(super) struct PlayerCells<'a> {
    pub(super) shard: &'a ScopedView,
    pub(super) definition: &'a Definition,
}

impl PlayerCells<'_> {
    /// Calls `visit` with the cells of all players in `tokens`. Each call has all cells of its players.
    pub(super) fn for_each(&self, tokens: TokenRange, visit: &mut dyn FnMut(&Cells) -> Result<()>) -> Result<()> {
        let ScopedView { view, events, watermark, .. } = self.shard;
        let last_seq = view.state().last_seq;
        for slice in self.divide(tokens, last_seq.saturating_sub(watermark.seq), FOLDED_EVENTS) {
            let mut unmaterialized = self.fold(events, after(watermark.seq, slice))?;
            for page in self.divide(slice, last_seq, PAGE_EVENTS) {
                let later = match page.end {
                    0 => Cells::new(),
                    end => unmaterialized.split_off(end.to_be_bytes().as_slice()),
                };
                let mut cells = std::mem::replace(&mut unmaterialized, later);
                self.add_stored(&mut cells, page)?;
                visit(&cells)?;
            }
        }
        Ok(())
    }

    /// Calls `visit` with the earlier and the current cells of each token that has changed. Returns false, possibly
    /// after some calls, if the earlier cells cannot be reconstructed.
    pub(super) fn for_each_change(
        &self,
        since: &Since,
        visit: &mut dyn FnMut(&Cells, &Cells) -> Result<()>,
    ) -> Result<bool> {
        let ScopedView { view, events, watermark, .. } = self.shard;
        let last_seq = view.state().last_seq;
        if since.seq == last_seq && since.moves.is_empty() {
            return Ok(true);
        }
        // Events that are counted in the cells but no longer stored cannot be subtracted.
        let is_dropped = |source: &Source| source.gone() > 0 && source.first_seq().0 <= watermark.seq;
        if since.seq < watermark.seq && view.sources_after(Seq(since.seq))?.iter().any(is_dropped) {
            return Ok(false);
        }
        // The same holds for moved events that have expired since the move, because compaction may have dropped them.
        let events_from_ms = view.state().events_from_ms;
        let has_expired =
            |entry: &Move| entry.slots.iter().any(|slot| slot.saturating_mul(entry.slot_ms) < events_from_ms);
        if since.moves.iter().any(|(_, entry)| has_expired(entry)) {
            return Ok(false);
        }

        let moved = self.moved(since)?;
        let folded_events = last_seq.saturating_sub(since.seq.min(watermark.seq));
        for slice in self.divide(view.range(), folded_events, FOLDED_EVENTS) {
            let arrived = self.fold(events, after(since.seq, slice))?;
            let keys = arrived.keys().chain(moved.keys());
            let tokens: BTreeSet<u64> = keys.filter_map(|cell_key| key::take_u64(&mut cell_key.as_slice())).collect();
            let tokens: Vec<u64> = tokens.into_iter().filter(|token| slice.contains(Token(*token))).collect();
            if tokens.is_empty() {
                continue;
            }
            let unmaterialized = self.fold(events, after(watermark.seq, slice))?;
            for token in tokens {
                let mut current: Cells =
                    of_token(&unmaterialized, token).map(|(cell_key, cell)| (cell_key.clone(), cell.clone())).collect();
                self.add_stored(&mut current, TokenRange { start: token, end: token.wrapping_add(1) })?;

                let mut earlier = current.clone();
                of_token(&moved, token).for_each(|(cell_key, cell)| merge(&mut earlier, cell_key, cell.clone()));
                if !of_token(&arrived, token).all(|(cell_key, cell)| subtract(&mut earlier, cell_key, cell)) {
                    return Ok(false);
                }
                visit(&earlier, &current)?;
            }
        }
        Ok(true)
    }

    /// Returns the cells of the events that the summary counts under an alias, and that have moved since.
    fn moved(&self, since: &Since) -> Result<Cells> {
        if since.moves.is_empty() {
            return Ok(Cells::new());
        }
        let filter = EventFilter { players: Some(since.aliases()), seqs: 0..=since.seq, ..EventFilter::default() };
        let mut cells = self.fold(&since.before_moves(&self.shard.events)?, filter.clone())?;
        for (cell_key, unmoved) in self.fold(&self.shard.events, filter)? {
            subtract(&mut cells, &cell_key, &unmoved);
        }
        Ok(cells)
    }

    /// Divides `tokens` so that each part has about `events_max` of the shard's `events`. Tokens are hashes, so events
    /// are spread evenly over them.
    fn divide(&self, tokens: TokenRange, events: u64, events_max: u64) -> Vec<TokenRange> {
        let length = |range: TokenRange| u128::from(range.end.wrapping_sub(range.start).wrapping_sub(1)) + 1;
        let share = u128::from(events) * length(tokens) / length(self.shard.view.range());
        token_slices(tokens, u64::try_from(share).unwrap_or(events).div_ceil(events_max))
    }

    fn fold(&self, events: &View, filter: EventFilter) -> Result<Cells> {
        let mut partial = Partial::default();
        for source in self.shard.view.sources_after(Seq(filter.seqs.start().saturating_sub(1)))? {
            partial.fold(self.definition, events, &source, filter.clone(), usize::MAX)?;
        }
        Ok(partial.cells.into_iter().filter(|(cell_key, _)| !is_sum(cell_key)).collect())
    }

    fn add_stored(&self, cells: &mut Cells, tokens: TokenRange) -> Result<()> {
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
            if !is_sum(cell_key) {
                merge(cells, cell_key, Cell::decode(self.definition.parts_at(cell_key), value)?);
            }
        }
        view.count(ReadKind::Byte, read_bytes);
        Ok(())
    }
}

fn after(seq: u64, tokens: TokenRange) -> EventFilter {
    EventFilter { seqs: seq + 1..=u64::MAX, tokens, ..EventFilter::default() }
}

fn of_token(cells: &Cells, token: u64) -> impl Iterator<Item = (&Vec<u8>, &Cell)> {
    let prefix = token.to_be_bytes();
    cells.range(prefix.to_vec()..).take_while(move |(cell_key, _)| cell_key.starts_with(&prefix))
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
    cell.events -= taken.events;
    for (part, taken_part) in cell.parts.iter_mut().zip(&taken.parts) {
        let _is_subtractable = part.subtract(taken_part);
    }
    if cell.events == 0 {
        cells.remove(cell_key);
    }
    true
}
