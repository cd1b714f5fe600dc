//! Pure functions that apply a mutation to a cell's value and evaluate preconditions on it.
//!
//! Lists and sets are JSON arrays. Scalar elements are equal if they have the same value, regardless of spelling.
//! Objects and arrays are equal only if their text is identical.
//!
//! Since format 12, a float without a fraction counts as an integer, because some clients write 15 as 15.0.
//!
//! The error strings are stored in producers' outcome rows, so they are replicated state and change only with the
//! format.

mod merge_patch;

use std::{borrow::Cow, cmp::Ordering};

use galoo_proto::{
    Hlc,
    limits::LIST_BYTES_MAX,
    state::exact_integer,
    value::{IntRange, ListAppend, Mutation, RowGuard, Value, mutation::Change, precondition::Test, value::Kind},
};
use serde_json::value::RawValue;

use crate::properties::{Property, float_text, json_string};

/// Returns the wording of a problem at `format`.
fn worded(format: u32, current: &str, before_12: &str) -> String {
    if format >= 12 { current.to_owned() } else { before_12.to_owned() }
}

/// Returns a value as an integer, if it counts as one at `format`.
pub(crate) fn integer(value: Option<&Value>, format: u32) -> Option<i64> {
    value.filter(|value| format >= 12 || matches!(value.kind, Some(Kind::Int(_))))?.as_integer()
}

/// Returns the value after the mutation, or `None` if the mutation deletes it. An error is the text that follows the
/// cell's name in the rejection.
pub(crate) fn changed(value: Option<&Value>, mutation: &Mutation, format: u32) -> Result<Option<Value>, String> {
    Ok(match &mutation.change {
        Some(Change::Put(new)) => Some(new.clone()),
        Some(Change::Increment(by)) => Some(added(value, *by, mutation, format)?),
        Some(Change::Min(new)) => Some(extreme(value, new, Ordering::Less)?),
        Some(Change::Max(new)) => Some(extreme(value, new, Ordering::Greater)?),
        Some(Change::MergePatch(patch)) => {
            let text = merge_patch::apply(value.map_or("{}", json_text), json_text(patch))?;
            Some(Value { kind: Some(Kind::Json(text)) })
        }
        Some(Change::Append(ListAppend { value: new, elements_max })) => {
            let new = element(new.as_ref(), format)?;
            let mut list = elements(value, format)?;
            list.push(&new);
            let len_max = usize::try_from(*elements_max).ok().filter(|max| *max > 0).unwrap_or(usize::MAX);
            Some(array(&list[list.len().saturating_sub(len_max)..])?)
        }
        Some(Change::SetAdd(new)) => {
            let new = element(Some(new), format)?;
            let mut set = elements(value, format)?;
            let parsed = comparable(&new, format);
            if !set.iter().any(|member| is_same(member, &new, parsed.as_ref(), format)) {
                set.push(&new);
            }
            Some(array(&set)?)
        }
        Some(Change::SetRemove(removed)) => {
            let removed = element(Some(removed), format)?;
            let mut set = elements(value, format)?;
            let parsed = comparable(&removed, format);
            set.retain(|member| !is_same(member, &removed, parsed.as_ref(), format));
            Some(array(&set)?)
        }
        Some(Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_)) | None => None,
    })
}

/// Returns the plain increment that a mutation amounts to, if its own operand would mislead a leaderboard's sum: a
/// clamped increment adds only a part of it, and a `min` or `max` of the cell's own number adds nothing.
pub(super) fn as_increment(old: Option<&Value>, new: Option<&Value>, mutation: &Mutation) -> Option<Mutation> {
    let amount = |value: Option<&Value>| value.and_then(Value::as_integer).unwrap_or(0);
    let by = match &mutation.change {
        Some(Change::Increment(_)) if mutation.clamp => amount(new).saturating_sub(amount(old)),
        Some(Change::Min(operand) | Change::Max(operand)) if old == Some(operand) => 0,
        _ => return None,
    };
    Some(Mutation { change: Some(Change::Increment(by)), clamp: false, ..mutation.clone() })
}

