//! Corrects assumptions of DataFusion's optimizers that would change results.

pub(crate) mod in_lists;
pub(crate) mod keys;
mod sort_keys;

use std::sync::Arc;

use datafusion::{
    common::{
        cse::NormalizeEq,
        tree_node::{Transformed, TreeNode},
    },
    config::ConfigOptions,
    error::Result,
    logical_expr::{Expr, JoinType, LogicalPlan, utils::split_conjunction},
    optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule},
    physical_optimizer::{PhysicalOptimizerRule, optimizer::PhysicalOptimizer},
    physical_plan::{
        ExecutionPlan, ExecutionPlanProperties,
        aggregates::AggregateExec,
        empty::EmptyExec,
        execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions},
        joins::HashJoinExec,
        union::UnionExec,
    },
};

use self::{in_lists::Simplifier, keys::KeysAfterUnnest, sort_keys::SortBarriers};
use crate::limits;

/// Returns DataFusion's logical rules with their corrections.
pub(crate) fn logical_rules() -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let mut rules: Vec<Arc<dyn OptimizerRule + Send + Sync>> = Vec::new();
    for rule in Optimizer::new().rules {
        if KeysAfterUnnest::PRECEDES.contains(&rule.name()) {
            rules.push(Arc::new(KeysAfterUnnest));
        }
        rules.push(match rule.name() {
            "push_down_filter" => Arc::new(FilterPushdown(rule)),
            "common_sub_expression_eliminate" => Arc::new(CommonExpressions(rule)),
            "simplify_expressions" => Arc::new(Simplifier(rule)),
            _ => rule,
        });
    }
    rules
}

/// Returns DataFusion's physical rules with their corrections.
pub(crate) fn physical_rules() -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    let sides = rules.iter().position(|rule| rule.name() == "join_selection").expect("DataFusion has the rule");
    rules.insert(sides + 1, Arc::new(HashTableOrder));
    let sorts = rules.iter().position(|rule| rule.name() == "EnsureRequirements").expect("DataFusion has the rule");
    rules.insert(sorts, Arc::new(SortBarriers));
    rules.insert(0, Arc::new(GroupingSetInputs));
    rules.push(Arc::new(SortedDistinct));
    rules
}

/// Wraps DataFusion's filter pushdown, which moves every condition without columns below an aggregate.
///
/// That is wrong if the aggregate returns a row for an empty input, or if the condition is volatile.
#[derive(Debug)]
struct FilterPushdown(Arc<dyn OptimizerRule + Send + Sync>);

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

/// Wraps DataFusion's elimination of common subexpressions, which would move a repeated window call into a projection.
///
/// Calls that were written differently become equal when their constants are folded. Such a plan is left as it is.
#[derive(Debug)]
struct CommonExpressions(Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for CommonExpressions {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if plan.exists(|node| Ok(repeats_window_call(node)))? {
            Ok(Transformed::no(plan))
        } else {
            self.0.rewrite(plan, config)
        }
    }
}

fn repeats_window_call(mut plan: &LogicalPlan) -> bool {
    // The rule treats adjacent windows as one.
    let mut calls: Vec<Expr> = Vec::new();
    while let LogicalPlan::Window(window) = plan {
        calls.extend(window.window_expr.iter().map(|call| call.clone().unalias_nested().data));
        plan = window.input.as_ref();
    }
    (0..calls.len()).any(|index| calls[..index].iter().any(|earlier| earlier.normalize_eq(&calls[index])))
}

/// Hides the order, the constants and the equal columns of the input of grouping sets. It must be the first rule.
///
/// DataFusion assumes that they also hold for the output, in which keys are replaced by nulls and each set repeats the
/// order. It would then omit a sort, or finish a group too early.
#[derive(Debug)]
struct GroupingSetInputs;

impl PhysicalOptimizerRule for GroupingSetInputs {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            if !has_misleading_input(&node)? {
                return Ok(Transformed::no(node));
            }
            node.map_children(|input| without_properties(input).map(Transformed::yes))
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
    Ok(has_sorted_key || has_equal_keys || will_be_sorted(aggregate.input())?)
}

/// Returns whether a plan has a window, whose sort is added by a later rule.
fn will_be_sorted(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    plan.exists(|node| Ok(!limits::window_calls(node).is_empty()))
}

/// Hides the order, the constants and the equal columns of a plan. A union has only those that all its inputs have.
fn without_properties(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let empty: Arc<dyn ExecutionPlan> = Arc::new(EmptyExec::new(plan.schema()));
    UnionExec::try_new(vec![plan, empty])
}

/// Hides the order of the rows in a join's hash table. It must follow the rule that chooses the sides of joins.
///
/// DataFusion assumes that the output is sorted by the order of the probing rows and then by this one. But equal probing
/// rows each repeat their matches, so it would omit a necessary sort.
#[derive(Debug)]
struct HashTableOrder;

impl PhysicalOptimizerRule for HashTableOrder {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            let Some(join) = node.downcast_ref::<HashJoinExec>() else { return Ok(Transformed::no(node)) };
            let keeps_order = matches!(join.join_type(), JoinType::Inner | JoinType::Right);
            if !keeps_order || (join.left().output_ordering().is_none() && !will_be_sorted(join.left())?) {
                return Ok(Transformed::no(node));
            }
            let inputs = vec![without_properties(Arc::clone(join.left()))?, Arc::clone(join.right())];
            let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
            node.replace_children(inputs, options).map(Transformed::yes)
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "hash_table_order"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Removes the limit from a `DISTINCT` whose input has become sorted since it got the limit.
///
/// DataFusion would take it for a search of the largest keys, and fail. The limit above it stays.
#[derive(Debug)]
struct SortedDistinct;

impl PhysicalOptimizerRule for SortedDistinct {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let rewritten = plan.transform_up(|node| {
            let is_affected = |aggregate: &&AggregateExec| {
                aggregate.aggr_expr().is_empty()
                    && aggregate.limit_options().is_some_and(|limit| limit.descending.is_none())
                    && !aggregate.is_unordered_unfiltered_group_by_distinct()
            };
            Ok(match node.downcast_ref::<AggregateExec>().filter(is_affected) {
                Some(aggregate) => Transformed::yes(Arc::new(aggregate.with_new_limit_options(None)) as _),
                None => Transformed::no(node),
            })
        })?;
        Ok(rewritten.data)
    }

    fn name(&self) -> &'static str {
        "sorted_distinct"
    }

    fn schema_check(&self) -> bool {
        true
    }
}
