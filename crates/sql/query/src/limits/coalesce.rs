//! Guards for operators that collect rows until they have a full batch, whatever the size of the rows.
//!
//! Small batches of large values are each within the limits, but a full batch of them is not. The guards count the
//! large rows that have entered an operator and have not left it. Only computed values need them.

use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::{
    common::tree_node::TreeNode,
    error::Result,
    execution::TaskContext,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, PhysicalExpr,
        filter::{FilterExec, batch_filter},
        joins::{HashJoinExec, NestedLoopJoinExec},
        repartition::RepartitionExec,
    },
};

use super::{
    BATCH_BYTES_MAX,
    budget::Counter,
    fits,
    operator::{Guard, Guards},
    size,
};

/// Adds the guards of `plan` if it collects the rows of its last input.
pub(super) fn add_guards(plan: &Arc<dyn ExecutionPlan>, guards: &mut Guards) {
    let (filter, repartitions) = (plan.downcast_ref::<FilterExec>(), plan.is::<RepartitionExec>());
    let collects = filter.is_some() || repartitions || plan.is::<HashJoinExec>() || plan.is::<NestedLoopJoinExec>();
    if !collects || !plan.schema().fields().iter().any(|field| size::is_variable(field.data_type())) {
        return;
    }
    let is_stable = |predicate: &Arc<dyn PhysicalExpr>| {
        predicate.exists(|expr| Ok(expr.is_volatile_node())).is_ok_and(|is_volatile| !is_volatile)
    };
    let partitions = if repartitions { 1 } else { plan.output_partitioning().partition_count().max(1) };
    let buffer = Arc::new(Buffer {
        predicate: filter.map(|filter| Arc::clone(filter.predicate())).filter(is_stable),
        projection: filter.and_then(|filter| filter.projection().as_deref()).map(<[usize]>::to_vec),
        repartitions,
        bytes: (0..partitions).map(|_| Counter::default()).collect(),
    });
    guards.on_input(plan.children().len() - 1, InputGuard(Arc::clone(&buffer)));
    guards.on_output(OutputGuard(buffer));
}

#[derive(Debug)]
struct Buffer {
    /// The condition for a row to be collected, if it can be evaluated in advance.
    predicate: Option<Arc<dyn PhysicalExpr>>,
    /// The columns that are collected, or `None` for all.
    projection: Option<Vec<usize>>,
    /// Whether rows leave in any partition. Otherwise an output batch empties the buffer of its partition.
    repartitions: bool,
    /// The size of the collected large rows, for each partition or for all of them together.
    bytes: Vec<Counter>,
}

impl Buffer {
    fn counter(&self, partition: usize) -> &Counter {
        &self.bytes[partition % self.bytes.len()]
    }

    /// Returns the total size of the large rows of an input batch.
    fn large_bytes(&self, batch: &RecordBatch) -> usize {
        let rows = match &self.projection {
            Some(indices) => size::large_rows(&size::select(batch, indices)),
            None => size::large_rows(batch.columns()),
        };
        rows.into_iter().map(|(_, bytes)| bytes).fold(0, usize::saturating_add)
    }
}

#[derive(Debug)]
struct InputGuard(Arc<Buffer>);

impl Guard for InputGuard {
    fn start(&self, partition: usize, _: &TaskContext) {
        self.0.counter(partition).clear();
    }

    fn pass(&self, partition: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        let mut bytes = self.0.large_bytes(&batch);
        if let Some(predicate) = self.0.predicate.as_ref().filter(|_| bytes > 0) {
            bytes = self.0.large_bytes(&batch_filter(&batch, predicate)?);
        }
        fits(self.0.counter(partition).add(bytes), BATCH_BYTES_MAX, "the large rows collected for one batch")?;
        Ok(vec![batch])
    }
}

#[derive(Debug)]
struct OutputGuard(Arc<Buffer>);

impl Guard for OutputGuard {
    fn pass(&self, partition: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        if self.0.repartitions {
            self.0.counter(partition).subtract(self.0.large_bytes(&batch));
        } else {
            self.0.counter(partition).clear();
        }
        Ok(vec![batch])
    }
}
