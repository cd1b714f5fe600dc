//! Materialization: adds the next chunk or segment after a rollup's watermark to its cells.

use std::{
    collections::{HashMap, HashSet},
    ops::{ControlFlow, Range, RangeInclusive},
    sync::Arc,
};

use galoo_proto::{
    Keyspace, RollupId, Seq,
    record::{self, RollupMark},
};
use prost::Message;

use super::{aliases, corrections, expiry, fold::fold, pending_erasure, scope::ScopedView, watermark};
use crate::{
    Result,
    engine::{Direction, Engine, Family, WriteBatch},
    erasure::ALWAYS,
    key,
    rollup::{
        Definition,
        aggregate::{
            cell::{BUCKET_BYTES, Cell, bucket_key, bucket_of, is_sum, overflow_key},
            group_limit::{Cells, add, surplus},
            overflow,
            partial::Partial,
        },
        read::Parts,
    },
    scan::EventFilter,
    shard,
    view::{Source, View},
};

/// A prepared change to a rollup's cells, computed from one view, with the watermark that it is based on.
#[derive(Clone, Debug)]
pub struct Materialization {
    rollup: RollupId,
    watermark: RollupMark,
    /// For a rollup grouped by player, when players last left the shard. For other rollups, the watermark alone
    /// determines which events are counted.
    left: Option<LastRemoval>,
    /// For a rollup grouped by player, the number of the shard's last move.
    moves: Option<u64>,
    /// The watermark after the change.
    pub to: RollupMark,
    /// The key range to delete before `rows` are written.
    replaced: Range<Vec<u8>>,
    /// The rows to write. `None` deletes a row.
    rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The number of events that this change adds to the overflow group ([`crate::rollup::aggregate::overflow`]).
    pub other: u64,
}

/// The HLC timestamps of a shard's last erasure and last split.
type LastRemoval = (u64, u64);

fn left(state: &record::ShardState) -> LastRemoval {
    (state.erased_hlc, state.split.map_or(0, |split| split.hlc))
}

impl Materialization {
    pub(in crate::features::rollup) fn new(
        definition: &Definition,
        view: &View,
        watermark: RollupMark,
        to: RollupMark,
        changes: impl IntoIterator<Item = (Vec<u8>, Option<Cell>)>,
    ) -> Self {
        let mut rows: Vec<_> = changes.into_iter().map(|(key, cell)| (key, cell.map(|cell| cell.encode()))).collect();
        // A memtable inserts sorted keys several times faster, and the shard's writes wait for this batch.
        rows.sort_by(|(left_key, _), (right_key, _)| left_key.cmp(right_key));
        let left = definition.groups_by_player().then(|| left(view.state()));
        let moves = left.map(|_| view.state().moves);
        Self { rollup: definition.id, watermark, left, moves, to, replaced: Range::default(), rows, other: 0 }
    }

    /// Creates a change that replaces a range of rows, for a rollup that is not grouped by player.
    pub(in crate::features::rollup) fn of_rows(
        rollup: RollupId,
        watermark: RollupMark,
        to: RollupMark,
        replaced: Range<Vec<u8>>,
        rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    ) -> Self {
        Self { rollup, watermark, left: None, moves: None, to, replaced, rows, other: 0 }
    }

    /// Adds rows to write after the others.
    pub(super) fn with_rows(mut self, rows: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> Self {
        self.rows.extend(rows);
        self
    }

    /// Adds the rows and the watermark to a batch.
    pub(super) fn write_to(self, keyspace: Keyspace, batch: &mut WriteBatch) {
        if !self.replaced.is_empty() {
            batch.delete_range(Family::Rollups, self.replaced);
        }
        for (key, value) in self.rows {
            match value {
                Some(value) => batch.put(Family::Rollups, key, value),
                None => batch.delete(Family::Rollups, key),
            }
        }
        batch.put(Family::Rollups, key::rollup_watermark(keyspace, self.rollup), self.to.encode_to_vec());
    }

    /// Returns whether the change recomputes buckets for [`aliases`].
    pub fn is_recomputation(&self) -> bool {
        self.to.round_moves > 0
            && (self.watermark.round_moves == 0 || self.to.round_to_ms != self.watermark.round_to_ms)
    }

    /// Returns the rollup's id.
    pub fn rollup(&self) -> RollupId {
        self.rollup
    }

    /// Returns the number of rows to write or delete.
    pub fn rows(&self) -> usize {
        self.rows.len()
    }
}

/// The kind of work that [`prepare`] tries first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Add the events after the watermark.
    Materialize,
    /// Remove erased players and expired buckets from the cells.
    Erase,
}

