//! Computes a shard's rows of `metric_rows` from its [summaries](galoo_storage::rollup::summary), cells or events.
//!
//! A kind with a row per player or session processes a shard in slices of its token range. Only one slice is in memory
//! at a time, and it counts as query memory.

use std::{cell::RefCell, collections::BTreeMap, iter, ops::Range, sync::Arc};

use arrow::array::{ArrayRef, Float64Array, Int64Array, StringViewArray, TimestampMillisecondArray};
use datafusion::{error::Result, execution::memory_pool::MemoryReservation};
use galoo_proto::{
    RollupId, Token, TokenRange,
    peer::{MetricScan, metric_scan::Kind},
};
use galoo_storage::{
    rollup::{
        Definition,
        aggregate::cell::Value,
        read::{cache::RollupCache, sliced::token_slices},
        summary::{
            ALL_DAYS, DAY_MS, Reserve, Subject, Summary,
            days::{self, AMOUNT_SCALE, DIMENSIONS, Lifetime, MEASURES, REVENUE},
            funnel::Funnel,
            scores::Score,
            sessions::{self, MINUTE_MS, Minute, Rules, Session},
            timelines::{self, Selection},
        },
    },
    scan::{EventFilter, Step},
    view::{BATCH_ROWS_MAX, View},
};

use super::scan::COUNTS;
use crate::external;

/// The approximate number of events in a slice. They take about 20 MiB with their players and sessions.
const SLICE_EVENTS: u64 = if cfg!(test) { 64 } else { 250_000 };
/// The factor by which a slice of lifetimes is larger, because it keeps only a row per player.
const LIFETIME_SLICE_FACTOR: u64 = 4;
/// The maximum number of players whose lifetimes are read one by one.
const SINGLE_PLAYERS_MAX: usize = 64;

/// Batches, each with all columns of a scan's kind.
type Batches = Vec<Vec<ArrayRef>>;

/// Runs `work` with a callback that resizes `memory`, and reports a refusal instead of the cancellation that it causes.
fn reserving<T>(memory: &MemoryReservation, work: impl FnOnce(Reserve<'_>) -> galoo_storage::Result<T>) -> Result<T> {
    let refused = RefCell::new(None);
    let reserve = |bytes: usize| match memory.try_resize(bytes) {
        Ok(()) => Step::Continue,
        Err(error) => {
            refused.replace(Some(error));
            Step::Cancel
        }
    };
    work(&reserve).map_err(|error| refused.take().unwrap_or_else(|| external(error)))
}

/// Returns the rules of the sessions in a scan.
pub(super) fn rules(scan: &MetricScan) -> Rules {
    Rules {
        login: scan.login.clone(),
        logout: scan.logout.clone(),
        active: scan.active.clone(),
        passive: scan.passive.clone(),
        gap_ms: scan.gap_ms,
        max_ms: scan.span_ms,
    }
}

/// Returns the funnel of a scan.
pub(super) fn funnel(scan: &MetricScan) -> Funnel {
    Funnel { steps: scan.steps.clone(), window_ms: scan.span_ms }
}

/// Returns the slices in which a shard is processed.
pub(super) fn slices(view: &View, scan: &MetricScan) -> Result<Vec<TokenRange>> {
    let players = scan.players.as_ref().map(|players| players.texts.as_slice());
    Ok(match (scan.kind(), players) {
        (Kind::Lifetimes, Some(players)) if players.len() <= SINGLE_PLAYERS_MAX => {
            let mut tokens: Vec<u64> = players.iter().map(|player| Token::of(player).0).collect();
            tokens.retain(|token| view.range().contains(Token(*token)));
            tokens.sort_unstable();
            tokens.dedup();
            tokens.into_iter().map(|token| TokenRange { start: token, end: token.wrapping_add(1) }).collect()
        }
        (Kind::Lifetimes | Kind::Scores, _) if scan.rank_max.is_none() => {
            token_slices(view.range(), view.state().last_seq.div_ceil(LIFETIME_SLICE_FACTOR * SLICE_EVENTS))
        }
        (Kind::Sessions, None) => {
            timelines::slices(view, scan.from_ms.unwrap_or(i64::MIN), SLICE_EVENTS).map_err(external)?
        }
        _ => vec![view.range()],
    })
}

/// Returns the rows of one slice.
pub(super) fn read(
    view: &View,
    tokens: TokenRange,
    scan: &MetricScan,
    cache: &RollupCache,
    memory: &MemoryReservation,
) -> Result<Batches> {
    reserving(memory, |reserve| {
        let stored = if scan.rollup == 0 { None } else { view.rollup(RollupId(scan.rollup))? };
        let definition = stored.as_ref().map(Definition::parse).transpose()?;
        let selection = Selection {
            view,
            definition: definition.as_ref(),
            entity_prefixes: &scan.entity_prefixes,
            ingested_to_ms: scan.ingested_to_ms,
        };
        let reader = Reader { selection, scan, cache, reserve };
        match scan.kind() {
            Kind::Days => reader.player_counts(),
            Kind::Totals => reader.totals(),
            Kind::Scores => reader.scores(tokens),
            Kind::Lifetimes => reader.lifetimes(tokens),
            Kind::Sessions => reader.sessions(tokens),
            Kind::Minutes => reader.minutes(),
            Kind::SessionDays => reader.session_days(),
            Kind::Funnel => reader.funnel(),
        }
    })
}

/// A scan of one shard.
struct Reader<'a> {
    selection: Selection<'a>,
    scan: &'a MetricScan,
    cache: &'a RollupCache,
    reserve: Reserve<'a>,
}

