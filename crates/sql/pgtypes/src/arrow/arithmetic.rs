//! The arithmetic operators of numbers, over columns.
//!
//! A `numeric` that is represented as a float is corrected after each operation: if the result is within the rounding
//! error of a decimal with 15 significant digits, it becomes that decimal. So `0.1 + 0.2` equals `0.3`.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, PrimitiveArray},
    compute::try_binary,
    datatypes::{ArrowPrimitiveType, DataType, Float64Type, Int64Type},
    error::ArrowError,
};
use bigdecimal::{BigDecimal, Zero};

use super::{Argument, Builder, builder::represent, read};
use crate::{Error, Result, Type, Value, math, number, sqlstate};

/// The powers of ten that a float represents exactly.
const POWERS: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20,
    1e21, 1e22,
];

/// Applies `operators` from left to right, in the type `domain`. `to` selects the representation of a `numeric`.
pub(super) fn evaluate(
    operators: &str,
    domain: Type,
    args: &[Argument],
    scales: &[Option<u8>],
    rows: usize,
    to: &DataType,
) -> Result<ArrayRef> {
    let result = match domain {
        Type::Float4 | Type::Float8 => {
            fold::<Float64Type>(operators, args, rows, |operator, left, right| float(operator, left, right, domain))?
        }
        _ if to.is_integer() => {
            fold::<Int64Type>(operators, args, rows, |operator, left, right| integer(operator, left, right, domain))?
        }
        _ if to.is_floating() && !operators.contains('%') => fold::<Float64Type>(operators, args, rows, inexact)?,
        _ => return decimals(operators, args, scales, rows, to),
    };
    represent(result, to)
}

fn fold<T: ArrowPrimitiveType>(
    operators: &str,
    args: &[Argument],
    rows: usize,
    apply: impl Fn(u8, T::Native, T::Native) -> Result<T::Native>,
) -> Result<ArrayRef> {
    let column = |arg: &Argument| {
        let array = represent(arg.array.clone(), &T::DATA_TYPE)?.as_primitive::<T>().clone();
        Ok(match (arg.is_scalar, array.is_empty() || array.is_null(0)) {
            (false, _) => array,
            (true, true) => PrimitiveArray::new_null(rows),
            (true, false) => PrimitiveArray::from_value(array.value(0), rows),
        })
    };
    let mut operands = args.iter().map(column);
    let mut result: PrimitiveArray<T> = operands.next().unwrap_or_else(|| Ok(PrimitiveArray::new_null(rows)))?;
    for (operator, operand) in operators.bytes().zip(operands) {
        let step =
            |left, right| apply(operator, left, right).map_err(|error| ArrowError::ExternalError(Box::new(error)));
        result = try_binary(&result, &operand?, step).map_err(|error| {
            let own = if let ArrowError::ExternalError(own) = &error { own.downcast_ref::<Error>() } else { None };
            own.cloned().unwrap_or_else(|| Error::new(sqlstate::DATA_EXCEPTION, error.to_string()))
        })?;
    }
    Ok(Arc::new(result))
}

fn integer(operator: u8, left: i64, right: i64, domain: Type) -> Result<i64> {
    let result = match operator {
        b'+' => left.checked_add(right),
        b'-' => left.checked_sub(right),
        b'*' => left.checked_mul(right),
        _ if right == 0 => return Err(Error::division_by_zero()),
        b'/' => left.checked_div(right),
        _ => Some(left.wrapping_rem(right)),
    };
    match result {
        Some(result) => number::narrow(result, domain),
        None if domain == Type::Numeric => Err(Error::out_of_range("bigint").with_hint("cast an operand to numeric")),
        None => Err(Error::out_of_range(&domain.to_string())),
    }
}

