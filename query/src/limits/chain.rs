//! Plans long operator chains as shallow trees.
//!
//! DataFusion derives the type of each node of `a + b + c + ...` from its whole subtree, so each pass over a chain
//! takes quadratic time. `AND` and `OR` are associative, so their chains are rebalanced. Arithmetic is not, because of
//! rounding and type promotion, so runs of it become calls of [`Arithmetic`], which evaluates from left to right.
//! Short chains are left unchanged.

use std::{fmt::Write, iter::successors, sync::Arc};

use arrow::{array::RecordBatch, datatypes::DataType};
use datafusion::{
    common::{DFSchema, ScalarValue, internal_err},
    error::Result,
    logical_expr::{
        BinaryExpr, ColumnarValue, Expr, ExprSchemable, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl,
        Signature, Volatility,
        binary::BinaryTypeCoercer,
        binary_expr,
        planner::{ExprPlanner, PlannerResult, RawBinaryExpr},
    },
    physical_expr::{PhysicalExpr, expressions},
    sql::sqlparser::ast::BinaryOperator,
};

/// The depth at which an `AND` or `OR` chain is rebalanced. A tree this deep can still be sent to other nodes.
const BOOLEAN_DEPTH_MAX: usize = 24;
/// The number of operators below the one that turns a run of arithmetic into a call.
const ARITHMETIC_RUN: usize = 32;

/// Restructures a chain while DataFusion builds it, one operator at a time from the left.
#[derive(Debug)]
pub(super) struct ChainPlanner;

impl ExprPlanner for ChainPlanner {
    fn plan_binary_op(&self, expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
        Ok(match expr.op {
            BinaryOperator::And => boolean(expr, Operator::And),
            BinaryOperator::Or => boolean(expr, Operator::Or),
            BinaryOperator::Plus => arithmetic(expr, Operator::Plus, schema),
            BinaryOperator::Minus => arithmetic(expr, Operator::Minus, schema),
            BinaryOperator::Multiply => arithmetic(expr, Operator::Multiply, schema),
            BinaryOperator::Divide => arithmetic(expr, Operator::Divide, schema),
            BinaryOperator::Modulo => arithmetic(expr, Operator::Modulo, schema),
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

fn arithmetic(expr: RawBinaryExpr, operator: Operator, schema: &DFSchema) -> PlannerResult<RawBinaryExpr> {
    const OPERATORS: &[Operator] =
        &[Operator::Plus, Operator::Minus, Operator::Multiply, Operator::Divide, Operator::Modulo];
    let run: Vec<_> = left_edge(&expr.left, OPERATORS).take(ARITHMETIC_RUN + 1).collect();
    let Some(first) = run.last().filter(|_| run.len() == ARITHMETIC_RUN) else { return PlannerResult::Original(expr) };
    let rest = run.iter().rev().map(|binary| binary.right.as_ref());
    let operands: Vec<&Expr> = [first.left.as_ref()].into_iter().chain(rest).chain([&expr.right]).collect();
    // Dates and untyped parameters depend on coercion rules that DataFusion applies only to operators.
    if !operands.iter().all(|operand| operand.get_type(schema).is_ok_and(|data_type| data_type.is_numeric())) {
        return PlannerResult::Original(expr);
    }
    let operators = run.iter().rev().map(|binary| binary.op).chain([operator]).collect();
    let function = Arithmetic { operators, signature: Signature::variadic_any(Volatility::Immutable) };
    PlannerResult::Planned(ScalarUDF::new_from_impl(function).call(operands.into_iter().cloned().collect()))
}

/// Applies arithmetic operators to its arguments from left to right, with the same coercions as single operators.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Arithmetic {
    /// The operator before each argument but the first.
    operators: Vec<Operator>,
    signature: Signature,
}

impl ScalarUDFImpl for Arithmetic {
    fn name(&self) -> &str {
        "arithmetic"
    }

    /// Returns the name that the chain of operators would have.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let mut name = args.first().map(|first| first.schema_name().to_string()).unwrap_or_default();
        for (operator, operand) in self.operators.iter().zip(args.iter().skip(1)) {
            write!(name, " {operator} {}", operand.schema_name())?;
        }
        Ok(name)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let Some((first, rest)) = types.split_first() else { return internal_err!("arithmetic without operands") };
        // Deriving a type is slow, so remember the steps that are known to leave it unchanged.
        let (mut result, mut neutral) = (first.clone(), Vec::new());
        for step in self.operators.iter().zip(rest) {
            if neutral.contains(&step) {
                continue;
            }
            let next = BinaryTypeCoercer::new(&result, step.0, step.1).get_result_type()?;
            if next == result {
                neutral.push(step);
            } else {
                neutral.clear();
                result = next;
            }
        }
        Ok(result)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let mut operands = args.args.into_iter();
        let Some(mut result) = operands.next() else { return internal_err!("arithmetic without operands") };
        for (operator, operand) in self.operators.iter().zip(operands) {
            result = apply(&result, *operator, &operand)?;
        }
        result.cast_to(args.return_field.data_type(), None)
    }
}

/// Evaluates one operator with DataFusion's own implementation.
fn apply(left: &ColumnarValue, operator: Operator, right: &ColumnarValue) -> Result<ColumnarValue> {
    let types = (left.data_type(), right.data_type());
    let (left_type, right_type) = BinaryTypeCoercer::new(&types.0, &operator, &types.1).get_input_types()?;
    let arrays =
        ColumnarValue::values_to_arrays(&[left.cast_to(&left_type, None)?, right.cast_to(&right_type, None)?])?;
    let batch = RecordBatch::try_from_iter(["left", "right"].into_iter().zip(arrays))?;
    let (first, second) = (expressions::Column::new("left", 0), expressions::Column::new("right", 1));
    let result = expressions::BinaryExpr::new(Arc::new(first), operator, Arc::new(second)).evaluate(&batch)?;
    match (left, right) {
        (ColumnarValue::Scalar(_), ColumnarValue::Scalar(_)) => {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(result.into_array(1)?.as_ref(), 0)?))
        }
        _ => Ok(result),
    }
}
