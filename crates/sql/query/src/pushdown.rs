//! Filter pushdown for `events`: conjunctions of conditions on player, time, type and [`properties`].
//!
//! A pushed-down filter only narrows the scan. DataFusion applies every filter again, so an over-approximation costs
//! time but never gives a wrong result. The exception is [`is_exact`], which must be precise because two callers apply
//! a limit or return rows without that second check: `latest_events` and `fast_path::player`.

pub(crate) mod properties;

use std::ops::Range;

use datafusion::{
    common::ScalarValue,
    logical_expr::{BinaryExpr, Expr, Operator, TableProviderFilterPushDown, expr::InList},
};
use galoo_storage::scan::EventFilter;

const EVENT_TIME: &str = "event_time";

/// Returns whether a filter narrows the scan.
pub(crate) fn is_useful(filter: &Expr) -> bool {
    let mut narrowed = EventFilter::default();
    narrow(&mut narrowed, filter, EVENT_TIME);
    narrowed != EventFilter::default()
}

/// Returns whether a shard returns exactly the events that pass `filter`.
pub(crate) fn is_exact(filter: &Expr) -> bool {
    event_times(filter).is_some() || matches!(alternatives(filter), Some(("player_id" | "event_type", _)))
}

/// Reports pushdown support to DataFusion: inexact for each filter that narrows the scan, unsupported otherwise.
pub(crate) fn decide(filters: &[&Expr], narrows: impl Fn(&Expr) -> bool) -> Vec<TableProviderFilterPushDown> {
    let decide = |filter: &&Expr| match narrows(filter) {
        true => TableProviderFilterPushDown::Inexact,
        false => TableProviderFilterPushDown::Unsupported,
    };
    filters.iter().map(decide).collect()
}

/// Converts the conjunction of `filters` to a storage filter.
pub(crate) fn event_filter(filters: &[Expr]) -> EventFilter {
    let mut all = EventFilter::default();
    filters.iter().for_each(|filter| narrow(&mut all, filter, EVENT_TIME));
    all
}

/// Returns the range of event times, in milliseconds, if `filter` is purely a range condition on `event_time`.
pub(crate) fn event_times(filter: &Expr) -> Option<Range<i64>> {
    times(filter, EVENT_TIME)
}

/// Returns the range in milliseconds if `filter` is purely a range condition on the timestamp column `name`.
pub(crate) fn times(filter: &Expr, name: &str) -> Option<Range<i64>> {
    let is_time = |expr: &Expr| literal(expr).and_then(millis).is_some();
    let is_column = |expr: &Expr| matches!(expr, Expr::Column(column) if column.name == name);
    let is_pure_range = match filter {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq,
            right,
        }) => is_column(left) && is_time(right) || is_time(left) && is_column(right),
        Expr::Between(between) => {
            !between.negated && is_column(&between.expr) && is_time(&between.low) && is_time(&between.high)
        }
        _ => false,
    };
    is_pure_range.then(|| time_range(std::slice::from_ref(filter), name))
}

/// Returns the range of a timestamp column, in milliseconds, that the conjunction of `filters` allows.
pub(crate) fn time_range(filters: &[Expr], column: &str) -> Range<i64> {
    let mut all = EventFilter::default();
    filters.iter().for_each(|filter| narrow(&mut all, filter, column));
    all.time_ms
}

fn narrow(all: &mut EventFilter, filter: &Expr, time: &str) {
    if let Some((column, texts)) = alternatives(filter) {
        return one_of(all, column, texts);
    }
    match filter {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
            narrow(all, left, time);
            narrow(all, right, time);
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            if let (Some(column), Some(value)) = (column(left), literal(right)) {
                compare(all, column, *op, value, time);
            } else if let (Some(value), Some(column)) = (literal(left), column(right))
                && let Some(swapped) = op.swap()
            {
                compare(all, column, swapped, value, time);
            }
        }
        Expr::Between(between) if !between.negated => {
            if let (Some(column), Some(low), Some(high)) =
                (column(&between.expr), literal(&between.low), literal(&between.high))
            {
                compare(all, column, Operator::GtEq, low, time);
                compare(all, column, Operator::LtEq, high, time);
            }
        }
        _ => {}
    }
}

/// Returns the column and the values if `filter` only tests that one column equals one of several strings.
///
/// It recognizes `=`, `IN`, and an `OR` of these, which is how the optimizer rewrites a short `IN`.
pub(crate) fn alternatives(filter: &Expr) -> Option<(&str, Vec<String>)> {
    let constant = |expr: &Expr| literal(expr).and_then(text);
    match filter {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let ((left_column, mut texts), (right_column, more)) = (alternatives(left)?, alternatives(right)?);
            texts.extend(more);
            (left_column == right_column).then_some((left_column, texts))
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            let (column, value) =
                column(left).map(|column| (column, right)).or(column(right).map(|column| (column, left)))?;
            Some((column, vec![constant(value)?]))
        }
        Expr::InList(InList { expr, list, negated: false }) => {
            Some((column(expr)?, list.iter().map(constant).collect::<Option<_>>()?))
        }
        _ => None,
    }
}

