//! Corrects two assumptions of DataFusion's optimizers about aggregates.

use std::sync::Arc;

use datafusion::{
    common::tree_node::{Transformed, TreeNode},
    config::ConfigOptions,
    error::Result,
    logical_expr::{Expr, LogicalPlan, utils::split_conjunction},
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{ExecutionPlan, aggregates::AggregateExec, empty::EmptyExec, union::UnionExec},
};

use crate::limits;

/// Wraps DataFusion's filter pushdown, which moves every condition without columns below an aggregate.
///
/// That is wrong if the aggregate returns a row for an empty input, or if the condition is volatile.
#[derive(Debug)]
pub(crate) struct FilterPushdown(pub(crate) Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for FilterPushdown {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if must_follow_aggregate(&plan) { Ok(Transformed::no(plan)) } else { self.0.rewrite(plan, config) }
    }
}

fn must_follow_aggregate(mut plan: &LogicalPlan) -> bool {
    // The rule merges adjacent filters and pushes them down in one step.
    let mut conditions: Vec<&Expr> = Vec::new();
    while let LogicalPlan::Filter(filter) = plan {
        conditions.extend(split_conjunction(&filter.predicate));
        plan = filter.input.as_ref();
    }
    let LogicalPlan::Aggregate(aggregate) = plan else { return false };
    let can_have_total = matches!(aggregate.group_expr.as_slice(), [] | [Expr::GroupingSet(_)]);
    conditions.iter().any(|condition| condition.is_volatile() || (can_have_total && !condition.any_column_refs()))
}

/// Hides the order, the constants and the equal columns of the input of grouping sets. It must be the first rule.
///
/// DataFusion assumes that they also hold for the output, in which keys are replaced by nulls and each set repeats the
/// order. It would then omit a sort, or finish a group too early.
#[derive(Debug)]
pub(crate) struct GroupingSetInputs;

impl PhysicalOptimizerRule for GroupingSetInputs {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            if !has_misleading_input(&node)? {
                return Ok(Transformed::no(node));
            }
            // A union has only the properties that all of its inputs have.
            node.map_children(|input| {
                let empty: Arc<dyn ExecutionPlan> = Arc::new(EmptyExec::new(input.schema()));
                UnionExec::try_new(vec![input, empty]).map(Transformed::yes)
            })
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "grouping_set_inputs"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn has_misleading_input(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    let Some(aggregate) = plan.downcast_ref::<AggregateExec>() else { return Ok(false) };
    if aggregate.group_expr().groups().len() < 2 {
        return Ok(false);
    }
    let keys = aggregate.group_expr().input_exprs();
    let properties = aggregate.input().properties().equivalence_properties();
    let has_sorted_key = !properties.find_longest_permutation(&keys)?.1.is_empty();
    let has_equal_keys = (0..keys.len())
        .any(|index| keys[..index].iter().any(|earlier| properties.eq_group().exprs_equal(earlier, &keys[index])));
    // The sort of a window is added by a later rule.
    let has_window = aggregate.input().exists(|node| Ok(!limits::window_calls(node).is_empty()))?;
    Ok(has_sorted_key || has_equal_keys || has_window)
}
