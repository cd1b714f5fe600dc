//! One operation with its argument types and time zone, ready to run over columns.
//!
//! A routine has a text form, so that a plan can be sent to another node:
//!
//! ```text
//! routine   = operation " (" argument { ", " argument } ")" [ " " zone ]
//! operation = function name | "cast to " type | "compute " operators | "any " operator | "all " operator | "correct"
//! argument  = type [ ":" display scale ]
//! ```

use std::{cmp::Ordering, fmt, str::FromStr, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, Float64Array, Int64Array, TimestampMillisecondArray},
    compute::{max, min, take},
    datatypes::{DataType, Float64Type, TimestampMillisecondType},
};

use super::{Builder, arithmetic, builder::represent, read, times};
use crate::{Call, Error, Function, Result, Type, Value, Zone, cast, overloads, sqlstate};

/// The rounding errors that a sum or an average of floats is assumed to have accumulated.
const AGGREGATE_ERRORS: f64 = 8.0;

/// One argument of a routine.
#[derive(Clone, Debug)]
pub struct Argument {
    /// The values. A scalar has one row.
    pub array: ArrayRef,
    /// Whether all rows have the same value.
    pub is_scalar: bool,
}

impl Argument {
    pub(super) fn index(&self, row: usize) -> usize {
        if self.is_scalar { 0 } else { row }
    }
}

/// The operation of a routine.
#[derive(Clone, Debug)]
pub enum Operation {
    /// A function or operator.
    Function(&'static Function),
    /// A cast to a type.
    Cast(Type),
    /// The operators `+-*/%`, one before each argument but the first, in the type of the first argument.
    Arithmetic(String),
    /// `value operator ANY (array)`, or `ALL` if the flag is set.
    Quantified(String, bool),
    /// Removes the rounding error from an aggregate of `numeric` values that are represented as floats.
    Correct,
}

/// An operation that is ready to run.
#[derive(Clone, Debug)]
pub struct Routine {
    /// The operation.
    pub operation: Operation,
    /// The type and the display scale of the arguments. The last type also applies to any further arguments.
    pub arguments: Vec<(Type, Option<u8>)>,
    /// The session's time zone.
    pub zone: Zone,
}

impl Routine {
    /// Computes `rows` results, which have the Arrow type `to`.
    pub fn evaluate(&self, args: &[Argument], rows: usize, to: &DataType) -> Result<ArrayRef> {
        let first = self.arguments.first().map_or(Type::Text, |(sql, _)| *sql);
        match (&self.operation, args) {
            (Operation::Arithmetic(operators), _) => {
                let scales: Vec<_> = self.arguments.iter().map(|(_, scale)| *scale).collect();
                return arithmetic::evaluate(operators, first, args, &scales, rows, to);
            }
            (Operation::Cast(sql), [arg]) if is_same_value(first, *sql, arg.array.data_type(), &self.zone) => {
                return represent(arg.array.clone(), to);
            }
            (Operation::Correct, [arg]) => {
                return map_floats(arg, |value| arithmetic::corrected(value, value.abs(), AGGREGATE_ERRORS));
            }
            (Operation::Function(function), [arg]) if first == Type::Numeric && to.is_floating() => {
                // A float that represents a `numeric` is exact wherever these functions step.
                let round: Option<fn(f64) -> f64> = match function.name {
                    "floor" => Some(f64::floor),
                    "ceil" | "ceiling" => Some(f64::ceil),
                    "trunc" => Some(f64::trunc),
                    "round" => Some(f64::round),
                    _ => None,
                };
                if let Some(round) = round {
                    return map_floats(arg, |value| round(value) + 0.0);
                }
            }
            _ => {}
        }
        let by_column = times::evaluate(self, args, to).or_else(|| self.evaluate_by_quarter_hour(args, rows, to));
        by_column.map_or_else(|| self.evaluate_rows(args, rows, to), Ok)
    }

    /// Computes the local hour, day or month of event times once for each quarter of an hour, instead of converting
    /// each row to the zone. Returns `None` if that is not right, or not quicker.
    fn evaluate_by_quarter_hour(&self, args: &[Argument], rows: usize, to: &DataType) -> Option<ArrayRef> {
        const QUARTER_MS: i64 = 900_000;

        let is_step_function = match &self.operation {
            Operation::Function(function) => ["date_trunc", "date_part", "extract"].contains(&function.name),
            operation => matches!(operation, Operation::Cast(Type::Date)),
        };
        let mut columns = args.iter().enumerate().filter(|(_, arg)| is_step_function && !arg.is_scalar);
        let (position, column) = columns.next().filter(|_| columns.next().is_none())?;
        let times = column.array.as_primitive_opt::<TimestampMillisecondType>()?;
        let quarters = min(times)?.div_euclid(QUARTER_MS)..max(times)?.div_euclid(QUARTER_MS) + 1;
        let count = usize::try_from(quarters.end - quarters.start).ok().filter(|count| *count <= rows / 4)?;

        // A result that is the same at both ends of a quarter does not change between them.
        let at = |offset_ms: i64| {
            let ends = quarters.clone().map(|quarter| quarter.saturating_mul(QUARTER_MS).saturating_add(offset_ms));
            let ends = TimestampMillisecondArray::from_iter_values(ends).with_data_type(times.data_type().clone());
            let mut args = args.to_vec();
            args[position].array = Arc::new(ends);
            self.evaluate_rows(&args, count, to).ok()
        };
        let results = at(0).filter(|first| at(QUARTER_MS - 1).is_some_and(|last| *last == **first))?;

        // The value under a null is arbitrary, and `take` ignores it.
        let indices: Int64Array = times.unary(|time| time.div_euclid(QUARTER_MS) - quarters.start);
        take(&results, &indices, None).ok()
    }

