//! Fast text encoding of the most common result types: integers, booleans, strings and timestamps.
//!
//! The output matches that of the `values` module, which allocates for each value. All other types, and the binary
//! format, are left to that module.

use bytes::BytesMut;
use datafusion::arrow::{
    array::{Array, ArrayRef, AsArray},
    datatypes::{
        ArrowPrimitiveType, ArrowTimestampType, DataType, Int16Type, Int32Type, Int64Type, TimeUnit,
        TimestampMicrosecondType, TimestampMillisecondType, TimestampNanosecondType, TimestampSecondType,
    },
};
use galoo_pgtypes::Zone;
use pgwire::api::{
    Type,
    results::{FieldFormat, FieldInfo},
};

const DAY_MINUTES: i64 = 1_440;

/// Appends the length-prefixed value at a row index. Returns false and appends nothing if the value is null or must be
/// encoded by the `values` module.
pub(super) type TextEncoder = Box<dyn FnMut(&mut BytesMut, usize) -> bool + Send + Sync>;

/// Returns an encoder for the column if its type is supported. The type is dispatched once, not for each row.
pub(super) fn writer(array: &ArrayRef, info: &FieldInfo, zone: &Zone) -> Option<TextEncoder> {
    // An integer that is described as `numeric` has fractional digits.
    if info.format() != FieldFormat::Text || *info.datatype() == Type::NUMERIC {
        return None;
    }
    Some(match array.data_type() {
        DataType::Utf8 => each(array.as_string::<i32>(), |out, texts, row| put_text(out, texts.value(row))),
        DataType::Utf8View => each(array.as_string_view(), |out, texts, row| put_text(out, texts.value(row))),
        DataType::Boolean => {
            each(array.as_boolean(), |out, all, row| put_text(out, if all.value(row) { "t" } else { "f" }))
        }
        DataType::Int16 => integers::<Int16Type>(array),
        DataType::Int32 => integers::<Int32Type>(array),
        DataType::Int64 => integers::<Int64Type>(array),
        DataType::Timestamp(unit, _) => match unit {
            TimeUnit::Second => times::<TimestampSecondType, 1>(array, zone),
            TimeUnit::Millisecond => times::<TimestampMillisecondType, 1_000>(array, zone),
            TimeUnit::Microsecond => times::<TimestampMicrosecondType, 1_000_000>(array, zone),
            TimeUnit::Nanosecond => times::<TimestampNanosecondType, 1_000_000_000>(array, zone),
        },
        _ => return None,
    })
}

fn each<A: Array + Clone + 'static>(
    array: &A,
    put: impl Fn(&mut BytesMut, &A, usize) + Send + Sync + 'static,
) -> TextEncoder {
    let array = array.clone();
    Box::new(move |out, row| array.is_valid(row).then(|| put(out, &array, row)).is_some())
}

fn integers<T: ArrowPrimitiveType<Native: Into<i64>>>(array: &ArrayRef) -> TextEncoder {
    each(array.as_primitive::<T>(), |out, integers, row| put_integer(out, integers.value(row).into()))
}

fn times<T: ArrowTimestampType, const SECOND: i64>(array: &ArrayRef, zone: &Zone) -> TextEncoder {
    let times = array.as_primitive::<T>().clone();
    let shown_in = times.timezone().map(|_| zone.clone());
    let mut zone = Vec::new();
    let mut zone_minutes = None;
    // Cache the date and minute, because most timestamps share them with the previous row.
    let mut minute = i64::MIN;
    let mut prefix = None;
    Box::new(move |out, row| {
        let value = times.value(row);
        if minute != value.div_euclid(60 * SECOND) {
            minute = value.div_euclid(60 * SECOND);
            let offset = shown_in.as_ref().map(|shown_in| offset_minutes(shown_in, minute));
            prefix = offset.unwrap_or(Some(0)).and_then(|offset| minute_text(minute + offset));
            if let Some(offset) = offset.flatten().filter(|offset| zone_minutes != Some(*offset)) {
                zone_minutes = Some(offset);
                zone = offset_text(offset).into_bytes();
            }
        }
        let Some(prefix) = prefix.filter(|_| times.is_valid(row)) else { return false };
        // Truncate to microseconds.
        let micros = (value.rem_euclid(60 * SECOND) * 1_000_000 / SECOND) as u32;
        let mut seconds = *b":00.000000";
        for (at, number) in [(1, micros / 1_000_000), (4, micros / 10_000), (6, micros / 100), (8, micros)] {
            seconds[at..][..2].copy_from_slice(&digits(number));
        }
        // Strip trailing zeros, and the decimal point too if the fraction is zero.
        let zeros = seconds[4..].iter().rev().position(|digit| *digit != b'0').unwrap_or(7);
        out.extend_from_slice(&((prefix.len() + seconds.len() - zeros + zone.len()) as i32).to_be_bytes());
        out.extend_from_slice(&prefix);
        out.extend_from_slice(&seconds);
        out.truncate(out.len() - zeros);
        if !zone.is_empty() {
            out.extend_from_slice(&zone);
        }
        true
    })
}

