//! Keeps DataFusion from dropping the last keys of a sort because it takes an earlier one for unique.
//!
//! A physical plan knows that the keys of an aggregate are unique, by their positions. Projections and further
//! aggregates keep those positions even if they put other columns there. `ORDER BY rank, player_id` then looks satisfied
//! by any input that is sorted by `rank`, both to the optimizer and to the running sort.

use std::sync::Arc;

use datafusion::{
    common::{
        Constraint, Constraints,
        tree_node::{Transformed, TreeNode},
    },
    config::ConfigOptions,
    error::Result,
    physical_expr::{LexRequirement, expressions::Column},
    physical_optimizer::PhysicalOptimizerRule,
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties,
        aggregates::{AggregateExec, AggregateInputMode},
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        projection::ProjectionExec,
        sorts::sort::SortExec,
    },
};

use super::{will_be_sorted, without_properties};

/// Hides the unique keys of an input whose required order could be derived from misplaced ones. It must precede the
/// rule that adds and removes sorts.
#[derive(Debug)]
pub(super) struct MisplacedKeys;

impl PhysicalOptimizerRule for MisplacedKeys {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        if !misplaces_keys(&plan)? {
            return Ok(plan);
        }
        let rewritten = plan.transform_up(|node| {
            let [input] = node.children()[..] else { return Ok(Transformed::no(node)) };
            let order = match node.downcast_ref::<SortExec>() {
                // A later rule may move a projection from above a sort to below it.
                Some(sort) => Some(LexRequirement::from(sort.expr().clone())),
                None if misplaces_keys(input)? => {
                    node.required_input_ordering().pop().flatten().map(|orders| orders.into_single())
                }
                None => None,
            };
            if !order.map_or(Ok(false), |order| may_trust_keys(input, order))? {
                return Ok(Transformed::no(node));
            }
            let inputs = vec![without_properties(Arc::clone(input))?];
            node.replace_children(inputs, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
                .map(Transformed::yes)
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "misplaced_keys"
    }

    fn schema_check(&self) -> bool {
        true
    }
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
