//! Converts the JSON of DynamoDB, MongoDB and Firestore, which tags each value with its type, to plain JSON.
//!
//! Numbers keep their digits, and dates become RFC 3339 strings. Bytes become base64 strings for events, and
//! [`$bytes`](galoo_proto::lossless) for state. A record that is not in one of these forms passes unchanged.

use std::str::FromStr;

use base64::{Engine, engine::general_purpose::STANDARD};
use chrono::{DateTime, SecondsFormat};
use serde_json::value::RawValue;

use super::{document::KEY_FIELD, parquet::uuid_text};
use crate::{
    json::{Kind, Value},
    repair::is_non_finite,
    runs::Records,
    source::{Line, SourceError},
};

/// The starts of MongoDB's tags.
const MONGODB_TAGS: &[&str] = &[r#""$oid""#, r#""$date""#, r#""$number"#, r#""$binary""#, r#""$uuid""#];
/// Text of which the first MiB of an export of DynamoDB or Firestore has some.
const OTHER_MARKS: &[&str] = &[r#""S":"#, r#""N":"#, "/documents/"];

/// The database that exported an input: a value of `--from`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Store {
    /// Recognize the database from the content.
    #[default]
    Auto,
    /// Convert nothing.
    None,
    /// DynamoDB or MongoDB, which each record shows.
    Typed,
    /// Firestore's documents, or the Realtime Database's object with a member for each row.
    Firebase,
    /// The CSV of `cqlsh`.
    Cassandra,
    /// PostgreSQL or MySQL, whose TSV has escapes instead of quotes.
    Sql,
}

impl FromStr for Store {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "none" => Ok(Self::None),
            "dynamodb" | "mongodb" => Ok(Self::Typed),
            "firebase" => Ok(Self::Firebase),
            "cassandra" => Ok(Self::Cassandra),
            "postgres" | "mysql" => Ok(Self::Sql),
            _ => Err(format!(
                "{text:?} is not one of dynamodb, mongodb, firebase, cassandra, postgres, mysql, none and auto"
            )),
        }
    }
}

impl Store {
    /// Returns whether the records of JSON that starts with `text` are worth converting.
    pub(super) fn may_have_typed_values(self, text: &str) -> bool {
        match self {
            Self::Auto => MONGODB_TAGS.iter().chain(OTHER_MARKS).any(|mark| text.contains(mark)),
            Self::Typed | Self::Firebase => true,
            Self::None | Self::Cassandra | Self::Sql => false,
        }
    }
}

/// Returns the key and the value of an object that has one member.
fn only_member(object: Value<'_>) -> Option<(&str, Value<'_>)> {
    let [member] = object.members()[..] else { return None };
    Some((member.key_text(object.text).trim_matches('"'), member.value(object.text)))
}

/// Converts each member of an object. Returns the members without braces.
fn members(object: Value<'_>, convert: impl Fn(Value<'_>) -> Option<String>) -> Option<Vec<String>> {
    let members = (object.kind == Kind::Object).then(|| object.members())?;
    let text = object.text;
    members.iter().map(|member| Some(format!("{}:{}", member.key_text(text), convert(member.value(text))?))).collect()
}

fn object(members: &[String]) -> String {
    format!("{{{}}}", members.join(","))
}

fn array(array: Value<'_>, convert: impl Fn(Value<'_>) -> Option<String>) -> Option<String> {
    let elements: Vec<&RawValue> = serde_json::from_str(array.text).ok()?;
    let converted = elements.iter().map(|element| convert(Value::parse(element.get())?));
    Some(format!("[{}]", converted.collect::<Option<Vec<_>>>()?.join(",")))
}

/// Removes the quotes around a number. NaN is left to the repair of the line.
fn number(value: Value<'_>) -> Option<String> {
    let digits = value.text.trim_matches('"');
    let is_number = Value::parse(digits).is_some_and(|number| matches!(number.kind, Kind::Integer | Kind::Decimal));
    (is_number || is_non_finite(digits)).then(|| digits.to_owned())
}

