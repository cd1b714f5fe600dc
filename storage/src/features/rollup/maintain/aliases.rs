//! How a rollup follows the moves of [aliases](crate::alias). Every rollup counts a moved event exactly once.
//!
//! - A rollup that groups by player counts the copies. A move deletes the cells of the alias, and the player's shard
//!   materializes the copies like other new events.
//! - Any other rollup counts the originals, so a move changes none of its counts or sums.
//! - If that rollup also reads the player id, as `count(distinct player_id)` does, it counts an original under the
//!   player of its alias. Buckets that were materialized before the move are then *stale*, and are recomputed in
//!   *rounds*. A round covers all moves up to its start, from the oldest bucket to the newest.
//!
//! A shard cannot recompute buckets that have lost events to retention. After a split, it also lacks the other half's
//! events and aliases, which a [rebuild](super::rebuild) solves. A rollup with the erasure policy `subtract` keeps the
//! ids that were sent, because it must be able to subtract exactly what it has added.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::Arc,
};

use arrow::{
    array::{AsArray, StringViewArray},
    datatypes::Int64Type,
    record_batch::RecordBatch,
};
use galoo_proto::{
    Keyspace, Seq,
    record::RollupMark,
    rollup::{Erasure, Rollup},
};

use super::{
    materialize::{Materialization, StepLimits},
    recompute::{fold, half, piece_end, recomputed_cells},
    scope::ScopedView,
    watermark,
};
use crate::{
    Result,
    alias::{
        Attribution,
        moved::{Form, SeqSet},
        read_moved_aliases, read_moves,
    },
    engine::Reader,
    key,
    rollup::{
        Definition, Operand,
        aggregate::{
            cell::{Value, bucket_of, groups_of, is_group},
            packed,
            partial::Partial,
        },
        definition::Part,
    },
    scan::{Column, EventFilter},
    view::{Source, View},
};

/// The number of pending aliases from which a query does not check them, and reads the events instead of a rollup.
const CHECKED_ALIASES_MAX: usize = 256;

impl Definition {
    /// Returns whether the player id affects the cells of a rollup that does not group by it.
    pub fn reads_player(&self) -> bool {
        let is_player_part =
            |part: &Part| matches!(part, Part::PlayersWith(..)) || part.operand() == Some(&Operand::PlayerId);
        self.parts.iter().any(is_player_part) || self.may_filter_players() || self.expressions_read(&Column::PlayerId)
    }

    /// Returns whether the player id may decide which events the rollup counts.
    pub(in crate::features::rollup) fn may_filter_players(&self) -> bool {
        self.predicates.iter().any(|predicate| {
            predicate.operand == Operand::PlayerId
                || predicate.operand.expression().is_some_and(|expression| expression.reads(&Column::PlayerId))
        })
    }

    fn expressions_read(&self, column: &Column) -> bool {
        self.failure_parts().any(|(_, expression)| expression.reads(column))
    }

    /// Returns the form of moved events that the rollup counts.
    pub(in crate::features::rollup) fn attribution(&self) -> Attribution {
        if self.groups_by_player() {
            Attribution::Merged
        } else if self.reads_player() && self.erasure != Erasure::Subtract {
            Attribution::Resolved
        } else {
            Attribution::AsSent
        }
    }
}

/// Returns whether a move deletes a cell of its alias in a rollup that groups by player. A bucket whose events had all
/// expired stays, because they have no copies.
pub(crate) fn leaves_with_move(definition: &Definition, tier: usize, cell_key: &[u8], events_from_ms: i64) -> bool {
    bucket_of(cell_key).is_some_and(|bucket| definition.tiers[tier].end(bucket) > events_from_ms)
}

/// Returns the player of a cell in a rollup that groups by player, or `None` for a sum cell.
pub(in crate::features::rollup) fn player_of(definition: &Definition, cell_key: &[u8]) -> Result<Option<String>> {
    if !is_group(cell_key) {
        return Ok(None);
    }
    let mut groups = definition.groups.iter().zip(groups_of(definition, cell_key)?);
    Ok(groups.find_map(|(group, value)| match (&group.operand, value) {
        (Operand::PlayerId, Value::Text(player)) => Some(player.into_owned()),
        _ => None,
    }))
}

/// Removes the rows that the moves in `moves` would have deleted from a step that was prepared before them. Otherwise a
/// steady flow of moves would make every step stale. Returns false if the step cannot be corrected.
pub(super) fn remove_moved(
    reader: &dyn Reader,
    keyspace: Keyspace,
    definition: &Definition,
    moves: Range<u64>,
    rows: &mut Vec<(Vec<u8>, Option<Vec<u8>>)>,
) -> Result<bool> {
    let Some(moved) = read_moved_aliases(reader, keyspace, moves.start, moves.end)? else { return Ok(false) };
    let mut removed = HashSet::new();
    for (alias, entry) in moved {
        for tier in 0..definition.tiers.len() {
            let cells = definition.cells_of(keyspace, tier, galoo_proto::Token(entry.token));
            let first = rows.partition_point(|(key, _)| *key < cells.start);
            for (key, _) in rows[first..].iter().take_while(|(key, _)| *key < cells.end) {
                let cell_key = &key[key::ROLLUP_CELL_PREFIX_BYTES..];
                if leaves_with_move(definition, tier, cell_key, entry.events_from_ms)
                    && player_of(definition, cell_key)?.as_ref() == Some(&alias)
                {
                    removed.insert(key.clone());
                }
            }
        }
    }
    rows.retain(|(key, _)| !removed.contains(key));
    Ok(true)
}

