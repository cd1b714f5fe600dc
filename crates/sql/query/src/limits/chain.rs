//! Plans long chains of `AND` and `OR` as shallow trees.
//!
//! DataFusion derives the type of each node of `a OR b OR c ...` from its whole subtree, so each pass over a chain
//! takes quadratic time. Both operators are associative, so their chains are rebalanced. Short chains are left
//! unchanged.

use std::iter::successors;

use datafusion::{
    common::DFSchema,
    error::Result,
    logical_expr::{
        BinaryExpr, Expr, Operator, binary_expr,
        planner::{ExprPlanner, PlannerResult, RawBinaryExpr},
    },
    sql::sqlparser::ast::BinaryOperator,
};

/// The depth at which an `AND` or `OR` chain is rebalanced. A tree this deep can still be sent to other nodes.
const BOOLEAN_DEPTH_MAX: usize = 24;

/// Restructures a chain while DataFusion builds it, one operator at a time from the left.
#[derive(Debug)]
pub(super) struct ChainPlanner;

impl ExprPlanner for ChainPlanner {
    fn plan_binary_op(&self, expr: RawBinaryExpr, _: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        Ok(match expr.op {
            BinaryOperator::And => boolean(expr, Operator::And),
            BinaryOperator::Or => boolean(expr, Operator::Or),
            _ => PlannerResult::Original(expr),
        })
    }
}

/// Returns the operations along the left edge of `expr`, from the top, while their operator is one of `operators`.
fn left_edge<'a>(expr: &'a Expr, operators: &'a [Operator]) -> impl Iterator<Item = &'a BinaryExpr> {
    let operation = move |expr: &'a Expr| match expr {
        Expr::BinaryExpr(binary) if operators.contains(&binary.op) => Some(binary),
        _ => None,
    };
    successors(operation(expr), move |binary: &&'a BinaryExpr| {
        let binary: &'a BinaryExpr = binary;
        operation(binary.left.as_ref())
    })
}

fn boolean(expr: RawBinaryExpr, operator: Operator) -> PlannerResult<RawBinaryExpr> {
    if left_edge(&expr.left, &[operator]).count() < BOOLEAN_DEPTH_MAX {
        return PlannerResult::Original(expr);
    }
    let (mut terms, mut pending) = (Vec::new(), vec![expr.right, expr.left]);
    while let Some(next) = pending.pop() {
        match next {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if op == operator => pending.extend([*right, *left]),
            term => terms.push(term),
        }
    }
    while terms.len() > 1 {
        let mut level = std::mem::take(&mut terms).into_iter();
        while let Some(left) = level.next() {
            terms.push(match level.next() {
                Some(right) => binary_expr(left, operator, right),
                None => left,
            });
        }
    }
    PlannerResult::Planned(terms.swap_remove(0))
}
