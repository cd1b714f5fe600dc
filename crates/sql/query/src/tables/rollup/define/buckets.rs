//! Derives a rollup's tiers from its time bucket and options.
//!
//! Calendar buckets are recognized in the syntax tree, because planning wraps their arguments in conversions. The
//! resulting tier is then compared with the expression itself at sample times.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, TimestampMillisecondArray},
    compute::kernels::cast_utils::parse_interval_month_day_nano,
    datatypes::DataType,
    record_batch::{RecordBatch, RecordBatchOptions},
};
use datafusion::{error::DataFusionError, sql::sqlparser::ast::Expr};
use galoo_pgtypes::{Interval, Type, Value, Zone, arrow::value_at};
use galoo_proto::rollup::{BucketType, Calendar, Tier};
use galoo_storage::{
    rollup::{self as stored, expression},
    scan::Column,
};

use super::{
    DefineError,
    computed::{Translator, arguments, bare, is_column, name_of},
    unmaintainable,
};
use crate::{
    dialect::{syntax, time_bucket},
    rollup::statement::Options,
};

const DAY_MS: i64 = 86_400_000;

/// Returns whether `expr` is `event_time`, possibly as a `timestamptz`.
fn is_event_time(expr: &Expr) -> bool {
    match bare(expr) {
        Expr::AtTimeZone { timestamp, time_zone } => {
            is_column(timestamp, "event_time") && time_zone.to_string().eq_ignore_ascii_case("'UTC'")
        }
        Expr::Cast { expr, data_type, .. } => {
            let name = data_type.to_string();
            is_column(expr, "event_time") && name.starts_with("TIMESTAMP") && !name.contains('(')
        }
        other => is_column(other, "event_time"),
    }
}

/// Returns a tier without retention. It has no calendar if its buckets are plain UTC ranges.
fn tier(width: Interval, calendar: Calendar) -> Result<Tier, DefineError> {
    let calendar = Calendar { months: width.months, ..calendar };
    let bucket_ms = match (width.months, fixed_ms(Interval { months: 0, ..width })?) {
        (0, fixed_ms) => fixed_ms,
        (_, 0) => calendar.nominal_ms(),
        _ => return Err(unmaintainable("a width in months cannot also have days or hours")),
    };
    Ok(Tier {
        bucket_ms,
        calendar: Some(calendar).filter(|calendar| *calendar != Calendar::default()),
        ..Tier::default()
    })
}

fn fixed_ms(interval: Interval) -> Result<i64, DefineError> {
    if interval.months != 0 {
        return Err(unmaintainable("the offset of a time bucket cannot have months; use an origin"));
    }
    Ok(i64::from(interval.days) * DAY_MS + exact_millis(interval.micros)?)
}

fn exact_millis(micros: i64) -> Result<i64, DefineError> {
    match micros % 1_000 {
        0 => Ok(micros / 1_000),
        _ => Err(unmaintainable("the width, origin and offset of a time bucket must be whole milliseconds")),
    }
}

fn text_width(text: &str) -> Result<Interval, DefineError> {
    let width = parse_interval_month_day_nano(text).map_err(DataFusionError::from)?;
    Ok(Interval { months: width.months, days: width.days, micros: width.nanoseconds / 1_000 })
}

fn unit_width(unit: &str) -> Result<Interval, DefineError> {
    let months = |months| Ok(Interval { months, ..Interval::default() });
    match (unit, time_bucket::unit_width_ms(unit)) {
        (_, Some(width_ms)) => Ok(Interval { micros: width_ms * 1_000, ..Interval::default() }),
        ("month", _) => months(1),
        ("quarter", _) => months(3),
        ("year", _) => months(12),
        _ => Err(unmaintainable(format!("date_trunc by {unit:?} is not supported; use a unit from second to year"))),
    }
}

