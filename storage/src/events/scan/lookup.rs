//! The keys of a property index: 64-bit hashes under which equal values of any spelling are found.
//!
//! A scan and SQL disagree about equality. A scan tells `7` from `"7"`, while a SQL column converts one to the other,
//! in a direction that depends on its type. One key therefore stands for all values that are equal under any of these
//! rules, and the reader tests the events that it finds. Null has no key.
//!
//! | Value | Hashed as |
//! |---|---|
//! | A number, or a string that a numeric column would convert | Its 64-bit float |
//! | An integer of 64 bits that no float represents, so that neighbouring ids keep distinct keys | Its digits |
//! | Any other value | Its text, without escapes |
//!
//! Keys are stored in [index files](crate::segment::PropertyIndexes), so a change needs a new version of those.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{EventFilter, Scalar, Test};
use crate::{
    Result,
    properties::{self, Property},
};

/// The seeds that keep a float's bytes apart from a text of the same bytes.
const FLOAT_SEED: u64 = 1;
const TEXT_SEED: u64 = 2;

fn float_key(float: f64) -> u64 {
    // The addition turns -0 into 0.
    xxh3_64_with_seed(&(float + 0.0).to_be_bytes(), FLOAT_SEED)
}

fn text_key(text: &str) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), TEXT_SEED)
}

fn key_of(value: &Property<'_>) -> Option<u64> {
    let float = match value {
        Property::Null => return None,
        // A scan compares a number that no other variant holds as its nearest float.
        Property::Json(raw) => raw.parse::<f64>().ok(),
        _ => value.as_float(),
    };
    Some(float.map_or_else(|| text_key(&value.text()), float_key))
}

/// Returns the hash that stands for a property's name in file names and caches.
pub(crate) fn property_id(property: &str) -> u64 {
    text_key(property)
}

/// Returns the key of `property` in an event's JSON object, or `None` if it is absent or null.
pub(crate) fn key_in(json: &str, property: &str) -> Result<Option<u64>> {
    for member in properties::members(json) {
        let (name, raw) = member?;
        if name == property {
            return Ok(Property::parse(raw).as_ref().and_then(key_of));
        }
    }
    Ok(None)
}

/// Returns the keys of all stored values that may equal one of `values`, sorted and distinct.
pub(crate) fn keys_of(values: &[Scalar]) -> Vec<u64> {
    let mut keys = Vec::with_capacity(values.len());
    for value in values {
        match value {
            Scalar::Null => {}
            Scalar::Bool(value) => keys.extend(key_of(&Property::Bool(*value))),
            Scalar::Int(value) => keys.extend(key_of(&Property::Int(*value))),
            Scalar::Float(value) => keys.push(float_key(*value)),
            Scalar::String(text) => {
                let string = Property::String(text.as_str().into());
                keys.extend(key_of(&string));
                // Digits beyond 64 bits are stored under their text as a string, but under a float as a number.
                if string.as_int().is_none() {
                    keys.extend(text.parse::<f64>().ok().map(float_key));
                }
            }
        }
    }
    keys.sort_unstable();
    keys.dedup();
    keys
}

impl EventFilter {
    /// Returns the property and the values of each condition that an index could serve.
    ///
    /// A filter that names players has none, because the events of a player are found faster in other ways.
    pub(crate) fn equalities(&self) -> impl Iterator<Item = (&str, &[Scalar])> {
        let conditions = self.conditions.iter().chain(&self.lookups).filter(|_| self.players.is_none());
        conditions.filter_map(|condition| match &condition.test {
            Test::Is(values) if !values.contains(&Scalar::Null) => {
                Some((condition.property.as_str(), values.as_slice()))
            }
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::scan::Condition;

    fn finds(scalar: Scalar, value: &Property<'_>) -> bool {
        key_of(value).is_some_and(|key| keys_of(&[scalar]).contains(&key))
    }

    /// Returns the JSON text of a value, mostly a number near a limit of integers or floats.
    fn raw_value() -> impl Strategy<Value = String> {
        let bases = vec![0i128, 7, 1 << 53, 1_234_567_890_123_456_800, 1 << 63, 10_i128.pow(19), 10_i128.pow(27)];
        let spelling = ["", "", ".0", ".5", "e0", "e-7", "e999", ".00000000000000000001"];
        let number = ("-?", prop::sample::select(bases), 0i128..3, prop::sample::select(spelling.to_vec()))
            .prop_map(|(sign, base, offset, suffix)| format!("{sign}{}{suffix}", base + offset));
        let others = ["true", r#""true""#, "[7]", r#""[7]""#, r#""\u0037""#, r#""007""#, r#""inf""#, r#""""#];
        prop_oneof![
            4 => (number, any::<bool>()).prop_map(|(raw, quote)| if quote { format!("\"{raw}\"") } else { raw }),
            1 => prop::sample::select(others.to_vec()).prop_map(str::to_owned),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn a_value_is_found_by_everything_that_equals_it(raw in raw_value()) {
            let value = Property::parse(&raw).expect("a value");

            // SQL looks up the text of the value that the column has, whatever the column's type.
            let in_columns = [
                Some(value.text().into_owned()),
                value.as_int().map(|int| int.to_string()),
                value.as_decimal().map(|decimal| decimal.to_string()),
                value.as_float().map(|float| format!("{float:e}")),
            ];
            for text in in_columns.into_iter().flatten() {
                prop_assert!(finds(Scalar::String(text.clone()), &value), "{} as {}", raw, text);
            }

            let float = raw.parse::<f64>().unwrap_or_default();
            let scalars = [
                Scalar::Bool(true),
                Scalar::Int(float as i64),
                Scalar::Int(raw.parse().unwrap_or_default()),
                Scalar::Float(float),
                Scalar::Float(-float),
            ];
            for scalar in scalars {
                let condition = Condition { property: String::new(), test: Test::Is(vec![scalar.clone()]) };
                prop_assert!(!condition.holds(Some(&value)) || finds(scalar, &value), "{} {:?}", raw, condition);
            }
        }
    }

    #[test]
    fn neighbouring_wide_ids_have_distinct_keys() {
        let ids: Vec<_> = (0..5_000).map(|offset| Scalar::Int((1 << 62) + offset)).collect();
        // Each of the five floats in this range stands for two integers: its exact value and its shortest decimal form.
        assert!(keys_of(&ids).len() >= ids.len() - 5);
    }

    #[test]
    fn names_and_values_are_unescaped_and_null_has_no_key() {
        let key = |json| key_in(json, "m").expect("parses");
        assert_eq!(key(r#"{"a":1,"\u006d":"\u0037"}"#), keys_of(&[Scalar::Float(7.0)]).pop());
        assert_eq!([key(r#"{"m":null}"#), key(r#"{"a":{"m":1}}"#), key("")], [None; 3]);
    }
}
