//! Translates predicates on properties into storage scan conditions.
//!
//! SQL sees a property as a column of one type, whereas a shard tests each value by its own JSON type. Where the two
//! could disagree, the condition is relaxed to accept more events.

use galoo_proto::rollup::{self, Predicate, literal::Kind, operand};
use galoo_storage::scan::{Condition, Scalar, Test};

/// Returns a condition that holds for every event that passes `predicate`. Returns `None` unless the predicate is on a
/// property and requires it to be present.
pub(crate) fn condition(predicate: &Predicate) -> Option<Condition> {
    let operand::Column::Property(property) = predicate.operand.as_ref()?.column.as_ref()? else { return None };
    let values: Option<Vec<_>> = predicate.literals.iter().map(|literal| scalar(literal.kind.as_ref()?)).collect();
    let test = match (predicate.test(), values.as_deref()) {
        (rollup::Test::IsNull, _) => return None,
        (rollup::Test::Is, Some(values)) => Test::Is(values.to_vec()),
        // In a text column, non-string values are compared as text, so a range of strings can match them too.
        (_, Some([Scalar::String(_)])) => Test::Exists,
        (rollup::Test::Less, Some([int @ Scalar::Int(_)])) => Test::Less(int.clone()),
        (rollup::Test::Greater, Some([int @ Scalar::Int(_)])) => Test::Greater(int.clone()),
        // Arrow orders -0.0 before 0.0, so strict float comparisons are relaxed to inclusive ones.
        (rollup::Test::Less | rollup::Test::AtMost, Some([value])) => Test::AtMost(value.clone()),
        (rollup::Test::Greater | rollup::Test::AtLeast, Some([value])) => Test::AtLeast(value.clone()),
        _ => Test::Exists,
    };
    Some(Condition { property: property.name.clone(), test })
}

/// Converts a literal to a storage scalar. Returns `None` for NaN, and for a string that could equal the text of a
/// non-string value.
fn scalar(constant: &Kind) -> Option<Scalar> {
    let looks_like_json = |text: &str| {
        text.starts_with(|first| matches!(first, '0'..='9' | '-' | '[' | '{')) || matches!(text, "true" | "false")
    };
    match constant {
        Kind::Bool(value) => Some(Scalar::Bool(*value)),
        Kind::Int(value) => Some(Scalar::Int(*value)),
        Kind::Float(value) => (!value.is_nan()).then_some(Scalar::Float(*value)),
        Kind::Text(text) => (!looks_like_json(text)).then(|| Scalar::String(text.clone())),
    }
}
