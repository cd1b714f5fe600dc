//! Makes the planning of a large statement interruptible.
//!
//! Planning computes without yielding, so a timeout or a cancellation could not end it. A large statement is therefore
//! planned on a blocking thread. Its caller can leave at any time, and the optimizer then stops at its next rule.

use std::{
    cell::RefCell,
    sync::{Arc, Weak},
};

use datafusion::{
    common::tree_node::Transformed,
    config::ConfigOptions,
    error::{DataFusionError, Result},
    logical_expr::LogicalPlan,
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
    physical_optimizer::{PhysicalOptimizerContext, PhysicalOptimizerRule},
    physical_plan::ExecutionPlan,
};
use tokio::{runtime::Handle, sync::Semaphore, task::spawn_blocking};

/// Limits the large statements that the process plans at once, since each takes a core and memory that no pool sees.
static PERMITS: Semaphore = Semaphore::const_new(4);

thread_local! {
    /// Alive while the caller waits for the planning on this thread.
    static CALLER: RefCell<Option<Weak<()>>> = const { RefCell::new(None) };
}

/// Resets [`CALLER`] when planning ends, also by a panic, because the thread is reused.
struct CallerGuard;

impl Drop for CallerGuard {
    fn drop(&mut self) {
        CALLER.set(None);
    }
}

/// Runs `planning` on a blocking thread. Dropping the future interrupts it.
///
/// # Errors
/// Those of `planning`.
pub async fn interruptible<T: Send + 'static>(planning: impl Future<Output = Result<T>> + Send + 'static) -> Result<T> {
    let permit = PERMITS.acquire().await.map_err(|error| DataFusionError::External(Box::new(error)))?;
    let caller = Arc::new(());
    let waiting = Arc::downgrade(&caller);
    let runtime = Handle::current();
    let planned = spawn_blocking(move || {
        let _until_the_end = (permit, CallerGuard);
        CALLER.set(Some(waiting));
        runtime.block_on(planning)
    });
    match planned.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(error)) => Err(DataFusionError::External(Box::new(error))),
    }
}

/// Fails if the caller of [`interruptible`] has left.
pub(crate) fn check() -> Result<()> {
    match CALLER.with_borrow(|caller| caller.as_ref().is_some_and(|caller| caller.strong_count() == 0)) {
        true => Err(DataFusionError::Execution("planning was interrupted".to_owned())),
        false => Ok(()),
    }
}

/// An optimizer rule that calls [`check`] first.
#[derive(Debug)]
pub(crate) struct Checked<R>(pub(crate) R);

impl OptimizerRule for Checked<Arc<dyn OptimizerRule + Send + Sync>> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        check().and_then(|()| self.0.rewrite(plan, config))
    }
}

impl PhysicalOptimizerRule for Checked<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }

    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        check().and_then(|()| self.0.optimize(plan, config))
    }

    fn optimize_with_context(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        context: &dyn PhysicalOptimizerContext,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        check().and_then(|()| self.0.optimize_with_context(plan, context))
    }
}
