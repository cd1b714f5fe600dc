//! The instants at which a schedule is due, which are its *occurrences*. The module is pure.
//!
//! A change of a zone's offset skips or repeats local times. There are two rules for that:
//!
//! - A schedule that is due in every hour follows elapsed time, so it keeps its spacing.
//! - Any other schedule is due when the local clock first reaches or passes its time. So a skipped time occurs at the
//!   end of the gap, and a repeated time occurs only the first time.

use std::collections::VecDeque;

use chrono::{DateTime, NaiveDateTime, TimeDelta, TimeZone, Timelike};
use chrono_tz::{TZ_VARIANTS, Tz};
use galoo_proto::pipes::{Schedule, schedule::Timing};

use super::cron::Cron;

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
/// Intervals count from Monday, 5 January 1970, so that whole weeks start on a Monday.
const ORIGIN_MS: i64 = 4 * DAY_MS;
const EVERY_MS_MIN: i64 = 1_000;
const EVERY_MS_MAX: i64 = 366 * DAY_MS;
/// How far ahead the next match of a cron expression is searched. Two leap days can be eight years apart.
const HORIZON_DAYS: i64 = 9 * 366;

enum Rule {
    Cron(Cron),
    /// The interval in milliseconds.
    Every(i64),
}

/// The timing of a schedule in its time zone. All instants are in Unix milliseconds.
pub(super) struct Timetable {
    rule: Rule,
    zone: Tz,
}

/// Consecutive occurrences that will not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Missed {
    pub(super) first_ms: i64,
    pub(super) count: u64,
}

/// The occurrence to run now, and the ones before it that are left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Due {
    pub(super) at_ms: i64,
    pub(super) missed: Option<Missed>,
}

impl Timetable {
    /// Parses and checks a schedule's timing and time zone.
    pub(super) fn new(schedule: &Schedule) -> Result<Self, String> {
        let name = &schedule.time_zone;
        let zone = TZ_VARIANTS.iter().find(|zone| zone.name().eq_ignore_ascii_case(name));
        let zone =
            *zone.ok_or_else(|| format!("time zone {name:?} is unknown; use an IANA name such as Europe/Paris"))?;
        let rule = match &schedule.timing {
            Some(Timing::Cron(text)) => {
                Rule::Cron(Cron::parse(text).map_err(|reason| format!("invalid cron expression: {reason}"))?)
            }
            Some(Timing::EveryMs(ms)) => {
                let valid = i64::try_from(*ms).ok().filter(|ms| (EVERY_MS_MIN..=EVERY_MS_MAX).contains(ms));
                Rule::Every(valid.ok_or_else(|| format!("the interval is {ms} ms; it must be 1 second to 366 days"))?)
            }
            None => return Err("a schedule needs a cron expression or an interval".to_owned()),
        };
        Ok(Self { rule, zone })
    }

    /// Returns the first occurrence after `after_ms`, or `None` if nine years have none.
    pub(super) fn next_after(&self, after_ms: i64) -> Option<i64> {
        match &self.rule {
            Rule::Every(every_ms) if *every_ms <= HOUR_MS => Some(next_multiple(after_ms, *every_ms)),
            Rule::Every(every_ms) => self.next_on_local_clock(after_ms, |local| {
                let next_ms = next_multiple(local.and_utc().timestamp_millis(), *every_ms);
                DateTime::from_timestamp_millis(next_ms).map(|next| next.naive_utc())
            }),
            Rule::Cron(cron) if cron.has_every_hour() => self.next_in_elapsed_time(after_ms, cron),
            Rule::Cron(cron) => {
                self.next_on_local_clock(after_ms, |local| cron.next_after(local, HORIZON_DAYS as usize))
            }
        }
    }

    /// Returns the occurrence to run at `now_ms`, if one in `(after_ms, now_ms]` is due. It is the oldest of the newest
    /// `backlog_max` ones.
    pub(super) fn due(&self, after_ms: i64, now_ms: i64, backlog_max: usize) -> Option<Due> {
        let mut backlog = VecDeque::new();
        let mut missed: Option<Missed> = None;
        let occurrences = std::iter::successors(self.next_after(after_ms), |at_ms| self.next_after(*at_ms));
        for at_ms in occurrences.take_while(|at_ms| *at_ms <= now_ms) {
            backlog.push_back(at_ms);
            if backlog.len() > backlog_max
                && let Some(first_ms) = backlog.pop_front()
            {
                missed.get_or_insert(Missed { first_ms, count: 0 }).count += 1;
            }
        }
        backlog.pop_front().map(|at_ms| Due { at_ms, missed })
    }

