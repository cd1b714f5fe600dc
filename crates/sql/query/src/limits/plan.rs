//! Limits on an unoptimized logical plan and on data types.
//!
//! A short statement can expand into a huge plan: views are inlined, the optimizer substitutes computed columns into
//! the expressions that use them, and it rewrites `BETWEEN` and `coalesce` into forms that repeat an operand. Nested
//! uses of these grow exponentially, so the check computes the size after expansion.

use std::{collections::HashMap, ptr};

use arrow::datatypes::DataType;
use datafusion::{
    common::tree_node::{TreeNode, TreeNodeRecursion},
    error::Result,
    logical_expr::{Expr, LogicalPlan},
};

use super::{CHAIN_MAX, at_most, fits};

/// Maximum depth of a plan. A union or a subquery counts as one level, and any other operator as two.
const PLAN_DEPTH_MAX: usize = 2_048;
/// Maximum number of operators in a plan.
const OPERATORS_MAX: usize = 20_000;
/// Maximum number of expression nodes in a plan after expansion.
const TERMS_MAX: usize = 2_000_000;
/// Maximum depth of an expression after computed columns are substituted.
const EXPRESSION_DEPTH_MAX: usize = 2 * CHAIN_MAX;
/// Maximum nesting of array, map and struct types.
const TYPE_DEPTH_MAX: usize = 64;
/// Maximum number of fields in one type, at all levels.
const TYPE_FIELDS_MAX: usize = 4_096;
/// Maximum size of the fixed-size parts of a type. Every row takes this much, even if it is null.
const TYPE_BYTES_MAX: usize = 64 << 10;

/// Checks that a plan is safe to optimize and execute. The check stops at the first level that exceeds a limit.
///
/// # Errors
/// The plan exceeds a limit.
pub fn check_plan(plan: &LogicalPlan) -> Result<()> {
    Totals::default().add(plan, 0)?;
    plan.schema().fields().iter().try_for_each(|field| check_type(field.data_type()).map(drop))
}

/// Checks that a plan is small enough to be rebuilt. Its operators can be shared, as those of a `WITH` query are.
pub(crate) fn check_operators(plan: &LogicalPlan) -> Result<()> {
    let mut operators = 0;
    let count = plan.apply_with_subqueries(|_| {
        operators += 1;
        at_most(operators, OPERATORS_MAX, "operators in its plan").map(|()| TreeNodeRecursion::Continue)
    });
    count.map(drop)
}

/// The size of an expression after the optimizer's rewrites.
#[derive(Clone, Copy)]
struct Size {
    terms: usize,
    /// The number of terms if computed columns are replaced with their definitions.
    inlined_terms: usize,
    inlined_depth: usize,
}

/// The sizes of an operator's computed output columns, by name.
type Computed = HashMap<String, Size>;

#[derive(Default)]
struct Totals {
    operators: usize,
    terms: usize,
}

impl Totals {
    /// Adds a plan whose root is `depth` levels deep.
    fn add(&mut self, plan: &LogicalPlan, mut depth: usize) -> Result<Computed> {
        self.operators += 1;
        at_most(self.operators, OPERATORS_MAX, "operators in its plan")?;
        let is_union = matches!(plan, LogicalPlan::Union(_));
        depth += if is_union { 1 } else { 2 };
        at_most(depth, PLAN_DEPTH_MAX, "levels in its plan")?;
        plan.apply_subqueries(|subquery| {
            // Each subquery can become a join above the inputs.
            depth += 1;
            self.add(subquery, depth).map(|_| TreeNodeRecursion::Continue)
        })?;
        let mut computed = Computed::new();
        for input in plan.inputs() {
            let mut columns = self.add(input, depth)?;
            if is_union {
                let names = input.schema().fields().iter().zip(plan.schema().fields());
                columns =
                    names.filter_map(|(own, all)| Some((all.name().clone(), *columns.get(own.name())?))).collect();
            }
            columns.into_iter().for_each(|(name, size)| keep_largest(&mut computed, name, size));
        }
        self.add_expressions(plan, computed)
    }

