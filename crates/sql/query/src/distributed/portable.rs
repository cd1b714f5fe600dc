//! Decides whether an operator means the same on another node after it has been encoded and decoded.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    error::Result,
    execution::SessionState,
    physical_expr::{PhysicalExpr, ScalarFunctionExpr, expressions::BinaryExpr, window::WindowExpr},
    physical_plan::{ExecutionPlan, aggregates::AggregateExec},
};

use crate::limits;

/// Maximum levels of protobuf messages in one expression or type.
const EXPRESSION_LEVELS_MAX: usize = 66;
/// Maximum levels of an operator's expressions and of the operators above it, which take two each. With the scan, a
/// fragment stays below the 100 levels that prost decodes.
pub(super) const FRAGMENT_LEVELS_MAX: usize = 86;
/// Maximum calls of functions that can build large values in one operator. A worker charges all calls of a function to
/// its budget as one.
const GROWING_CALLS_MAX: usize = 8;

/// Returns whether other nodes know all functions that an operator calls. A session may define its own.
pub(super) fn calls_known_functions(plan: &Arc<dyn ExecutionPlan>, shared: &SessionState) -> Result<bool> {
    let calls = plan.downcast_ref::<AggregateExec>().map_or(&[][..], AggregateExec::aggr_expr);
    let mut is_known = calls.iter().all(|call| shared.aggregate_functions().contains_key(call.fun().name()));
    is_known &= limits::window_calls(plan).iter().all(|call| is_portable_window(call.as_ref(), shared));
    plan.apply_expressions(&mut |expression| {
        expression.apply(|expression| {
            if let Some(call) = expression.downcast_ref::<ScalarFunctionExpr>() {
                is_known &= shared.scalar_functions().contains_key(call.name());
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(is_known)
}

/// DataFusion's encoding of a window call silently drops `FILTER`, `IGNORE NULLS` and a reversal, and names only the
/// function, not a wrapper around it.
fn is_portable_window(call: &dyn WindowExpr, shared: &SessionState) -> bool {
    let is_registered = match limits::window_aggregate(call) {
        Some(call) => shared.aggregate_functions().get(call.fun().name()).is_some_and(|own| **own == *call.fun()),
        None => limits::window_function(call)
            .is_some_and(|(function, _)| shared.window_functions().get(function.name()) == Some(function)),
    };
    is_registered && limits::has_no_options(call)
}

/// Returns the levels of protobuf messages in an operator's expressions and types, or `None` if another node cannot
/// decode them or bound their values.
pub(super) fn expression_levels(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<usize>> {
    let (mut levels, mut growing_calls) = (0, 0);
    for field in plan.schema().fields() {
        levels = message_levels_of_type(field.data_type())?.max(levels);
    }
    plan.apply_expressions(&mut |expression| {
        levels = message_levels(expression, &mut growing_calls)?.max(levels);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok((levels <= EXPRESSION_LEVELS_MAX && growing_calls <= GROWING_CALLS_MAX).then_some(levels))
}

/// Returns an upper bound of the nesting of an expression's protobuf encoding, and adds its calls of functions that can
/// build large values to `growing_calls`.
fn message_levels(expression: &Arc<dyn PhysicalExpr>, growing_calls: &mut usize) -> Result<usize> {
    let mut child_levels = 0;
    if let Some(call) = expression.downcast_ref::<ScalarFunctionExpr>() {
        *growing_calls += usize::from(limits::can_grow(call.name()));
        child_levels = message_levels_of_type(call.return_type())?;
    }
    for child in expression.children() {
        child_levels = message_levels(child, growing_calls)?.max(child_levels);
    }
    Ok(child_levels + if expression.downcast_ref::<BinaryExpr>().is_some() { 2 } else { 3 })
}

fn message_levels_of_type(data_type: &DataType) -> Result<usize> {
    Ok(3 * limits::check_type(data_type)?)
}
