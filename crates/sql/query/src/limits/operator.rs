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
    common::tree_node::{Transformed, TreeNode},
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        ExecutionPlan,
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        stream::RecordBatchStreamAdapter,
    },
};
use datafusion_distributed::NetworkBoundaryExt;
use futures::{StreamExt, stream};

use super::{Budget, coalesce, columns, join, unnest, window};
use crate::pass_through::{HiddenExec, PassThrough, PassThroughExec};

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
    Ok(guard(plan, budget, with_guard)?.0)
}

/// Guards a fragment that this node runs for a coordinator. The guards are hidden, because the coordinator assigns the
/// metrics of `EXPLAIN ANALYZE` to its own copy of the fragment by position.
pub(crate) fn guard_fragment(plan: Arc<dyn ExecutionPlan>, budget: &Budget) -> Result<Arc<dyn ExecutionPlan>> {
    Ok(guard(plan, budget, |input, guard| HiddenExec::wrap(with_guard(Arc::clone(&input), guard), input))?.0)
}

/// Guards the window functions of a fragment with the `budget` of its task. It must precede the operators' guards.
pub(crate) fn guard_windows(plan: Arc<dyn ExecutionPlan>, budget: &Budget) -> Result<Arc<dyn ExecutionPlan>> {
    Ok(plan.transform_up(|operator| window::guard_again(operator, budget).map(Transformed::yes))?.data)
}

/// Returns whether an operator is a guard that is not hidden.
pub(crate) fn is_guard(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.is::<PassThroughExec<SizeGuard>>()
}

/// Adds a guard to an operator's output.
type AddGuard = fn(Arc<dyn ExecutionPlan>, Arc<dyn Guard>) -> Arc<dyn ExecutionPlan>;

/// Returns the guarded plan, and whether any of its operators computes values of variable size.
fn guard(plan: Arc<dyn ExecutionPlan>, budget: &Budget, add: AddGuard) -> Result<(Arc<dyn ExecutionPlan>, bool)> {
    // A guard cannot be encoded, so each node guards its fragments itself.
    if plan.is_network_boundary() {
        let computes = plan.exists(|node| Ok(columns::computes(node)))?;
        return Ok((plan, computes));
    }
    let (mut children, mut computed_inputs) = (Vec::new(), Vec::new());
    for child in plan.children() {
        let (child, computes) = guard(Arc::clone(child), budget, add)?;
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
        children[index] = add(Arc::clone(&children[index]), guard);
    }
    let computes = computed_inputs.contains(&true) || columns::computes(&plan);
    let is_same = plan.children().into_iter().zip(&children).all(|(before, after)| Arc::ptr_eq(before, after));
    let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
    let plan = if is_same { plan } else { plan.replace_children(children, options)? };
    Ok((guards.outputs.into_iter().fold(plan, add), computes))
}

fn with_guard(input: Arc<dyn ExecutionPlan>, guard: Arc<dyn Guard>) -> Arc<dyn ExecutionPlan> {
    PassThroughExec::wrap(input, SizeGuard(guard))
}

/// Passes the batches of an operator through a [`Guard`].
#[derive(Debug)]
struct SizeGuard(Arc<dyn Guard>);

impl PassThrough for SizeGuard {
    const NAME: &'static str = "SizeGuard";

    fn for_new_input(&self) -> Self {
        Self(Arc::clone(&self.0))
    }

    fn execute(
        &self,
        input: &Arc<dyn ExecutionPlan>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let guard = Arc::clone(&self.0);
        guard.start(partition, &context);

        let input = input.execute(partition, context)?;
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
