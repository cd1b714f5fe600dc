//! A guard for `array_agg` and `string_agg` as window functions.
//!
//! Each row gets a copy of its whole frame, so the output is quadratic in the input, and window operators reserve no
//! pool memory. As plain aggregates these functions do reserve it, and need no guard.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef},
    datatypes::{DataType, FieldRef},
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{Accumulator, AggregateUDF, AggregateUDFImpl, Signature, function::AccumulatorArgs},
};

use super::{BATCH_BYTES_MAX, fits, size};

/// The rows per batch. A sliding frame's results are passed on after each batch.
const BATCH_ROWS: usize = 8_192;

/// Returns the guarded form of an aggregate that is used as a window function, or `None` if it needs no guard.
pub(super) fn guarded(function: &Arc<AggregateUDF>) -> Option<Arc<AggregateUDF>> {
    let collects = ["array_agg", "string_agg"].contains(&function.name());
    collects.then(|| Arc::new(AggregateUDF::new_from_impl(Guarded(function.clone()))))
}

/// Implements only the methods that window operators call, so it must be added after the plan is optimized.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Guarded(Arc<AggregateUDF>);

impl AggregateUDFImpl for Guarded {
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

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Frame { inner: self.0.accumulator(args)?, rows: 0 }))
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Frame { inner: self.0.create_sliding_accumulator(args)?, rows: 0 }))
    }
}

#[derive(Debug)]
struct Frame {
    inner: Box<dyn Accumulator>,
    /// The number of rows whose results may be in memory together.
    rows: usize,
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.rows += values.first().map_or(0, |column| Array::len(column.as_ref()));
        self.inner.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.rows = self.rows.min(BATCH_ROWS);
        self.inner.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let value = self.inner.evaluate()?;
        let bytes = size::of_scalar(&value).saturating_mul(self.rows);
        fits(bytes, BATCH_BYTES_MAX, "the results of a window function for one partition")?;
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
