//! Mathematical functions. Those of `numeric` that have no exact result are computed with floats.

use bigdecimal::{BigDecimal, RoundingMode, Signed, Zero};

use crate::{
    Call, Error, Function, Result,
    Type::{Array, Float8, Int4, Int8, Numeric},
    VALUE_BYTES_MAX, Value,
    number::{canonical_nan, decimal_of, float_of, narrow, round, without_exponent},
    sqlstate,
};

/// The significant digits of a quotient, and of a `numeric` result that was computed with floats.
const QUOTIENT_DIGITS: i64 = 16;
const FLOAT_DIGITS: usize = 15;
/// Maximum magnitude of the scale argument of `round` and `trunc`.
const SCALE_MAX: i64 = 1_000;
/// The largest number whose factorial has at most 38 digits.
const FACTORIAL_MAX: i64 = 33;

/// Declares functions of one argument for `double precision`, and with `both` also for `numeric`.
macro_rules! unary {
    (float $name:literal, $map:expr) => {
        Function::new($name, &[Float8], Float8, |call| {
            checked(&[call.float(0)?], $map(call.float(0)?)?).map(Value::Float)
        })
    };
    (numeric $name:literal, $map:expr) => {
        Function::new($name, &[Numeric], Numeric, |call| inexact(call, |args| $map(args[0])))
    };
}

macro_rules! rounding {
    ($name:literal, $mode:ident) => {
        Function::new($name, &[Numeric], Numeric, |call| {
            Ok(Value::Numeric(call.numeric(0)?.with_scale_round(0, RoundingMode::$mode)))
        })
    };
}

static FUNCTIONS: &[Function] = &[
    Function::new("round", &[Float8], Float8, |call| Ok(Value::Float(call.float(0)?.round_ties_even()))),
    Function::new("trunc", &[Float8], Float8, |call| Ok(Value::Float(call.float(0)?.trunc()))),
    Function::new("floor", &[Float8], Float8, |call| Ok(Value::Float(call.float(0)?.floor()))),
    Function::new("ceil", &[Float8], Float8, |call| Ok(Value::Float(call.float(0)?.ceil()))),
    Function::new("ceiling", &[Float8], Float8, |call| Ok(Value::Float(call.float(0)?.ceil()))),
    rounding!("round", HalfUp),
    rounding!("trunc", Down),
    rounding!("floor", Floor),
    rounding!("ceil", Ceiling),
    rounding!("ceiling", Ceiling),
    Function::new("round", &[Numeric, Int8], Numeric, |call| Ok(Value::Numeric(round(call.numeric(0)?, scale(call)?)))),
    Function::new("trunc", &[Numeric, Int8], Numeric, |call| {
        Ok(Value::Numeric(without_exponent(call.numeric(0)?.with_scale_round(scale(call)?, RoundingMode::Down))))
    }),
    Function::new("sign", &[Numeric], Numeric, |call| Ok(Value::Numeric(call.numeric(0)?.signum()))),
    unary!(float "sign", |x: f64| Ok::<_, Error>(f64::from(i8::from(x > 0.0) - i8::from(x < 0.0)))),
    unary!(float "sqrt", square_root),
    unary!(numeric "sqrt", square_root),
    unary!(float "exp", exponential),
    unary!(numeric "exp", exponential),
    unary!(float "ln", |x| positive(x).map(f64::ln)),
    unary!(numeric "ln", |x| positive(x).map(f64::ln)),
    unary!(float "log", |x| positive(x).map(f64::log10)),
    unary!(numeric "log", |x| positive(x).map(f64::log10)),
    unary!(float "log10", |x| positive(x).map(f64::log10)),
    unary!(numeric "log10", |x| positive(x).map(f64::log10)),
    unary!(float "asin", |x| unit(x).map(f64::asin)),
    unary!(float "acos", |x| unit(x).map(f64::acos)),
    Function::new("log", &[Numeric, Numeric], Numeric, |call| {
        inexact(call, |args| match positive(args[0])?.ln() {
            0.0 => Err(Error::division_by_zero()),
            base => Ok(positive(args[1])?.ln() / base),
        })
    }),
    Function::new("power", &[Float8, Float8], Float8, float_power),
    Function::new("pow", &[Float8, Float8], Float8, float_power),
    Function::new("power", &[Numeric, Numeric], Numeric, |call| inexact(call, |args| power(args[0], args[1]))),
    Function::new("pow", &[Numeric, Numeric], Numeric, |call| inexact(call, |args| power(args[0], args[1]))),
    Function::new("div", &[Numeric, Numeric], Numeric, |call| {
        quotient(call.numeric(0)?, call.numeric(1)?, 0).map(Value::Numeric)
    }),
    Function::new("trim_scale", &[Numeric], Numeric, |call| {
        Ok(Value::Numeric(without_exponent(call.numeric(0)?.normalized())))
    }),
    Function::new("factorial", &[Int8], Numeric, |call| match call.int(0)? {
        ..0 => Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "factorial of a negative number is undefined")),
        count @ ..=FACTORIAL_MAX => Ok(Value::Numeric((1..=i128::from(count)).product::<i128>().into())),
        _ => Err(Error::new(
            sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
            format!("factorial is limited to arguments up to {FACTORIAL_MAX}"),
        )),
    }),
    Function::new("width_bucket", &[Float8, Float8, Float8, Int8], Int4, float_bucket),
    Function::new("width_bucket", &[Numeric, Numeric, Numeric, Int8], Int4, numeric_bucket),
    Function::new("width_bucket", &[Float8, Array(&Float8)], Int4, threshold_bucket),
    Function::new("generate_series", &[Int8, Int8], Array(&Int8), integer_series),
    Function::new("generate_series", &[Int8, Int8, Int8], Array(&Int8), integer_series),
    Function::new("generate_series", &[Numeric, Numeric], Array(&Numeric), numeric_series),
    Function::new("generate_series", &[Numeric, Numeric, Numeric], Array(&Numeric), numeric_series),
];