    /// Adds the expressions of one operator, whose inputs have the columns `computed`.
    fn add_expressions(&mut self, plan: &LogicalPlan, computed: Computed) -> Result<Computed> {
        let is_predicate = matches!(plan, LogicalPlan::Filter(_) | LogicalPlan::Join(_));
        let defines_columns = matches!(plan, LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_));
        let (mut fields, mut defined) = (plan.schema().fields().iter(), Computed::new());
        plan.apply_expressions(|expr| {
            let size = measure(expr, &computed)?;
            let field = fields.next().filter(|_| defines_columns);
            // Predicates are pushed through projections, and a nested type repeats the types of its parts.
            let is_inlined = is_predicate || field.is_some_and(|field| field.data_type().is_nested());
            self.terms = self.terms.saturating_add(if is_inlined { size.inlined_terms } else { size.terms });
            at_most(self.terms, TERMS_MAX, "terms after its expressions are expanded")?;
            at_most(size.inlined_depth, EXPRESSION_DEPTH_MAX, "levels in an expression after it is expanded")?;
            if let Some(field) = field.filter(|_| size.inlined_terms > 1) {
                keep_largest(&mut defined, field.name().clone(), size);
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(if defines_columns { defined } else { computed })
    }
}

fn keep_largest(columns: &mut Computed, name: String, size: Size) {
    let largest = columns.entry(name).or_insert(size);
    largest.inlined_terms = largest.inlined_terms.max(size.inlined_terms);
    largest.inlined_depth = largest.inlined_depth.max(size.inlined_depth);
}

fn measure(expr: &Expr, computed: &Computed) -> Result<Size> {
    let mut size = Size { terms: 1, inlined_terms: 1, inlined_depth: 1 };
    if let Expr::Column(column) = expr {
        return Ok(computed.get(&column.name).map_or(size, |defined| Size { terms: 1, ..*defined }));
    }
    expr.apply_children(|child| {
        let (part, copies) = (measure(child, computed)?, if is_repeated(expr, child) { 2 } else { 1 });
        size.terms = size.terms.saturating_add(part.terms.saturating_mul(copies));
        size.inlined_terms = size.inlined_terms.saturating_add(part.inlined_terms.saturating_mul(copies));
        size.inlined_depth = size.inlined_depth.max(part.inlined_depth + 1);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(size)
}

/// Returns whether the optimizer may rewrite `parent` into a form that contains `child` twice.
fn is_repeated(parent: &Expr, child: &Expr) -> bool {
    match parent {
        Expr::Between(between) => ptr::eq::<Expr>(&*between.expr, child),
        Expr::Case(case) => case.when_then_expr.iter().take(2).any(|(when, _)| ptr::eq::<Expr>(&**when, child)),
        Expr::ScalarFunction(call) if ["coalesce", "nvl"].contains(&call.func.name()) => {
            call.args.last().is_some_and(|last| !ptr::eq(last, child))
        }
        _ => false,
    }
}

/// Checks a type's nesting and fixed size, and returns its depth, which is 0 for a type without nested fields.
pub(crate) fn check_type(root: &DataType) -> Result<usize> {
    if !root.is_nested() && !matches!(root, DataType::FixedSizeBinary(_)) {
        return Ok(0);
    }
    let mut fields = 0;
    let mut bytes = 0_usize;
    let mut deepest = 0;
    let mut pending = vec![(root, 0_usize, 1_usize)];
    while let Some((data_type, depth, copies)) = pending.pop() {
        let times = |size: &i32| copies.saturating_mul(usize::try_from(*size).unwrap_or(0));
        match data_type {
            DataType::List(field)
            | DataType::LargeList(field)
            | DataType::ListView(field)
            | DataType::LargeListView(field)
            | DataType::Map(field, _)
            | DataType::RunEndEncoded(_, field) => pending.push((field.data_type(), depth + 1, copies)),
            DataType::FixedSizeList(field, size) => pending.push((field.data_type(), depth + 1, times(size))),
            DataType::Dictionary(_, values) => pending.push((values.as_ref(), depth + 1, copies)),
            DataType::Struct(parts) => pending.extend(parts.iter().map(|part| (part.data_type(), depth + 1, copies))),
            DataType::Union(parts, _) => {
                pending.extend(parts.iter().map(|(_, part)| (part.data_type(), depth + 1, copies)));
            }
            DataType::FixedSizeBinary(size) => bytes = bytes.saturating_add(times(size)),
            other => bytes = bytes.saturating_add(copies.saturating_mul(other.primitive_width().unwrap_or(4))),
        }
        fields += 1;
        deepest = depth.max(deepest);
        at_most(depth, TYPE_DEPTH_MAX, "levels in a type")?;
        at_most(fields, TYPE_FIELDS_MAX, "fields in a type")?;
        fits(bytes, TYPE_BYTES_MAX, "each value of a fixed-size type")?;
    }
    Ok(deepest)
}
