//! Accumulators: the state of one aggregate in one cell. They can be merged in any order.

use std::borrow::Cow;

use super::{
    cell::{Value, push_varint, take_varint},
    distinct::Distinct,
    exact_sum::ExactSum,
    player_set::PlayerSet,
    quantiles::Quantiles,
};
use crate::{
    properties::ColumnType,
    rollup::{Accuracy, Aggregate, Operand, definition::Part},
};

/// The state of a [`Part`]. The rollup's definition determines the variant.
///
/// ```text
/// count          varint
/// sum of ints    values varint | sum i128 (little-endian)
/// sum of floats  values varint | sum (see `exact_sum`)
/// min, max       0x00, or 0x01 and i64, i128 or f64 (little-endian)
/// players        see `player_set`
/// distinct       see `distinct`
/// quantiles      see `quantiles`
/// first, last    0x00, or 0x01 and time i64, seq u64 (little-endian), value
/// value          0x00 (null), 0x01 and bool u8, 0x02 and i64, 0x03 and f64 (little-endian),
///                or 0x04, length varint and text (a decimal is stored as its digits)
/// hash           u64 (little-endian)
/// ```
#[derive(Clone, Debug, PartialEq)]
pub enum Accumulator {
    /// The number of events or non-null values.
    Count(u64),
    /// The count and sum of integers.
    IntSum(u64, i128),
    /// The count and sum of floats.
    FloatSum(u64, FloatSum),
    /// The minimum integer or time.
    IntMin(Option<i64>),
    /// The maximum integer or time.
    IntMax(Option<i64>),
    /// The minimum decimal.
    DecimalMin(Option<i128>),
    /// The maximum decimal.
    DecimalMax(Option<i128>),
    /// The minimum float.
    FloatMin(Option<f64>),
    /// The maximum float.
    FloatMax(Option<f64>),
    /// The exact set of players.
    Players(PlayerSet),
    /// A sketch of the distinct players or values.
    Distinct(DistinctSketch),
    /// The distribution of values.
    Quantiles(Quantiles),
    /// The earliest event's value.
    First(Option<TimedValue>),
    /// The latest event's value.
    Last(Option<TimedValue>),
    /// The sum of the events' hashes, modulo 2^64.
    Hash(u64),
}

/// The value of one event, ordered by time and then sequence number. Events of different shards can tie on both, so the
/// value breaks ties. The result therefore does not depend on merge order.
#[derive(Clone, Debug, PartialEq)]
pub struct TimedValue {
    time_ms: i64,
    seq: u64,
    value: Value<'static>,
}

impl TimedValue {
    pub(in crate::features::rollup) fn new(time_ms: i64, seq: u64, value: Value<'static>) -> Self {
        Self { time_ms, seq, value }
    }

    fn is_before(&self, other: &Self) -> bool {
        let order = (self.time_ms, self.seq).cmp(&(other.time_ms, other.seq));
        order.then_with(|| self.value.encoded().cmp(&other.value.encoded())).is_lt()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.time_ms.to_le_bytes());
        out.extend_from_slice(&self.seq.to_le_bytes());
        self.value.encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let (time_ms, rest) = bytes.split_first_chunk::<8>()?;
        let (seq, rest) = rest.split_first_chunk::<8>()?;
        *bytes = rest;
        let value = Value::decode(bytes)?;
        Some(Self { time_ms: i64::from_le_bytes(*time_ms), seq: u64::from_le_bytes(*seq), value })
    }
}

/// An exact sum of floats.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FloatSum(ExactSum);

/// A sketch of distinct players or values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DistinctSketch(Distinct);

/// The error for an integer sum that does not fit in 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("sum {0} is out of range for a 64-bit integer")]
pub struct SumTooLarge(pub i128);

fn is_float(operand: &Operand) -> bool {
    operand.column_type() == Some(ColumnType::Float)
}

fn is_decimal(operand: &Operand) -> bool {
    operand.column_type() == Some(ColumnType::Decimal)
}

impl Accumulator {
    /// Creates an empty accumulator for `part`.
    pub fn new(part: &Part) -> Self {
        match part {
            Part::Count(_) => Self::Count(0),
            Part::Sum(operand) if is_float(operand) => Self::FloatSum(0, FloatSum::default()),
            Part::Sum(_) => Self::IntSum(0, 0),
            Part::Min(operand) if is_float(operand) => Self::FloatMin(None),
            Part::Min(operand) if is_decimal(operand) => Self::DecimalMin(None),
            Part::Min(_) => Self::IntMin(None),
            Part::Max(operand) if is_float(operand) => Self::FloatMax(None),
            Part::Max(operand) if is_decimal(operand) => Self::DecimalMax(None),
            Part::Max(_) => Self::IntMax(None),
            Part::Players(Accuracy::Exact) | Part::PlayersWith(_, Accuracy::Exact) => {
                Self::Players(PlayerSet::default())
            }
            Part::Players(Accuracy::Approximate) | Part::PlayersWith(_, Accuracy::Approximate) | Part::Values(_) => {
                Self::Distinct(DistinctSketch::default())
            }
            Part::Quantiles(_) => Self::Quantiles(Quantiles::default()),
            Part::First(..) => Self::First(None),
            Part::Last(..) => Self::Last(None),
            Part::Hash => Self::Hash(0),
        }
    }