/// The total size of a node's sealed chunks up to which materialization waits for them to become segments. It is
/// divided equally among the shards. The first reader of a rollup folds this much in about a quarter of a second.
pub const AWAITED_BYTES_MAX: u64 = 256 << 20;

/// Limits on the work done in one step.
#[derive(Clone, Debug)]
pub struct StepLimits {
    /// The approximate number of cells recomputed or swept, or of events removed. A step always completes one bucket of
    /// the widest tier, one player, one deletion or one millisecond of an erasure.
    pub cells: usize,
    /// The memory in bytes that the folded cells may use, in the narrowest tier. A step always folds at least one
    /// event.
    pub bytes: usize,
    /// While the total bytes of sealed chunks are in this range, materialization waits for them to become segments,
    /// where reading the needed columns is much cheaper.
    pub awaited: Range<u64>,
    /// Whether a rollup may start a round of recomputation for [`aliases`].
    pub starts_round: bool,
}

impl Default for StepLimits {
    fn default() -> Self {
        Self { cells: 65_536, bytes: 64 << 20, awaited: 0..0, starts_round: true }
    }
}

/// Prepares the next step for each rollup, without writing anything. See [`commit`].
///
/// A step applies [`corrections`] or erasures ([`pending_erasure`]), deletes expired cells ([`expiry`]), or folds all
/// or part of the first sealed chunk or segment after the watermark and merges it with the stored cells. Both removal
/// and materialization can have a large backlog, so the caller should alternate `first` to starve neither. Rollups with
/// the same watermark share one pass over the events.
///
/// `take` receives each rollup's step or error as soon as it is ready, so that results do not accumulate in memory. It
/// is not called for a rollup with nothing to do. Preparation stops when it returns `Break`.
pub fn prepare(view: &View, definitions: &[Definition], first: Priority, piece: &StepLimits, take: StepFn<'_>) {
    let _ = prepare_each(view, definitions, first, piece, take);
}

/// Like [`prepare`], for a single rollup.
pub fn prepare_one(
    view: &View,
    definition: &Definition,
    first: Priority,
    piece: &StepLimits,
) -> Result<Option<Materialization>> {
    let mut next = None;
    prepare(view, std::slice::from_ref(definition), first, piece, &mut |_, step| {
        next = Some(step);
        ControlFlow::Break(())
    });
    next.transpose()
}

/// A callback that receives the prepared step of a rollup.
pub type StepFn<'t> = &'t mut dyn FnMut(RollupId, Result<Materialization>) -> ControlFlow<()>;

/// A rollup and its scoped view of the shard.
struct RollupInput<'d> {
    definition: &'d Definition,
    shard: ScopedView,
}

fn prepare_each(
    view: &View,
    definitions: &[Definition],
    first: Priority,
    piece: &StepLimits,
    take: StepFn<'_>,
) -> ControlFlow<()> {
    let mut rollups = Vec::new();
    for definition in definitions {
        match ScopedView::stored(view, definition) {
            Ok(shard) => rollups.push(RollupInput { definition, shard }),
            Err(error) => take(definition.id, Err(error))?,
        }
    }

    // The other steps assume that the cells count no deleted event.
    let correct = |RollupInput { definition, shard }: &RollupInput<'_>| corrections::prepare(shard, definition, piece);
    let rollups = each(rollups, correct, take)?;
    match first {
        Priority::Materialize => {
            let idle = prepare_materializations(rollups, piece, take)?;
            prepare_removals(idle, piece, take).map_continue(drop)
        }
        Priority::Erase => {
            let idle = prepare_removals(rollups, piece, take)?;
            prepare_materializations(idle, piece, take).map_continue(drop)
        }
    }
}

/// Prepares the steps for erasures, expiry and aliases, and returns the rollups that have none.
fn prepare_removals<'d>(
    rollups: Vec<RollupInput<'d>>,
    piece: &StepLimits,
    take: StepFn<'_>,
) -> ControlFlow<(), Vec<RollupInput<'d>>> {
    let next = |RollupInput { definition, shard }: &RollupInput<'_>| {
        if let Some(step) = pending_erasure::prepare(shard, definition, piece)? {
            return Ok(Some(step));
        }
        match expiry::sweep(shard, definition, piece.cells)? {
            None => aliases::prepare(shard, definition, piece),
            sweep => Ok(sweep),
        }
    };
    each(rollups, next, take)
}

