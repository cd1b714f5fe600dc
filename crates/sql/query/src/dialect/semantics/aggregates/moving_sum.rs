//! The sum or average of floats over a window frame whose start moves.
//!
//! Subtracting the values that leave the frame would leave their rounding errors behind, and a NaN for ever. The frame
//! is a queue of two stacks instead, so each result is a sum of the frame's own values, in amortized constant time.

use arrow::{
    array::{Array, ArrayRef, AsArray},
    compute::cast,
    datatypes::{DataType, Float64Type},
};
use datafusion::{
    common::{ScalarValue, internal_err},
    error::Result,
    logical_expr::Accumulator,
};

#[derive(Debug, Default)]
pub(super) struct MovingSum {
    is_average: bool,
    /// For each older value, its sum with the older values that follow it. The oldest value is last.
    older_sums: Vec<f64>,
    /// The values that were added since `older_sums` was filled, oldest first.
    newer: Vec<f64>,
    newer_sum: f64,
}

impl MovingSum {
    pub(super) fn average() -> Self {
        Self { is_average: true, ..Self::default() }
    }

    fn remove_oldest(&mut self) {
        if self.older_sums.is_empty() {
            let mut sum = 0.0;
            for value in self.newer.drain(..).rev() {
                sum += value;
                self.older_sums.push(sum);
            }
            self.newer_sum = 0.0;
        }
        self.older_sums.pop();
    }
}

impl Accumulator for MovingSum {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let values = cast(values[0].as_ref(), &DataType::Float64)?;
        for value in values.as_primitive::<Float64Type>().iter().flatten() {
            self.newer.push(value);
            self.newer_sum += value;
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let removed: &dyn Array = values[0].as_ref();
        for _ in removed.logical_null_count()..removed.len() {
            self.remove_oldest();
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let count = self.older_sums.len() + self.newer.len();
        let sum = self.older_sums.last().copied().unwrap_or(0.0) + self.newer_sum;
        let result = if self.is_average { sum / count as f64 } else { sum };
        Ok(ScalarValue::Float64((count > 0).then_some(result)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        internal_err!("a window frame has no partial state")
    }

    fn size(&self) -> usize {
        size_of::<Self>() + (self.older_sums.capacity() + self.newer.capacity()) * size_of::<f64>()
    }
}
