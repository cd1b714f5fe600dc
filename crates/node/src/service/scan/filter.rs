//! Validates a scan's filter and projection and converts them to storage types.

use std::sync::Arc;

use galoo_proto::{
    data::{EventFilter, Projection, PropertyCondition, property_condition::Test as RequestedTest},
    validate,
    value::{Value, value::Kind},
};
use galoo_storage::{
    scan,
    scan::{Column, Condition, Scalar, Test},
};

use crate::NodeError;

/// Returns the storage filter and the output columns of a scan.
pub(super) fn scanned(
    filter: Option<EventFilter>,
    projection: Option<&Projection>,
) -> Result<(scan::EventFilter, Arc<[Column]>), NodeError> {
    let filter = filter.unwrap_or_default();
    validate::event_filter(&filter)?;
    projection.map_or(Ok(()), validate::projection)?;
    Ok((storage_filter(filter), Column::event(projection.map(|projection| projection.properties.as_slice()))))
}

/// Converts a validated filter to its storage form.
pub fn storage_filter(filter: EventFilter) -> scan::EventFilter {
    scan::EventFilter {
        time_ms: filter.from_ms.unwrap_or(i64::MIN)..filter.to_ms.unwrap_or(i64::MAX),
        event_types: Some(filter.event_types).filter(|types| !types.is_empty()),
        conditions: filter.properties.into_iter().filter_map(condition).collect(),
        ..scan::EventFilter::default()
    }
}

/// Converts a validated property condition.
fn condition(PropertyCondition { name: property, test }: PropertyCondition) -> Option<Condition> {
    let test = match test? {
        RequestedTest::Equals(value) => Test::Is(vec![scalar(value)?]),
        RequestedTest::NotEquals(value) => Test::IsNot(scalar(value)?),
        RequestedTest::Less(value) => Test::Less(scalar(value)?),
        RequestedTest::AtMost(value) => Test::AtMost(scalar(value)?),
        RequestedTest::Greater(value) => Test::Greater(scalar(value)?),
        RequestedTest::AtLeast(value) => Test::AtLeast(scalar(value)?),
        RequestedTest::Exists(_) => Test::Exists,
        RequestedTest::Absent(_) => Test::Absent,
        RequestedTest::AnyOf(any) => Test::Is(any.values.into_iter().filter_map(scalar).collect()),
    };
    Some(Condition { property, test })
}

fn scalar(value: Value) -> Option<Scalar> {
    Some(match value.kind? {
        Kind::Null(_) => Scalar::Null,
        Kind::Bool(value) => Scalar::Bool(value),
        Kind::Int(value) => Scalar::Int(value),
        Kind::Float(value) => Scalar::Float(value),
        Kind::String(value) => Scalar::String(value),
        Kind::Bytes(_) | Kind::Json(_) => return None,
    })
}
