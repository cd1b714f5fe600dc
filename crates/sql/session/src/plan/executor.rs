//! Executes a logical plan, and shares a small result with the identical queries that wait for it
//! ([`super::coalesce`]).

use std::{sync::Arc, time::Duration};

use datafusion::{
    arrow::array::RecordBatch,
    common::tree_node::TreeNodeRecursion,
    error::DataFusionError,
    execution::{SendableRecordBatchStream, TaskContext},
    logical_expr::LogicalPlan,
    physical_plan::stream::RecordBatchStreamAdapter,
};
use futures::{
    FutureExt, Stream, StreamExt, TryStreamExt,
    future::{self, BoxFuture},
    stream,
};
use galoo_query::{direct, omissions::Omissions};
use tokio::time::timeout;

use super::{
    Planned,
    coalesce::{CoalesceOutcome, SharedResult},
    cooperative, warnings,
};
use crate::{Shared, SqlError, backend::Admitted};

/// Maximum size of a result that coalesced queries share. For a larger result, the waiting queries run again.
const SHARED_BYTES_MAX: usize = 1 << 20;
/// A result is shared only if it completes within this time after its first batch.
const SHARED_WAIT_MAX: Duration = Duration::from_millis(100);

/// Executes a plan and returns its rows as a stream.
pub fn execute(shared: &Shared, mut planned: Planned) -> BoxFuture<'_, Result<SendableRecordBatchStream, SqlError>> {
    match planned.retry.take() {
        Some(retry) => retry.run(shared, planned).boxed(),
        None => start(shared, planned).boxed(),
    }
}

pub(super) async fn start(shared: &Shared, planned: Planned) -> Result<SendableRecordBatchStream, SqlError> {
    let omissions = Omissions::of(&planned.session, &planned.plan);
    let writes = planned.writes.clone();
    let rows = start_rows(shared, planned).await?;
    Ok(match omissions {
        Some(omissions) => warnings::after_last_row(rows, omissions, writes),
        None => rows,
    })
}

async fn start_rows(shared: &Shared, planned: Planned) -> Result<SendableRecordBatchStream, SqlError> {
    let Planned { mut session, plan, coalescing, direct_permit, .. } = planned;
    let backend = shared.backend.clone();
    let convert_error = move |error| SqlError::of_query(backend.as_ref(), error);
    if let Some(permit) = direct_permit {
        if let Some(rows) = direct::read(&session, &plan).map_err(&convert_error)? {
            // The permits bound the memory of the results that clients have not fetched.
            let schema = rows.schema();
            let rows =
                stream::unfold(Some((rows, permit)), |unread| future::ready(unread.map(|(rows, _)| (Ok(rows), None))));
            return Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows.fuse())));
        }
        Arc::make_mut(&mut session).config_mut().set_extension(Arc::new(permit));
    }

    let mut leader = match coalescing {
        Some(CoalesceOutcome::Shared(result)) => {
            return Ok(Box::pin(RecordBatchStreamAdapter::new(result.schema.clone(), rows_of(&result.batches))));
        }
        // A volatile query has a different result for each caller, so it must not be shared.
        Some(CoalesceOutcome::Execute(leader)) if !is_volatile(&plan)? => Some(leader),
        _ => None,
    };

    let physical = shared.backend.physical_plan(&session, &plan).await.map_err(&convert_error)?;
    let Admitted { plan: physical, task, cancelled } =
        shared.backend.admit(physical, shared.backend.task(&session)).await?;
    let cancelled = cancelled.unwrap_or_else(|| std::future::pending().boxed()).shared();
    let rows = cooperative::run(physical, task.clone(), cancelled.clone()).map_err(&convert_error)?;
    let schema = rows.schema();
    let mut rows = Box::pin(until_cancelled(rows.map_err(convert_error), task, cancelled));

    // Unless other queries wait for the result, the rows go straight to the client.
    let Some(leader) = leader.take_if(|leader| leader.is_awaited()) else {
        // Most of the work is done by the first batch, so let the next flight start then.
        let rows = rows.inspect(move |_| drop(leader.take()));
        return Ok(Box::pin(RecordBatchStreamAdapter::new(schema, rows)));
    };

    // Buffer the result for the waiting queries, up to its size limit.
    leader.run();
    let mut batches: Vec<_> = rows.try_next().await?.into_iter().collect();
    let collect_remaining = async {
        while batches.iter().map(RecordBatch::get_array_memory_size).sum::<usize>() <= SHARED_BYTES_MAX {
            match rows.try_next().await? {
                Some(batch) => batches.push(batch),
                None => return Ok(true),
            }
        }
        Ok::<_, DataFusionError>(false)
    };
    // Bound the wait, so that a client that reads the first rows of a large result does not wait for all of them.
    let is_complete = timeout(SHARED_WAIT_MAX, collect_remaining).await.unwrap_or(Ok(false))?;

    // An incomplete result is not shared: dropping the leader makes the waiting queries run again.
    let buffered = rows_of(&batches);
    if is_complete {
        leader.share(SharedResult { session, plan, schema: schema.clone(), batches });
    }
    Ok(Box::pin(RecordBatchStreamAdapter::new(schema, buffered.chain(rows))))
}

/// Returns the rows until they end or the statement is cancelled. Either releases the task, and with it the resources
/// that the backend has attached to it, even if the client keeps its cursor open.
fn until_cancelled(
    rows: impl Stream<Item = Result<RecordBatch, SqlError>> + Send + Unpin,
    task: Arc<TaskContext>,
    cancelled: future::Shared<BoxFuture<'static, SqlError>>,
) -> impl Stream<Item = Result<RecordBatch, DataFusionError>> + Send {
    let rows = stream::try_unfold((rows, task, cancelled), |(mut rows, task, mut cancelled)| async move {
        tokio::select! {
            biased;
            error = &mut cancelled => Err(error),
            batch = rows.try_next() => match batch? {
                Some(batch) => Ok(Some((batch, (rows, task, cancelled)))),
                // A cancellation between the two checks has ended the rows early.
                None => cancelled.now_or_never().map_or(Ok(None), Err),
            },
        }
    });
    rows.map_err(|error| DataFusionError::External(Box::new(error))).fuse()
}

fn rows_of(batches: &[RecordBatch]) -> impl Stream<Item = Result<RecordBatch, DataFusionError>> + Send + use<> {
    stream::iter(batches.to_vec()).map(Ok)
}

/// Whether a plan contains a volatile expression, such as `random()`.
fn is_volatile(plan: &LogicalPlan) -> Result<bool, DataFusionError> {
    let mut is_volatile = false;
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            is_volatile |= expr.is_volatile();
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(is_volatile)
}
