//! A physical operator that returns the rows of its single input unchanged and in order.
//!
//! [`PassThroughExec`] reports its input's schema, partitioning and ordering, so it can be inserted into a finished
//! plan. A [`PassThrough`] supplies the name and the execution, which may check, slice or delay the batches. The
//! operator has no serialized form, so it must not be placed in a fragment that is sent to another node.

use std::{fmt, sync::Arc};

use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties, metrics::MetricsSet},
};

/// The behaviour of a [`PassThroughExec`].
pub trait PassThrough: fmt::Debug + Send + Sync + 'static {
    /// The operator's name, as [`ExecutionPlan::name`] returns it.
    const NAME: &'static str;

    /// Writes the operator's line in `EXPLAIN`. The default is its name.
    fn describe(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(Self::NAME)
    }

    /// Returns the behaviour for a copy of the operator. DataFusion makes a copy to replace the input, and to reset a
    /// plan before executing it again.
    fn for_new_input(&self) -> Self;

    /// Executes one partition of `input`. The stream must have the same rows in the same order, or fail.
    fn execute(
        &self,
        input: &Arc<dyn ExecutionPlan>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream>;
}

/// An operator that has the properties of its input and executes it through a [`PassThrough`].
#[derive(Debug)]
pub struct PassThroughExec<B> {
    input: Arc<dyn ExecutionPlan>,
    behaviour: B,
}

impl<B: PassThrough> PassThroughExec<B> {
    /// Returns a plan that executes `input` through `behaviour`.
    pub fn wrap(input: Arc<dyn ExecutionPlan>, behaviour: B) -> Arc<dyn ExecutionPlan> {
        Arc::new(Self { input, behaviour })
    }
}

impl<B: PassThrough> DisplayAs for PassThroughExec<B> {
    fn fmt_as(&self, _: DisplayFormatType, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.behaviour.describe(out)
    }
}

impl<B: PassThrough> ExecutionPlan for PassThroughExec<B> {
    fn name(&self) -> &str {
        B::NAME
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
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
            Ok([input]) => Ok(Self::wrap(input, self.behaviour.for_new_input())),
            Err(children) => Err(DataFusionError::Internal(format!("{} has {} children", B::NAME, children.len()))),
        }
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.behaviour.execute(&self.input, partition, context)
    }
}

/// An operator that executes a [`PassThroughExec`], but has the name, inputs and metrics of the operator below it. The
/// plan cannot be changed any more.
#[derive(Debug)]
pub(crate) struct HiddenExec {
    executed: Arc<dyn ExecutionPlan>,
    shown: Arc<dyn ExecutionPlan>,
}

impl HiddenExec {
    pub(crate) fn wrap(executed: Arc<dyn ExecutionPlan>, shown: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        Arc::new(Self { executed, shown })
    }
}

impl DisplayAs for HiddenExec {
    fn fmt_as(&self, form: DisplayFormatType, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shown.fmt_as(form, out)
    }
}

impl ExecutionPlan for HiddenExec {
    fn name(&self) -> &str {
        self.shown.name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.shown.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.shown.children()
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.shown.metrics()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.shown.apply_expressions(visit)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
        Err(DataFusionError::Internal(format!("cannot replace the inputs of a guarded {}", self.name())))
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.executed.execute(partition, context)
    }
}