/// Prepares a step for each rollup with `next`, and returns the rollups that have none.
fn each<'d>(
    rollups: Vec<RollupInput<'d>>,
    next: impl Fn(&RollupInput<'_>) -> Result<Option<Materialization>>,
    take: StepFn<'_>,
) -> ControlFlow<(), Vec<RollupInput<'d>>> {
    let mut idle = Vec::new();
    for rollup in rollups {
        match next(&rollup).transpose() {
            None => idle.push(rollup),
            Some(step) => take(rollup.definition.id, step)?,
        }
    }
    ControlFlow::Continue(idle)
}

/// Prepares materialization steps, and returns the rollups that have nothing to materialize.
fn prepare_materializations<'d>(
    mut rollups: Vec<RollupInput<'d>>,
    piece: &StepLimits,
    take: StepFn<'_>,
) -> ControlFlow<(), Vec<RollupInput<'d>>> {
    let mut idle = Vec::new();
    while let Some(next) = rollups.pop() {
        let (mut same_scope, others): (Vec<_>, Vec<_>) =
            rollups.into_iter().partition(|input| input.shard.is_like(&next.shard));
        rollups = others;
        same_scope.push(next);
        match materialize_together(&same_scope, piece) {
            Ok(steps) if steps.is_empty() => idle.append(&mut same_scope),
            Ok(steps) => steps.into_iter().try_for_each(|step| take(step.rollup, Ok(step)))?,
            // Retry individually, so that one failing rollup does not block the others.
            Err(_) if same_scope.len() > 1 => {
                let alone =
                    |rollup: &RollupInput<'_>| Ok(materialize_together(std::slice::from_ref(rollup), piece)?.pop());
                idle.append(&mut each(same_scope, alone, take)?);
            }
            Err(error) => take(same_scope[0].definition.id, Err(error))?,
        }
    }
    ControlFlow::Continue(idle)
}

/// Prepares the next materialization step for rollups with the same scope and watermark. The result is empty if there
/// is nothing to do.
fn materialize_together(rollups: &[RollupInput<'_>], piece: &StepLimits) -> Result<Vec<Materialization>> {
    let Some(RollupInput { shard, .. }) = rollups.first() else { return Ok(Vec::new()) };
    let view = &shard.view;
    let first = shard.watermark.seq + 1;
    let unmaterialized = view.sources_after(Seq(shard.watermark.seq))?;
    let sealed = || unmaterialized.iter().filter(|source| !view.grows(source));
    let Some(source) = sealed().next() else { return Ok(Vec::new()) };
    if let Source::Chunk(_) = source {
        let bytes = |source: &Source| if let Source::Chunk(chunk) = source { chunk.bytes } else { 0 };
        if piece.awaited.contains(&sealed().map(bytes).sum()) {
            return Ok(Vec::new());
        }
    }
    let mut last = source.last_seq().0;
    loop {
        // A single event cannot be divided further, so it has no memory limit.
        let bytes_max = if last == first { usize::MAX } else { piece.bytes };
        if let Some(partials) = fold_piece(rollups, source, first..=last, bytes_max)? {
            let steps = rollups.iter().zip(partials);
            return steps.map(|(rollup, partial)| rollup.materialization(partial, last)).collect();
        }
        last = first + (last - first) / 2;
    }
}

/// Folds the events of `source` in `seqs` into one partial per rollup. Returns `None` if they use more than `bytes_max`
/// of memory.
fn fold_piece(
    rollups: &[RollupInput<'_>],
    source: &Source,
    seqs: RangeInclusive<u64>,
    bytes_max: usize,
) -> Result<Option<Vec<Partial>>> {
    let Some(RollupInput { shard, .. }) = rollups.first() else { return Ok(None) };
    let mut partials = vec![Partial::default(); rollups.len()];
    let mut each: Vec<_> = rollups.iter().map(|rollup| rollup.definition).zip(&mut partials).collect();
    let filter = EventFilter { seqs, time_ms: ALWAYS, ..EventFilter::default() };
    let fits = fold(&mut each, Parts::ALL, &shard.events, source, filter, bytes_max)?;
    Ok(fits.then_some(partials))
}

impl RollupInput<'_> {
    /// Merges `partial`, which holds the events after the watermark up to and including `through`, with the stored
    /// cells.
    fn materialization(&self, mut partial: Partial, through: u64) -> Result<Materialization> {
        let (Self { definition, shard }, mut changes, mut other) = (self, Vec::new(), 0);
        let to = RollupMark {
            moves: shard.moves_after_materialization(definition)?,
            ..self.watermark_after(&partial, through)
        };
        for tier in 0..definition.tiers.len() {
            // Each tier's partial is derived from that of the previous tier.
            let wider = definition.tiers.get(tier + 1).map(|_| partial.widened(definition, tier + 1));
            let mut changed = std::mem::replace(&mut partial, wider.unwrap_or_default()).cells;
            changed.retain(|cell_key, _| shard.keeps(tier, cell_key));
            let stored = StoredCells::of(&shard.view, definition, tier);
            let mut gone = Vec::new();
            if let Some(last_stored) = stored.last_among(&changed)? {
                stored.add_to(&mut changed, &last_stored)?;
                if let Some(groups_max) = definition.groups_max {
                    gone = stored.bound(&mut changed, &last_stored, groups_max)?;
                }
            }
            if definition.groups_max.is_some() {
                // The count of the last (widest) tier is the one reported.
                other = overflow::count_new(&stored, &changed)?;
            }
            let changed = Partial { cells: changed }.into_sorted();
            changes.extend(changed.into_iter().map(|(cell_key, cell)| (stored.key(&cell_key), Some(cell))));
            changes.extend(gone.into_iter().map(|cell_key| (stored.key(&cell_key), None)));
        }
        Ok(Materialization {
            other,
            ..Materialization::new(definition, &shard.view, shard.watermark.clone(), to, changes)
        })
    }

    /// Returns the watermark after `partial` has been added to the cells.
    fn watermark_after(&self, partial: &Partial, through: u64) -> RollupMark {
        let previous = &self.shard.watermark;
        let mut watermark = RollupMark { seq: through, ..previous.clone() };
        let sums = partial.cells().filter(|(cell_key, _)| is_sum(cell_key));
        // Ignore future buckets, which would make events that are on time look late.
        let now_ms = self.shard.view.hlc().millis().cast_signed();
        let buckets = sums.filter_map(|(cell_key, cell)| Some((bucket_of(cell_key)?, cell.events)));
        for (bucket, events) in buckets.filter(|(bucket, _)| *bucket <= now_ms) {
            watermark.late += if previous.last_bucket_ms.is_some_and(|last| bucket < last) { events } else { 0 };
            watermark.last_bucket_ms = watermark.last_bucket_ms.max(Some(bucket));
        }
        watermark
    }
}

/// Read access to the stored cells of one tier.
pub(in crate::features::rollup) struct StoredCells<'a> {
    view: &'a View,
    definition: &'a Definition,
    /// The prefix that precedes a cell key in an engine key.
    prefix: Vec<u8>,
}