/// Replaces the id of each moved original in a scan with the player of its alias.
pub(super) struct Resolver<'v> {
    view: &'v View,
    originals: SeqSet,
    player_column: usize,
    players: HashMap<String, String>,
}

impl<'v> Resolver<'v> {
    /// Returns a resolver if a scan needs one. The scan's second column must be the sequence number.
    pub(super) fn of(
        view: &'v View,
        source: &Source,
        columns: &[Column],
        filter: &EventFilter,
    ) -> Result<Option<Self>> {
        let is_resolved = view.attribution() == Attribution::Resolved && view.state().moves > 0;
        let position = columns.iter().position(|column| *column == Column::PlayerId);
        let Some(player_column) = position.filter(|_| is_resolved) else { return Ok(None) };
        let originals = view.moved_in(Form::Original, source, filter)?;
        Ok(originals.map(|originals| Self { view, originals, player_column, players: HashMap::new() }))
    }

    pub(super) fn resolve(&mut self, batch: &RecordBatch) -> Result<RecordBatch> {
        let seqs = batch.column(1).as_primitive::<Int64Type>().values();
        let ids = batch.column(self.player_column).as_string_view();
        let is_moved = |row: &usize| self.originals.contains(Seq(seqs[*row].cast_unsigned()));
        for row in (0..batch.num_rows()).filter(is_moved) {
            if !self.players.contains_key(ids.value(row)) {
                self.players.insert(ids.value(row).to_owned(), self.view.identity(ids.value(row))?.alias_of);
            }
        }

        // An erased alias has no player any more.
        let player = |row: usize| {
            let resolved = is_moved(&row).then(|| self.players[ids.value(row)].as_str());
            resolved.filter(|player| !player.is_empty()).unwrap_or(ids.value(row))
        };
        let mut columns = batch.columns().to_vec();
        columns[self.player_column] = Arc::new(StringViewArray::from_iter_values((0..batch.num_rows()).map(player)));
        Ok(RecordBatch::try_new(batch.schema(), columns)?)
    }
}

/// Returns the number of the last move that the cells of all rollups reflect, as far as they need the move log.
pub(crate) fn moves_followed(view: &View) -> Result<u64> {
    let mut followed = view.state().moves;
    for rollup in view.rollups()?.iter() {
        let definition = Definition::of_row(rollup)?;
        if definition.attribution() == Attribution::Resolved {
            followed = followed.min(watermark::of(view, definition.id)?.moves);
        }
    }
    Ok(followed)
}

/// Returns whether a split keeps a shard from resolving the aliases in `rollup`, which is its copy of the definition.
pub(super) fn needs_rebuild(view: &View, rollup: &Rollup) -> bool {
    view.state().moves > 0
        && rollup.split.is_some()
        && Definition::parse(rollup).is_ok_and(|definition| definition.attribution() == Attribution::Resolved)
}

impl ScopedView {
    fn awaits_rebuild(&self, definition: &Definition) -> Result<bool> {
        Ok(self.view.rollup(definition.id)?.is_some_and(|rollup| needs_rebuild(&self.view, &rollup)))
    }

    /// Returns the start of the first bucket of the widest tier that has lost no events to retention.
    fn complete_from_ms(&self, definition: &Definition) -> i64 {
        let dropped_ms = self.view.state().events_from_ms;
        if dropped_ms > 0 { definition.widest().first_from(dropped_ms) } else { i64::MIN }
    }

    /// Returns the buckets that the moves up to the number `through` have made stale, and that can be recomputed. The
    /// ranges are sorted and disjoint, and consist of buckets of the widest tier.
    fn stale_ms(&self, definition: &Definition, through: u64) -> Result<Vec<Range<i64>>> {
        let Self { view, watermark, .. } = self;
        if watermark.seq == 0 || watermark.moves >= through || self.awaits_rebuild(definition)? {
            return Ok(Vec::new());
        }
        let mut times_ms: Vec<(i64, i64)> = match read_moves(view.reader(), view.keyspace(), watermark.moves, through)?
        {
            Some(moves) => {
                let materialized = moves.iter().filter(|entry| entry.first_seq <= watermark.seq);
                let slots = materialized.flat_map(|entry| entry.slots.iter().map(|slot| (*slot, entry.slot_ms)));
                slots.map(|(slot, slot_ms)| (slot * slot_ms, (slot + 1) * slot_ms - 1)).collect()
            }
            None => view.sources()?.iter().filter(|source| source.rows() > 0).map(Source::times).collect(),
        };
        times_ms.sort_unstable();
        times_ms.dedup();

        let unit = definition.widest();
        let from_ms = self.complete_from_ms(definition);
        let mut stale: Vec<Range<i64>> = Vec::new();
        for (first_ms, last_ms) in times_ms {
            let buckets_ms = unit.start(first_ms).max(from_ms)..unit.end(unit.start(last_ms));
            match stale.last_mut() {
                _ if buckets_ms.is_empty() => {}
                Some(last) if buckets_ms.start <= last.end => last.end = last.end.max(buckets_ms.end),
                _ => stale.push(buckets_ms),
            }
        }
        Ok(stale)
    }

