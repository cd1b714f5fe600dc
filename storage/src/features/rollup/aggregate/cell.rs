//! Rollup cells: their keys and values. A value holds one accumulator per *part*, a piece of state that several
//! aggregates may share. For example, `sum(x)` and `avg(x)` use the same part.
//!
//! A **cell key** is the part of the engine key after the tier number: token, bucket and groups
//! (see [`crate::key`]). It defines the order of the rollup's rows in every shard. Two keys in a bucket are not groups.
//! The overflow cell combines all groups beyond the group limit (see `group_limit`). The sum cell holds the count and
//! hash of all the bucket's events ([`crate::rollup::read::verify`]).
//!
//! ```text
//! cell   0x01 | events varint | the accumulator of each part, in the order of the definition (see `accumulator`)
//! ```

use std::borrow::Cow;

use super::accumulator::{Accumulator, SumTooLarge};
use crate::{
    Error, Result, key,
    properties::ColumnType,
    rollup::{
        Definition, Operand, Tier, Width,
        definition::{Group, Part},
        float_range_start,
    },
};

const CELL_VERSION: u8 = 1;
const SIGN: u64 = 1 << 63;

/// The length of a cell key before its groups: the token and the bucket.
pub(in crate::features::rollup) const BUCKET_BYTES: usize = 16;
/// The byte that replaces the groups in the key of an overflow cell.
const OTHER: u8 = 0xfe;
/// The byte that replaces the groups in the key of a sum cell.
const SUM: u8 = 0xff;

/// The aggregate state of one bucket and group.
#[derive(Clone, Debug, PartialEq)]
pub struct Cell {
    /// The number of events.
    pub events: u64,
    /// One accumulator per part, in the order of the definition.
    pub(in crate::features::rollup) parts: Vec<Accumulator>,
}

/// The value of a group or an aggregate.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// Absent or null.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer, or a time in Unix milliseconds.
    Int(i64),
    /// A float.
    Float(f64),
    /// A string.
    Text(Cow<'a, str>),
}

impl Value<'_> {
    /// Converts the value into one that owns its text.
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Self::Null => Value::Null,
            Self::Bool(value) => Value::Bool(value),
            Self::Int(value) => Value::Int(value),
            Self::Float(value) => Value::Float(value),
            Self::Text(text) => Value::Text(Cow::Owned(text.into_owned())),
        }
    }

    /// Returns the heap usage in bytes.
    pub(in crate::features::rollup) fn heap_bytes(&self) -> usize {
        if let Self::Text(text) = self { text.len() } else { 0 }
    }

    /// Appends the encoding described on [`Accumulator`].
    pub(in crate::features::rollup) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(0),
            Self::Bool(value) => out.extend_from_slice(&[1, u8::from(*value)]),
            Self::Int(value) => {
                out.push(2);
                out.extend_from_slice(&value.to_le_bytes());
            }
            Self::Float(value) => {
                out.push(3);
                out.extend_from_slice(&value.to_le_bytes());
            }
            Self::Text(text) => {
                out.push(4);
                push_varint(out, text.len() as u64);
                out.extend_from_slice(text.as_bytes());
            }
        }
    }

    pub(in crate::features::rollup) fn encoded(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    /// Decodes a value from the front of `bytes` and advances past it.
    pub(in crate::features::rollup) fn decode(bytes: &mut &[u8]) -> Option<Value<'static>> {
        let (kind, mut rest) = bytes.split_first()?;
        let value = match kind {
            0 => Value::Null,
            1 => {
                let (value, tail) = rest.split_first()?;
                rest = tail;
                Value::Bool(*value != 0)
            }
            2 | 3 => {
                let (value, tail) = rest.split_first_chunk::<8>()?;
                rest = tail;
                if *kind == 2 {
                    Value::Int(i64::from_le_bytes(*value))
                } else {
                    Value::Float(f64::from_le_bytes(*value))
                }
            }
            4 => {
                let length = usize::try_from(take_varint(&mut rest)?).ok()?;
                let (text, tail) = rest.split_at_checked(length)?;
                rest = tail;
                Value::Text(Cow::Owned(String::from_utf8(text.to_vec()).ok()?))
            }
            _ => return None,
        };
        *bytes = rest;
        Some(value)
    }
}

