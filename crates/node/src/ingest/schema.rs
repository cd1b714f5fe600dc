//! Checks the properties of an event against its declared type.

use std::{cmp::Ordering, collections::HashMap};

use foldhash::fast::RandomState;
use galoo_proto::{
    meta::{EventType, PropertySchema},
    value::ValueKind,
};
use galoo_storage::properties::{Property, members};

use super::policy::Rule;
use crate::writes::append::truncate_for_message;

/// A map whose keys come from a policy, so that clients cannot provoke collisions.
pub(super) type ByName<T> = HashMap<String, T, RandomState>;

/// A JSON number. Two integers compare exactly, and any other pair as floats.
#[derive(Clone, Copy, Debug)]
pub(super) struct Number {
    int: Option<i64>,
    float: f64,
}

impl Number {
    /// Parses the JSON text of a value. Returns `None` unless it is a number.
    pub(super) fn parse(json: &str) -> Option<Self> {
        if !matches!(json.as_bytes().first()?, b'-' | b'0'..=b'9') {
            return None;
        }
        match json.parse::<i64>() {
            Ok(int) => Some(Self { int: Some(int), float: int as f64 }),
            Err(_) => Some(Self { int: None, float: json.parse().ok()? }),
        }
    }

    /// Also accepts a whole float such as `3.0`, which is how Godot writes every number that it has read from JSON.
    fn is_integer(self) -> bool {
        const EXACT_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
        self.int.is_some() || (self.float.fract() == 0.0 && self.float.abs() <= EXACT_MAX)
    }

    pub(super) fn compare(self, other: Self) -> Ordering {
        match (self.int, other.int) {
            (Some(left), Some(right)) => left.cmp(&right),
            _ => self.float.partial_cmp(&other.float).unwrap_or(Ordering::Equal),
        }
    }
}

/// Returns whether the JSON text of a value other than null has a kind.
pub(super) fn has_kind(json: &str, kind: ValueKind) -> bool {
    match kind {
        ValueKind::Bool => matches!(json, "true" | "false"),
        ValueKind::Int => Number::parse(json).is_some_and(Number::is_integer),
        ValueKind::Float => json.starts_with(|first: char| first == '-' || first.is_ascii_digit()),
        ValueKind::String => json.starts_with('"'),
        ValueKind::Any | ValueKind::Bytes | ValueKind::Json => true,
    }
}

struct PropertyCheck {
    declared: PropertySchema,
    min: Option<Number>,
    max: Option<Number>,
    /// The allowed strings, without escapes.
    strings: ByName<()>,
    numbers: Vec<Number>,
}

impl PropertyCheck {
    fn new(declared: &PropertySchema) -> Self {
        let allowed = || declared.allowed.iter();
        Self {
            declared: declared.clone(),
            min: Number::parse(&declared.min),
            max: Number::parse(&declared.max),
            strings: allowed().filter_map(|json| Some((serde_json::from_str::<String>(json).ok()?, ()))).collect(),
            numbers: allowed().filter_map(|json| Number::parse(json)).collect(),
        }
    }

    fn allows(&self, json: &str) -> bool {
        if let Some(number) = Number::parse(json) {
            return self.numbers.iter().any(|allowed| allowed.compare(number).is_eq());
        }
        match Property::parse(json) {
            Some(Property::String(text)) => self.strings.contains_key(&*text),
            _ => self.declared.allowed.iter().any(|allowed| allowed == json),
        }
    }

    /// Returns the rule that a value other than null violates, and what was expected instead.
    fn violation(&self, json: &str) -> Option<(Rule, String)> {
        let kind = self.declared.kind();
        if !has_kind(json, kind) {
            let expected = match kind {
                ValueKind::Bool => "a boolean",
                ValueKind::Int => "a 64-bit integer",
                ValueKind::Float => "a number",
                _ => "a string",
            };
            return Some((Rule::Type, expected.to_owned()));
        }
        if (self.min.is_some() || self.max.is_some())
            && let Some(number) = Number::parse(json)
        {
            if self.min.is_some_and(|min| number.compare(min).is_lt()) {
                return Some((Rule::Range, format!("at least {}", self.declared.min)));
            }
            if self.max.is_some_and(|max| number.compare(max).is_gt()) {
                return Some((Rule::Range, format!("at most {}", self.declared.max)));
            }
        }
        let allowed = &self.declared.allowed;
        (!allowed.is_empty() && !self.allows(json)).then(|| {
            let first: Vec<&str> = allowed.iter().take(20).map(String::as_str).collect();
            (Rule::Values, format!("one of {}", truncate_for_message(&first.join(", "))))
        })
    }
}