    pub(super) fn evaluate_rows(&self, args: &[Argument], rows: usize, to: &DataType) -> Result<ArrayRef> {
        let mut out = Builder::new(to, rows);
        let mut values = vec![Value::Null; args.len()];
        for row in 0..rows {
            for ((value, arg), (sql, scale)) in values.iter_mut().zip(args).zip(&self.arguments) {
                if row == 0 || !arg.is_scalar {
                    *value = read(arg.array.as_ref(), arg.index(row), *sql, *scale)?;
                }
            }
            out.append(&self.call(&values)?)?;
        }
        out.finish()
    }

    fn call<'a>(&'a self, args: &'a [Value<'a>]) -> Result<Value<'a>> {
        match (&self.operation, args, self.arguments.first()) {
            (Operation::Function(function), ..) => {
                if !function.accepts_nulls && args.iter().any(|arg| matches!(arg, Value::Null)) {
                    return Ok(Value::Null);
                }
                (function.kernel)(&Call { args, zone: &self.zone })
            }
            (Operation::Cast(to), [value], Some((from, _))) => cast(value, *from, *to, &self.zone),
            (Operation::Quantified(operator, is_all), [value, Value::Array(elements)], _) => {
                let mut result = Value::Bool(*is_all);
                for element in elements {
                    match value.compare(element).map(|order| holds(operator, order)) {
                        Some(holds) if holds != *is_all => return Ok(Value::Bool(holds)),
                        Some(_) => {}
                        None => result = Value::Null,
                    }
                }
                Ok(result)
            }
            (Operation::Quantified(..), ..) => Ok(Value::Null),
            _ => Err(invalid(&self.to_string())),
        }
    }
}

/// Returns whether a cast changes only the representation of a time.
fn is_same_value(from: Type, to: Type, data_type: &DataType, zone: &Zone) -> bool {
    let is_time = |sql: Type| matches!(sql, Type::Timestamp | Type::TimestampTz);
    let is_utc = matches!(data_type, DataType::Timestamp(_, own) if own.as_deref().is_none_or(|own| own == super::UTC));
    is_time(from) && is_time(to) && is_utc && (from == to || zone.is_utc())
}

fn map_floats(arg: &Argument, map: impl Fn(f64) -> f64) -> Result<ArrayRef> {
    let floats = represent(arg.array.clone(), &DataType::Float64)?;
    let results: Float64Array = floats.as_primitive::<Float64Type>().unary(map);
    Ok(Arc::new(results))
}

fn holds(operator: &str, order: Ordering) -> bool {
    match operator {
        "=" => order.is_eq(),
        "<" => order.is_lt(),
        "<=" => order.is_le(),
        ">" => order.is_gt(),
        ">=" => order.is_ge(),
        _ => order.is_ne(),
    }
}

fn invalid(text: &str) -> Error {
    Error::new(sqlstate::UNDEFINED_FUNCTION, format!("this node cannot compute {text:.200}"))
}

impl fmt::Display for Routine {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.operation {
            Operation::Function(function) => out.write_str(function.name),
            Operation::Cast(Type::AnyAsText) => out.write_str("cast to output"),
            Operation::Cast(Type::AnyAsJson) => out.write_str("cast to JSON value"),
            Operation::Cast(to) => write!(out, "cast to {to}"),
            Operation::Arithmetic(operators) => write!(out, "compute {operators}"),
            Operation::Quantified(operator, is_all) => {
                write!(out, "{} {operator}", if *is_all { "all" } else { "any" })
            }
            Operation::Correct => out.write_str("correct"),
        }?;
        out.write_str(" (")?;
        for (index, (sql, scale)) in self.arguments.iter().enumerate() {
            write!(out, "{}{sql}", if index > 0 { ", " } else { "" })?;
            scale.iter().try_for_each(|scale| write!(out, ":{scale}"))?;
        }
        if self.zone == Zone::default() { out.write_str(")") } else { write!(out, ") {}", self.zone.name()) }
    }
}

