//! Decides which fragments of a plan run on the nodes that hold the shards.

use std::{fmt, sync::Arc};

use arrow::datatypes::DataType;
use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    config::ConfigOptions,
    error::Result,
    physical_expr::{PhysicalExpr, ScalarFunctionExpr, expressions::BinaryExpr},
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

use super::{Cluster, SharedSession, parts};
use crate::{
    limits,
    scan::TableExec,
    semantics::{aggregates, kernel},
};

/// Maximum number of operators above the scan in one fragment. Each takes two levels of protobuf messages.
const FRAGMENT_OPERATORS_MAX: usize = 10;
/// Maximum levels of protobuf messages in one expression or type. With the operators and the scan, a fragment stays
/// below the 100 levels that prost decodes.
const MESSAGE_LEVELS_MAX: usize = 66;
/// Maximum calls of functions that can build large values in one operator. A worker charges all calls of a function to
/// its budget as one.
const GROWING_CALLS_MAX: usize = 8;

/// An optimizer rule that distributes each scan of remote shards, together with the row-wise operators and partial
/// aggregates above it.
pub(super) struct SendFragments(pub(super) SharedSession, pub(super) Arc<dyn Cluster>);

impl fmt::Debug for SendFragments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SendFragments")
    }
}

/// A plan and the number of nodes on which it can run. The number is `None` if the plan is local or its remote
/// fragments are already behind a network boundary.
type PlacedPlan = (Arc<dyn ExecutionPlan>, Option<usize>);

impl PhysicalOptimizerRule for SendFragments {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        // EXPLAIN ANALYZE executes its input.
        if let Some(analyze) = plan.downcast_ref::<AnalyzeExec>() {
            let input = self.distribute(analyze.input().clone())?;
            return with_children(plan, vec![input]);
        }
        self.distribute(plan)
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
    fn distribute(&self, plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let before = plan.clone();
        let plan = add_network_boundary(self.assign_nodes(plan)?)?;
        let is_one = Arc::ptr_eq(&before, &plan) || plan.output_partitioning().partition_count() == 1;
        Ok(if is_one { plan } else { Arc::new(CoalescePartitionsExec::new(plan)) })
    }

    fn assign_nodes(&self, plan: Arc<dyn ExecutionPlan>) -> Result<PlacedPlan> {
        if let Some(table) = plan.downcast_ref::<TableExec>() {
            let nodes = table.shards().and_then(parts).map(|parts| parts.len());
            return Ok((plan, nodes));
        }
        let before: Vec<_> = plan.children().into_iter().cloned().collect();
        let placed = before.iter().cloned().map(|child| self.assign_nodes(child)).collect::<Result<Vec<_>>>()?;
        if let [(child, Some(nodes))] = placed.as_slice()
            && self.is_distributable(&plan)?
        {
            let nodes = *nodes;
            let child = child.clone();
            return Ok((with_children(plan, vec![child])?, Some(nodes)));
        }
        let children = placed.into_iter().map(add_network_boundary).collect::<Result<Vec<_>>>()?;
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
        Ok(by_kind && self.is_known(plan)? && is_within_limits(plan)? && limits::is_safe_unguarded(plan)?)
    }

    /// Returns whether other nodes know all functions that an operator calls. A session may define its own, and
    /// release 0.1.0 lacks those of the semantics layer.
    fn is_known(&self, plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
        let Some(shared) = self.0.upgrade() else { return Ok(false) };
        let is_upgraded = self.1.is_upgraded();
        let calls = plan.downcast_ref::<AggregateExec>().map_or(&[][..], AggregateExec::aggr_expr);
        let mut is_known = calls.iter().map(|call| call.fun().name()).all(|name| {
            shared.aggregate_functions().contains_key(name) && (is_upgraded || !aggregates::ADDED.contains(&name))
        });
        plan.apply_expressions(&mut |expression| {
            expression.apply(|expression| {
                if let Some(call) = expression.downcast_ref::<ScalarFunctionExpr>() {
                    is_known &= shared.scalar_functions().contains_key(call.name())
                        && (is_upgraded || ![kernel::CALL, kernel::BUILD].contains(&call.name()));
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })?;
        Ok(is_known)
    }
}

/// Returns whether another node can decode an operator and bound its values. Otherwise it runs on the coordinator.
fn is_within_limits(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    let (mut operators, mut descendant) = (0, plan);
    while let Some(child) = descendant.children().pop() {
        operators += 1;
        descendant = child;
    }
    let (mut levels, mut growing_calls) = (0, 0);
    for field in plan.schema().fields() {
        levels = message_levels_of_type(field.data_type())?.max(levels);
    }
    plan.apply_expressions(&mut |expression| {
        levels = message_levels(expression, &mut growing_calls)?.max(levels);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(operators <= FRAGMENT_OPERATORS_MAX && levels <= MESSAGE_LEVELS_MAX && growing_calls <= GROWING_CALLS_MAX)
}

/// Returns an upper bound of the nesting of an expression's protobuf encoding, and adds its calls of functions that can
/// build large values to `growing_calls`.
fn message_levels(expression: &Arc<dyn PhysicalExpr>, growing_calls: &mut usize) -> Result<usize> {
    let mut child_levels = 0;
    if let Some(call) = expression.downcast_ref::<ScalarFunctionExpr>() {
        *growing_calls += usize::from(limits::can_grow(call.name()));
        child_levels = message_levels_of_type(call.return_type())?;
    }
    for child in expression.children() {
        child_levels = message_levels(child, growing_calls)?.max(child_levels);
    }
    Ok(child_levels + if expression.downcast_ref::<BinaryExpr>().is_some() { 2 } else { 3 })
}

fn message_levels_of_type(data_type: &DataType) -> Result<usize> {
    Ok(3 * limits::check_type(data_type)?)
}

fn with_children(
    plan: Arc<dyn ExecutionPlan>,
    children: Vec<Arc<dyn ExecutionPlan>>,
) -> Result<Arc<dyn ExecutionPlan>> {
    plan.replace_children(children, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
}

/// Puts a network boundary above a distributable plan, which runs it on its nodes and collects the results.
fn add_network_boundary((plan, nodes): PlacedPlan) -> Result<Arc<dyn ExecutionPlan>> {
    let Some(nodes) = nodes else { return Ok(plan) };
    Ok(Arc::new(NetworkCoalesceExec::try_new(plan, nodes, 1)?))
}
