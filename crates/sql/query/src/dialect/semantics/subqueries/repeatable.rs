//! Ensures that an outer plan yields the same parameter values when it is evaluated again for a domain.
//!
//! Otherwise an outer row could miss its subquery's result. Ties in `LIMIT`, `DISTINCT ON` and window functions are
//! broken by the remaining columns, which selects one of the results that SQL allows. Volatile functions, and
//! parameters that depend on the order of aggregation, are rejected.

use std::{collections::HashSet, sync::Arc};

use datafusion::{
    common::{
        DFSchema,
        tree_node::{Transformed, TreeNode, TreeNodeRecursion},
    },
    error::Result,
    logical_expr::{
        Distinct, Expr, ExprSchemable, LogicalPlan, SortExpr, Window, WindowFrameUnits, WindowFunctionDefinition,
        expr::WindowFunction,
    },
};

use super::build::{self, any_expr, any_operator, contains, unsupported};

/// Fails if `values` could differ between two evaluations of `plan`, even after [`break_ties`].
pub(super) fn check(plan: &LogicalPlan, values: &[Expr]) -> Result<()> {
    const SUBQUERY: &str = "a subquery that is correlated by more than equalities";
    plan.apply_with_subqueries(|node| {
        if any_expr(node, Expr::is_volatile_node) {
            return Err(unsupported(format!("{SUBQUERY} with rows that depend on a volatile function")));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    let varying = varying_columns(plan);
    if values.iter().any(|value| reads_any(value, &varying)) {
        return Err(unsupported(format!("{SUBQUERY} with a floating-point sum or an unordered aggregate")));
    }
    Ok(())
}

fn reads_any(expr: &Expr, names: &HashSet<String>) -> bool {
    contains(expr, |part| matches!(part, Expr::Column(column) if names.contains(&column.name)))
}

/// Returns the names of the columns, anywhere in `plan`, whose values depend on the order of aggregation.
fn varying_columns(plan: &LogicalPlan) -> HashSet<String> {
    let inputs = plan.inputs();
    let mut names: HashSet<String> = inputs.iter().copied().flat_map(varying_columns).collect();
    let mut added = Vec::new();
    match (plan, inputs.as_slice()) {
        (LogicalPlan::Union(union), _) => {
            let pairs = inputs.iter().flat_map(|input| input.schema().fields().iter().zip(union.schema.fields()));
            added.extend(pairs.filter(|(own, _)| names.contains(own.name())).map(|(_, all)| all.name().clone()));
        }
        (
            LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Window(_) | LogicalPlan::Distinct(_),
            [input],
        ) => {
            let varies = |expr: &Expr| reads_any(expr, &names) || contains(expr, |part| varies(part, input.schema()));
            added.extend(plan.expressions().into_iter().filter(varies).map(|expr| expr.qualified_name().1));
        }
        _ => {}
    }
    names.extend(added);
    names
}

/// Returns whether an expression is an aggregate whose result depends on the order of its rows.
fn varies(expr: &Expr, input: &DFSchema) -> bool {
    let (name, args, order) = match expr {
        Expr::AggregateFunction(call) => (call.func.name(), &call.params.args, &call.params.order_by),
        Expr::WindowFunction(call) if matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_)) => {
            (call.fun.name(), &call.params.args, &call.params.order_by)
        }
        _ => return false,
    };
    // Integers that are added as floats have an exact sum.
    let is_float = |arg: &Expr| {
        let arg = if let Expr::Cast(cast) = arg { cast.expr.as_ref() } else { arg };
        arg.get_type(input).is_ok_and(|data_type| data_type.is_floating())
    };
    match name {
        "sum" | "avg" => args.iter().any(is_float),
        _ if name.ends_with("_agg") => order.is_empty(),
        _ => ["stddev", "var", "covar", "corr", "regr_", "approx_"].iter().any(|prefix| name.starts_with(prefix)),
    }
}

/// Returns whether a window function can have different results for rows that its `ORDER BY` considers equal.
pub(super) fn depends_on_position(call: &WindowFunction) -> bool {
    let frame = &call.params.window_frame;
    match call.fun.name() {
        "row_number" | "ntile" | "lag" | "lead" => true,
        "rank" | "dense_rank" | "percent_rank" | "cume_dist" => false,
        "first_value" if frame.start_bound.is_unbounded() => frame.can_accept_multi_orderby(),
        "last_value" | "nth_value" => frame.units == WindowFrameUnits::Rows,
        _ => {
            frame.units == WindowFrameUnits::Rows
                && !(frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded())
        }
    }
}

/// Makes every choice among tied rows deterministic. A second application changes nothing.
pub(super) fn break_ties(plan: LogicalPlan) -> Result<LogicalPlan> {
    let plan = plan.transform_up_with_subqueries(|node| {
        Ok(Transformed::yes(match node {
            LogicalPlan::Limit(mut limit) if !is_sequential(&limit.input) => {
                limit.input = Arc::new(totally_ordered(Arc::unwrap_or_clone(limit.input))?);
                LogicalPlan::Limit(limit)
            }
            LogicalPlan::Distinct(Distinct::On(mut distinct)) => {
                let by_groups = || distinct.on_expr.iter().map(|group| group.clone().sort(true, false)).collect();
                let mut order: Vec<SortExpr> = distinct.sort_expr.clone().unwrap_or_else(by_groups);
                add_columns(&mut order, distinct.input.schema());
                distinct.sort_expr = Some(order);
                LogicalPlan::Distinct(Distinct::On(distinct))
            }
            LogicalPlan::Window(window) => break_window_ties(window)?,
            other => return Ok(Transformed::no(other)),
        }))
    });
    Ok(plan?.data)
}

/// Returns whether a plan produces its rows in a fixed order without sorting, as `VALUES` and `generate_series` do.
fn is_sequential(plan: &LogicalPlan) -> bool {
    !any_operator(plan, |node| match node {
        LogicalPlan::TableScan(scan) => !scan.table_name.table().ends_with("()"),
        LogicalPlan::Values(_) | LogicalPlan::EmptyRelation(_) | LogicalPlan::Unnest(_) | LogicalPlan::Limit(_) => {
            false
        }
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) => false,
        _ => true,
    })
}

