//! Keeps the events of [entities](galoo_proto::entity) out of the rollups of the game metrics.
//!
//! A rollup that groups by player needs no change, because its readers skip the rows of entities. Any other rollup of
//! the metrics has a predicate that lists the kinds' prefixes. When the kinds change, a [new version](super::versions)
//! with another predicate replaces it. Until that exists, SQL reads a transient version ([`super::drift`]).

use galoo_proto::rollup::{
    self, Expression, ExpressionInput, Literal, Predicate, PropertyType, Rollup, Test, literal, operand,
};

use super::{Definition, Operand};
use crate::rollup::{COMPUTED_VERSION, expression::Computed};

/// The start of the predicate's text. It is stored, and identifies the predicate, so it must not change.
const FILTER_START: &str = "(player_id !~ '^(";

fn is_filter(predicate: &Predicate) -> bool {
    let column = predicate.operand.as_ref().and_then(|operand| operand.column.as_ref());
    matches!(column, Some(operand::Column::Expression(expression)) if expression.sql.starts_with(FILTER_START))
}

/// Builds the predicate. A prefix has no character with a meaning in a SQL string or in a regular expression.
fn filter(prefixes: &[String]) -> Predicate {
    let expression = Expression {
        sql: format!("{FILTER_START}{})') IS TRUE", prefixes.join("|")),
        inputs: vec![ExpressionInput { name: "player_id".to_owned(), property: None }],
        r#type: PropertyType::Bool.into(),
        is_time: false,
    };
    Predicate {
        operand: Some(rollup::Operand { column: Some(operand::Column::Expression(expression)) }),
        test: Test::Is.into(),
        literals: vec![Literal { kind: Some(literal::Kind::Bool(true)) }],
    }
}

/// Returns `rollup` with the predicate that excludes the ids with `prefixes`, or `None` if it needs no change.
pub fn refiltered(rollup: &Rollup, prefixes: &[String]) -> Option<Rollup> {
    let wanted = (!prefixes.is_empty()).then(|| filter(prefixes));
    if !rollup.is_metric
        || rollup.predicates.iter().find(|predicate| is_filter(predicate)) == wanted.as_ref()
        || Definition::parse(rollup).ok()?.groups_by_player()
    {
        return None;
    }
    let others = rollup.predicates.iter().filter(|predicate| !is_filter(predicate)).cloned();
    let predicates = others.chain(wanted).collect();
    Some(Rollup { version: rollup.version.max(COMPUTED_VERSION), predicates, ..rollup.clone() })
}

impl Definition {
    /// Returns the text of the predicate that excludes entities, if this version has one.
    pub(super) fn entity_filter(&self) -> Option<&str> {
        self.predicates.iter().find_map(|predicate| match &predicate.operand {
            Operand::Computed(Computed::Value(expression)) => {
                Some(expression.sql()).filter(|sql| sql.starts_with(FILTER_START))
            }
            _ => None,
        })
    }
}