/// Returns a zone's offset in a minute since 1970, unless it has seconds or the time is out of range.
fn offset_minutes(zone: &Zone, minute: i64) -> Option<i64> {
    const MINUTE_MICROS: i64 = 60_000_000;
    if zone.is_utc() {
        return Some(0);
    }
    let micros = minute.checked_mul(MINUTE_MICROS)?;
    let offset = zone.to_local(micros).ok()? - micros;
    (offset % MINUTE_MICROS == 0).then_some(offset / MINUTE_MICROS)
}

/// Returns an offset as PostgreSQL prints it: `+09` or `-03:30`.
fn offset_text(offset_minutes: i64) -> String {
    let sign = if offset_minutes < 0 { '-' } else { '+' };
    match (offset_minutes.abs() / 60, offset_minutes.abs() % 60) {
        (hours, 0) => format!("{sign}{hours:02}"),
        (hours, minutes) => format!("{sign}{hours:02}:{minutes:02}"),
    }
}

fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    // Avoid `BufMut`, which calls `memmove` for every write.
    out.extend_from_slice(&i32::try_from(bytes.len()).unwrap_or(i32::MAX).to_be_bytes());
    out.extend_from_slice(bytes);
}

fn put_text(out: &mut BytesMut, text: &str) {
    put_bytes(out, text.as_bytes());
}

fn put_integer(out: &mut BytesMut, value: i64) {
    let mut digits = [0u8; 20];
    let mut left = value.unsigned_abs();
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + (left % 10) as u8;
        left /= 10;
        if left == 0 {
            break;
        }
    }
    if value < 0 {
        at -= 1;
        digits[at] = b'-';
    }
    put_bytes(out, &digits[at..]);
}

/// Returns the last two decimal digits of `number` in ASCII.
fn digits(number: u32) -> [u8; 2] {
    let pair = (number % 100) as u8;
    [b'0' + pair / 10, b'0' + pair % 10]
}

/// Formats minutes since the Unix epoch as `YYYY-MM-DD HH:MM`. Returns `None` outside the years 1 to 9999.
fn minute_text(minute: i64) -> Option<[u8; 16]> {
    let (year, month, date) = civil(minute.div_euclid(DAY_MINUTES))?;
    let minute = minute.rem_euclid(DAY_MINUTES) as u32;
    let mut text = *b"0000-00-00 00:00";
    for (at, number) in [(0, year / 100), (2, year), (5, month), (8, date), (11, minute / 60), (14, minute % 60)] {
        text[at..][..2].copy_from_slice(&digits(number));
    }
    Some(text)
}

