//! Converts property values to the numeric column types, and records which of those types hold all of a property's
//! values.
//!
//! | Type | Holds, as a JSON number or as a string that contains exactly such a number |
//! |---|---|
//! | `Int` | 64-bit signed integers |
//! | `Decimal` | Integers of up to [`DECIMAL_DIGITS_MAX`] digits |
//! | `Float` | Numbers with a fraction or exponent, as the nearest float, and integers that a float can represent |
//!
//! An integer is never rounded, because it may be an id. `"007"` is not a JSON number, so it is never converted.

use galoo_proto::record;

use super::{ColumnType, Kinds, Property, exact_float};

/// The maximum digits of an integer in a decimal column. A 128-bit sum of 2^33 such integers cannot overflow.
pub const DECIMAL_DIGITS_MAX: u32 = 28;
/// The magnitude from which [`Property::parse`] may return an integer as a float: 2^63.
const INT_END: f64 = 9_223_372_036_854_775_808.0;

// The bits of `Profile::fits`. They are persisted.
const FITS_INT: u8 = 1;
const FITS_DECIMAL: u8 = 2;
const FITS_FLOAT: u8 = 4;
/// Every value is a number or looks like one, as `"007"` does.
const FITS_DIGITS: u8 = 8;
const FITS_ALL: u8 = 15;
/// The persisted bit of `Profile::has_numeric_string`.
const NUMERIC_STRING: u32 = 1 << 12;

/// The kinds of a property's values, and the numeric types that hold all of them.
///
/// ```text
/// bits 0-7    the kinds
/// bits 8-11   the types that hold every value although the kinds do not imply it (since shard format 11)
/// bit 12      some value is a string that contains a number (since shard format 11)
/// ```
///
/// Release 0.1.0 wrote only the kinds, so its strings and inexact numbers fit no numeric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The union of the values' kinds.
    pub kinds: Kinds,
    fits: u8,
    has_numeric_string: bool,
}

impl Default for Profile {
    fn default() -> Self {
        Kinds::default().into()
    }
}

impl From<Kinds> for Profile {
    fn from(kinds: Kinds) -> Self {
        Self { kinds, fits: implied(kinds), has_numeric_string: false }
    }
}

/// Returns the types that hold every possible value of these kinds.
fn implied(kinds: Kinds) -> u8 {
    let numbers = ColumnType::Int.kinds().with(Kinds::FLOAT).with(Kinds::NUMBER);
    let within = |others: Kinds, fits: u8| if kinds.within(others) { fits } else { 0 };
    within(ColumnType::Int.kinds(), FITS_INT | FITS_DECIMAL)
        | within(ColumnType::Float.kinds(), FITS_FLOAT)
        | within(numbers, FITS_DIGITS)
}