/// Returns every overload of this module.
pub fn functions() -> impl Iterator<Item = &'static Function> {
    FUNCTIONS.iter()
}

/// Divides two `numeric` values. As in PostgreSQL, the result has at least 16 significant digits.
pub(crate) fn divide(dividend: &BigDecimal, divisor: &BigDecimal) -> Result<BigDecimal> {
    // PostgreSQL estimates the quotient's magnitude from the leading groups of four digits.
    let leading = |value: &BigDecimal| {
        let weight = if value.is_zero() { 0 } else { value.order_of_magnitude().div_euclid(4) };
        (weight, (value.abs() * BigDecimal::new(1.into(), 4 * weight)).with_scale_round(0, RoundingMode::Down))
    };
    let ((weight, group), (other_weight, other_group)) = (leading(dividend), leading(divisor));
    let weight = weight - other_weight - i64::from(group <= other_group);
    let scale =
        (QUOTIENT_DIGITS - 4 * weight).max(dividend.fractional_digit_count()).max(divisor.fractional_digit_count());
    let scale = scale.clamp(0, SCALE_MAX);
    Ok(round(&quotient(dividend, divisor, scale + 1)?, scale))
}

/// Returns a quotient that is truncated to `scale` fractional digits.
fn quotient(dividend: &BigDecimal, divisor: &BigDecimal, scale: i64) -> Result<BigDecimal> {
    if divisor.is_zero() {
        return Err(Error::division_by_zero());
    }
    let common = dividend.fractional_digit_count().max(divisor.fractional_digit_count());
    let digits = |value: &BigDecimal, scale: i64| value.with_scale(scale).into_bigint_and_scale().0;
    Ok(BigDecimal::new(digits(dividend, common + scale) / digits(divisor, common), scale))
}

fn scale(call: &Call<'_>) -> Result<i64> {
    Ok(call.int(1)?.clamp(-SCALE_MAX, SCALE_MAX))
}

/// Fails if finite arguments had an infinite result.
fn checked(args: &[f64], result: f64) -> Result<f64> {
    if result.is_infinite() && args.iter().all(|arg| arg.is_finite()) {
        return Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow"));
    }
    Ok(canonical_nan(result))
}

fn inexact<'a>(call: &Call<'a>, compute: impl Fn(&[f64]) -> Result<f64>) -> Result<Value<'a>> {
    let args = (0..call.args.len()).map(|index| float_of(call.numeric(index)?)).collect::<Result<Vec<_>>>()?;
    let result = checked(&args, compute(&args)?)?;
    decimal_of(result, (result.fract() != 0.0).then_some(FLOAT_DIGITS)).map(Value::Numeric)
}

fn square_root(value: f64) -> Result<f64> {
    if value < 0.0 {
        Err(Error::new(sqlstate::INVALID_ARGUMENT_FOR_POWER_FUNCTION, "cannot take square root of a negative number"))
    } else {
        Ok(value.sqrt())
    }
}

fn exponential(value: f64) -> Result<f64> {
    match value.exp() {
        0.0 if value.is_finite() => {
            Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow"))
        }
        result => Ok(result),
    }
}

fn positive(value: f64) -> Result<f64> {
    if value <= 0.0 {
        let description = if value == 0.0 { "zero" } else { "a negative number" };
        return Err(Error::new(
            sqlstate::INVALID_ARGUMENT_FOR_LOGARITHM,
            format!("cannot take logarithm of {description}"),
        ));
    }
    Ok(value)
}

fn unit(value: f64) -> Result<f64> {
    if value.abs() > 1.0 {
        Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "input is out of range"))
    } else {
        Ok(value)
    }
}

fn float_power<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let args = [call.float(0)?, call.float(1)?];
    checked(&args, power(args[0], args[1])?).map(Value::Float)
}

