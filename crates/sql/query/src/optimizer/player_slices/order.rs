//! Runs in place of a sort whose first key is the player, within a slice that fits into memory.
//!
//! It makes each player's rows adjacent and sorts them by the other keys, but leaves the players in no particular
//! order. A segment returns a player's rows in a few *stretches*, so only those are hashed and moved, and no two ids
//! are ever ordered. Ids decide which rows belong together, because tokens can collide.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, RecordBatch, UInt32Array},
    compute::{LexicographicalComparator, SortColumn, interleave, take, take_record_batch},
    datatypes::{DataType, SchemaRef},
};
use datafusion::{
    common::utils::memory::RecordBatchMemoryCounter,
    error::Result,
    execution::{
        SendableRecordBatchStream, TaskContext,
        memory_pool::{MemoryConsumer, MemoryReservation},
    },
    logical_expr::EmitTo,
    physical_expr::{PhysicalSortExpr, expressions::Column},
    physical_plan::{
        aggregates::{
            group_values::{GroupValues, new_group_values},
            order::GroupOrdering,
        },
        sorts::sort::SortExec,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{TryStreamExt, stream};
use galoo_storage::scan::changes;

use super::{Plan, Slice};
use crate::{limits, pass_through::PassThrough};

/// A player with more than this is left to DataFusion's operators, which need not hold all of the rows at once.
const PLAYER_BYTES_MAX: usize = 16 << 20;
/// The size of the rows after which an output batch takes no further player.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// The memory for sorting a row of an output batch, besides its values.
const ROW_OVERHEAD_BYTES: usize = 48;

/// Runs a sort of a chain, which is its input in the plan.
#[derive(Debug)]
pub(in crate::optimizer) struct PlayerOrder;

impl PassThrough for PlayerOrder {
    const NAME: &'static str = "PlayerOrder";

    fn for_new_input(&self) -> Self {
        Self
    }

    fn execute(&self, plan: &Plan, partition: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let sort = plan.downcast_ref::<SortExec>();
        let player = sort.and_then(|sort| sort.expr().first().expr.downcast_ref::<Column>());
        let (Some(sort), Some(player), Some(slice)) = (sort, player, Slice::in_memory(&task)) else {
            return plan.execute(partition, task);
        };
        let mut rows = Collected::new(plan.schema(), player.index(), &task)?;
        let keys = sort.expr()[1..].to_vec();
        let batch_rows = task.session_config().batch_size();
        let mut input = sort.input().execute(partition, task)?;
        let sorted = async move {
            while let Some(batch) = input.try_next().await? {
                rows.add(&batch, &slice)?;
            }
            rows.finish(keys, batch_rows).map(stream::iter)
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(plan.schema(), stream::once(sorted).try_flatten())))
    }
}

/// Adjacent rows of one player in one batch.
#[derive(Clone, Copy)]
struct Stretch {
    player: u32,
    batch: u32,
    start: u32,
    end: u32,
}

/// The rows of a slice. Players are numbered in the order of their first rows.
struct Collected {
    schema: SchemaRef,
    /// The position of the player in the schema. The batches lack that column.
    player_column: usize,
    ids: Box<dyn GroupValues>,
    batches: Vec<RecordBatch>,
    stretches: Vec<Stretch>,
    /// The number of rows of each player.
    lengths: Vec<u32>,
    rows: usize,
    /// The size that the rows would have as copies.
    logical_bytes: usize,
    buffers: RecordBatchMemoryCounter,
    reservation: MemoryReservation,
}

impl Collected {
    fn new(schema: SchemaRef, player_column: usize, task: &TaskContext) -> Result<Self> {
        Ok(Self {
            ids: new_group_values(Arc::new(schema.project(&[player_column])?), &GroupOrdering::None)?,
            schema,
            player_column,
            batches: Vec::new(),
            stretches: Vec::new(),
            lengths: Vec::new(),
            rows: 0,
            logical_bytes: 0,
            buffers: RecordBatchMemoryCounter::new(),
            // It counts as spillable, because its slice is divided instead of failing.
            reservation: MemoryConsumer::new(PlayerOrder::NAME).with_can_spill(true).register(task.memory_pool()),
        })
    }

    fn row_bytes(&self) -> usize {
        self.logical_bytes / self.rows.max(1) + ROW_OVERHEAD_BYTES
    }

    fn add(&mut self, batch: &RecordBatch, slice: &Slice) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let mut others = batch.clone();
        let ids = others.remove_column(self.player_column);
        self.rows += batch.num_rows();
        self.logical_bytes += limits::logical_bytes(others.columns(), 0..batch.num_rows());

        // Equal views in one array are equal texts. Equal texts with different views only cost another lookup.
        let mut starts = vec![0];
        starts.extend(changes(ids.as_string_view().views()).set_indices_u32().map(|before| before + 1));
        let starts = UInt32Array::from(starts);
        let mut players = Vec::new();
        self.ids.intern(&[take(&ids, &starts, None)?], &mut players)?;
        self.lengths.resize(self.ids.len(), 0);

        let number = self.batches.len() as u32;
        let rows_max = PLAYER_BYTES_MAX / self.row_bytes();
        let ends = starts.values()[1..].iter().copied().chain([batch.num_rows() as u32]);
        for ((&start, end), player) in starts.values().iter().zip(ends).zip(players) {
            self.stretches.push(Stretch { player: player as u32, batch: number, start, end });
            self.lengths[player] += end - start;
            if self.lengths[player] as usize > rows_max {
                return Err(slice.isolate(ids.as_string_view().value(start as usize)));
            }
        }
        self.buffers.count_batch(&others);
        self.batches.push(others);

        // `finish` adds an index of the stretches, and a position for each player.
        let stretch_bytes = self.stretches.capacity() * size_of::<Stretch>() + self.stretches.len() * size_of::<u32>();
        let player_bytes = self.ids.size() + 2 * self.lengths.capacity() * size_of::<u32>();
        self.reservation.try_resize(self.buffers.memory_usage() + stretch_bytes + player_bytes)
    }

    /// Returns the rows in batches of at most `batch_rows`, with each player's sorted by `keys`.
    fn finish(
        mut self,
        keys: Vec<PhysicalSortExpr>,
        batch_rows: usize,
    ) -> Result<impl Iterator<Item = Result<RecordBatch>> + Send + use<>> {
        // A counting sort: each count becomes the start of the player's stretches, and then advances to their end.
        let mut ends = vec![0_u32; self.lengths.len()];
        self.stretches.iter().for_each(|stretch| ends[stretch.player as usize] += 1);
        ends.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
        let mut by_player = vec![0_u32; self.stretches.len()];
        for (index, stretch) in (0..).zip(&self.stretches) {
            let end = &mut ends[stretch.player as usize];
            by_player[*end as usize] = index;
            *end += 1;
        }

        let ids = self.ids.emit(EmitTo::All)?.remove(0);
        let rows_max = batch_rows.min(BATCH_BYTES_MAX / self.row_bytes());
        let mut next = 0;
        let sorted = std::iter::from_fn(move || {
            let first = next;
            let mut rows = *self.lengths.get(first)? as usize;
            next += 1;
            while let Some(length) = self.lengths.get(next).filter(|length| rows + **length as usize <= rows_max) {
                rows += *length as usize;
                next += 1;
            }
            let start = first.checked_sub(1).map_or(0, |previous| ends[previous]);
            let stretches = &by_player[start as usize..ends[next - 1] as usize];
            let batch = self.gather(&ids, first..next, stretches);
            Some(batch.and_then(|batch| sort_players(&batch, &self.lengths[first..next], &keys)))
        });
        Ok(sorted.flat_map(move |batch| match batch {
            Ok(batch) => {
                let starts = (0..batch.num_rows()).step_by(batch_rows);
                starts.map(|start| Ok(batch.slice(start, batch_rows.min(batch.num_rows() - start)))).collect()
            }
            Err(error) => vec![Err(error)],
        }))
    }

    /// Copies the rows of some `players`, given the indexes of their stretches in the order of the players.
    fn gather(&self, ids: &ArrayRef, players: Range<usize>, stretches: &[u32]) -> Result<RecordBatch> {
        let mut sources = Vec::new();
        let mut owners = Vec::new();
        for Stretch { player, batch, start, end } in stretches.iter().map(|index| self.stretches[*index as usize]) {
            sources.extend((start..end).map(|row| (batch as usize, row as usize)));
            owners.resize(sources.len(), player - players.start as u32);
        }
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        for column in 0..self.schema.fields().len() - 1 {
            let arrays: Vec<&dyn Array> = self.batches.iter().map(|batch| batch.column(column).as_ref()).collect();
            columns.push(with_own_texts(interleave(&arrays, &sources)?));
        }
        let ids = with_own_texts(ids.slice(players.start, players.len()));
        columns.insert(self.player_column, take(&ids, &UInt32Array::from(owners), None)?);
        Ok(RecordBatch::try_new(self.schema.clone(), columns)?)
    }
}

