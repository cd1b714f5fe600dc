//! Parses the times of all commands. They accept the same forms, and differ only in what they refuse as a mistake.

use std::ops::Range;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};

use crate::output;

/// The Unix times in seconds from 2001 to 2286. As milliseconds, they are in the first months of 1970.
const SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;
/// The years that a user may type in place of a date.
const YEARS: Range<i64> = 2010..2100;
/// The earliest time of player state, in 1973. A smaller number is probably in seconds.
const STATE_MS_MIN: u64 = 100_000_000_000;

fn date(text: &str) -> Option<NaiveDateTime> {
    Some(text.parse::<NaiveDate>().ok()?.and_time(NaiveTime::MIN))
}

fn parse(text: &str) -> Result<i64, String> {
    let zoned = || Some(DateTime::parse_from_rfc3339(text).ok()?.timestamp_millis());
    // The form with a space is the one that the commands print.
    let utc = || {
        let formats = ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%dT%H:%M:%S%.f"];
        let time = formats.iter().find_map(|format| NaiveDateTime::parse_from_str(text, format).ok());
        Some(time.or_else(|| date(text))?.and_utc().timestamp_millis())
    };
    text.parse().ok().or_else(zoned).or_else(utc).ok_or_else(|| {
        "expected 2026-03-01T12:00:00+01:00, Unix milliseconds, or in UTC 2026-03-01 or '2026-03-01 12:00:00'"
            .to_owned()
    })
}

/// Describes a number of milliseconds that was probably meant as seconds.
fn doubt(ms: i64) -> Option<String> {
    let (read, meant) = (ms, SECONDS.contains(&ms).then(|| ms * 1_000)?);
    let (read_text, meant_text) = (output::time_text(read), output::time_text(meant));
    Some(format!("{read} is {read_text} UTC, because times are in milliseconds; for {meant_text}, pass {meant}"))
}

/// Describes a number of milliseconds that was probably meant as a year or as a date without hyphens.
fn date_doubt(ms: i64) -> Option<String> {
    let digits = if YEARS.contains(&ms) { ms * 10_000 + 101 } else { ms };
    let year = Some(digits / 10_000).filter(|year| YEARS.contains(year))?;
    let meant = format!("{year}-{:02}-{:02}", digits / 100 % 100, digits % 100);
    let read_text = output::time_text(ms);
    date(&meant)
        .map(|_| format!("{ms} is {read_text} UTC, because times are in milliseconds; for a date, pass {meant}"))
}

/// Parses any time into Unix milliseconds, except a number that is probably in seconds or a date.
pub(crate) fn any_ms(text: &str) -> Result<i64, String> {
    let doubt = text.parse::<i64>().ok().and_then(|ms| doubt(ms).or_else(|| date_doubt(ms)));
    doubt.map_or_else(|| parse(text), Err)
}

/// Parses a time at which player state can have existed.
pub(crate) fn recent_ms(text: &str) -> Result<u64, String> {
    let ms = parse(text)?;
    let recent = u64::try_from(ms).ok().filter(|ms| *ms >= STATE_MS_MIN);
    recent.ok_or_else(|| doubt(ms).unwrap_or_else(|| "expected a time after 1973".to_owned()))
}

/// Like [`recent_ms`], for a time that decides which data is kept. A date could mean either end of its day.
pub(crate) fn exact_ms(text: &str) -> Result<u64, String> {
    if date(text).is_some() {
        return Err(format!("a date needs a time of day here, such as {text}T00:00:00Z"));
    }
    recent_ms(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parsers_accept_the_same_instants() {
        let ms = 1_772_366_400_250;
        let printed = output::time_text(ms);
        for text in [&ms.to_string(), &printed, "2026-03-01T13:00:00.250+01:00", "2026-03-01T12:00:00.250"] {
            assert_eq!(any_ms(text), Ok(ms), "{text}");
            assert_eq!((recent_ms(text), exact_ms(text)), (Ok(ms.cast_unsigned()), Ok(ms.cast_unsigned())), "{text}");
        }
        for text in ["", "yesterday", "1h", "2026-02-30", "01/03/2026", "1772366400.5"] {
            assert!(any_ms(text).unwrap_err().contains("2026-03-01"), "{text}");
        }
    }

    #[test]
    fn a_date_is_midnight_but_not_an_exact_time() {
        assert_eq!((any_ms("2026-01-01"), recent_ms("2026-01-01")), (Ok(1_767_225_600_000), Ok(1_767_225_600_000)));
        assert!(exact_ms("2026-01-01").unwrap_err().contains("2026-01-01T00:00:00Z"));
    }

    #[test]
    fn a_year_or_a_date_without_hyphens_is_doubtful() {
        for (ms, meant) in [(2026, "2026-01-01"), (20_260_315, "2026-03-15")] {
            assert!(date_doubt(ms).is_some_and(|doubt| doubt.ends_with(meant)), "{ms}");
        }
        for ms in [i64::MIN, 0, 2000, 20_261_301, 1_772_366_400_000, i64::MAX] {
            assert_eq!(date_doubt(ms), None, "{ms}");
        }
    }

    #[test]
    fn only_events_can_have_early_times() {
        assert!(any_ms("1772366400").is_err() && any_ms("2026").is_err());
        for ms in [-1, 0, 5] {
            assert_eq!(any_ms(&ms.to_string()), Ok(ms));
            assert!(recent_ms(&ms.to_string()).is_err() && exact_ms(&ms.to_string()).is_err(), "{ms}");
        }
        assert!(recent_ms("1772366400").unwrap_err().ends_with("for 2026-03-01 12:00:00.000, pass 1772366400000"));
        assert_eq!((doubt(5), doubt(i64::MAX)), (None, None));
    }
}
