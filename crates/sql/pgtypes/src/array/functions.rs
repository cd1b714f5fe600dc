//! The array functions in which DataFusion treats null elements differently.

use crate::{
    Call, Error, Function, Result,
    Type::{Array, Bool, Date, Float8, Int8, Interval, Numeric, Text, Timestamp, TimestampTz},
    Value, sqlstate,
};

/// Maximum number of element pairs that one call compares.
const PAIRS_MAX: usize = 100_000_000;

macro_rules! for_each_element_type {
    ($($element:ident)*) => {
        &[$(
            Function::new("array.contains", &[Array(&$element), Array(&$element)], Bool, |call| search(call, true)),
            Function::new("array.overlaps", &[Array(&$element), Array(&$element)], Bool, |call| search(call, false)),
            Function::new("array.replace", &[Array(&$element), $element, $element], Array(&$element), replace).accepting_nulls(),
            Function::new("array.remove", &[Array(&$element), $element], Array(&$element), replace).accepting_nulls(),
        )*]
    };
}

pub(crate) static FUNCTIONS: &[Function] =
    for_each_element_type!(Bool Int8 Numeric Float8 Text Date Timestamp TimestampTz Interval);

fn is_equal(left: &Value<'_>, right: &Value<'_>) -> bool {
    left.compare(right).is_some_and(|order| order.is_eq())
}

/// Returns whether the first array has all elements of the second, or else any of them.
fn search<'a>(call: &Call<'a>, needs_all: bool) -> Result<Value<'a>> {
    let (elements, wanted) = (call.array(0)?, call.array(1)?);
    if elements.len().saturating_mul(wanted.len()) > PAIRS_MAX {
        return Err(Error::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("an array operator can compare at most {PAIRS_MAX} pairs of elements"),
        ));
    }
    let is_found = |value: &Value<'_>| elements.iter().any(|element| is_equal(element, value));
    Ok(Value::Bool(if needs_all { wanted.iter().all(is_found) } else { wanted.iter().any(is_found) }))
}

/// Replaces each occurrence of the second argument, which may be null, with the third, or removes it.
fn replace<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let [Value::Array(elements), old, new @ ..] = call.args else { return Ok(Value::Null) };
    let replaced = elements
        .iter()
        .filter_map(|element| if element == old || is_equal(element, old) { new.first() } else { Some(element) });
    Ok(Value::Array(replaced.cloned().collect()))
}
