//! The JSON form of cell values and cells that keeps their types.
//!
//! A value is read from its JSON text, so an integer never passes through a float and a JSON cell keeps its text. Three
//! single-member objects express the values that JSON lacks: `$bytes`, `$float` and `$json`.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::Deserialize;
use serde_json::{json, value::RawValue};

use crate::value::{Cell, Null, Value, value::Kind};

/// An object whose only member has one of the reserved names.
#[derive(Deserialize)]
enum Wrapper<'a> {
    #[serde(rename = "$bytes")]
    Bytes(#[serde(borrow)] &'a RawValue),
    #[serde(rename = "$float")]
    Float(#[serde(borrow)] &'a RawValue),
    #[serde(rename = "$json")]
    Json(#[serde(borrow)] &'a RawValue),
}

/// Converts the text of one valid JSON value to a cell value. The error is a message for the user.
pub fn decode(text: &str) -> Result<Value, String> {
    let out_of_range = |kind: &str| format!("a number does not fit a 64-bit {kind}: {text}");
    let kind = match text.as_bytes().first() {
        Some(b'n') => Kind::Null(Null::Null.into()),
        Some(b't') => Kind::Bool(true),
        Some(b'f') => Kind::Bool(false),
        Some(b'"') => {
            Kind::String(serde_json::from_str(text).map_err(|error| format!("invalid JSON string: {error}"))?)
        }
        Some(b'[') => Kind::Json(text.to_owned()),
        Some(b'{') => match serde_json::from_str::<Wrapper<'_>>(text) {
            Ok(wrapper) => wrapped(&wrapper)?,
            Err(_) => Kind::Json(text.to_owned()),
        },
        _ if text.contains(['.', 'e', 'E']) => Kind::Float(
            text.parse::<f64>().ok().filter(|float| float.is_finite()).ok_or_else(|| out_of_range("float"))?,
        ),
        _ => Kind::Int(text.parse::<i64>().map_err(|_| out_of_range("integer"))?),
    };
    Ok(Value { kind: Some(kind) })
}

fn wrapped(wrapper: &Wrapper<'_>) -> Result<Kind, String> {
    let string = |raw: &RawValue| serde_json::from_str::<String>(raw.get()).ok();
    match wrapper {
        Wrapper::Json(raw) => Ok(Kind::Json(raw.get().to_owned())),
        Wrapper::Bytes(raw) => {
            let bytes = string(raw).and_then(|text| STANDARD.decode(text).ok());
            bytes.map(Kind::Bytes).ok_or_else(|| "$bytes must be a padded base64 string".to_owned())
        }
        Wrapper::Float(raw) => match string(raw).as_deref() {
            Some("NaN") => Ok(Kind::Float(f64::NAN)),
            Some("Infinity") => Ok(Kind::Float(f64::INFINITY)),
            Some("-Infinity") => Ok(Kind::Float(f64::NEG_INFINITY)),
            _ => Err(r#"$float must be "NaN", "Infinity" or "-Infinity""#.to_owned()),
        },
    }
}

/// Returns the JSON text that [`decode`] converts back to `value`.
pub fn encode(value: &Value) -> String {
    match &value.kind {
        None | Some(Kind::Null(_)) => "null".to_owned(),
        Some(Kind::Bool(value)) => value.to_string(),
        Some(Kind::Int(value)) => value.to_string(),
        // Unlike `Display`, `Debug` always writes a fraction or an exponent.
        Some(Kind::Float(value)) if value.is_finite() => format!("{value:?}"),
        Some(Kind::Float(value)) if value.is_nan() => r#"{"$float":"NaN"}"#.to_owned(),
        Some(Kind::Float(value)) => format!(r#"{{"$float":"{}Infinity"}}"#, if *value < 0.0 { "-" } else { "" }),
        Some(Kind::String(text)) => json!(text).to_string(),
        Some(Kind::Bytes(bytes)) => format!(r#"{{"$bytes":"{}"}}"#, STANDARD.encode(bytes)),
        Some(Kind::Json(text)) => {
            let text = text.trim_ascii();
            let is_plain = text.starts_with(['[', '{']) && serde_json::from_str::<Wrapper<'_>>(text).is_err();
            if is_plain { text.to_owned() } else { format!(r#"{{"$json":{text}}}"#) }
        }
    }
}

/// Formats a player's cell as one line of an export.
///
/// A line cannot hold the white space of every JSON cell. Such a cell has the string `json_text` instead of a `value`.
pub fn cell_line(player: &str, cell: &Cell) -> String {
    let value = match cell.value.as_ref().unwrap_or(&Value::default()) {
        Value { kind: Some(Kind::Json(text)) } if text.contains(['\n', '\r']) || text.trim_ascii() != text => {
            format!(r#""json_text":{}"#, json!(text))
        }
        value => format!(r#""value":{}"#, encode(value)),
    };
    format!(
        r#"{{"player_id":{},"family":{},"qualifier":{},{value},"expires_ms":{}}}"#,
        json!(player),
        json!(cell.family),
        json!(cell.qualifier),
        json!((cell.expires_ms != 0).then_some(cell.expires_ms)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip() {
        let cell = |text: &str| Kind::Json(text.to_owned());
        for (text, kind) in [
            ("null", Kind::Null(0)),
            ("false", Kind::Bool(false)),
            ("9007199254740993", Kind::Int(9_007_199_254_740_993)),
            ("-9223372036854775808", Kind::Int(i64::MIN)),
            ("1.0", Kind::Float(1.0)),
            ("1e300", Kind::Float(1e300)),
            ("0.30000000000000004", Kind::Float(0.1 + 0.2)),
            (r#"{"$float":"-Infinity"}"#, Kind::Float(f64::NEG_INFINITY)),
            (r#""a\n\"é""#, Kind::String("a\n\"é".to_owned())),
            (r#"{"$bytes":"AP8="}"#, Kind::Bytes(vec![0, 255])),
            ("[1.50, 1e999]", cell("[1.50, 1e999]")),
            ("{}", cell("{}")),
            (r#"{"$bytes":"AP8=","more":1}"#, cell(r#"{"$bytes":"AP8=","more":1}"#)),
            (r#"{"$json":null}"#, cell("null")),
            (r#"{"$json":"$json"}"#, cell(r#""$json""#)),
            (r#"{"$json":{"$float":7}}"#, cell(r#"{"$float":7}"#)),
        ] {
            let value = Value { kind: Some(kind) };
            assert_eq!((decode(text).unwrap(), encode(&value).as_str()), (value.clone(), text));
        }
        assert_eq!(encode(&decode(r#"{"$float":"NaN"}"#).unwrap()), r#"{"$float":"NaN"}"#);
    }

    #[test]
    fn a_value_that_would_change_is_refused() {
        for text in ["9223372036854775808", "1e999", r#"{"$bytes":"!"}"#, r#"{"$float":1}"#, r#""\ud800""#] {
            assert!(decode(text).is_err(), "{text}");
        }
    }
}