    fn local_time(&self, at_ms: i64) -> Option<NaiveDateTime> {
        Some(DateTime::from_timestamp_millis(at_ms)?.with_timezone(&self.zone).naive_local())
    }

    /// Returns the first instant at which the local clock shows `local` or a later time.
    fn first_instant(&self, mut local: NaiveDateTime) -> Option<i64> {
        loop {
            if let Some(instant) = self.zone.from_local_datetime(&local).earliest() {
                return Some(instant.timestamp_millis());
            }
            // The time is in a gap, which ends at a whole minute and lasts a day at most.
            local = local.date().and_hms_opt(local.hour(), local.minute(), 0)? + TimeDelta::minutes(1);
        }
    }

    /// Applies the second rule. `next` returns the local time of the schedule that follows another local time.
    fn next_on_local_clock(&self, after_ms: i64, next: impl Fn(NaiveDateTime) -> Option<NaiveDateTime>) -> Option<i64> {
        let mut local = self.local_time(after_ms)?;
        loop {
            local = next(local)?;
            // During the repetition of an hour, its later times have occurred already.
            let at_ms = self.first_instant(local)?;
            if at_ms > after_ms {
                return Some(at_ms);
            }
        }
    }

    /// Applies the first rule.
    fn next_in_elapsed_time(&self, after_ms: i64, cron: &Cron) -> Option<i64> {
        let mut at_ms = next_multiple(after_ms, MINUTE_MS);
        while at_ms < after_ms + HORIZON_DAYS * DAY_MS {
            let local = self.local_time(at_ms)?;
            if cron.matches(local) {
                return Some(at_ms);
            }
            let minutes = if cron.matches_date(local.date()) { 1 } else { 60 - local.minute() };
            at_ms += i64::from(minutes) * MINUTE_MS;
        }
        None
    }
}

