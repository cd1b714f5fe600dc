//! Estimates the size of a function's result from its arguments.
//!
//! A function that is not listed in [`Growth::of`] is assumed to return no more than a small multiple of its
//! arguments. Its result is still measured after the call.

use std::ops::Range;

use arrow::{
    array::{Array, ArrayRef, AsArray},
    compute::cast,
    datatypes::{DataType, Int64Type, IntervalMonthDayNanoType, TimeUnit},
};
use datafusion::{error::Result, logical_expr::ColumnarValue};

use super::size::{OVERHEAD_BYTES, of_rows};

const DAY_NS: i128 = 86_400_000_000_000;

/// How a function's result depends on its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Growth {
    /// At most this multiple of the arguments' total size.
    Linear(usize),
    /// `repeat(text, count)`
    Repeat,
    /// `lpad(text, characters, ...)` and `rpad`
    Pad,
    /// `replace(text, from, to)`
    Replace,
    /// `regexp_replace(text, pattern, replacement [, flags])`
    RegexpReplace,
    /// `regexp_match(text, pattern, ...)`
    RegexpMatch,
    /// `concat_ws(separator, ...)`
    Separated,
    /// `array_repeat(element, count)`
    ArrayRepeat,
    /// `array_resize(array, count [, element])`
    ArrayResize,
    /// A function that can insert its other arguments once for each element of the first.
    PerElement,
    /// `arrays_zip(array, ...)`, which pads each array to the length of the longest.
    Zip,
    /// `range([start,] stop [, step])` and `generate_series`
    Series,
}

/// Returns whether a function's result can be much larger than its arguments.
pub(crate) fn can_grow(name: &str) -> bool {
    Growth::of(name) != Growth::Linear(1)
}

impl Growth {
    /// Returns the growth of the function with this primary name.
    pub(super) fn of(name: &str) -> Self {
        match name {
            "repeat" => Self::Repeat,
            "lpad" | "rpad" => Self::Pad,
            "replace" => Self::Replace,
            "regexp_replace" => Self::RegexpReplace,
            "regexp_match" => Self::RegexpMatch,
            "concat_ws" => Self::Separated,
            "array_repeat" => Self::ArrayRepeat,
            "array_resize" => Self::ArrayResize,
            "array_to_string" | "array_replace_all" | "array_replace_n" => Self::PerElement,
            "arrays_zip" => Self::Zip,
            "range" | "generate_series" => Self::Series,
            "encode" | "quote_ident" | "array_positions" | crate::semantics::kernel::BUILD => Self::Linear(2),
            "translate" => Self::Linear(4),
            "string_to_array" => Self::Linear(6),
            // `%+` has 2 characters and prints up to 35.
            "to_char" => Self::Linear(18),
            _ => Self::Linear(1),
        }
    }

    /// Returns an estimate of the bytes that a call allocates for a range of rows. It includes the copies of scalar
    /// arguments, because most functions expand those to arrays.
    pub(super) fn estimate(self, args: &Arguments, rows: Range<usize>) -> usize {
        let input = args.total_bytes(&rows);
        match self {
            Self::Linear(factor) => input.saturating_mul(factor),
            _ => {
                let is_single = rows.len() == 1;
                rows.map(|row| self.of_row(args, row, is_single)).fold(0, usize::saturating_add).max(input)
            }
        }
    }

    /// Estimates one row's result. With `is_exact`, it may read the values to give a lower estimate.
    fn of_row(self, args: &Arguments, row: usize, is_exact: bool) -> usize {
        let bytes = |index: usize| args.bytes(index, &(row..row + 1));
        let length = |index: usize| bytes(index).saturating_sub(OVERHEAD_BYTES);
        let count = |index: usize| usize::try_from(args.integer(index, row).unwrap_or(0)).unwrap_or(0);
        let text = |index: usize| args.text(index, row).filter(|_| is_exact);
        let plus = |times: usize, each: usize| bytes(0).saturating_add(times.saturating_mul(each));
        match self {
            Self::Linear(factor) => args.total_bytes(&(row..row + 1)).saturating_mul(factor),
            Self::Repeat => length(0).saturating_mul(count(1)),
            Self::Pad => count(1).saturating_mul(char::MAX.len_utf8()),
            Self::Replace => match (text(0), text(1)) {
                (Some(haystack), Some(from)) => plus(haystack.matches(from).count(), length(2)),
                _ => plus(length(0) / length(1).max(1) + 1, length(2)),
            },
            // Without the flag `g` there is one match, which each back reference can copy.
            Self::RegexpReplace => match text(2) {
                Some(to) if args.0.len() == 3 || text(3).is_some_and(|flags| !flags.contains('g')) => {
                    plus(to.matches(['\\', '$']).count(), length(0)).saturating_add(to.len())
                }
                _ => plus(length(0) + 1, length(2)),
            },
            Self::RegexpMatch => plus(text(1).map_or(length(1) / 2, |pattern| pattern.matches('(').count()), bytes(0)),
            Self::Separated => args.total_bytes(&(row..row + 1)).saturating_add(length(0).saturating_mul(args.0.len())),
            Self::ArrayRepeat => bytes(0).saturating_mul(count(1)),
            Self::ArrayResize => plus(count(1), bytes(2).max(args.null_element_bytes())),
            Self::PerElement => plus(bytes(0) / OVERHEAD_BYTES, length(1) + length(2) + OVERHEAD_BYTES),
            Self::Zip => (0..args.0.len()).map(bytes).max().unwrap_or(0).saturating_mul(args.0.len()),
            Self::Series => args.series_length(row).unwrap_or(0).saturating_mul(size_of::<i64>()),
        }
    }
}