fn added(value: Option<&Value>, by: i64, mutation: &Mutation, format: u32) -> Result<Value, String> {
    let old = match value {
        None => 0,
        Some(_) => integer(value, format).ok_or_else(|| worded(format, "is not an integer", "is no integer"))?,
    };
    let mut sum = i128::from(old) + i128::from(by);
    if mutation.clamp {
        sum = sum.max(mutation.floor.map_or(i128::MIN, i128::from));
        sum = sum.min(mutation.ceiling.map_or(i128::MAX, i128::from));
    }
    let new = i64::try_from(sum).map_err(|_| format!("is {old}; adding {by} overflows 64 bits"))?;
    if let Some(floor) = mutation.floor.filter(|floor| new < *floor) {
        return Err(format!("is {old}; adding {by} goes below the floor {floor}"));
    }
    if let Some(ceiling) = mutation.ceiling.filter(|ceiling| new > *ceiling) {
        return Err(format!("is {old}; adding {by} goes above the ceiling {ceiling}"));
    }
    Ok(Value { kind: Some(Kind::Int(new)) })
}

/// Returns `new` if the cell is absent or `new` compares to its number as `wanted`, and otherwise that number.
fn extreme(value: Option<&Value>, new: &Value, wanted: Ordering) -> Result<Value, String> {
    let Some(old) = value else { return Ok(new.clone()) };
    let order = compare(new, old).ok_or("is not a number")?;
    Ok(if order == wanted { new.clone() } else { old.clone() })
}

/// Compares two numbers exactly. Returns `None` if either value is NaN or not a number.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    // An integer beyond 2^53 is rounded as a float, so a tie is decided in 128 bits.
    let mixed = |int: i64, float: f64| {
        (int as f64).partial_cmp(&float).map(|order| order.then(i128::from(int).cmp(&(float as i128))))
    };
    match (left.kind.as_ref()?, right.kind.as_ref()?) {
        (Kind::Int(left), Kind::Int(right)) => Some(left.cmp(right)),
        (Kind::Float(left), Kind::Float(right)) => left.partial_cmp(right),
        (Kind::Int(left), Kind::Float(right)) => mixed(*left, *right),
        (Kind::Float(left), Kind::Int(right)) => mixed(*right, *left).map(Ordering::reverse),
        _ => None,
    }
}

/// Returns the text of a JSON value. For any other kind it is empty, which is not valid JSON.
fn json_text(value: &Value) -> &str {
    if let Some(Kind::Json(text)) = &value.kind { text.as_str() } else { "" }
}

/// Returns the elements of a list or set as JSON text, so that numbers keep all their digits.
fn elements(value: Option<&Value>, format: u32) -> Result<Vec<&str>, String> {
    let Some(value) = value else { return Ok(Vec::new()) };
    let elements: Vec<&RawValue> = serde_json::from_str(json_text(value))
        .map_err(|_| worded(format, "is not a JSON array", "is no JSON array"))?;
    Ok(elements.into_iter().map(RawValue::get).collect())
}

fn element(value: Option<&Value>, format: u32) -> Result<Cow<'_, str>, String> {
    Ok(match value.and_then(|value| value.kind.as_ref()) {
        Some(Kind::Null(_)) => "null".into(),
        Some(Kind::Bool(value)) => value.to_string().into(),
        Some(Kind::Int(value)) => value.to_string().into(),
        Some(Kind::Float(value)) if value.is_finite() => float_text(*value).into(),
        Some(Kind::String(text)) => json_string(text).into(),
        Some(Kind::Json(text)) => {
            let element: &RawValue = serde_json::from_str(text)
                .map_err(|error| format!("{}: {error}", worded(format, "cannot hold invalid JSON", "takes JSON")))?;
            element.get().into()
        }
        Some(Kind::Float(_) | Kind::Bytes(_)) | None => {
            let problem = "is a JSON array, which cannot hold bytes, NaN or an infinity";
            return Err(worded(format, problem, "takes what JSON can say"));
        }
    })
}

