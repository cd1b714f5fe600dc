//! Converts the JSON of operations to a checker's types. An operation of the wrong shape is an anomaly.

use serde::Deserialize;
use serde_json::Value;

use crate::{Anomaly, history::Operation};

/// Decodes the input or the output of the operation at position `at`.
pub(crate) fn decode<'a, T: Deserialize<'a>>(at: usize, value: &'a Value) -> Result<T, Anomaly> {
    T::deserialize(value).map_err(|error| Anomaly::new("malformed-operation", error.to_string(), [at]))
}

/// Returns the operations that have one of `names`, with their positions.
pub(crate) fn named<'a>(
    history: &'a [Operation],
    names: &'static [&'static str],
) -> impl Iterator<Item = (usize, &'a Operation)> {
    history.iter().enumerate().filter(move |(_, operation)| names.contains(&operation.f.as_str()))
}
