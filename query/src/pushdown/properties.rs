//! Filters on properties, in a shard's words.
//!
//! SQL sees a property as a column of one type; a shard tests each value as what it is. Where the two differ more is let through.

use galoo_proto::rollup::{self, Predicate, literal::Kind, operand};
use galoo_storage::scan::{Condition, Scalar, Test};

/// What holds of every event that passes a predicate, if that is about a property and needs it to be there.
pub(crate) fn condition(predicate: &Predicate) -> Option<Condition> {
    let operand::Column::Property(property) = predicate.operand.as_ref()?.column.as_ref()? else { return None };
    let values: Option<Vec<_>> = predicate.literals.iter().map(|literal| scalar(literal.kind.as_ref()?)).collect();
    let test = match (predicate.test(), values.as_deref()) {
        (rollup::Test::IsNull, _) => return None,
        (rollup::Test::Is, Some(values)) => Test::Is(values.to_vec()),
        // In a column of texts numbers stand between them.
        (_, Some([Scalar::String(_)])) => Test::Exists,
        (rollup::Test::Less, Some([int @ Scalar::Int(_)])) => Test::Less(int.clone()),
        (rollup::Test::Greater, Some([int @ Scalar::Int(_)])) => Test::Greater(int.clone()),
        // To Arrow -0.0 is less than 0.0.
        (rollup::Test::Less | rollup::Test::AtMost, Some([value])) => Test::AtMost(value.clone()),
        (rollup::Test::Greater | rollup::Test::AtLeast, Some([value])) => Test::AtLeast(value.clone()),
        _ => Test::Exists,
    };
    Some(Condition { property: property.name.clone(), test })
}

/// A constant, unless a value of another kind may be the same in a column.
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
