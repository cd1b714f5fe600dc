//! Guards for window functions, whose operators reserve no pool memory.
//!
//! An operator holds its input rows and their results until their frames are complete, and with an unbounded frame
//! until its input ends. A result of variable size can be a copy of one large value, or of the whole frame, in every
//! row. A guard on the operator's input counts the rows, a guard around the function counts each result as it is
//! computed, and a guard on the output subtracts both.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, RecordBatch},
    compute::SortOptions,
    datatypes::{DataType, FieldRef},
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    execution::{TaskContext, memory_pool::MemoryLimit},
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, Expr, LimitEffect, PartitionEvaluator, ReversedUDWF, Signature,
        Window, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition, WindowUDF, WindowUDFImpl,
        expr::WindowFunction,
        function::{AccumulatorArgs, ExpressionArgs, PartitionEvaluatorArgs, WindowUDFFieldArgs},
        window_state::WindowAggState,
    },
    physical_expr::{
        aggregate::AggregateFunctionExpr,
        expressions::Literal,
        window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr, StandardWindowExpr, WindowExpr},
    },
    physical_plan::{
        ExecutionPlan, PhysicalExpr,
        windows::{BoundedWindowAggExec, WindowAggExec, WindowUDFExpr, create_udwf_window_expr},
    },
};

use super::{
    Budget, LARGE_ROW_BYTES,
    operator::{Guard, Guards},
    size,
};

/// The bytes that a buffered row counts in addition to its columns, for the scalars that hold its results.
const ROW_OVERHEAD_BYTES: usize = 32;

pub(super) fn is_window(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.is::<WindowAggExec>() || plan.is::<BoundedWindowAggExec>()
}

/// Returns the calls of a window operator, and none for any other operator.
pub(crate) fn window_calls(plan: &Arc<dyn ExecutionPlan>) -> &[Arc<dyn WindowExpr>] {
    let bounded = plan.downcast_ref::<BoundedWindowAggExec>().map(BoundedWindowAggExec::window_expr);
    bounded.or(plan.downcast_ref::<WindowAggExec>().map(WindowAggExec::window_expr)).unwrap_or_default()
}

/// Returns the function of a call without its guard, unless it is an aggregate.
pub(crate) fn window_function(call: &dyn WindowExpr) -> Option<(&Arc<WindowUDF>, &WindowUDFExpr)> {
    let call = call.as_any().downcast_ref::<StandardWindowExpr>()?.get_standard_func_expr();
    let call = call.as_any().downcast_ref::<WindowUDFExpr>()?;
    let guarded = call.fun().inner().downcast_ref::<GuardedFunction>();
    Some((guarded.map_or(call.fun(), |guarded| &guarded.inner), call))
}

/// Returns whether a call has no `FILTER`, order of arguments or `IGNORE NULLS`, and is not a reversed function.
///
/// DataFusion has no accessors for most of those, so their `Debug` form decides. If that changes, the result is false.
pub(crate) fn has_no_options(call: &dyn WindowExpr) -> bool {
    match window_aggregate(call) {
        Some(aggregate) => aggregate.order_bys().is_empty() && format!("{call:?}").ends_with("filter: None }"),
        None => window_function(call)
            .is_some_and(|(_, call)| format!("{call:?}").ends_with("is_reversed: false, ignore_nulls: false }")),
    }
}

/// Returns the aggregate of a call, if it has one.
pub(crate) fn window_aggregate(call: &dyn WindowExpr) -> Option<&AggregateFunctionExpr> {
    let plain = call.as_any().downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr);
    plain.or_else(|| call.as_any().downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr))
}

/// Counts the results of a call that was evaluated without the guard around its function.
pub(crate) fn hold_window_results(budget: &Budget, results: &ArrayRef) -> Result<()> {
    match size::is_variable(results.data_type()) {
        true => budget.hold_window(size::of_rows(results.as_ref(), 0..results.len())),
        false => Ok(()),
    }
}