/// The arguments of one call.
pub(super) struct Arguments(Vec<Argument>);

struct Argument {
    /// The values. A scalar has one row.
    array: ArrayRef,
    is_scalar: bool,
    /// The values as 64-bit integers, if the estimate needs them.
    integers: Option<ArrayRef>,
}

impl Argument {
    fn index(&self, row: usize) -> usize {
        if self.is_scalar { 0 } else { row }
    }
}

impl Arguments {
    pub(super) fn new(growth: Growth, values: &[ColumnarValue]) -> Result<Self> {
        let has_count = matches!(growth, Growth::Repeat | Growth::Pad | Growth::ArrayRepeat | Growth::ArrayResize);
        let argument = |(index, value): (usize, &ColumnarValue)| -> Result<Argument> {
            let array = value.to_array(1)?;
            let is_integer = growth == Growth::Series || (has_count && index == 1);
            let integers = if is_integer { cast(array.as_ref(), &DataType::Int64).ok() } else { None };
            Ok(Argument { array, is_scalar: matches!(value, ColumnarValue::Scalar(_)), integers })
        };
        values.iter().enumerate().map(argument).collect::<Result<_>>().map(Self)
    }

    /// Returns the size of the largest argument in one row.
    pub(super) fn largest_bytes(&self, row: usize) -> usize {
        (0..self.0.len()).map(|index| self.bytes(index, &(row..row + 1))).max().unwrap_or(0)
    }

    fn total_bytes(&self, rows: &Range<usize>) -> usize {
        (0..self.0.len()).map(|index| self.bytes(index, rows)).fold(0, usize::saturating_add)
    }

    /// Returns the size of an argument in a range of rows, or 0 if the call has no such argument.
    fn bytes(&self, index: usize, rows: &Range<usize>) -> usize {
        match self.0.get(index) {
            Some(arg) if arg.is_scalar => of_rows(arg.array.as_ref(), 0..1).saturating_mul(rows.len()),
            Some(arg) => of_rows(arg.array.as_ref(), rows.clone()),
            None => 0,
        }
    }

    fn integer(&self, index: usize, row: usize) -> Option<i64> {
        let arg = self.0.get(index)?;
        let (integers, row) = (arg.integers.as_ref()?.as_primitive::<Int64Type>(), arg.index(row));
        integers.is_valid(row).then(|| integers.value(row))
    }

    fn text(&self, index: usize, row: usize) -> Option<&str> {
        let arg = self.0.get(index)?;
        let row = arg.index(row);
        match arg.array.data_type() {
            DataType::Utf8 => Some(arg.array.as_string::<i32>().value(row)),
            DataType::LargeUtf8 => Some(arg.array.as_string::<i64>().value(row)),
            DataType::Utf8View => Some(arg.array.as_string_view().value(row)),
            _ => None,
        }
    }

    /// Returns the size of a null element of the array in the first argument.
    fn null_element_bytes(&self) -> usize {
        match self.0.first().map(|arg| arg.array.data_type()) {
            Some(DataType::List(field) | DataType::LargeList(field)) if field.data_type().is_nested() => {
                of_rows(arrow::array::new_null_array(field.data_type(), 1).as_ref(), 0..1)
            }
            _ => size_of::<u128>(),
        }
    }

    /// Returns the number of elements of a series, or `None` if an argument is null or the function rejects it.
    fn series_length(&self, row: usize) -> Option<usize> {
        let position = |index: usize| {
            let unit = match self.0.get(index)?.array.data_type() {
                DataType::Date32 => DAY_NS,
                DataType::Timestamp(TimeUnit::Second, _) => 1_000_000_000,
                DataType::Date64 | DataType::Timestamp(TimeUnit::Millisecond, _) => 1_000_000,
                DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000,
                _ => 1,
            };
            Some(i128::from(self.integer(index, row)?) * unit)
        };
        let span = if self.0.len() == 1 { position(0)? } else { position(1)? - position(0)? };
        let step = match self.0.get(2).map(|arg| (arg, arg.array.as_primitive_opt::<IntervalMonthDayNanoType>())) {
            None => 1,
            Some((_, None)) => position(2)?,
            Some((arg, Some(steps))) => {
                let row = arg.index(row);
                let step = steps.is_valid(row).then(|| steps.value(row))?;
                let (months, days) = (i128::from(step.months), i128::from(step.days));
                let rest = days * DAY_NS + i128::from(step.nanoseconds);
                let (short, long) = (months * 28 * DAY_NS + rest, months * 31 * DAY_NS + rest);
                let signs = [months, days, i128::from(step.nanoseconds)].map(i128::signum);
                let is_date = matches!(self.0[0].array.data_type(), DataType::Date32 | DataType::Date64);
                // A step such as '1 month -30 days' may never reach the end.
                let may_stall = is_date || short.signum() != long.signum() || short.abs().min(long.abs()) < DAY_NS;
                if signs.contains(&1) && signs.contains(&-1) && may_stall {
                    return Some(usize::MAX);
                }
                if short.abs() < long.abs() { short } else { long }
            }
        };
        Some(usize::try_from(span.checked_div(step)?.max(0) + 1).unwrap_or(usize::MAX))
    }
}
