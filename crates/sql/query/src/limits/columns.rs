//! Guards for operators that copy one input column several times: into repeated output columns, casts, `CASE`
//! expressions, aggregates or grouping sets.
//!
//! The guards slice the input so that the copies of one slice fit into a batch. They fail only if those of a single row
//! do not. An aggregate or a sort reserves pool memory after each slice.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use arrow::array::{ArrayRef, RecordBatch};
use datafusion::{
    common::tree_node::TreeNodeRecursion,
    error::Result,
    logical_expr::Operator,
    physical_expr::{
        ScalarFunctionExpr,
        expressions::{BinaryExpr, CaseExpr, CastExpr, Column, TryCastExpr},
    },
    physical_plan::{
        ExecutionPlan, PhysicalExpr,
        aggregates::{AggregateExec, AggregateInputMode},
        filter::FilterExec,
        projection::ProjectionExec,
        sorts::sort::SortExec,
    },
};

use super::{
    BATCH_BYTES_MAX,
    operator::{Guard, Guards},
    size, window,
};

/// Maximum number of grouping sets without a guard, which evaluates the aggregate's expressions a second time.
const UNGUARDED_SETS_MAX: usize = 4;
/// The assumed size of a group's key or aggregate of fixed size.
const GROUP_VALUE_BYTES: usize = 16;

/// Adds the guards of `plan` if it copies a column of variable size more than once, or has many grouping sets.
pub(super) fn add_guards(plan: &Arc<dyn ExecutionPlan>, guards: &mut Guards) -> Result<()> {
    let copies = copies(plan)?;
    if copies.values().any(|count| *count > 1) {
        guards.on_input(0, CopiesGuard(copies));
    }
    if let Some(aggregate) = raw_aggregate(plan).filter(|_| grouping_sets(plan) > UNGUARDED_SETS_MAX) {
        let (mut values, schema) = (Vec::new(), aggregate.input().schema());
        let fixed_bytes = GROUP_VALUE_BYTES * (aggregate.group_expr().expr().len() + aggregate.aggr_expr().len());
        for expr in inputs_of(aggregate) {
            if size::is_variable(&expr.data_type(&schema)?) {
                values.push(expr);
            }
        }
        guards.on_input(0, SetsGuard { values, fixed_bytes, sets: grouping_sets(plan) });
    }
    Ok(())
}

/// Returns whether an operator's output can have larger values of variable size, or more of them, than its input.
pub(super) fn computes(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let Some(projection) = plan.downcast_ref::<ProjectionExec>() else { return window::is_window(plan) };
    let (schema, mut is_used) = (plan.schema(), vec![false; projection.input().schema().fields().len()]);
    let items = projection.expr().iter().zip(schema.fields().iter());
    items.filter(|(_, field)| size::is_variable(field.data_type())).any(|(item, _)| {
        let is_used = item.expr.downcast_ref::<Column>().and_then(|column| is_used.get_mut(column.index()));
        is_used.is_none_or(|is_used| std::mem::replace(is_used, true))
    })
}

/// Returns `plan` if it is an aggregate whose input is rows, not partial results.
fn raw_aggregate(plan: &Arc<dyn ExecutionPlan>) -> Option<&AggregateExec> {
    plan.downcast_ref::<AggregateExec>().filter(|aggregate| aggregate.mode().input_mode() == AggregateInputMode::Raw)
}

fn grouping_sets(plan: &Arc<dyn ExecutionPlan>) -> usize {
    raw_aggregate(plan).map_or(1, |aggregate| aggregate.group_expr().groups().len().max(1))
}

/// Returns an aggregate's keys, and the arguments of its functions other than `count`, which keeps no values.
fn inputs_of(aggregate: &AggregateExec) -> Vec<Arc<dyn PhysicalExpr>> {
    let mut inputs = aggregate.group_expr().input_exprs();
    for call in aggregate.aggr_expr().iter().filter(|call| call.is_distinct() || call.fun().name() != "count") {
        inputs.extend(call.expressions());
        inputs.extend(call.order_bys().iter().map(|key| Arc::clone(&key.expr)));
    }
    inputs
}

/// Returns how often an operator may copy each input column of variable size, by the column's index.
fn copies(plan: &Arc<dyn ExecutionPlan>) -> Result<BTreeMap<usize, usize>> {
    let mut copies = BTreeMap::new();
    if let Some(aggregate) = raw_aggregate(plan) {
        inputs_of(aggregate).iter().for_each(|root| count_copies(root, true, &mut copies));
    } else if plan.is::<ProjectionExec>() || plan.is::<FilterExec>() || plan.is::<SortExec>() {
        plan.apply_expressions(&mut |root| {
            count_copies(root, true, &mut copies);
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    if let Some(schema) = plan.children().first().map(|input| input.schema()) {
        copies.retain(|index, _| schema.fields().get(*index).is_some_and(|field| size::is_variable(field.data_type())));
    }
    Ok(copies)
}

/// Counts the columns that an expression copies. `is_copied` says whether its own result is copied or returned.
fn count_copies(expr: &Arc<dyn PhysicalExpr>, is_copied: bool, copies: &mut BTreeMap<usize, usize>) {
    if let Some(column) = expr.downcast_ref::<Column>().filter(|_| is_copied) {
        *copies.entry(column.index()).or_default() += 1;
    }
    // Functions have their own guards, except `get_field`, which returns a part of its argument.
    let copies_operands = expr.downcast_ref::<CaseExpr>().is_some()
        || expr.downcast_ref::<CastExpr>().is_some_and(|cast| size::is_variable(cast.cast_type()))
        || expr.downcast_ref::<TryCastExpr>().is_some_and(|cast| size::is_variable(cast.cast_type()))
        || expr.downcast_ref::<BinaryExpr>().is_some_and(|binary| *binary.op() == Operator::StringConcat)
        || expr.downcast_ref::<ScalarFunctionExpr>().is_some_and(|call| is_copied && call.name() == "get_field");
    for child in expr.children() {
        count_copies(child, copies_operands, copies);
    }
}

/// Holds the number of copies of each column, by the column's index.
#[derive(Debug)]
struct CopiesGuard(BTreeMap<usize, usize>);

impl Guard for CopiesGuard {
    fn pass(&self, _: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        let total = |rows: Range<usize>| {
            let of_column = |(index, count): (&usize, &usize)| {
                size::of_rows(batch.column(*index).as_ref(), rows.clone()).saturating_mul(*count)
            };
            self.0.iter().map(of_column).fold(0, usize::saturating_add)
        };
        size::split(batch.clone(), &total, BATCH_BYTES_MAX, "the copies of the columns of one row")
    }
}

/// The guard of an aggregate in which each row can start one group in every grouping set.
#[derive(Debug)]
struct SetsGuard {
    /// The keys and arguments of variable size.
    values: Vec<Arc<dyn PhysicalExpr>>,
    /// The size of a group without `values`.
    fixed_bytes: usize,
    sets: usize,
}

impl Guard for SetsGuard {
    fn pass(&self, _: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        let values = self.values.iter().map(|value| value.evaluate(&batch)?.into_array(batch.num_rows()));
        let values: Vec<ArrayRef> = values.collect::<Result<_>>()?;
        let total = |rows: Range<usize>| {
            let fixed_bytes = rows.len().saturating_mul(self.fixed_bytes);
            size::of_columns(&values, rows).saturating_add(fixed_bytes).saturating_mul(self.sets)
        };
        size::split(batch, &total, BATCH_BYTES_MAX, "the grouping sets of one row")
    }
}
