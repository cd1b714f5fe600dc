//! Parses JSON requests strictly and in bounded memory, and assembles responses from JSON text.

use std::{fmt, marker::PhantomData};

use axum::{
    http::{HeaderValue, header},
    response::Response,
};
use galoo_proto::validate::Invalid;
use serde::{
    Deserialize, Deserializer,
    de::{self, IgnoredAny, MapAccess, SeqAccess, Visitor, value::MapAccessDeserializer},
};

use crate::error::ApiError;

/// Parses a JSON object.
pub(crate) fn parse<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, ApiError> {
    Ok(serde_json::from_str::<Object<T>>(utf8(bytes)?)?.0)
}

/// Decodes a body. It skips the byte order mark, which .NET writes by default.
pub(crate) fn utf8(bytes: &[u8]) -> Result<&str, ApiError> {
    let text = str::from_utf8(bytes).map_err(|error| ApiError::invalid(format!("the body is not UTF-8: {error}")))?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// Deserializes a field for which `null` differs from absence.
pub(crate) fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// A struct that must be written as an object. serde would also accept an array of its fields.
pub(crate) struct Object<T>(pub(crate) T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(ObjectVisitor(PhantomData))
    }
}

struct ObjectVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Object<T>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map)).map(Object)
    }
}

/// An array of at most `MAX` elements. Further ones are only counted, so they take no memory. `null` is an empty array.
pub(crate) struct List<T, const MAX: usize> {
    items: Vec<T>,
    count: usize,
}

impl<T, const MAX: usize> List<T, MAX> {
    /// Returns the elements, or an error that names `field` if there are too many.
    pub(crate) fn into_vec(self, field: &'static str) -> Result<Vec<T>, Invalid> {
        if self.count > MAX {
            Err(Invalid::Count { field, count: self.count, min: 0, max: MAX })
        } else {
            Ok(self.items)
        }
    }

    /// Converts each element. An error names the element's position in `field`.
    pub(crate) fn convert<U>(
        self,
        field: &'static str,
        convert: impl Fn(T) -> Result<U, ApiError>,
    ) -> Result<Vec<U>, ApiError> {
        let items = self.into_vec(field)?.into_iter().enumerate();
        items.map(|(index, item)| convert(item).map_err(|error| error.at(field, index))).collect()
    }
}

impl<T, const MAX: usize> Default for List<T, MAX> {
    fn default() -> Self {
        Self { items: Vec::new(), count: 0 }
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for List<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ListVisitor::<T, MAX>(PhantomData))
    }
}

struct ListVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for ListVisitor<T, MAX> {
    type Value = List<T, MAX>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an array")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
        Ok(List::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while items.len() < MAX {
            match elements.next_element::<T>()? {
                Some(item) => items.push(item),
                None => return Ok(List { count: items.len(), items }),
            }
        }
        let mut count = MAX;
        while elements.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(List { items, count })
    }
}

/// A player id, which is written as a string or as an integer.
pub(crate) struct PlayerId(pub(crate) String);

impl<'de> Deserialize<'de> for PlayerId {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(PlayerIdVisitor)
    }
}

struct PlayerIdVisitor;

impl Visitor<'_> for PlayerIdVisitor {
    type Value = PlayerId;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a player id, which is a string or a 64-bit integer")
    }

    fn visit_str<E: de::Error>(self, id: &str) -> Result<PlayerId, E> {
        Ok(PlayerId(id.to_owned()))
    }

    fn visit_i64<E: de::Error>(self, id: i64) -> Result<PlayerId, E> {
        Ok(PlayerId(id.to_string()))
    }

    fn visit_u64<E: de::Error>(self, id: u64) -> Result<PlayerId, E> {
        Ok(PlayerId(id.to_string()))
    }
}

/// Returns `text` as a JSON string.
pub(crate) fn string(text: &str) -> String {
    serde_json::to_string(text).expect("a string always serializes")
}

/// Joins JSON texts into an array.
pub(crate) fn array(elements: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", elements.into_iter().collect::<Vec<_>>().join(","))
}

/// Returns a number as JSON text, or `null`.
pub(crate) fn nullable(number: Option<impl ToString>) -> String {
    number.map_or_else(|| "null".to_owned(), |number| number.to_string())
}

/// Returns a 200 response with JSON text.
pub(crate) fn response(text: impl Into<axum::body::Body>) -> Response {
    let mut response = Response::new(text.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
