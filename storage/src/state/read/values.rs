//! Converts the values of cells to an Arrow column of one type.

use std::sync::Arc;

use arrow::array::{ArrayBuilder, ArrayRef, BooleanBuilder, Float64Builder, Int64Builder, StringViewBuilder};
use galoo_proto::{
    state::exact_integer,
    value::{ValueKind, value::Kind},
};

use crate::properties::{Property, float_text};

/// Builds a column. A value that does not fit its type becomes null.
pub struct ValueBuilder(Values);

enum Values {
    Bool(BooleanBuilder),
    Int(Int64Builder),
    Float(Float64Builder),
    Text(StringViewBuilder),
}

impl ValueBuilder {
    /// Creates a column of booleans, integers or floats. Any other kind makes it text.
    pub fn new(kind: ValueKind, rows: usize) -> Self {
        Self(match kind {
            ValueKind::Bool => Values::Bool(BooleanBuilder::with_capacity(rows)),
            ValueKind::Int => Values::Int(Int64Builder::with_capacity(rows)),
            ValueKind::Float => Values::Float(Float64Builder::with_capacity(rows)),
            _ => Values::Text(StringViewBuilder::with_capacity(rows)),
        })
    }

    /// Appends a cell's value, or null for a missing cell.
    #[expect(clippy::cast_precision_loss, reason = "a float column is chosen only where every integer is exact")]
    pub fn append(&mut self, kind: Option<&Kind>) {
        match &mut self.0 {
            Values::Bool(out) => {
                out.append_option(if let Some(Kind::Bool(value)) = kind { Some(*value) } else { None })
            }
            Values::Int(out) => out.append_option(match kind {
                Some(Kind::Int(value)) => Some(*value),
                Some(Kind::Float(value)) => exact_integer(*value),
                Some(Kind::String(text)) => Property::String(text.as_str().into()).as_int(),
                _ => None,
            }),
            Values::Float(out) => out.append_option(match kind {
                Some(Kind::Float(value)) => Some(*value),
                Some(Kind::Int(value)) => Some(*value as f64),
                Some(Kind::String(text)) => Property::String(text.as_str().into()).as_float(),
                _ => None,
            }),
            Values::Text(out) => match kind {
                None | Some(Kind::Null(_)) => out.append_null(),
                Some(Kind::Bool(value)) => out.append_value(value.to_string()),
                Some(Kind::Int(value)) => out.append_value(itoa::Buffer::new().format(*value)),
                Some(Kind::Float(value)) if value.is_finite() => out.append_value(float_text(*value)),
                Some(Kind::Float(value)) => out.append_value(value.to_string()),
                Some(Kind::String(text) | Kind::Json(text)) => out.append_value(text),
                Some(Kind::Bytes(bytes)) => out.append_value(format!("\\x{}", hex::encode(bytes))),
            },
        }
    }

    /// Returns the number of appended values.
    pub(super) fn rows(&self) -> usize {
        match &self.0 {
            Values::Bool(out) => out.len(),
            Values::Int(out) => out.len(),
            Values::Float(out) => out.len(),
            Values::Text(out) => out.len(),
        }
    }

    /// Returns the column.
    pub fn finish(self) -> ArrayRef {
        match self.0 {
            Values::Bool(mut out) => Arc::new(out.finish()),
            Values::Int(mut out) => Arc::new(out.finish()),
            Values::Float(mut out) => Arc::new(out.finish()),
            Values::Text(mut out) => Arc::new(out.finish()),
        }
    }
}
