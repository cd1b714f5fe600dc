//! Bucket boundaries of a tier, including calendar buckets: months, local time, and a custom origin or offset.
//!
//! A bucket is a contiguous range of event times, and cell keys hold the **start** of that range. Its **label** is the
//! value of `time_bucket`. The two differ only if a daylight saving transition skips the local start of a bucket.
//! [`check_transitions`] rejects the definitions in which a transition would split a bucket.

use std::{ops::Range, sync::Arc};

use arrow::datatypes::{DataType, TimeUnit};
use galoo_pgtypes::{Interval, Zone, time};
use galoo_proto::rollup::{self, BucketType};

use super::{BUCKET_MS_MAX, InvalidRollup, Tier, bucket_start};

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;
/// The most by which a bucket exceeds its nominal width. Some zones have moved across the date line.
const SLACK_MS: i64 = 2 * DAY_MS;
/// The days since 1970 in which transitions are checked: 2012 to 2039.
const CHECKED_DAYS: Range<i64> = 15_340..25_567;

/// The arguments of a `time_bucket` whose buckets are not fixed UTC ranges from the default origin.
#[derive(Clone, Debug, PartialEq)]
pub struct Calendar {
    width: Interval,
    zone: Option<Zone>,
    origin_micros: Option<i64>,
    offset: Interval,
    bucket_type: BucketType,
}

impl Calendar {
    /// Returns the label of the bucket that contains `at_ms`. A time outside the calendar is its own label.
    fn label(&self, at_ms: i64) -> i64 {
        let bucket = |at| time::bucket(self.width, at, self.zone.as_ref(), self.origin_micros, self.offset).ok();
        at_ms.checked_mul(1_000).and_then(bucket).map_or(at_ms, |micros| micros.div_euclid(1_000))
    }

    /// Returns the first time in `times_ms` whose label is at least `label_ms`, or the end of the range.
    fn first_from(&self, label_ms: i64, mut times_ms: Range<i64>) -> i64 {
        while !times_ms.is_empty() {
            let middle_ms = times_ms.start + (times_ms.end - times_ms.start) / 2;
            if self.label(middle_ms) >= label_ms {
                times_ms.end = middle_ms;
            } else {
                times_ms.start = middle_ms + 1;
            }
        }
        times_ms.start
    }
}

impl Tier {
    /// Creates a tier of UTC buckets with a fixed width, which are retained forever.
    pub fn fixed(bucket_ms: i64) -> Self {
        Self { bucket_ms, retention_ms: None, calendar: None }
    }

    /// Parses the buckets of a stored tier, without its retention.
    pub fn parse_buckets(found: &rollup::Tier) -> Result<Self, InvalidRollup> {
        let bucket_ms = found.bucket_ms;
        if !(1..=BUCKET_MS_MAX).contains(&bucket_ms) {
            return Err(InvalidRollup::Bucket(bucket_ms));
        }
        let Some(stored) = &found.calendar else { return Ok(Self::fixed(bucket_ms)) };
        let invalid = |error: galoo_pgtypes::Error| InvalidRollup::Calendar(error.message);
        let micros = |ms: i64| ms.saturating_mul(1_000);
        if stored.months != 0 && stored.nominal_ms() != bucket_ms {
            return Err(InvalidRollup::Bucket(stored.nominal_ms()));
        }
        let width =
            Interval { months: stored.months, days: 0, micros: i64::from(stored.months == 0) * micros(bucket_ms) };
        let zone = (!stored.zone.is_empty()).then(|| Zone::parse(&stored.zone)).transpose().map_err(invalid)?;
        let offset = Interval { micros: micros(stored.offset_ms), ..Interval::default() };
        let origin_micros = stored.origin_ms.map(micros);
        time::bucket(width, 0, zone.as_ref(), origin_micros, offset).map_err(invalid)?;
        let calendar = Calendar { width, zone, origin_micros, offset, bucket_type: stored.bucket_type() };
        Ok(Self { calendar: Some(Arc::new(calendar)), ..Self::fixed(bucket_ms) })
    }