    /// Counts one non-null value. Has no effect on accumulators other than `Count`.
    pub fn add_one(&mut self) {
        if let Self::Count(count) = self {
            *count += 1;
        }
    }

    /// Adds an event hash, or a sum of them.
    pub fn add_hash(&mut self, hash: u64) {
        if let Self::Hash(sum) = self {
            *sum = sum.wrapping_add(hash);
        }
    }

    /// Adds an event's value to a first or last accumulator.
    pub(in crate::features::rollup) fn add_moment(&mut self, moment: TimedValue) {
        match self {
            Self::First(current) if current.as_ref().is_none_or(|current| moment.is_before(current)) => {
                *current = Some(moment)
            }
            Self::Last(current) if current.as_ref().is_none_or(|current| current.is_before(&moment)) => {
                *current = Some(moment)
            }
            _ => {}
        }
    }

    /// Returns whether an event with this time and sequence number could replace the current first or last value.
    pub(in crate::features::rollup) fn may_take(&self, time_ms: i64, seq: u64) -> bool {
        match self {
            Self::First(Some(current)) => (time_ms, seq) <= (current.time_ms, current.seq),
            Self::Last(Some(current)) => (time_ms, seq) >= (current.time_ms, current.seq),
            _ => true,
        }
    }

    /// Adds an integer or a time.
    pub fn add_int(&mut self, value: i64) {
        match self {
            Self::IntSum(count, sum) => {
                *count += 1;
                // 2^63 values of 63 bits stay below 2^127.
                *sum += i128::from(value);
            }
            Self::IntMin(least) => *least = Some(least.map_or(value, |current| current.min(value))),
            Self::IntMax(greatest) => *greatest = Some(greatest.map_or(value, |current| current.max(value))),
            #[expect(clippy::cast_precision_loss, reason = "a quantile is within 1 %")]
            Self::Quantiles(quantiles) => quantiles.add(value as f64),
            _ => self.add_one(),
        }
    }

    /// Adds an integer of at most [`crate::properties::DECIMAL_DIGITS_MAX`] digits.
    pub fn add_decimal(&mut self, value: i128) {
        match self {
            Self::IntSum(count, sum) => (*count, *sum) = (*count + 1, *sum + value),
            Self::DecimalMin(least) => *least = Some(least.map_or(value, |current| current.min(value))),
            Self::DecimalMax(greatest) => *greatest = Some(greatest.map_or(value, |current| current.max(value))),
            Self::Quantiles(quantiles) => quantiles.add(value as f64),
            _ => self.add_one(),
        }
    }

    /// Adds a finite float.
    pub fn add_float(&mut self, value: f64) {
        match self {
            Self::FloatSum(count, FloatSum(sum)) => {
                *count += 1;
                sum.add(value);
            }
            Self::FloatMin(least) => *least = Some(least.map_or(value, |current| current.min(value))),
            Self::FloatMax(greatest) => *greatest = Some(greatest.map_or(value, |current| current.max(value))),
            Self::Quantiles(quantiles) => quantiles.add(value),
            _ => self.add_one(),
        }
    }

    /// Adds a player by token, or a value by its hash.
    pub fn add_distinct(&mut self, hash: u64) {
        match self {
            Self::Players(players) => players.add(hash),
            Self::Distinct(DistinctSketch(sketch)) => sketch.add(hash),
            _ => self.add_one(),
        }
    }

