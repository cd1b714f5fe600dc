//! Makes the arithmetic aggregates of floats fail when they overflow, and return the canonical NaN.
//!
//! A float that has overflowed never becomes finite again. So the wrapped accumulator needs no checks: a state or a
//! result that is not finite has overflowed, unless one of its inputs was not finite either.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray},
    datatypes::{DataType, FieldRef, Float64Type},
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF, Signature,
        function::{AccumulatorArgs, StateFieldsArgs},
        utils::AggregateOrderSensitivity,
    },
};
use galoo_pgtypes::{canonical_nan, sqlstate};

use crate::semantics::failure;

/// Returns `function` with the checks. Its name, its state and its results of other types stay the same.
pub(super) fn checked(function: Arc<AggregateUDF>) -> Arc<AggregateUDF> {
    Arc::new(AggregateUDF::new_from_impl(Checked(function)))
}

/// Returns an accumulator of floats with the checks.
pub(super) fn checked_accumulator(inner: Box<dyn Accumulator>) -> Box<dyn Accumulator> {
    Box::new(CheckedAccumulator { inner, non_finite_inputs: 0 })
}

/// Checks the result of each row, where `has_non_finite_input` describes the inputs of a row's result.
pub(crate) fn checked_results(results: ArrayRef, has_non_finite_input: impl Fn(usize) -> bool) -> Result<ArrayRef> {
    let rows = non_finite_rows(results.as_ref());
    if !rows.iter().all(|row| has_non_finite_input(*row)) {
        return Err(failure(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow"));
    }
    Ok(match results.as_primitive_opt::<Float64Type>() {
        Some(floats) if !rows.is_empty() => Arc::new(floats.unary::<_, Float64Type>(canonical_nan)),
        _ => results,
    })
}

/// Returns the rows that hold an infinity or a NaN, also as an element of a list.
fn non_finite_rows(values: &dyn Array) -> Vec<usize> {
    if let Some(lists) = values.as_list_opt::<i32>() {
        return (0..lists.len()).filter(|row| !non_finite_rows(lists.value(*row).as_ref()).is_empty()).collect();
    }
    let Some(floats) = values.as_primitive_opt::<Float64Type>() else { return Vec::new() };

    // The usual case takes one pass without branches, which is vectorised.
    if floats.values().iter().fold(true, |are_finite, value| are_finite & value.is_finite()) {
        return Vec::new();
    }
    (0..floats.len()).filter(|row| floats.is_valid(*row) && !floats.value(*row).is_finite()).collect()
}

fn non_finite_count(columns: &[ArrayRef]) -> usize {
    columns.iter().map(|column| non_finite_rows(column.as_ref()).len()).sum()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Checked(Arc<AggregateUDF>);

fn is_float(args: &AccumulatorArgs) -> bool {
    *args.return_type() == DataType::Float64
}

impl AggregateUDFImpl for Checked {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn state_fields(&self, args: StateFieldsArgs) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        if is_float(&args) { self.0.accumulator(args).map(checked_accumulator) } else { self.0.accumulator(args) }
    }

    fn create_sliding_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        let is_checked = is_float(&args);
        let inner = self.0.create_sliding_accumulator(args)?;
        Ok(if is_checked { checked_accumulator(inner) } else { inner })
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs) -> bool {
        self.0.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(&self, args: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        let is_checked = is_float(&args);
        let inner = self.0.create_groups_accumulator(args)?;
        Ok(if is_checked { Box::new(CheckedGroups { inner, has_non_finite_input: Vec::new() }) } else { inner })
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        // None of these functions has a different reverse.
        match self.0.reverse_udf() {
            ReversedUDAF::Identical => ReversedUDAF::Identical,
            ReversedUDAF::NotSupported | ReversedUDAF::Reversed(_) => ReversedUDAF::NotSupported,
        }
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        self.0.order_sensitivity()
    }
}

#[derive(Debug)]
struct CheckedAccumulator {
    inner: Box<dyn Accumulator>,
    non_finite_inputs: usize,
}

impl CheckedAccumulator {
    fn check(&self, value: ScalarValue) -> Result<ScalarValue> {
        if !matches!(value, ScalarValue::Float64(Some(float)) if !float.is_finite()) {
            return Ok(value);
        }
        ScalarValue::try_from_array(&checked_results(value.to_array()?, |_| self.non_finite_inputs > 0)?, 0)
    }
}

impl Accumulator for CheckedAccumulator {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.non_finite_inputs += non_finite_count(values);
        self.inner.update_batch(values)
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.non_finite_inputs = self.non_finite_inputs.saturating_sub(non_finite_count(values));
        self.inner.retract_batch(values)
    }

    fn supports_retract_batch(&self) -> bool {
        self.inner.supports_retract_batch()
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.non_finite_inputs += non_finite_count(states);
        self.inner.merge_batch(states)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.inner.state()?.into_iter().map(|value| self.check(value)).collect()
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let result = self.inner.evaluate()?;
        self.check(result)
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.inner.size()
    }
}

struct CheckedGroups {
    inner: Box<dyn GroupsAccumulator>,
    /// One flag per group.
    has_non_finite_input: Vec<bool>,
}

impl CheckedGroups {
    fn note(&mut self, inputs: &[ArrayRef], groups: &[usize], filter: Option<&BooleanArray>, count: usize) {
        self.has_non_finite_input.resize(count, false);
        for row in inputs.iter().flat_map(|column| non_finite_rows(column.as_ref())) {
            self.has_non_finite_input[groups[row]] |=
                filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row));
        }
    }
}

impl GroupsAccumulator for CheckedGroups {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.note(values, groups, filter, count);
        self.inner.update_batch(values, groups, filter, count)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.note(states, groups, None, count);
        self.inner.merge_batch(states, groups, count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let flags = emit_to.take_needed(&mut self.has_non_finite_input);
        checked_results(self.inner.evaluate(emit_to)?, |group| flags[group])
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let flags = emit_to.take_needed(&mut self.has_non_finite_input);
        self.inner.state(emit_to)?.into_iter().map(|column| checked_results(column, |group| flags[group])).collect()
    }

    fn convert_to_state(&self, values: &[ArrayRef], filter: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        self.inner.convert_to_state(values, filter)
    }

    fn size(&self) -> usize {
        self.inner.size() + self.has_non_finite_input.capacity()
    }
}