    /// Returns the width in months, or 0 if the width is fixed.
    pub fn months(&self) -> i32 {
        self.calendar.as_ref().map_or(0, |calendar| calendar.width.months)
    }

    /// Returns the type of the bucket column.
    pub fn bucket_type(&self) -> DataType {
        match self.calendar.as_ref().map(|calendar| calendar.bucket_type) {
            None | Some(BucketType::Timestamp) => DataType::Timestamp(TimeUnit::Millisecond, None),
            Some(BucketType::Timestamptz) => DataType::Timestamp(TimeUnit::Millisecond, Some("+00:00".into())),
            Some(BucketType::Date) => DataType::Date32,
        }
    }

    /// Returns the label of the bucket that contains `at_ms`, in Unix milliseconds.
    pub fn label(&self, at_ms: i64) -> i64 {
        self.calendar.as_ref().map_or_else(|| bucket_start(at_ms, self.bucket_ms), |calendar| calendar.label(at_ms))
    }

    /// Returns the date of `at_ms` in the tier's time zone, in days since 1970-01-01.
    pub fn local_day(&self, at_ms: i64) -> i64 {
        let zone = self.calendar.as_ref().and_then(|calendar| calendar.zone.as_ref());
        let local_micros = zone.and_then(|zone| zone.to_local(at_ms.checked_mul(1_000)?).ok());
        local_micros.map_or(at_ms, |micros| micros.div_euclid(1_000)).div_euclid(DAY_MS)
    }

    /// Returns the start of the bucket that contains `at_ms`.
    pub fn start(&self, at_ms: i64) -> i64 {
        let label_ms = self.label(at_ms);
        match &self.calendar {
            Some(calendar)
                if calendar.label(label_ms) != label_ms || calendar.label(label_ms.saturating_sub(1)) >= label_ms =>
            {
                calendar.first_from(label_ms, at_ms.saturating_sub(self.bucket_ms + SLACK_MS)..at_ms)
            }
            _ => label_ms,
        }
    }

    /// Returns the end of the bucket that starts at `start_ms`, which is the start of the next one.
    pub fn end(&self, start_ms: i64) -> i64 {
        let nominal_ms = start_ms.saturating_add(self.bucket_ms);
        let Some(calendar) = &self.calendar else { return nominal_ms };
        let label_ms = calendar.label(start_ms);
        // The nominal end is usually in the next bucket.
        let guess_ms = calendar.label(nominal_ms);
        if calendar.label(guess_ms) > label_ms && calendar.label(guess_ms.saturating_sub(1)) == label_ms {
            return guess_ms;
        }
        calendar.first_from(label_ms.saturating_add(1), start_ms..nominal_ms.saturating_add(SLACK_MS))
    }

    /// Returns the start of the first bucket that starts at or after `at_ms`.
    pub fn first_from(&self, at_ms: i64) -> i64 {
        match self.start(at_ms) {
            start_ms if start_ms == at_ms => at_ms,
            start_ms => self.end(start_ms),
        }
    }

    /// Returns the range that contains the starts of the buckets whose labels are in `labels_ms`.
    pub fn starts_of(&self, labels_ms: Range<i64>) -> Range<i64> {
        let Some(calendar) = &self.calendar else { return labels_ms };
        let span_ms = self.bucket_ms + SLACK_MS;
        let first = |ms: i64| calendar.first_from(ms, ms.saturating_sub(span_ms)..ms.saturating_add(span_ms));
        first(labels_ms.start)..first(labels_ms.end)
    }

    /// Returns whether each of this tier's buckets consists of several whole buckets of `narrower`.
    pub(super) fn contains(&self, narrower: &Self) -> bool {
        let alignment = |tier: &Self| match &tier.calendar {
            Some(calendar) => (calendar.zone.clone(), calendar.origin_micros, calendar.offset),
            None => (None, None, Interval::default()),
        };
        let is_multiple = match (narrower.months(), self.months()) {
            (0, 0) => self.bucket_ms % narrower.bucket_ms == 0 && self.bucket_ms != narrower.bucket_ms,
            // Months ignore the origin's day and time.
            (0, _) => DAY_MS % narrower.bucket_ms == 0 && alignment(self).1.is_none(),
            (months, wider) => wider > months && wider % months == 0,
        };
        is_multiple && alignment(self) == alignment(narrower)
    }
}

