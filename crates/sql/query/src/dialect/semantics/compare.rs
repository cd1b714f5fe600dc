//! Comparisons and sort keys.

use arrow::datatypes::{DataType, IntervalMonthDayNano, TimeUnit};
use datafusion::{
    common::ScalarValue,
    error::Result,
    logical_expr::{Expr, Operator, binary::comparison_coercion, binary_expr, lit, utils::conjunction},
};
use galoo_pgtypes::{
    Type, Value,
    arrow::{Operation, value_at},
    sqlstate,
};

use super::{
    Typer,
    coerce::common,
    failure,
    types::{SqlType, Typed},
};

/// More than the offset of any time zone, in nanoseconds.
const ZONE_OFFSET_NS_MAX: i64 = 26 * 3_600_000_000_000;

/// Returns the comparison that a symbol denotes.
pub(super) fn comparison(symbol: &str) -> Option<Operator> {
    Some(match symbol {
        "=" => Operator::Eq,
        "<>" => Operator::NotEq,
        "<" => Operator::Lt,
        "<=" => Operator::LtEq,
        ">" => Operator::Gt,
        ">=" => Operator::GtEq,
        "IS DISTINCT FROM" => Operator::IsDistinctFrom,
        "IS NOT DISTINCT FROM" | "<=>" => Operator::IsNotDistinctFrom,
        _ => return None,
    })
}

/// Returns whether DataFusion's order of a type differs from PostgreSQL's.
pub(super) fn needs_key(ty: &SqlType) -> bool {
    ty.is(Type::Jsonb) || matches!(ty.arrow, DataType::Interval(_)) && ty.is(Type::Interval)
}

/// Returns the other zero if `key` is a floating-point constant 0 or -0. DataFusion's `IN`, `NULLIF` and simple `CASE`
/// tell the two apart, unlike its comparisons.
pub(super) fn opposite_zero(key: &Expr) -> Option<Expr> {
    match key.as_literal()? {
        ScalarValue::Float64(Some(zero)) if *zero == 0.0 => Some(lit(-zero)),
        ScalarValue::Float32(Some(zero)) if *zero == 0.0 => Some(lit(-zero)),
        _ => None,
    }
}

/// Returns a key's expression, in which a floating-point -0 has become 0.
pub(super) fn without_negative_zero(key: Typed) -> Expr {
    match key.ty.arrow {
        DataType::Float64 => key.expr + lit(0.0_f64),
        DataType::Float32 => key.expr + lit(0.0_f32),
        _ => key.expr,
    }
}

