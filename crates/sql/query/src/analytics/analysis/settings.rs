//! The constant arguments of a table function.
//!
//! They can be parameters, so their values are checked only when the query starts to run.

use std::{fmt::Display, ops::RangeInclusive, sync::Arc};

use arrow::{
    array::{RecordBatch, RecordBatchOptions},
    datatypes::Schema,
};
use datafusion::{
    common::ScalarValue,
    error::{DataFusionError, Result},
    physical_expr::PhysicalExpr,
};
use galoo_pgtypes::sqlstate;
use serde_json::Value;

use super::Kind;
use crate::semantics::raised;

/// Returns the error for an invalid argument of a table function.
pub(crate) fn invalid(kind: Kind, reason: impl Display) -> DataFusionError {
    raised(galoo_pgtypes::Error::new(sqlstate::INVALID_PARAMETER_VALUE, format!("{}: {reason}", kind.function())))
}

/// The JSON object in the first argument of an aggregate.
pub(super) struct Settings {
    kind: Kind,
    values: Value,
}

impl Settings {
    /// Evaluates the argument, which must not read a column.
    pub(super) fn of(kind: Kind, constant: &Arc<dyn PhysicalExpr>) -> Result<Self> {
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        let one_row = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options)?;
        let text = ScalarValue::try_from_array(&constant.evaluate(&one_row)?.into_array(1)?, 0)?;
        let values = serde_json::from_str::<Value>(text.try_as_str().flatten().unwrap_or_default());
        Ok(Self { kind, values: values.map_err(|error| invalid(kind, error))? })
    }

    /// Converts a setting with `parse`. If that fails, the error says that the setting must be `expected`.
    pub(super) fn get<T>(&self, name: &str, expected: &str, parse: impl FnOnce(&Value) -> Option<T>) -> Result<T> {
        let value = &self.values[name];
        parse(value).ok_or_else(|| invalid(self.kind, format!("{name} is {value}; it must be {expected}")))
    }

    pub(super) fn boolean(&self, name: &str) -> Result<bool> {
        self.get(name, "true or false", Value::as_bool)
    }

    pub(super) fn integer(&self, name: &str, allowed: RangeInclusive<i64>) -> Result<i64> {
        let expected = format!("{} to {}", allowed.start(), allowed.end());
        self.get(name, &expected, |value| value.as_i64().filter(|number| allowed.contains(number)))
    }

    /// Returns the longest time between a player's entry and a later event that counts, in milliseconds.
    pub(super) fn within_ms(&self) -> Result<i64> {
        self.get("within", "at least 0 seconds", |value| match value {
            Value::Null => Some(i64::MAX),
            // An interval is a whole number of microseconds, which the float only approximates.
            _ => value.as_f64().filter(|seconds| *seconds >= 0.0).map(|seconds| (seconds * 1e6).round() as i64 / 1_000),
        })
    }

    /// Returns the prefixes of the ids that are not players. They are separated by `|`, which no prefix contains.
    pub(super) fn entity_prefixes(&self) -> Vec<String> {
        self.values["entity_prefixes"].as_str().unwrap_or_default().split_terminator('|').map(str::to_owned).collect()
    }
}