/// Converts days since the Unix epoch to year, month and day (Hinnant, "chrono-compatible low-level date algorithms",
/// 2014).
fn civil(day: i64) -> Option<(u32, u32, u32)> {
    /// Days in a 400-year Gregorian cycle.
    const ERA_DAYS: i64 = 146_097;
    // Count from 0000-03-01, so that the leap day is the last day of a year.
    let day = day.checked_add(719_468)?;
    let era = day.div_euclid(ERA_DAYS);
    let in_era = day.rem_euclid(ERA_DAYS) as u32;
    let year = (in_era - in_era / 1_460 + in_era / 36_524 - in_era / 146_096) / 365;
    let in_year = in_era - (365 * year + year / 4 - year / 100);
    let march = (5 * in_year + 2) / 153;
    let month = if march < 10 { march + 3 } else { march - 9 };
    let date = in_year - (153 * march + 2) / 5 + 1;
    let year = era * 400 + i64::from(year) + i64::from(month <= 2);
    (1..=9_999).contains(&year).then_some((year as u32, month, date))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_pg::encoder::encode_value;
    use datafusion::arrow::{
        array::{
            BooleanArray, Int16Array, Int32Array, Int64Array, StringArray, StringViewArray, TimestampMicrosecondArray,
            TimestampMillisecondArray, TimestampNanosecondArray, TimestampSecondArray,
        },
        datatypes::{Field, Schema},
    };
    use galoo_sql::{Columns, parse::OutputNames};
    use pgwire::api::results::DataRowEncoder;

    use super::*;
    use crate::rows::Describe;

    /// Compares each encoded row with the output of `arrow-pg`, and returns how many rows the fast encoder handled.
    fn check(array: ArrayRef) -> usize {
        let schema = Schema::new(vec![Field::new("c", array.data_type().clone(), true)]);
        let columns = Columns::new(&schema, &OutputNames::default());
        let (field, infos) = (&columns.fields[0], columns.describe(&[0]).unwrap());
        let (mut put, mut taken) = (writer(&array, &infos[0], &Zone::UTC).unwrap(), 0);
        for row in 0..array.len() {
            let mut encoder = DataRowEncoder::new(infos.clone());
            encode_value(&mut encoder, &array, row, field, &infos[0]).unwrap();
            let mut out = BytesMut::new();
            if put(&mut out, row) {
                let mut expected = encoder.take_row().data;
                if matches!(array.data_type(), DataType::Timestamp(..)) {
                    let text = String::from_utf8(expected[4..].to_vec()).unwrap();
                    expected.clear();
                    put_text(&mut expected, text.trim_end_matches('0').trim_end_matches('.'));
                }
                assert_eq!(out, expected, "{array:?} at {row}");
                taken += 1;
            } else {
                assert!(out.is_empty());
            }
        }
        taken
    }

    #[test]
    fn values_are_written_as_arrow_pg_writes_them() {
        let texts = ["", "é", "a \"b\" {c}", "a text of more than twelve bytes", "null"];
        assert_eq!(check(Arc::new(StringArray::from(texts.to_vec()))), 5);
        assert_eq!(check(Arc::new(StringViewArray::from(texts.to_vec()))), 5);
        assert_eq!(check(Arc::new(BooleanArray::from(vec![true, false]))), 2);
        assert_eq!(check(Arc::new(Int16Array::from(vec![i16::MIN, -1, 0, i16::MAX]))), 4);
        assert_eq!(check(Arc::new(Int32Array::from(vec![i32::MIN, -10, 0, i32::MAX]))), 4);
        assert_eq!(check(Arc::new(Int64Array::from(vec![i64::MIN, -1, 0, 9, 10, 4_096, i64::MAX]))), 7);
    }

    #[test]
    fn times_are_written_as_arrow_pg_writes_them() {
        // Leap days, year and century boundaries, times before 1970, and every day of about 30 years.
        let mut seconds: Vec<i64> = (-4_000..8_000).map(|day| day * 86_407).chain(-130..130).collect();
        seconds.extend([-62_135_596_800, 951_782_399, 951_782_400, 4_107_542_399, 253_402_300_799]);
        let count = seconds.len();
        assert_eq!(check(Arc::new(TimestampSecondArray::from(seconds.clone()))), count);
        for by in [1_000, 1_000_000, 1_000_000_000] {
            let inside: Vec<i64> =
                seconds.iter().filter_map(|second| second.checked_mul(by)).map(|at| at + by / 7).collect();
            let count = inside.len();
            let array: ArrayRef = match by {
                1_000 => Arc::new(TimestampMillisecondArray::from(inside)),
                1_000_000 => Arc::new(TimestampMicrosecondArray::from(inside)),
                _ => Arc::new(TimestampNanosecondArray::from(inside)),
            };
            assert_eq!(check(array), count);
        }
        let zoned: ArrayRef =
            Arc::new(TimestampMillisecondArray::from(vec![951_782_400_000, 120]).with_timezone("+00:00"));
        let columns =
            Columns::new(&Schema::new(vec![Field::new("c", zoned.data_type().clone(), true)]), &OutputNames::default());
        let mut out = BytesMut::new();
        for row in 0..2 {
            assert!(writer(&zoned, &columns.describe(&[0]).unwrap()[0], &Zone::UTC).unwrap()(&mut out, row));
        }
        let mut expected = BytesMut::new();
        ["2000-02-29 00:00:00+00", "1970-01-01 00:00:00.12+00"].iter().for_each(|text| put_text(&mut expected, text));
        assert_eq!(out, expected);
        for (zone, text) in
            [("Europe/Rome", "2000-02-29 01:00:00+01"), ("America/St_Johns", "2000-02-28 20:30:00-03:30")]
        {
            let (mut out, mut expected) = (BytesMut::new(), BytesMut::new());
            let zone = Zone::for_session(zone).unwrap();
            assert!(writer(&zoned, &columns.describe(&[0]).unwrap()[0], &zone).unwrap()(&mut out, 0));
            put_text(&mut expected, text);
            assert_eq!(out, expected);
        }
        // Years outside 1 to 9999 have other forms.
        assert_eq!(check(Arc::new(TimestampSecondArray::from(vec![253_402_300_800, -62_135_596_801]))), 0);
    }

    #[test]
    fn values_without_a_fast_encoding_are_declined() {
        let array: ArrayRef = Arc::new(Int64Array::from(vec![1]));
        let schema = Schema::new(vec![Field::new("c", DataType::Int64, true)]);
        let columns = Columns::new(&schema, &OutputNames::default());
        let infos = columns.describe(&[1]).unwrap();
        assert!(writer(&array, &infos[0], &Zone::UTC).is_none(), "binary");
        let scaled = FieldInfo::new("c".to_owned(), None, None, Type::NUMERIC, FieldFormat::Text);
        assert!(writer(&array, &scaled, &Zone::UTC).is_none(), "scaled");
    }
}