/// Guards the functions of a fragment's window operator with the `budget` of its task. They have lost their guards in
/// the transfer, or have those of the coordinator. A fragment has no call with options, and no guarded aggregate.
pub(super) fn guard_again(plan: Arc<dyn ExecutionPlan>, budget: &Budget) -> Result<Arc<dyn ExecutionPlan>> {
    let Some(&input) = plan.children().first().filter(|_| is_window(&plan)) else { return Ok(plan) };
    let guard = |call: &Arc<dyn WindowExpr>| {
        let is_variable = size::is_variable(call.field()?.data_type());
        let Some((function, inner)) = window_function(call.as_ref()).filter(|_| is_variable) else {
            return Ok(Arc::clone(call));
        };
        let guarded = GuardedFunction::over(function, budget);
        let inner = create_udwf_window_expr(&guarded, inner.args(), &input.schema(), call.name().to_owned(), false)?;
        let frame = Arc::clone(call.get_window_frame());
        Ok(Arc::new(StandardWindowExpr::new(inner, call.partition_by(), call.order_by(), frame)) as _)
    };
    let calls = window_calls(&plan).iter().map(guard).collect::<Result<_>>()?;
    Ok(match plan.downcast_ref::<BoundedWindowAggExec>().map(|bounded| bounded.input_order_mode.clone()) {
        Some(order) => Arc::new(BoundedWindowAggExec::try_new(calls, Arc::clone(input), order, true)?),
        None => Arc::new(WindowAggExec::try_new(calls, Arc::clone(input), true)?),
    })
}

/// Adds the guards of `plan` if it is a window operator.
pub(super) fn add_guards(plan: &Arc<dyn ExecutionPlan>, budget: &Budget, guards: &mut Guards) {
    if !is_window(plan) {
        return;
    }
    let (schema, inputs) = (plan.schema(), plan.children().first().map_or(0, |input| input.schema().fields().len()));
    let is_counted = |index: &usize| *index < inputs || size::is_variable(schema.field(*index).data_type());
    let counted = (0..schema.fields().len()).filter(is_counted).collect();
    guards.on_input(0, InputGuard(budget.clone()));
    guards.on_output(OutputGuard { counted, budget: budget.clone() });
}

fn buffered_bytes(columns: &[ArrayRef], rows: usize) -> usize {
    size::of_columns(columns, 0..rows).saturating_add(rows * ROW_OVERHEAD_BYTES)
}

#[derive(Debug)]
struct InputGuard(Budget);

impl Guard for InputGuard {
    fn start(&self, _: usize, context: &TaskContext) {
        if let MemoryLimit::Finite(bytes_max) = context.memory_pool().memory_limit() {
            self.0.set_query_limit(bytes_max);
        }
    }

    fn pass(&self, _: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        self.0.hold_window(buffered_bytes(batch.columns(), batch.num_rows()))?;
        Ok(vec![batch])
    }
}

#[derive(Debug)]
struct OutputGuard {
    /// The input columns and the results of guarded functions.
    counted: Vec<usize>,
    budget: Budget,
}

impl Guard for OutputGuard {
    fn pass(&self, _: usize, batch: RecordBatch) -> Result<Vec<RecordBatch>> {
        self.budget.release_window(buffered_bytes(&size::select(&batch, &self.counted), batch.num_rows()));
        Ok(vec![batch])
    }
}