impl FromStr for Routine {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parts = text.split_once(" (").and_then(|(name, rest)| Some((name, rest.split_once(')')?)));
        let (name, (arguments, zone)) = parts.ok_or_else(|| invalid(text))?;
        let arguments = arguments.split_terminator(", ").map(|argument| match argument.split_once(':') {
            Some((sql, scale)) => (sql, scale.parse().ok()),
            None => (argument, None),
        });
        let (names, scales): (Vec<&str>, Vec<Option<u8>>) = arguments.unzip();
        let operation = match name.split_once(' ') {
            Some(("cast", "to output")) => Some(Operation::Cast(Type::AnyAsText)),
            Some(("cast", "to JSON value")) => Some(Operation::Cast(Type::AnyAsJson)),
            Some(("cast", to)) => to.strip_prefix("to ").and_then(Type::named).map(Operation::Cast),
            Some(("compute", operators)) => Some(Operation::Arithmetic(operators.to_owned())),
            Some((quantifier, operator)) => Some(Operation::Quantified(operator.to_owned(), quantifier == "all")),
            None if name == "correct" => Some(Operation::Correct),
            None => {
                let is_it = |types: Vec<Type>| types.iter().zip(&names).all(|(sql, name)| sql.to_string() == *name);
                let mut functions = overloads(name).iter().copied();
                functions
                    .find(|function| function.parameters_for(names.len()).is_some_and(is_it))
                    .map(Operation::Function)
            }
        };
        let types = match &operation {
            Some(Operation::Function(function)) => function.parameters_for(names.len()),
            _ => names.into_iter().map(Type::named).collect(),
        };
        let (operation, types) = operation.zip(types).ok_or_else(|| invalid(text))?;
        let zone = zone.strip_prefix(' ').map_or_else(|| Ok(Zone::default()), Zone::for_session)?;
        Ok(Self { operation, arguments: types.into_iter().zip(scales).collect(), zone })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function_names;

    /// St John's changed its clocks at 00:01 on 7 November 2010, and Lord Howe changes them by half an hour.
    #[test]
    fn quarter_hours_give_the_results_of_single_rows() {
        let text =
            |text: &str| Argument { array: Arc::new(arrow::array::StringArray::from(vec![text])), is_scalar: true };
        let times = |from_ms: i64| {
            let times = (0..4_000).map(|row| (row % 7 > 0).then_some(from_ms + row * 7_919 % 4_000 * 61_001));
            Argument { array: Arc::new(times.collect::<TimestampMillisecondArray>()), is_scalar: false }
        };
        let instant = DataType::Timestamp(arrow::datatypes::TimeUnit::Millisecond, None);
        let mut shortcuts = 0;
        for zone in ["America/St_Johns", "Australia/Lord_Howe", "Asia/Kathmandu", "America/Los_Angeles"] {
            for from_ms in [1_289_000_000_000, 1_285_950_000_000, -100_000_000] {
                for (call, unit, to) in [
                    ("cast to date (", None, &DataType::Date32),
                    ("date_trunc (text, ", Some("day"), &instant),
                    ("date_trunc (text, ", Some("hour"), &instant),
                    ("date_trunc (text, ", Some("minute"), &instant),
                    ("date_part (text, ", Some("dow"), &DataType::Float64),
                    ("date_part (text, ", Some("second"), &DataType::Float64),
                ] {
                    let routine: Routine = format!("{call}{}) {zone}", Type::TimestampTz).parse().unwrap();
                    let args: Vec<_> = unit.map(text).into_iter().chain([times(from_ms)]).collect();
                    let expected = routine.evaluate_rows(&args, 4_000, to).unwrap();
                    assert_eq!(&routine.evaluate(&args, 4_000, to).unwrap(), &expected, "{routine} {unit:?}");
                    shortcuts += usize::from(routine.evaluate_by_quarter_hour(&args, 4_000, to).is_some());
                }
            }
        }
        assert!(shortcuts >= 40, "{shortcuts} of the 48 hours and days were computed by quarter");
    }

    #[test]
    fn every_function_is_identified_by_its_text() {
        for function in function_names().flat_map(overloads) {
            let arguments = function.parameters.iter().map(|sql| (*sql, None)).collect();
            let routine = Routine { operation: Operation::Function(function), arguments, zone: Zone::default() };
            let found = routine.to_string().parse::<Routine>().unwrap().operation;
            assert!(matches!(found, Operation::Function(found) if std::ptr::eq(found, *function)), "{routine}");
        }
        for text in ["cast to text[] (numeric:2)", "compute +* (bigint) Asia/Tokyo", "all <> (date, date[])"] {
            assert_eq!(text.parse::<Routine>().unwrap().to_string(), text);
        }
        assert_eq!("nothing (text)".parse::<Routine>().unwrap_err().code, "42883");
    }
}
