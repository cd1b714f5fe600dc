//! The logical size of values: the bytes that a copy would take, even if the values now share a buffer.

use std::ops::Range;

use arrow::{
    array::{Array, AsArray, OffsetSizeTrait, RecordBatch},
    datatypes::DataType,
};
use datafusion::{common::ScalarValue, error::Result, logical_expr::ColumnarValue};

use super::{BATCH_BYTES_MAX, fits};

/// The bytes that a string or an array takes in addition to its contents, and the least that any value counts as.
pub(super) const OVERHEAD_BYTES: usize = 4;

/// Returns the size of a range of rows.
pub(super) fn of_rows(array: &dyn Array, rows: Range<usize>) -> usize {
    fn span<O: OffsetSizeTrait>(offsets: &[O], rows: &Range<usize>) -> Range<usize> {
        offsets[rows.start].as_usize()..offsets[rows.end].as_usize()
    }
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
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            of_rows(list.values().as_ref(), span(list.value_offsets(), &rows))
        }
        DataType::LargeList(_) => {
            let list = array.as_list::<i64>();
            of_rows(list.values().as_ref(), span(list.value_offsets(), &rows))
        }
        DataType::FixedSizeList(_, size) => {
            let size = usize::try_from(*size).unwrap_or(0);
            of_rows(array.as_fixed_size_list().values().as_ref(), rows.start * size..rows.end * size)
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
pub(super) fn check_each(column: &ColumnarValue, bytes_max: usize, what: &str) -> Result<()> {
    let check = |bytes: usize| fits(bytes.saturating_sub(OVERHEAD_BYTES), bytes_max, what);
    match column {
        ColumnarValue::Scalar(value) => check(of_scalar(value)),
        ColumnarValue::Array(array) if of_rows(array.as_ref(), 0..array.len()) <= bytes_max => Ok(()),
        ColumnarValue::Array(array) => {
            (0..array.len()).try_for_each(|row| check(of_rows(array.as_ref(), row..row + 1)))
        }
    }
}

/// Checks that each row of a result is small enough to encode. Columns can share one large value, which the encoder
/// copies for each of them.
///
/// # Errors
/// A row is too large.
pub fn check_rows(batch: &RecordBatch) -> Result<()> {
    if batch.get_array_memory_size() <= BATCH_BYTES_MAX {
        return Ok(());
    }
    (0..batch.num_rows()).try_for_each(|row| {
        let bytes = batch.columns().iter().map(|column| of_rows(column.as_ref(), row..row + 1));
        fits(bytes.fold(0, usize::saturating_add), BATCH_BYTES_MAX, "a result row")
    })
}
