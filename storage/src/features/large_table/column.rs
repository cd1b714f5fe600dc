//! Converts between Arrow arrays and the columns of blocks. `large_table.proto` documents the layout.

use std::sync::Arc;

use arrow::{
    array::{
        Array, ArrayData, ArrayRef, AsArray, BinaryArray, BooleanArray, ListArray, StringArray, make_array,
        new_empty_array,
    },
    buffer::{Buffer, NullBuffer, OffsetBuffer},
    compute::concat,
    datatypes::DataType,
};
use galoo_proto::large_table::Column;
use prost::Message;

use crate::{Error, Result};

const _: () = assert!(cfg!(target_endian = "little"), "the buffers of Arrow arrays are stored as they are");

/// Decodes consecutive little-endian integers.
pub(super) fn integers(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.as_chunks::<4>().0.iter().map(|bytes| u32::from_le_bytes(*bytes))
}

/// Returns the bytes of each value.
pub(super) fn values(column: &Column) -> impl Iterator<Item = &[u8]> {
    let mut rest = column.values.as_slice();
    let mut lengths = integers(&column.lengths);
    (0..column.rows).map(move |_| {
        let length = lengths.next().unwrap_or(column.width) as usize;
        let (value, after) = rest.split_at(length.min(rest.len()));
        rest = after;
        value
    })
}

fn push(column: &mut Column, value: &[u8]) {
    if column.width == 0 {
        column.lengths.extend((value.len() as u32).to_le_bytes());
    }
    column.values.extend_from_slice(value);
}

/// Returns the rows for which `mask` is true.
pub(super) fn filter(column: &Column, mask: &[bool]) -> Column {
    let nulls = column.nulls.iter().zip(mask).filter(|(_, passes)| **passes).map(|(null, _)| *null).collect();
    let mut filtered = Column { width: column.width, nulls, ..Column::default() };
    for (value, _) in values(column).zip(mask).filter(|(_, passes)| **passes) {
        push(&mut filtered, value);
        filtered.rows += 1;
    }
    filtered
}

pub(super) fn encode(array: &dyn Array) -> Result<Column> {
    let mut column = Column { rows: array.len() as u32, ..Column::default() };
    if array.null_count() > 0 {
        column.nulls = (0..array.len()).map(|row| u8::from(array.is_null(row))).collect();
    }
    match array.data_type() {
        DataType::Boolean => {
            column.width = 1;
            column.values = array.as_boolean().iter().map(|value| u8::from(value == Some(true))).collect();
        }
        DataType::Utf8 => {
            for value in array.as_string::<i32>() {
                push(&mut column, value.unwrap_or_default().as_bytes());
            }
        }
        DataType::Binary => {
            for value in array.as_binary::<i32>() {
                push(&mut column, value.unwrap_or_default());
            }
        }
        DataType::List(_) => {
            for items in array.as_list::<i32>().iter() {
                let items = items.map(|items| encode(items.as_ref())).transpose()?;
                push(&mut column, &items.map(|items| items.encode_to_vec()).unwrap_or_default());
            }
        }
        other => {
            let unsupported = || Error::row("table column", format!("the type {other} cannot be stored"));
            let width = other.primitive_width().ok_or_else(unsupported)?;
            let data = array.to_data();
            column.width = width as u32;
            column.values = data.buffers()[0].as_slice()[data.offset() * width..][..data.len() * width].to_vec();
        }
    }
    Ok(column)
}

pub(super) fn decode(column: &Column, data_type: &DataType) -> Result<ArrayRef> {
    let rows = column.rows as usize;
    let nulls = (!column.nulls.is_empty()).then(|| column.nulls.iter().map(|null| *null == 0).collect::<NullBuffer>());
    let offsets = || OffsetBuffer::<i32>::from_lengths(integers(&column.lengths).map(|length| length as usize));
    let buffer = || Buffer::from(column.values.as_slice());
    let array: ArrayRef = match data_type {
        DataType::Boolean => {
            if column.values.len() != rows || nulls.as_ref().is_some_and(|nulls| nulls.len() != rows) {
                return Err(Error::row("table column", "it has the wrong length"));
            }
            Arc::new(BooleanArray::new(column.values.iter().map(|value| *value != 0).collect(), nulls))
        }
        DataType::Utf8 => Arc::new(StringArray::try_new(offsets(), buffer(), nulls).map_err(Error::Columns)?),
        DataType::Binary => Arc::new(BinaryArray::try_new(offsets(), buffer(), nulls).map_err(Error::Columns)?),
        DataType::List(element) => {
            // `concat` needs at least one array.
            let mut lists = vec![new_empty_array(element.data_type())];
            for value in values(column) {
                let items = Column::decode(value).map_err(|error| Error::row("table column", error))?;
                lists.push(decode(&items, element.data_type())?);
            }
            let offsets = OffsetBuffer::<i32>::from_lengths(lists[1..].iter().map(|items| items.len()));
            let lists: Vec<&dyn Array> = lists.iter().map(|items| items.as_ref()).collect();
            let items = concat(&lists).map_err(Error::Columns)?;
            Arc::new(ListArray::try_new(element.clone(), offsets, items, nulls).map_err(Error::Columns)?)
        }
        other => {
            let data = ArrayData::builder(other.clone()).len(rows).add_buffer(buffer()).nulls(nulls);
            make_array(data.build().map_err(Error::Columns)?)
        }
    };
    Ok(array)
}

#[cfg(test)]
mod tests {
    use arrow::{
        array::{Decimal256Array, Float32Array, ListBuilder, StringBuilder, TimestampMicrosecondArray},
        datatypes::i256,
    };

    use super::*;

    #[test]
    fn sliced_and_filtered_arrays_keep_their_values() {
        let mut lists = ListBuilder::new(StringBuilder::new());
        lists.append_value([Some("skipped")]);
        lists.append_value([Some("a"), None]);
        lists.append_null();
        lists.append(true);
        let arrays: [ArrayRef; 7] = [
            Arc::new(BooleanArray::from(vec![Some(false), Some(true), None, Some(false)])),
            Arc::new(StringArray::from(vec![Some("x"), Some("é"), None, Some("")])),
            Arc::new(BinaryArray::from_opt_vec(vec![None, Some(&[0, 255][..]), None, Some(&[][..])])),
            Arc::new(Float32Array::from(vec![0.0, 1.5, -2.0, f32::INFINITY])),
            Arc::new(Decimal256Array::from(vec![None, Some(i256::from_i128(-7)), None, Some(i256::ONE)])),
            Arc::new(TimestampMicrosecondArray::from(vec![Some(1), None, Some(-3), Some(4)]).with_timezone("+00:00")),
            Arc::new(lists.finish()),
        ];
        for array in arrays.map(|array| array.slice(1, 3)) {
            let column = encode(array.as_ref()).unwrap();
            assert_eq!(&decode(&column, array.data_type()).unwrap(), &array);
            for mask in [[true, false, true], [false, true, false], [false; 3]] {
                let expected = arrow::compute::filter(array.as_ref(), &BooleanArray::from(mask.to_vec())).unwrap();
                assert_eq!(&decode(&filter(&column, &mask), array.data_type()).unwrap(), &expected);
            }
        }
    }
}
