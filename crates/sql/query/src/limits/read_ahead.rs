//! The memory of the rows that a statement's scans have read, but that no operator or client has consumed yet.
//!
//! DataFusion's pool does not see these rows, and it starts all partitions of all scans at once. [`limit_width`] bounds
//! how many read at a time, and [`ReadAhead`] estimates their memory for the node's budget.

mod narrow;

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, MutexGuard},
};

use datafusion::{
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, InputOrderMode,
        aggregates::{AggregateExec, AggregateMode},
        coalesce_partitions::CoalescePartitionsExec,
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        repartition::RepartitionExec,
        stream::RecordBatchStreamAdapter,
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use self::narrow::NarrowExec;
use crate::{
    pass_through::{PassThrough, PassThroughExec},
    tables::{scan::TableExec, stream::ScanThread},
};

/// The estimate for a partition that has not returned a batch yet.
const PARTITION_BYTES: usize = 6 << 20;
/// The partitions of one statement that read at a time, unless the machine has more cores.
const WIDTH_MIN: usize = 8;
/// The batches of a partition that can be in memory: in its reader, in its channel, and two in the operators above.
const BATCHES_PER_PARTITION: usize = 4;

fn bulk_partitions(plan: &Arc<dyn ExecutionPlan>) -> usize {
    match plan.downcast_ref::<TableExec>() {
        Some(scan) if scan.reads_many_players() => plan.output_partitioning().partition_count(),
        _ => plan.children().into_iter().map(bulk_partitions).sum(),
    }
}

/// Limits the partitions of a plan that scan many players at the same time. Returns the plan and their number, which is
/// 0 if it has no such scan.
///
/// # Errors
/// An operator rejects its new inputs.
pub fn limit_width(plan: Arc<dyn ExecutionPlan>, cores: usize) -> Result<(Arc<dyn ExecutionPlan>, usize)> {
    let width_max = cores.max(WIDTH_MIN);
    match bulk_partitions(&plan) {
        width if width <= width_max => Ok((plan, width)),
        _ => {
            let gate = Gate::new(width_max);
            // The caller merges the partitions of the result.
            Ok((NarrowExec::wrap(gate_scans(plan, true, &gate)?, width_max), width_max))
        }
    }
}

/// Makes scans wait for a permit. That is safe only if a scan that has one `is_drained`: it is read to its end without
/// any other scan having to start, which a join or an ordered merge above it would require.
fn gate_scans(plan: Arc<dyn ExecutionPlan>, is_drained: bool, gate: &Gate) -> Result<Arc<dyn ExecutionPlan>> {
    if plan.downcast_ref::<TableExec>().is_some_and(TableExec::reads_many_players) {
        return Ok(if is_drained { PassThroughExec::wrap(plan, gate.clone()) } else { plan });
    }
    // Otherwise each partition would occupy a thread while it waits for its permit.
    if plan.name() == ScanThread::NAME {
        return gate_scans(plan.children()[0].clone(), is_drained, gate);
    }
    // The inputs of a network operator are sent to other nodes, which know no gate.
    if plan.children().is_empty() || plan.name().starts_with("Network") {
        return Ok(plan);
    }

    let drains_inputs = if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let emits_early =
            *aggregate.mode() == AggregateMode::Partial || *aggregate.input_order_mode() != InputOrderMode::Linear;
        aggregate.limit_options().is_none() && (is_drained || !emits_early)
    } else if let Some(repartition) = plan.downcast_ref::<RepartitionExec>() {
        is_drained && !repartition.preserve_order()
    } else {
        match plan.name() {
            "SortExec" | "SortExec(TopK)" => true,
            "CoalescePartitionsExec"
            | "CooperativeExec"
            | "DistributedExec"
            | "FilterExec"
            | "GlobalLimitExec"
            | "InterleaveExec"
            | "LocalLimitExec"
            | "ProjectionExec"
            | "RepeatedKeys"
            | "SizeGuard"
            | "UnionExec" => is_drained,
            _ => false,
        }
    };
    // A join starts its probe side before it reads it. Those scans must not keep the permits from the build side.
    let gate = &if drains_inputs && !is_drained { Gate::new(gate.width) } else { gate.clone() };
    let inputs = plan.children().into_iter().map(|input| gate_scans(input.clone(), drains_inputs, gate));
    let mut inputs = inputs.collect::<Result<Vec<_>>>()?;
    if plan.is::<CoalescePartitionsExec>() {
        inputs = inputs.into_iter().map(|input| NarrowExec::wrap(input, gate.width)).collect();
    }
    if inputs.iter().zip(plan.children()).all(|(new, old)| Arc::ptr_eq(new, old)) {
        return Ok(plan);
    }
    plan.replace_children(inputs, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep))
}