impl<'a> StoredCells<'a> {
    pub(in crate::features::rollup) fn of(view: &'a View, definition: &'a Definition, tier: usize) -> Self {
        Self { view, definition, prefix: definition.cells(view.keyspace(), tier).start }
    }

    /// Like [`Self::of`], for the tier's [debits](super::debits).
    pub(super) fn debits(view: &'a View, definition: &'a Definition, tier: usize) -> Self {
        Self { view, definition, prefix: definition.debits(view.keyspace(), tier).start }
    }

    pub(in crate::features::rollup) fn key(&self, cell_key: &[u8]) -> Vec<u8> {
        [self.prefix.as_slice(), cell_key].concat()
    }

    pub(in crate::features::rollup) fn cell(&self, cell_key: &[u8]) -> Result<Option<Cell>> {
        let bytes = self.view.reader().get(Family::Rollups, &self.key(cell_key))?;
        bytes.map(|bytes| Cell::decode(self.definition.parts_at(cell_key), &bytes)).transpose()
    }

    /// Returns the last stored cell key in the buckets from the first to the last of `cells`. Most new cells sort after
    /// it, and need no lookup.
    fn last_among(&self, cells: &Cells) -> Result<Option<Vec<u8>>> {
        let buckets = || cells.keys().filter_map(|cell_key| cell_key.first_chunk().copied().map(u128::from_be_bytes));
        let (Some(first), Some(last)) = (buckets().min(), buckets().max()) else { return Ok(None) };
        let start = self.key(&first.to_be_bytes());
        let end = key::prefix_end(&self.key(&last.to_be_bytes()));
        let find = |direction| -> Result<Option<Vec<u8>>> {
            let mut rows = self.view.reader().rows(Family::Rollups, &start..&end, direction)?;
            Ok(rows.next()?.map(|(key, _)| key[self.prefix.len()..].to_vec()))
        };
        // A backward search of an empty range would go on through the deleted cells of a dropped rollup before it.
        if find(Direction::Forward)?.is_some() { find(Direction::Backward) } else { Ok(None) }
    }

