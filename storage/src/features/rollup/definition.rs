//! Rollup definitions, validated once when they are parsed.

pub mod drift;
pub mod entities;
mod parse;
pub(super) mod predicate;
pub mod retype;
pub mod versions;

use std::{ops::Range, sync::Arc};

use arrow::{array::ArrayRef, datatypes::DataType};
use galoo_proto::{
    Keyspace, RollupId, Token,
    limits::{ROLLUP_COLUMNS_MAX, ROLLUP_GROUPS_MAX, ROLLUP_PREDICATES_MAX, ROLLUP_TIERS_MAX},
    rollup::{Erasure, Rollup, Test, column},
    tables::table_name,
};

use super::{COMPUTED_VERSION, aggregate::cell, calendar::Calendar, expression::Computed};
use crate::{Error, key, properties::ColumnType, scan::Column};

/// The event field that a group, aggregate or predicate reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operand {
    /// The player id.
    PlayerId,
    /// The event type.
    EventType,
    /// The event time.
    EventTime,
    /// A property. Its type is fixed for the lifetime of the rollup version, and a value of an incompatible type
    /// counts as null. [`drift`] replaces a version whose types are outdated.
    Property {
        /// The property's name.
        name: String,
        /// The property's type in this rollup.
        column_type: ColumnType,
    },
    /// The value or the failure of an expression.
    Computed(Computed),
}

impl Operand {
    /// Returns the scan column that holds the operand.
    pub fn column(&self) -> Column {
        match self {
            Self::PlayerId => Column::PlayerId,
            Self::EventType => Column::EventType,
            Self::EventTime => Column::EventTime,
            Self::Property { name, column_type } => Column::Property { name: name.clone(), column_type: *column_type },
            Self::Computed(computed) => computed.column(),
        }
    }

    /// Returns the Arrow type of the operand's values.
    pub fn data_type(&self) -> DataType {
        if self.column_type().is_some() { self.column().data_type() } else { Column::EventTime.data_type() }
    }

    /// Returns the column's type in the rollup's table, or `None` for the event time.
    pub fn column_type(&self) -> Option<ColumnType> {
        match self {
            Self::PlayerId | Self::EventType => Some(ColumnType::Text),
            Self::EventTime => None,
            Self::Property { column_type, .. } => Some(*column_type),
            Self::Computed(computed) => computed.column_type(),
        }
    }
}

/// The width of the numeric ranges that form a group. Always positive.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Width {
    /// The width of integer ranges.
    Int(i64),
    /// The width of float ranges.
    Float(f64),
    /// No ranges: each distinct float is a group.
    EachFloat,
}

/// A grouping key of a rollup.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    /// The field to group by.
    pub operand: Operand,
    /// If set, all values in a range of this width form one group.
    pub width: Option<Width>,
}

/// How an aggregate treats events whose operand is null.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nulls {
    /// The events are included.
    Included,
    /// The events are skipped.
    Skipped,
}

/// Whether a count of distinct players is exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accuracy {
    /// A cell stores every player ([`crate::rollup::aggregate::player_set`]).
    Exact,
    /// A cell stores a sketch of bounded size.
    Approximate,
}

/// An aggregate that can be maintained incrementally.
#[derive(Clone, Debug, PartialEq)]
pub enum Aggregate {
    /// The number of events, or of events whose operand is not null.
    Count(Option<Operand>),
    /// The sum of integers or floats.
    Sum(Operand),
    /// The sum as a float. Never part of a stored definition: queries use it to combine averages.
    Total(Operand),
    /// The minimum integer, float or time.
    Min(Operand),
    /// The maximum integer, float or time.
    Max(Operand),
    /// The sum divided by the count.
    Avg(Operand),
    /// The number of distinct players.
    DistinctPlayers(Accuracy),
    /// An estimate of the number of distinct values other than null.
    DistinctValues(Operand),
    /// The given quantile (0 to 1) of integers or floats, within 1% ([`crate::rollup::aggregate::quantiles`]).
    Quantile(Operand, f64),
    /// The operand of the earliest event.
    First(Operand, Nulls),
    /// The operand of the latest event.
    Last(Operand, Nulls),
}