impl Reader<'_> {
    fn summary<'s>(&'s self, subject: Subject<'s>) -> galoo_storage::Result<Summary<'s>> {
        Summary::open(self.selection.view, RollupId(self.scan.rollup), &self.scan.entity_prefixes, subject, self.cache)
    }

    /// Returns whether a summary of the events can serve the scan. Summaries have no history.
    fn has_summary(&self) -> bool {
        self.selection.definition.is_some() && self.scan.ingested_to_ms.is_none()
    }

    /// Returns the days that the scan's range of times touches, and `margin` more on each side.
    fn days(&self, margin: i64) -> Range<i64> {
        let start = self.scan.from_ms.map_or(i64::MIN, |from_ms| from_ms.div_euclid(DAY_MS) - margin);
        let end = self.scan.to_ms.map_or(i64::MAX, |to_ms| to_ms.div_euclid(DAY_MS) + 1 + margin);
        start..end
    }

    fn player_counts(&self) -> galoo_storage::Result<Batches> {
        let days = days::player_counts(&self.summary(Subject::Days)?.read(ALL_DAYS, self.reserve)?);
        let counts = (0..COUNTS.len()).map(|index| ints(days.values().map(|counts| counts[index])));
        Ok(vec![iter::once(times(days.keys().map(|day| day * DAY_MS))).chain(counts).collect()])
    }

    fn scores(&self, tokens: TokenRange) -> galoo_storage::Result<Batches> {
        let summary = self.summary(Subject::Scores)?;
        let scores = match self.scan.rank_max {
            Some(rank_max) => summary.leading_scores(rank_max as usize, self.reserve)?,
            None => summary.all_scores(tokens, self.reserve)?,
        };
        let batch = |rows: &[Score]| {
            let integers = rows.iter().map(|row| if let Value::Int(score) = row.value { Some(score) } else { None });
            let floats = rows.iter().map(|row| if let Value::Float(score) = row.value { Some(score) } else { None });
            vec![
                texts(rows.iter().map(|row| row.player.as_str())),
                Arc::new(integers.collect::<Int64Array>()),
                Arc::new(floats.collect::<Float64Array>()),
            ]
        };
        Ok(scores.chunks(BATCH_ROWS_MAX).map(batch).collect())
    }

    fn totals(&self) -> galoo_storage::Result<Batches> {
        let totals = self.summary(Subject::Days)?.read(self.days(0), self.reserve)?;
        let rows: Vec<_> = totals.rows().collect();
        let mut batches = Vec::new();
        for rows in rows.chunks(BATCH_ROWS_MAX) {
            let groups = rows.iter().map(|(_, group, _)| days::group_values(group));
            let groups = groups.collect::<galoo_storage::Result<Vec<_>>>()?;
            let mut columns = vec![times(rows.iter().map(|(day, ..)| day * DAY_MS))];

            // The currency follows the dimensions, and the age is last.
            for index in 0..=DIMENSIONS.len() {
                let values = groups.iter().map(|values| match &values[index] {
                    Value::Text(text) => Some(&**text),
                    _ => None,
                });
                columns.push(Arc::new(values.collect::<StringViewArray>()));
            }
            let ages = groups.iter().map(|values| match values.last() {
                Some(Value::Int(age)) => Some(*age),
                _ => None,
            });
            columns.push(Arc::new(ages.collect::<Int64Array>()));
            for index in 0..MEASURES.len() {
                let values = rows.iter().map(|(_, _, measures)| measures[index]);
                columns.push(if index < REVENUE {
                    ints(values.map(|count| count as i64))
                } else {
                    floats(values.map(|amount| amount as f64 / AMOUNT_SCALE))
                });
            }
            batches.push(columns);
        }
        Ok(batches)
    }

    fn lifetimes(&self, tokens: TokenRange) -> galoo_storage::Result<Batches> {
        let lifetimes = self.summary(Subject::Days)?.lifetimes(tokens, self.reserve)?;
        let batch = |rows: &[Lifetime]| {
            vec![
                texts(rows.iter().map(|row| row.player.as_str())),
                times(rows.iter().map(|row| row.first_ms)),
                times(rows.iter().map(|row| row.last_ms)),
                ints(rows.iter().map(|row| row.active_days)),
                ints(rows.iter().map(|row| row.events)),
            ]
        };
        Ok(lifetimes.chunks(BATCH_ROWS_MAX).map(batch).collect())
    }

    fn filter(&self, tokens: TokenRange) -> EventFilter {
        let players = self.scan.players.as_ref().map(|players| players.texts.clone());
        EventFilter { tokens, players, ..EventFilter::default() }
    }

    fn sessions(&self, tokens: TokenRange) -> galoo_storage::Result<Batches> {
        let from_ms = self.scan.from_ms.unwrap_or(i64::MIN);
        let (timelines, sessions) =
            sessions::read(&self.selection, &rules(self.scan), self.filter(tokens), from_ms, self.reserve)?;

        // The batches take about as much as the sessions.
        if (self.reserve)(timelines.memory_bytes() + 2 * size_of_val(sessions.as_slice())) == Step::Cancel {
            return Err(galoo_storage::Error::Cancelled);
        }
        let batch = |rows: &[Session]| {
            vec![
                texts(rows.iter().map(|row| timelines.id(row.player))),
                ints(rows.iter().map(|row| row.number)),
                times(rows.iter().map(|row| row.started_ms)),
                times(rows.iter().map(|row| row.ended_ms)),
                ints(rows.iter().map(|row| row.events)),
            ]
        };
        Ok(sessions.chunks(BATCH_ROWS_MAX).map(batch).collect())
    }

    /// Returns the minutes of the UTC `days` in which a session started or ended.
    fn minutes_of(&self, days: Range<i64>) -> galoo_storage::Result<Vec<Minute>> {
        let rules = rules(self.scan);
        let totals = if self.has_summary() {
            self.summary(Subject::Sessions(&rules))?.read(days, self.reserve)?
        } else {
            sessions::compute(&self.selection, &rules, days, self.reserve)?
        };
        sessions::minutes(&totals)
    }

    fn minutes(&self) -> galoo_storage::Result<Batches> {
        let first_day = self.days(0).start;
        let minutes = self.minutes_of(first_day..i64::MAX)?;
        let mut changes: Vec<(i64, i64)> =
            minutes.iter().map(|minute| (minute.start_ms, minute.started - minute.ended)).collect();

        // Every session ends, so the surplus of ends is the sessions that were open before the first day.
        let open = -changes.iter().map(|(_, change)| change).sum::<i64>();
        if open != 0 {
            changes.push((first_day.saturating_mul(DAY_MS).saturating_sub(MINUTE_MS), open));
        }
        let batch = |rows: &[(i64, i64)]| vec![times(rows.iter().map(|row| row.0)), ints(rows.iter().map(|row| row.1))];
        Ok(changes.chunks(BATCH_ROWS_MAX).map(batch).collect())
    }

    fn session_days(&self) -> galoo_storage::Result<Batches> {
        // A local day is less than a day away from the UTC day with its date.
        let minutes = self.minutes_of(self.days(1))?;
        let tier = self.selection.definition.and_then(|definition| definition.tiers.first());
        let mut days = BTreeMap::<i64, (i64, i128)>::new();
        for minute in minutes.iter().filter(|minute| minute.started != 0) {
            let day = tier.map_or(minute.start_ms.div_euclid(DAY_MS), |tier| tier.local_day(minute.start_ms));
            let (started, length_ms) = days.entry(day).or_default();
            *started += minute.started;
            *length_ms += minute.length_ms;
        }
        Ok(vec![vec![
            times(days.keys().map(|day| day * DAY_MS)),
            ints(days.values().map(|(started, _)| *started)),
            floats(days.values().map(|(_, length_ms)| *length_ms as f64 / 1_000.0)),
        ]])
    }

    fn funnel(&self) -> galoo_storage::Result<Batches> {
        let funnel = funnel(self.scan);
        let totals = if self.has_summary() {
            self.summary(Subject::Funnel(&funnel))?.read(ALL_DAYS, self.reserve)?
        } else {
            funnel.compute(&self.selection, self.reserve)?
        };
        let names = texts(funnel.steps.iter().map(String::as_str));
        Ok(vec![vec![ints(1..=funnel.steps.len() as i64), names, ints(funnel.players(&totals).into_iter())]])
    }
}

fn ints(values: impl Iterator<Item = i64>) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(values))
}

fn floats(values: impl Iterator<Item = f64>) -> ArrayRef {
    Arc::new(Float64Array::from_iter_values(values))
}

fn times(values_ms: impl Iterator<Item = i64>) -> ArrayRef {
    Arc::new(TimestampMillisecondArray::from_iter_values(values_ms))
}

fn texts<'a>(values: impl Iterator<Item = &'a str>) -> ArrayRef {
    Arc::new(StringViewArray::from_iter_values(values))
}
