//! Aggregates the rows of an event scan, with one hash lookup for each distinct key of a batch.
//!
//! Segments store a player's events together and most texts in dictionaries, so a batch repeats few keys. DataFusion
//! hashes and compares the texts of every row. This module finds the [`repeats`] first, and otherwise uses the same
//! hash tables and accumulators. It runs in place of an `AggregateExec` that stays in the plan, and it cannot spill:
//!
//! | Aggregate | When the query's memory is exhausted |
//! |---|---|
//! | the first of two stages | passes its groups on, and starts with none |
//! | a [slice](super::player_slices) | fails, and runs again on smaller slices |

mod distinct_values;
mod expressions;
mod repeats;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, RecordBatch},
    compute::take_arrays,
    datatypes::SchemaRef,
};
use datafusion::{
    common::resources_err,
    error::Result,
    execution::{
        SendableRecordBatchStream, TaskContext,
        memory_pool::{MemoryConsumer, MemoryReservation},
    },
    logical_expr::{EmitTo, GroupsAccumulator},
    physical_expr::{PhysicalExpr, aggregate::AggregateFunctionExpr},
    physical_plan::{
        ExecutionPlan, InputOrderMode,
        aggregates::{
            AggregateExec, AggregateMode,
            group_values::{GroupValues, new_group_values},
            order::GroupOrdering,
        },
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{Stream, TryStreamExt, stream};

use self::{distinct_values::DistinctValues, expressions::with_fast_forms, repeats::Repeats};
use super::{pass_through::PassThrough, player_slices::Slice};

type Plan = Arc<dyn ExecutionPlan>;
type Expressions = Vec<Arc<dyn PhysicalExpr>>;

/// Returns whether an aggregate has one set of keys of simple types, and no call with a filter or an order.
pub(super) fn is_supported(aggregate: &AggregateExec) -> bool {
    let keys = aggregate.group_expr();
    let schema = aggregate.schema();
    let has_accumulator = |call: &AggregateFunctionExpr| {
        call.groups_accumulator_supported() || DistinctValues::argument_type(aggregate, call).is_some()
    };
    keys.is_single()
        && !keys.is_empty()
        && schema.fields()[..keys.expr().len()].iter().all(|field| repeats::supports(field.data_type()))
        && aggregate.limit_options().is_none()
        && *aggregate.input_order_mode() == InputOrderMode::Linear
        && aggregate.filter_expr().iter().all(Option::is_none)
        && aggregate.aggr_expr().iter().all(|call| has_accumulator(call) && call.order_bys().is_empty())
}

/// Runs the first stage of an aggregate, which is its input in the plan.
#[derive(Debug)]
pub(crate) struct FirstStage;

impl PassThrough for FirstStage {
    const NAME: &'static str = "RepeatedKeys";

    fn for_new_input(&self) -> Self {
        Self
    }

    fn execute(&self, plan: &Plan, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let Some(aggregate) = plan.downcast_ref::<AggregateExec>() else { return plan.execute(partition, context) };
        let stage = Stage {
            groups: Groups::new(aggregate, &context)?,
            input: aggregate.input().execute(partition, Arc::clone(&context))?,
            plan: aggregate.clone(),
            context,
            is_grouping: true,
        };
        let output = stream::try_unfold(Some(stage), async |stage: Option<Stage>| match stage {
            Some(stage) => stage.next().await.map(Some),
            None => Ok(None),
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(plan.schema(), output.try_flatten())))
    }
}

/// One partition of a first stage.
struct Stage {
    plan: AggregateExec,
    context: Arc<TaskContext>,
    input: SendableRecordBatchStream,
    groups: Groups,
    /// Becomes false if nearly every row has a key of its own. Grouping is then left to the second stage.
    is_grouping: bool,
}

impl Stage {
    /// Returns the next part of the output, and the stage unless its input has ended.
    async fn next(mut self) -> Result<(SendableRecordBatchStream, Option<Self>)> {
        let settings = &self.context.session_config().options().execution;
        let probed_rows = settings.skip_partial_aggregation_probe_rows_threshold;
        let groups_per_row_max = settings.skip_partial_aggregation_probe_ratio_threshold;
        while let Some(batch) = self.input.try_next().await? {
            if !self.is_grouping {
                let states = stream::iter([self.groups.ungrouped(&batch)]);
                return Ok((Box::pin(RecordBatchStreamAdapter::new(self.plan.schema(), states)), Some(self)));
            }
            let fits = self.groups.add(&batch)?;
            let Groups { rows, table, .. } = &self.groups;
            self.is_grouping = *rows < probed_rows || table.len() as f64 <= *rows as f64 * groups_per_row_max;
            if !fits || !self.is_grouping {
                let full = std::mem::replace(&mut self.groups, Groups::new(&self.plan, &self.context)?);
                return Ok((full.finish(&self.context)?, Some(self)));
            }
        }
        Ok((self.groups.finish(&self.context)?, None))
    }
}

/// Runs an aggregate of a chain by player, which is its input in the plan.
#[derive(Debug)]
pub(crate) struct OnlyStage;

impl OnlyStage {
    /// Returns whether `plan` is an aggregate that both reads rows and returns results.
    pub(super) fn can_run(plan: &Plan) -> bool {
        plan.downcast_ref::<AggregateExec>().is_some_and(|stage| *stage.mode() == AggregateMode::SinglePartitioned)
    }
}

impl PassThrough for OnlyStage {
    const NAME: &'static str = FirstStage::NAME;

    fn for_new_input(&self) -> Self {
        Self
    }

    fn execute(&self, plan: &Plan, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let Some((aggregate, _)) = plan.downcast_ref::<AggregateExec>().zip(Slice::in_memory(&context)) else {
            return plan.execute(partition, context);
        };
        let mut groups = Groups::new(aggregate, &context)?;
        let mut input = aggregate.input().execute(partition, Arc::clone(&context))?;
        let output = async move {
            while let Some(batch) = input.try_next().await? {
                if !groups.add(&batch)? {
                    return resources_err!("the groups of a slice do not fit into memory");
                }
            }
            groups.finish(&context)
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(plan.schema(), stream::once(output).try_flatten())))
    }
}

/// A call of an aggregate function.
struct Call {
    arguments: Expressions,
    accumulator: Box<dyn GroupsAccumulator>,
}

/// The groups of an aggregate, and their accumulators.
struct Groups {
    schema: SchemaRef,
    /// Whether the output has the accumulators' states instead of their results.
    is_partial: bool,
    keys: Expressions,
    table: Box<dyn GroupValues>,
    calls: Vec<Call>,
    /// The number of rows added.
    rows: usize,
    reservation: MemoryReservation,
}

fn evaluate(expressions: &Expressions, batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
    expressions.iter().map(|expression| expression.evaluate(batch)?.into_array(batch.num_rows())).collect()
}

impl Groups {
    /// Creates the groups of an aggregate that [`is_supported`].
    fn new(aggregate: &AggregateExec, context: &TaskContext) -> Result<Self> {
        let input_schema = aggregate.input().schema();
        let fast = |expression| with_fast_forms(expression, &input_schema, context.session_config().options());
        let mut calls = Vec::new();
        for call in aggregate.aggr_expr() {
            let arguments = call.expressions().into_iter().map(fast).collect::<Result<_>>()?;
            let accumulator: Box<dyn GroupsAccumulator> = match DistinctValues::argument_type(aggregate, call) {
                Some(data_type) => Box::new(DistinctValues::new(data_type)?),
                None => call.create_groups_accumulator()?,
            };
            calls.push(Call { arguments, accumulator });
        }
        Ok(Self {
            schema: aggregate.schema(),
            is_partial: *aggregate.mode() == AggregateMode::Partial,
            keys: aggregate.group_expr().input_exprs().into_iter().map(fast).collect::<Result<_>>()?,
            table: new_group_values(aggregate.group_expr().group_schema(&input_schema)?, &GroupOrdering::None)?,
            calls,
            rows: 0,
            // It counts as spillable, because it frees its memory instead of failing.
            reservation: MemoryConsumer::new(FirstStage::NAME).with_can_spill(true).register(context.memory_pool()),
        })
    }

    /// Adds a batch, and returns whether the groups still fit into the query's memory.
    fn add(&mut self, batch: &RecordBatch) -> Result<bool> {
        if batch.num_rows() == 0 {
            return Ok(true);
        }
        let keys = evaluate(&self.keys, batch)?;
        let repeats = Repeats::of(&keys);
        let mut groups = Vec::new();
        self.table.intern(&take_arrays(&keys, &repeats.originals(), None)?, &mut groups)?;
        let groups = repeats.spread(&groups);
        for Call { arguments, accumulator } in &mut self.calls {
            accumulator.update_batch(&evaluate(arguments, batch)?, &groups, None, self.table.len())?;
        }
        self.rows += batch.num_rows();

        let bytes = self.table.size() + self.calls.iter().map(|call| call.accumulator.size()).sum::<usize>();
        Ok(self.reservation.try_resize(bytes).is_ok())
    }

    /// Returns the output of a first stage in which each row of a batch is a group.
    fn ungrouped(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let mut columns = evaluate(&self.keys, batch)?;
        for Call { arguments, accumulator } in &self.calls {
            columns.extend(accumulator.convert_to_state(&evaluate(arguments, batch)?, None)?);
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns)?)
    }

    /// Returns a row for each group.
    fn finish(mut self, context: &TaskContext) -> Result<SendableRecordBatchStream> {
        let result = if self.table.is_empty() {
            RecordBatch::new_empty(Arc::clone(&self.schema))
        } else {
            let mut columns = self.table.emit(EmitTo::All)?;
            for Call { accumulator, .. } in &mut self.calls {
                match self.is_partial {
                    true => columns.extend(accumulator.state(EmitTo::All)?),
                    false => columns.push(accumulator.evaluate(EmitTo::All)?),
                }
            }
            RecordBatch::try_new(Arc::clone(&self.schema), columns)?
        };
        let batches = in_batches(result, context.session_config().batch_size(), self.reservation);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema, batches)))
    }
}

/// Slices a result. `reservation` pays for it until its last batch has been read.
fn in_batches(
    result: RecordBatch,
    batch_rows: usize,
    reservation: MemoryReservation,
) -> impl Stream<Item = Result<RecordBatch>> {
    stream::iter((0..result.num_rows()).step_by(batch_rows).map(move |start| {
        let _reservation = &reservation;
        Ok(result.slice(start, batch_rows.min(result.num_rows() - start)))
    }))
}