impl Cell {
    /// Creates an empty cell.
    pub(in crate::features::rollup) fn new(parts: &[Part]) -> Self {
        Self { events: 0, parts: parts.iter().map(Accumulator::new).collect() }
    }

    /// Merges another cell with the same key.
    pub fn merge(&mut self, other: &Self) {
        self.events += other.events;
        self.parts.iter_mut().zip(&other.parts).for_each(|(mine, more)| mine.merge(more));
    }

    /// Returns the cell with empty accumulators in place of the `parts` that cannot be subtracted.
    pub(in crate::features::rollup) fn subtractable(mut self, parts: &[Part]) -> Self {
        for (accumulator, part) in self.parts.iter_mut().zip(parts).filter(|(_, part)| !part.subtracts()) {
            *accumulator = Accumulator::new(part);
        }
        self
    }

    /// Returns whether one of the `parts` that cannot be subtracted may have its value from the events of `subset`.
    pub(in crate::features::rollup) fn may_stem_from(&self, subset: &Self, parts: &[Part]) -> bool {
        parts.iter().zip(self.parts.iter().zip(&subset.parts)).any(|(part, (all, some))| {
            !part.subtracts()
                && *some != Accumulator::new(part)
                && (all == some || matches!(all, Accumulator::Players(_) | Accumulator::Distinct(_)))
        })
    }

    /// Subtracts a cell that covers a subset of the events. Leaves the parts that do not support it unchanged, and stops
    /// at 0 events.
    pub(in crate::features::rollup) fn subtract_partly(&mut self, other: &Self) {
        self.events = self.events.saturating_sub(other.events);
        self.parts.iter_mut().zip(&other.parts).for_each(|(mine, out)| _ = mine.subtract(out));
    }

    /// Returns the value of the aggregate with this index in the definition.
    ///
    /// # Errors
    /// Fails if an integer sum does not fit in 64 bits.
    pub fn value(&self, definition: &Definition, aggregate: usize) -> Result<Value<'_>, SumTooLarge> {
        match definition.part_indexes[aggregate] {
            Some(part) => self.parts[part].value(&definition.aggregates[aggregate]),
            None => Ok(Value::Int(self.events.cast_signed())),
        }
    }

    /// Encodes the cell as described in the module documentation.
    pub fn encode(&self) -> Vec<u8> {
        // This holds counts and sums without growing.
        let mut bytes = Vec::with_capacity(8 + 24 * self.parts.len());
        bytes.push(CELL_VERSION);
        push_varint(&mut bytes, self.events);
        self.parts.iter().for_each(|accumulator| accumulator.encode(&mut bytes));
        bytes
    }

    /// Decodes a cell with these parts.
    pub(crate) fn decode(parts: &[Part], bytes: &[u8]) -> Result<Self> {
        let malformed = || Error::row("rollup cell", "malformed");
        let (version, mut rest) = bytes.split_first().ok_or_else(malformed)?;
        if *version > CELL_VERSION {
            return Err(Error::NewerFormat { subject: "rollup cell", found: (*version).into(), supported: 1 });
        }
        let events = take_varint(&mut rest).ok_or_else(malformed)?;
        let parts = parts.iter().map(|part| Accumulator::decode(part, &mut rest));
        let parts = parts.collect::<Option<Vec<_>>>().filter(|_| rest.is_empty()).ok_or_else(malformed)?;
        Ok(Self { events, parts })
    }
}

