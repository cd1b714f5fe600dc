//! Replaces subqueries and `LATERAL` with joins, following Neumann and Kemper, "Unnesting Arbitrary Queries" (2015).
//!
//! DataFusion's own rules handle few shapes and lose the null semantics of `IN`, so only uncorrelated scalar subqueries
//! are left to it. The plan is rewritten bottom-up: an outer reference belongs to the nearest enclosing operator whose
//! input has that column, and references to higher levels count as constants until their level is reached. Every
//! rewritten operator keeps the names and order of its columns.
//!
//! - [`outer`] adds the value of a subquery to the rows of an operator's input.
//! - [`inline`] evaluates subqueries without `FROM`, such as set-returning functions, directly on those rows.
//! - [`keyed`] turns any other subquery into a plan that computes its result for all outer rows at once.
//! - [`joins`] handles `LATERAL` and subqueries in join conditions.

mod build;
mod checked;
mod inline;
mod joins;
mod keyed;
mod outer;
mod repeatable;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use datafusion::{
    common::{
        Column,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    config::ConfigOptions,
    error::Result,
    logical_expr::{Aggregate, Distinct, Expr, Limit, LogicalPlan, Sort, Subquery, utils::split_conjunction_owned},
    optimizer::{AnalyzerRule, analyzer::type_coercion::TypeCoercion},
};
use galoo_pgtypes::sqlstate;

use self::{
    build::{Context, any_expr, contains, failure, has_column, unsupported},
    inline::Rows,
    keyed::Unnester,
    outer::Outer,
};
use crate::limits;

/// The analyzer rule that removes all subqueries except uncorrelated scalar ones. It must follow type coercion.
#[derive(Debug)]
pub(crate) struct Decorrelate;

impl AnalyzerRule for Decorrelate {
    fn name(&self) -> &str {
        "decorrelate"
    }

    fn analyze(&self, plan: LogicalPlan, config: &ConfigOptions) -> Result<LogicalPlan> {
        let is_nested = |expr: &Expr| subquery_of(expr).is_some() || matches!(expr, Expr::OuterReferenceColumn(..));
        if !plan.exists(|node| Ok(matches!(node, LogicalPlan::Subquery(_)) || any_expr(node, is_nested)))? {
            return Ok(plan);
        }
        let plan = rewrite(&Context::default(), plan, false)?;
        limits::check_plan(&plan)?;
        if let Some(Expr::OuterReferenceColumn(_, column)) = plan.all_out_ref_exprs().first() {
            return Err(failure(
                sqlstate::GROUPING_ERROR,
                format!("subquery uses ungrouped column \"{column}\" from outer query"),
            ));
        }
        // This also recomputes every schema, because outer joins make columns nullable.
        TypeCoercion::new().analyze(plan, config)
    }
}

fn subquery_of(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery) => Some(subquery),
        Expr::Exists(exists) => Some(&exists.subquery),
        Expr::InSubquery(test) => Some(&test.subquery),
        Expr::SetComparison(test) => Some(&test.subquery),
        _ => None,
    }
}

/// Returns whether an expression is a subquery that must become a join.
fn needs_join(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarSubquery(subquery) => !subquery.outer_ref_columns.is_empty(),
        other => subquery_of(other).is_some(),
    }
}

/// Returns the columns of enclosing queries that a subquery expression reads.
fn outer_columns(expr: &Expr) -> impl Iterator<Item = &Column> {
    let references = subquery_of(expr).into_iter().flat_map(|subquery| &subquery.outer_ref_columns);
    references.filter_map(|reference| match reference {
        Expr::OuterReferenceColumn(_, column) => Some(column),
        _ => None,
    })
}

/// Rewrites a plan. `is_nested` is true inside a subquery, where the result may still have outer references.
fn rewrite(context: &Context, plan: LogicalPlan, is_nested: bool) -> Result<LogicalPlan> {
    let plan = match plan {
        LogicalPlan::Filter(filter) => joins::filter_before_lateral(filter)?,
        other => other,
    };
    let has_subquery = any_expr(&plan, |expr| subquery_of(expr).is_some());
    let plan = match plan {
        LogicalPlan::Subquery(lateral) => return rewrite(context, Arc::unwrap_or_clone(lateral.subquery), true),
        LogicalPlan::Values(values) if has_subquery || values.values.iter().flatten().any(Expr::contains_outer) => {
            return rewrite(context, context.values_as_union(values)?, is_nested);
        }
        LogicalPlan::Distinct(Distinct::On(distinct)) if has_subquery => {
            return rewrite(context, context.distinct_as_window(&distinct)?, is_nested);
        }
        other => other,
    };
    let is_lateral = matches!(&plan, LogicalPlan::Join(join) if joins::is_lateral(&join.right));
    let mut plan = plan.map_children(|input| rewrite(context, input, is_nested).map(Transformed::yes))?.data;
    if has_subquery {
        plan = plan.map_expressions(|expr| expr.transform_up(|expr| rewrite_subquery(context, expr)))?.data;
    }
    if let LogicalPlan::Aggregate(aggregate) = &plan {
        check_aggregate_level(aggregate)?;
    }
    match plan {
        LogicalPlan::Join(join) => joins::rewrite(context, join, is_lateral, is_nested),
        LogicalPlan::Limit(limit) if has_subquery => rewrite_limit(context, &limit),
        plan if !any_expr(&plan, needs_join) => Ok(plan),
        LogicalPlan::Filter(filter) => {
            outer::filter(context, Arc::unwrap_or_clone(filter.input), split_conjunction_owned(filter.predicate))
        }
        LogicalPlan::Sort(sort) => rewrite_sort(context, sort),
        plan => rewrite_operator(context, plan),
    }
}