impl Aggregate {
    /// Returns the part that stores the aggregate, or `None` for the event count, which every cell has.
    pub(super) fn part(&self) -> Option<Part> {
        Some(match self.clone() {
            Self::Count(None) => return None,
            Self::Count(Some(operand)) => Part::Count(operand),
            Self::Sum(operand) | Self::Total(operand) | Self::Avg(operand) => Part::Sum(operand),
            Self::Min(operand) => Part::Min(operand),
            Self::Max(operand) => Part::Max(operand),
            Self::DistinctPlayers(accuracy) => Part::Players(accuracy),
            Self::DistinctValues(operand) => Part::Values(operand),
            Self::Quantile(operand, _) => Part::Quantiles(operand),
            Self::First(operand, nulls) => Part::First(operand, nulls),
            Self::Last(operand, nulls) => Part::Last(operand, nulls),
        })
    }
}

/// A piece of state stored in each cell. Several aggregates may share one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The number of events whose operand is not null.
    Count(Operand),
    /// The count and sum of the values.
    Sum(Operand),
    /// The minimum value.
    Min(Operand),
    /// The maximum value.
    Max(Operand),
    /// The distinct players.
    Players(Accuracy),
    /// The distinct players of the events whose operand is not null.
    PlayersWith(Operand, Accuracy),
    /// A sketch of the distinct values.
    Values(Operand),
    /// The distribution of the values.
    Quantiles(Operand),
    /// The earliest event's value.
    First(Operand, Nulls),
    /// The latest event's value.
    Last(Operand, Nulls),
    /// An order-independent hash of all events ([`crate::rollup::read::verify`]).
    Hash,
}

impl Part {
    /// Returns whether events can be subtracted from the part.
    pub(super) fn subtracts(&self) -> bool {
        match self {
            Self::Count(_) | Self::Sum(_) | Self::Quantiles(_) | Self::Hash => true,
            Self::Min(_) | Self::Max(_) | Self::First(..) | Self::Last(..) => false,
            Self::Players(_) | Self::PlayersWith(..) | Self::Values(_) => false,
        }
    }

    /// Returns the event field that the part reads.
    pub(super) fn operand(&self) -> Option<&Operand> {
        match self {
            Self::Count(operand) | Self::Sum(operand) | Self::Min(operand) | Self::Max(operand) => Some(operand),
            Self::Quantiles(operand) | Self::First(operand, _) | Self::Last(operand, _) => Some(operand),
            Self::Players(_) => Some(&Operand::PlayerId),
            Self::PlayersWith(operand, _) | Self::Values(operand) => Some(operand),
            Self::Hash => None,
        }
    }
}

/// A condition on an operand, with SQL semantics.
#[derive(Clone, Debug)]
pub struct Predicate {
    /// The field to test.
    pub operand: Operand,
    /// The comparison.
    pub test: Test,
    /// The values to compare with, each a one-row array of the operand's type.
    pub literals: Vec<ArrayRef>,
}

impl PartialEq for Predicate {
    fn eq(&self, other: &Self) -> bool {
        let literals =
            || self.literals.iter().zip(&other.literals).all(|(left, right)| left.as_ref() == right.as_ref());
        self.operand == other.operand
            && self.test == other.test
            && self.literals.len() == other.literals.len()
            && literals()
    }
}

/// The content of a column of a rollup's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputColumn {
    /// The bucket's start.
    Bucket,
    /// A group, by index.
    Group(usize),
    /// An aggregate, by index.
    Aggregate(usize),
    /// Whether the row is its bucket's overflow group.
    IsOther,
}

/// One bucket width of a rollup, with its retention.
#[derive(Clone, Debug, PartialEq)]
pub struct Tier {
    /// The bucket width in milliseconds. It is nominal if the tier has a calendar.
    pub bucket_ms: i64,
    /// The age in milliseconds, measured from its start, at which a bucket is dropped. `None` retains all buckets.
    pub retention_ms: Option<u64>,
    /// Set unless the buckets are fixed UTC ranges from the default origin.
    pub calendar: Option<Arc<Calendar>>,
}

