//! A sink's filter.
//!
//! Storage compares a property only with constants of its own JSON type, but SQL converts `"75"` in a numeric
//! column. The sink therefore evaluates comparisons with numbers itself, and leaves the other predicates to storage.

use galoo_storage::{
    Result,
    properties::{self, Property},
    scan::{Condition, EventFilter, Scalar, Test},
};

/// The predicates that an event must satisfy, divided by who evaluates them.
pub(super) struct Filter {
    /// The predicates that storage evaluates.
    pub(super) pushed_down: EventFilter,
    /// The comparisons with numbers.
    numeric: Vec<Condition>,
}

impl Filter {
    pub(super) fn new(mut filter: EventFilter) -> Self {
        let (numeric, others): (Vec<_>, Vec<_>) = filter.conditions.into_iter().partition(is_numeric);
        filter.conditions = others;
        Self { pushed_down: filter, numeric }
    }

    /// Returns whether an event's properties satisfy the predicates that storage does not evaluate.
    pub(super) fn accepts(&self, json: &str) -> Result<bool> {
        if self.numeric.is_empty() {
            return Ok(true);
        }
        let mut values: Vec<Option<Property<'_>>> = vec![None; self.numeric.len()];
        for member in properties::members(json) {
            let (name, raw) = member?;
            for (condition, value) in self.numeric.iter().zip(&mut values) {
                if condition.property == name {
                    *value = Property::parse(raw).map(unquoted);
                }
            }
        }
        Ok(self.numeric.iter().zip(&values).all(|(condition, value)| condition.holds(value.as_ref())))
    }
}

fn is_numeric(condition: &Condition) -> bool {
    let is_number = |scalar: &Scalar| matches!(scalar, Scalar::Int(_) | Scalar::Float(_));
    match &condition.test {
        Test::Is(any) => any.iter().all(is_number),
        Test::IsNot(operand)
        | Test::Less(operand)
        | Test::AtMost(operand)
        | Test::Greater(operand)
        | Test::AtLeast(operand) => is_number(operand),
        Test::Exists | Test::Absent => false,
    }
}

/// Converts a string that a numeric column would hold to its number. Returns any other value unchanged.
fn unquoted(value: Property<'_>) -> Property<'_> {
    if !matches!(value, Property::String(_)) {
        return value;
    }
    if let Some(int) = value.as_int() {
        return Property::Int(int);
    }
    let float = value.as_float().or_else(|| value.as_decimal().map(|int| int as f64));
    float.map_or(value, Property::Float)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_number_is_compared_as_a_number() {
        let condition = |test| Condition { property: "n".to_owned(), test };
        let conditions = vec![condition(Test::Greater(Scalar::Int(10))), condition(Test::Exists)];
        let filter = Filter::new(EventFilter { conditions, ..EventFilter::default() });
        assert_eq!(filter.pushed_down.conditions, [condition(Test::Exists)]);
        let accepts = |value: &str| filter.accepts(&format!(r#"{{"m":99,"n":{value}}}"#)).unwrap();
        for value in ["75", "10.5", r#""75""#, r#""10.5""#, r#""18446744073709551615""#] {
            assert!(accepts(value), "{value}");
        }
        for value in ["10", r#""9""#, r#""075""#, r#""many""#, "null", "[75]"] {
            assert!(!accepts(value), "{value}");
        }
        assert!(!filter.accepts("{}").unwrap());
    }
}