impl Translator<'_> {
    /// Evaluates an expression of `event_time` at each of `times_ms`, or a constant once if there are none.
    fn evaluate(&self, expr: &Expr, times_ms: &[i64]) -> Result<ArrayRef, DefineError> {
        let stored = self.untyped(syntax::text_of(expr), &[expr])?;
        let (mut columns, mut arrays) = (Vec::new(), Vec::<ArrayRef>::new());
        if !times_ms.is_empty() {
            columns.push(Column::EventTime);
            arrays.push(Arc::new(TimestampMillisecondArray::from(times_ms.to_vec())));
        }
        if stored.inputs.len() != columns.len() {
            return Err(unmaintainable("the width, time zone, origin and offset of the time bucket must be constants"));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(times_ms.len().max(1)));
        let inputs = RecordBatch::try_new_with_options(Column::schema(&columns), arrays, &options);
        let program = expression::compile(&stored).map_err(|reason| unmaintainable(format!("{expr}: {reason}")))?;
        let values = program.evaluate(&inputs.map_err(DataFusionError::from)?);
        values.map_err(|code| unmaintainable(format!("{expr} is not a valid time bucket (SQLSTATE {code})")))
    }

    /// Returns the narrowest tier if `written` is a time bucket.
    pub(super) fn bucket(&self, written: &Expr) -> Result<Option<Tier>, DefineError> {
        let mut calendar = Calendar::default();
        let Some(width) = self.width(written, &mut calendar)? else { return Ok(None) };
        // Every 101 hours and a bit for three years from 2024.
        let times_ms: Vec<i64> = (0..256).map(|step| 19_723 * DAY_MS + step * 364_020_007).collect();
        let labels = self.evaluate(written, &times_ms)?;
        calendar.set_bucket_type(match labels.data_type() {
            DataType::Date32 => BucketType::Date,
            DataType::Timestamp(_, Some(_)) => BucketType::Timestamptz,
            _ => BucketType::Timestamp,
        });
        let tier = tier(width, calendar)?;
        let parsed = stored::Tier::parse_buckets(&tier)?;
        let agrees = |(row, at_ms): (usize, &i64)| match value_at(labels.as_ref(), row) {
            Ok(Value::Timestamp(micros)) => micros == parsed.label(*at_ms) * 1_000,
            Ok(Value::Date(days)) => i64::from(days) * DAY_MS == parsed.label(*at_ms),
            _ => false,
        };
        match times_ms.iter().enumerate().all(agrees) {
            true => Ok(Some(tier)),
            false => Err(unmaintainable(format!("{written} is not supported as a time bucket; use time_bucket"))),
        }
    }

    /// Returns the width if `written` is a time bucket, and stores its other arguments in `calendar`.
    fn width(&self, written: &Expr, calendar: &mut Calendar) -> Result<Option<Interval>, DefineError> {
        let day = Interval { days: 1, ..Interval::default() };
        let call = match bare(written) {
            Expr::Cast { expr, data_type, .. } if data_type.to_string() == "DATE" => {
                return if is_event_time(expr) { Ok(Some(day)) } else { self.width(expr, calendar) };
            }
            Expr::Function(call) => call,
            _ => return Ok(None),
        };
        let (name, arguments) = (name_of(call), arguments(call));
        let (first, others) = match (name.as_str(), arguments.as_slice()) {
            ("date", [(_, time)]) if is_event_time(time) => return Ok(Some(day)),
            ("time_bucket" | "date_trunc", [(_, first), (_, time), others @ ..]) => match is_event_time(time) {
                true => (*first, others),
                false => return Err(unmaintainable("the time bucket must be computed from event_time")),
            },
            _ => return Ok(None),
        };
        let invalid = |error: galoo_pgtypes::Error| DefineError::Plan(DataFusionError::External(Box::new(error)));
        let unsupported = |expr: &Expr| unmaintainable(format!("{expr} is not supported as an argument of {name}"));
        let parse = |text: &str, to: Type| galoo_pgtypes::parse(text, to, &Zone::default()).map_err(invalid);
        for (position, (argument, expr)) in others.iter().enumerate() {
            let array = self.evaluate(expr, &[])?;
            let value = match (value_at(array.as_ref(), 0).map_err(invalid)?, argument.as_deref(), position) {
                (Value::Text(text), Some("origin"), _) | (Value::Text(text), None, 1) => {
                    parse(&text, Type::TimestampTz)?
                }
                (Value::Text(text), Some("offset"), _) | (Value::Text(text), None, 2) => parse(&text, Type::Interval)?,
                (value, ..) => value,
            };
            match value {
                Value::Null => {}
                Value::Text(zone) => calendar.zone = zone.into_owned(),
                Value::Interval(offset) => calendar.offset_ms = fixed_ms(offset)?,
                Value::Timestamp(micros) => calendar.origin_ms = Some(exact_millis(micros)?),
                Value::Date(days) => calendar.origin_ms = Some(i64::from(days) * DAY_MS),
                _ => return Err(unsupported(expr)),
            }
        }
        let array = self.evaluate(first, &[])?;
        let width = match value_at(array.as_ref(), 0).map_err(invalid)? {
            Value::Text(unit) if name == "date_trunc" => Value::Interval(unit_width(&unit.to_lowercase())?),
            Value::Text(text) => parse(&text, Type::Interval)?,
            other => other,
        };
        if let Value::Interval(width) = width { Ok(Some(width)) } else { Err(unsupported(first)) }
    }
}

/// Returns all tiers of a rollup whose time bucket is `first`. They share its time zone, origin and offset.
pub(super) fn tiers(first: Tier, options: &Options) -> Result<Vec<Tier>, DefineError> {
    let calendar = first.calendar.clone().unwrap_or_default();
    let widths = options.tiers.as_deref().unwrap_or_default();
    let tiers = widths.iter().map(|width| tier(text_width(width)?, calendar.clone()));
    let mut tiers = tiers.collect::<Result<Vec<_>, _>>()?;
    match tiers.first().zip(widths.first()) {
        None => tiers.push(first),
        Some((narrowest, _)) if *narrowest == first => {}
        Some((_, written)) => {
            return Err(unmaintainable(format!(
                "the first tier ({written:?}) must equal the width of the time bucket"
            )));
        }
    }
    let spans = options.retention.iter().flatten().map(|span| match span.as_str() {
        "none" | "forever" => Ok(0),
        // Arrow would read it as months.
        span if span.parse::<f64>().is_ok() => Err(unmaintainable(format!("retention is {span:?}: it needs a unit"))),
        span => {
            let invalid = |problem| unmaintainable(format!("retention is {span:?}: {problem}"));
            galoo_proto::duration::refuse_ambiguous_unit(span).map_err(invalid)?;
            Ok(time_bucket::text_span_ms(span)?)
        }
    });
    let spans = spans.collect::<Result<Vec<_>, DefineError>>()?;
    if !spans.is_empty() && spans.len() != tiers.len() {
        return Err(unmaintainable(format!(
            "{} retention periods for {} tiers; specify one period or 'none' for each tier",
            spans.len(),
            tiers.len()
        )));
    }
    tiers.iter_mut().zip(spans).for_each(|(tier, retention_ms)| tier.retention_ms = retention_ms);
    Ok(tiers)
}
