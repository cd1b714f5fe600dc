//! Reads the lines of [`lossless::cell_line`], which `galoo export --state` writes.

use galoo_proto::{
    lossless,
    value::{Mutation, Value, value::Kind},
};
use serde::{Deserialize, Deserializer, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{Write, put};

/// Distinguishes a null member from an absent one.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CellLine<'a> {
    player_id: String,
    family: String,
    qualifier: String,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    json_text: Option<String>,
    #[serde(default, deserialize_with = "present")]
    expires_ms: Option<Option<u64>>,
}

/// Returns whether a line has the keys of a cell, whatever their values are.
pub(super) fn is_cell(text: &[u8]) -> bool {
    let keys = serde_json::from_slice::<std::collections::HashMap<String, IgnoredAny>>(text).unwrap_or_default();
    ["player_id", "family", "qualifier"].iter().all(|key| keys.contains_key(*key))
}

pub(super) fn parse_cell(text: &str) -> Result<Write, String> {
    let line: CellLine<'_> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let value = match (line.value, line.json_text) {
        (Some(raw), None) => lossless::decode(raw.get())?,
        (None, Some(text)) => {
            serde_json::from_str::<IgnoredAny>(&text).map_err(|error| format!("json_text: {error}"))?;
            Value { kind: Some(Kind::Json(text)) }
        }
        _ => return Err("a cell needs either value or json_text".to_owned()),
    };
    // Null means no expiry, even in a family with a TTL.
    let ttl_ms = (line.expires_ms == Some(None)).then_some(0);
    let expires_at_ms = line.expires_ms.flatten();
    Ok((line.player_id, vec![Mutation { ttl_ms, expires_at_ms, ..put(line.family, line.qualifier, value) }]))
}