/// Parses an element of a set for a comparison. Returns `None` if it is not valid Unicode.
fn comparable(element: &str, format: u32) -> Option<Property<'_>> {
    Some(match Property::parse(element)? {
        Property::Float(float) if format >= 12 => exact_integer(float).map_or(Property::Float(float), Property::Int),
        other => other,
    })
}

/// Returns whether two elements are equal. `parsed` is the [`comparable`] form of `other`.
fn is_same(member: &str, other: &str, parsed: Option<&Property<'_>>, format: u32) -> bool {
    member == other || (parsed.is_some() && comparable(member, format).as_ref() == parsed)
}

fn array(elements: &[&str]) -> Result<Value, String> {
    let text = format!("[{}]", elements.join(","));
    if text.len() > LIST_BYTES_MAX {
        return Err(format!("would have {} bytes; the limit of a list or set is {LIST_BYTES_MAX}", text.len()));
    }
    Ok(Value { kind: Some(Kind::Json(text)) })
}

/// Evaluates a test on a cell or a row, whose `version` is 0 if it is absent. If the test fails, returns the text that
/// follows the name in the rejection.
pub(crate) fn failure(test: Option<&Test>, value: Option<&Value>, version: u64, format: u32) -> Option<String> {
    match test {
        Some(Test::Equals(expected)) => {
            let is_same_integer =
                integer(value, format).is_some_and(|int| Some(int) == integer(Some(expected), format));
            (value != Some(expected) && !is_same_integer)
                .then(|| worded(format, "does not have the expected value", "is not as expected"))
        }
        None | Some(Test::Absent(_)) => (version != 0).then(|| worded(format, "already exists", "is there")),
        Some(Test::Exists(_)) => (version == 0).then(|| worded(format, "does not exist", "is not there")),
        Some(
            Test::Version(expected) | Test::LastWrite(expected) | Test::Guard(RowGuard { last_write: expected, .. }),
        ) => (version != *expected).then(|| {
            if format >= 12 {
                format!("has version {version}, not {expected}")
            } else {
                format!("has version {}, not {}", Hlc(version), Hlc(*expected))
            }
        }),
        Some(Test::Within(range)) => {
            outside(value, range, format).map(|problem| worded(format, &problem, "is no integer in the range"))
        }
    }
}

/// Returns whether two values are the same, counting 15.0 as 15, and NaN as itself.
pub(super) fn is_unchanged(old: &Value, new: &Value) -> bool {
    match (&old.kind, &new.kind) {
        (Some(Kind::Float(old)), Some(Kind::Float(new))) if old.is_nan() => new.is_nan(),
        _ => old == new || compare(old, new) == Some(Ordering::Equal),
    }
}