impl Typer<'_> {
    /// Returns a value that DataFusion sorts and compares as PostgreSQL does `value`.
    pub(super) fn sort_key(&self, value: Typed) -> Result<Typed> {
        if !needs_key(&value.ty) {
            return self.resolve_untyped(value);
        }
        if value.ty.is(Type::Jsonb) {
            return self.function("jsonb.key", vec![value]);
        }
        self.function_as("interval.key", vec![value], SqlType::decimal(Some(0)))
    }

    /// Converts values to keys of one type. Types that PostgreSQL cannot compare are left to DataFusion.
    pub(super) fn comparable(&self, values: Vec<Typed>) -> Result<Vec<Typed>> {
        let Some(ty) = self.comparison_type(&values) else {
            for value in values.iter().skip(1) {
                if comparison_coercion(&values[0].ty.arrow, &value.ty.arrow).is_none() {
                    return Err(failure(
                        sqlstate::UNDEFINED_FUNCTION,
                        format!("cannot compare {} with {}", values[0].ty, value.ty),
                    ));
                }
            }
            return Ok(values);
        };
        values.into_iter().map(|value| self.sort_key(self.widen(value, &ty)?)).collect()
    }

    /// Returns the type in which values are compared. Constants adapt to the other values where that loses nothing.
    fn comparison_type(&self, values: &[Typed]) -> Option<SqlType> {
        // An untyped parameter can have any value, as a string constant can.
        let any_value = Typed::constant("").ty;
        let is_untyped = |value: &Typed| matches!(value.expr, Expr::Placeholder(_)) && value.ty.arrow.is_null();
        let ty = common(
            &values.iter().map(|value| if is_untyped(value) { &any_value } else { &value.ty }).collect::<Vec<_>>(),
        )?;
        let sql = ty.sql?;
        if sql == Type::Json {
            return Some(SqlType::of(Type::Text));
        }
        let Some(first) = values.iter().find(|value| value.expr.as_literal().is_none()) else { return Some(ty) };
        let is_exact = |value: &Typed| {
            let read = |to: &SqlType| self.convert(value.clone(), to).ok()?.expr.as_literal().cloned();
            let back = |narrow: ScalarValue| self.convert(Typed::new(lit(narrow), first.ty.clone()), &ty).ok();
            let again = || back(read(&first.ty)?)?.expr.as_literal().cloned();
            value.ty == first.ty
                || value.expr.as_literal().is_some() && again().is_some_and(|again| Some(again) == read(&ty))
        };
        let is_zoned = sql == Type::TimestampTz && !self.zone.is_utc() && !first.ty.is_instant();
        let can_narrow =
            ty.arrow != first.ty.arrow && first.ty.known_type().is_some() && sql != Type::Interval && !is_zoned;
        Some(if can_narrow && values.iter().all(is_exact) { first.ty.clone() } else { ty })
    }

    pub(super) fn compare(&self, left: Typed, operator: Operator, right: Typed) -> Result<Expr> {
        for (column, operator, bound) in [(&left, Some(operator), &right), (&right, operator.swap(), &left)] {
            let is_time = matches!(bound.ty.known_type(), Some(Type::Date | Type::Timestamp | Type::TimestampTz));
            if let Some(operator @ (Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq)) = operator
                && column.ty.is_milliseconds()
                && (is_time || bound.ty.is_unknown)
                && bound.is_constant()
            {
                return self.compare_milliseconds(column.clone(), operator, bound.clone());
            }
            if let Some(operator) = operator
                && let Some(bound) = self.as_duration(&column.ty.arrow, bound)
            {
                return Ok(binary_expr(column.expr.clone(), operator, lit(bound)));
            }
        }
        self.compare_keys(left, operator, right)
    }

    /// Returns a constant interval as a value of `duration`, if that is the type of a difference of times and can hold
    /// it. The comparison then needs no key for each row.
    fn as_duration(&self, duration: &DataType, bound: &Typed) -> Option<ScalarValue> {
        let DataType::Duration(unit) = duration else { return None };
        bound.expr.as_literal().filter(|_| bound.ty.is(Type::Interval) || bound.ty.is_unknown)?;
        let interval = self.convert(bound.clone(), &SqlType::of(Type::Interval)).ok()?;
        let array = interval.expr.as_literal()?.to_array().ok()?;
        let Ok(Value::Interval(interval)) = value_at(array.as_ref(), 0) else { return None };
        let micros = i64::try_from(interval.length_micros()).ok()?;
        match unit {
            TimeUnit::Millisecond if micros % 1_000 == 0 => {
                Some(ScalarValue::DurationMillisecond(Some(micros / 1_000)))
            }
            TimeUnit::Microsecond => Some(ScalarValue::DurationMicrosecond(Some(micros))),
            _ => None,
        }
    }

    fn compare_keys(&self, left: Typed, operator: Operator, right: Typed) -> Result<Expr> {
        let keys = self.comparable(vec![left, right])?.into_iter().map(|key| key.expr);
        Ok(keys.reduce(|left, right| binary_expr(left, operator, right)).unwrap_or_default())
    }

    /// Compares a time such as `event_time` with a bound that is rounded to milliseconds, so that scans can use it.
    fn compare_milliseconds(&self, column: Typed, operator: Operator, bound: Typed) -> Result<Expr> {
        // A comparison is between instants, whatever zone the bound carries.
        let bound =
            if bound.ty.own_zone().is_some() { self.convert(bound, &SqlType::of(Type::TimestampTz))? } else { bound };
        let milliseconds = SqlType::of_arrow(DataType::Timestamp(TimeUnit::Millisecond, None));
        let mut exact = None;
        let mut limit = self.coerce(bound.clone(), column.ty.sql.unwrap_or(Type::Timestamp))?;
        if column.ty.is_instant() {
            // The rounding is the same for both types.
            limit.ty = SqlType::new(Type::Timestamp, limit.ty.arrow);
        } else if bound.ty.is(Type::TimestampTz) && !self.zone.is_utc() {
            // Local times repeat and have gaps, so the scan gets a wider range, and the exact comparison follows.
            exact = Some(self.compare_keys(column.clone(), operator, bound)?);
            let slack = ScalarValue::IntervalMonthDayNano(Some(IntervalMonthDayNano::new(0, 0, ZONE_OFFSET_NS_MAX)));
            let sign = if matches!(operator, Operator::Lt | Operator::LtEq) { "+" } else { "-" };
            limit = self.operator(sign, vec![limit, Typed::constant(slack)])?;
        }
        let rounding =
            if matches!(operator, Operator::GtEq | Operator::Lt) { "milliseconds.ceil" } else { "milliseconds.floor" };
        let limit = self.function_as(rounding, vec![limit], milliseconds)?;
        Ok(conjunction([binary_expr(column.expr, operator, limit.expr)].into_iter().chain(exact)).unwrap_or_default())
    }

    pub(super) fn between(&self, value: Typed, low: Typed, high: Typed) -> Result<Expr> {
        if value.ty.is_milliseconds() && matches!(value.expr, Expr::Column(_)) {
            return Ok(self.compare(value.clone(), Operator::GtEq, low)?.and(self.compare(
                value,
                Operator::LtEq,
                high,
            )?));
        }
        let mut keys = self.comparable(vec![value, low, high])?.into_iter().map(|key| key.expr);
        let mut next = || keys.next().unwrap_or_default();
        Ok(next().between(next(), next()))
    }

    pub(super) fn in_list(&self, value: Typed, list: Vec<Typed>, is_negated: bool) -> Result<Expr> {
        let keys = self.comparable([value].into_iter().chain(list).collect())?;
        // Scans can use a column that is compared with constants, so those get both zeros instead.
        let has_constants = keys.iter().skip(1).all(|key| key.expr.as_literal().is_some());
        let mut keys = keys.into_iter().map(|key| if has_constants { key.expr } else { without_negative_zero(key) });
        let (value, mut list): (_, Vec<Expr>) = (keys.next().unwrap_or_default(), keys.collect());
        list.extend(list.iter().find_map(opposite_zero));
        Ok(value.in_list(list, is_negated))
    }

    /// Types `value symbol ANY (array)`, or `ALL`.
    pub(super) fn quantified(&self, symbol: &str, is_all: bool, value: Typed, array: Typed) -> Result<Typed> {
        let element = match array.ty.element() {
            Some(element) => element,
            None if array.ty.is_unknown => SqlType::of_arrow(DataType::Null),
            None => {
                return Err(failure(
                    sqlstate::WRONG_OBJECT_TYPE,
                    "op ANY/ALL (array) requires an array on the right side",
                ));
            }
        };
        let no_operator = || {
            failure(sqlstate::UNDEFINED_FUNCTION, format!("operator does not exist: {} {symbol} {element}", value.ty))
        };
        let ty = common(&[&value.ty, &element]).filter(|_| comparison(symbol).is_some()).ok_or_else(no_operator)?;
        let ty = ty.sql.filter(|_| ty.is_milliseconds()).map_or(ty, SqlType::of);
        let (sql, arrays) = ty.sql.zip(ty.array().sql).ok_or_else(no_operator)?;
        let args = vec![self.widen(value, &ty)?, self.convert(array, &ty.array())?];
        let operation = Operation::Quantified(symbol.to_owned(), is_all);
        Ok(self.apply(operation, &[sql, arrays], args, SqlType::of(Type::Bool)))
    }
}
