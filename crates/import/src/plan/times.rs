//! Chooses the unit or the spelling of the time field from the sample.

use super::{Chain, PlanOptions, Planner};
use crate::{
    detect::{DetectError, UnitReason},
    fields::{FieldPath, Found},
    json::{Kind, Value},
    mapping::{shown, time_text},
    names,
    sample::Sample,
    time_format::{TimeFormat, is_clock},
    timestamp::{EVENT_TIME_MS, TimeUnit, TimeUnitOption},
};

/// The spreadsheet serial numbers of the years 1990 to 2099.
pub(crate) const SERIALS: std::ops::Range<f64> = 32_874.0..73_051.0;

/// Dates that are written as one number: the number of digits, the pattern, and the advice.
const COMPACT_DATES: [(usize, &str, &str); 4] = [
    (8, "%Y%m%d", "which look like dates; specify --time-format %Y%m%d"),
    (10, "%Y%m%d%H", "which look like dates; specify --time-format %Y%m%d%H, or --time-unit s for Unix time"),
    (12, "%Y%m%d%H%M", "which look like dates; specify --time-format %Y%m%d%H%M, or --time-unit ms for Unix time"),
    (14, "%Y%m%d%H%M%S", "which look like dates; specify --time-format %Y%m%d%H%M%S"),
];

/// How the values of the time field are read.
#[derive(Debug, Clone)]
pub(crate) struct TimeRule {
    /// The unit of numbers, or [`TimeUnit::Rfc3339`] if `format` applies.
    pub(crate) unit: TimeUnit,
    pub(crate) format: TimeFormat,
    /// Whether a number whose magnitude belongs to another unit is rejected.
    pub(crate) checks_unit: bool,
    /// The column with the time of day, if the time field has only the date.
    pub(crate) clock: Option<FieldPath>,
}

impl TimeRule {
    pub(super) fn of(unit: TimeUnit) -> Self {
        Self { unit, format: TimeFormat::Auto, checks_unit: false, clock: None }
    }

    /// Returns the unit in which a number is a plausible time.
    pub(crate) fn magnitude(text: &str) -> Option<TimeUnit> {
        TimeUnit::of_magnitude(TimeUnit::Milliseconds.milliseconds(text)?)
    }

    /// Like [`TimeRule::magnitude`], but also tells the units of Windows from nanoseconds.
    pub(crate) fn any_magnitude(text: &str) -> Option<TimeUnit> {
        match Self::magnitude(text)? {
            unit @ TimeUnit::Nanoseconds => TimeUnit::of_windows(text).or(Some(unit)),
            unit => Some(unit),
        }
    }
}

/// Returns the time that a value of `field` has in any unit or spelling that the options allow.
pub(super) fn rough_ms(options: &PlanOptions, field: &str, value: Value<'_>) -> Option<i64> {
    let text = time_text(value)?;
    let in_range = |ms: Option<i64>| ms.filter(|ms| EVENT_TIME_MS.contains(ms));
    if options.time_format != TimeFormat::Auto {
        return in_range(options.time_format.milliseconds(&text));
    }
    let named = match options.fields.time_unit {
        TimeUnitOption::Given(unit) => Some(unit),
        TimeUnitOption::Auto => TimeUnit::of_suffix(field),
    };
    let numeric =
        TimeRule::magnitude(&text).into_iter().chain(named).find_map(|unit| in_range(unit.milliseconds(&text)));
    numeric.or_else(|| {
        [TimeFormat::DayFirst, TimeFormat::MonthFirst].iter().find_map(|order| in_range(order.milliseconds(&text)))
    })
}