    /// Merges an accumulator of the same part.
    pub fn merge(&mut self, other: &Self) {
        match (self, other) {
            (Self::Count(count), Self::Count(more)) => *count += more,
            (Self::IntSum(count, sum), Self::IntSum(more, added)) => {
                *count += more;
                *sum += added;
            }
            (Self::FloatSum(count, FloatSum(sum)), Self::FloatSum(more, FloatSum(added))) => {
                *count += more;
                sum.merge(added);
            }
            (Self::IntMin(least), Self::IntMin(other)) => *least = least.iter().chain(other).copied().min(),
            (Self::IntMax(greatest), Self::IntMax(other)) => *greatest = greatest.iter().chain(other).copied().max(),
            (Self::DecimalMin(least), Self::DecimalMin(other)) => *least = least.iter().chain(other).copied().min(),
            (Self::DecimalMax(most), Self::DecimalMax(other)) => *most = most.iter().chain(other).copied().max(),
            (Self::FloatMin(least), Self::FloatMin(other)) => {
                *least = least.iter().chain(other).copied().reduce(f64::min);
            }
            (Self::FloatMax(greatest), Self::FloatMax(other)) => {
                *greatest = greatest.iter().chain(other).copied().reduce(f64::max);
            }
            (Self::Players(players), Self::Players(more)) => players.merge(more),
            (Self::Distinct(DistinctSketch(sketch)), Self::Distinct(DistinctSketch(more))) => sketch.merge(more),
            (Self::Quantiles(values), Self::Quantiles(more)) => values.merge(more),
            (mine @ (Self::First(_) | Self::Last(_)), Self::First(more) | Self::Last(more)) => {
                if let Some(moment) = more {
                    mine.add_moment(moment.clone());
                }
            }
            (Self::Hash(sum), Self::Hash(more)) => *sum = sum.wrapping_add(*more),
            (mine, other) => panic!("INV-S6: cannot merge accumulator {other:?} into {mine:?}"),
        }
    }

    /// Subtracts an accumulator of the same part that covers a subset of the events. Returns false if it is not a
    /// subset or the part does not support subtraction. `self` may then be partly modified.
    pub(in crate::features::rollup) fn subtract(&mut self, other: &Self) -> bool {
        fn less(count: &mut u64, out: u64) -> bool {
            let rest = count.checked_sub(out);
            *count = rest.unwrap_or(0);
            rest.is_some()
        }
        match (self, other) {
            (Self::Count(count), Self::Count(out)) => less(count, *out),
            (Self::IntSum(count, sum), Self::IntSum(out, taken)) => {
                *sum -= taken;
                less(count, *out)
            }
            (Self::FloatSum(count, FloatSum(sum)), Self::FloatSum(out, FloatSum(taken))) => {
                sum.subtract(taken);
                less(count, *out)
            }
            (Self::Quantiles(values), Self::Quantiles(out)) => values.subtract(out),
            (Self::Hash(sum), Self::Hash(out)) => {
                *sum = sum.wrapping_sub(*out);
                true
            }
            _ => false,
        }
    }

    /// Returns the approximate heap usage in bytes.
    pub(in crate::features::rollup) fn heap_bytes(&self) -> usize {
        match self {
            Self::FloatSum(_, FloatSum(sum)) => sum.heap_bytes(),
            Self::Players(players) => players.heap_bytes(),
            Self::Distinct(DistinctSketch(sketch)) => sketch.heap_bytes(),
            Self::Quantiles(quantiles) => quantiles.heap_bytes(),
            Self::First(Some(moment)) | Self::Last(Some(moment)) => moment.value.heap_bytes(),
            _ => 0,
        }
    }

