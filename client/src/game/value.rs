//! Native cell values and their protobuf form.

use galoo_proto::value::{self as proto, Null, value::Kind};
use serde::{Serialize, de::DeserializeOwned};

use super::{Error, Result};

/// A JSON document. It is kept as text, so numbers keep all their digits.
///
/// ```
/// use galoo_client::game::{Json, json};
///
/// let quests = Json::from(json!(["dragon", "troll"]));
/// assert_eq!(quests.parse::<Vec<String>>()?, ["dragon", "troll"]);
/// # Ok::<(), galoo_client::game::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json(pub(super) String);

impl Json {
    /// Wraps JSON text. The server validates it.
    pub fn from_text(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Serializes a value.
    pub fn of(value: &impl Serialize) -> Result<Self> {
        serde_json::to_string(value).map(Self).map_err(|error| Error::Invalid(format!("cannot write JSON: {error}")))
    }

    /// Deserializes the document.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_str(&self.0).map_err(|error| Error::Invalid(format!("cannot read JSON: {error}")))
    }

    /// Returns the JSON text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<serde_json::Value> for Json {
    fn from(value: serde_json::Value) -> Self {
        Self(value.to_string())
    }
}

/// The value of a cell. Methods that take a value accept the Rust types that convert into it.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A stored null, which differs from an absent cell.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A float, which may be infinite or NaN.
    Float(f64),
    /// UTF-8 text.
    String(String),
    /// Binary data.
    Bytes(Vec<u8>),
    /// A list, a set, a map or any other JSON document.
    Json(Json),
}

impl Value {
    /// Returns the value if it is a boolean.
    pub fn as_bool(&self) -> Option<bool> {
        if let Self::Bool(value) = self { Some(*value) } else { None }
    }

    /// Returns the value if it is an integer.
    pub fn as_int(&self) -> Option<i64> {
        if let Self::Int(value) = self { Some(*value) } else { None }
    }

    /// Returns the value if it is a float.
    pub fn as_float(&self) -> Option<f64> {
        if let Self::Float(value) = self { Some(*value) } else { None }
    }

    /// Returns the value if it is a string.
    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(value) = self { Some(value.as_str()) } else { None }
    }

    /// Returns the value if it is binary data.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        if let Self::Bytes(value) = self { Some(value.as_slice()) } else { None }
    }

    /// Returns the value if it is a JSON document.
    pub fn as_json(&self) -> Option<&Json> {
        if let Self::Json(value) = self { Some(value) } else { None }
    }

    pub(super) fn into_proto(self) -> proto::Value {
        let kind = match self {
            Self::Null => Kind::Null(Null::Null.into()),
            Self::Bool(value) => Kind::Bool(value),
            Self::Int(value) => Kind::Int(value),
            Self::Float(value) => Kind::Float(value),
            Self::String(value) => Kind::String(value),
            Self::Bytes(value) => Kind::Bytes(value),
            Self::Json(value) => Kind::Json(value.0),
        };
        proto::Value { kind: Some(kind) }
    }

    pub(super) fn from_proto(value: proto::Value) -> Self {
        match value.kind {
            None | Some(Kind::Null(_)) => Self::Null,
            Some(Kind::Bool(value)) => Self::Bool(value),
            Some(Kind::Int(value)) => Self::Int(value),
            Some(Kind::Float(value)) => Self::Float(value),
            Some(Kind::String(value)) => Self::String(value),
            Some(Kind::Bytes(value)) => Self::Bytes(value),
            Some(Kind::Json(text)) => Self::Json(Json(text)),
        }
    }
}

/// Implements `From` for types that a variant holds without loss.
macro_rules! value_from {
    ($($source:ty => $variant:ident),*) => {
        $(impl From<$source> for Value {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        })*
    };
}

value_from!(bool => Bool, i32 => Int, u32 => Int, i64 => Int, f64 => Float);
value_from!(&str => String, String => String, &[u8] => Bytes, Vec<u8> => Bytes, Json => Json);

/// Scalars become values of their own type. Arrays, objects and integers above `i64::MAX` become [`Value::Json`].
impl From<serde_json::Value> for Value {
    fn from(value: serde_json::Value) -> Self {
        match value {
            serde_json::Value::Null => Self::Null,
            serde_json::Value::Bool(value) => Self::Bool(value),
            serde_json::Value::String(value) => Self::String(value),
            other => match (other.as_i64(), other.as_f64()) {
                (Some(int), _) => Self::Int(int),
                (None, Some(float)) if other.is_f64() => Self::Float(float),
                _ => Self::Json(other.into()),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_keep_their_type_and_digits() {
        let cases: [(Value, Value); 8] = [
            (json!(null).into(), Value::Null),
            (json!(true).into(), Value::Bool(true)),
            (json!(i64::MAX).into(), Value::Int(i64::MAX)),
            (json!(1.0).into(), Value::Float(1.0)),
            (json!("1").into(), Value::String("1".to_owned())),
            (json!(u64::MAX).into(), Value::Json(Json::from_text("18446744073709551615"))),
            (json!([1.0]).into(), Value::Json(Json::from_text("[1.0]"))),
            (vec![0_u8, 255].into(), Value::Bytes(vec![0, 255])),
        ];
        for (converted, expected) in cases {
            assert_eq!(Value::from_proto(converted.into_proto()), expected);
        }
    }
}