/// Checks that no transition of the tiers' time zone splits a bucket, or puts it into two buckets of a wider tier.
///
/// Probes every five minutes around each transition, which takes milliseconds, so it runs only at rollup creation.
pub fn check_transitions(tiers: &[Tier]) -> Result<(), InvalidRollup> {
    let Some(zone) = tiers.first().and_then(|tier| tier.calendar.as_ref()?.zone.as_ref()) else { return Ok(()) };
    let offset = |day: i64| zone.to_local(day * DAY_MS * 1_000).ok().map(|local| local - day * DAY_MS * 1_000);
    for day in CHECKED_DAYS.filter(|day| offset(*day) != offset(day + 1)) {
        for at_ms in (0..=288 + 36).map(|step| day * DAY_MS + step * 5 * MINUTE_MS) {
            let is_ordered = |tier: &Tier| tier.label(at_ms - 5 * MINUTE_MS) <= tier.label(at_ms);
            let is_nested = |two: &[Tier]| two[1].label(two[0].start(at_ms)) == two[1].label(at_ms);
            if !tiers.iter().all(is_ordered) || !tiers.windows(2).all(is_nested) {
                return Err(InvalidRollup::Calendar(format!(
                    "a bucket starts within the hour in which clocks change in {}; use another width or offset",
                    zone.name()
                )));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn tier(bucket_ms: i64, months: i32, zone: &str, offset_ms: i64) -> Tier {
        let calendar = Some(rollup::Calendar { months, zone: zone.into(), offset_ms, ..Default::default() });
        Tier::parse_buckets(&rollup::Tier { bucket_ms, calendar, ..Default::default() }).expect("valid")
    }

    #[test]
    fn buckets_partition_time_across_transitions() {
        for tier in [
            tier(DAY_MS, 0, "Europe/Berlin", 0),
            tier(DAY_MS, 0, "Europe/Berlin", 2 * HOUR_MS),
            tier(DAY_MS, 0, "America/Havana", 0),
            tier(6 * HOUR_MS, 0, "America/Santiago", 0),
            tier(31 * DAY_MS, 1, "Australia/Sydney", 4 * HOUR_MS),
            tier(366 * DAY_MS, 12, "", 0),
        ] {
            // All of 2025.
            let mut start_ms = tier.start(20_089 * DAY_MS);
            while start_ms < 20_454 * DAY_MS {
                let (end_ms, label_ms) = (tier.end(start_ms), tier.label(start_ms));
                assert!(tier.label(end_ms) > label_ms, "{tier:?} at {start_ms}");
                assert_eq!([tier.start(start_ms), tier.start(end_ms - 1)], [start_ms; 2], "{tier:?}");
                assert_eq!(tier.first_from(start_ms + 1), end_ms, "{tier:?}");
                assert_eq!(tier.starts_of(label_ms..label_ms + 1), start_ms..end_ms, "{tier:?}");
                start_ms = end_ms;
            }
            assert_eq!(tier.starts_of(i64::MIN..i64::MAX), i64::MIN..i64::MAX);
        }
    }

    #[test]
    fn a_bucket_that_a_transition_splits_is_rejected() {
        let berlin = |bucket_ms, months, offset_ms| tier(bucket_ms, months, "Europe/Berlin", offset_ms);
        let tiers = [berlin(HOUR_MS, 0, 0), berlin(DAY_MS, 0, 0), berlin(31 * DAY_MS, 1, 0)];
        assert_eq!(check_transitions(&tiers), Ok(()));
        assert!(check_transitions(&[berlin(DAY_MS, 0, 150 * MINUTE_MS)]).is_err());
        assert!(tiers[2].contains(&tiers[1]) && !tiers[2].contains(&berlin(7 * DAY_MS, 0, 0)));
    }
}
