//! The window functions that are evaluated over many partitions at once.
//!
//! | Function | Frame |
//! |---|---|
//! | `row_number`, `rank`, `dense_rank`, and `lag` and `lead` with constants | ignored |
//! | `count`, and `sum`, `avg`, `min`, `max`, `first_value` and `last_value` of numbers | starts with the partition |

use std::{cell::LazyCell, cmp::Ordering, ops::Range, sync::Arc};

use arrow::{
    array::{ArrayRef, AsArray, Float64Array, Int64Array, RecordBatch, UInt32Array, UInt64Array},
    buffer::NullBuffer,
    compute::{cast, interleave, partition, take},
    datatypes::{ArrowPrimitiveType, DataType, Float64Type, Int64Type},
};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{WindowFrameBound, WindowFrameUnits},
    physical_expr::{
        PhysicalExpr,
        expressions::Literal,
        window::{PlainAggregateWindowExpr, WindowExpr},
    },
};

use super::evaluate;
use crate::{
    limits,
    semantics::aggregates::{finite::checked_results, sum_overflow},
};

/// A larger default of `lag` or `lead` is left to DataFusion's operator, whose guard counts the copies.
const DEFAULT_BYTES_MAX: usize = 1 << 10;

/// The last row of a frame that starts with the first row of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FrameEnd {
    Row,
    /// The last row with the same sort keys.
    Peers,
    Partition,
}

#[derive(Clone, Copy, Debug)]
enum Aggregate {
    Count,
    Sum,
    Average,
    /// The value that compares to all others like this.
    Extreme(Ordering),
    First,
    Last,
}

#[derive(Debug)]
enum Function {
    RowNumber,
    Rank,
    DenseRank,
    /// The value this many rows later, or else the only value of the array.
    Shift(i64, ArrayRef),
    Running(Aggregate, FrameEnd),
}

/// A supported call of a window function.
#[derive(Debug)]
pub(super) struct Call {
    function: Function,
    window: Arc<dyn WindowExpr>,
}

fn constant(argument: &Arc<dyn PhysicalExpr>) -> Option<&ScalarValue> {
    Some(argument.downcast_ref::<Literal>()?.value())
}

/// Returns `lag` or `lead`, whose `direction` is -1 or 1.
fn shift(direction: i64, arguments: &[Arc<dyn PhysicalExpr>], result: &DataType) -> Option<Function> {
    let offset = match arguments.get(1).map(constant) {
        None => 1,
        Some(Some(ScalarValue::Int64(Some(offset)))) => *offset,
        Some(_) => return None,
    };
    let default = match arguments.get(2) {
        Some(default) => constant(default).filter(|default| default.size() <= DEFAULT_BYTES_MAX)?.cast_to(result),
        None => ScalarValue::try_from(result),
    };
    Some(Function::Shift(offset.checked_mul(direction)?, default.ok()?.to_array().ok()?))
}

fn running(aggregate: Aggregate, window: &dyn WindowExpr) -> Option<Function> {
    let frame = window.get_window_frame();
    let end = match &frame.end_bound {
        WindowFrameBound::CurrentRow if frame.units == WindowFrameUnits::Rows => FrameEnd::Row,
        WindowFrameBound::CurrentRow => FrameEnd::Peers,
        bound if bound.is_unbounded() => FrameEnd::Partition,
        _ => return None,
    };
    (frame.start_bound.is_unbounded() && window.expressions().len() == 1).then_some(Function::Running(aggregate, end))
}