fn add_columns(order: &mut Vec<SortExpr>, schema: &DFSchema) {
    for (column, field) in schema.columns().into_iter().zip(schema.fields()) {
        let is_sortable = !field.data_type().is_nested() && !field.data_type().is_null();
        if is_sortable && order.iter().all(|key| key.expr.try_as_col() != Some(&column)) {
            order.push(Expr::Column(column).sort(true, false));
        }
    }
}

/// Extends the sort that determines a plan's order with all columns, or adds such a sort.
fn totally_ordered(plan: LogicalPlan) -> Result<LogicalPlan> {
    match plan {
        LogicalPlan::Sort(mut sort) => {
            add_columns(&mut sort.expr, sort.input.schema());
            Ok(LogicalPlan::Sort(sort))
        }
        LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Filter(_) | LogicalPlan::Limit(_) => {
            Ok(plan.map_children(|input| totally_ordered(input).map(Transformed::yes))?.data)
        }
        LogicalPlan::Distinct(Distinct::On(_)) => Ok(plan),
        other => {
            let mut order = Vec::new();
            add_columns(&mut order, other.schema());
            Ok(if order.is_empty() { other } else { build::sort(other, order) })
        }
    }
}

fn break_window_ties(window: Window) -> Result<LogicalPlan> {
    let input = window.input.as_ref();
    let has_order = is_sequential(input) || any_operator(input, |node| matches!(node, LogicalPlan::Unnest(_)));
    let mut plan = input.clone();
    for call in &window.window_expr {
        let extend = |call: Expr| -> Result<Expr> {
            let call = call.transform_up(|mut expr| {
                let Expr::WindowFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
                let keeps_order = has_order && call.params.order_by.is_empty() && call.params.partition_by.is_empty();
                if depends_on_position(call) && !keeps_order {
                    add_columns(&mut call.params.order_by, plan.schema());
                }
                Ok(Transformed::yes(expr))
            });
            Ok(call?.data)
        };
        let call = build::keep_name(call.clone(), extend)?;
        plan = build::windows(plan, vec![call])?;
    }
    Ok(plan)
}