/// A validated rollup definition.
#[derive(Clone, Debug, PartialEq)]
pub struct Definition {
    /// The rollup's id.
    pub id: RollupId,
    /// The name of the rollup's table.
    pub name: String,
    /// The tiers, narrowest first. Each width is a multiple of the previous one.
    pub tiers: Vec<Tier>,
    /// If set, only events of these types are counted.
    pub event_types: Option<Vec<String>>,
    /// Only events that satisfy all these predicates are counted.
    pub predicates: Vec<Predicate>,
    /// The grouping keys, in addition to the bucket.
    pub groups: Vec<Group>,
    /// The maximum number of groups per bucket. Further groups are merged into the overflow group.
    pub groups_max: Option<usize>,
    /// The policy for a forgotten player's contribution.
    pub erasure: Erasure,
    /// The rollup that this one replaces.
    pub replaces: Option<RollupId>,
    /// The first bucket that this rollup's replacement serves, or `None` if there has been no cutover.
    pub ends_ms: Option<i64>,
    /// Whether numeric properties include the values that need conversion, such as `"75"`.
    pub converts_values: bool,
    /// The aggregates computed for each group.
    pub aggregates: Vec<Aggregate>,
    /// The table's columns in order.
    pub columns: Vec<(String, OutputColumn)>,
    /// The parts stored in each cell.
    pub(super) parts: Vec<Part>,
    /// For each aggregate, the index of the part that it is computed from.
    pub(super) part_indexes: Vec<Option<usize>>,
}

/// The reason why a rollup definition is invalid.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum InvalidRollup {
    /// The bucket's width is out of range.
    #[error("bucket width {0} ms is out of range: it must be 1 to {BUCKET_MS_MAX} ms (366 days)")]
    Bucket(i64),
    /// The time zone, origin or offset of the buckets is invalid.
    #[error("invalid time bucket: {0}")]
    Calendar(String),
    /// There are too many aggregates and expressions together.
    #[error("the rollup has {0} aggregates and expressions; the limit is {ROLLUP_COLUMNS_MAX}")]
    Parts(usize),
    /// There are too many tiers, or none.
    #[error("the rollup has {0} tiers; it must have 1 to {ROLLUP_TIERS_MAX}")]
    Tiers(usize),
    /// A tier cannot be derived from the previous one.
    #[error("invalid tier widths {0} ms and {1} ms: each width must be a larger multiple of the previous one")]
    TierWidths(i64, i64),
    /// A tier would drop a bucket before the bucket ends.
    #[error(
        "a retention of {retention_ms} ms for buckets of {bucket_ms} ms is too short: use at least the bucket width"
    )]
    Retention {
        /// The bucket width in milliseconds.
        bucket_ms: i64,
        /// The retention in milliseconds.
        retention_ms: u64,
    },
    /// There are too many columns, or none.
    #[error("the rollup has {0} group and aggregate columns; it must have 1 to {ROLLUP_COLUMNS_MAX}")]
    Columns(usize),
    /// The time bucket is not selected exactly once.
    #[error("the time bucket is selected {0} times; select it exactly once")]
    Buckets(usize),
    /// The rollup has no aggregate.
    #[error("the rollup has no aggregate; select at least one")]
    NoAggregate,
    /// Two columns have the same name.
    #[error("column name {0:?} specified more than once")]
    Name(String),
    /// A column's type does not allow grouping by exact value.
    #[error("cannot group by column {0:?}: it is a float or a timestamp; group floats with number_bucket(width, x)")]
    Group(String),
    /// A group of numeric ranges has an invalid operand or width.
    #[error("column {0:?}: number_bucket requires an integer or a float, and a finite width of that type above 0")]
    Width(String),
    /// An aggregate is not supported for its operand.
    #[error("column {column:?}: {reason}")]
    Aggregate {
        /// The column's name.
        column: String,
        /// The reason why it is not supported.
        reason: &'static str,
    },
    /// There are too many predicates, or too many literals in one predicate.
    #[error("the filter has {0} predicates, or literals in one predicate; the limit is {ROLLUP_PREDICATES_MAX}")]
    Predicates(usize),
    /// A predicate's literals do not match its column or its comparison.
    #[error("invalid predicate on {0}: literals must have the column's type, and a comparison takes exactly one")]
    Predicate(String),
    /// The group limit is out of range.
    #[error("max_groups is {0}; it must be at most {ROLLUP_GROUPS_MAX}")]
    GroupsMax(u64),
    /// The erasure policy is `subtract`, but a column or option does not support subtraction.
    #[error("erasure = 'subtract' is not supported with {0}; use 'recompute' or 'keep'")]
    Subtract(String),
    /// An erasure policy is set on a rollup grouped by player, whose cells are always deleted with the player.
    #[error("erasure cannot be set when grouping by player_id: a forgotten player's rows are always deleted")]
    ErasureByPlayer,
    /// A group limit is set on a rollup grouped by player.
    #[error("max_groups cannot be set when grouping by player_id: those rows are stored per player")]
    GroupsByPlayer,
}

