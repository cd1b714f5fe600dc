//! Runs a statement within the node's memory: its scans wait for the budget, and the watchdog may cancel it.

use std::{sync::Arc, time::Duration};

use datafusion::{execution::TaskContext, physical_plan::ExecutionPlan};
use futures::{FutureExt, future::BoxFuture};
use galoo_node::{Consumer, Node};
use galoo_pgtypes::sqlstate;
use galoo_query::read_ahead::{ReadAhead, limit_width};

use crate::SqlError;

/// A statement fails if no other one has been admitted for this long while it waits.
const STALL_MAX: Duration = Duration::from_secs(60);

/// A statement that may run.
pub struct Admitted {
    /// The plan to execute.
    pub plan: Arc<dyn ExecutionPlan>,
    /// Its context, which holds the statement's memory until the last clone is dropped.
    pub task: Arc<TaskContext>,
    /// Completes if the statement must end early.
    pub cancelled: Option<BoxFuture<'static, SqlError>>,
}

pub(super) async fn admit(
    node: &Node,
    plan: Arc<dyn ExecutionPlan>,
    mut task: Arc<TaskContext>,
) -> Result<Admitted, SqlError> {
    let (plan, width) = limit_width(plan, task.session_config().target_partitions())?;
    let mut read_ahead = None;
    if width > 0 {
        let (bytes, may_overcommit) = (ReadAhead::initial_bytes(width), || node.local().watchdog().has_capacity());
        let reserved = node.local().memory_budget().reserve(Consumer::Scan, bytes, STALL_MAX, may_overcommit);
        let mut charge = reserved.await.map_err(|exhausted| {
            SqlError::new(sqlstate::OUT_OF_MEMORY, exhausted.to_string())
                .with_hint("close idle cursors, read results faster, or increase memory_bytes")
        })?;
        let estimate = Arc::new(ReadAhead::new(width, move |bytes| charge.set(bytes)));
        read_ahead = Some(Arc::downgrade(&estimate));
        let config = task.session_config().clone().with_extension(estimate);
        let own = Arc::into_inner(task).expect("a new task has one owner");
        task = Arc::new(own.with_session_config(config));
    }

    let pool = task.memory_pool().clone();
    let bytes = move || {
        pool.reserved() + read_ahead.as_ref().and_then(|weak| weak.upgrade()).map_or(0, |estimate| estimate.bytes())
    };
    let error = |reason| {
        SqlError::new(sqlstate::OUT_OF_MEMORY, reason).with_hint("simplify the statement, or increase memory_bytes")
    };
    let cancelled = node.local().watchdog().watch(bytes).map(|watched| watched.cancelled().map(error).boxed());
    Ok(Admitted { plan, task, cancelled })
}