    /// Returns the times whose stored cells may still name an alias instead of its player.
    pub(in crate::features::rollup) fn unresolved_ms(&self, definition: &Definition) -> Result<Vec<Range<i64>>> {
        let moves = self.view.state().moves;
        if moves == 0 || definition.attribution() != Attribution::Resolved {
            return Ok(Vec::new());
        }
        // The events of an erased alias lose their player at once, and leave the cells only later.
        let is_erasing = self.view.erased() > self.counts.erased();
        let until_ms =
            if is_erasing || self.awaits_rebuild(definition)? { i64::MAX } else { self.complete_from_ms(definition) };
        let mut unresolved = self.stale_ms(definition, moves)?;
        unresolved.push(i64::MIN..until_ms);
        Ok(unresolved)
    }

    /// Returns the time from which moves make no difference between the rollup and its `SELECT` over the events.
    pub(in crate::features::rollup) fn follows_moves_from(&self, definition: &Definition) -> Result<i64> {
        if self.view.state().moves == 0 {
            return Ok(i64::MIN);
        }
        if definition.groups_by_player() {
            // A move deletes all cells of its alias, including those of the events that it leaves.
            let pending = self.view.pending_aliases(CHECKED_ALIASES_MAX)?;
            let rows = pending.iter().map(|alias| self.view.identity(alias)).collect::<Result<Vec<_>>>()?;
            let is_complete = rows.len() < CHECKED_ALIASES_MAX && !rows.iter().any(|row| row.is_partly_moved);
            return Ok(if is_complete { i64::MIN } else { i64::MAX });
        }
        let reads_copies = [Column::Seq, Column::IngestTime].iter().any(|column| definition.expressions_read(column));
        if reads_copies || (definition.attribution() == Attribution::AsSent && definition.reads_player()) {
            return Ok(i64::MAX);
        }
        Ok(self.unresolved_ms(definition)?.iter().map(|range| range.end).max().unwrap_or(i64::MIN))
    }

    /// Returns the number of the last move that the cells reflect after they have materialized more events.
    pub(super) fn moves_after_materialization(&self, definition: &Definition) -> Result<u64> {
        let moves = self.view.state().moves;
        let is_current = definition.attribution() == Attribution::Resolved
            && self.watermark.round_moves == 0
            && self.stale_ms(definition, moves)?.is_empty();
        Ok(if is_current { moves } else { self.watermark.moves })
    }
}

/// Prepares the next step of a rollup's round. Returns `None` if it reflects all moves, or may not start a round.
pub(super) fn prepare(
    shard: &ScopedView,
    definition: &Definition,
    piece: &StepLimits,
) -> Result<Option<Materialization>> {
    let ScopedView { view, watermark, .. } = shard;
    let is_in_round = watermark.round_moves > 0;
    let through = if is_in_round { watermark.round_moves } else { view.state().moves };
    if through <= watermark.moves
        || !(is_in_round || piece.starts_round)
        || definition.attribution() != Attribution::Resolved
    {
        return Ok(None);
    }
    let step_to = |to, cells| Materialization::new(definition, view, watermark.clone(), to, cells);
    let done_ms = if is_in_round { watermark.round_to_ms } else { i64::MIN };
    let Some(stale_ms) = shard.stale_ms(definition, through)?.into_iter().find(|stale| stale.end > done_ms) else {
        let to = RollupMark { moves: through, round_moves: 0, round_to_ms: 0, ..watermark.clone() };
        return Ok(Some(step_to(to, HashMap::new())));
    };

    // Halve the step until its cells fit in memory.
    let start_ms = stale_ms.start.max(done_ms);
    let mut end_ms = stale_ms.end.min(piece_end(shard, definition, start_ms, piece.cells)?);
    let folded = loop {
        let half_ms = half(view, definition.widest(), start_ms..end_ms)?;
        let bytes_max = if half_ms.is_some() { piece.bytes } else { usize::MAX };
        let seqs = shard.counts.from_seq..=watermark.seq;
        let filter = EventFilter { time_ms: start_ms..end_ms, seqs, ..EventFilter::default() };
        let mut folded = Partial::default();
        let fits = fold(&mut folded, &shard.events, definition, &filter, bytes_max)?;
        match half_ms.filter(|_| !fits) {
            Some(half_ms) => end_ms = half_ms,
            None => break folded,
        }
    };
    let to = RollupMark { round_moves: through, round_to_ms: end_ms, ..watermark.clone() };
    let step = step_to(to, recomputed_cells(shard, definition, start_ms..end_ms, &folded)?);
    Ok(Some(step.with_rows(packed::remove(view, definition, start_ms..end_ms)?)))
}