/// The maximum bucket width: 366 days.
pub const BUCKET_MS_MAX: i64 = 366 * 86_400_000;

/// The name of the column that marks the overflow row, in a rollup with a group limit.
const IS_OTHER: &str = "is_other";

impl Definition {
    /// Parses and validates a stored definition.
    ///
    /// # Errors
    /// Returns the reason why the definition is invalid. The result is the same on every replica.
    pub fn parse(rollup: &Rollup) -> Result<Self, InvalidRollup> {
        let tiers = parse::tiers(&rollup.tiers)?;
        let (mut groups, mut aggregates, mut columns) = (Vec::new(), Vec::new(), Vec::<(String, OutputColumn)>::new());
        let mut aggregate_parts = Vec::new();
        for column in &rollup.columns {
            let shown = match &column.kind {
                None | Some(column::Kind::Bucket(_)) => OutputColumn::Bucket,
                Some(column::Kind::Group(found)) => {
                    groups.push(Group::parse(&column.name, found)?);
                    OutputColumn::Group(groups.len() - 1)
                }
                Some(column::Kind::Aggregate(found)) => {
                    let refused = |reason| InvalidRollup::Aggregate { column: column.name.clone(), reason };
                    let aggregate = Aggregate::parse(found).map_err(refused)?;
                    aggregate_parts.push(parse::filtered_players(found, &aggregate).or_else(|| aggregate.part()));
                    aggregates.push(aggregate);
                    OutputColumn::Aggregate(aggregates.len() - 1)
                }
            };
            columns.push((column.name.clone(), shown));
        }
        let count = groups.len() + aggregates.len();
        if !(1..=ROLLUP_COLUMNS_MAX).contains(&count) {
            return Err(InvalidRollup::Columns(count));
        }
        if aggregates.is_empty() {
            return Err(InvalidRollup::NoAggregate);
        }
        let buckets = columns.iter().filter(|(_, shown)| *shown == OutputColumn::Bucket).count();
        if buckets != 1 {
            return Err(InvalidRollup::Buckets(buckets));
        }
        let groups_max = parse::groups_max(rollup.groups_max, &groups)?;
        if groups_max.is_some() {
            columns.push((IS_OTHER.to_owned(), OutputColumn::IsOther));
        }
        for (position, (name, _)) in columns.iter().enumerate() {
            if columns[..position].iter().any(|(before, _)| before == name) {
                return Err(InvalidRollup::Name(name.clone()));
            }
        }
        if rollup.predicates.len() > ROLLUP_PREDICATES_MAX {
            return Err(InvalidRollup::Predicates(rollup.predicates.len()));
        }
        let predicates = rollup.predicates.iter().map(Predicate::parse).collect::<Result<_, _>>()?;
        let event_types = Some(rollup.event_types.clone()).filter(|types| !types.is_empty());
        let mut parts = Vec::new();
        let mut part_index = |part: Part| {
            parts.iter().position(|stored| *stored == part).unwrap_or_else(|| {
                parts.push(part);
                parts.len() - 1
            })
        };
        let part_indexes = aggregate_parts.into_iter().map(|part| part.map(&mut part_index)).collect();
        let id = RollupId(rollup.id);
        let name = rollup.name.clone();
        let erasure = rollup.erasure();
        let (replaces, ends_ms) = (Some(rollup.replaces).filter(|id| *id > 0).map(RollupId), rollup.ends_ms);
        let mut definition = Self {
            id,
            name,
            tiers,
            event_types,
            predicates,
            groups,
            groups_max,
            erasure,
            replaces,
            ends_ms,
            converts_values: rollup.converts_values || rollup.version >= COMPUTED_VERSION,
            aggregates,
            columns,
            parts,
            part_indexes,
        };
        definition.add_failure_parts();
        if definition.parts.len() > ROLLUP_COLUMNS_MAX {
            return Err(InvalidRollup::Parts(definition.parts.len()));
        }
        definition.check_erasure()?;
        Ok(definition)
    }

    /// Parses a definition read from a shard. An invalid one is reported as corruption.
    pub(crate) fn of_row(rollup: &Rollup) -> Result<Self, Error> {
        Self::parse(rollup).map_err(|error| Error::row("rollup", error))
    }

