//! Parses JSON requests strictly and in bounded memory, and encodes responses.

use std::{borrow::Cow, fmt, io, marker::PhantomData};

use axum::{
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use galoo_proto::{limits::PLAYER_ID_BYTES_MAX, validate::Invalid};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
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

impl<T: JsonSchema, const MAX: usize> JsonSchema for List<T, MAX> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("{MAX}_{}", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({"type": ["array", "null"], "items": generator.subschema_for::<T>(), "maxItems": MAX})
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

named_schema!(PlayerId, "PlayerId", |_generator| json_schema!({
    "description": "An integer stands for its digits.",
    "type": ["string", "integer"],
    "minLength": 1,
    "maxLength": PLAYER_ID_BYTES_MAX,
}));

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

/// The schema of any JSON object.
pub(crate) type AnyObject = serde_json::Map<String, serde_json::Value>;

/// Valid JSON text, which [`encode`] copies into a response without parsing it.
#[derive(Clone, Debug)]
pub(crate) struct Verbatim<T>(pub(crate) T);

impl<T: AsRef<str>> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(self.0.as_ref().as_bytes())
    }
}

/// Writes the bytes of a [`Verbatim`] as they are. No other part of a response is serialized as bytes.
struct Formatter;

impl serde_json::ser::Formatter for Formatter {
    fn write_byte_array<W: io::Write + ?Sized>(&mut self, writer: &mut W, bytes: &[u8]) -> io::Result<()> {
        writer.write_all(bytes)
    }
}

/// Encodes a response.
pub(crate) fn encode(response: &impl Serialize) -> Vec<u8> {
    let mut serializer = serde_json::Serializer::with_formatter(Vec::with_capacity(512), Formatter);
    response.serialize(&mut serializer).expect("a response has only string keys");
    serializer.into_inner()
}

/// Encodes the data of a server-sent event on one line. In JSON, a line break is only whitespace.
pub(crate) fn line(message: &impl Serialize) -> String {
    String::from_utf8(encode(message)).expect("JSON is UTF-8").replace(['\n', '\r'], " ")
}

/// A 200 response that is small, or reports a change, so that it does not count towards the response budget.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        response(encode(&self.0))
    }
}

/// Returns a 200 response with JSON text.
pub(crate) fn response(text: impl Into<axum::body::Body>) -> Response {
    let mut response = Response::new(text.into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
