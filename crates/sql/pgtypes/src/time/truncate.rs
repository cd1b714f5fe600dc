//! `date_trunc`.

use super::{
    calendar::{Date, SECOND, check_timestamp, date_of, join, split, week_start},
    unit::{self, Unit},
};
use crate::{Interval, Result, Type, Zone};

/// Truncates a value of the type `of` in the local time of `zone`.
pub(super) fn timestamp(name: &str, at: i64, of: Type, zone: &Zone) -> Result<i64> {
    let unit = unit::recognized(Unit::find(name), name, of)?;
    if let Some(micros) = unit.micros() {
        // The offset is kept, so the two hours that share a local time stay apart.
        let local = check_timestamp(at)? + i64::from(zone.offset_at(at)) * SECOND;
        return check_timestamp(at - local.rem_euclid(micros));
    }
    let local = zone.to_local(at)?;
    let days = match (unit, unit.months()) {
        (Unit::Day, _) => split(local).0,
        (Unit::Week, _) => week_start(split(local).0),
        (_, Some(months)) => {
            // Centuries and millennia start with year 1, decades with year 0.
            let origin = if matches!(unit, Unit::Century | Unit::Millennium) { 12 } else { 0 };
            let index = date_of(local).month_index();
            Date::from_month_index(index - (index - origin).rem_euclid(months)).days()
        }
        _ => return Err(unit::unsupported(name, of)),
    };
    zone.to_utc(join(days, 0)?)
}

pub(super) fn interval(name: &str, interval: Interval) -> Result<Interval> {
    let unit = unit::recognized(Unit::find(name), name, Type::Interval)?;
    truncate_interval(unit, interval).ok_or_else(|| unit::unsupported(name, Type::Interval))
}

/// Truncates an interval towards zero. Returns `None` if the unit does not apply to intervals.
pub(super) fn truncate_interval(unit: Unit, interval: Interval) -> Option<Interval> {
    match (unit.micros(), unit.months()) {
        (Some(micros), _) => Some(Interval { micros: interval.micros / micros * micros, ..interval }),
        (_, Some(months)) => {
            Some(Interval { months: interval.months - interval.months % months as i32, days: 0, micros: 0 })
        }
        _ => (unit == Unit::Day).then_some(Interval { micros: 0, ..interval }),
    }
}
