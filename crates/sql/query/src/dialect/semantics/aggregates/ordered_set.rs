//! The ordered-set aggregates `percentile_cont`, `percentile_disc` and `mode`, which hold all values of a group.
//!
//! The arguments are the value, the constant fraction or array of fractions (except for `mode`), and whether the order
//! is descending.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, Decimal128Array, RecordBatch, UInt32Array, make_array, new_empty_array},
    compute::{SortOptions, concat, filter, is_not_null, partition, sort_to_indices, take},
    datatypes::{DataType, Field, FieldRef, Float64Type, Schema},
};
use datafusion::{
    common::{ScalarValue, scalar::copy_array_data, utils::SingleRowListArrayBuilder},
    error::Result,
    logical_expr::{
        Accumulator, AggregateUDFImpl, ColumnarValue, Signature, Volatility,
        function::{AccumulatorArgs, StateFieldsArgs},
    },
};
use galoo_pgtypes::{
    Interval, Value,
    arrow::{Builder, value_at},
    sqlstate, time,
};

use super::interval::intervals;
use crate::semantics::{failure, raised};

/// A piece with fewer values is merged with the next one, because each array has a fixed overhead.
const PIECE_VALUES_MIN: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Continuous,
    Discrete,
    Mode,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct OrderedSet {
    kind: Kind,
    signature: Signature,
}

pub(super) fn functions() -> [OrderedSet; 3] {
    [Kind::Continuous, Kind::Discrete, Kind::Mode]
        .map(|kind| OrderedSet { kind, signature: Signature::variadic_any(Volatility::Immutable) })
}

impl AggregateUDFImpl for OrderedSet {
    fn name(&self) -> &str {
        super::NAMES[4 + self.kind as usize]
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let value = types.first().cloned().unwrap_or(DataType::Null);
        Ok(if matches!(types.get(1), Some(DataType::List(_))) { DataType::new_list(value, true) } else { value })
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        let values = DataType::new_list(args.input_fields[0].data_type().clone(), true);
        Ok(vec![Arc::new(Field::new(format!("{}[values]", args.name), values, true))])
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let no_rows = RecordBatch::new_empty(Arc::new(Schema::empty()));
        let constants = args.exprs.iter().skip(1).map(|expr| match expr.evaluate(&no_rows) {
            Ok(ColumnarValue::Scalar(value)) if !args.is_distinct => Ok(value),
            _ => Err(failure(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "an ordered-set aggregate takes a constant fraction, and no DISTINCT",
            )),
        });
        let mut constants = constants.collect::<Result<Vec<_>>>()?;
        let is_descending = constants.pop() == Some(ScalarValue::from(true));
        let fractions = constants.pop().unwrap_or(ScalarValue::Null);
        let (value_type, result_type) = (args.expr_fields[0].data_type().clone(), args.return_type().clone());
        Ok(Box::new(Values { kind: self.kind, fractions, is_descending, value_type, result_type, pieces: Vec::new() }))
    }
}

#[derive(Debug)]
struct Values {
    kind: Kind,
    fractions: ScalarValue,
    is_descending: bool,
    value_type: DataType,
    result_type: DataType,
    /// The values that are not null.
    pieces: Vec<ArrayRef>,
}

impl Values {
    fn add(&mut self, values: &dyn Array) -> Result<()> {
        let mut values = filter(values, &is_not_null(values)?)?;
        if let Some(last) = self.pieces.pop_if(|last| last.len() < PIECE_VALUES_MIN) {
            values = concat(&[last.as_ref(), values.as_ref()])?;
        }
        // Copy the values, so that they do not retain the batch.
        self.pieces.push(match values.as_string_view_opt() {
            Some(texts) => Arc::new(texts.gc()),
            None => make_array(copy_array_data(&values.to_data())),
        });
        Ok(())
    }

    fn all(&self) -> Result<ArrayRef> {
        let pieces: Vec<&dyn Array> = self.pieces.iter().map(AsRef::as_ref).collect();
        Ok(if pieces.is_empty() { new_empty_array(&self.value_type) } else { concat(&pieces)? })
    }

    /// Returns the values in order, and their sort keys.
    fn sorted(&self) -> Result<(ArrayRef, ArrayRef)> {
        let values = self.all()?;
        let options = Some(SortOptions { descending: self.is_descending, nulls_first: false });
        if !matches!(self.value_type, DataType::Interval(_)) {
            let sorted = arrow::compute::sort(&values, options)?;
            return Ok((sorted.clone(), sorted));
        }
        let keys = Decimal128Array::from_iter_values(intervals(&values).map(Interval::length_micros));
        let order = sort_to_indices(&keys, options, None)?;
        Ok((take(&values, &order, None)?, take(&keys, &order, None)?))
    }
}

/// Returns the value at `fraction` of the way through `sorted`, which is not empty.
fn interpolate(sorted: &dyn Array, fraction: f64) -> galoo_pgtypes::Result<Value<'static>> {
    let position = fraction * (sorted.len() - 1) as f64;
    let (low, high) = (value_at(sorted, position.floor() as usize)?, value_at(sorted, position.ceil() as usize)?);
    Ok(match (low, high) {
        (Value::Float(low), _) if position.fract() == 0.0 => Value::Float(low),
        (Value::Float(low), Value::Float(high)) => Value::Float(low + position.fract() * (high - low)),
        (Value::Interval(low), Value::Interval(high)) => {
            let difference = time::add_intervals(high, time::scale_interval(low, -1.0)?)?;
            Value::Interval(time::add_intervals(time::scale_interval(difference, position.fract())?, low)?)
        }
        _ => Value::Null,
    })
}

impl Accumulator for Values {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        states[0].as_list::<i32>().iter().flatten().try_for_each(|values| self.add(&values))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![SingleRowListArrayBuilder::new(self.all()?).build_list_scalar()])
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let (sorted, keys) = self.sorted()?;
        if sorted.is_empty() || self.kind != Kind::Mode && self.fractions.is_null() {
            return ScalarValue::try_from(&self.result_type);
        }
        if self.kind == Kind::Mode {
            // The first of the longest runs wins.
            let longest = partition(&[keys])?.ranges().into_iter().rev().max_by_key(ExactSizeIterator::len);
            return ScalarValue::try_from_array(&sorted, longest.map_or(0, |run| run.start));
        }
        let fractions =
            if let ScalarValue::List(list) = &self.fractions { list.value(0) } else { self.fractions.to_array()? };
        let fractions = fractions.as_primitive::<Float64Type>();
        if let Some(outside) = fractions.iter().flatten().find(|fraction| !(0.0..=1.0).contains(fraction)) {
            return Err(failure(
                sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
                format!("percentile value {outside} is not between 0 and 1"),
            ));
        }
        let results = if self.kind == Kind::Discrete {
            let index = |fraction: f64| ((fraction * sorted.len() as f64).ceil() as u32).saturating_sub(1);
            take(&sorted, &fractions.iter().map(|fraction| fraction.map(index)).collect::<UInt32Array>(), None)?
        } else {
            let mut out = Builder::new(&self.value_type, fractions.len());
            for fraction in fractions {
                let value = fraction.map_or(Ok(Value::Null), |fraction| interpolate(&sorted, fraction));
                value.and_then(|value| out.append(&value)).map_err(raised)?;
            }
            out.finish().map_err(raised)?
        };
        match self.fractions {
            ScalarValue::List(_) => Ok(SingleRowListArrayBuilder::new(results).build_list_scalar()),
            _ => ScalarValue::try_from_array(&results, 0),
        }
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.pieces.iter().map(|piece| piece.get_array_memory_size()).sum::<usize>()
    }
}