/// Copies a column's texts. Otherwise, an operator that keeps the batch would reserve the memory of the whole slice.
fn with_own_texts(column: ArrayRef) -> ArrayRef {
    column.as_string_view_opt().map(|texts| Arc::new(texts.gc()) as ArrayRef).unwrap_or(column)
}

/// Returns a key as integers in ascending order, if it is one of integers or times without nulls.
fn as_integers(key: &SortColumn) -> Option<impl Iterator<Item = i64>> {
    let is_integer = matches!(key.values.data_type(), DataType::Int64 | DataType::Timestamp(..));
    let data = (is_integer && key.values.null_count() == 0).then(|| key.values.to_data())?;
    let flipped = if key.options.is_some_and(|options| options.descending) { !0 } else { 0 };
    let values = data.buffer::<i64>(0)[..data.len()].to_vec();
    Some(values.into_iter().map(move |value| value ^ flipped))
}

/// Sorts the rows of each player by `keys`. `lengths` has the players' numbers of rows.
fn sort_players(batch: &RecordBatch, lengths: &[u32], keys: &[PhysicalSortExpr]) -> Result<RecordBatch> {
    let keys = keys.iter().map(|key| key.evaluate_to_sort_column(batch)).collect::<Result<Vec<_>>>()?;
    let Some(first) = keys.first() else { return Ok(batch.clone()) };

    // The first key is usually the event time, which then decides nearly every comparison without a call.
    let (mut rows, others): (Vec<(i64, u32)>, _) = match as_integers(first) {
        Some(values) => (values.zip(0..).collect(), &keys[1..]),
        None => ((0..batch.num_rows() as u32).map(|row| (0, row)).collect(), &keys[..]),
    };
    let others = LexicographicalComparator::try_new(others)?;
    let mut unsorted = rows.as_mut_slice();
    for length in lengths {
        let (own, rest) = unsorted.split_at_mut(*length as usize);
        // The stable sort finds the sorted stretches and merges them. Equal times would end a descending one.
        if first.options.is_some_and(|options| options.descending) {
            own.reverse();
        }
        own.sort_by(|left, right| left.0.cmp(&right.0).then_with(|| others.compare(left.1 as usize, right.1 as usize)));
        unsorted = rest;
    }
    if rows.is_sorted_by_key(|(_, row)| *row) {
        return Ok(batch.clone());
    }
    Ok(take_record_batch(batch, &UInt32Array::from_iter_values(rows.into_iter().map(|(_, row)| row)))?)
}