impl Profile {
    /// Returns the profile of one value, whose JSON text is `raw`.
    pub(crate) fn of(value: &Property<'_>, raw: &str) -> Self {
        let Self { kinds, fits, .. } = value.kind().into();
        let digits = raw.trim_matches('"');
        if fits == FITS_ALL || !digits.starts_with(|first| matches!(first, '0'..='9' | '-')) {
            return kinds.into();
        }
        let bit = |holds: bool, bit: u8| if holds { bit } else { 0 };
        let is_int = value.as_int().is_some();
        let is_float = value.as_float().is_some();
        let is_decimal = value.as_decimal().is_some() && is_integer(digits);
        let (integer_part, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
        let looks_numeric = is_float || is_integer(integer_part) && is_digits(fraction);
        let more = bit(is_int, FITS_INT) | bit(is_decimal, FITS_DECIMAL) | bit(is_float, FITS_FLOAT);
        Self {
            kinds,
            fits: fits | more | bit(looks_numeric, FITS_DIGITS),
            has_numeric_string: kinds == Kinds::STRING && more != 0,
        }
    }

    /// Decodes the `kinds` field of a command or a catalog row.
    pub fn from_bits(bits: u32) -> Self {
        let kinds = Kinds(bits as u8);
        Self {
            kinds,
            fits: implied(kinds) | ((bits >> 8) as u8 & FITS_ALL),
            has_numeric_string: bits & NUMERIC_STRING != 0,
        }
    }

    /// Returns the profile of the values that a property had at its last [recount](crate::shard::recount), or has got
    /// since.
    pub(crate) fn live(property: &record::Property) -> Self {
        Self::from_bits(property.live_kinds.unwrap_or(property.kinds))
    }

    /// Returns whether the column is text although some values are numbers or booleans.
    pub fn is_mixed(self) -> bool {
        self.column_type() == ColumnType::Text && !self.kinds.within(ColumnType::Text.kinds().with(Kinds::NESTED))
    }

    /// Given the profile of all values that were ever written, returns the one that decides the column type. Only a
    /// mixed column follows its `live` values.
    pub fn or_live(self, live: Self) -> Self {
        if self.is_mixed() && !live.kinds.within(Kinds::NULL) { live } else { self }
    }

    /// Encodes the `kinds` field of a command or a catalog row.
    pub fn bits(self) -> u32 {
        let numeric_string = if self.has_numeric_string { NUMERIC_STRING } else { 0 };
        u32::from(self.kinds.0) | (u32::from(self.fits & !implied(self.kinds)) << 8) | numeric_string
    }

    /// Returns the profile of the values of both.
    pub fn with(self, other: Self) -> Self {
        Self {
            kinds: self.kinds.with(other.kinds),
            fits: self.fits & other.fits,
            has_numeric_string: self.has_numeric_string || other.has_numeric_string,
        }
    }

    /// Returns the column type of an undeclared property. A property that has only strings is text, because ids, postal
    /// codes and versions look like numbers too.
    pub fn column_type(self) -> ColumnType {
        if self.kinds.within(ColumnType::Text.kinds()) {
            ColumnType::Text
        } else if self.fits & FITS_INT != 0 {
            ColumnType::Int
        } else if self.fits & FITS_DECIMAL != 0 {
            ColumnType::Decimal
        } else if self.fits & FITS_FLOAT != 0 {
            ColumnType::Float
        } else {
            self.kinds.column_type()
        }
    }

    /// Returns whether some values are numbers, or all values look like numbers.
    pub fn has_numbers(self) -> bool {
        let others = Kinds::NULL.with(Kinds::BOOL).with(Kinds::STRING).with(Kinds::NESTED);
        !self.kinds.within(others) || self.fits & FITS_DIGITS != 0 && !self.kinds.within(Kinds::NULL)
    }

    /// Returns whether a numeric column is known to get values through a conversion. Words, which a declared column can
    /// have, are never converted.
    pub fn needs_conversion(self, column_type: ColumnType) -> bool {
        let others = Kinds::BOOL.with(Kinds::NESTED).with(Kinds::STRING);
        self.has_numeric_string || !self.kinds.within(column_type.kinds().with(others))
    }

    /// Returns whether every value is known to be a 64-bit integer.
    pub fn fits_int(self) -> bool {
        self.fits & FITS_INT != 0
    }

    /// Returns whether some value may neither be a number nor look like one.
    pub fn has_non_numbers(self) -> bool {
        self.fits & FITS_DIGITS == 0
    }

    /// Returns whether a column of this type is known to hold every value.
    pub fn fits(self, column_type: ColumnType) -> bool {
        match column_type {
            ColumnType::Bool => self.kinds.within(ColumnType::Bool.kinds()),
            ColumnType::Int => self.fits & FITS_INT != 0,
            ColumnType::Decimal => self.fits & FITS_DECIMAL != 0,
            ColumnType::Float => self.fits & FITS_FLOAT != 0,
            ColumnType::Text => true,
        }
    }

    /// Returns the type in which to read the numbers of a property that also has other values. It is `Int` only if all
    /// its numbers are integers.
    pub fn number_type(self) -> ColumnType {
        let has_only_integers = !self.has_numeric_string && self.kinds.0 & (Kinds::FLOAT.0 | Kinds::NUMBER.0) == 0;
        if self.fits_int() || has_only_integers { ColumnType::Int } else { ColumnType::Float }
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_integer(text: &str) -> bool {
    is_digits(text.strip_prefix('-').unwrap_or(text))
}

/// Parses a string's content if it is a number in JSON syntax.
fn number_in(text: &str) -> Option<Property<'_>> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (integer_part, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let is_number = is_digits(integer_part)
        && (integer_part == "0" || !integer_part.starts_with('0'))
        && is_digits(fraction)
        && is_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent));
    is_number.then(|| Property::number(text))
}

/// Converts an integer to a float if the float's exact value or its shortest decimal form equals the integer.
pub fn int_as_float(int: i64) -> Option<f64> {
    exact_float(int).or_else(|| {
        let float = int as f64;
        (float as i128 == i128::from(int) || float.to_string().parse() == Ok(int)).then_some(float)
    })
}

