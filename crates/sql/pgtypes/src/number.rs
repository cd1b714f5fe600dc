//! Text forms of numbers, and conversions between number types.

use std::num::IntErrorKind;

use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive};

use crate::{Error, Result, Type, sqlstate};

/// Maximum length of a `numeric` literal, and maximum magnitude of its exponent.
const NUMERIC_DIGITS_MAX: usize = 1_000;

/// Parses an integer of the type `to`.
pub(crate) fn parse_integer(text: &str, to: Type) -> Result<i64> {
    let too_large = || {
        Error::new(
            sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
            format!("value \"{}\" is out of range for type {to}", text.trim_ascii()),
        )
    };
    match text.trim_ascii().parse::<i64>() {
        Ok(value) => narrow(value, to).map_err(|_| too_large()),
        Err(error)
            if matches!(error.kind(), IntErrorKind::PosOverflow | IntErrorKind::NegOverflow)
                && text.len() <= NUMERIC_DIGITS_MAX =>
        {
            Err(too_large())
        }
        Err(_) => Err(Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, &to.to_string(), text)),
    }
}

/// Checks that an integer fits the type `to`.
pub(crate) fn narrow(value: i64, to: Type) -> Result<i64> {
    let fits = match to {
        Type::Int2 => i16::try_from(value).is_ok(),
        Type::Int4 => i32::try_from(value).is_ok(),
        _ => true,
    };
    if fits { Ok(value) } else { Err(Error::out_of_range(&to.to_string())) }
}

/// Parses a `real` or `double precision`.
pub(crate) fn parse_float(text: &str, to: Type) -> Result<f64> {
    let number = text.trim_ascii();
    let value = if to == Type::Float4 { number.parse::<f32>().map(f64::from) } else { number.parse() };
    let value =
        value.map_err(|_| Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, &to.to_string(), text))?;
    let has_digits = || number.bytes().take_while(|byte| !b"eE".contains(byte)).any(|byte| matches!(byte, b'1'..=b'9'));
    if (value.is_infinite() || value == 0.0) && has_digits() {
        return Err(Error::new(
            sqlstate::NUMERIC_VALUE_OUT_OF_RANGE,
            format!("\"{number:.200}\" is out of range for type {to}"),
        ));
    }
    Ok(canonical_nan(value))
}

/// Returns `value`, or the positive NaN for any NaN. Arrow orders floats by their bits, so the negative NaN that a
/// processor computes would be less than every number, and differ from the constant.
pub fn canonical_nan(value: f64) -> f64 {
    if value.is_nan() { f64::NAN } else { value }
}

/// Parses a `numeric`. The result's scale is not negative.
pub(crate) fn parse_numeric(text: &str) -> Result<BigDecimal> {
    let number = text.trim_ascii();
    // Floats have the same grammar, and the decimal parser accepts more.
    let float: f64 =
        number.parse().map_err(|_| Error::invalid_input(sqlstate::INVALID_TEXT_REPRESENTATION, "numeric", text))?;
    if !number.bytes().any(|byte| byte.is_ascii_digit()) {
        return Err(not_finite(float));
    }
    let overflow = || Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format");
    let value = (number.len() <= NUMERIC_DIGITS_MAX).then(|| number.parse::<BigDecimal>().ok()).flatten();
    let value = value.filter(|value| value.fractional_digit_count().unsigned_abs() <= NUMERIC_DIGITS_MAX as u64);
    value.map(without_exponent).ok_or_else(overflow)
}

fn not_finite(value: f64) -> Error {
    Error::unsupported(format!("{} as a numeric value", format_float(value, Type::Float8)))
        .with_hint("use double precision")
}

/// Returns the same number with a scale that is not negative.
pub(crate) fn without_exponent(value: BigDecimal) -> BigDecimal {
    if value.fractional_digit_count() < 0 { value.with_scale(0) } else { value }
}

/// Rounds to `scale` fractional digits, with ties away from zero.
pub(crate) fn round(value: &BigDecimal, scale: i64) -> BigDecimal {
    without_exponent(value.with_scale_round(scale, RoundingMode::HalfUp))
}

