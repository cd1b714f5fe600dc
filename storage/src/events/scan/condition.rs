//! Scan predicates on event properties.

use std::cmp::Ordering;

use crate::{
    Result,
    properties::{self, Property},
};

/// A value that properties are compared with.
#[derive(Clone, Debug, PartialEq)]
pub enum Scalar {
    /// JSON null.
    Null,
    /// true or false.
    Bool(bool),
    /// An integer. It equals a float with the same numeric value.
    Int(i64),
    /// A float other than NaN.
    Float(f64),
    /// A string.
    String(String),
}

/// A test of a property's value.
///
/// Numbers compare exactly with numbers, and strings compare bytewise with strings. A comparison between different
/// kinds is false. A number that fits neither a 64-bit integer nor a float is compared as the nearest float.
#[derive(Clone, Debug, PartialEq)]
pub enum Test {
    /// The value equals one of these.
    Is(Vec<Scalar>),
    /// The property is present and its value does not equal this.
    IsNot(Scalar),
    /// The value is less than this.
    Less(Scalar),
    /// The value is less than or equal to this.
    AtMost(Scalar),
    /// The value is greater than this.
    Greater(Scalar),
    /// The value is greater than or equal to this.
    AtLeast(Scalar),
    /// The property is present, even if it is null.
    Exists,
    /// The property is absent.
    Absent,
}

impl Test {
    /// Returns whether any value between the inclusive bounds, which are of the same kind, may pass the test.
    pub(crate) fn may_pass_between(&self, least: &Property<'_>, most: &Property<'_>) -> bool {
        let is = |bound, scalar, takes: fn(Ordering) -> bool| compared(bound, scalar).is_some_and(takes);
        match self {
            Self::Is(any) => any
                .iter()
                .any(|candidate| is(least, candidate, Ordering::is_le) && is(most, candidate, Ordering::is_ge)),
            Self::Less(scalar) => is(least, scalar, Ordering::is_lt),
            Self::AtMost(scalar) => is(least, scalar, Ordering::is_le),
            Self::Greater(scalar) => is(most, scalar, Ordering::is_gt),
            Self::AtLeast(scalar) => is(most, scalar, Ordering::is_ge),
            Self::IsNot(_) | Self::Exists => true,
            Self::Absent => false,
        }
    }
}

/// A predicate on one property.
#[derive(Clone, Debug, PartialEq)]
pub struct Condition {
    /// The property's name.
    pub property: String,
    /// The test that its value must pass.
    pub test: Test,
}

impl Condition {
    /// Returns whether the condition holds for `value`, which is `None` if the event lacks the property.
    pub fn holds(&self, value: Option<&Property<'_>>) -> bool {
        let Some(value) = value else { return self.test == Test::Absent };
        let is = |scalar: &Scalar, takes: fn(Ordering) -> bool| compared(value, scalar).is_some_and(takes);
        match &self.test {
            Test::Is(any) => any.iter().any(|scalar| is(scalar, Ordering::is_eq)),
            Test::IsNot(scalar) => !is(scalar, Ordering::is_eq),
            Test::Less(scalar) => is(scalar, Ordering::is_lt),
            Test::AtMost(scalar) => is(scalar, Ordering::is_le),
            Test::Greater(scalar) => is(scalar, Ordering::is_gt),
            Test::AtLeast(scalar) => is(scalar, Ordering::is_ge),
            Test::Exists => true,
            Test::Absent => false,
        }
    }
}

/// Returns whether an event's properties satisfy all conditions.
pub(crate) fn all_hold(conditions: &[Condition], json: &str) -> Result<bool> {
    let mut values: Vec<Option<Property<'_>>> = vec![None; conditions.len()];
    for member in properties::members(json) {
        let (name, raw) = member?;
        for (condition, value) in conditions.iter().zip(&mut values) {
            if condition.property == name {
                *value = Property::parse(raw);
            }
        }
    }
    Ok(conditions.iter().zip(&values).all(|(condition, value)| condition.holds(value.as_ref())))
}

