//! JSON numbers as decimal digits. They are only printed and compared, which takes linear time in this form.

use std::iter::repeat_n;

use crate::{Error, Result, sqlstate};

/// PostgreSQL's limit on the digits before the decimal point.
const INTEGER_DIGITS_MAX: i64 = 131_072;

/// PostgreSQL's limit on the digits after the decimal point.
const SCALE_MAX: i64 = 16_383;

/// The number `0.digits * 10^point`.
pub(super) struct Decimal {
    is_negative: bool,
    /// ASCII digits without leading or trailing zeros. Empty for zero.
    digits: String,
    point: i64,
    /// The number of fractional digits that are displayed.
    scale: i64,
}

impl Decimal {
    /// Parses a valid JSON number.
    pub(super) fn parse(json: &str) -> Result<Self> {
        let overflow = || Error::new(sqlstate::NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format");
        let unsigned = json.trim_start_matches('-');
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let exponent = i64::from(exponent.parse::<i32>().map_err(|_| overflow())?);
        let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [integer, fraction].concat();
        let digits = all.trim_start_matches('0');
        let scale = fraction.len() as i64 - exponent;
        let point = if digits.is_empty() { 0 } else { digits.len() as i64 - scale };
        if point > INTEGER_DIGITS_MAX || scale > SCALE_MAX {
            return Err(overflow());
        }
        let is_negative = json.starts_with('-') && !digits.is_empty();
        Ok(Self { is_negative, digits: digits.trim_end_matches('0').to_owned(), point, scale: scale.max(0) })
    }

    /// Appends the number as `numeric` displays it.
    pub(super) fn write(&self, out: &mut String) {
        let count = |digits: i64| usize::try_from(digits).unwrap_or(0);
        let mut digits = repeat_n('0', count(-self.point)).chain(self.digits.chars()).chain(std::iter::repeat('0'));
        if self.is_negative {
            out.push('-');
        }
        if self.point <= 0 {
            out.push('0');
        }
        out.extend(digits.by_ref().take(count(self.point)));
        if self.scale > 0 {
            out.push('.');
            out.extend(digits.take(count(self.scale)));
        }
    }

    /// Returns bytes that sort like the number. No key is a prefix of another.
    pub(super) fn key(&self) -> Vec<u8> {
        if self.digits.is_empty() {
            return vec![1];
        }
        let point = ((self.point + SCALE_MAX) as u32).to_be_bytes();
        let magnitude = point.into_iter().chain(self.digits.bytes()).chain([0]);
        let (sign, mask) = if self.is_negative { (0, 0xff) } else { (2, 0) };
        [sign].into_iter().chain(magnitude.map(|byte| byte ^ mask)).collect()
    }
}
