//! Keeps an expression that can fail from being evaluated for the rows that its condition excludes.
//!
//! PostgreSQL promises that for `CASE`, `COALESCE` and `FILTER`, and queries rely on it to guard a cast or a division.
//! They also rely on an earlier condition of a `WHERE`, which PostgreSQL nearly always tests first.
//! DataFusion simplifies a boolean `CASE` to `AND` and `OR`, which evaluate both operands for a whole batch, and it
//! evaluates an aggregate's arguments before the filter. It does not simplify a `CASE` that has an operand, so
//! `CASE true WHEN test THEN ...` serves as the guard. Expressions that cannot fail keep their faster form.

use arrow::datatypes::DataType;
use datafusion::{
    common::tree_node::{Transformed, TreeNode},
    error::Result,
    logical_expr::{
        Case, Expr, LogicalPlan, Operator,
        expr_rewriter::NamePreserver,
        lit,
        utils::{conjunction, split_conjunction},
    },
    optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule},
};

/// Maximum number of conditions of a filter that are guarded.
const CONDITIONS_MAX: usize = 16;

/// Returns whether an expression can fail for some rows. Every function call is assumed to.
pub(super) fn can_fail(expr: &Expr) -> bool {
    let varies = |expr: &Expr| expr.any_column_refs() || expr.contains_outer();
    let is_fallible = |part: &Expr| match part {
        Expr::ScalarFunction(_) | Expr::Negative(_) => varies(part),
        Expr::Cast(cast) => {
            let to = cast.field.data_type();
            !to.is_string() && *to != DataType::Float64 && varies(part)
        }
        Expr::Like(like) | Expr::SimilarTo(like) => varies(&like.pattern),
        Expr::BinaryExpr(binary) => match binary.op {
            Operator::Plus | Operator::Minus | Operator::Multiply | Operator::Divide | Operator::Modulo => varies(part),
            Operator::RegexMatch | Operator::RegexIMatch | Operator::RegexNotMatch | Operator::RegexNotIMatch => {
                varies(&binary.right)
            }
            _ => false,
        },
        _ => false,
    };
    expr.exists(|part| Ok(is_fallible(part))).unwrap_or(true)
}

/// Returns `case` in a form that evaluates each test and result only for the rows that reach it.
pub(super) fn lazy_case(mut case: Case, is_boolean: bool) -> Expr {
    let branches = &case.when_then_expr;
    // The optimizer removes branches with constant tests, after which a condition can be pushed down.
    let is_constant =
        branches.iter().all(|(test, _)| !test.any_column_refs() && !test.contains_outer() && !test.is_volatile());
    // A comparison with a constant can make any `CASE` boolean, but only one whose results are constants.
    let needs_guard = branches.iter().skip(1).any(|(test, _)| can_fail(test))
        || (is_boolean && branches.iter().map(|(_, result)| result).chain(&case.else_expr).any(|expr| can_fail(expr)));
    if case.expr.is_none() && !is_constant && needs_guard {
        case.expr = Some(Box::new(lit(true)));
    }
    Expr::Case(case)
}

/// Guards the arguments of aggregates by their `FILTER`. It must follow the rollup rewrite, which matches the
/// arguments as written, and precede the elimination of common subexpressions.
#[derive(Debug)]
pub(crate) struct FilteredArguments;

impl OptimizerRule for FilteredArguments {
    fn name(&self) -> &'static str {
        "guard_filtered_arguments"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        if !matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Window(_)) {
            return Ok(Transformed::no(plan));
        }
        plan.map_expressions(|root| {
            let name = NamePreserver::new_for_projection().save(&root);
            let root = root.transform_up(|mut expr| {
                let is_changed = match &mut expr {
                    // A distinct aggregate must stay ordered by its argument.
                    Expr::AggregateFunction(call) if !call.params.distinct || call.params.order_by.is_empty() => {
                        guard_arguments(&mut call.params.args, call.params.filter.as_deref())
                    }
                    Expr::WindowFunction(call) => {
                        let params = &mut call.params;
                        guard_arguments(&mut params.args, params.filter.as_deref())
                    }
                    _ => false,
                };
                Ok(Transformed::new_transformed(expr, is_changed))
            })?;
            Ok(root.update_data(|expr| name.restore(expr)))
        })
    }
}

/// Guards each condition of a filter by the earlier ones that test the same columns, as in
/// `WHERE level ~ '^\d+$' AND level::int > 5`. It must follow the rules that match or push down conditions.
#[derive(Debug)]
pub(crate) struct LaterConditions;

impl OptimizerRule for LaterConditions {
    fn name(&self) -> &'static str {
        "guard_later_conditions"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Filter(mut filter) = plan else { return Ok(Transformed::no(plan)) };
        let written = split_conjunction(&filter.predicate);
        let mut conditions: Vec<Expr> = Vec::new();
        let mut is_changed = false;
        for (position, condition) in written.iter().copied().enumerate() {
            let mut condition = condition.clone();
            // The guards repeat each other, so their size grows with the square of their number.
            if position < CONDITIONS_MAX && can_fail(&condition) && !has_subquery(&condition) {
                let columns = condition.column_refs();
                let is_guard = |earlier: &&Expr| !earlier.column_refs().is_disjoint(&columns) && !has_subquery(earlier);
                let guard = written[..position].iter().copied().filter(is_guard).cloned().reduce(lazy_and);
                is_changed |= guard_arguments(std::slice::from_mut(&mut condition), guard.as_ref());
            }
            conditions.push(condition);
        }
        if let Some(predicate) = conjunction(conditions).filter(|_| is_changed) {
            filter.predicate = predicate;
        }
        Ok(Transformed::new_transformed(LogicalPlan::Filter(filter), is_changed))
    }
}

/// Returns whether an expression has a subquery, which a later pass must still be able to turn into a join.
fn has_subquery(expr: &Expr) -> bool {
    let is_subquery = |part: &Expr| matches!(part, Expr::Exists(_) | Expr::InSubquery(_) | Expr::ScalarSubquery(_));
    expr.contains_outer() || expr.exists(|part| Ok(is_subquery(part))).unwrap_or(true)
}

/// Returns `then` for the rows that pass `test`, and null for the others.
fn lazy_and(test: Expr, then: Expr) -> Expr {
    Expr::Case(Case::new(Some(Box::new(lit(true))), vec![(Box::new(test), Box::new(then))], None))
}

/// Returns whether an argument was changed.
fn guard_arguments(arguments: &mut [Expr], filter: Option<&Expr>) -> bool {
    // A second evaluation of a volatile filter would select other rows.
    let Some(filter) = filter.filter(|filter| !filter.is_volatile()) else { return false };
    let mut is_changed = false;
    for argument in arguments.iter_mut().filter(|argument| can_fail(argument) && !is_guarded(argument)) {
        *argument = lazy_and(filter.clone(), std::mem::take(argument));
        is_changed = true;
    }
    is_changed
}

/// Recognizes the guard of an earlier optimizer pass.
fn is_guarded(argument: &Expr) -> bool {
    match argument {
        Expr::Alias(alias) => is_guarded(&alias.expr),
        Expr::Case(Case { expr: Some(operand), when_then_expr, else_expr: None }) => {
            when_then_expr.len() == 1 && **operand == lit(true)
        }
        _ => false,
    }
}
