//! Makes the left input of a nested-loop join safe to execute twice.
//!
//! If that input fails for lack of memory, or does not fit in memory, DataFusion's join executes it again and spills it
//! to disk. Operators keep state from their first execution: a repartition panics ("partition not used yet"), and
//! others can return wrong rows. The second execution therefore runs on a fresh copy of the input. Where that would not
//! give the right result, the statement fails as out of memory.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use datafusion::{
    common::{JoinType, tree_node::TreeNode},
    error::{DataFusionError, Result},
    execution::{SendableRecordBatchStream, TaskContext},
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, execution_plan::reset_plan_states, joins::NestedLoopJoinExec,
    },
};
use datafusion_distributed::NetworkBoundaryExt;
use galoo_query::pass_through::{PassThrough, PassThroughExec};

/// Returns the left input to use for `join`, which is `left` itself unless `join` is a nested-loop join.
pub(super) fn left_input(
    join: &Arc<dyn ExecutionPlan>,
    left: &Arc<dyn ExecutionPlan>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let Some(join) = join.downcast_ref::<NestedLoopJoinExec>() else { return Ok(Arc::clone(left)) };
    // After spilling, each partition of the right input would decide on its own which left rows have a match.
    let tracks_left = matches!(
        join.join_type(),
        JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti | JoinType::LeftMark | JoinType::Full
    );
    let miscounts = tracks_left && join.right().output_partitioning().partition_count() > 1;
    // Rows from other nodes and from a recursive query's previous iteration can be read only once.
    let is_consumed = left.exists(|node| {
        Ok(node.is_network_boundary() || matches!(node.name(), "WorkTableExec" | "RecursiveQueryExec"))
    })?;
    let can_repeat = !miscounts && !is_consumed;
    Ok(PassThroughExec::wrap(Arc::clone(left), Replay { can_repeat, was_executed: AtomicBool::new(false) }))
}

/// Passes through an input with one partition.
#[derive(Debug)]
struct Replay {
    can_repeat: bool,
    was_executed: AtomicBool,
}

impl PassThrough for Replay {
    const NAME: &'static str = "Replay";

    fn for_new_input(&self) -> Self {
        Self { can_repeat: self.can_repeat, was_executed: AtomicBool::new(false) }
    }

    fn execute(
        &self,
        input: &Arc<dyn ExecutionPlan>,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        if !self.was_executed.swap(true, Ordering::Relaxed) {
            return input.execute(partition, context);
        }
        if !self.can_repeat {
            return Err(DataFusionError::ResourcesExhausted(
                "an input of a join without an equality condition does not fit in the query's memory".to_owned(),
            ));
        }
        reset_plan_states(Arc::clone(input))?.execute(partition, context)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::{
        arrow::array::RecordBatch,
        execution::runtime_env::RuntimeEnvBuilder,
        prelude::{SessionConfig, SessionContext},
    };
    use futures::TryStreamExt;

    use super::*;

    /// Counts the rows of a join whose left input has a repartition and takes 8 MB, with 4 MiB of memory.
    async fn count(join: &str) -> Result<usize> {
        let runtime = RuntimeEnvBuilder::new().with_memory_limit(4 << 20, 1.0).build_arc()?;
        let config = SessionConfig::new().with_target_partitions(2);
        let config = config.set_bool("datafusion.optimizer.join_reordering", false);
        let context = SessionContext::new_with_config_rt(config, runtime);
        let sql = format!(
            "SELECT a FROM (SELECT value AS a FROM generate_series(1, 1000000) WHERE value % 1000000 <> 7) AS l \
             {join} (SELECT value AS b FROM generate_series(1, 3) WHERE value % 5 <> 4) AS r ON a < b"
        );
        let plan = context.sql(&sql).await?.create_physical_plan().await?;
        let batches: Vec<RecordBatch> =
            super::super::run(plan, context.task_ctx(), std::future::pending::<()>())?.try_collect().await?;
        // An aggregate in the query would compete with the join for memory.
        Ok(batches.iter().map(RecordBatch::num_rows).sum())
    }

    #[tokio::test]
    async fn a_nested_loop_join_that_runs_out_of_memory_spills_or_fails_cleanly() {
        assert_eq!(count("JOIN").await.expect("spills"), 3);
        match count("LEFT JOIN").await {
            Ok(rows) => assert_eq!(rows, 1_000_000),
            Err(error) => assert!(matches!(error.find_root(), DataFusionError::ResourcesExhausted(_)), "{error}"),
        }
    }
}
