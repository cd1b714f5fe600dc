//! Aggregates a slice by player, with one hash lookup for each run of a player's rows.
//!
//! A segment stores each player's events together, but DataFusion's aggregate hashes every row. This one uses the same
//! accumulators and cannot spill. It returns nothing until its input has ended, so a slice that exceeds the query's
//! memory simply starts again in DataFusion's aggregate.

use std::{iter, sync::Arc};

use arrow::{
    array::{ArrayRef, AsArray, RecordBatch, UInt32Array},
    compute::take,
    datatypes::{DataType, SchemaRef},
};
use datafusion::{
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext, memory_pool::MemoryConsumer},
    logical_expr::{EmitTo, GroupsAccumulator},
    physical_expr::PhysicalExpr,
    physical_plan::{
        ExecutionPlan,
        aggregates::{
            AggregateExec,
            group_values::{GroupValues, new_group_values},
            order::GroupOrdering,
        },
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{TryStreamExt, stream};

use super::{Plan, column_index, conditions::with_fast_conditions};

/// Starts one partition of a sliced aggregate.
pub(super) fn execute(plan: &Plan, slice: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
    let Some(aggregate) = plan.downcast_ref::<AggregateExec>() else { return plan.execute(slice, context) };
    let Some(groups) = Groups::of(aggregate, &context)? else { return plan.execute(slice, context) };
    let (spilling, input) = (Arc::clone(plan), Arc::clone(aggregate.input()));
    let output = async move {
        match groups.aggregate(input.execute(slice, Arc::clone(&context))?, &context).await? {
            Some(batches) => Ok(batches),
            None => spilling.execute(slice, context),
        }
    };
    Ok(Box::pin(RecordBatchStreamAdapter::new(plan.schema(), stream::once(output).try_flatten())))
}

/// A call of an aggregate function.
struct Call {
    arguments: Vec<Arc<dyn PhysicalExpr>>,
    accumulator: Box<dyn GroupsAccumulator>,
}

/// The players of a slice, and their accumulators.
struct Groups {
    schema: SchemaRef,
    player_column: usize,
    players: Box<dyn GroupValues>,
    calls: Vec<Call>,
}

impl Groups {
    /// Returns `None` unless the player is the only key, and no call has a filter or an order.
    fn of(aggregate: &AggregateExec, context: &TaskContext) -> Result<Option<Self>> {
        let schema = aggregate.schema();
        let [(key, _)] = aggregate.group_expr().expr() else { return Ok(None) };
        let Some(player_column) = column_index(key) else { return Ok(None) };
        let is_supported = *schema.field(0).data_type() == DataType::Utf8View
            && aggregate.filter_expr().iter().all(Option::is_none)
            && aggregate
                .aggr_expr()
                .iter()
                .all(|call| call.groups_accumulator_supported() && call.order_bys().is_empty());
        if !is_supported {
            return Ok(None);
        }

        let input_schema = aggregate.input().schema();
        let mut calls = Vec::new();
        for call in aggregate.aggr_expr() {
            let fast = |argument| with_fast_conditions(argument, &input_schema, context.session_config().options());
            let arguments = call.expressions().into_iter().map(fast).collect::<Result<_>>()?;
            calls.push(Call { arguments, accumulator: call.create_groups_accumulator()? });
        }
        let players = new_group_values(Arc::new(schema.project(&[0])?), &GroupOrdering::None)?;
        Ok(Some(Self { schema, player_column, players, calls }))
    }

    /// Returns the result, or `None` if the groups do not fit in memory.
    async fn aggregate(
        mut self,
        mut input: SendableRecordBatchStream,
        context: &TaskContext,
    ) -> Result<Option<SendableRecordBatchStream>> {
        // It counts as spillable, because it frees its memory instead of failing.
        let reservation = MemoryConsumer::new("PlayerRuns").with_can_spill(true).register(context.memory_pool());
        while let Some(batch) = input.try_next().await? {
            self.add(&batch)?;
            if reservation.try_resize(self.size()).is_err() {
                return Ok(None);
            }
        }

        let result = self.finish()?;
        let schema = result.schema();
        let batch_rows = context.session_config().batch_size();
        let batches = (0..result.num_rows()).step_by(batch_rows).map(move |start| {
            // The groups' reservation pays for the result until its last batch has been read.
            let _reservation = &reservation;
            Ok(result.slice(start, batch_rows.min(result.num_rows() - start)))
        });
        Ok(Some(Box::pin(RecordBatchStreamAdapter::new(schema, stream::iter(batches)))))
    }

    fn add(&mut self, batch: &RecordBatch) -> Result<()> {
        let rows = batch.num_rows();
        if rows == 0 {
            return Ok(());
        }
        let groups = self.groups_of(batch.column(self.player_column))?;
        for Call { arguments, accumulator } in &mut self.calls {
            let values = arguments.iter().map(|argument| argument.evaluate(batch)?.into_array(rows));
            accumulator.update_batch(&values.collect::<Result<Vec<_>>>()?, &groups, None, self.players.len())?;
        }
        Ok(())
    }

    /// Returns the group of each row.
    fn groups_of(&mut self, players: &ArrayRef) -> Result<Vec<usize>> {
        // Equal views in one array are equal ids. Equal ids with different views only make more runs.
        let runs = players.as_string_view().views().chunk_by(|previous, next| previous == next);
        let lengths: Vec<usize> = runs.map(<[u128]>::len).collect();
        let starts = lengths.iter().scan(0, |end, length| Some(std::mem::replace(end, *end + *length as u32)));
        let ids = take(players, &UInt32Array::from(starts.collect::<Vec<u32>>()), None)?;
        let mut run_groups = Vec::with_capacity(lengths.len());
        self.players.intern(&[ids], &mut run_groups)?;

        let mut groups = Vec::with_capacity(players.len());
        for (group, length) in run_groups.into_iter().zip(lengths) {
            groups.extend(iter::repeat_n(group, length));
        }
        Ok(groups)
    }

    fn size(&self) -> usize {
        self.players.size() + self.calls.iter().map(|call| call.accumulator.size()).sum::<usize>()
    }

    fn finish(mut self) -> Result<RecordBatch> {
        if self.players.is_empty() {
            return Ok(RecordBatch::new_empty(self.schema));
        }
        let mut columns = self.players.emit(EmitTo::All)?;
        for call in &mut self.calls {
            columns.push(call.accumulator.evaluate(EmitTo::All)?);
        }
        Ok(RecordBatch::try_new(self.schema, columns)?)
    }
}
