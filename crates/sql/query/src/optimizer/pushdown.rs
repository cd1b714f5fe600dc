//! Filter pushdown for `events`: conjunctions of conditions on player, times, type and [`properties`], and
//! [`lookups`] in the indexes on properties.
//!
//! Most pushed-down filters only narrow the scan. DataFusion applies them again, so an over-approximation costs time
//! but never gives a wrong result. A filter that [`is_exact`] gets no second check, so its column need not be read, and
//! the scan must apply it precisely. An [analysis](crate::analytics::analysis) needs no second check of its conditions
//! either, because its aggregate evaluates them.

pub(crate) mod lookups;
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
    narrowed != EventFilter::default() || ingest_times(std::slice::from_ref(filter)).is_some()
}

/// Returns the range of ingest times that the conjunction of `filters` allows, in milliseconds, if it restricts them.
pub(crate) fn ingest_times(filters: &[Expr]) -> Option<Range<i64>> {
    Some(time_range(filters, "ingest_time")).filter(|times| *times != (i64::MIN..i64::MAX))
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
    let mut scan_filter = EventFilter::default();
    filters.iter().for_each(|filter| narrow(&mut scan_filter, filter, EVENT_TIME));
    scan_filter
}

/// Returns the range of event times, in milliseconds, if `filter` is purely a range condition on `event_time`.
pub(crate) fn event_times(filter: &Expr) -> Option<Range<i64>> {
    times(filter, EVENT_TIME)
}

/// Returns the range in milliseconds if `filter` is purely a range condition on the timestamp column `name`.
pub(crate) fn times(filter: &Expr, name: &str) -> Option<Range<i64>> {
    let is_time = |expr: &Expr| literal(expr).and_then(millis).is_some();
    let is_column = |expr: &Expr| matches!(expr, Expr::Column(column) if column.name == name);

    // The comparison must be with the bare column and a non-null timestamp, or the range would only approximate it.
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
    let mut scan_filter = EventFilter::default();
    filters.iter().for_each(|filter| narrow(&mut scan_filter, filter, column));
    scan_filter.time_ms
}

/// Restricts `scan_filter` by the conjuncts of `filter` that storage can test. `time_column` names the timestamp
/// column.
fn narrow(scan_filter: &mut EventFilter, filter: &Expr, time_column: &str) {
    if let Some((column, texts)) = alternatives(filter) {
        return one_of(scan_filter, column, texts);
    }

    match filter {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
            narrow(scan_filter, left, time_column);
            narrow(scan_filter, right, time_column);
        }
        // The steps of a funnel have this form: `event_type = 'a' OR (event_type = 'b' AND level > 2)`.
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let types = |side: &Expr| event_filter(std::slice::from_ref(side)).event_types;
            if let Some(right_types) = types(right)
                && let Some(left_types) = types(left)
            {
                one_of(scan_filter, "event_type", [left_types, right_types].concat());
            }
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            if let (Some(column), Some(value)) = (column(left), literal(right)) {
                compare(scan_filter, column, *op, value, time_column);
            } else if let (Some(value), Some(column)) = (literal(left), column(right))
                && let Some(swapped) = op.swap()
            {
                // `5 < x` is `x > 5`.
                compare(scan_filter, column, swapped, value, time_column);
            }
        }
        Expr::Between(between) if !between.negated => {
            if let (Some(column), Some(low), Some(high)) =
                (column(&between.expr), literal(&between.low), literal(&between.high))
            {
                compare(scan_filter, column, Operator::GtEq, low, time_column);
                compare(scan_filter, column, Operator::LtEq, high, time_column);
            }
        }
        // Ignoring a conjunct is safe, because DataFusion applies it to the scanned rows.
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
            let (left_column, mut texts) = alternatives(left)?;
            let (right_column, right_texts) = alternatives(right)?;
            texts.extend(right_texts);

            // An `OR` over two columns restricts neither of them.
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
    // Euclidean division also rounds down before 1970.
    let divided = |value: i64, by: i64| (value.div_euclid(by), value.rem_euclid(by) != 0);
    match value {
        ScalarValue::TimestampSecond(Some(value), _) => Some((value.checked_mul(1_000)?, false)),
        ScalarValue::TimestampMillisecond(Some(value), _) => Some((*value, false)),
        ScalarValue::TimestampMicrosecond(Some(value), _) => Some(divided(*value, 1_000)),
        ScalarValue::TimestampNanosecond(Some(value), _) => Some(divided(*value, 1_000_000)),
        _ => None,
    }
}

/// Restricts the time range by the comparison `column op value`, if `column` is `time_column`.
fn compare(scan_filter: &mut EventFilter, column: &str, op: Operator, value: &ScalarValue, time_column: &str) {
    if column == time_column
        && let Some((millis, has_remainder)) = millis(value)
    {
        // Stored times are whole milliseconds and the range excludes its end, so `t >= 5.5` starts at 6 and `t < 5.5`
        // ends at 6.
        let next = millis.saturating_add(1);
        let rounded_up = if has_remainder { next } else { millis };
        let range = &mut scan_filter.time_ms;

        match op {
            Operator::Gt => range.start = range.start.max(next),
            Operator::GtEq => range.start = range.start.max(rounded_up),
            Operator::Lt => range.end = range.end.min(rounded_up),
            Operator::LtEq => range.end = range.end.min(next),
            // With a remainder no stored time is equal, so this range is only an over-approximation.
            Operator::Eq => {
                range.start = range.start.max(millis);
                range.end = range.end.min(next);
            }
            _ => {}
        }
    }
}

/// Restricts the players or event types to `texts`, intersecting with any earlier restriction.
fn one_of(scan_filter: &mut EventFilter, column: &str, texts: Vec<String>) {
    let allowed = match column {
        "player_id" => &mut scan_filter.players,
        "event_type" => &mut scan_filter.event_types,
        _ => return,
    };

    // An empty intersection stays `Some`, which matches no event. `None` would match all.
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
        let step = |name: &str| col("event_type").eq(lit(name)).and(col("level").gt(lit(2)));
        assert_eq!(event_filter(&[step("a").or(step("b"))]).event_types, Some(vec!["a".to_owned(), "b".to_owned()]));
        assert!(!is_useful(&step("a").or(col("level").gt(lit(9)))));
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