    /// Returns the value of `aggregate`.
    ///
    /// # Errors
    /// Fails if an integer sum does not fit in 64 bits.
    #[expect(clippy::cast_precision_loss, reason = "an average is a float, as in SQL")]
    pub fn value(&self, aggregate: &Aggregate) -> Result<Value<'_>, SumTooLarge> {
        let average = matches!(aggregate, Aggregate::Avg(_));
        Ok(match self {
            Self::Count(count) | Self::Hash(count) => Value::Int(count.cast_signed()),
            Self::IntSum(count, _) | Self::FloatSum(count, _) if matches!(aggregate, Aggregate::Count(_)) => {
                Value::Int(count.cast_signed())
            }
            Self::IntSum(0, _) | Self::FloatSum(0, _) => Value::Null,
            Self::IntSum(count, sum) if average => Value::Float(*sum as f64 / *count as f64),
            Self::IntSum(_, sum) if matches!(aggregate, Aggregate::Total(_)) => Value::Float(*sum as f64),
            Self::IntSum(_, sum) => Value::Int(i64::try_from(*sum).map_err(|_| SumTooLarge(*sum))?),
            Self::FloatSum(count, FloatSum(sum)) if average => Value::Float(sum.round() / *count as f64),
            Self::FloatSum(_, FloatSum(sum)) => Value::Float(sum.round()),
            Self::IntMin(value) | Self::IntMax(value) => value.map_or(Value::Null, Value::Int),
            Self::DecimalMin(value) | Self::DecimalMax(value) => {
                value.map_or(Value::Null, |value| Value::Text(value.to_string().into()))
            }
            Self::FloatMin(value) | Self::FloatMax(value) => value.map_or(Value::Null, Value::Float),
            Self::Players(players) => Value::Int(players.count() as i64),
            Self::Distinct(DistinctSketch(sketch)) => Value::Int(sketch.count().cast_signed()),
            Self::Quantiles(quantiles) => match aggregate {
                Aggregate::Quantile(_, quantile) => quantiles.value(*quantile).map_or(Value::Null, Value::Float),
                _ => Value::Null,
            },
            Self::First(moment) | Self::Last(moment) => match moment.as_ref().map(|moment| &moment.value) {
                Some(Value::Text(text)) => Value::Text(Cow::Borrowed(text)),
                Some(value) => value.clone(),
                None => Value::Null,
            },
        })
    }

    /// Like [`Self::encode`], but reduces an exact set of players to a sketch.
    pub(in crate::features::rollup) fn encode_as_sketch(&self, out: &mut Vec<u8>) {
        let Self::Players(players) = self else { return self.encode(out) };
        let mut sketch = Distinct::default();
        players.tokens().for_each(|token| sketch.add(token));
        sketch.encode(out);
    }

    /// Appends the encoding described on [`Accumulator`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        fn optional<const N: usize>(out: &mut Vec<u8>, bytes: Option<[u8; N]>) {
            out.push(u8::from(bytes.is_some()));
            out.extend_from_slice(bytes.as_ref().map_or(&[], |bytes| bytes));
        }
        match self {
            Self::Count(count) => push_varint(out, *count),
            Self::IntSum(count, sum) => {
                push_varint(out, *count);
                out.extend_from_slice(&sum.to_le_bytes());
            }
            Self::FloatSum(count, FloatSum(sum)) => {
                push_varint(out, *count);
                sum.encode(out);
            }
            Self::IntMin(value) | Self::IntMax(value) => optional(out, value.map(i64::to_le_bytes)),
            Self::DecimalMin(value) | Self::DecimalMax(value) => optional(out, value.map(i128::to_le_bytes)),
            Self::FloatMin(value) | Self::FloatMax(value) => optional(out, value.map(f64::to_le_bytes)),
            Self::Players(players) => players.encode(out),
            Self::Distinct(DistinctSketch(sketch)) => sketch.encode(out),
            Self::Quantiles(quantiles) => quantiles.encode(out),
            Self::First(moment) | Self::Last(moment) => {
                out.push(u8::from(moment.is_some()));
                if let Some(moment) = moment {
                    moment.encode(out);
                }
            }
            Self::Hash(sum) => out.extend_from_slice(&sum.to_le_bytes()),
        }
    }

    /// Decodes an accumulator of `part` from the front of `bytes` and advances past it.
    pub fn decode(part: &Part, bytes: &mut &[u8]) -> Option<Self> {
        fn moment(bytes: &mut &[u8]) -> Option<Option<TimedValue>> {
            let (there, rest) = bytes.split_first()?;
            *bytes = rest;
            if *there == 0 { Some(None) } else { TimedValue::decode(bytes).map(Some) }
        }
        fn optional<const N: usize>(bytes: &mut &[u8]) -> Option<Option<[u8; N]>> {
            let (there, rest) = bytes.split_first()?;
            let (value, rest) = match there {
                0 => (None, rest),
                _ => rest.split_first_chunk::<N>().map(|(value, rest)| (Some(*value), rest))?,
            };
            *bytes = rest;
            Some(value)
        }
        Some(match Self::new(part) {
            Self::Count(_) => Self::Count(take_varint(bytes)?),
            Self::IntSum(..) => {
                let count = take_varint(bytes)?;
                let (sum, rest) = bytes.split_first_chunk::<16>()?;
                *bytes = rest;
                Self::IntSum(count, i128::from_le_bytes(*sum))
            }
            Self::FloatSum(..) => Self::FloatSum(take_varint(bytes)?, FloatSum(ExactSum::decode(bytes)?)),
            Self::IntMin(_) => Self::IntMin(optional(bytes)?.map(i64::from_le_bytes)),
            Self::IntMax(_) => Self::IntMax(optional(bytes)?.map(i64::from_le_bytes)),
            Self::DecimalMin(_) => Self::DecimalMin(optional(bytes)?.map(i128::from_le_bytes)),
            Self::DecimalMax(_) => Self::DecimalMax(optional(bytes)?.map(i128::from_le_bytes)),
            Self::FloatMin(_) => Self::FloatMin(optional(bytes)?.map(f64::from_le_bytes)),
            Self::FloatMax(_) => Self::FloatMax(optional(bytes)?.map(f64::from_le_bytes)),
            Self::Players(_) => Self::Players(PlayerSet::decode(bytes)?),
            Self::Distinct(_) => Self::Distinct(DistinctSketch(Distinct::decode(bytes)?)),
            Self::Quantiles(_) => Self::Quantiles(Quantiles::decode(bytes)?),
            Self::First(_) => Self::First(moment(bytes)?),
            Self::Last(_) => Self::Last(moment(bytes)?),
            Self::Hash(_) => {
                let (sum, rest) = bytes.split_first_chunk::<8>()?;
                *bytes = rest;
                Self::Hash(u64::from_le_bytes(*sum))
            }
        })
    }
}