    fn check_erasure(&self) -> Result<(), InvalidRollup> {
        if self.erasure != Erasure::Keep && self.groups_by_player() {
            return Err(InvalidRollup::ErasureByPlayer);
        }
        if self.erasure != Erasure::Subtract {
            return Ok(());
        }
        if self.groups_max.is_some() {
            return Err(InvalidRollup::Subtract("max_groups".to_owned()));
        }
        let stays = |shown: &OutputColumn| match shown {
            OutputColumn::Aggregate(position) => {
                self.aggregates[*position].part().is_some_and(|part| !part.subtracts())
            }
            _ => false,
        };
        match self.columns.iter().find(|(_, shown)| stays(shown)) {
            Some((name, _)) => Err(InvalidRollup::Subtract(format!("column {name:?}"))),
            None => Ok(()),
        }
    }

    /// Returns the meaning of the column with this name.
    pub fn column(&self, name: &str) -> Option<OutputColumn> {
        self.columns.iter().find(|(listed, _)| listed == name).map(|(_, shown)| *shown)
    }

    /// Returns whether the column with this name is estimated from a sketch.
    pub fn is_approximate(&self, name: &str) -> bool {
        matches!(self.column(name), Some(OutputColumn::Aggregate(index)) if self.aggregates[index].has_sketch())
    }

    /// Returns the widest tier.
    pub(super) fn widest(&self) -> &Tier {
        &self.tiers[self.tiers.len() - 1]
    }

    /// Returns whether the player id is one of the groups. The cells are then keyed by the player's token.
    pub fn groups_by_player(&self) -> bool {
        self.groups.iter().any(|group| group.operand == Operand::PlayerId)
    }

    /// Returns whether the cells store texts of events other than their types, such as a nickname.
    pub fn holds_texts(&self) -> bool {
        let values = self.aggregates.iter().filter_map(|aggregate| match aggregate {
            Aggregate::First(operand, _) | Aggregate::Last(operand, _) => Some(operand),
            _ => None,
        });
        let mut stored = self.groups.iter().map(|group| &group.operand).chain(values);
        stored.any(|operand| *operand != Operand::EventType && operand.column_type() == Some(ColumnType::Text))
    }

    /// Returns the parts stored in the cell with the key `cell_key`.
    pub(crate) fn parts_at(&self, cell_key: &[u8]) -> &[Part] {
        if cell::is_sum(cell_key) { &[Part::Hash] } else { &self.parts }
    }

    /// Returns the key range of a tier's cells.
    pub(super) fn cells(&self, keyspace: Keyspace, tier: usize) -> Range<Vec<u8>> {
        // A rollup has at most `ROLLUP_TIERS_MAX` tiers.
        key::rollup_tier(keyspace, self.id, tier as u8)
    }

    /// Returns the key range of a tier's packed rows.
    pub(super) fn packed(&self, keyspace: Keyspace, tier: usize) -> Range<Vec<u8>> {
        key::rollup_packed_tier(keyspace, self.id, tier as u8)
    }

    /// Returns the key range of a tier's debits.
    pub(super) fn debits(&self, keyspace: Keyspace, tier: usize) -> Range<Vec<u8>> {
        key::rollup_debit_tier(keyspace, self.id, tier as u8)
    }

    /// Returns the key range of a tier's cells for the players with `token`. The rollup must be grouped by player.
    pub(crate) fn cells_of(&self, keyspace: Keyspace, tier: usize, token: Token) -> Range<Vec<u8>> {
        key::rollup_cells_of(keyspace, self.id, tier as u8, token)
    }

    /// Returns the key range of a tier's cells for all players from `token` on. The rollup must be grouped by player.
    pub(crate) fn cells_from(&self, keyspace: Keyspace, tier: usize, token: Token) -> Range<Vec<u8>> {
        key::rollup_cells_from(keyspace, self.id, tier as u8, token)
    }

