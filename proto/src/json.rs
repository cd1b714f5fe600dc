//! The JSON form of cell values and rollup rows, shared by the command line and the HTTP API.

use serde_json::json;

use crate::{
    data::{RollupColumn, RollupRow},
    value::{Value, value::Kind},
};

/// Converts a cell value to JSON. Bytes become a hexadecimal string.
pub fn value_json(value: &Value) -> serde_json::Value {
    match &value.kind {
        None | Some(Kind::Null(_)) => serde_json::Value::Null,
        Some(Kind::Bool(value)) => json!(value),
        Some(Kind::Int(value)) => json!(value),
        Some(Kind::Float(value)) => json!(value),
        Some(Kind::String(text)) => json!(text),
        Some(Kind::Json(text)) => serde_json::from_str(text).unwrap_or_else(|_| json!(text)),
        Some(Kind::Bytes(bytes)) => json!(hex::encode(bytes)),
    }
}

/// Formats a rollup row's columns as one JSON object, preserving their order.
pub fn columns_json(columns: &[RollupColumn]) -> String {
    let column = |RollupColumn { name, value }: &RollupColumn| {
        format!("{}:{}", json!(name), value.as_ref().map_or(serde_json::Value::Null, value_json))
    };
    format!("{{{}}}", columns.iter().map(column).collect::<Vec<_>>().join(","))
}

/// Formats a rollup bucket and its rows as one JSON object.
pub fn bucket_json(bucket_ms: i64, rows: &[RollupRow]) -> String {
    let rows: Vec<_> = rows.iter().map(|row| columns_json(&row.columns)).collect();
    format!(r#"{{"bucket_ms":{bucket_ms},"rows":[{}]}}"#, rows.join(","))
}