fn power(base: f64, exponent: f64) -> Result<f64> {
    if base == 0.0 && exponent < 0.0 {
        return Err(Error::new(
            sqlstate::INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "zero raised to a negative power is undefined",
        ));
    }
    if base < 0.0 && exponent.is_finite() && exponent.fract() != 0.0 {
        return Err(Error::new(
            sqlstate::INVALID_ARGUMENT_FOR_POWER_FUNCTION,
            "a negative number raised to a non-integer power yields a complex result",
        ));
    }
    Ok(base.powf(exponent))
}

/// Returns the bucket of `width_bucket`. `inside` computes it from 0 for a value between the bounds.
fn bucket<'a, T: PartialOrd>(
    value: T,
    low: T,
    high: T,
    count: i64,
    inside: impl Fn() -> Result<i64>,
) -> Result<Value<'a>> {
    if count <= 0 {
        return Err(Error::new(
            sqlstate::INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION,
            "count must be greater than zero",
        ));
    }
    if low == high {
        return Err(Error::new(
            sqlstate::INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION,
            "lower bound cannot equal upper bound",
        ));
    }
    let (is_before, is_after) = if low < high { (value < low, value >= high) } else { (value > low, value <= high) };
    let index = if is_before {
        -1
    } else if is_after {
        count
    } else {
        inside()?.min(count - 1)
    };
    narrow(index.saturating_add(1), Int4).map(Value::Int)
}

fn float_bucket<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let value = call.float(0)?;
    let low = call.float(1)?;
    let high = call.float(2)?;
    let count = call.int(3)?;
    if value.is_nan() || !low.is_finite() || !high.is_finite() {
        return Err(Error::new(
            sqlstate::INVALID_ARGUMENT_FOR_WIDTH_BUCKET_FUNCTION,
            "the operand cannot be NaN, and the bounds must be finite",
        ));
    }
    // The distance between the bounds can overflow, but half of it cannot.
    let factor = if (high - low).is_finite() { 1.0 } else { 0.5 };
    let fraction = (value * factor - low * factor) / (high * factor - low * factor);
    bucket(value, low, high, count, || Ok((count as f64 * fraction) as i64))
}

fn numeric_bucket<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let value = call.numeric(0)?;
    let low = call.numeric(1)?;
    let high = call.numeric(2)?;
    let count = call.int(3)?;
    let inside =
        || crate::number::round_decimal(&quotient(&((value - low) * BigDecimal::from(count)), &(high - low), 0)?, Int8);
    bucket(value, low, high, count, inside)
}

fn threshold_bucket<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (value, thresholds) = (Value::Float(call.float(0)?), call.array(1)?);
    if thresholds.contains(&Value::Null) {
        return Err(Error::new(sqlstate::NULL_VALUE_NOT_ALLOWED, "thresholds array must not contain NULLs"));
    }
    let bucket = thresholds.partition_point(|threshold| threshold.compare(&value).is_some_and(|order| order.is_le()));
    Ok(Value::Int(bucket as i64))
}

/// Returns the number of values in a series, given the number of whole steps between its ends.
fn series_length(steps: i128, is_empty: bool) -> Result<i64> {
    let length_max = (VALUE_BYTES_MAX / size_of::<i64>()) as i128;
    if !is_empty && steps >= length_max {
        return Err(Error::new(
            sqlstate::PROGRAM_LIMIT_EXCEEDED,
            format!("value is too large: this use of generate_series is limited to {length_max} values"),
        ));
    }
    Ok(if is_empty { 0 } else { steps as i64 + 1 })
}

fn zero_step() -> Error {
    Error::new(sqlstate::INVALID_PARAMETER_VALUE, "step size cannot equal zero")
}

fn integer_series<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let start = i128::from(call.int(0)?);
    let stop = i128::from(call.int(1)?);
    let step = i128::from(call.int(2).unwrap_or(1));
    let steps = (stop - start).checked_div(step).ok_or_else(zero_step)?;
    let length = series_length(steps, (stop - start).signum() == -step.signum())?;
    Ok(Value::Array((0..length).map(|index| Value::Int((start + i128::from(index) * step) as i64)).collect()))
}

fn numeric_series<'a>(call: &Call<'a>) -> Result<Value<'a>> {
    let (start, step) = (call.numeric(0)?, call.numeric(2).cloned().unwrap_or_else(|_| 1.into()));
    let span = call.numeric(1)? - start;
    let steps = crate::number::round_decimal(&quotient(&span, &step, 0).map_err(|_| zero_step())?, Int8)?;
    let length = series_length(steps.into(), span.signum() == -step.signum())?;
    Ok(Value::Array((0..length).map(|index| Value::Numeric(start + &step * BigDecimal::from(index))).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotients_have_the_scale_of_postgres() {
        for (dividend, divisor, expected) in [
            ("63", "1449", "0.04347826086956521739"),
            ("21", "6", "3.5000000000000000"),
            ("2", "3", "0.66666666666666666667"),
            ("-100000", "3", "-33333.333333333333"),
            ("0", "7", "0.00000000000000000000"),
        ] {
            let found = divide(&dividend.parse().unwrap(), &divisor.parse().unwrap()).unwrap();
            assert_eq!(found.to_plain_string(), expected);
        }
    }
}
