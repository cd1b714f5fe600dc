//! Builds arrays from scalar values.

use datafusion::{arrow::array::ArrayRef, common::ScalarValue, error::Result};

/// Returns an array of values that have one type. There must be at least one.
///
/// Call this instead of [`ScalarValue::iter_to_array`], which compiles to megabytes of code for each type of iterator.
pub(crate) fn array_of(values: Vec<ScalarValue>) -> Result<ArrayRef> {
    ScalarValue::iter_to_array(values)
}