impl Call {
    /// Returns `None` unless the call is supported.
    pub(super) fn of(window: &Arc<dyn WindowExpr>) -> Option<Self> {
        let field = window.field().ok().filter(|_| limits::has_no_options(window.as_ref()))?;
        let result = field.data_type();
        let function = if let Some(plain) = window.as_any().downcast_ref::<PlainAggregateWindowExpr>() {
            let call = Some(plain.get_aggregate_expr()).filter(|call| !call.is_distinct())?;
            let is_number = matches!(result, DataType::Int64 | DataType::Float64);
            let is_time = matches!(result, DataType::Timestamp(..));
            let aggregate = match call.fun().name() {
                "count" => Aggregate::Count,
                "sum" if is_number => Aggregate::Sum,
                "avg" if *result == DataType::Float64 => Aggregate::Average,
                "min" if is_number || is_time => Aggregate::Extreme(Ordering::Less),
                "max" if is_number || is_time => Aggregate::Extreme(Ordering::Greater),
                _ => return None,
            };
            running(aggregate, window.as_ref())?
        } else {
            let (function, call) = limits::window_function(window.as_ref())?;
            match function.name() {
                "row_number" => Function::RowNumber,
                "rank" => Function::Rank,
                "dense_rank" => Function::DenseRank,
                "lag" => shift(-1, call.args(), result)?,
                "lead" => shift(1, call.args(), result)?,
                // These copy one value into many rows, so a large one needs DataFusion's operator and its guard.
                "first_value" if result.is_primitive() => running(Aggregate::First, window.as_ref())?,
                "last_value" if result.is_primitive() => running(Aggregate::Last, window.as_ref())?,
                _ => return None,
            }
        };
        Some(Self { function, window: window.clone() })
    }

    /// Returns the result for each of `rows`, which consist of the complete `partitions`.
    pub(super) fn evaluate(&self, rows: &RecordBatch, partitions: &[Range<usize>]) -> Result<ArrayRef> {
        let argument = || evaluate(&self.window.expressions(), rows).map(|mut arguments| arguments.remove(0));
        let mut numbers = Vec::with_capacity(rows.num_rows());
        match &self.function {
            Function::RowNumber => partitions.iter().for_each(|own| numbers.extend(1..=own.len() as u64)),
            Function::Rank | Function::DenseRank => {
                let mut peers = self.peers(rows, partitions)?.into_iter().peekable();
                for own in partitions {
                    let groups = std::iter::from_fn(|| peers.next_if(|group| group.start < own.end));
                    for (dense, group) in (1..).zip(groups) {
                        let rank = (group.start - own.start + 1) as u64;
                        numbers.resize(group.end, if matches!(self.function, Function::Rank) { rank } else { dense });
                    }
                }
            }
            Function::Shift(offset, default) => {
                let sources = partitions.iter().flat_map(|own| {
                    let other = |row: usize| row.checked_add_signed(isize::try_from(*offset).ok()?);
                    own.clone()
                        .map(move |row| other(row).filter(|other| own.contains(other)).map_or((1, 0), |at| (0, at)))
                });
                return Ok(interleave(&[argument()?.as_ref(), default.as_ref()], &sources.collect::<Vec<_>>())?);
            }
            Function::Running(aggregate, end) => {
                let frames = match end {
                    FrameEnd::Row => (0..rows.num_rows() as u32).collect(),
                    FrameEnd::Peers => repeated(&self.peers(rows, partitions)?, |group| group.end - 1),
                    FrameEnd::Partition => repeated(partitions, |own| own.end - 1),
                };
                let results = Frames { partitions, last_rows: frames }.aggregate(*aggregate, &argument()?)?;
                return Ok(cast(&results, self.window.field()?.data_type())?);
            }
        }
        Ok(Arc::new(UInt64Array::from(numbers)))
    }

    /// Returns the ranges of rows with equal partitions and equal sort keys.
    fn peers(&self, rows: &RecordBatch, partitions: &[Range<usize>]) -> Result<Vec<Range<usize>>> {
        let mut keys: Vec<ArrayRef> = vec![Arc::new(UInt32Array::from(repeated(partitions, |own| own.start)))];
        keys.extend(self.window.order_by_columns(rows)?.into_iter().map(|key| key.values));
        Ok(partition(&keys)?.ranges())
    }
}

