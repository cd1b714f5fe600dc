//! The aggregate function that merges a rollup's sketches, for distinct counts and quantiles over wider buckets or
//! fewer groups than the rollup has.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, AsArray},
    datatypes::DataType,
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{Accumulator, Expr, Volatility, create_udaf, function::AccumulatorFactoryFunction},
};
use galoo_storage::rollup::{
    Aggregate,
    aggregate::{cell::Value, sketch::Sketch},
};

use crate::{external, rollup::aggregate_type};

/// Returns an expression that merges the column `sketches` and evaluates `aggregate` on the result. Returns `None` if
/// the aggregate has no sketch.
pub(super) fn merged(aggregate: &Aggregate, sketches: &Expr) -> Option<Expr> {
    let empty = Sketch::new(aggregate)?;
    let begin: AccumulatorFactoryFunction = Arc::new(move |_| Ok(Box::new(SketchAccumulator(empty.clone()))));
    let (takes, gives) = (vec![DataType::Binary], aggregate_type(aggregate).into());
    let function = create_udaf("merge_sketches", takes.clone(), gives, Volatility::Immutable, begin, takes.into());
    Some(function.call(vec![sketches.clone()]))
}

#[derive(Debug)]
struct SketchAccumulator(Sketch);

impl Accumulator for SketchAccumulator {
    fn update_batch(&mut self, sketches: &[ArrayRef]) -> Result<()> {
        let mut sketches = sketches.iter().flat_map(|column| column.as_binary::<i32>().iter().flatten());
        sketches.try_for_each(|sketch| self.0.merge(sketch)).map_err(external)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![ScalarValue::Binary(Some(self.0.encode()))])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        Ok(match self.0.value() {
            Value::Int(count) => count.into(),
            Value::Float(quantile) => quantile.into(),
            _ => ScalarValue::Float64(None),
        })
    }

    fn size(&self) -> usize {
        self.0.memory_bytes()
    }
}
