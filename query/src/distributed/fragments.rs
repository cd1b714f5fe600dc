//! Decides which fragments of a plan run on the nodes that hold the shards.

use std::sync::Arc;

use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    config::ConfigOptions,
    error::Result,
    physical_expr::ScalarFunctionExpr,
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties, Partitioning,
        aggregates::{AggregateExec, AggregateMode},
        analyze::AnalyzeExec,
        coalesce_partitions::CoalescePartitionsExec,
        coop::CooperativeExec,
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        filter::FilterExec,
        limit::LocalLimitExec,
        projection::ProjectionExec,
        repartition::RepartitionExec,
        sorts::sort::SortExec,
    },
};
use datafusion_distributed::NetworkCoalesceExec;

use super::{SharedSession, parts};
use crate::scan::TableExec;

/// An optimizer rule that distributes each scan of remote shards, together with the row-wise operators and partial
/// aggregates above it.
#[derive(Debug)]
pub(super) struct SendFragments(pub(super) SharedSession);

/// A plan and the number of nodes on which it can run. The number is `None` if the plan is local or its remote
/// fragments are already behind a network boundary.
type PlacedPlan = (Arc<dyn ExecutionPlan>, Option<usize>);

impl PhysicalOptimizerRule for SendFragments {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        // EXPLAIN ANALYZE executes its input.
        if let Some(analyze) = plan.downcast_ref::<AnalyzeExec>() {
            let input = self.whole(analyze.input().clone())?;
            return with_children(plan, vec![input]);
        }
        self.whole(plan)
    }

    fn name(&self) -> &'static str {
        "send_fragments"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

impl SendFragments {
    /// Distributes a complete plan. If any fragment is sent to another node, the result has a single partition.
    fn whole(&self, plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let before = plan.clone();
        let plan = sent(self.place(plan)?)?;
        let is_one = Arc::ptr_eq(&before, &plan) || plan.output_partitioning().partition_count() == 1;
        Ok(if is_one { plan } else { Arc::new(CoalescePartitionsExec::new(plan)) })
    }

    fn place(&self, plan: Arc<dyn ExecutionPlan>) -> Result<PlacedPlan> {
        if let Some(table) = plan.downcast_ref::<TableExec>() {
            let nodes = table.shards().and_then(parts).map(|parts| parts.len());
            return Ok((plan, nodes));
        }
        let before: Vec<_> = plan.children().into_iter().cloned().collect();
        let placed = before.iter().cloned().map(|child| self.place(child)).collect::<Result<Vec<_>>>()?;
        if let [(child, Some(nodes))] = placed.as_slice()
            && self.is_distributable(&plan)?
        {
            let nodes = *nodes;
            let child = child.clone();
            return Ok((with_children(plan, vec![child])?, Some(nodes)));
        }
        let children = placed.into_iter().map(sent).collect::<Result<Vec<_>>>()?;
        let is_same = before.iter().zip(&children).all(|(before, child)| Arc::ptr_eq(before, child));
        Ok((if is_same { plan } else { with_children(plan, children)? }, None))
    }

    /// Returns whether an operator can run on each node over that node's rows alone, without increasing their number.
    fn is_distributable(&self, plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
        let by_kind = plan.is::<FilterExec>()
            || plan.is::<ProjectionExec>()
            || plan.is::<CooperativeExec>()
            || plan.is::<LocalLimitExec>()
            || plan.downcast_ref::<AggregateExec>().is_some_and(|plan| *plan.mode() == AggregateMode::Partial)
            || plan.downcast_ref::<SortExec>().is_some_and(SortExec::preserve_partitioning)
            || plan
                .downcast_ref::<RepartitionExec>()
                .is_some_and(|plan| matches!(plan.partitioning(), Partitioning::RoundRobinBatch(_)));
        Ok(by_kind && self.is_known(plan)?)
    }

    /// Returns whether other nodes know all functions that an operator calls. A session may define its own.
    fn is_known(&self, plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
        let Some(shared) = self.0.upgrade() else { return Ok(false) };
        let mut is_known = true;
        plan.apply_expressions(&mut |expression| {
            expression.apply(|expression| {
                if let Some(call) = expression.downcast_ref::<ScalarFunctionExpr>() {
                    is_known &= shared.scalar_functions().contains_key(call.name());
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })?;
        Ok(is_known)
    }
}

fn with_children(
    plan: Arc<dyn ExecutionPlan>,
    children: Vec<Arc<dyn ExecutionPlan>>,
) -> Result<Arc<dyn ExecutionPlan>> {
    plan.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
}

/// Puts a network boundary above a distributable plan, which runs it on its nodes and collects the results.
fn sent((plan, nodes): PlacedPlan) -> Result<Arc<dyn ExecutionPlan>> {
    let Some(nodes) = nodes else { return Ok(plan) };
    Ok(Arc::new(NetworkCoalesceExec::try_new(plan, nodes, 1)?))
}