/// Returns for each row the `row` of the range that contains it. The ranges must be adjacent and start at 0.
fn repeated(ranges: &[Range<usize>], row: impl Fn(&Range<usize>) -> usize) -> Vec<u32> {
    let mut rows = Vec::with_capacity(ranges.last().map_or(0, |last| last.end));
    ranges.iter().for_each(|range| rows.resize(range.end, row(range) as u32));
    rows
}

/// The frame of each row, which starts with the row's partition.
struct Frames<'p> {
    partitions: &'p [Range<usize>],
    last_rows: Vec<u32>,
}

impl Frames<'_> {
    /// Folds the rows of each frame that are not null.
    fn fold<S: Copy>(&self, nulls: Option<&NullBuffer>, empty: S, add: impl Fn(S, usize) -> S) -> Vec<S> {
        let mut states = Vec::with_capacity(self.last_rows.len());
        for own in self.partitions {
            let mut state = empty;
            states.extend(own.clone().map(|row| {
                if nulls.is_none_or(|nulls| nulls.is_valid(row)) {
                    state = add(state, row);
                }
                state
            }));
        }
        self.last_rows.iter().map(|last| states[*last as usize]).collect()
    }

    /// Returns the row of each frame whose value `beats` all earlier ones, or null if it has no value.
    fn best_rows<T: ArrowPrimitiveType>(
        &self,
        values: &ArrayRef,
        beats: impl Fn(T::Native, T::Native) -> bool,
    ) -> Result<UInt32Array> {
        let values = cast(values, &T::DATA_TYPE)?;
        let numbers = values.as_primitive::<T>().values();
        let better = |best: Option<u32>, row: usize| {
            best.filter(|best| !beats(numbers[row], numbers[*best as usize])).or(Some(row as u32))
        };
        Ok(self.fold(values.nulls(), None, better).into())
    }

    fn aggregate(self, aggregate: Aggregate, values: &ArrayRef) -> Result<ArrayRef> {
        let nulls = values.logical_nulls();
        let nulls = nulls.as_ref();
        let counts = || self.fold(nulls, 0_i64, |count, _| count + 1);
        let has_values = |counts: &[i64]| nulls.map(|_| counts.iter().map(|count| *count > 0).collect::<NullBuffer>());
        let rows: UInt32Array = match aggregate {
            Aggregate::Count => return Ok(Arc::new(Int64Array::from(counts()))),
            Aggregate::Sum if *values.data_type() == DataType::Int64 => {
                let numbers = values.as_primitive::<Int64Type>().values();
                let sums = self.fold(nulls, 0_i128, |sum, row| sum + i128::from(numbers[row]));
                let sums: Result<Vec<i64>, _> = sums.into_iter().map(i64::try_from).collect();
                return Ok(Arc::new(Int64Array::new(sums.map_err(|_| sum_overflow())?.into(), has_values(&counts()))));
            }
            Aggregate::Sum | Aggregate::Average => {
                let floats = cast(values, &DataType::Float64)?;
                let numbers = floats.as_primitive::<Float64Type>().values();
                let mut sums = self.fold(nulls, 0.0, |sum, row| sum + numbers[row]);
                let counts = counts();
                if matches!(aggregate, Aggregate::Average) {
                    sums.iter_mut().zip(&counts).for_each(|(sum, count)| *sum /= *count as f64);
                }
                let sums: ArrayRef = Arc::new(Float64Array::new(sums.into(), has_values(&counts)));
                let flags = LazyCell::new(|| self.fold(nulls, false, |found, row| found || !numbers[row].is_finite()));
                return checked_results(sums, |row| flags[row]);
            }
            Aggregate::Extreme(wanted) if *values.data_type() == DataType::Float64 => {
                self.best_rows::<Float64Type>(values, |value, best| value.total_cmp(&best) == wanted)?
            }
            Aggregate::Extreme(wanted) => {
                self.best_rows::<Int64Type>(values, |value, best| value.cmp(&best) == wanted)?
            }
            Aggregate::First => repeated(self.partitions, |own| own.start).into(),
            Aggregate::Last => self.last_rows.clone().into(),
        };
        Ok(take(values, &rows, None)?)
    }
}
