//! Cooperative execution: makes plans yield often enough to be cancelled and to let other tasks run.
//!
//! DataFusion yields only after a number of polls of a plan's leaves. A join can expand one input batch into millions
//! of rows, or compare millions of pairs without a match, and never yield. Such a statement cannot be cancelled and
//! blocks a runtime thread. This module therefore makes joins consume their task's cooperative budget, and feeds
//! nested-loop and cross joins small slices with a yield per slice. Any plan other than a bare scan runs in its own
//! task, so that the connection handles a cancel request immediately.

mod replay;

use std::{fmt, sync::Arc};

use datafusion::{
    arrow::array::RecordBatch,
    common::tree_node::{Transformed, TransformedResult, TreeNode},
    error::Result,
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        ExecutionPlan,
        coop::CooperativeExec,
        execute_stream,
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        stream::{RecordBatchReceiverStream, RecordBatchStreamAdapter},
    },
};
use futures::{StreamExt, stream};
use galoo_query::{
    limits::split_result,
    pass_through::{PassThrough, PassThroughExec},
};

/// Rows per slice. Each is compared with every row of the other join side before the next yield.
const SLICE_ROWS: usize = 64;

/// Batches buffered between the plan and the connection. When the buffer is full, the plan waits for the client.
const BATCHES_AHEAD_MAX: usize = 1;

/// Executes a plan. Dropping the stream stops the plan at its next yield.
///
/// So does `cancelled`, even while nobody reads. The stream then ends early, which the caller must turn into an error.
pub(crate) fn run(
    plan: Arc<dyn ExecutionPlan>,
    context: Arc<TaskContext>,
    cancelled: impl Future + Send + 'static,
) -> Result<SendableRecordBatchStream> {
    if plan.children().is_empty() {
        // A bare scan already yields between batches.
        return execute_stream(plan, context);
    }
    let mut batches = execute_stream(with_pauses(plan)?, context)?;
    let mut task = RecordBatchReceiverStream::builder(batches.schema(), BATCHES_AHEAD_MAX);
    let sender = task.tx();
    let forward = async move {
        while let Some(batch) = batches.next().await {
            let slices: Vec<Result<RecordBatch>> = match batch.and_then(|batch| split_result(&batch)) {
                Ok(slices) => slices.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            };
            for slice in slices {
                // The receiver was dropped, so the client needs no more rows.
                if sender.send(slice).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    };
    task.spawn(async move {
        tokio::select! {
            result = forward => result,
            _ = cancelled => Ok(()),
        }
    });
    Ok(task.build())
}

/// Adds yield points to joins and unnests, which can otherwise run for a long time without yielding. Also guards
/// the input that a nested-loop join may execute twice ([`replay`]).
fn with_pauses(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    plan.transform_up(|node| {
        let is_all_pairs = matches!(node.name(), "NestedLoopJoinExec" | "CrossJoinExec");
        if !is_all_pairs && !node.name().ends_with("JoinExec") && node.name() != "UnnestExec" {
            return Ok(Transformed::no(node));
        }
        let node = match node.children().as_slice() {
            [left, right] if is_all_pairs => {
                let right = PassThroughExec::wrap(Arc::clone(right), Yielding);
                let children: Vec<Arc<dyn ExecutionPlan>> = vec![replay::left_input(&node, left)?, right];
                node.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))?
            }
            _ => node,
        };
        Ok(Transformed::yes(Arc::new(CooperativeExec::new(node)) as Arc<dyn ExecutionPlan>))
    })
    .data()
}

/// Passes its input through in slices of [`SLICE_ROWS`] rows, and yields once per slice.
#[derive(Debug)]
struct Yielding;

impl PassThrough for Yielding {
    const NAME: &'static str = "Paced";

    fn describe(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: rows={SLICE_ROWS}", Self::NAME)
    }

    fn for_new_input(&self) -> Self {
        Self
    }

    fn execute(
        &self,
        input: &Arc<dyn ExecutionPlan>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let input = input.execute(partition, context)?;
        let schema = input.schema();
        let slices = input.flat_map(|batch| stream::iter(slices(batch))).then(|slice| async move {
            tokio::task::yield_now().await;
            slice
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(schema, slices)))
    }
}

fn slices(batch: Result<RecordBatch>) -> Vec<Result<RecordBatch>> {
    match batch {
        Ok(batch) => (0..batch.num_rows())
            .step_by(SLICE_ROWS)
            .map(|start| Ok(batch.slice(start, SLICE_ROWS.min(batch.num_rows() - start))))
            .collect(),
        Err(error) => vec![Err(error)],
    }
}