/// The compiled checks of an event type.
pub(super) struct Schema {
    properties: ByName<PropertyCheck>,
    required: Vec<String>,
}

impl Schema {
    pub(super) fn new(declared: &EventType) -> Self {
        let all = || declared.properties.iter();
        Self {
            properties: all().map(|property| (property.name.clone(), PropertyCheck::new(property))).collect(),
            required: all().filter(|property| property.required).map(|property| property.name.clone()).collect(),
        }
    }

    /// Returns the JSON text of a cell's value as its declared kind, if it has another one and can mean that.
    pub(super) fn convert(&self, name: &str, json: &str) -> Option<String> {
        let kind = self.properties.get(name)?.declared.kind();
        if has_kind(json, kind) || json == "null" {
            return None;
        }
        let cell = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(json);
        match kind {
            ValueKind::String => Some(serde_json::Value::from(json).to_string()),
            ValueKind::Int | ValueKind::Float => {
                let is_number = has_kind(cell, kind)
                    && cell == cell.trim()
                    && serde_json::from_str::<serde_json::Number>(cell).is_ok();
                is_number.then(|| cell.to_owned())
            }
            ValueKind::Bool => match cell.to_ascii_lowercase().as_str() {
                "true" | "t" | "1" => Some("true".to_owned()),
                "false" | "f" | "0" => Some("false".to_owned()),
                _ => None,
            },
            ValueKind::Any | ValueKind::Bytes | ValueKind::Json => None,
        }
    }

    /// Passes the rule, the property and the description of each violation to `report`, until that returns false. Valid
    /// properties take one pass and no allocation.
    pub(super) fn check(&self, properties: &str, mut report: impl FnMut(Rule, &str, String) -> bool) {
        if self.properties.is_empty() {
            return;
        }
        let present = || members(properties).map_while(Result::ok).filter(|(_, json)| *json != "null");
        let mut required_count = 0;
        for (name, json) in present() {
            let Some(check) = self.properties.get(&*name) else { continue };
            required_count += usize::from(check.declared.required);
            if let Some((rule, expected)) = check.violation(json) {
                let description = format!("property {name:?} is {}; expected {expected}", truncate_for_message(json));
                if !report(rule, &name, description) {
                    return;
                }
            }
        }

        if required_count < self.required.len() {
            let names: Vec<_> = present().map(|(name, _)| name).collect();
            for name in self.required.iter().filter(|required| names.iter().all(|name| **name != ***required)) {
                if !report(Rule::Required, name, format!("property {name:?} is missing")) {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violation_names_its_rule_and_property() {
        let property = |name: &str, kind: ValueKind| PropertySchema {
            name: name.to_owned(),
            kind: kind.into(),
            ..PropertySchema::default()
        };
        let properties = vec![
            PropertySchema {
                required: true,
                min: "0".into(),
                max: "9.5".into(),
                ..property("price", ValueKind::Float)
            },
            PropertySchema { max: "9007199254740992".into(), ..property("id", ValueKind::Int) },
            PropertySchema { allowed: vec![r#""é""#.into()], ..property("shop", ValueKind::String) },
            PropertySchema { allowed: vec!["1".into(), "true".into()], ..property("any", ValueKind::Any) },
        ];
        let schema = Schema::new(&EventType { properties, ..EventType::default() });
        let cases: [(&str, &[&str]); 13] = [
            (r#"{"price":0,"other":[1],"id":null}"#, &[]),
            (r#"{ "pr\u0069ce" : 95e-1, "shop":"\u00e9", "any":1.0 }"#, &[]),
            (r#"{"price":-0.0,"any":true}"#, &[]),
            (r#"{"price":1,"id":3.0}"#, &[]),
            (r#"{"price":1,"id":-1e30}"#, &["type id"]),
            ("", &["required price"]),
            (r#"{"price":null}"#, &["required price"]),
            (r#"{"price":"5"}"#, &["type price"]),
            (r#"{"price":-0.01}"#, &["range price"]),
            (r#"{"price":1e999}"#, &["range price"]),
            (r#"{"price":1,"id":9007199254740993}"#, &["range id"]),
            (r#"{"price":1,"any":"1"}"#, &["values any"]),
            (r#"{"id":1.5,"shop":"e"}"#, &["type id", "values shop", "required price"]),
        ];
        for (json, expected) in cases {
            let mut found = Vec::new();
            schema.check(json, |rule, property, _| {
                found.push(format!("{} {property}", rule.name()));
                true
            });
            assert_eq!(found, expected, "{json}");
        }
    }
}