/// Guards the functions whose results have variable size. The guards implement only the methods that physical planning
/// and window operators call, so they must be added after the logical plan is optimized.
pub(super) fn guard_functions(window: &mut Window, budget: &Budget) {
    let results = window.schema.fields().iter().skip(window.input.schema().fields().len());
    for (expr, field) in window.window_expr.iter_mut().zip(results) {
        let Some(call) = call_in(expr).filter(|_| size::is_variable(field.data_type())) else { continue };
        let mut is_constant = is_whole_partition(call);
        // With a filter, the accumulator does not see all rows that get its single result. An equivalent bounded frame
        // makes DataFusion ask for each row's result.
        let changes_frame = is_constant && call.params.filter.is_some();
        if changes_frame {
            let start = WindowFrameBound::Preceding(ScalarValue::UInt64(None));
            let end = WindowFrameBound::Following(ScalarValue::UInt64(Some(u64::from(u32::MAX))));
            call.params.window_frame = WindowFrame::new_bounds(WindowFrameUnits::Rows, start, end);
            is_constant = false;
        }
        match &mut call.fun {
            WindowFunctionDefinition::WindowUDF(function) => *function = GuardedFunction::over(function, budget),
            WindowFunctionDefinition::AggregateUDF(function) => {
                let guarded = GuardedAggregate { inner: Arc::clone(function), is_constant, budget: budget.clone() };
                *function = Arc::new(AggregateUDF::new_from_impl(guarded));
            }
        }
        // The frame is part of the column's name.
        if changes_frame && !matches!(expr, Expr::Alias(_)) {
            *expr = std::mem::take(expr).alias(field.name());
        }
    }
}

fn call_in(expr: &mut Expr) -> Option<&mut WindowFunction> {
    match expr {
        Expr::Alias(alias) => call_in(&mut alias.expr),
        Expr::WindowFunction(call) => Some(&mut **call),
        _ => None,
    }
}

/// Returns whether DataFusion evaluates an aggregate with this frame only once for each partition.
fn is_whole_partition(call: &WindowFunction) -> bool {
    let frame = &call.params.window_frame;
    [&frame.start_bound, &frame.end_bound].into_iter().all(|bound| match bound {
        WindowFrameBound::CurrentRow => frame.units == WindowFrameUnits::Range && call.params.order_by.is_empty(),
        bound => bound.is_unbounded(),
    })
}

