//! Runs in place of a window operator, within a slice that fits into memory.
//!
//! DataFusion keeps a state for each partition and builds each result as a scalar, which costs more than reading the
//! events if a partition is one player. This module evaluates each of the common [`calls`] in one loop over many
//! complete partitions. An operator with any other call stays DataFusion's.

mod calls;

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, RecordBatch},
    compute::{concat_batches, partition},
    datatypes::SchemaRef,
};
use datafusion::{
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::PhysicalExpr,
    physical_plan::{InputOrderMode, stream::RecordBatchStreamAdapter, windows::BoundedWindowAggExec},
};
use futures::{TryStreamExt, stream};
use galoo_storage::scan::changes;

use self::calls::Call;
use super::{Plan, Slice};
use crate::{
    limits::{self, Budget},
    pass_through::PassThrough,
};

/// Runs a window operator of a chain, which is its input in the plan.
#[derive(Clone, Debug)]
pub(in crate::optimizer) struct PlayerWindows {
    keys: Arc<[Arc<dyn PhysicalExpr>]>,
    calls: Arc<[Call]>,
    budget: Budget,
}

impl PlayerWindows {
    /// Returns the replacement of `plan`, if it is a window operator with sorted input and only supported calls.
    pub(in crate::optimizer) fn of(plan: &Plan, budget: &Budget) -> Option<Self> {
        let calls = limits::window_calls(plan);
        let keys = calls.first()?.partition_by();
        let bounded = plan.downcast_ref::<BoundedWindowAggExec>();
        let is_sorted = bounded.is_none_or(|bounded| bounded.input_order_mode == InputOrderMode::Sorted);
        let calls = calls.iter().map(|call| Call::of(call).filter(|_| is_sorted && call.partition_by() == keys));
        Some(Self { keys: keys.into(), calls: calls.collect::<Option<_>>()?, budget: budget.clone() })
    }

    /// Adds the results of the calls to rows that consist of complete partitions.
    fn evaluate(&self, rows: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
        let partitions = partitions(&evaluate(&self.keys, rows)?)?;
        let mut columns = rows.columns().to_vec();
        for call in self.calls.iter() {
            let results = call.evaluate(rows, &partitions)?;
            limits::hold_window_results(&self.budget, &results)?;
            columns.push(results);
        }
        Ok(RecordBatch::try_new(schema.clone(), columns)?)
    }
}

fn evaluate(expressions: &[Arc<dyn PhysicalExpr>], rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
    expressions.iter().map(|expression| expression.evaluate(rows)?.into_array(rows.num_rows())).collect()
}

/// Returns the ranges of adjacent rows with equal keys. There must be at least one row.
fn partitions(keys: &[ArrayRef]) -> Result<Vec<Range<usize>>> {
    let ids = keys[0].as_string_view_opt().filter(|ids| keys.len() == 1 && ids.null_count() == 0);
    let Some(ids) = ids else { return Ok(partition(keys)?.ranges()) };

    // The key is usually the player, whose rows have equal views. Arrow would compare their texts.
    let changes = changes(ids.views());
    let ends = changes.set_indices().filter(|row| ids.value(*row) != ids.value(row + 1)).map(|row| row + 1);
    let mut start = 0;
    Ok(ends.chain([ids.len()]).map(|end| std::mem::replace(&mut start, end)..end).collect())
}

impl PassThrough for PlayerWindows {
    const NAME: &'static str = "PlayerWindows";

    fn for_new_input(&self) -> Self {
        self.clone()
    }

    fn execute(&self, plan: &Plan, partition: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        if Slice::in_memory(&task).is_none() {
            return plan.execute(partition, task);
        }
        let batch_rows = task.session_config().batch_size();
        let input = plan.children()[0].execute(partition, task)?;
        let partitions = Partitions { keys: self.keys.clone(), input: Some(input), pending: Vec::new() };

        let (windows, schema) = (self.clone(), plan.schema());
        let results = stream::try_unfold(partitions, Partitions::next).and_then(move |rows| {
            std::future::ready(windows.evaluate(&rows, &schema).map(|rows| {
                let starts = (0..rows.num_rows()).step_by(batch_rows);
                stream::iter(starts.map(move |start| Ok(rows.slice(start, batch_rows.min(rows.num_rows() - start)))))
            }))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(plan.schema(), results.try_flatten())))
    }
}

/// Regroups rows so that no partition spans two batches.
struct Partitions {
    keys: Arc<[Arc<dyn PhysicalExpr>]>,
    /// `None` after its end.
    input: Option<SendableRecordBatchStream>,
    /// The rows of the latest partition, which may continue.
    pending: Vec<RecordBatch>,
}

impl Partitions {
    async fn next(mut self) -> Result<Option<(RecordBatch, Self)>> {
        while let Some(input) = &mut self.input {
            let complete = match input.try_next().await? {
                Some(batch) if batch.num_rows() == 0 => continue,
                Some(batch) => self.add(batch)?,
                None => {
                    self.input = None;
                    std::mem::take(&mut self.pending)
                }
            };
            if let Some(first) = complete.first() {
                return Ok(Some((concat_batches(first.schema_ref(), &complete)?, self)));
            }
        }
        Ok(None)
    }

    /// Adds a batch, and removes the rows before its last partition.
    fn add(&mut self, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        let keys = evaluate(&self.keys, &batch)?;
        let last = batch.num_rows() - 1;
        let start = partitions(&keys)?.pop().map_or(0, |range| range.start);
        if let Some(earlier) = self.pending.first().filter(|_| start == 0) {
            let both = concat_batches(batch.schema_ref(), [&earlier.slice(0, 1), &batch.slice(0, 1)])?;
            if partitions(&evaluate(&self.keys, &both)?)?.len() == 1 {
                self.pending.push(batch);
                return Ok(Vec::new());
            }
        }
        let mut complete = std::mem::replace(&mut self.pending, vec![batch.slice(start, last + 1 - start)]);
        complete.extend((start > 0).then(|| batch.slice(0, start)));
        Ok(complete)
    }
}