/// Returns the problem unless `value` is an integer within `range`, which includes both ends.
fn outside(value: Option<&Value>, range: &IntRange, format: u32) -> Option<String> {
    match (integer(value, format), range.min, range.max) {
        (None, ..) if value.is_none() => Some("does not exist".to_owned()),
        (None, ..) => Some("is not an integer".to_owned()),
        (Some(int), Some(min), _) if int < min => Some(format!("is {int}, below the minimum {min}")),
        (Some(int), _, Some(max)) if int > max => Some(format!("is {int}, above the maximum {max}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::value::Null;

    use super::*;

    fn int(value: i64) -> Value {
        Value { kind: Some(Kind::Int(value)) }
    }

    fn float(value: f64) -> Value {
        Value { kind: Some(Kind::Float(value)) }
    }

    fn json_of(text: &str) -> Value {
        Value { kind: Some(Kind::Json(text.to_owned())) }
    }

    fn text(text: &str) -> Value {
        Value { kind: Some(Kind::String(text.to_owned())) }
    }

    fn mutation(change: Change) -> Mutation {
        Mutation { change: Some(change), ..Mutation::default() }
    }

    #[test]
    fn integers_stay_between_floor_and_ceiling() {
        let add = |value: Option<Value>, by, floor, ceiling| {
            let change = Mutation { floor, ceiling, ..mutation(Change::Increment(by)) };
            changed(value.as_ref(), &change, 12).map(|value| value.expect("an integer"))
        };
        assert_eq!(add(None, 3, None, None), Ok(int(3)));
        assert_eq!(add(Some(int(5)), -5, Some(0), Some(9)), Ok(int(0)));
        assert_eq!(add(Some(int(5)), 4, Some(0), Some(9)), Ok(int(9)));
        for (value, by, floor, ceiling, message) in [
            (int(5), -6, Some(0), None, "below the floor 0"),
            (int(5), 5, None, Some(9), "above the ceiling 9"),
            (int(i64::MAX), 1, None, None, "overflows 64 bits"),
            (text("5"), 1, None, None, "is not an integer"),
            (float(5.5), 1, None, None, "is not an integer"),
        ] {
            let error = add(Some(value), by, floor, ceiling).expect_err("refused");
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn lists_keep_the_newest_elements_and_sets_deduplicate() {
        let append = |value: &str, element, elements_max| {
            let change = mutation(Change::Append(ListAppend { value: Some(element), elements_max }));
            changed((!value.is_empty()).then(|| json_of(value)).as_ref(), &change, 12).expect("fits").expect("a list")
        };
        assert_eq!(append("", text("a"), 0), json_of(r#"["a"]"#));
        assert_eq!(append(r#"["a", 2]"#, json_of(r#"{"b":[1.5]}"#), 2), json_of(r#"[2,{"b":[1.5]}]"#));
        let of = |change: fn(Value) -> Change, value: &str, element| {
            changed(Some(&json_of(value)), &mutation(change(element)), 12).expect("fits").expect("a set")
        };
        assert_eq!(of(Change::SetAdd, "[1]", int(2)), json_of("[1,2]"));
        assert_eq!(of(Change::SetAdd, "[1,2]", int(1)), json_of("[1,2]"));
        assert_eq!(of(Change::SetRemove, r#"["a",1,null]"#, int(1)), json_of(r#"["a",null]"#));
        assert_eq!(of(Change::SetRemove, r#"["a"]"#, text("b")), json_of(r#"["a"]"#));
        let null = Value { kind: Some(Kind::Null(Null::Null.into())) };
        assert_eq!(of(Change::SetRemove, "[null]", null), json_of("[]"));
        let (large, near) = ("[123456789012345678901234567890]", json_of("123456789012345678901234567891"));
        assert_eq!(of(Change::SetRemove, large, near), json_of(large), "no digit is lost");
        assert_eq!(of(Change::SetAdd, r#"["\u0061",1e1]"#, text("a")), json_of(r#"["\u0061",1e1]"#));
        assert_eq!(of(Change::SetAdd, "[10.0]", json_of("1e1")), json_of("[10.0]"));
        assert_eq!(of(Change::SetAdd, "[10]", json_of("10.5")), json_of("[10,10.5]"));
    }

    #[test]
    fn non_arrays_and_non_json_elements_are_rejected() {
        let add = |value: Value, element: Value| changed(Some(&value), &mutation(Change::SetAdd(element)), 12);
        let bytes = Value { kind: Some(Kind::Bytes(vec![1])) };
        let nan = Value { kind: Some(Kind::Float(f64::NAN)) };
        let large = text(&"x".repeat(LIST_BYTES_MAX));
        for (value, element, message) in [
            (text("[]"), int(1), "is not a JSON array"),
            (json_of("{}"), int(1), "is not a JSON array"),
            (json_of("[]"), bytes, "cannot hold bytes"),
            (json_of("[]"), nan, "NaN or an infinity"),
            (json_of("[]"), json_of("["), "invalid JSON"),
            (json_of("[]"), large, "the limit of a list or set is 65536"),
        ] {
            let error = add(value, element).expect_err("refused");
            assert!(error.contains(message), "{error}");
        }
    }

    #[test]
    fn a_clamp_ends_within_the_bounds_and_reports_its_amount() {
        for (old, by, floor, ceiling, new) in [
            (95, 10, None, Some(100), 100),
            (5, -10, Some(0), Some(100), 0),
            (5, 1, Some(0), Some(100), 6),
            (120, 1, None, Some(100), 100),
            (i64::MAX, 1, None, Some(i64::MAX), i64::MAX),
        ] {
            let clamped = Mutation { floor, ceiling, clamp: true, ..mutation(Change::Increment(by)) };
            assert_eq!(changed(Some(&int(old)), &clamped, 12), Ok(Some(int(new))));
            let plain = as_increment(Some(&int(old)), Some(&int(new)), &clamped).expect("an increment");
            assert_eq!(plain.change, Some(Change::Increment(new - old)));
        }
    }

    #[test]
    fn min_and_max_compare_integers_and_floats_exactly() {
        let large = 1_i64 << 53;
        for (low, high) in [
            (int(1), int(2)),
            (float(1.5), int(2)),
            (int(-2), float(-1.5)),
            (float(0.1), float(0.2)),
            (float(large as f64), int(large + 1)),
            (int(i64::MAX), float(i64::MAX as f64)),
        ] {
            for (old, new) in [(&low, &high), (&high, &low)] {
                assert_eq!(changed(Some(old), &mutation(Change::Min(new.clone())), 12), Ok(Some(low.clone())));
                assert_eq!(changed(Some(old), &mutation(Change::Max(new.clone())), 12), Ok(Some(high.clone())));
            }
        }
        let at_least_2 = |value: Option<Value>| changed(value.as_ref(), &mutation(Change::Max(float(2.0))), 12);
        assert_eq!(at_least_2(None), Ok(Some(float(2.0))));
        assert_eq!(at_least_2(Some(int(2))), Ok(Some(int(2))), "a tie keeps the cell's value");
        assert_eq!(at_least_2(Some(text("3"))), Err("is not a number".to_owned()));
    }

    #[test]
    fn a_float_without_a_fraction_is_an_integer_since_format_12() {
        let within = Test::Within(IntRange { min: Some(15), max: Some(15) });
        for (format, is_integer) in [(11, false), (12, true)] {
            let after = |value: Value, change| changed(Some(&value), &mutation(change), format).ok().flatten();
            let holds = |test: &Test, value: Value| failure(Some(test), Some(&value), 1, format).is_none();
            let results = [
                after(float(15.0), Change::Increment(1)) == Some(int(16)),
                after(json_of("[15.0]"), Change::SetRemove(int(15))) == Some(json_of("[]")),
                after(json_of("[15]"), Change::SetAdd(float(15.0))) == Some(json_of("[15]")),
                holds(&within, float(15.0)),
                holds(&Test::Equals(int(15)), float(15.0)),
                holds(&Test::Equals(float(15.0)), int(15)),
            ];
            assert_eq!(results, [is_integer; 6], "format {format}");
            assert!(holds(&within, int(15)) && !holds(&Test::Equals(text("a")), text("b")));
        }
    }

    #[test]
    fn format_11_keeps_its_texts() {
        let within = |min, max| Test::Within(IntRange { min, max });
        for (test, value, before_12, current) in [
            (Test::Equals(int(1)), Some(int(2)), "is not as expected", "does not have the expected value"),
            (Test::Absent(0), Some(int(2)), "is there", "already exists"),
            (Test::Exists(0), None, "is not there", "does not exist"),
            (Test::Version(1), Some(int(2)), "has version 1.2, not 0.1", "has version 65538, not 1"),
            (within(Some(3), None), Some(int(2)), "is no integer in the range", "is 2, below the minimum 3"),
            (within(None, Some(1)), Some(int(2)), "is no integer in the range", "is 2, above the maximum 1"),
            (within(None, None), Some(text("3")), "is no integer in the range", "is not an integer"),
            (within(None, None), None, "is no integer in the range", "does not exist"),
        ] {
            let version = if value.is_some() { 65_538 } else { 0 };
            let texts = [11, 12].map(|format| failure(Some(&test), value.as_ref(), version, format).expect("fails"));
            assert_eq!(texts, [before_12, current]);
        }
        for (change, before_12) in [
            (Change::Increment(1), "is no integer"),
            (Change::SetAdd(int(1)), "is no JSON array"),
            (Change::SetAdd(float(f64::NAN)), "takes what JSON can say"),
        ] {
            assert_eq!(changed(Some(&text("a")), &mutation(change), 11), Err(before_12.to_owned()));
        }
    }
}
