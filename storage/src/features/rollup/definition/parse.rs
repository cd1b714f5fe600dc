//! Parses and validates the components of a stored rollup definition.

use std::sync::Arc;

use arrow::{
    array::{
        Array, ArrayRef, BooleanArray, Decimal128Array, Float64Array, Int64Array, StringViewArray,
        TimestampMillisecondArray,
    },
    datatypes::DataType,
};
use galoo_proto::{
    limits::{ROLLUP_GROUPS_MAX, ROLLUP_PREDICATES_MAX, ROLLUP_TIERS_MAX},
    rollup::{self, Field, Function, Test, group, literal, operand},
};

use super::{
    Accuracy, Aggregate, Group, InvalidRollup, Nulls, Operand, Part, Predicate, Tier, Width, retype::EACH_FLOAT,
};
use crate::{
    properties::ColumnType,
    rollup::expression::{Computed, Expression},
};

impl Group {
    /// Parses a stored group. `name` is the name of its column, for error messages.
    pub fn parse(name: &str, found: &rollup::Group) -> Result<Self, InvalidRollup> {
        let operand = operand(found.operand.as_ref());
        let width = match (found.width, operand.column_type()) {
            (None, Some(ColumnType::Text | ColumnType::Int | ColumnType::Decimal | ColumnType::Bool)) => None,
            (Some(width), Some(ColumnType::Float)) if width == EACH_FLOAT => Some(Width::EachFloat),
            (None, _) => return Err(InvalidRollup::Group(name.to_owned())),
            (Some(group::Width::IntWidth(width)), Some(ColumnType::Int)) if width > 0 => Some(Width::Int(width)),
            (Some(group::Width::FloatWidth(width)), Some(ColumnType::Float)) if width > 0.0 && width.is_finite() => {
                Some(Width::Float(width))
            }
            (Some(_), _) => return Err(InvalidRollup::Width(name.to_owned())),
        };
        Ok(Self { operand, width })
    }
}

impl Aggregate {
    /// Parses a stored aggregate.
    ///
    /// # Errors
    /// Returns the reason why the aggregate is not supported.
    pub fn parse(found: &rollup::Aggregate) -> Result<Self, &'static str> {
        let over = found.operand.as_ref().map(|found| operand(Some(found)));
        let function = found.function();
        if function == Function::Count {
            return Ok(Self::Count(over));
        }
        let over = over.ok_or("the aggregate has no argument")?;
        let is_number = matches!(over.column_type(), Some(ColumnType::Int | ColumnType::Decimal | ColumnType::Float));
        let is_time = over.column_type().is_none();
        let nulls = if found.skips_nulls { Nulls::Skipped } else { Nulls::Included };
        let selects_players = over == Operand::PlayerId || over.expression().is_some();
        match function {
            Function::CountPlayers if selects_players => Ok(Self::DistinctPlayers(Accuracy::Exact)),
            Function::CountDistinct if selects_players => Ok(Self::DistinctPlayers(Accuracy::Approximate)),
            Function::CountPlayers | Function::CountDistinct => {
                Err("a rollup has exact distinct counts only of player_id; approx_distinct estimates the others")
            }
            Function::ApproxValues => Ok(Self::DistinctValues(over)),
            Function::Sum if is_number => Ok(Self::Sum(over)),
            Function::Avg if is_number => Ok(Self::Avg(over)),
            Function::Sum | Function::Avg => Err("sum and avg require a numeric argument"),
            Function::Min if is_number || is_time => Ok(Self::Min(over)),
            Function::Max if is_number || is_time => Ok(Self::Max(over)),
            Function::Quantile if !is_number => Err("approx_quantile requires a numeric argument"),
            Function::Quantile if !(0.0..=1.0).contains(&found.quantile) => Err("the quantile must be 0 to 1"),
            Function::Quantile => Ok(Self::Quantile(over, found.quantile)),
            Function::First | Function::Last if over == Operand::PlayerId => {
                Err("first_value and last_value would retain the ids of forgotten players; group by player_id instead")
            }
            Function::First => Ok(Self::First(over, nulls)),
            Function::Last => Ok(Self::Last(over, nulls)),
            _ => Err("min and max require a numeric or timestamp argument"),
        }
    }
}

