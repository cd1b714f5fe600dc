//! Reads the values in a request. [`galoo_proto::lossless`] defines their JSON form.

pub(crate) use galoo_proto::lossless::encode;
use galoo_proto::{
    lossless,
    state::exact_integer,
    value::{Null, Value},
};
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::value::RawValue;

use crate::error::ApiError;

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

/// Converts a JSON value to a cell value.
pub(crate) fn decode(raw: &RawValue) -> Result<Value, ApiError> {
    lossless::decode(raw.get()).map_err(ApiError::invalid)
}

/// Like [`encode`], for a protobuf field that may be absent.
pub(crate) fn encode_field(value: Option<&Value>) -> String {
    value.map_or_else(|| "null".to_owned(), encode)
}
