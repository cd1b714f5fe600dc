//! Finds a player's cohort and the periods in which the player returned. The marks are the start and the return.

use datafusion::error::Result;
use galoo_pgtypes::{Interval, Zone, time::bucket};
use galoo_storage::rollup::summary::DAY_MS;

use super::{
    Analysis,
    rows::{Layout, Rows},
    settings::Settings,
    timelines::{Event, Texts},
};
use crate::semantics::raised;

/// A row for [`MEMBER`], and one for each period with a return. Unbounded retention has only the last of those.
/// `cohort_day` is the first day of the cohort's period, counted from 1970-01-01.
pub(super) const LAYOUT: Layout = Layout { texts: &[], ints: &["cohort_day", "period"], floats: &[] };

/// The period of the row that every player of a cohort has.
const MEMBER: i64 = -1;
const PERIODS_MAX: i64 = 1_000;

const START: usize = 0;
const RETURN: usize = 1;

const DAY_MICROS: i64 = DAY_MS * 1_000;
/// The mean length of a month in days. The first days of two months are never 15 days from a multiple of it apart.
const MONTH_DAYS: f64 = 365.2425 / 12.0;

#[derive(Clone, Copy)]
enum Period {
    Day,
    Week,
    Month,
}

pub(super) struct Retention {
    period: Period,
    last_period: i64,
    zone: Zone,
    is_bounded: bool,
}

impl Retention {
    pub(super) fn new(settings: &Settings) -> Result<Self> {
        let period = settings.get("period", "'day', 'week' or 'month'", |value| match value.as_str()? {
            "day" => Some(Period::Day),
            "week" => Some(Period::Week),
            "month" => Some(Period::Month),
            _ => None,
        })?;
        let name = settings.get("time_zone", "a time zone", |value| value.as_str().map(str::to_owned))?;
        Zone::refuse_posix_offset(&name).map_err(crate::semantics::raised)?;
        let zone = settings
            .get("time_zone", "a time zone such as 'Europe/Berlin'", |value| Zone::parse(value.as_str()?).ok())?;
        let last_period = settings.integer("periods", 0..=PERIODS_MAX)?;
        Ok(Self { period, last_period, zone, is_bounded: settings.boolean("bounded")? })
    }

    /// Returns the first local day of an event's period.
    fn first_day(&self, event: &Event) -> Result<i64> {
        let local_micros = self.zone.to_local(event.time_ms.saturating_mul(1_000)).map_err(raised)?;
        let day = local_micros.div_euclid(DAY_MICROS);
        Ok(match self.period {
            Period::Day => day,
            // 1970-01-01 was a Thursday, three days after a Monday.
            Period::Week => day - (day + 3).rem_euclid(7),
            Period::Month => {
                let none = Interval { months: 0, days: 0, micros: 0 };
                let month = Interval { months: 1, ..none };
                bucket(month, local_micros, None, None, none).map_err(raised)?.div_euclid(DAY_MICROS)
            }
        })
    }

    /// Returns the number of periods from the one that starts on `cohort_day` to that of an event.
    fn period_of(&self, event: &Event, cohort_day: i64) -> Result<i64> {
        let days = self.first_day(event)? - cohort_day;
        Ok(match self.period {
            Period::Day => days,
            Period::Week => days / 7,
            Period::Month => (days as f64 / MONTH_DAYS).round() as i64,
        })
    }
}

impl Analysis for Retention {
    fn add_player(&self, events: &[Event], texts: &Texts, rows: &mut Rows) -> Result<()> {
        let Some(start) = events.iter().find(|event| event.has(START)) else { return Ok(()) };
        let cohort_day = self.first_day(start)?;
        let mut push = |period: i64| rows.push(texts.get(start.label), &[], &[cohort_day, period], &[]);
        push(MEMBER);

        // Where clocks go back across midnight, a later event can have an earlier date. It then counts for nothing
        // new, so that no period has two rows.
        let mut latest = MEMBER;
        for event in start.following(events, i64::MAX).iter().filter(|event| event.has(RETURN)) {
            let period = self.period_of(event, cohort_day)?;
            if self.is_bounded && period > latest && period <= self.last_period {
                push(period);
            }
            latest = latest.max(period);
            if latest >= self.last_period {
                break;
            }
        }
        if !self.is_bounded && latest > MEMBER {
            push(latest.min(self.last_period));
        }
        Ok(())
    }
}
