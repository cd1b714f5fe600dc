//! Folding: aggregates the events of one chunk or segment into the partials (in-memory cells) of one or more rollups in
//! a single pass.

use std::{borrow::Cow, collections::HashMap, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, Decimal128Array, Float64Array, Int64Array, StringViewArray},
    compute::and,
    datatypes::{Decimal128Type, Float64Type, Int64Type, TimestampMillisecondType},
};
use xxhash_rust::xxh3::xxh3_64;

use super::aliases::Resolver;
use crate::{
    Result,
    rollup::{
        Definition, Operand, Width,
        aggregate::{
            accumulator::{Accumulator, TimedValue},
            cell::{Cell, Value, float_key, push_bool, push_int, push_null, push_text, start_key, sum_key},
            group_limit::add,
            partial::Partial,
        },
        definition::{Nulls, Part},
        expression::projection::Projection,
        float_range, int_range_start,
        read::Parts,
    },
    scan::{Column, EventFilter},
    view::{Source, View},
};

/// The memory that one event is assumed to add to a partial at most, besides its values.
const EVENT_GROWTH_BYTES_MAX: usize = 512;

/// Adds the events of `source` that pass `filter` to the partials of `rollups`, reading the source once. All rollups
/// must have the same scope ([`super::scope`]).
///
/// Returns false, leaving the partials incomplete, if together they use more than `bytes_max` of memory. Parts that are
/// not `wanted` stay empty, and the hash in a bucket's sum cell is only valid if all parts are wanted.
pub(in crate::features::rollup) fn fold(
    rollups: &mut [(&Definition, &mut Partial)],
    wanted: Parts,
    counted: &View,
    source: &Source,
    filter: EventFilter,
    bytes_max: usize,
) -> Result<bool> {
    let event_types = types_of_all(rollups);
    let mut columns = vec![Column::EventTime, Column::Seq];
    let mut folds = Vec::new();
    for &(definition, _) in rollups.iter() {
        // A rollup with expressions has columns of its own, which are computed from those of the scan.
        let mut own = definition.has_expressions().then(|| columns[..2].to_vec());
        let fold = Fold::new(definition, wanted, event_types.as_deref(), own.as_mut().unwrap_or(&mut columns));
        folds.push((fold, own.map(|own| Projection::new(definition, &own, &mut columns)).transpose()?));
    }
    let mut resolver = Resolver::of(counted, source, &columns, &filter)?;
    let columns = columns.into();
    let filter = Arc::new(EventFilter { event_types, ..filter });
    // Apply the group limit periodically, so that excess groups do not accumulate.
    let mut bound_at: Vec<_> = rollups.iter().map(|(_, partial)| partial.len()).collect();
    // Measuring the partials visits every cell, so it waits until they may have reached the limit.
    let mut bytes_bound = bytes_max;
    for batch in counted.source_batches(source, &columns, &filter)? {
        let batch = match &mut resolver {
            Some(resolver) => resolver.resolve(&batch?)?,
            None => batch?,
        };
        let values: Vec<_> = batch.columns().iter().map(Values::of).collect();
        // The first two columns (time and sequence number) enter the event hash directly.
        let hashes: Vec<_> = values.iter().skip(2).map(Values::hashes).collect();
        let each = folds.iter().zip(rollups.iter_mut()).zip(&mut bound_at);
        for (((fold, projection), (definition, partial)), bound_at) in each {
            if let Some(projection) = projection {
                let own = projection.apply(&batch, |own| fold.mask(own, |operand| operand.expression().is_none()))?;
                let values: Vec<_> = own.iter().map(Values::of).collect();
                let hashes: Vec<_> = values.iter().skip(2).map(Values::hashes).collect();
                fold.take(&own, &values, &hashes, partial)?;
            } else {
                fold.take(batch.columns(), &values, &hashes, partial)?;
            }
            if definition.groups_max.is_some_and(|groups_max| partial.len() > 2 * *bound_at + groups_max) {
                partial.bound(definition);
                *bound_at = partial.len();
            }
        }
        let growth = batch.get_array_memory_size() + batch.num_rows() * EVENT_GROWTH_BYTES_MAX;
        bytes_bound = bytes_bound.saturating_add(rollups.len() * growth);
        if bytes_bound > bytes_max {
            bytes_bound = rollups.iter().map(|(_, partial)| partial.memory_bytes()).sum();
            if bytes_bound > bytes_max {
                return Ok(false);
            }
        }
    }
    rollups.iter_mut().for_each(|(definition, partial)| partial.bound(definition));
    Ok(true)
}

