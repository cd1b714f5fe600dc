//! The operations on a column of times that need only integer arithmetic: adding a fixed length, and the epoch.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, AsArray, Int64Array},
    datatypes::{DataType, Float64Type, Int64Type, TimeUnit, TimestampMicrosecondType},
};

use super::{Argument, Operation, Routine, builder::represent, value_at};
use crate::{
    Interval, Type, Value,
    time::calendar::{DAY, check_timestamp},
};

/// Returns the results of a routine, or `None` if it is not one of these operations or fails for a row.
pub(super) fn evaluate(routine: &Routine, args: &[Argument], to: &DataType) -> Option<ArrayRef> {
    let (Operation::Function(function), [left, right]) = (&routine.operation, args) else { return None };
    let (constant, column) = if left.is_scalar { (left, right) } else { (right, left) };
    let (DataType::Timestamp(unit, _) | DataType::Duration(unit)) = column.array.data_type() else { return None };
    let unit_micros = match unit {
        _ if !constant.is_scalar || column.is_scalar => return None,
        TimeUnit::Millisecond => 1_000,
        TimeUnit::Microsecond => 1,
        _ => return None,
    };
    let micros = || -> Option<Int64Array> {
        let counts = represent(column.array.clone(), &DataType::Int64).ok()?;
        counts.as_primitive::<Int64Type>().try_unary(|count| count.checked_mul(unit_micros).ok_or(())).ok()
    };

    let is_time = matches!(column.array.data_type(), DataType::Timestamp(..));
    match (function.name, value_at(constant.array.as_ref(), 0).ok()?, to) {
        ("+" | "-", Value::Interval(interval), DataType::Timestamp(TimeUnit::Microsecond, _)) if is_time => {
            // A day is not always 24 hours long in another zone.
            let has_equal_days = routine.zone.is_utc() || !function.parameters.contains(&Type::TimestampTz);
            let Interval { months: 0, days, micros: rest } = interval else { return None };
            let sign = if function.name == "+" { 1 } else { -1 };
            let days = i64::from(days).checked_mul(sign * DAY).filter(|days| *days == 0 || has_equal_days)?;
            let rest = rest.checked_mul(sign)?;
            let add = |at: i64, length: i64| check_timestamp(at.checked_add(length)?).ok();
            let sums = micros()?
                .try_unary::<_, TimestampMicrosecondType, _>(|at| add(at, days).and_then(|at| add(at, rest)).ok_or(()));
            Some(Arc::new(sums.ok()?.with_data_type(to.clone())))
        }
        ("date_part", Value::Text(field), DataType::Float64) if field.eq_ignore_ascii_case("epoch") => {
            // A difference has days and a remainder, and the order of the operations decides the last digit.
            let seconds = |micros: i64| match is_time {
                true => micros as f64 / 1e6,
                false => (micros % DAY) as f64 / 1e6 + 86_400.0 * (micros / DAY) as f64,
            };
            Some(Arc::new(micros()?.unary::<_, Float64Type>(seconds)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use arrow::{array::StringArray, compute::cast};

    use super::*;
    use crate::arrow::{Builder, data_type_of};

    #[test]
    fn columns_give_the_results_of_single_rows() {
        let interval = |months, days, micros| {
            let mut builder = Builder::new(&data_type_of(Type::Interval), 1);
            builder.append(&Value::Interval(Interval { months, days, micros })).unwrap();
            Argument { array: builder.finish().unwrap(), is_scalar: true }
        };
        let column = |data_type: DataType| {
            let counts = (0..99_i64).map(|row| (row % 7 > 0).then_some((row - 9) * 19_000_000_007));
            Argument { array: cast(&counts.collect::<Int64Array>(), &data_type).unwrap(), is_scalar: false }
        };
        let epoch = Argument { array: Arc::new(StringArray::from(vec!["EPOCH"])), is_scalar: true };
        let mut shortcuts = 0;
        for unit in [TimeUnit::Millisecond, TimeUnit::Microsecond] {
            let times = column(DataType::Timestamp(unit, None));
            let mut calls = vec![
                (format!("date_part (text, {})", Type::Interval), [epoch.clone(), column(DataType::Duration(unit))]),
                (format!("date_part (text, {})", Type::TimestampTz), [epoch.clone(), times.clone()]),
            ];
            for length in
                [interval(0, 0, 1_800_000_001), interval(0, -200, 5), interval(1, 0, 0), interval(0, 1 << 30, 0)]
            {
                for time in [Type::Timestamp, Type::TimestampTz] {
                    calls.push((format!("- ({time}, {})", Type::Interval), [times.clone(), length.clone()]));
                    calls.push((format!("+ ({}, {time})", Type::Interval), [length.clone(), times.clone()]));
                }
            }
            for (call, args) in calls {
                for zone in ["", " Europe/Berlin"] {
                    let routine: Routine = format!("{call}{zone}").parse().unwrap();
                    let Operation::Function(function) = routine.operation else { panic!("{call}") };
                    let to = data_type_of(function.returns);
                    if let Some(results) = evaluate(&routine, &args, &to) {
                        assert_eq!(&results, &routine.evaluate_rows(&args, 99, &to).unwrap(), "{routine}");
                        shortcuts += 1;
                    }
                }
            }
        }
        assert_eq!(shortcuts, 2 * (4 + 8 + 6), "all but months, days in Berlin and times out of range");
    }
}
