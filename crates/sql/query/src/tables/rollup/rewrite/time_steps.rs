//! Finds the UTC buckets within which an expression of `event_time` is constant, so that a rollup can serve it.
//!
//! | Expression | Step |
//! |---|---|
//! | `event_time::date`, `date_trunc('month', event_time)`, `extract(dow FROM event_time)` | a day |
//! | the same in another time zone, also with `AT TIME ZONE` | an hour or a quarter, like the zone's offsets |
//! | `floor(extract(epoch FROM event_time) / 300)`, as Grafana writes it | 5 minutes |
//! | any function of those and of constants | their greatest common divisor |
//!
//! Every step divides a day, so its buckets have the same bounds from any origin at midnight.

use arrow::datatypes::DataType;
use datafusion::{
    common::{
        ScalarValue,
        tree_node::{TreeNode, TreeNodeRecursion},
    },
    logical_expr::{Expr, Volatility},
};
use galoo_pgtypes::{
    Type, Zone,
    arrow::{Operation, Routine},
};

use super::GroupKey;
use crate::{dialect::time_bucket, semantics::kernel};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;

/// Returns the group key of an expression that depends only on a bucket of the event time.
pub(super) fn key(expr: &Expr) -> Option<GroupKey> {
    let step_ms = step_ms(expr).filter(|_| expr.any_column_refs())?;
    Some(GroupKey::Times { step_ms, is_bucket: bucket_ms(expr) == Some(step_ms) })
}

fn common_divisor(left: i64, right: i64) -> i64 {
    if right == 0 { left } else { common_divisor(right, left % right) }
}

fn is_event_time(expr: &Expr) -> bool {
    expr.try_as_col().is_some_and(|column| column.name == "event_time")
}

fn text(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str().flatten()
}

fn positive_integer(expr: &Expr) -> Option<i64> {
    if let ScalarValue::Int64(Some(number @ 1..)) = expr.as_literal()? { Some(*number) } else { None }
}

/// Returns the operation, the time zone and the arguments of a call of a PostgreSQL function or operator.
fn routine(expr: &Expr) -> Option<(Operation, Zone, &[Expr])> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let (description, arguments) = call.args.split_first().filter(|_| call.name() == kernel::CALL)?;
    let Routine { operation, zone, .. } = text(description)?.parse().ok()?;
    Some((operation, zone, arguments))
}

/// Returns the name, the time zone and the arguments of a call of any function. A cast to `date` is called "date".
fn call(expr: &Expr) -> Option<(&str, Zone, &[Expr])> {
    match (routine(expr), expr) {
        (Some((Operation::Function(function), zone, arguments)), _) => Some((function.name, zone, arguments)),
        (Some((Operation::Cast(Type::Date), zone, arguments)), _) => Some(("date", zone, arguments)),
        (None, Expr::ScalarFunction(call)) => Some((call.name(), Zone::UTC, &call.args)),
        (None, Expr::Cast(cast)) if *cast.field.data_type() == DataType::Date32 => {
            Some(("date", Zone::UTC, std::slice::from_ref(&*cast.expr)))
        }
        _ => None,
    }
}

/// Returns the operands if `expr` is a single arithmetic operation with this operator.
fn operands<'e>(expr: &'e Expr, operator: &str) -> Option<(&'e Expr, &'e Expr)> {
    match routine(expr)? {
        (Operation::Arithmetic(operators), _, [left, right]) if operators == operator => Some((left, right)),
        _ => None,
    }
}

/// Returns the width of the buckets, counted from 1970, if `expr` has a different value for each and no other input.
fn bucket_ms(expr: &Expr) -> Option<i64> {
    if let Some((bucket, factor)) = operands(expr, "*") {
        return positive_integer(factor).and(bucket_ms(bucket));
    }
    match call(expr)? {
        ("date", zone, [time]) if zone.is_utc() && is_event_time(time) => Some(DAY_MS),
        ("floor", _, [quotient]) => {
            let (seconds, divisor) = operands(quotient, "/")?;
            let ("date_part", _, [field, time]) = call(seconds)? else { return None };
            let is_epoch = text(field)?.eq_ignore_ascii_case("epoch") && is_event_time(time);
            positive_integer(divisor).filter(|_| is_epoch)?.checked_mul(1_000)
        }
        _ => None,
    }
}

/// Returns the largest step of which a zone's offsets from 1980 to 2040 are multiples. It samples every 60 days.
fn offsets_step_ms(zone: &Zone) -> Option<i64> {
    let divides = |step_ms: &i64| {
        let mut times = (3_652..25_567_i64).step_by(60).map(|day| day * DAY_MS * 1_000);
        times.all(|micros| zone.to_local(micros).is_ok_and(|local| (local - micros) % (step_ms * 1_000) == 0))
    };
    if zone.is_utc() { Some(DAY_MS) } else { [HOUR_MS, HOUR_MS / 4].into_iter().find(divides) }
}

/// If `time` is the event time in some zone, returns the step of that zone's offsets.
fn shift_step_ms(time: &Expr) -> Option<i64> {
    if is_event_time(time) {
        return Some(DAY_MS);
    }
    let ("timezone", _, [zone, time]) = call(time)? else { return None };
    Some(offsets_step_ms(&Zone::parse(text(zone)?).ok()?)?.min(shift_step_ms(time)?))
}

/// Returns the step of an expression that takes a calendar field or period of the event time.
fn calendar_step_ms(expr: &Expr) -> Option<i64> {
    let (unit, zone, time) = match call(expr)? {
        ("date", zone, [time]) => ("day".to_owned(), zone, time),
        ("date_trunc" | "date_part", zone, [unit, time]) => (text(unit)?.to_lowercase(), zone, time),
        _ => return None,
    };
    let unit_ms = match unit.as_str() {
        "minute" => MINUTE_MS,
        "hour" => HOUR_MS,
        "day" | "dow" | "isodow" | "doy" | "week" | "month" | "quarter" | "year" => DAY_MS,
        _ => return None,
    };
    Some(unit_ms.min(offsets_step_ms(&zone)?).min(shift_step_ms(time)?))
}

/// Returns the step within which `expr` is constant. That of a constant is a day.
fn step_ms(expr: &Expr) -> Option<i64> {
    let of_time_bucket = || time_bucket::of(expr).ok()?.filter(|(_, time)| is_event_time(time)).map(|(width, _)| width);
    if let Some(width_ms) = bucket_ms(expr).or_else(|| calendar_step_ms(expr)).or_else(of_time_bucket) {
        return Some(common_divisor(width_ms, DAY_MS));
    }
    let depends_only_on_operands = match expr {
        Expr::ScalarFunction(call) => call.func.signature().volatility == Volatility::Immutable,
        other => matches!(other, Expr::Literal(..) | Expr::Cast(_) | Expr::BinaryExpr(_) | Expr::Case(_)),
    };
    let mut step = depends_only_on_operands.then_some(DAY_MS);
    let visited = expr.apply_children(|operand| {
        step = step.and_then(|step| Some(common_divisor(step, step_ms(operand)?)));
        Ok(TreeNodeRecursion::Continue)
    });
    visited.ok().and(step)
}