fn bytes(base64: Value<'_>, is_state: bool) -> Option<String> {
    base64.string().map(|_| if is_state { format!(r#"{{"$bytes":{}}}"#, base64.text) } else { base64.text.to_owned() })
}

/// Converts a value of DynamoDB or Firestore, in which every value has a tag.
fn tagged(value: Value<'_>, is_state: bool) -> Option<String> {
    let nested = |value: Value<'_>| tagged(value, is_state);
    let (tag, value) = only_member(value)?;
    match tag {
        "S" | "stringValue" | "timestampValue" | "referenceValue" => value.string().map(|_| value.text.to_owned()),
        "BOOL" | "booleanValue" | "SS" | "geoPointValue" => Some(value.text.to_owned()),
        "NULL" | "nullValue" => Some("null".to_owned()),
        "N" | "integerValue" | "doubleValue" => number(value),
        "B" | "bytesValue" => bytes(value, is_state),
        "NS" => array(value, number),
        "BS" => array(value, |element| bytes(element, is_state)),
        "L" => array(value, nested),
        "M" => Some(object(&members(value, nested)?)),
        // Firestore omits the contents of an empty array or map.
        "arrayValue" => value.member("values").map_or(Some("[]".to_owned()), |values| array(values, nested)),
        "mapValue" => Some(object(&value.member("fields").map_or(Some(Vec::new()), |fields| members(fields, nested))?)),
        _ => None,
    }
}

/// Converts a value of MongoDB's Extended JSON, in which only some values have a tag.
fn extended(value: Value<'_>, is_state: bool) -> Option<String> {
    let nested = |value: Value<'_>| extended(value, is_state);
    if !MONGODB_TAGS.iter().any(|tag| value.text.contains(tag)) {
        return Some(value.text.to_owned());
    }
    let untagged = only_member(value).and_then(|(tag, inner)| match tag {
        "$oid" | "$uuid" | "$date" if inner.kind == Kind::PlainString => Some(inner.text.to_owned()),
        "$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal" => number(inner),
        "$date" => {
            let time = DateTime::from_timestamp_millis(nested(inner)?.parse().ok()?)?;
            Some(format!("\"{}\"", time.to_rfc3339_opts(SecondsFormat::AutoSi, true)))
        }
        "$binary" if inner.member("subType")?.text == r#""04""# => {
            let decoded = STANDARD.decode(inner.member("base64")?.string()?.as_bytes()).ok()?;
            Some(format!("\"{}\"", uuid_text(decoded.as_array()?)))
        }
        "$binary" => bytes(inner.member("base64")?, is_state),
        _ => None,
    });
    untagged.or_else(|| match value.kind {
        Kind::Object => Some(object(&members(value, nested)?)),
        Kind::Array => array(value, nested),
        _ => Some(value.text.to_owned()),
    })
}

/// Returns a record as plain JSON, or `None` if it has no tagged values.
pub(super) fn plain(line: &str, is_state: bool) -> Option<String> {
    let record = Value::parse(line)?;
    let attributes = |item| members(item, |value| tagged(value, is_state)).filter(|members| !members.is_empty());
    let dynamodb =
        || attributes(only_member(record).filter(|(key, _)| *key == "Item").map_or(record, |(_, item)| item));
    let firestore = || {
        // The name is `.../documents/COLLECTION/ID`, which the path of a nested document follows.
        let name = record.member("name")?.string()?;
        let parts = name.split_once("/documents/")?.1.splitn(3, '/').skip(1);
        let keys = [KEY_FIELD, "_path"].iter().zip(parts);
        let keys = keys.map(|(field, part)| format!("\"{field}\":{}", serde_json::Value::from(part))).collect();
        Some([keys, record.member("fields").map_or(Some(Vec::new()), attributes)?].concat())
    };
    let mongodb = || extended(record, is_state).filter(|plain| plain != line);
    dynamodb().or_else(firestore).map(|members| object(&members)).or_else(mongodb)
}

/// Records without the tags of their values.
pub(super) struct Untyped {
    records: Box<dyn Records>,
    is_state: bool,
    text: String,
}

impl Untyped {
    pub(super) fn new(records: Box<dyn Records>, is_state: bool) -> Self {
        Self { records, is_state, text: String::new() }
    }
}

impl Records for Untyped {
    fn next_record(&mut self) -> Result<Option<(u64, Line<'_>)>, SourceError> {
        let record = self.records.next_record()?;
        let Some((number, Line::Text(text))) = record else { return Ok(record) };
        let Some(plain) = std::str::from_utf8(text).ok().and_then(|line| plain(line, self.is_state)) else {
            return Ok(record);
        };
        self.text = plain;
        Ok(Some((number, Line::Text(self.text.as_bytes()))))
    }

    fn is_torn(&self) -> bool {
        self.records.is_torn()
    }

    fn warnings(&self, mapped: &[&str]) -> Vec<String> {
        self.records.warnings(mapped)
    }
}
