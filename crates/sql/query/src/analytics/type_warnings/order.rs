//! Sorts a text column that holds numbers by those numbers.
//!
//! The column stays text, so the result still shows a value such as `n/a`. Such values follow the numbers in both
//! directions, so that they never displace the best or the worst score.

use datafusion::{
    arrow::datatypes::DataType,
    common::tree_node::{Transformed, TreeNode},
    error::Result,
    logical_expr::{
        Distinct, DistinctOn, Expr, LogicalPlan, Operator, SortExpr, binary_expr, expr_rewriter::NamePreserver, lit,
        try_cast, when,
    },
};

use super::{Findings, Traced, origin, trace};

/// Rewrites each sort key of `plan` that is a mixed column: those of `ORDER BY`, windows and aggregates.
pub(crate) fn by_numbers(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut findings = Findings::default();
    trace(&plan, &mut findings);
    if findings.misordered.is_empty() {
        return Ok(plan);
    }
    Ok(plan.transform_up_with_subqueries(rewrite)?.data)
}

fn rewrite(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let traced: Traced = node.inputs().into_iter().flat_map(|input| trace(input, &mut Findings::default())).collect();
    let names = NamePreserver::new(&node);
    let mut node = node;
    match &mut node {
        LogicalPlan::Sort(sort) => expand(&mut sort.expr, &traced)?,
        // The first keys must remain those of `DISTINCT ON`. The expanded keys distinguish the same values.
        LogicalPlan::Distinct(Distinct::On(DistinctOn { on_expr, sort_expr: Some(keys), .. })) => {
            let mut rest = keys.split_off(on_expr.len().min(keys.len()));
            expand(keys, &traced)?;
            expand(&mut rest, &traced)?;
            *on_expr = keys.iter().map(|key| key.expr.clone()).collect();
            keys.extend(rest);
        }
        LogicalPlan::Window(_) | LogicalPlan::Aggregate(_) => {
            return node.map_expressions(|expr| {
                let name = names.save(&expr);
                Ok(expr.transform_up(|call| rewrite_call(call, &traced))?.update_data(|expr| name.restore(expr)))
            });
        }
        _ => return Ok(Transformed::no(node)),
    }
    Ok(Transformed::yes(node))
}

fn rewrite_call(mut expr: Expr, traced: &Traced) -> Result<Transformed<Expr>> {
    match &mut expr {
        Expr::WindowFunction(call) => expand(&mut call.params.order_by, traced)?,
        // The key of an aggregate with `WITHIN GROUP` is its value, and `DISTINCT` may sort only by the argument.
        Expr::AggregateFunction(call) if !call.func.supports_within_group_clause() && !call.params.distinct => {
            expand(&mut call.params.order_by, traced)?;
        }
        _ => return Ok(Transformed::no(expr)),
    }
    Ok(Transformed::yes(expr))
}

/// Replaces each mixed column among `keys` with three keys.
fn expand(keys: &mut Vec<SortExpr>, traced: &Traced) -> Result<()> {
    for key in std::mem::take(keys) {
        if !origin(&key.expr, traced).is_some_and(|warning| warning.is_of_mixed_text()) {
            keys.push(key);
            continue;
        }
        // The cast also accepts the words `NaN` and `inf`.
        let number = try_cast(key.expr.clone(), DataType::Float64);
        let finite = when(number.clone().between(lit(f64::MIN), lit(f64::MAX)), number).end()?;
        // The concatenation ends the trace, so the key gets no warning.
        let text = binary_expr(key.expr.clone(), Operator::StringConcat, lit(""));
        keys.push(key.expr.is_null().sort(!key.nulls_first, false));
        keys.push(finite.sort(key.asc, false));
        keys.push(text.sort(key.asc, false));
    }
    Ok(())
}