fn column(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Column(column) => Some(&column.name),
        // A cast between string representations preserves the values.
        Expr::Cast(cast) if cast.field.data_type().is_string() => column(&cast.expr),
        _ => None,
    }
}

fn literal(expr: &Expr) -> Option<&ScalarValue> {
    match expr {
        Expr::Literal(value, _) => Some(value),
        _ => None,
    }
}

fn text(value: &ScalarValue) -> Option<String> {
    value.try_as_str().flatten().map(str::to_owned)
}

/// Returns a timestamp in milliseconds, rounded down, and whether it has a sub-millisecond remainder.
fn millis(value: &ScalarValue) -> Option<(i64, bool)> {
    let divided = |value: i64, by: i64| (value.div_euclid(by), value.rem_euclid(by) != 0);
    match value {
        ScalarValue::TimestampSecond(Some(value), _) => Some((value.checked_mul(1_000)?, false)),
        ScalarValue::TimestampMillisecond(Some(value), _) => Some((*value, false)),
        ScalarValue::TimestampMicrosecond(Some(value), _) => Some(divided(*value, 1_000)),
        ScalarValue::TimestampNanosecond(Some(value), _) => Some(divided(*value, 1_000_000)),
        _ => None,
    }
}

fn compare(all: &mut EventFilter, column: &str, op: Operator, value: &ScalarValue, time: &str) {
    if column == time
        && let Some((millis, has_remainder)) = millis(value)
    {
        let next = millis.saturating_add(1);
        let range = &mut all.time_ms;
        match op {
            Operator::Gt => range.start = range.start.max(next),
            Operator::GtEq => range.start = range.start.max(if has_remainder { next } else { millis }),
            Operator::Lt => range.end = range.end.min(if has_remainder { next } else { millis }),
            Operator::LtEq => range.end = range.end.min(next),
            Operator::Eq => {
                range.start = range.start.max(millis);
                range.end = range.end.min(next);
            }
            _ => {}
        }
    }
}

/// Restricts the players or event types to `texts`, intersecting with any earlier restriction.
fn one_of(all: &mut EventFilter, column: &str, texts: Vec<String>) {
    let allowed = match column {
        "player_id" => &mut all.players,
        "event_type" => &mut all.event_types,
        _ => return,
    };
    let both = match allowed.take() {
        None => texts,
        Some(before) => before.into_iter().filter(|text| texts.contains(text)).collect(),
    };
    *allowed = Some(both);
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::{col, lit};

    use super::*;

    fn at(millis: i64) -> Expr {
        lit(ScalarValue::TimestampMillisecond(Some(millis), None))
    }

    #[test]
    fn only_supported_conjuncts_narrow_the_scan() {
        let filter = event_filter(&[
            col("player_id").eq(lit("a")).and(col("event_time").gt_eq(at(5))),
            lit("login").eq(col("event_type")),
            at(9).gt(col("event_time")),
            col("minerals").gt(lit(3)),
        ]);
        assert_eq!(filter.players, Some(vec!["a".to_owned()]));
        assert_eq!(filter.event_types, Some(vec!["login".to_owned()]));
        assert_eq!(filter.time_ms, 5..9);
        assert!(!is_useful(&col("player_id").eq(lit("a")).or(col("event_type").eq(lit("b")))));
        assert!(!is_useful(&col("player_id").not_eq(lit("a"))));
        let either = |column| col(column).eq(lit("a")).or(lit("b").eq(col("player_id")));
        assert_eq!(event_filter(&[either("player_id")]).players, Some(vec!["a".to_owned(), "b".to_owned()]));
        assert!(!is_useful(&either("event_type")));
    }

    #[test]
    fn in_lists_intersect_and_sub_millisecond_bounds_round_up() {
        let players = event_filter(&[
            col("player_id").in_list(vec![lit("a"), lit("b")], false),
            col("player_id").in_list(vec![lit("b"), lit("c")], false),
        ]);
        assert_eq!(players.players, Some(vec!["b".to_owned()]));
        let nanos = |nanos| lit(ScalarValue::TimestampNanosecond(Some(nanos), None));
        let filter = event_filter(&[col("event_time").gt_eq(nanos(5_000_001)), col("event_time").lt(nanos(9_000_001))]);
        assert_eq!(filter.time_ms, 6..10);
        let between = event_filter(&[col("event_time").between(at(1), at(2))]);
        assert_eq!(between.time_ms, 1..3);
    }
}