/// Returns the first time after `after_ms` that is a whole number of intervals from the origin.
fn next_multiple(after_ms: i64, every_ms: i64) -> i64 {
    after_ms - (after_ms - ORIGIN_MS).rem_euclid(every_ms) + every_ms
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BERLIN: &str = "Europe/Berlin";

    fn timetable(timing: Timing, zone: &str) -> Result<Timetable, String> {
        Timetable::new(&Schedule { timing: Some(timing), time_zone: zone.to_owned(), ..Schedule::default() })
    }

    fn cron(text: &str) -> Timing {
        Timing::Cron(text.to_owned())
    }

    fn hours(count: u64) -> Timing {
        Timing::EveryMs(count * 3_600_000)
    }

    fn ms(utc: &str) -> i64 {
        DateTime::parse_from_rfc3339(&format!("{utc}:00Z")).unwrap().timestamp_millis()
    }

    /// In 2026, Berlin skips 02:00 to 03:00 on 29 March and repeats that hour on 25 October, both at 01:00 UTC.
    #[test]
    fn occurrences_follow_the_calendar_and_the_offset() {
        // Each case has a start and the occurrences that follow it, in UTC.
        for (timing, zone, times) in [
            (cron("30 2 * * *"), BERLIN, "2026-03-28T00:00 2026-03-28T01:30 2026-03-29T01:00 2026-03-30T00:30"),
            (cron("0,30 2,3 * * *"), BERLIN, "2026-03-29T00:00 2026-03-29T01:00 2026-03-29T01:30 2026-03-30T00:00"),
            (cron("30 2 * * *"), BERLIN, "2026-10-24T12:00 2026-10-25T00:30 2026-10-26T01:30"),
            (cron("30 2 * * *"), BERLIN, "2026-10-25T01:10 2026-10-26T01:30"),
            (cron("30 * * * *"), BERLIN, "2026-03-29T00:00 2026-03-29T00:30 2026-03-29T01:30 2026-03-29T02:30"),
            (cron("30 * * * *"), BERLIN, "2026-10-25T00:00 2026-10-25T00:30 2026-10-25T01:30 2026-10-25T02:30"),
            (hours(1), BERLIN, "2026-10-24T23:30 2026-10-25T00:00 2026-10-25T01:00 2026-10-25T02:00"),
            (hours(24), BERLIN, "2026-03-28T12:00 2026-03-28T23:00 2026-03-29T22:00"),
            (hours(168), "utc", "2026-05-01T00:00 2026-05-04T00:00 2026-05-11T00:00"),
            (cron("0 * 2 * *"), "Asia/Kolkata", "2026-05-01T00:00 2026-05-01T18:30 2026-05-01T19:30"),
            // Samoa skipped 30 December 2011.
            (cron("0 9 * * *"), "Pacific/Apia", "2011-12-29T20:00 2011-12-30T10:00 2011-12-30T19:00"),
            (cron("0 0 13 * fri"), "UTC", "2026-05-02T00:00 2026-05-08T00:00 2026-05-13T00:00 2026-05-15T00:00"),
            (cron("0 0 */2 * fri"), "UTC", "2026-05-02T00:00 2026-05-15T00:00 2026-05-29T00:00"),
            (cron("0 0 31 * *"), "UTC", "2026-01-31T00:00 2026-03-31T00:00 2026-05-31T00:00"),
            (cron("0 0 29 2 *"), "UTC", "2096-03-01T00:00 2104-02-29T00:00"),
        ] {
            let timetable = timetable(timing, zone).unwrap();
            let instants: Vec<i64> = times.split(' ').map(ms).collect();
            for pair in instants.windows(2) {
                assert_eq!(timetable.next_after(pair[0]), Some(pair[1]), "{times}");
            }
        }
        for never in ["0 0 30 2 *", "0 * 31 4 *"] {
            assert_eq!(timetable(cron(never), "UTC").unwrap().next_after(0), None, "{never}");
        }
    }

    #[test]
    fn a_backlog_keeps_its_newest_occurrences() {
        let seconds = timetable(Timing::EveryMs(1_000), "UTC").unwrap();
        let missed = |count| Some(Missed { first_ms: 11_000, count });
        assert_eq!(seconds.due(10_000, 10_999, 1), None);
        assert_eq!(seconds.due(10_000, 11_000, 1), Some(Due { at_ms: 11_000, missed: None }));
        assert_eq!(seconds.due(10_000, 15_500, 1), Some(Due { at_ms: 15_000, missed: missed(4) }));
        assert_eq!(seconds.due(10_000, 15_500, 3), Some(Due { at_ms: 13_000, missed: missed(2) }));
        assert_eq!(seconds.due(10_000, 15_500, 9), Some(Due { at_ms: 11_000, missed: None }));
    }

    #[test]
    fn intervals_and_zones_are_checked() {
        for (timing, zone) in [(Timing::EveryMs(999), "UTC"), (hours(367 * 24), "UTC"), (hours(1), "+02:00")] {
            assert!(timetable(timing, zone).is_err(), "{zone}");
        }
    }

    proptest! {
        /// A node that takes a schedule over starts at another instant than its predecessor, and must find the same
        /// occurrences.
        #[test]
        fn the_next_occurrence_does_not_depend_on_the_start(
            timing in prop::sample::select(vec![cron("*/25 * * * *"), cron("15,45 1-3 * * *"), hours(1), hours(2)]),
            zone in prop::sample::select(vec![BERLIN, "Australia/Lord_Howe"]),
            day in prop::sample::select(vec!["2026-03-28", "2026-04-04", "2026-10-03", "2026-10-24"]),
            offset_ms in 0..2 * DAY_MS,
            percent in 0..100_i64,
        ) {
            let timetable = timetable(timing, zone).unwrap();
            let start_ms = ms(&format!("{day}T00:00")) + offset_ms;
            let next_ms = timetable.next_after(start_ms).unwrap();
            prop_assert!(next_ms > start_ms);
            prop_assert_eq!(timetable.next_after(start_ms + (next_ms - start_ms) * percent / 100), Some(next_ms));
        }
    }
}
