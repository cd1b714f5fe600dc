//! Adds guards to the operators of a physical plan that copy or buffer rows without reserving pool memory.
//!
//! A guard is a pass-through operator, usually on the input of the guarded one, so it sees each batch before the
//! allocation. It passes the batch on, passes it on in slices, or fails. Operators that can do no harm, such as a join
//! of numeric columns, get none. Guards are added after optimization, so they do not change the choice of a plan.
//!
//! | Operator | Risk | Guard |
//! |---|---|---|
//! | join | copies a row for each match | [`join`] |
//! | `unnest` | copies a row for each element | [`unnest`] |
//! | projection, aggregate, sort, filter | copies a column for each use or grouping set | [`columns`] |
//! | filter, repartition, join | merges small batches of large rows | [`coalesce`] |
//! | window | buffers its input and its results | [`window`] |

use std::{fmt, sync::Arc};

use arrow::array::RecordBatch;
use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties,
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        stream::RecordBatchStreamAdapter,
    },
};
use datafusion_distributed::NetworkBoundaryExt;
use futures::{StreamExt, stream};

use super::{Budget, coalesce, columns, join, unnest, window};

/// A check of the batches that pass between two operators.
pub(super) trait Guard: fmt::Debug + Send + Sync {
    /// Called when a partition starts, which it does again in each iteration of a recursive query.
    fn start(&self, _partition: usize, _context: &TaskContext) {}

    /// Returns the rows of a non-empty batch in their order, as one or more batches.
    fn pass(&self, partition: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>>;
}

/// The guards of one operator, in the order in which they see a batch.
#[derive(Default)]
pub(super) struct Guards {
    /// Each guard has the index of its input.
    inputs: Vec<(usize, Arc<dyn Guard>)>,
    outputs: Vec<Arc<dyn Guard>>,
}

impl Guards {
    pub(super) fn on_input(&mut self, index: usize, guard: impl Guard + 'static) {
        let guard: Arc<dyn Guard> = Arc::new(guard);
        self.inputs.push((index, guard));
    }

    pub(super) fn on_output(&mut self, guard: impl Guard + 'static) {
        self.outputs.push(Arc::new(guard));
    }
}

/// Guards the operators that run on this node. `budget` must be the one that the logical plan's guards use.
pub(crate) fn guard_operators(plan: Arc<dyn ExecutionPlan>, budget: &Budget) -> Result<Arc<dyn ExecutionPlan>> {
    Ok(guard(plan, budget)?.0)
}

/// Returns the guarded plan, and whether any of its operators computes values of variable size.
fn guard(plan: Arc<dyn ExecutionPlan>, budget: &Budget) -> Result<(Arc<dyn ExecutionPlan>, bool)> {
    // Other nodes cannot decode a guard. An operator that needs one is not sent to them.
    if plan.is_network_boundary() {
        let computes = plan.exists(|node| Ok(columns::computes(node)))?;
        return Ok((plan, computes));
    }
    let (mut children, mut computed_inputs) = (Vec::new(), Vec::new());
    for child in plan.children() {
        let (child, computes) = guard(Arc::clone(child), budget)?;
        children.push(child);
        computed_inputs.push(computes);
    }
    let mut guards = Guards::default();
    columns::add_guards(&plan, &mut guards)?;
    join::add_guards(&plan, budget, &mut guards);
    unnest::add_guards(&plan, budget, &mut guards);
    window::add_guards(&plan, budget, &mut guards);
    if computed_inputs.last() == Some(&true) {
        coalesce::add_guards(&plan, &mut guards);
    }
    for (index, guard) in guards.inputs {
        children[index] = GuardExec::over(Arc::clone(&children[index]), guard);
    }
    let computes = computed_inputs.contains(&true) || columns::computes(&plan);
    let is_same = plan.children().into_iter().zip(&children).all(|(before, after)| Arc::ptr_eq(before, after));
    let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
    let plan = if is_same { plan } else { plan.replace_children(children, options)? };
    Ok((guards.outputs.into_iter().fold(plan, GuardExec::over), computes))
}

/// Passes its input through a [`Guard`].
#[derive(Debug)]
struct GuardExec {
    input: Arc<dyn ExecutionPlan>,
    guard: Arc<dyn Guard>,
}

impl GuardExec {
    fn over(input: Arc<dyn ExecutionPlan>, guard: Arc<dyn Guard>) -> Arc<dyn ExecutionPlan> {
        Arc::new(Self { input, guard })
    }
}

impl DisplayAs for GuardExec {
    fn fmt_as(&self, _: DisplayFormatType, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("SizeGuard")
    }
}

impl ExecutionPlan for GuardExec {
    fn name(&self) -> &str {
        "SizeGuard"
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
            Ok([input]) => Ok(Self::over(input, Arc::clone(&self.guard))),
            Err(children) => Err(DataFusionError::Internal(format!("SizeGuard has {} children", children.len()))),
        }
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.guard.start(partition, &context);
        let (input, guard) = (self.input.execute(partition, context)?, Arc::clone(&self.guard));
        let schema = input.schema();
        let batches = input.flat_map(move |batch| {
            let passed = match batch {
                Ok(batch) if batch.num_rows() > 0 => guard.pass(partition, batch),
                other => other.map(|empty| vec![empty]),
            };
            let items: Vec<Result<RecordBatch>> = match passed {
                Ok(slices) => slices.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            stream::iter(items)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, batches)))
    }
}
