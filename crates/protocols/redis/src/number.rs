//! Parses and formats numbers as Redis does.

use bigdecimal::num_bigint::{BigInt, BigUint, Sign};
use bytes::Bytes;

/// Maximum length of a number's text, as in Redis.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;

/// Parses a canonical 64-bit integer: no `+`, spaces, leading zeros or `-0`. It formats back to the same bytes.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] => Some(0),
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] if text.len() <= 20 => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Parses a score or an increment. Accepts `inf` with a sign, and rejects NaN, spaces, overflow and underflow to zero.
pub(crate) fn parse_double(text: &[u8]) -> Option<f64> {
    let value = parse_double_bound(text)?;
    let mantissa = text.split(|byte| matches!(byte, b'e' | b'E')).next()?;
    let is_out_of_range = (value.is_infinite() || value == 0.0) && mantissa.iter().any(|b| matches!(b, b'1'..=b'9'));
    (!is_out_of_range).then_some(value)
}

/// Parses a bound of a score range, without its `(`. Unlike [`parse_double`], it rounds to infinity and to zero.
pub(crate) fn parse_double_bound(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|value: &f64| !value.is_nan())
}

/// Formats a score with the fewest digits that parse back to it, in Redis's notation.
pub(crate) fn format_double(value: f64) -> String {
    if value.is_nan() {
        return "nan".into();
    }
    if value.is_infinite() || value == 0.0 {
        return value.to_string();
    }
    if value.fract() == 0.0 && value.abs() <= (i64::MAX / 2) as f64 {
        return (value as i64).to_string();
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let last_digit = exponent - (digits - 1);
    let is_plain = if last_digit >= 0 { exponent < digits + 7 } else { last_digit > -7 || exponent.abs() < 4 };
    if is_plain { value.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// An x87 extended-precision number, in which Redis computes `INCRBYFLOAT` and `HINCRBYFLOAT`.
///
/// With `f64`, 0.1 + 0.2 would be 0.30000000000000004 instead of Redis's 0.3.
#[derive(Clone, Debug)]
pub(crate) enum LongDouble {
    /// `mantissa * 2^exponent`, where the mantissa has at most 64 significant bits.
    Finite { mantissa: BigInt, exponent: i64 },
    /// An infinity of either sign.
    Infinite,
}

/// Divides, rounding half to even.
fn divide(numerator: &BigUint, denominator: &BigUint) -> BigUint {
    let (quotient, twice_rest) = (numerator / denominator, (numerator % denominator) << 1_u8);
    let rounds_up = twice_rest > *denominator || (twice_rest == *denominator && quotient.bit(0));
    quotient + u8::from(rounds_up)
}

/// Returns the numerator and denominator of `numerator / denominator * 2^shift`.
fn scale(numerator: &BigUint, denominator: &BigUint, shift: i64) -> (BigUint, BigUint) {
    (numerator << shift.max(0), denominator << (-shift).max(0))
}

impl LongDouble {
    /// Parses a decimal number or an infinity. Rejects NaN, spaces, overflow and underflow.
    pub fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let sign = if parse_double_bound(text)?.is_sign_negative() { Sign::Minus } else { Sign::Plus };
        let text = str::from_utf8(text).ok()?.trim_start_matches(['+', '-']);
        if text.starts_with(['i', 'I']) {
            return Some(Self::Infinite);
        }
        let (digits, power) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let digits: BigUint = [integer, fraction].concat().parse().ok()?;
        if digits.bits() == 0 {
            return Some(Self::Finite { mantissa: BigInt::ZERO, exponent: 0 });
        }
        let power = i64::from(power.parse::<i16>().ok()?) - fraction.len() as i64;
        let ten_to = |power: i64| BigUint::from(10_u8).pow(power.max(0) as u32);
        Self::round(sign, &(digits * ten_to(power)), &ten_to(-power), 0)
    }

    /// Rounds `numerator / denominator * 2^exponent` to 64 bits. Returns `None` if it is out of range.
    fn round(sign: Sign, numerator: &BigUint, denominator: &BigUint, exponent: i64) -> Option<Self> {
        let mut shift = 64 + denominator.bits() as i64 - numerator.bits() as i64;
        let (top, bottom) = scale(numerator, denominator, shift);
        if (top / bottom).bits() > 64 {
            shift -= 1;
        }
        let (top, bottom) = scale(numerator, denominator, shift);
        let (mantissa, exponent) = (divide(&top, &bottom), exponent - shift);
        let is_in_range = mantissa.bits() == 0 || (-16_444..=16_384).contains(&(exponent + mantissa.bits() as i64));
        is_in_range.then(|| Self::Finite { mantissa: BigInt::from_biguint(sign, mantissa), exponent })
    }

    /// Returns whether the number is finite.
    pub fn is_finite(&self) -> bool {
        matches!(self, Self::Finite { .. })
    }

    /// Returns the text of `self + other`, with up to 17 decimals, or `None` if the sum is not finite.
    pub fn sum_text(&self, other: &Self) -> Option<Bytes> {
        let (Self::Finite { mantissa: a, exponent: a_exponent }, Self::Finite { mantissa: b, exponent: b_exponent }) =
            (self, other)
        else {
            return None;
        };
        let (low, denominator) = (*a_exponent.min(b_exponent), BigUint::from(1_u8));
        let sum = (a << (a_exponent - low)) + (b << (b_exponent - low));
        let Self::Finite { mantissa, exponent } = Self::round(sum.sign(), sum.magnitude(), &denominator, low)? else {
            return None;
        };
        let (top, bottom) = scale(&(mantissa.magnitude() * 10_u64.pow(17)), &denominator, exponent);
        let scaled = divide(&top, &bottom);
        let sign = if mantissa.sign() == Sign::Minus && scaled.bits() > 0 { "-" } else { "" };
        let digits = format!("{:0>18}", scaled.to_string());
        let (integer, fraction) = digits.split_at(digits.len() - 17);
        let fraction = fraction.trim_end_matches('0');
        Some(format!("{sign}{integer}{}{fraction}", if fraction.is_empty() { "" } else { "." }).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_integers_parse() {
        for text in ["0", "-1", "9223372036854775807", "-9223372036854775808"] {
            assert_eq!(parse_integer(text.as_bytes()).unwrap().to_string(), text);
        }
        for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "9223372036854775808"] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn doubles_have_redis_notation() {
        for text in ["0", "-0", "inf", "-inf", "1.5", "0.000001", "1e-7", "1e+20", "1.2345e+30", "4611686018427387904"]
        {
            assert_eq!(format_double(parse_double(text.as_bytes()).unwrap()), text);
        }
        for text in ["", "nan", " 1", "1e999", "1e-999", "1x"] {
            assert_eq!(parse_double(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn sums_have_extended_precision() {
        let parse = |text: &str| LongDouble::parse(text.as_bytes());
        let sum = |a, b| parse(a).unwrap().sum_text(&parse(b).unwrap());
        for (a, b, expected) in [
            ("0.1", "0.2", "0.3"),
            ("5.0e3", "2.0e2", "5200"),
            ("0", "1000.1", "1000.09999999999999998"),
            ("1.5", "-1.5", "0"),
            ("-.5", "0", "-0.5"),
            ("-1e-30", "0", "0"),
        ] {
            assert_eq!(sum(a, b).unwrap(), expected);
        }
        assert_eq!(sum("1e4932", "1e4932"), None);
        assert_eq!(sum("1", "inf"), None);
        assert!(parse("1e4933").is_none() && parse("1e-9999").is_none() && parse("1e99999999999").is_none());
    }
}
