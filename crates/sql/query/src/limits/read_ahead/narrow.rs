//! An operator that reduces the number of partitions by reading several one after another.
//!
//! DataFusion merges partitions through a channel that holds one batch for each of them. With hundreds of partitions
//! and a slow client, that channel alone would take gigabytes.

use std::{fmt, sync::Arc};

use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_expr::EquivalenceProperties,
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning, PhysicalExpr,
        PlanProperties, stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};

/// Keeps neither the order nor the distribution of its input, so only a merge of all partitions may consume it.
#[derive(Debug)]
pub(super) struct NarrowExec {
    input: Arc<dyn ExecutionPlan>,
    width: usize,
    properties: Arc<PlanProperties>,
}

/// Returns whether no partition waits for one that is `width` or more places after it. The partitions of a join do.
fn can_run_in_turn(plan: &Arc<dyn ExecutionPlan>, width: usize) -> bool {
    const INDEPENDENT: [&str; 8] = [
        "CooperativeExec",
        "FilterExec",
        "LocalLimitExec",
        "ProjectionExec",
        "ScanGate",
        "SizeGuard",
        "TableExec",
        "UnionExec",
    ];
    plan.output_partitioning().partition_count() <= width
        || (INDEPENDENT.contains(&plan.name())
            && plan.children().into_iter().all(|input| can_run_in_turn(input, width)))
}

impl NarrowExec {
    /// Returns a plan with the rows of `input` in at most `width` partitions, or `input` if that is not safe.
    pub(super) fn wrap(input: Arc<dyn ExecutionPlan>, width: usize) -> Arc<dyn ExecutionPlan> {
        if input.output_partitioning().partition_count() <= width || !can_run_in_turn(&input, width) {
            return input;
        }
        let properties = PlanProperties::new(
            EquivalenceProperties::new(input.schema()),
            Partitioning::UnknownPartitioning(width),
            input.pipeline_behavior(),
            input.boundedness(),
        );
        Arc::new(Self { input, width, properties: Arc::new(properties) })
    }
}

impl DisplayAs for NarrowExec {
    fn fmt_as(&self, _: DisplayFormatType, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

impl ExecutionPlan for NarrowExec {
    fn name(&self) -> &str {
        "NarrowExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        match <[_; 1]>::try_from(children) {
            Ok([input]) => Ok(Self::wrap(input, self.width)),
            Err(children) => Err(DataFusionError::Internal(format!("NarrowExec has {} children", children.len()))),
        }
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.input.clone();
        let partitions = (partition..input.output_partitioning().partition_count()).step_by(self.width);
        let batches = stream::iter(partitions).map(move |partition| input.execute(partition, context.clone()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten())))
    }
}