fn float(operator: u8, left: f64, right: f64, domain: Type) -> Result<f64> {
    let result = match operator {
        b'+' => left + right,
        b'-' => left - right,
        b'*' => left * right,
        _ if right == 0.0 && !left.is_nan() => return Err(Error::division_by_zero()),
        b'/' => left / right,
        _ => left % right,
    };
    if result.is_infinite() && left.is_finite() && right.is_finite() {
        return Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow"));
    }
    if result == 0.0 && matches!(operator, b'*' | b'/') && left != 0.0 && right != 0.0 && right.is_finite() {
        return Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow"));
    }
    number::narrow_float(result, domain)
}

fn inexact(operator: u8, left: f64, right: f64) -> Result<f64> {
    let result = float(operator, left, right, Type::Float8)?;
    // A quotient of whole numbers is already the float that is nearest to the exact one.
    if operator == b'/' && left.fract() == 0.0 && right.fract() == 0.0 {
        return Ok(result + 0.0);
    }
    // The error of a sum is relative to its operands.
    let magnitude = if matches!(operator, b'+' | b'-') { left.abs().max(right.abs()) } else { 0.0 }.max(result.abs());
    Ok(corrected(result, magnitude, 1.5))
}

/// Returns the nearest multiple of the 15th significant digit of `magnitude`, if `value` is within `errors` rounding
/// errors of it. The result is never a negative zero.
pub(super) fn corrected(value: f64, magnitude: f64, errors: f64) -> f64 {
    if !(1e-8..1e15).contains(&magnitude) {
        return value + 0.0;
    }
    let power = POWERS[((14.0 - magnitude.log10().floor()) as usize).min(POWERS.len() - 1)];
    let decimal = (value * power).round() / power;
    (if (decimal - value).abs() <= magnitude * f64::EPSILON * errors { decimal } else { value }) + 0.0
}

fn decimals(operators: &str, args: &[Argument], scales: &[Option<u8>], rows: usize, to: &DataType) -> Result<ArrayRef> {
    let mut out = Builder::new(to, rows);
    for row in 0..rows {
        let mut operands = args.iter().enumerate().map(|(index, arg)| {
            read(arg.array.as_ref(), arg.index(row), Type::Numeric, scales.get(index).copied().flatten())
        });
        let mut result = operands.next().unwrap_or(Ok(Value::Null))?;
        for (operator, operand) in operators.bytes().zip(operands) {
            result = match (result, operand?) {
                (Value::Numeric(left), Value::Numeric(right)) => Value::Numeric(decimal(operator, &left, &right)?),
                _ => Value::Null,
            };
        }
        out.append(&result)?;
    }
    out.finish()
}

/// Maximum digits of an intermediate `numeric` result, before and after the decimal point.
const DECIMAL_DIGITS_MAX: i64 = 400;

fn decimal(operator: u8, left: &BigDecimal, right: &BigDecimal) -> Result<BigDecimal> {
    let result = match operator {
        b'+' => left + right,
        b'-' => left - right,
        b'*' => left * right,
        _ if right.is_zero() => return Err(Error::division_by_zero()),
        b'/' => math::divide(left, right)?,
        _ => left % right,
    };
    let scale = result.fractional_digit_count();
    if result.digits().cast_signed() - scale > DECIMAL_DIGITS_MAX {
        return Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format"));
    }
    Ok(if scale > DECIMAL_DIGITS_MAX { number::round(&result, DECIMAL_DIGITS_MAX) } else { result })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_decimals_are_exact_in_floats() {
        for cents in 1..20_000_i32 {
            let (number, price) = (f64::from(cents), f64::from(cents) / 100.0);
            assert_eq!(inexact(b'*', price, 100.0), Ok(number));
            assert_eq!(inexact(b'/', price, 0.01), Ok(number));
            assert_eq!(inexact(b'+', price, 0.07), Ok(f64::from(cents + 7) / 100.0));
            assert_eq!(inexact(b'-', inexact(b'+', price, 1e6).unwrap(), 1e6), Ok(price));
        }
    }
}