/// Returns the approximate memory usage of a cell and its key in a hash table, in bytes.
pub(in crate::features::rollup) fn cell_bytes(cell_key: &[u8], cell: &Cell) -> usize {
    let heap = cell.parts.iter().map(Accumulator::heap_bytes).sum::<usize>();
    size_of::<(Vec<u8>, Cell)>() + cell_key.len() + cell.parts.len() * size_of::<Accumulator>() + heap
}

/// Returns whether a cell key belongs to a bucket's sum cell.
pub(in crate::features::rollup) fn is_sum(cell_key: &[u8]) -> bool {
    cell_key.get(BUCKET_BYTES) == Some(&SUM)
}

/// Returns whether a cell key belongs to a bucket's overflow group.
pub(in crate::features::rollup) fn is_other(cell_key: &[u8]) -> bool {
    cell_key.get(BUCKET_BYTES) == Some(&OTHER)
}

/// Returns whether a cell key belongs to an ordinary group.
pub(in crate::features::rollup) fn is_group(cell_key: &[u8]) -> bool {
    !is_sum(cell_key) && !is_other(cell_key)
}

/// Returns the key of a bucket's sum cell. Its token is 0, even if the rollup is grouped by player.
pub(in crate::features::rollup) fn sum_key(bucket_ms: i64) -> Vec<u8> {
    let mut cell_key = Vec::with_capacity(BUCKET_BYTES + 1);
    start_key(&mut cell_key, 0, bucket_ms);
    cell_key.push(SUM);
    cell_key
}

/// Returns the key of the overflow cell in the same bucket as `cell_key`.
pub(in crate::features::rollup) fn overflow_key(cell_key: &[u8]) -> Vec<u8> {
    [&cell_key[..BUCKET_BYTES], &[OTHER]].concat()
}

/// Returns the cell key of the same group in the enclosing bucket of `tier`.
pub(in crate::features::rollup) fn widened(cell_key: &[u8], tier: &Tier) -> Vec<u8> {
    let bucket_ms = tier.start(bucket_of(cell_key).unwrap_or_default());
    let mut cell_key = cell_key.to_vec();
    cell_key[8..BUCKET_BYTES].copy_from_slice(&bucket_bytes(bucket_ms));
    cell_key
}

/// Resets `cell_key` to the start of a cell key: the token (0 unless the rollup is grouped by player) and the bucket.
pub(in crate::features::rollup) fn start_key(cell_key: &mut Vec<u8>, token: u64, bucket_ms: i64) {
    cell_key.clear();
    cell_key.extend_from_slice(&token.to_be_bytes());
    cell_key.extend_from_slice(&bucket_bytes(bucket_ms));
}

/// Encodes a bucket's start for a cell key, preserving order.
pub(in crate::features::rollup) fn bucket_bytes(bucket_ms: i64) -> [u8; 8] {
    (bucket_ms.cast_unsigned() ^ SIGN).to_be_bytes()
}

/// Returns the engine key that precedes all cells of a bucket, for a rollup that is not grouped by player. `tier` is
/// the tier's key prefix.
pub(in crate::features::rollup) fn bucket_key(tier: &[u8], bucket_ms: i64) -> Vec<u8> {
    [tier, &[0; 8], &bucket_bytes(bucket_ms)].concat()
}

/// Returns the bucket start in a cell key.
pub(crate) fn bucket_of(cell_key: &[u8]) -> Option<i64> {
    let mut rest = cell_key.get(8..)?;
    key::take_u64(&mut rest).map(|bucket| (bucket ^ SIGN).cast_signed())
}

pub(in crate::features::rollup) fn push_null(cell_key: &mut Vec<u8>) {
    cell_key.push(0);
}

pub(in crate::features::rollup) fn push_bool(cell_key: &mut Vec<u8>, value: bool) {
    cell_key.extend_from_slice(&[1, u8::from(value)]);
}

pub(in crate::features::rollup) fn push_int(cell_key: &mut Vec<u8>, value: i64) {
    cell_key.push(1);
    cell_key.extend_from_slice(&(value.cast_unsigned() ^ SIGN).to_be_bytes());
}