/// Returns whether any of the values is a number with a fraction or an exponent.
pub(super) fn is_decimal(values: &[Found<'_>]) -> bool {
    values.iter().any(|found| found.value().kind == Kind::Decimal)
}

/// Returns an error if all values are dates of this century without separators, such as `202503011200`.
fn compact_dates(field: &str, values: &[Found<'_>]) -> Option<DetectError> {
    let first = time_text(values.first()?.value())?;
    let (digits, pattern, problem) = COMPACT_DATES.into_iter().find(|(digits, ..)| *digits == first.len())?;
    let format = TimeFormat::Pattern(pattern.to_owned());
    let is_date = |found: &Found<'_>| {
        time_text(found.value())
            .is_some_and(|text| text.len() == digits && text.starts_with("20") && format.milliseconds(&text).is_some())
    };
    values.iter().all(is_date).then(|| DetectError::TimeFormat {
        field: field.to_owned(),
        shown: shown(&first),
        problem,
    })
}

/// Explains why a field has no valid time, if its first value looks like an attempt at one.
pub(super) fn unreadable(chain: &Chain, sample: &Sample) -> Option<DetectError> {
    let values = chain.values(sample);
    let value = values.first()?.value();
    let problem = match time_text(value)?.parse::<f64>() {
        Ok(days) if SERIALS.contains(&days) => "which look like spreadsheet serial dates; specify --time-format excel",
        Ok(_) => return compact_dates(chain.name(), &values),
        Err(_) => "which are not times from 1970 to 2199 in the expected format; specify --time-format or --time-field",
    };
    Some(DetectError::TimeFormat { field: chain.name().to_owned(), shown: shown(value.text), problem })
}

/// Chooses the rule for the time field `chain`.
pub(super) fn choose(
    planner: &mut Planner<'_>,
    chain: &Chain,
    is_table: bool,
) -> Result<(TimeRule, UnitReason), DetectError> {
    let (field, values) = (chain.name(), chain.values(planner.sample));
    let texts: Vec<_> = values.iter().filter_map(|found| time_text(found.value())).collect();
    let is_most = |count: usize| count * 2 > texts.len();
    let magnitudes: Vec<_> = texts.iter().map(|text| TimeRule::any_magnitude(text)).collect();
    let usual = TimeUnit::ALL
        .into_iter()
        .find(|unit| is_most(magnitudes.iter().filter(|magnitude| **magnitude == Some(*unit)).count()));
    let read = |format: TimeFormat| texts.iter().map(|text| format.milliseconds(text)).collect::<Vec<_>>();
    let (day_first, month_first) = (read(TimeFormat::DayFirst), read(TimeFormat::MonthFirst));
    let spelled = day_first.iter().zip(&month_first).filter(|(day, month)| day.is_some() || month.is_some()).count();
    let basic = planner.basic.filter(|basic| basic.fields.time == field);

    let (unit, why) = match (planner.options.fields.time_unit, basic, TimeUnit::of_suffix(field), usual) {
        _ if planner.options.time_format != TimeFormat::Auto => (TimeUnit::Rfc3339, UnitReason::Given),
        (TimeUnitOption::Given(unit), ..) => (unit, UnitReason::Given),
        (_, _, None, Some(unit @ (TimeUnit::Ticks | TimeUnit::FileTime))) => (unit, UnitReason::Magnitude),
        (_, Some(basic), ..) => (basic.fields.time_unit, basic.why_unit),
        _ if is_most(spelled) => (TimeUnit::Rfc3339, UnitReason::Text),
        (_, _, Some(unit), _) => (unit, UnitReason::Suffix),
        (_, _, _, Some(unit)) => (unit, UnitReason::Magnitude),
        _ => {
            let shown = values.first().map_or_else(|| "none".to_owned(), |found| shown(found.value().text));
            let specific = unreadable(chain, planner.sample).filter(|_| spelled == 0);
            return Err(specific.unwrap_or(DetectError::TimeUnit { field: field.to_owned(), shown }));
        }
    };
    let mut rule = TimeRule { format: planner.options.time_format.clone(), ..TimeRule::of(unit) };
    if unit != TimeUnit::Rfc3339 {
        match compact_dates(field, &values).filter(|_| why != UnitReason::Given) {
            Some(doubt) if is_table || basic.is_none() => return Err(doubt),
            Some(doubt) => planner.warnings.push(format!("{doubt} (reading them in {unit})")),
            None => {}
        }
        // Small numbers, as in a simulation that starts at 0, have no telling magnitude. An option is obeyed.
        rule.checks_unit = usual == Some(unit) || (why != UnitReason::Given && magnitudes.iter().all(Option::is_some));
        if let Some(usual) = usual.filter(|usual| *usual != unit && !rule.checks_unit) {
            planner.warnings.push(format!("time field {field} is read in {unit}, but its values look like {usual}"));
        }
        return Ok((rule, why));
    }
    if rule.format == TimeFormat::Auto && basic.is_none() {
        let plain = read(TimeFormat::Auto);
        let needs_order =
            |index: &usize| plain[*index].is_none() && day_first[*index].or(month_first[*index]).is_some();
        let ordered: Vec<usize> = (0..texts.len()).filter(needs_order).collect();
        if let Some(first) = ordered.first() {
            let fits = |times: &[Option<i64>]| ordered.iter().all(|index| times[*index].is_some());
            rule.format = match (fits(&day_first), fits(&month_first)) {
                (true, false) => TimeFormat::DayFirst,
                (false, true) => TimeFormat::MonthFirst,
                _ => {
                    let problem = "in which the order of day and month is ambiguous; specify --time-format \
                     day-first or --time-format month-first";
                    return Err(DetectError::TimeFormat {
                        field: field.to_owned(),
                        shown: shown(&texts[*first]),
                        problem,
                    });
                }
            };
        }
    }
    if texts.iter().all(|text| rule.format.date(text).is_some() || rule.format.milliseconds(text).is_none()) {
        rule.clock = clock(planner.sample, field);
    }
    Ok((rule, why))
}

/// Finds a field that holds the time of day for the field `date`.
fn clock(sample: &Sample, date: &str) -> Option<FieldPath> {
    let has_clocks = |path: &FieldPath| {
        sample.values(path).flatten().any(|found| found.value().string().is_some_and(|text| is_clock(&text)))
    };
    names::clocks(date).filter_map(|name| sample.resolve(&name)).find(has_clocks)
}