/// Compares a value with a scalar. Returns `None` if their kinds are not comparable.
fn compared(value: &Property<'_>, scalar: &Scalar) -> Option<Ordering> {
    let of_float = |value: f64| match scalar {
        Scalar::Int(int) => Some(int_to_float(*int, value)?.reverse()),
        Scalar::Float(float) => value.partial_cmp(float),
        _ => None,
    };
    match (value, scalar) {
        (Property::Null, Scalar::Null) => Some(Ordering::Equal),
        (Property::Bool(value), Scalar::Bool(bool)) => Some(value.cmp(bool)),
        (Property::String(value), Scalar::String(text)) => Some(value.as_ref().cmp(text)),
        (Property::Int(value), Scalar::Int(int)) => Some(value.cmp(int)),
        (Property::Int(value), Scalar::Float(float)) => int_to_float(*value, *float),
        (Property::Float(value), _) => of_float(*value),
        (Property::Json(text), _) => of_float(text.parse().ok()?),
        _ => None,
    }
}

/// Compares an integer with a float exactly, without rounding either.
#[expect(clippy::cast_possible_truncation, reason = "the whole part is within 64 bits there")]
fn int_to_float(int: i64, float: f64) -> Option<Ordering> {
    const END: f64 = 9_223_372_036_854_775_808.0;
    if float.is_nan() {
        None
    } else if float >= END {
        Some(Ordering::Less)
    } else if float < -END {
        Some(Ordering::Greater)
    } else {
        let integer_part = float.trunc();
        Some(int.cmp(&(integer_part as i64)).then(0.0.partial_cmp(&(float - integer_part))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(json: &str, test: Test) -> bool {
        all_hold(&[Condition { property: "x".into(), test }], json).expect("parses")
    }

    #[test]
    fn values_are_compared_with_their_kind() {
        let text = |text: &str| Scalar::String(text.to_owned());
        for (value, test, expected) in [
            ("5", Test::Is(vec![Scalar::Int(5)]), true),
            ("5.0", Test::Is(vec![Scalar::Int(5)]), true),
            ("5", Test::Is(vec![text("5"), Scalar::Float(5.0)]), true),
            ("\"5\"", Test::Is(vec![Scalar::Int(5)]), false),
            ("null", Test::Is(vec![Scalar::Null]), true),
            ("null", Test::Less(Scalar::Int(9)), false),
            ("\"b\"", Test::Greater(text("a")), true),
            ("\"a\"", Test::AtLeast(text("a")), true),
            ("true", Test::IsNot(Scalar::Bool(true)), false),
            ("true", Test::IsNot(Scalar::Int(1)), true),
            ("9007199254740993", Test::Greater(Scalar::Float(9_007_199_254_740_992.0)), true),
            ("-7", Test::AtMost(Scalar::Float(-6.5)), true),
            ("-6", Test::AtMost(Scalar::Float(-6.5)), false),
            ("9223372036854775807", Test::Less(Scalar::Float(9_223_372_036_854_775_808.0)), true),
            ("123456789012345678901234567890", Test::Greater(Scalar::Int(i64::MAX)), true),
            ("[1]", Test::Is(vec![Scalar::Int(1)]), false),
            ("[1]", Test::Exists, true),
            ("null", Test::Exists, true),
            ("1", Test::Absent, false),
        ] {
            let json = format!(r#"{{"y":0,"x":{value}}}"#);
            assert_eq!(holds(&json, test.clone()), expected, "{value} {test:?}");
        }
        for (test, expected) in [
            (Test::Absent, true),
            (Test::Exists, false),
            (Test::IsNot(Scalar::Int(1)), false),
            (Test::Is(vec![]), false),
        ] {
            assert_eq!(holds(r#"{"y":0}"#, test.clone()), expected, "{test:?}");
            assert_eq!(holds("", test), expected);
        }
    }
}
