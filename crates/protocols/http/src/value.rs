//! Cell values and versions in requests and responses. [`galoo_proto::lossless`] defines the JSON form of a value.

use galoo_proto::{
    lossless,
    state::exact_integer,
    value::{Null, Value},
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use serde_json::value::RawValue;

use crate::{error::ApiError, json::Verbatim};

/// The protobuf encoding of a variant without data.
pub(crate) const UNIT: i32 = Null::Null as i32;

/// Deserializes an optional integer field. It also accepts 15.0, because some clients cannot write 15.
pub(crate) fn integer<'de, D: Deserializer<'de>, T: TryFrom<i128>>(from: D) -> Result<Option<T>, D::Error> {
    let Some(raw) = Option::<&'de RawValue>::deserialize(from)? else { return Ok(None) };
    let text = raw.get();
    let of_float = || text.parse::<f64>().ok().and_then(exact_integer).map(i128::from);
    let fitting = text.parse::<i128>().ok().or_else(of_float).and_then(|integer| T::try_from(integer).ok());
    fitting.map(Some).ok_or_else(|| D::Error::custom(format!("{text} is not an integer in the range of its field")))
}

/// A cell value in a request.
#[derive(Clone, Copy, Deserialize)]
#[serde(transparent)]
pub(crate) struct Given<'a>(#[serde(borrow)] pub(crate) &'a RawValue);

impl Given<'_> {
    pub(crate) fn decode(self) -> Result<Value, ApiError> {
        lossless::decode(self.0.get()).map_err(ApiError::invalid)
    }

    pub(crate) fn is_null(self) -> bool {
        self.0.get() == "null"
    }
}

/// A cell value in a response.
#[derive(Clone, Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct Encoded(Verbatim<String>);

impl Encoded {
    pub(crate) fn of(value: &Value) -> Self {
        Self(Verbatim(lossless::encode(value)))
    }

    /// Like [`Self::of`], for a protobuf field that may be absent.
    pub(crate) fn of_field(value: Option<&Value>) -> Self {
        Self::of(value.unwrap_or(&Value::default()))
    }
}

const VALUE_DESCRIPTION: &str = "A cell value. A number without a fraction or exponent is a 64-bit integer, and any \
    other number is a float. An object or array is a JSON cell, except for three objects with one member: \
    `{\"$bytes\":\"BASE64\"}`, `{\"$float\":\"NaN\"}` (or `\"Infinity\"`, `\"-Infinity\"`), and `{\"$json\":X}`, \
    which makes any `X` a JSON cell.";

named_schema!(Encoded, "Value", |_generator| schemars::json_schema!({"description": VALUE_DESCRIPTION}));
named_schema!(Given<'_>, "Value", |generator| Encoded::json_schema(generator));

/// A 64-bit version in decimal, because JavaScript cannot hold such a number. "0" means absent.
#[derive(Clone, Copy, Debug, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^[0-9]+$"))]
pub(crate) struct Version(pub(crate) u64);

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&self.0)
    }
}