/// Rewrites the plan inside a subquery expression, and lists the outer references that remain in it.
fn rewrite_subquery(context: &Context, mut expr: Expr) -> Result<Transformed<Expr>> {
    let is_scalar = matches!(expr, Expr::ScalarSubquery(_));
    let subquery = match &mut expr {
        Expr::ScalarSubquery(subquery) => subquery,
        Expr::Exists(exists) => &mut exists.subquery,
        Expr::InSubquery(test) => &mut test.subquery,
        Expr::SetComparison(test) => &mut test.subquery,
        _ => return Ok(Transformed::no(expr)),
    };
    let mut plan = rewrite(context, subquery.subquery.as_ref().clone(), true)?;
    subquery.outer_ref_columns = plan.all_out_ref_exprs();
    // DataFusion takes a scalar subquery's nullability from its column, although the value is null without a row. Even a
    // nullable column may become a constant. In a distributed plan, it also does not check the number of rows.
    if is_scalar && Rows::of(&plan) != Some(Rows::One) {
        plan = outer::single_row(context, plan)?;
    }
    subquery.subquery = Arc::new(plan);
    Ok(Transformed::yes(expr))
}

/// Rejects an aggregate of outer columns only, which PostgreSQL evaluates as an aggregate of the outer query.
fn check_aggregate_level(aggregate: &Aggregate) -> Result<()> {
    let is_local = |expr: &Expr| {
        matches!(expr, Expr::Column(_))
            || outer_columns(expr).any(|column| has_column(aggregate.input.schema(), column))
    };
    let is_outer = |expr: &Expr| matches!(expr, Expr::OuterReferenceColumn(..)) || outer_columns(expr).next().is_some();
    if aggregate.aggr_expr.iter().any(|call| contains(call, is_outer) && !contains(call, is_local)) {
        return Err(unsupported("an aggregate in a subquery that reads only columns of the outer query"));
    }
    Ok(())
}

/// Rewrites the subqueries of an operator with one input.
fn rewrite_operator(context: &Context, plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut outer = match plan.inputs().as_slice() {
        [input] => Outer::new(context, (*input).clone()),
        _ => return Err(unsupported("a subquery in this position")),
    };
    let columns = plan.schema().columns();
    let defines_columns = !matches!(plan, LogicalPlan::Sort(_));
    let plan = plan.map_expressions(|expr| {
        let expr =
            if defines_columns { build::keep_name(expr, |expr| outer.replace(expr)) } else { outer.replace(expr) };
        expr.map(Transformed::yes)
    })?;
    let plan = plan.data.map_children(|_| Ok(Transformed::yes(outer.plan.clone())))?.data.recompute_schema()?;
    if matches!(plan, LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_)) {
        // The members of grouping sets cannot have aliases.
        build::rename(plan, &columns)
    } else {
        build::keep(plan, columns)
    }
}

/// Rewrites a sort. Its subqueries can read columns that the select list omits, so they move into the select list.
fn rewrite_sort(context: &Context, mut sort: Sort) -> Result<LogicalPlan> {
    let columns = sort.input.schema().columns();
    if let LogicalPlan::Projection(projection) = sort.input.as_ref() {
        let (input_schema, mut selected) = (projection.input.schema(), projection.expr.clone());
        let is_computed = |column: &Column| has_column(&projection.schema, column) && !has_column(input_schema, column);
        for key in &mut sort.expr {
            let mut reads_computed = false;
            key.expr.apply(|expr| {
                reads_computed |= expr.try_as_col().into_iter().chain(outer_columns(expr)).any(is_computed);
                Ok(TreeNodeRecursion::Continue)
            })?;
            if contains(&key.expr, needs_join) && !reads_computed {
                let column = context.column();
                selected.push(build::named(std::mem::take(&mut key.expr), &column));
                key.expr = Expr::Column(column);
            }
        }
        let input = build::project(projection.input.as_ref().clone(), selected)?;
        sort.input = Arc::new(if any_expr(&input, needs_join) { rewrite_operator(context, input)? } else { input });
    }
    let plan = LogicalPlan::Sort(sort);
    build::keep(if any_expr(&plan, needs_join) { rewrite_operator(context, plan)? } else { plan }, columns)
}

/// Rewrites a `LIMIT` or `OFFSET` that has a subquery as a filter on row numbers. DataFusion accepts only constants.
fn rewrite_limit(context: &Context, limit: &Limit) -> Result<LogicalPlan> {
    if limit.skip.iter().chain(&limit.fetch).any(|count| contains(count, needs_join)) {
        return Err(unsupported("a subquery in LIMIT or OFFSET that is correlated or not scalar"));
    }
    let no_columns = build::one_row();
    let rows = Unnester::new(context, &no_columns, &no_columns).limit(limit)?;
    let plan = if rows.order.is_empty() { rows.plan } else { build::sort(rows.plan, rows.order) };
    build::keep(plan, limit.input.schema().columns())
}
