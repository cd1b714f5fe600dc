//! Rewrites `LATERAL` joins and joins whose condition has subqueries.

use std::sync::Arc;

use datafusion::{
    common::{
        Column, DFSchema,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{Expr, Filter, Join, JoinType, LogicalPlan, utils::split_conjunction_owned},
};

use super::{
    build::{self, Context, contains, depends_on, has_column, unsupported},
    inline::Rows,
    needs_join,
    outer::{self, Outer},
    outer_columns, subquery_of,
};

/// Returns whether an item of `FROM` is, or joins, a correlated `LATERAL` subquery.
pub(super) fn is_lateral(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Subquery(_) => true,
        LogicalPlan::SubqueryAlias(alias) => is_lateral(&alias.input),
        LogicalPlan::Join(join) => is_lateral(&join.left) || is_lateral(&join.right),
        _ => false,
    }
}

/// Moves conditions on the left side of a `LATERAL` join below the join, so that they also restrict the domain.
pub(super) fn filter_before_lateral(filter: Filter) -> Result<LogicalPlan> {
    let mut join = match filter.input.as_ref() {
        LogicalPlan::Join(join) if can_be_lateral(join) && is_lateral(&filter.input) => join.clone(),
        _ => return Ok(LogicalPlan::Filter(filter)),
    };
    let must_stay = |expr: &Expr| match expr {
        Expr::Column(column) => !has_column(join.left.schema(), column),
        other => other.is_volatile_node() || subquery_of(other).is_some(),
    };
    let (after_join, before_join): (Vec<_>, Vec<_>) =
        split_conjunction_owned(filter.predicate).into_iter().partition(|conjunct| contains(conjunct, must_stay));
    join.left = Arc::new(build::filter(join.left.as_ref().clone(), before_join)?);
    build::filter(LogicalPlan::Join(join), after_join)
}

fn can_be_lateral(join: &Join) -> bool {
    matches!(join.join_type, JoinType::Inner | JoinType::Left)
}

/// Rewrites a join whose inputs are already rewritten. `is_marked` is true if its right side was marked as `LATERAL`.
pub(super) fn rewrite(context: &Context, join: Join, is_marked: bool, is_nested: bool) -> Result<LogicalPlan> {
    let is_dependent = can_be_lateral(&join) && depends_on(&join.right, join.left.schema());
    // The planner omits the mark if only nested subqueries read the left side. Inside a subquery, such a reference
    // could also mean a table of the same name in the enclosing query.
    if is_dependent && is_nested && !is_marked {
        return Err(unsupported("a subquery in FROM that reads a table name used at several query levels"));
    }
    let has_subquery = join.filter.as_ref().is_some_and(|filter| contains(filter, needs_join));
    if !is_dependent && !has_subquery {
        return Ok(LogicalPlan::Join(join));
    }
    let (columns, conditions) = (join.schema.columns(), build::conditions(&join)?);
    let (left, right) = (Arc::unwrap_or_clone(join.left), Arc::unwrap_or_clone(join.right));
    let plan = match join.join_type {
        JoinType::Inner if is_dependent => {
            outer::filter(context, lateral(context, left, &right, JoinType::Inner, Vec::new())?, conditions)?
        }
        JoinType::Inner => outer::filter(context, build::join(left, right, JoinType::Inner, Vec::new())?, conditions)?,
        JoinType::Left if !has_subquery => lateral(context, left, &right, JoinType::Left, conditions)?,
        kind if !is_dependent && !reads_both(&conditions, left.schema(), right.schema()) => {
            join_with_values(context, left, right, kind, conditions)?
        }
        JoinType::Left => outer_join_as_lateral(context, left, right, conditions)?,
        JoinType::Right => outer_join_as_lateral(context, right, left, conditions)?,
        _ => return Err(unsupported("a subquery that reads both sides of a FULL JOIN in its condition")),
    };
    build::keep(plan, columns)
}

/// Joins each row of `left` with the rows that `right` has for it. The result can have additional columns.
fn lateral(
    context: &Context,
    left: LogicalPlan,
    right: &LogicalPlan,
    kind: JoinType,
    mut conditions: Vec<Expr>,
) -> Result<LogicalPlan> {
    let (mut selected, names) = (build::columns(&left), right.schema().columns());
    let mut outer = Outer::new(context, left);
    let keeps_all = kind == JoinType::Left;
    if conditions.is_empty() && Rows::of(right).is_some_and(|rows| !keeps_all || rows != Rows::Any) {
        let mut has_elements = None;
        let values = outer.inline(right, keeps_all.then_some(&mut has_elements))?;
        selected.extend(values.into_iter().zip(&names).map(|(value, name)| match &has_elements {
            Some(has_elements) => build::named(build::case(vec![(has_elements.clone(), value)], None), name),
            None => build::named(value, name),
        }));
        return build::project(outer.plan, selected);
    }
    let keyed = outer.unnest(|unnester| unnester.unnest(right))?;
    conditions.extend(keyed.matches_outer(outer.plan.schema())?);
    let retained = names.into_iter().chain(keyed.key_columns()).collect();
    build::join(outer.plan, build::keep(keyed.plan, retained)?, kind, conditions)
}

/// Plans an outer join as `preserved LEFT JOIN LATERAL (SELECT * FROM other WHERE conditions) ON true`.
fn outer_join_as_lateral(
    context: &Context,
    preserved: LogicalPlan,
    other: LogicalPlan,
    conditions: Vec<Expr>,
) -> Result<LogicalPlan> {
    let conditions = conditions.into_iter().map(|condition| build::push_down(condition, preserved.schema()));
    let matches = outer::filter(context, other, conditions.collect::<Result<_>>()?)?;
    lateral(context, preserved, &matches, JoinType::Left, Vec::new())
}

/// Returns whether an expression or one of its subqueries reads a column of `side`.
fn reads(expr: &Expr, side: &DFSchema) -> bool {
    let is_of_side = |column: &Column| has_column(side, column);
    contains(expr, |part| part.try_as_col().into_iter().chain(outer_columns(part)).any(is_of_side))
}

/// Returns whether one subquery of a join condition reads both sides.
fn reads_both(conditions: &[Expr], left: &DFSchema, right: &DFSchema) -> bool {
    let is_mixed = |part: &Expr| needs_join(part) && reads(part, left) && reads(part, right);
    conditions.iter().any(|condition| contains(condition, is_mixed))
}

/// Computes each subquery of a join condition on the side that it reads.
fn join_with_values(
    context: &Context,
    left: LogicalPlan,
    right: LogicalPlan,
    kind: JoinType,
    conditions: Vec<Expr>,
) -> Result<LogicalPlan> {
    let (mut left, mut right) = (Outer::new(context, left), Outer::new(context, right));
    let mut replaced = Vec::new();
    for condition in conditions {
        let condition = condition.transform_down(|expr| {
            if !needs_join(&expr) {
                return Ok(Transformed::no(expr));
            }
            let side = if reads(&expr, right.plan.schema()) { &mut right } else { &mut left };
            Ok(Transformed::new(side.replace(expr)?, true, TreeNodeRecursion::Jump))
        })?;
        replaced.push(condition.data);
    }
    build::join(left.plan, right.plan, kind, replaced)
}
