//! Lets any aggregate run over a window frame whose start moves, by computing it again for each row.

use std::sync::Arc;

use arrow::{
    array::ArrayRef,
    compute::concat,
    datatypes::{DataType, FieldRef},
};
use datafusion::{
    common::{ScalarValue, internal_err},
    error::Result,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, ReversedUDAF, Signature, WindowFrame, function::AccumulatorArgs,
    },
    physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr},
};

use super::{finite::checked_accumulator, moving_sum::MovingSum};

/// The aggregates that DataFusion slides by subtracting floats, which leaves rounding errors and NaN behind.
const INEXACT_PREFIXES: [&str; 5] = ["var", "stddev", "covar", "corr", "regr_"];

/// Returns `function` with support for `frame`, if that can slide.
pub(in crate::dialect::semantics) fn sliding(function: Arc<AggregateUDF>, frame: &WindowFrame) -> Arc<AggregateUDF> {
    // To avoid a sort, DataFusion reverses a running frame, whose start then moves. It does not reverse the wrapper.
    let can_reverse = !matches!(function.reverse_udf(), ReversedUDAF::NotSupported);
    let can_slide = !frame.is_ever_expanding() || (can_reverse && !frame.end_bound.is_unbounded());
    if !can_slide || ["sum", "count", "min", "max"].contains(&function.name()) {
        return function;
    }
    Arc::new(AggregateUDF::new_from_impl(Sliding(function)))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Sliding(Arc<AggregateUDF>);

impl AggregateUDFImpl for Sliding {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn return_field(&self, fields: &[FieldRef]) -> Result<FieldRef> {
        self.0.return_field(fields)
    }

    fn default_value(&self, data_type: &DataType) -> Result<ScalarValue> {
        self.0.default_value(data_type)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(args)
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if self.name() == "avg" && *args.return_type() == DataType::Float64 && !args.is_distinct {
            return Ok(checked_accumulator(Box::new(MovingSum::average())));
        }
        let own = self.0.create_sliding_accumulator(args.clone())?;
        if own.supports_retract_batch() && !INEXACT_PREFIXES.iter().any(|prefix| self.name().starts_with(prefix)) {
            return Ok(own);
        }
        let call = AggregateExprBuilder::new(self.0.clone(), args.exprs.to_vec())
            .schema(Arc::new(args.schema.clone()))
            .alias(args.name)
            .with_distinct(args.is_distinct)
            .with_ignore_nulls(args.ignore_nulls);
        Ok(Box::new(Frame { call: call.build()?, columns: Vec::new() }))
    }
}

#[derive(Debug)]
struct Frame {
    call: AggregateFunctionExpr,
    /// The arguments of the rows in the frame.
    columns: Vec<ArrayRef>,
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        if self.columns.is_empty() {
            self.columns = values.to_vec();
            return Ok(());
        }
        for (column, more) in self.columns.iter_mut().zip(values) {
            *column = concat(&[column.as_ref(), more.as_ref()])?;
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for (column, removed) in self.columns.iter_mut().zip(values) {
            let removed = removed.len().min(column.len());
            *column = column.slice(removed, column.len() - removed);
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let mut all = self.call.create_accumulator()?;
        if self.columns.first().is_some_and(|column| !column.is_empty()) {
            all.update_batch(&self.columns)?;
        }
        all.evaluate()
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window frame has no partial state")
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.columns.iter().map(|column| column.get_array_memory_size()).sum::<usize>()
    }
}