    /// Merges the stored cells, which end with `last_stored`, into `cells`.
    fn add_to(&self, cells: &mut Cells, last_stored: &[u8]) -> Result<()> {
        for (cell_key, cell) in cells.iter_mut().filter(|(cell_key, _)| cell_key.as_slice() <= last_stored) {
            if let Some(stored_cell) = self.cell(cell_key)? {
                cell.merge(&stored_cell);
            }
        }
        Ok(())
    }

    /// Returns the cell keys of a bucket.
    fn cell_keys(&self, bucket: &[u8]) -> Result<Vec<Vec<u8>>> {
        self.keys_in(&key::prefix_range(self.key(bucket)))
    }

    /// Returns the cell keys of the buckets that start in `start_ms..end_ms`. The rollup must not be grouped by player.
    pub(in crate::features::rollup) fn keys_between(&self, start_ms: i64, end_ms: i64) -> Result<Vec<Vec<u8>>> {
        self.keys_in(&(bucket_key(&self.prefix, start_ms)..bucket_key(&self.prefix, end_ms)))
    }

    fn keys_in(&self, range: &Range<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
        let mut rows = self.view.reader().rows(Family::Rollups, &range.start..&range.end, Direction::Forward)?;
        let mut cell_keys = Vec::new();
        while let Some((key, _)) = rows.next()? {
            cell_keys.push(key[self.prefix.len()..].to_vec());
        }
        Ok(cell_keys)
    }

    /// Applies the group limit to the changed and stored cells together, merging excess groups into the overflow group.
    /// The changed cells alone are within the limit. Returns the keys of the stored cells to delete.
    fn bound(&self, changed: &mut Cells, last_stored: &[u8], groups_max: usize) -> Result<Vec<Vec<u8>>> {
        let mut buckets: HashMap<Vec<u8>, Vec<Vec<u8>>> = HashMap::new();
        for cell_key in changed.keys().filter(|cell_key| cell_key[..BUCKET_BYTES] <= last_stored[..BUCKET_BYTES]) {
            buckets.entry(cell_key[..BUCKET_BYTES].to_vec()).or_default().push(cell_key.clone());
        }
        let mut gone = Vec::new();
        for (bucket, mut new) in buckets {
            let mut cell_keys = self.cell_keys(&bucket)?;
            let stored_keys: HashSet<Vec<u8>> = cell_keys.iter().cloned().collect();
            new.retain(|cell_key| !stored_keys.contains(cell_key));
            cell_keys.extend(new);
            let other = overflow_key(&bucket);
            for cell_key in surplus(cell_keys.iter().map(Vec::as_slice), groups_max) {
                let cell = match changed.remove(cell_key) {
                    Some(cell) => Some(cell),
                    None => self.cell(cell_key)?,
                };
                if !changed.contains_key(&other)
                    && let Some(stored_cell) = self.cell(&other)?
                {
                    changed.insert(other.clone(), stored_cell);
                }
                cell.into_iter().for_each(|cell| add(changed, other.clone(), cell));
                if stored_keys.contains(cell_key) {
                    gone.push(cell_key.to_vec());
                }
            }
        }
        Ok(gone)
    }
}

/// Writes the cells and the watermark in one batch.
///
/// Returns false and changes nothing if the step is stale: the rollup was dropped, its watermark moved, or it is
/// grouped by player and players have left the shard. Must run on the apply thread, so that nothing else writes to the
/// shard concurrently.
pub fn commit(engine: &Arc<dyn Engine>, keyspace: Keyspace, mut step: Materialization) -> Result<bool> {
    let Materialization { rollup, ref watermark, left: prepared_after, moves, ref to, ref mut rows, .. } = step;
    let Some(defined) = engine.get(Family::Meta, &key::rollup(keyspace, rollup))? else { return Ok(false) };
    let state = shard::read_state(engine.as_ref(), keyspace)?.unwrap_or_default();
    let is_stale = prepared_after.is_some_and(|prepared_after| prepared_after != left(&state));
    if watermark::read(engine.as_ref(), keyspace, rollup)? != *watermark || is_stale {
        return Ok(false);
    }
    if let Some(moves) = moves.filter(|moves| *moves != state.moves) {
        let definition = Definition::of_row(&shard::decoded("rollup", Some(defined))?.unwrap_or_default())?;
        if !aliases::remove_moved(engine.as_ref(), keyspace, &definition, moves..state.moves, rows)? {
            return Ok(false);
        }
    }
    assert!(
        watermark != to && watermark.seq <= to.seq,
        "INV-S6: the watermark of {rollup} does not advance from {watermark:?} to {to:?}"
    );
    let mut batch = WriteBatch::default();
    step.write_to(keyspace, &mut batch);
    engine.write(batch)?;
    Ok(true)
}