/// Returns the event types that any of the rollups counts, or `None` for all types.
fn types_of_all(rollups: &[(&Definition, &mut Partial)]) -> Option<Vec<String>> {
    let each: Option<Vec<_>> = rollups.iter().map(|(definition, _)| definition.event_types.as_deref()).collect();
    let mut all = each?.concat();
    all.sort_unstable();
    all.dedup();
    Some(all)
}

/// The mapping from one rollup's inputs to the columns of a scan. The first two columns are the time and the sequence
/// number.
struct Fold<'d> {
    definition: &'d Definition,
    /// The index of the event type column and the types to count, if the scan also returns other types.
    types: Option<(usize, &'d [String])>,
    /// The distinct column indexes of all operands, excluding the first two columns. They are the inputs of the event
    /// hash.
    operands: Vec<usize>,
    /// The column index of each group's operand. `predicates` and `parts` are analogous.
    groups: Vec<usize>,
    predicates: Vec<usize>,
    parts: Vec<Option<usize>>,
    player: Option<usize>,
}

/// One column of a batch.
enum Values<'a> {
    Text(&'a StringViewArray),
    Int(&'a Int64Array),
    Time(&'a arrow::array::TimestampMillisecondArray),
    Decimal(&'a Decimal128Array),
    Float(&'a Float64Array),
    Bool(&'a BooleanArray),
}

impl<'a> Values<'a> {
    fn of(array: &'a ArrayRef) -> Self {
        use arrow::datatypes::DataType;
        match array.data_type() {
            DataType::Int64 => Self::Int(array.as_primitive::<Int64Type>()),
            DataType::Decimal128(..) => Self::Decimal(array.as_primitive::<Decimal128Type>()),
            DataType::Float64 => Self::Float(array.as_primitive::<Float64Type>()),
            DataType::Boolean => Self::Bool(array.as_boolean()),
            DataType::Timestamp(..) => Self::Time(array.as_primitive::<TimestampMillisecondType>()),
            _ => Self::Text(array.as_string_view()),
        }
    }

    #[inline]
    fn is_null(&self, row: usize) -> bool {
        match self {
            Self::Text(array) => array.is_null(row),
            Self::Int(array) => array.is_null(row),
            Self::Time(array) => array.is_null(row),
            Self::Decimal(array) => array.is_null(row),
            Self::Float(array) => array.is_null(row),
            Self::Bool(array) => array.is_null(row),
        }
    }

    /// Returns true only if two rows have the same value. It may miss equal texts that are stored apart.
    #[inline]
    fn is_same(&self, left: usize, right: usize) -> bool {
        let has_same_bits = match self {
            Self::Text(array) => array.views()[left] == array.views()[right],
            Self::Int(array) => array.value(left) == array.value(right),
            Self::Time(array) => array.value(left) == array.value(right),
            Self::Decimal(array) => array.value(left) == array.value(right),
            Self::Float(array) => array.value(left).to_bits() == array.value(right).to_bits(),
            Self::Bool(array) => array.value(left) == array.value(right),
        };
        has_same_bits && self.is_null(left) == self.is_null(right)
    }

    /// Returns each row's contribution to its event hash. Text is hashed with xxh3-64, so a player id yields its token.
    fn hashes(&self) -> Vec<u64> {
        fn of<T>(values: impl Iterator<Item = Option<T>>, hash: impl Fn(T) -> u64) -> Vec<u64> {
            values.map(|value| value.map_or(NULL_HASH, &hash)).collect()
        }
        match self {
            Self::Text(array) => {
                // Most rows repeat the previous one, because a segment is sorted by player.
                let mut hashes: Vec<u64> = Vec::with_capacity(array.len());
                for row in 0..array.len() {
                    hashes.push(match hashes.last() {
                        Some(previous) if self.is_same(row - 1, row) => *previous,
                        _ if array.is_null(row) => NULL_HASH,
                        _ => xxh3_64(array.value(row).as_bytes()),
                    });
                }
                hashes
            }
            Self::Int(array) => of(array.iter(), i64::cast_unsigned),
            Self::Time(array) => of(array.iter(), i64::cast_unsigned),
            Self::Decimal(array) => of(array.iter(), |int: i128| xxh3_64(&int.to_le_bytes())),
            Self::Float(array) => of(array.iter(), f64::to_bits),
            Self::Bool(array) => of(array.iter(), u64::from),
        }
    }

    fn value(&self, row: usize) -> Value<'a> {
        match self {
            _ if self.is_null(row) => Value::Null,
            Self::Text(array) => Value::Text(Cow::Borrowed(array.value(row))),
            Self::Int(array) => Value::Int(array.value(row)),
            Self::Time(array) => Value::Int(array.value(row)),
            Self::Decimal(array) => Value::Text(array.value(row).to_string().into()),
            Self::Float(array) => Value::Float(array.value(row)),
            Self::Bool(array) => Value::Bool(array.value(row)),
        }
    }

    /// Appends the row's group value to the cell key `cell_key`.
    fn push_group(&self, row: usize, width: Option<Width>, cell_key: &mut Vec<u8>) {
        let number = match (self, width) {
            _ if self.is_null(row) => None,
            (Self::Text(array), _) => return push_text(cell_key, array.value(row)),
            (Self::Bool(array), _) => return push_bool(cell_key, array.value(row)),
            (Self::Int(array), Some(Width::Int(width))) => int_range_start(array.value(row), width),
            (Self::Int(array), _) => Some(array.value(row)),
            (Self::Float(array), Some(Width::Float(width))) => float_range(array.value(row), width),
            (Self::Float(array), Some(Width::EachFloat)) => Some(float_key(array.value(row))),
            (Self::Decimal(array), _) => return push_text(cell_key, &array.value(row).to_string()),
            (Self::Float(_) | Self::Time(_), _) => {
                unreachable!("INV-S6: a valid definition never groups by a raw float or a timestamp")
            }
        };
        match number {
            Some(number) => push_int(cell_key, number),
            None => push_null(cell_key),
        }
    }
}

/// Represents null in an event hash.
const NULL_HASH: u64 = 0x9e37_79b9_7f4a_7c15;

/// Hashes the fields of an event that a rollup reads.
///
/// Each value is mixed in by a 128-bit multiplication whose halves are combined, as in wyhash. The hash detects lost or
/// double-counted events. It does not resist deliberate collisions.
fn event_hash(values: impl Iterator<Item = u64>) -> u64 {
    values.fold(0x2d35_8dcc_aa6c_78a5, |hash, value| {
        let product = u128::from(hash ^ value) * 0x8bb8_4b93_962e_acc9;
        product as u64 ^ (product >> 64) as u64
    })
}

impl<'d> Fold<'d> {
    /// Adds the columns that the rollup needs to `columns`. `scanned` lists the event types that the scan returns.
    fn new(definition: &'d Definition, wanted: Parts, scanned: Option<&[String]>, columns: &mut Vec<Column>) -> Self {
        let mut operands = Vec::new();
        let mut column_index = |column: Column| {
            columns.iter().position(|existing| *existing == column).unwrap_or_else(|| {
                columns.push(column);
                columns.len() - 1
            })
        };
        let counts_all =
            |types: &&[String]| scanned.is_some_and(|all| all.iter().all(|event_type| types.contains(event_type)));
        let types = definition.event_types.as_deref().filter(|types| !counts_all(types));
        let types = types.map(|types| (column_index(Column::EventType), types));
        let mut operand_index = |operand: &Operand| {
            let position = column_index(match operand.column() {
                Column::Property { name, column_type } if !definition.converts(column_type) => {
                    Column::Unconverted { name, column_type }
                }
                column => column,
            });
            // The event hash always includes the first two columns.
            if position > 1 && !operands.contains(&position) {
                operands.push(position);
            }
            position
        };
        let groups = definition.groups.iter().map(|group| operand_index(&group.operand)).collect();
        let predicates = definition.predicates.iter().map(|predicate| operand_index(&predicate.operand)).collect();
        let parts = definition.parts.iter().enumerate().filter(|(part, _)| wanted.has(*part));
        let operands_of: Vec<_> =
            parts.map(|(part, stored_part)| (part, stored_part.operand().map(&mut operand_index))).collect();
        if definition.parts.iter().any(|part| matches!(part, Part::PlayersWith(..))) {
            operand_index(&Operand::PlayerId);
        }
        let mut parts = vec![None; definition.parts.len()];
        operands_of.into_iter().for_each(|(part, operand)| parts[part] = operand);
        let player = operands.iter().copied().find(|position| columns[*position] == Column::PlayerId);
        Self { definition, types, operands, groups, predicates, parts, player }
    }

    /// Returns the rows that have a counted type and satisfy the predicates on `tested` operands, or `None` for all
    /// rows.
    fn mask(&self, columns: &[ArrayRef], tested: impl Fn(&Operand) -> bool) -> Result<Option<BooleanArray>> {
        let mut mask: Option<BooleanArray> = self.types.map(|(position, types)| {
            let found = columns[position].as_string_view();
            (0..found.len()).map(|row| Some(types.iter().any(|event_type| event_type == found.value(row)))).collect()
        });
        for (predicate, position) in self.definition.predicates.iter().zip(&self.predicates) {
            if !tested(&predicate.operand) {
                continue;
            }
            let holds = predicate.holds(&columns[*position])?;
            mask = Some(match mask {
                None => holds,
                Some(mask) => and(&mask, &holds)?,
            });
        }
        Ok(mask)
    }

    /// Adds a batch of events to `partial`. `hashes` omits the first two columns.
    fn take(
        &self,
        columns: &[ArrayRef],
        values: &[Values<'_>],
        hashes: &[Vec<u64>],
        partial: &mut Partial,
    ) -> Result<()> {
        let mask = self.mask(columns, |_| true)?;
        let [Values::Time(times), Values::Int(seqs), ..] = values else { return Ok(()) };
        let operands: Vec<&[u64]> = self.operands.iter().map(|position| hashes[position - 2].as_slice()).collect();
        let tokens = self.player.map(|position| hashes[position - 2].as_slice());
        let by_player = self.definition.groups_by_player();
        let tier = &self.definition.tiers[0];
        let mut end_ms = i64::MIN;
        let mut cell_key = Vec::new();
        // The event count and hash sum per bucket. `current` avoids most lookups, because consecutive events usually
        // share a bucket.
        let (mut sums, mut current) = (HashMap::<i64, (u64, u64)>::new(), (i64::MIN, 0, 0));
        let mut put = |(bucket, events, hash): (i64, u64, u64)| {
            let sum = sums.entry(bucket).or_default();
            *sum = (sum.0 + events, sum.1.wrapping_add(hash));
        };
        // The previous counted row and its cell, which consecutive events of a player often share.
        let mut previous: Option<(usize, &mut Cell)> = None;
        for row in 0..times.len() {
            if mask.as_ref().is_some_and(|mask| !mask.value(row)) {
                continue;
            }
            let time_ms = times.value(row);
            let seq = seqs.value(row);
            let own = [seq, time_ms].map(i64::cast_unsigned).into_iter();
            let hash = event_hash(own.chain(operands.iter().map(|hashes| hashes[row])));
            if !(current.0..end_ms).contains(&time_ms) {
                if current.1 > 0 {
                    put(current);
                }
                current = (tier.start(time_ms), 0, 0);
                end_ms = tier.end(current.0);
                previous = None;
            }
            let bucket = current.0;
            current = (bucket, current.1 + 1, current.2.wrapping_add(hash));
            let token = tokens.map_or(0, |tokens| tokens[row]);
            let is_same_group = |other: usize| self.groups.iter().all(|column| values[*column].is_same(other, row));
            let cell = match previous {
                Some((other, cell)) if is_same_group(other) => cell,
                _ => {
                    start_key(&mut cell_key, if by_player { token } else { 0 }, bucket);
                    let groups = self.definition.groups.iter().zip(&self.groups);
                    groups.for_each(|(group, column)| values[*column].push_group(row, group.width, &mut cell_key));
                    match partial.cells.get_mut(cell_key.as_slice()) {
                        Some(cell) => cell,
                        None => partial.cells.entry(cell_key.clone()).or_insert(Cell::new(&self.definition.parts)),
                    }
                }
            };
            cell.events += 1;
            let parts = self.definition.parts.iter().zip(&self.parts).zip(&mut cell.parts);
            for ((part, column), accumulator) in parts {
                let Some(column) = *column else { continue };
                let values = &values[column];
                if let Part::First(_, nulls) | Part::Last(_, nulls) = part {
                    let seq = seq.cast_unsigned();
                    let is_taken = *nulls == Nulls::Included || !values.is_null(row);
                    if is_taken && accumulator.may_take(time_ms, seq) {
                        accumulator.add_moment(TimedValue::new(time_ms, seq, values.value(row).into_owned()));
                    }
                    continue;
                }
                match values {
                    _ if values.is_null(row) => {}
                    _ if matches!(part, Part::Players(_) | Part::PlayersWith(..)) => accumulator.add_distinct(token),
                    // `hashes` omits the event time.
                    Values::Time(array) if matches!(part, Part::Values(_)) => {
                        accumulator.add_distinct(array.value(row).cast_unsigned());
                    }
                    _ if matches!(part, Part::Values(_)) => accumulator.add_distinct(hashes[column - 2][row]),
                    Values::Int(array) => accumulator.add_int(array.value(row)),
                    Values::Time(array) => accumulator.add_int(array.value(row)),
                    Values::Decimal(array) => accumulator.add_decimal(array.value(row)),
                    Values::Float(array) => accumulator.add_float(array.value(row)),
                    Values::Text(_) | Values::Bool(_) => accumulator.add_one(),
                }
            }
            previous = Some((row, cell));
        }
        if current.1 > 0 {
            put(current);
        }
        for (bucket, (events, hash)) in sums {
            let mut accumulator = Accumulator::new(&Part::Hash);
            accumulator.add_hash(hash);
            add(&mut partial.cells, sum_key(bucket), Cell { events, parts: vec![accumulator] });
        }
        Ok(())
    }
}