impl Property<'_> {
    /// Returns the value in an integer column, or `None` if it does not fit.
    pub fn as_int(&self) -> Option<i64> {
        match self {
            Self::Int(int) => Some(*int),
            Self::String(text) => number_in(text)?.as_int(),
            _ => None,
        }
    }

    /// Returns the value in a decimal column, or `None` if it does not fit.
    pub fn as_decimal(&self) -> Option<i128> {
        let int: i128 = match self {
            Self::Int(int) => (*int).into(),
            // The shortest decimal form of the float is the number that was written, such as 10000000000000000000.
            Self::Float(float) if float.abs() >= INT_END => float.to_string().parse().ok()?,
            Self::Json(raw) => raw.parse().ok()?,
            Self::String(text) => number_in(text)?.as_decimal()?,
            _ => return None,
        };
        (int.unsigned_abs() < 10_u128.pow(DECIMAL_DIGITS_MAX)).then_some(int)
    }

    /// Returns the value in a float column, or `None` if it does not fit.
    pub fn as_float(&self) -> Option<f64> {
        match self {
            Self::Int(int) => int_as_float(*int),
            Self::Float(float) => Some(*float),
            Self::Json(raw) => {
                let float = raw.parse::<f64>().ok().filter(|float| float.is_finite())?;
                (!is_integer(raw) || format!("{float:.0}") == *raw).then_some(float)
            }
            Self::String(text) => number_in(text)?.as_float(),
            Self::Null | Self::Bool(_) => None,
        }
    }

    /// Returns whether the value is not null in a column of this type.
    pub fn fits(&self, column_type: ColumnType) -> bool {
        match column_type {
            ColumnType::Bool => matches!(self, Self::Bool(_)),
            ColumnType::Int => self.as_int().is_some(),
            ColumnType::Decimal => self.as_decimal().is_some(),
            ColumnType::Float => self.as_float().is_some(),
            ColumnType::Text => *self != Self::Null,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn profile(values: &str) -> Profile {
        let of = |raw| Profile::of(&Property::parse(raw).expect("a value"), raw);
        values.split(' ').map(of).fold(Profile::default(), |all, profile| Profile::from_bits(all.with(profile).bits()))
    }

    #[test]
    fn numbers_in_any_spelling_give_a_numeric_column() {
        use ColumnType::{Bool, Decimal, Float, Int, Text};
        for (values, column_type, has_numbers) in [
            ("null", Text, false),
            ("true null", Bool, false),
            ("9.9900000000000002 100", Float, true),
            ("18446744073709551001 9001", Decimal, true),
            ("10000000000000000000 18446744073709551001 9007199254740993", Decimal, true),
            (r#""18446744073709551001" 1"#, Decimal, true),
            ("1e19 5", Float, true),
            ("12345678901234568 1.5", Float, true),
            (r#"900 "75" null"#, Int, true),
            (r#"900 "7.5""#, Float, true),
            (r#""900" "1.10" "007""#, Text, true),
            (r#""900" "axe""#, Text, false),
            (r#""2025-03-01""#, Text, false),
            (r#"900 "007""#, Text, true),
            (r#"900 "NaN""#, Text, true),
            (r#"900 """#, Text, true),
            ("9007199254740993 1.5", Text, true),
            ("1e999 1", Text, true),
            ("true 1", Text, true),
        ] {
            let profile = profile(values);
            assert_eq!((profile.column_type(), profile.has_numbers()), (column_type, has_numbers), "{values}");
        }
    }

    #[test]
    fn the_number_type_of_a_mixture_keeps_fractions() {
        use ColumnType::{Float, Int};
        for (values, number_type, fits) in [
            ("null", Int, true),
            (r#""5" "6""#, Int, true),
            (r#"5 "free" true"#, Int, false),
            (r#"5 4.99 "free""#, Float, false),
            (r#"5 "4.99" "free""#, Float, false),
        ] {
            let profile = profile(values);
            assert_eq!((profile.number_type(), profile.fits(number_type)), (number_type, fits), "{values}");
            assert_eq!(profile.has_non_numbers(), !fits, "{values}");
        }
    }

    #[test]
    fn values_that_were_not_classified_keep_a_column_text() {
        assert_eq!(profile("1 2.5 null").bits() >> 8, 0);
        for kinds in [Kinds::STRING, Kinds::NUMBER] {
            let released = Profile::from_bits(kinds.0.into());
            assert_eq!(released.with(profile(r#"1 "2""#)).column_type(), ColumnType::Text);
        }
    }
}