impl Predicate {
    /// Parses a stored predicate.
    pub fn parse(found: &rollup::Predicate) -> Result<Self, InvalidRollup> {
        let operand = operand(found.operand.as_ref());
        let test = found.test();
        if found.literals.len() > ROLLUP_PREDICATES_MAX {
            return Err(InvalidRollup::Predicates(found.literals.len()));
        }
        let refused = || InvalidRollup::Predicate(format!("{operand:?}"));
        let data_type = operand.data_type();
        let literals = found.literals.iter().map(|literal| literal_column(literal, &data_type));
        let literals = literals.collect::<Option<Vec<_>>>().ok_or_else(refused)?;
        let fits = match test {
            Test::Is | Test::IsNot => !literals.is_empty(),
            Test::Less | Test::AtMost | Test::Greater | Test::AtLeast => literals.len() == 1,
            Test::IsNull | Test::IsNotNull => literals.is_empty(),
        };
        if fits { Ok(Self { operand, test, literals }) } else { Err(refused()) }
    }
}

/// Returns the part of a distinct player count that has a `FILTER` clause.
pub(super) fn filtered_players(found: &rollup::Aggregate, parsed: &Aggregate) -> Option<Part> {
    let Aggregate::DistinctPlayers(accuracy) = parsed else { return None };
    let over = operand(found.operand.as_ref());
    over.expression().is_some().then_some(Part::PlayersWith(over, *accuracy))
}

pub(super) fn tiers(found: &[rollup::Tier]) -> Result<Vec<Tier>, InvalidRollup> {
    if !(1..=ROLLUP_TIERS_MAX).contains(&found.len()) {
        return Err(InvalidRollup::Tiers(found.len()));
    }
    let mut tiers: Vec<Tier> = Vec::new();
    for stored in found {
        let tier = Tier::parse_buckets(stored)?;
        let bucket_ms = stored.bucket_ms;
        let retention_ms = stored.retention_ms;
        if let Some(before) = tiers.last()
            && !tier.contains(before)
        {
            return Err(InvalidRollup::TierWidths(before.bucket_ms, bucket_ms));
        }
        if (1..bucket_ms.unsigned_abs()).contains(&retention_ms) {
            return Err(InvalidRollup::Retention { bucket_ms, retention_ms });
        }
        tiers.push(Tier { retention_ms: Some(retention_ms).filter(|ms| *ms > 0), ..tier });
    }
    Ok(tiers)
}

pub(super) fn groups_max(found: u64, groups: &[Group]) -> Result<Option<usize>, InvalidRollup> {
    if found == 0 {
        return Ok(None);
    }
    if found > ROLLUP_GROUPS_MAX {
        return Err(InvalidRollup::GroupsMax(found));
    }
    if groups.iter().any(|group| group.operand == Operand::PlayerId) {
        return Err(InvalidRollup::GroupsByPlayer);
    }
    Ok(usize::try_from(found).ok())
}

fn operand(found: Option<&rollup::Operand>) -> Operand {
    match found.and_then(|found| found.column.as_ref()) {
        Some(operand::Column::Property(property)) => {
            let column_type = match property.r#type() {
                rollup::PropertyType::Bool => ColumnType::Bool,
                rollup::PropertyType::Int => ColumnType::Int,
                rollup::PropertyType::Decimal => ColumnType::Decimal,
                rollup::PropertyType::Float => ColumnType::Float,
                rollup::PropertyType::Text => ColumnType::Text,
            };
            Operand::Property { name: property.name.clone(), column_type }
        }
        Some(operand::Column::Field(field)) => match Field::try_from(*field).unwrap_or_default() {
            Field::PlayerId => Operand::PlayerId,
            Field::EventType => Operand::EventType,
            Field::EventTime => Operand::EventTime,
        },
        Some(operand::Column::Expression(found)) => {
            Operand::Computed(Computed::Value(Arc::new(Expression::parse(found))))
        }
        None => Operand::PlayerId,
    }
}

/// Converts a literal to a one-row array. Returns `None` if it does not have type `data_type`.
fn literal_column(found: &rollup::Literal, data_type: &DataType) -> Option<ArrayRef> {
    let column: ArrayRef = match (found.kind.as_ref()?, data_type) {
        (literal::Kind::Bool(value), _) => Arc::new(BooleanArray::from(vec![*value])),
        (literal::Kind::Int(value), DataType::Timestamp(..)) => Arc::new(TimestampMillisecondArray::from(vec![*value])),
        (literal::Kind::Int(value), DataType::Decimal128(..)) => {
            Arc::new(Decimal128Array::from(vec![i128::from(*value)]).with_data_type(data_type.clone()))
        }
        (literal::Kind::Int(value), _) => Arc::new(Int64Array::from(vec![*value])),
        (literal::Kind::Float(value), _) => Arc::new(Float64Array::from(vec![*value])),
        (literal::Kind::Text(value), _) => Arc::new(StringViewArray::from(vec![value.as_str()])),
    };
    Some(column).filter(|column| column.data_type() == data_type)
}
