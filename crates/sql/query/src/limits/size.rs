//! The logical size of values: the bytes that a copy would take, even if the values now share a buffer.

use std::{ops::Range, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, OffsetSizeTrait, RecordBatch},
    datatypes::DataType,
};
use datafusion::{common::ScalarValue, error::Result, logical_expr::ColumnarValue};

use super::{BATCH_BYTES_MAX, LARGE_ROW_BYTES, VALUE_BYTES_MAX, fits};

/// The bytes that a string or an array takes in addition to its contents, and the least that any value counts as.
pub(super) const OVERHEAD_BYTES: usize = 4;

/// Returns whether the values of a type can be larger than a number.
pub(super) fn is_variable(data_type: &DataType) -> bool {
    !data_type.is_primitive() && !matches!(data_type, DataType::Null | DataType::Boolean)
}

fn span<O: OffsetSizeTrait>(offsets: &[O], rows: &Range<usize>) -> Range<usize> {
    offsets[rows.start].as_usize()..offsets[rows.end].as_usize()
}

/// Returns the elements of a range of arrays, or `None` if the column does not store arrays one after another.
pub(super) fn list_values<'a>(array: &'a dyn Array, rows: &Range<usize>) -> Option<(&'a dyn Array, Range<usize>)> {
    match array.data_type() {
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            Some((list.values().as_ref(), span(list.value_offsets(), rows)))
        }
        DataType::LargeList(_) => {
            let list = array.as_list::<i64>();
            Some((list.values().as_ref(), span(list.value_offsets(), rows)))
        }
        DataType::FixedSizeList(_, size) => {
            let size = usize::try_from(*size).unwrap_or(0);
            Some((array.as_fixed_size_list().values().as_ref(), rows.start * size..rows.end * size))
        }
        _ => None,
    }
}

/// Returns the size of a range of rows.
pub(super) fn of_rows(array: &dyn Array, rows: Range<usize>) -> usize {
    // The low 32 bits of a view are its length.
    let lengths = |views: &[u128]| views[rows.clone()].iter().map(|view| *view as u32 as usize).sum::<usize>();
    let count = rows.len();
    if count == 0 {
        return 0;
    }
    let contents = match array.data_type() {
        DataType::Utf8 => span(array.as_string::<i32>().value_offsets(), &rows).len(),
        DataType::LargeUtf8 => span(array.as_string::<i64>().value_offsets(), &rows).len(),
        DataType::Binary => span(array.as_binary::<i32>().value_offsets(), &rows).len(),
        DataType::LargeBinary => span(array.as_binary::<i64>().value_offsets(), &rows).len(),
        DataType::Utf8View => lengths(&array.as_string_view().views()[..]),
        DataType::BinaryView => lengths(&array.as_binary_view().views()[..]),
        DataType::FixedSizeBinary(size) => count * usize::try_from(*size).unwrap_or(0),
        DataType::List(_) | DataType::LargeList(_) | DataType::FixedSizeList(..) => {
            list_values(array, &rows).map_or(0, |(values, elements)| of_rows(values, elements))
        }
        DataType::Map(..) => of_rows(array.as_map().entries(), span(array.as_map().value_offsets(), &rows)),
        DataType::Struct(_) => {
            array.as_struct().columns().iter().map(|part| of_rows(part.as_ref(), rows.clone())).sum()
        }
        DataType::Dictionary(..) if !array.as_any_dictionary().values().is_empty() => {
            let slice = array.slice(rows.start, count);
            let dictionary = slice.as_any_dictionary();
            let values = dictionary.values().as_ref();
            return dictionary.normalized_keys().into_iter().map(|key| of_rows(values, key..key + 1)).sum();
        }
        DataType::Null | DataType::Boolean => 0,
        other => match other.primitive_width() {
            Some(width) => return count * width.max(OVERHEAD_BYTES),
            // Any row of another layout may refer to all of its buffers.
            None => count.saturating_mul(array.get_buffer_memory_size()),
        },
    };
    contents.saturating_add(count * OVERHEAD_BYTES)
}

/// Returns the size of one value.
pub(super) fn of_scalar(value: &ScalarValue) -> usize {
    if let Some(text) = value.try_as_str() {
        return text.map_or(0, str::len) + OVERHEAD_BYTES;
    }
    let of_array = || value.to_array().map_or_else(|_| value.size(), |array| of_rows(array.as_ref(), 0..1));
    value.data_type().primitive_width().map_or_else(of_array, |width| width.max(OVERHEAD_BYTES))
}