/// Counts a result of `bytes` bytes that `rows` rows get.
fn hold_results(budget: &Budget, bytes: usize, rows: usize) -> Result<()> {
    if bytes > LARGE_ROW_BYTES {
        budget.copy(bytes.saturating_mul(rows), "a window function")?;
    }
    budget.hold_window(bytes.saturating_mul(rows))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct GuardedAggregate {
    inner: Arc<AggregateUDF>,
    /// Whether one result is copied into all rows of a partition.
    is_constant: bool,
    budget: Budget,
}

impl GuardedAggregate {
    fn frame(&self, inner: Box<dyn Accumulator>) -> Box<dyn Accumulator> {
        Box::new(Frame { inner, rows: self.is_constant.then_some(0), budget: self.budget.clone() })
    }
}

impl AggregateUDFImpl for GuardedAggregate {
    fn name(&self) -> &str {
        self.inner.name()
    }

    fn signature(&self) -> &Signature {
        self.inner.signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.inner.coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.inner.return_type(types)
    }

    fn return_field(&self, fields: &[FieldRef]) -> Result<FieldRef> {
        self.inner.return_field(fields)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(self.frame(self.inner.accumulator(args)?))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(self.frame(self.inner.create_sliding_accumulator(args)?))
    }
}

#[derive(Debug)]
struct Frame {
    inner: Box<dyn Accumulator>,
    /// The number of rows that share one result, or `None` if each row's result is evaluated separately.
    rows: Option<usize>,
    budget: Budget,
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.rows = self.rows.map(|rows| rows + values.first().map_or(0, |column| Array::len(column.as_ref())));
        self.inner.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.inner.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.inner.evaluate()?;
        hold_results(&self.budget, size::of_scalar(&value), self.rows.unwrap_or(1))?;
        Ok(value)
    }

    fn size(&self) -> usize {
        self.inner.size()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.inner.merge_batch(states)
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct GuardedFunction {
    inner: Arc<WindowUDF>,
    budget: Budget,
}

impl GuardedFunction {
    fn over(function: &Arc<WindowUDF>, budget: &Budget) -> Arc<WindowUDF> {
        Arc::new(WindowUDF::new_from_impl(Self { inner: Arc::clone(function), budget: budget.clone() }))
    }

    fn inner(&self) -> &dyn WindowUDFImpl {
        self.inner.inner().as_ref()
    }
}

impl WindowUDFImpl for GuardedFunction {
    fn name(&self) -> &str {
        self.inner().name()
    }

    fn signature(&self) -> &Signature {
        self.inner().signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.inner().coerce_types(types)
    }

    fn expressions(&self, args: ExpressionArgs) -> Vec<Arc<dyn PhysicalExpr>> {
        self.inner().expressions(args)
    }

    fn field(&self, args: WindowUDFFieldArgs) -> Result<FieldRef> {
        self.inner().field(args)
    }

    fn sort_options(&self) -> Option<SortOptions> {
        self.inner().sort_options()
    }

    fn limit_effect(&self, args: &[Arc<dyn PhysicalExpr>]) -> LimitEffect {
        self.inner().limit_effect(args)
    }

    fn reverse_expr(&self) -> ReversedUDWF {
        match self.inner().reverse_expr() {
            ReversedUDWF::Reversed(function) => ReversedUDWF::Reversed(Self::over(&function, &self.budget)),
            other => other,
        }
    }

    fn partition_evaluator(&self, args: PartitionEvaluatorArgs) -> Result<Box<dyn PartitionEvaluator>> {
        let constants = args.input_exprs().iter().filter_map(|arg| arg.downcast_ref::<Literal>());
        let default_bytes = constants.map(|constant| size::of_scalar(constant.value())).max().unwrap_or(0);
        let ignores_nulls = args.ignore_nulls();
        let inner = self.inner().partition_evaluator(args)?;
        Ok(Box::new(Evaluator { inner, default_bytes, ignores_nulls, budget: self.budget.clone() }))
    }
}

#[derive(Debug)]
struct Evaluator {
    inner: Box<dyn PartitionEvaluator>,
    /// The size of the default value of `lag` or `lead`.
    default_bytes: usize,
    ignores_nulls: bool,
    budget: Budget,
}

impl PartitionEvaluator for Evaluator {
    fn evaluate(&mut self, values: &[ArrayRef], range: &Range<usize>) -> Result<ScalarValue> {
        let value = self.inner.evaluate(values, range)?;
        hold_results(&self.budget, size::of_scalar(&value), 1)?;
        Ok(value)
    }

    /// Only `lag` and `lead` use this. They repeat their default, and with `IGNORE NULLS` any value.
    fn evaluate_all(&mut self, values: &[ArrayRef], rows: usize) -> Result<ArrayRef> {
        let repeated_bytes = self.default_bytes.max(if self.ignores_nulls { size::largest_row(values) } else { 0 });
        hold_results(&self.budget, repeated_bytes, rows)?;
        let results = self.inner.evaluate_all(values, rows)?;
        self.budget.release_window(repeated_bytes.saturating_mul(rows));
        self.budget.hold_window(size::of_rows(results.as_ref(), 0..results.len()))?;
        Ok(results)
    }

    fn evaluate_all_with_rank(&self, rows: usize, ranks: &[Range<usize>]) -> Result<ArrayRef> {
        self.inner.evaluate_all_with_rank(rows, ranks)
    }

    fn memoize(&mut self, state: &mut WindowAggState) -> Result<()> {
        self.inner.memoize(state)
    }

    fn get_range(&self, row: usize, rows: usize) -> Result<Range<usize>> {
        self.inner.get_range(row, rows)
    }

    fn is_causal(&self) -> bool {
        self.inner.is_causal()
    }

    fn supports_bounded_execution(&self) -> bool {
        self.inner.supports_bounded_execution()
    }

    fn uses_window_frame(&self) -> bool {
        self.inner.uses_window_frame()
    }

    fn include_rank(&self) -> bool {
        self.inner.include_rank()
    }
}