pub(in crate::features::rollup) fn push_text(cell_key: &mut Vec<u8>, value: &str) {
    cell_key.push(1);
    key::push_text(cell_key, value.as_bytes());
}

/// Returns an integer that identifies a float and sorts like it. Both zeros have the same key.
pub(in crate::features::rollup) fn float_key(value: f64) -> i64 {
    let magnitude = value.abs().to_bits().cast_signed();
    if value < 0.0 { -magnitude } else { magnitude }
}

/// Decodes the groups of a cell key, in the order of the definition. All are null for the overflow group.
pub(in crate::features::rollup) fn groups_of<'a>(
    definition: &Definition,
    cell_key: &'a [u8],
) -> Result<Vec<Value<'a>>> {
    fn value<'a>(group: &Group, rest: &mut &'a [u8]) -> Option<Value<'a>> {
        let (there, tail) = rest.split_first()?;
        *rest = tail;
        if *there == 0 {
            return Some(Value::Null);
        }
        Some(match group.operand.column_type() {
            Some(ColumnType::Bool) => {
                let (value, tail) = rest.split_first()?;
                *rest = tail;
                Value::Bool(*value != 0)
            }
            Some(ColumnType::Int | ColumnType::Float) => {
                let number = (key::take_u64(rest)? ^ SIGN).cast_signed();
                match group.width {
                    Some(Width::Float(width)) => Value::Float(float_range_start(number, width)),
                    Some(Width::EachFloat) => {
                        Value::Float(f64::from_bits(number.unsigned_abs()).copysign(number as f64))
                    }
                    _ => Value::Int(number),
                }
            }
            _ => Value::Text(key::take_text_borrowed(rest)?),
        })
    }
    if is_other(cell_key) {
        return Ok(definition.groups.iter().map(|_| Value::Null).collect());
    }
    let malformed = || Error::row("rollup cell key", "malformed");
    let mut rest = cell_key.get(BUCKET_BYTES..).ok_or_else(malformed)?;
    let mut groups = Vec::with_capacity(definition.groups.len());
    for group in &definition.groups {
        groups.push(value(group, &mut rest).ok_or_else(malformed)?);
    }
    if rest.is_empty() { Ok(groups) } else { Err(malformed()) }
}

/// Formats a cell's key fields and value for inspection.
pub(crate) fn describe(
    definition: &Definition,
    cell_key: &[u8],
    cell: &Cell,
) -> Result<(Vec<(&'static str, String)>, String)> {
    let malformed = || Error::row("rollup cell key", "malformed");
    let bucket = bucket_of(cell_key).ok_or_else(malformed)?;
    let mut fields = vec![("bucket_ms", bucket.to_string())];
    match cell_key.get(BUCKET_BYTES..) {
        Some([SUM]) => fields.push(("groups", "sum of the bucket".to_owned())),
        Some([OTHER]) => fields.push(("groups", "all others".to_owned())),
        _ => fields.push(("groups", format!("{:?}", groups_of(definition, cell_key)?))),
    }
    Ok((fields, format!("{} events, {:?}", cell.events, cell.parts)))
}

/// Returns whether a cell key has `player` as one of its groups.
pub(crate) fn names(definition: &Definition, cell_key: &[u8], player: &str) -> Result<bool> {
    if !is_group(cell_key) {
        return Ok(false);
    }
    let groups = groups_of(definition, cell_key)?;
    let mut named = definition.groups.iter().zip(groups);
    Ok(named.any(|(group, value)| {
        group.operand == Operand::PlayerId && matches!(value, Value::Text(named) if named == player)
    }))
}

/// Appends a protobuf varint: groups of 7 bits, lowest first.
pub(in crate::features::rollup) fn push_varint(out: &mut Vec<u8>, value: u64) {
    prost::encoding::encode_varint(value, out);
}

/// Decodes a varint from the front of `bytes` and advances past it.
pub(in crate::features::rollup) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    prost::encoding::decode_varint(bytes).ok()
}