/// Returns the size of a column of `rows` rows. A scalar counts once for each row, and at least once.
pub(super) fn of_column(column: &ColumnarValue, rows: usize) -> usize {
    match column {
        ColumnarValue::Array(array) => of_rows(array.as_ref(), 0..array.len()),
        ColumnarValue::Scalar(value) => of_scalar(value).saturating_mul(rows.max(1)),
    }
}

/// Fails if the contents of any value of a column exceed `bytes_max`.
pub(super) fn check_each(column: &ColumnarValue, bytes_max: usize, subject: &str) -> Result<()> {
    let check = |bytes: usize| fits(bytes.saturating_sub(OVERHEAD_BYTES), bytes_max, subject);
    match column {
        ColumnarValue::Scalar(value) => check(of_scalar(value)),
        ColumnarValue::Array(array) if of_rows(array.as_ref(), 0..array.len()) <= bytes_max => Ok(()),
        ColumnarValue::Array(array) => {
            (0..array.len()).try_for_each(|row| check(of_rows(array.as_ref(), row..row + 1)))
        }
    }
}

/// Returns the columns of a batch that have the given indices.
pub(super) fn select(batch: &RecordBatch, indices: &[usize]) -> Vec<ArrayRef> {
    indices.iter().map(|index| Arc::clone(batch.column(*index))).collect()
}

/// Returns the size of a range of rows in several columns.
pub(crate) fn of_columns(columns: &[ArrayRef], rows: Range<usize>) -> usize {
    columns.iter().map(|column| of_rows(column.as_ref(), rows.clone())).fold(0, usize::saturating_add)
}

/// Returns an upper bound of the size of any one row: the sum of the largest value of each column.
pub(super) fn largest_row(columns: &[ArrayRef]) -> usize {
    columns.iter().map(|column| largest_value(column.as_ref())).fold(0, usize::saturating_add)
}

fn largest_value(array: &dyn Array) -> usize {
    let length = match array.data_type() {
        DataType::Utf8View => array.as_string_view().views().iter().map(|view| *view as u32).max(),
        DataType::Utf8 => {
            array.as_string::<i32>().value_offsets().windows(2).map(|ends| ends[1].abs_diff(ends[0])).max()
        }
        other => {
            let rows = if is_variable(other) { array.len() } else { array.len().min(1) };
            return (0..rows).map(|row| of_rows(array, row..row + 1)).max().unwrap_or(0);
        }
    };
    length.map_or(0, |length| length as usize + OVERHEAD_BYTES)
}

/// Returns the index and the size of each row above [`LARGE_ROW_BYTES`].
pub(super) fn large_rows(columns: &[ArrayRef]) -> Vec<(usize, usize)> {
    if largest_row(columns) <= LARGE_ROW_BYTES {
        return Vec::new();
    }
    let rows = 0..columns.first().map_or(0, |column| Array::len(column.as_ref()));
    rows.map(|row| (row, of_columns(columns, row..row + 1))).filter(|(_, bytes)| *bytes > LARGE_ROW_BYTES).collect()
}

/// Divides a batch into slices that are single rows or take at most `slice_bytes_max`. `bytes_of` estimates a range of
/// rows. Fails if a single row exceeds [`BATCH_BYTES_MAX`].
pub(super) fn split(
    batch: RecordBatch,
    bytes_of: &dyn Fn(Range<usize>) -> usize,
    slice_bytes_max: usize,
    subject: &str,
) -> Result<Vec<RecordBatch>> {
    let all = 0..batch.num_rows();
    if bytes_of(all.clone()) <= slice_bytes_max {
        return Ok(vec![batch]);
    }
    let (mut slices, mut pending) = (Vec::new(), Vec::from([all]));
    while let Some(rows) = pending.pop() {
        let bytes = bytes_of(rows.clone());
        if bytes > slice_bytes_max && rows.len() > 1 {
            let middle = rows.start + rows.len() / 2;
            pending.extend([middle..rows.end, rows.start..middle]);
        } else {
            fits(bytes, BATCH_BYTES_MAX, subject)?;
            slices.push(batch.slice(rows.start, rows.len()));
        }
    }
    Ok(slices)
}

/// Divides a batch of a result into slices that are small enough to encode. Rows and columns can share one large value,
/// which a protocol copies for each of them.
///
/// # Errors
/// A single row is too large.
pub fn split_result(batch: &RecordBatch) -> Result<Vec<RecordBatch>> {
    split(batch.clone(), &|rows| of_columns(batch.columns(), rows), VALUE_BYTES_MAX, "a result row")
}