/// Starts each partition of a scan when it has a permit, which it holds until its last batch has been taken.
#[derive(Clone, Debug)]
struct Gate {
    permits: Arc<Semaphore>,
    /// The total number of permits.
    width: usize,
}

impl Gate {
    fn new(width: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(width)), width }
    }
}

impl PassThrough for Gate {
    const NAME: &'static str = "ScanGate";

    fn for_new_input(&self) -> Self {
        self.clone()
    }

    fn execute(
        &self,
        input: &Arc<dyn ExecutionPlan>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let permits = self.permits.clone();
        let scan = input.clone();
        let start = async move {
            let permit = permits.acquire_owned().await.map_err(|error| DataFusionError::External(Box::new(error)))?;
            let batches = scan.execute(partition, context)?;
            // The state is dropped at the end of the batches, even if the stream is kept.
            Ok::<_, DataFusionError>(stream::unfold((batches, permit), |(mut batches, permit)| async {
                Some((batches.next().await?, (batches, permit)))
            }))
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(input.schema(), stream::once(start).try_flatten())))
    }
}

/// A running estimate of one statement's unconsumed rows: the size of the latest batches of its scans. The scans find
/// it as an extension of their task's configuration.
pub struct ReadAhead(Mutex<Estimate>);

struct Estimate {
    /// The partitions that are still estimated at [`PARTITION_BYTES`].
    unmeasured: usize,
    latest: VecDeque<usize>,
    latest_max: usize,
    report: Box<dyn FnMut(usize) + Send>,
}

impl Estimate {
    fn bytes(&self) -> usize {
        self.unmeasured * PARTITION_BYTES + self.latest.iter().sum::<usize>()
    }
}

impl ReadAhead {
    /// Returns the estimate for a statement that has not started.
    pub fn initial_bytes(width: usize) -> usize {
        width * PARTITION_BYTES
    }

    /// Starts the estimate for `width` partitions. `report` receives each new value.
    pub fn new(width: usize, report: impl FnMut(usize) + Send + 'static) -> Self {
        let latest_max = width * BATCHES_PER_PARTITION;
        Self(Mutex::new(Estimate { unmeasured: width, latest: VecDeque::new(), latest_max, report: Box::new(report) }))
    }

    fn lock(&self) -> MutexGuard<'_, Estimate> {
        self.0.lock().expect("read-ahead lock poisoned")
    }

    /// Returns the current estimate.
    pub fn bytes(&self) -> usize {
        self.lock().bytes()
    }

    /// Records a batch of `bytes`, or the end of a partition without rows as 0.
    pub(crate) fn record(&self, bytes: usize, is_first_of_partition: bool) {
        let mut estimate = self.lock();
        estimate.unmeasured = estimate.unmeasured.saturating_sub(usize::from(is_first_of_partition));
        if bytes > 0 {
            estimate.latest.push_back(bytes);
        }
        if estimate.latest.len() > estimate.latest_max {
            estimate.latest.pop_front();
        }
        let bytes = estimate.bytes();
        (estimate.report)(bytes);
    }
}
