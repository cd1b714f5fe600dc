//! Combines the assignments of a cell's value, kind and expiry in `state_cells` into one mutation.

use datafusion::common::ScalarValue;
use galoo_pgtypes::{Type, Value as SqlValue, Zone, sqlstate};
use galoo_proto::{
    job::{Column, column::Attribute},
    state::{self, kind_name},
    value::{Cell, Mutation, Null, Value, mutation::Change, value::Kind},
};

use super::cells::{self, kind_of};
use crate::{SqlError, write::convert::assign};

/// The assigned parts of a cell. An inner `None` is SQL's null.
#[derive(Default)]
pub(super) struct CellParts {
    value: Option<Option<Kind>>,
    kind: Option<String>,
    expires_ms: Option<Option<i64>>,
    /// Whether the new value was computed from the old one.
    pub(super) is_relative: bool,
}

/// Reads the text of a value as the kind with the name `kind`.
fn converted(value: Kind, kind: &str) -> Result<Kind, SqlError> {
    if kind_name(&value) == kind {
        return Ok(value);
    }
    let cell = Cell { value: Some(Value { kind: Some(value) }), ..Cell::default() };
    let ScalarValue::Utf8(Some(text)) = cells::shown(&Column::default(), Some(&cell))? else {
        return Err(SqlError::new(sqlstate::NULL_VALUE_NOT_ALLOWED, format!("a cell of kind {kind} needs a value")));
    };
    let wanted = match kind {
        "bool" => Type::Bool,
        "int" => Type::Int8,
        "float" => Type::Float8,
        "string" => Type::Text,
        "bytes" => Type::Bytea,
        "json" => Type::Json,
        _ => {
            let message = format!("a value cannot have the kind {kind:?}; use bool, int, float, string, bytes or json");
            return Err(SqlError::new(sqlstate::INVALID_PARAMETER_VALUE, message));
        }
    };
    Ok(match assign((SqlValue::Text(text.as_str().into()), Type::Text), wanted, "value", &Zone::UTC)? {
        SqlValue::Bool(value) => Kind::Bool(value),
        SqlValue::Int(value) => Kind::Int(value),
        SqlValue::Float(value) => Kind::Float(value),
        SqlValue::Bytes(bytes) => Kind::Bytes(bytes.into_owned()),
        _ if wanted == Type::Json => Kind::Json(text.clone()),
        _ => Kind::String(text.clone()),
    })
}

impl CellParts {
    /// Records the [stored](cells::stored) value of a column.
    pub(super) fn set(&mut self, column: &Column, value: Option<Value>) {
        match (column.attribute(), value.and_then(|value| value.kind)) {
            (Attribute::Value, value) => self.value = Some(value),
            (Attribute::Kind, Some(Kind::String(name))) => self.kind = Some(name),
            (Attribute::Kind, _) => {}
            (Attribute::Expiry, Some(Kind::Int(ms))) => self.expires_ms = Some(Some(ms)),
            (Attribute::Expiry, _) => self.expires_ms = Some(None),
        }
    }

    /// Returns the mutation, without the cell's name, or `None` if `old` already has these parts.
    pub(super) fn mutation(self, old: Option<&Cell>) -> Result<Option<Mutation>, SqlError> {
        let old_value = kind_of(old);
        let is_new_score = self.value.is_some();
        let value = match (self.value.unwrap_or_else(|| old_value.cloned()), self.kind.as_deref()) {
            (None, Some("null")) => Kind::Null(Null::Null.into()),
            (None, _) => {
                let change = Some(Change::Delete(Null::Null.into()));
                return Ok(old.map(|_| Mutation { change, ..Mutation::default() }));
            }
            (Some(value), Some(kind)) => converted(value, kind)?,
            (Some(value), None) => value,
        };

        let old_expiry = old.map(|cell| cell.expires_ms.cast_signed()).filter(|ms| *ms != 0);
        let is_same_value = old_value == Some(&value);
        if is_same_value && self.expires_ms.is_none_or(|expires_ms| expires_ms == old_expiry) {
            return Ok(None);
        }

        // A leaderboard must not count a score again because its kind or its expiry changes.
        let is_new_score = is_new_score && !is_same_value;
        let summand = if is_new_score && !self.is_relative { None } else { state::summand(old_value, Some(&value)) };
        Ok(Some(Mutation {
            summand,
            skips_periodic_leaderboards: !is_new_score,
            keep_expiry: self.expires_ms.is_none(),
            // An explicit TTL of 0 overrides the family's TTL.
            ttl_ms: (self.expires_ms == Some(None)).then_some(0),
            expires_at_ms: self.expires_ms.flatten().map(|ms| ms.max(0).cast_unsigned()),
            change: Some(Change::Put(Value { kind: Some(value) })),
            ..Mutation::default()
        }))
    }
}