    /// Returns the same rollup with different aggregates and columns, or `None` if it does not store the parts that
    /// they need.
    pub fn with_outputs(&self, aggregates: Vec<Aggregate>, columns: Vec<(String, OutputColumn)>) -> Option<Self> {
        let part_index = |aggregate: &Aggregate| {
            let Some(part) = aggregate.part() else { return Some(None) };
            // A sum also stores the count of its values, and an exact set of players can serve an estimate.
            let substitute = match &part {
                Part::Count(operand) => Some(Part::Sum(operand.clone())),
                Part::Players(Accuracy::Approximate) => Some(Part::Players(Accuracy::Exact)),
                _ => None,
            };
            self.parts.iter().position(|stored| *stored == part || Some(stored) == substitute.as_ref()).map(Some)
        };
        let part_indexes = aggregates.iter().map(part_index).collect::<Option<_>>()?;
        Some(Self { aggregates, columns, part_indexes, ..self.clone() })
    }

    /// Returns the name of a tier's table.
    pub fn table(&self, tier: usize) -> String {
        table_name(&self.name, tier, self.tiers[tier].bucket_ms, self.tiers[tier].months())
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::rollup::{self, Field, Function, group, literal, operand};

    use super::*;

    fn column(name: &str, kind: column::Kind) -> rollup::Column {
        rollup::Column { name: name.to_owned(), kind: Some(kind) }
    }

    fn field(field: Field) -> rollup::Operand {
        rollup::Operand { column: Some(operand::Column::Field(field.into())) }
    }

    fn property(name: &str, kind: rollup::PropertyType) -> rollup::Operand {
        let property = rollup::Property { name: name.to_owned(), r#type: kind.into() };
        rollup::Operand { column: Some(operand::Column::Property(property)) }
    }

    fn bucket() -> rollup::Column {
        column("bucket", column::Kind::Bucket(rollup::Bucket {}))
    }

    fn of(function: Function, operand: Option<rollup::Operand>) -> rollup::Column {
        let aggregate = rollup::Aggregate { function: function.into(), operand, ..Default::default() };
        column("n", column::Kind::Aggregate(aggregate))
    }

    fn grouped(name: &str, operand: rollup::Operand, width: Option<group::Width>) -> rollup::Column {
        column(name, column::Kind::Group(rollup::Group { operand: Some(operand), width }))
    }

    fn rollup(widths_ms: &[i64], columns: Vec<rollup::Column>) -> Rollup {
        let tiers =
            widths_ms.iter().map(|bucket_ms| rollup::Tier { bucket_ms: *bucket_ms, ..Default::default() }).collect();
        Rollup { version: 1, id: 1, name: "r".into(), tiers, columns, ..Default::default() }
    }

    #[test]
    fn invalid_definitions_are_rejected_with_a_reason() {
        let parse = |bucket_ms, columns| Definition::parse(&rollup(&[bucket_ms], columns));
        assert!(parse(3_600_000, vec![bucket(), of(Function::Count, None)]).is_ok());
        assert_eq!(parse(0, vec![bucket(), of(Function::Count, None)]), Err(InvalidRollup::Bucket(0)));
        assert_eq!(parse(3_600_000, vec![of(Function::Count, None)]), Err(InvalidRollup::Buckets(0)));
        let group = grouped("at", field(Field::EventTime), None);
        assert!(matches!(parse(3_600_000, vec![bucket(), group]), Err(InvalidRollup::Group(_))));
        let group = grouped("who", field(Field::PlayerId), None);
        assert_eq!(parse(3_600_000, vec![bucket(), group]), Err(InvalidRollup::NoAggregate));
        for (function, operand) in [
            (Function::Sum, Field::EventType),
            (Function::Max, Field::PlayerId),
            (Function::CountDistinct, Field::EventType),
            (Function::CountPlayers, Field::EventType),
            (Function::Quantile, Field::EventTime),
            (Function::First, Field::PlayerId),
            (Function::Last, Field::PlayerId),
        ] {
            let columns = vec![bucket(), of(function, Some(field(operand)))];
            assert!(matches!(parse(3_600_000, columns), Err(InvalidRollup::Aggregate { .. })), "{function:?}");
        }
        let twice = vec![bucket(), of(Function::Count, None), of(Function::Count, None)];
        assert_eq!(parse(3_600_000, twice), Err(InvalidRollup::Name("n".into())));
    }

    #[test]
    fn each_tier_is_a_multiple_of_the_one_before() {
        let parse = |widths_ms: &[i64]| {
            let parsed = Definition::parse(&rollup(widths_ms, vec![bucket(), of(Function::Count, None)]));
            parsed.map(|definition| (0..widths_ms.len()).map(|tier| definition.table(tier)).collect::<Vec<_>>())
        };
        let (minute, hour, day) = (60_000, 3_600_000, 86_400_000);
        assert_eq!(parse(&[minute, hour, day]).expect("valid"), ["r", "r_1h", "r_1d"]);
        assert_eq!(parse(&[250, 1_500, 15 * minute, 7 * day]).expect("valid"), ["r", "r_1500ms", "r_15m", "r_7d"]);
        assert_eq!(parse(&[]), Err(InvalidRollup::Tiers(0)));
        assert_eq!(parse(&[1, 2, 4, 8, 16]), Err(InvalidRollup::Tiers(5)));
        assert_eq!(parse(&[hour, minute]), Err(InvalidRollup::TierWidths(hour, minute)));
        assert_eq!(parse(&[hour, hour]), Err(InvalidRollup::TierWidths(hour, hour)));
        assert_eq!(parse(&[40, 60]), Err(InvalidRollup::TierWidths(40, 60)));
    }

    #[test]
    fn ranges_and_bounds_of_groups_are_checked() {
        use rollup::PropertyType::{Float, Int, Text};
        let parse = |operand, width, groups_max| {
            let columns = vec![bucket(), grouped("g", operand, width), of(Function::Count, None)];
            Definition::parse(&Rollup { groups_max, ..rollup(&[1_000], columns) })
        };
        let ints = |width| Some(group::Width::IntWidth(width));
        let floats = |width| Some(group::Width::FloatWidth(width));
        assert!(parse(property("x", Int), ints(10), 5).is_ok() && parse(property("x", Float), floats(0.5), 0).is_ok());
        for (operand, width) in [
            (property("x", Int), ints(0)),
            (property("x", Int), floats(1.0)),
            (property("x", Float), floats(f64::INFINITY)),
            (property("x", Float), floats(-1.0)),
            (property("x", Text), ints(1)),
        ] {
            assert_eq!(parse(operand, width, 0), Err(InvalidRollup::Width("g".into())), "{width:?}");
        }
        assert_eq!(parse(field(Field::PlayerId), None, 5), Err(InvalidRollup::GroupsByPlayer));
        assert_eq!(parse(field(Field::EventType), None, 1_000_001), Err(InvalidRollup::GroupsMax(1_000_001)));
    }

    /// A sum and an average share one part, as do all quantiles of one property.
    #[test]
    fn parts_shared_by_aggregates_are_stored_once() {
        let x = || Some(property("x", rollup::PropertyType::Int));
        let named = |name: &str, column: rollup::Column| rollup::Column { name: name.to_owned(), ..column };
        let columns = vec![
            bucket(),
            named("a", of(Function::Count, None)),
            named("b", of(Function::Sum, x())),
            named("c", of(Function::Avg, x())),
            named("d", of(Function::Quantile, x())),
            named("e", of(Function::Quantile, x())),
        ];
        let definition = Definition::parse(&rollup(&[1_000], columns)).expect("valid");
        assert_eq!(definition.part_indexes, [None, Some(0), Some(0), Some(1), Some(1)]);
    }

    #[test]
    fn predicates_need_literals_of_their_column() {
        let parse = |operand, test: Test, literals: Vec<literal::Kind>| {
            let literals = literals.into_iter().map(|kind| rollup::Literal { kind: Some(kind) }).collect();
            let predicate = rollup::Predicate { operand: Some(operand), test: test.into(), literals };
            let rollup = rollup(&[1_000], vec![bucket(), of(Function::Count, None)]);
            Definition::parse(&Rollup { predicates: vec![predicate], ..rollup })
        };
        let x = || property("x", rollup::PropertyType::Int);
        let int = literal::Kind::Int;
        assert!(parse(x(), Test::Is, vec![int(1), int(2)]).is_ok() && parse(x(), Test::IsNull, vec![]).is_ok());
        assert!(parse(field(Field::EventTime), Test::Less, vec![int(1)]).is_ok());
        for (test, literals) in [
            (Test::Less, vec![int(1), int(2)]),
            (Test::Is, vec![]),
            (Test::IsNull, vec![int(1)]),
            (Test::Is, vec![literal::Kind::Float(1.0)]),
            (Test::Is, vec![literal::Kind::Text("1".into())]),
        ] {
            assert!(matches!(parse(x(), test, literals), Err(InvalidRollup::Predicate(_))), "{test:?}");
        }
    }
}
