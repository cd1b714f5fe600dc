//! Parses and formats durations such as `90s` and `30d`, for the command line and the system tables.

use crate::limits::TTL_MS_MAX;

/// The unit suffixes and their lengths in milliseconds.
const UNITS: [(&str, u64); 5] = [("ms", 1), ("s", 1_000), ("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// Parses a duration such as `500ms`, `90s`, `15min`, `15m`, `12h` or `30d` into milliseconds, from 1 to [`TTL_MS_MAX`].
pub fn duration_ms(text: &str) -> Result<u64, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (count, unit) = text.split_at(digits);
    let unit = if unit == "m" { "min" } else { unit };
    let unit_ms = UNITS.iter().find(|(name, _)| *name == unit).map(|(_, unit_ms)| *unit_ms);
    let ms = count.parse::<u64>().ok().zip(unit_ms).and_then(|(count, unit_ms)| count.checked_mul(unit_ms));
    let expected = "expected an integer with the unit ms, s, min, h or d, from 1ms to 36500d";
    ms.filter(|ms| (1..=TTL_MS_MAX).contains(ms)).ok_or_else(|| expected.to_owned())
}

/// Like [`duration_ms`], but also parses `never` as 0.
pub fn duration_or_never_ms(text: &str) -> Result<u64, String> {
    if text == "never" { Ok(0) } else { duration_ms(text).map_err(|expected| format!("{expected}, or never")) }
}

/// Fails if a duration has the unit `m`. Where a duration decides how long data is kept, people also write that for
/// months, and minutes would delete the data.
pub fn refuse_ambiguous_unit(text: &str) -> Result<(), String> {
    let has_m = text.split(|c: char| !c.is_ascii_alphabetic()).any(|unit| unit.eq_ignore_ascii_case("m"));
    if has_m {
        Err("the unit m could mean minutes or months; write a time such as 6min or 180d".to_owned())
    } else {
        Ok(())
    }
}

/// Like [`duration_ms`] for the time that data is kept, which [cannot be in `m`](refuse_ambiguous_unit).
pub fn retention_ms(text: &str) -> Result<u64, String> {
    refuse_ambiguous_unit(text).and_then(|()| duration_ms(text))
}

/// Like [`retention_ms`], but also parses `never` as 0.
pub fn retention_or_never_ms(text: &str) -> Result<u64, String> {
    refuse_ambiguous_unit(text).and_then(|()| duration_or_never_ms(text))
}

/// Formats milliseconds in the largest unit that divides them exactly. Formats 0 as `never`.
pub fn duration_text(ms: u64) -> String {
    let largest_unit = UNITS.iter().rev().find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms));
    match largest_unit {
        Some((unit, unit_ms)) if ms > 0 => format!("{}{unit}", ms / unit_ms),
        _ => "never".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_and_format_with_their_unit() {
        for (text, ms) in
            [("500ms", 500), ("90s", 90_000), ("15min", 900_000), ("12h", 43_200_000), ("36500d", TTL_MS_MAX)]
        {
            assert_eq!(duration_ms(text), Ok(ms), "{text}");
            assert_eq!(duration_text(ms), text);
        }
        assert_eq!((duration_text(0), duration_text(60_000)), ("never".to_owned(), "1min".to_owned()));
        assert_eq!((duration_or_never_ms("never"), duration_or_never_ms("1m")), (Ok(0), Ok(60_000)));
        assert_eq!(duration_ms("15m"), Ok(900_000));
        assert_eq!(
            (retention_ms("6min"), retention_ms("6ms"), retention_or_never_ms("never")),
            (Ok(360_000), Ok(6), Ok(0))
        );
        for text in ["6m", "6M", "6 m", "1 day 6m"] {
            assert!(retention_ms(text).unwrap_err().contains("months"), "{text}");
        }
        for text in ["", "5", "d", "0s", "-5s", "1.5h", "36501d", "5 s", "99999999999999999999d", "213503982335d"] {
            assert!(duration_ms(text).is_err(), "{text}");
        }
    }
}
