//! Keeps DataFusion from dropping the last keys of a sort, which it does in two ways.
//!
//! - A physical plan knows that the keys of an aggregate are unique, by their positions. Projections and further
//!   aggregates keep those positions even if they put other columns there. `ORDER BY rank, player_id` then looks
//!   satisfied by any input that is sorted by `rank`, both to the optimizer and to the running sort.
//! - A sort is pushed below the `LIMIT` of a subquery. The subquery's partitions are then still merged by its own keys,
//!   and the rows of its `OFFSET` are missing at the end.

use std::sync::Arc;

use datafusion::{
    common::{
        Constraint, Constraints,
        tree_node::{Transformed, TreeNode},
    },
    config::ConfigOptions,
    error::Result,
    physical_expr::{
        LexRequirement,
        expressions::{Column, lit},
    },
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties,
        aggregates::{AggregateExec, AggregateInputMode},
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        filter::FilterExec,
        limit::GlobalLimitExec,
        projection::ProjectionExec,
        sorts::sort::SortExec,
    },
};

use super::{will_be_sorted, without_properties};

/// Keeps a sort above an input with a limit or with misplaced keys, and hides those keys. It must directly precede the
/// rule that adds and moves sorts, because an earlier one would remove its filter.
#[derive(Debug)]
pub(super) struct SortBarriers;

impl PhysicalOptimizerRule for SortBarriers {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let has_misplaced_keys = misplaces_keys(&plan)?;
        let rewritten = plan.transform_up(|node| {
            let [input] = node.children()[..] else { return Ok(Transformed::no(node)) };
            let sort = node.downcast_ref::<SortExec>();
            let order = match sort {
                Some(sort) => Some(LexRequirement::from(sort.expr().clone())),
                None => node.required_input_ordering().pop().flatten().map(|orders| orders.into_single()),
            };
            let Some(order) = order else { return Ok(Transformed::no(node)) };

            // A later rule may move a projection from above a sort to below it.
            let may_be_misplaced = has_misplaced_keys && (sort.is_some() || misplaces_keys(input)?);
            let input = if may_be_misplaced && may_trust_keys(input, order.clone())? {
                without_properties(Arc::clone(input))?
            } else if has_limit(input)? && !input.equivalence_properties().ordering_satisfy_requirement(order)? {
                Arc::clone(input)
            } else {
                return Ok(Transformed::no(node));
            };

            // No sort is pushed through a filter.
            let barrier: Arc<dyn ExecutionPlan> = Arc::new(FilterExec::try_new(lit(true), input)?);
            node.replace_children(vec![barrier], ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
                .map(Transformed::yes)
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "sort_barriers"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn has_limit(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    plan.exists(|node| Ok(node.fetch().is_some() || node.is::<GlobalLimitExec>()))
}

/// Returns whether any step of a plan may put other columns at the positions of a unique key.
fn misplaces_keys(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    plan.exists(|node| {
        if let Some(aggregate) = node.downcast_ref::<AggregateExec>() {
            let has_keys = !aggregate.input().equivalence_properties().constraints().is_empty();
            return Ok(has_keys && aggregate.mode().input_mode() == AggregateInputMode::Raw);
        }
        let Some(projection) = node.downcast_ref::<ProjectionExec>() else { return Ok(false) };
        let source = |position: &usize| projection.expr()[*position].expr.downcast_ref::<Column>().map(Column::index);
        let is_retained = |key: &Constraint| {
            let (Constraint::PrimaryKey(positions) | Constraint::Unique(positions)) = key;
            positions.iter().all(|wanted| positions.iter().any(|position| source(position) == Some(*wanted)))
        };
        Ok(!node.equivalence_properties().constraints().iter().all(is_retained))
    })
}

/// Returns whether `input` could seem to have `order` only because of a unique key.
fn may_trust_keys(input: &Arc<dyn ExecutionPlan>, order: LexRequirement) -> Result<bool> {
    let properties = input.equivalence_properties();
    if order.len() < 2 || properties.constraints().is_empty() {
        return Ok(false);
    }
    if input.output_ordering().is_none() && !will_be_sorted(input)? {
        return Ok(false);
    }
    Ok(!properties.clone().with_constraints(Constraints::default()).ordering_satisfy_requirement(order)?)
}