/// Formats a float with the fewest digits that identify it.
pub(crate) fn format_float(value: f64, of: Type) -> String {
    if !value.is_finite() {
        return if value.is_nan() {
            "NaN"
        } else if value > 0.0 {
            "Infinity"
        } else {
            "-Infinity"
        }
        .to_owned();
    }
    let is_real = of == Type::Float4;
    if value == 0.0 || (1e-4..if is_real { 1e6 } else { 1e15 }).contains(&value.abs()) {
        return if is_real { (value as f32).to_string() } else { value.to_string() };
    }
    let text = if is_real { format!("{:e}", value as f32) } else { format!("{value:e}") };
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    match exponent.strip_prefix('-') {
        // The nearest `real` to 0.0001 is slightly smaller.
        Some("4") => (value as f32).to_string(),
        Some(exponent) => format!("{digits}e-{exponent:0>2}"),
        None => format!("{digits}e+{exponent:0>2}"),
    }
}

/// Returns the shortest decimal that identifies a float, or with `digits` the float's leading significant digits.
pub(crate) fn decimal_of(value: f64, digits: Option<usize>) -> Result<BigDecimal> {
    let text = digits.map_or_else(|| format!("{value:e}"), |digits| format!("{value:.0$e}", digits - 1));
    text.parse::<BigDecimal>().map(|value| without_exponent(value.normalized())).map_err(|_| not_finite(value))
}

/// Returns the float that is nearest to a decimal.
pub(crate) fn float_of(value: &BigDecimal) -> Result<f64> {
    // The decimal's own conversion does not always round correctly.
    let (digits, scale) = value.as_bigint_and_scale();
    let float = format!("{digits}e{}", -scale).parse::<f64>().ok().filter(|float| float.is_finite());
    float.ok_or_else(|| Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow"))
}

/// Rounds a float to an integer of the type `to`, with ties to even.
pub(crate) fn round_float(value: f64, to: Type) -> Result<i64> {
    let rounded = value.round_ties_even();
    if !(i64::MIN as f64..i64::MAX as f64).contains(&rounded) {
        return Err(Error::out_of_range(&to.to_string()));
    }
    narrow(rounded as i64, to)
}

/// Rounds a decimal to an integer of the type `to`, with ties away from zero.
pub(crate) fn round_decimal(value: &BigDecimal, to: Type) -> Result<i64> {
    narrow(round(value, 0).to_i64().ok_or_else(|| Error::out_of_range(&to.to_string()))?, to)
}

/// Rounds a float to the precision of the type `to`.
pub(crate) fn narrow_float(value: f64, to: Type) -> Result<f64> {
    let narrow = if to == Type::Float4 { f64::from(value as f32) } else { value };
    if narrow.is_infinite() && value.is_finite() {
        return Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow"));
    }
    if narrow == 0.0 && value != 0.0 {
        return Err(Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow"));
    }
    Ok(canonical_nan(narrow))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_are_formatted_as_in_postgres() {
        for (value, text) in
            [(100.0, "100"), (1e15, "1e+15"), (1.5e-5, "1.5e-05"), (0.0001, "0.0001"), (-0.0, "-0"), (1e100, "1e+100")]
        {
            assert_eq!(format_float(value, Type::Float8), text);
        }
        assert_eq!(format_float(f64::from(0.0001_f32), Type::Float4), "0.0001");
        assert_eq!(format_float(f64::from(1_234_567_f32), Type::Float4), "1.234567e+06");
    }

    #[test]
    fn invalid_numbers_have_the_codes_of_postgres() {
        assert_eq!(parse_integer(" +12 ", Type::Int2), Ok(12));
        assert_eq!(parse_integer("1.5", Type::Int4).unwrap_err().code, "22P02");
        assert_eq!(parse_integer("2147483648", Type::Int4).unwrap_err().code, "22003");
        assert_eq!(parse_float("1e400", Type::Float8).unwrap_err().code, "22003");
        assert_eq!(parse_numeric("1e999999999").unwrap_err().code, "22003");
        assert_eq!(parse_numeric("NaN").unwrap_err().code, "0A000");
        assert_eq!(parse_numeric("1.50e1").unwrap().to_plain_string(), "15.0");
        assert_eq!(round_float(9.3e18, Type::Int8).unwrap_err().code, "22003");
    }
}
