//! Computes a shard's rows of `metric_rows` from its [summaries](galoo_storage::rollup::summary), cells or events.
//!
//! A kind with a row per player or session processes a shard in slices of its token range. Only one slice is in memory
//! at a time, and it counts as query memory.

use std::{cell::RefCell, collections::HashMap, iter, ops::Range, sync::Arc};

use arrow::{
    array::{ArrayRef, Float64Array, Int64Array, StringViewArray, TimestampMillisecondArray, UInt32Array},
    compute::take,
};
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
            ALL_DAYS, DAY_MS, Reserve, Subject, Summary, activity,
            days::{self, AMOUNT_SCALE, DIMENSIONS, Lifetime, MEASURES, REVENUE},
            funnel::Funnel,
            scores::Score,
            sessions::{self, MINUTE_MS, Rules, Session},
            timelines::{self, Selection},
            totals::Packed,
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

/// The approximate size of a row of the kind "totals".
const TOTALS_ROW_BYTES: usize = 256;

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
    Funnel { steps: scan.steps.clone(), window_ms: scan.span_ms, counts_best_attempt: scan.counts_best_attempt }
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
            Kind::Activity => reader.activity(),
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
        let days = days::player_counts(&self.summary(Subject::Days)?.read(ALL_DAYS, self.reserve)?)?;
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

        // Most groups have a row on each day, so each is decoded only once.
        let mut numbers = HashMap::<&[u8], u32>::new();
        let mut groups = Vec::new();
        let mut group_numbers = Vec::new();
        let mut days_ms = Vec::new();
        let mut counts = vec![Vec::new(); REVENUE];
        let mut amounts = vec![Vec::new(); MEASURES.len() - REVENUE];
        totals.for_each(|day, group, measures| {
            let number = *numbers.entry(group).or_insert(groups.len() as u32);
            if number as usize == groups.len() {
                groups.push(days::group_values(group)?);
            }
            group_numbers.push(number);
            days_ms.push(day * DAY_MS);
            counts.iter_mut().zip(measures).for_each(|(column, count)| column.push(*count as i64));
            for (column, amount) in amounts.iter_mut().zip(&measures[REVENUE..]) {
                column.push(if *amount == 0 { 0.0 } else { *amount as f64 / AMOUNT_SCALE });
            }
            self.hold(totals.memory_bytes(), days_ms.len(), TOTALS_ROW_BYTES)
        })?;

        // The currency follows the dimensions, and the age is last.
        let mut of_groups: Vec<ArrayRef> = Vec::new();
        for index in 0..=DIMENSIONS.len() {
            let values =
                groups.iter().map(|values| if let Value::Text(text) = &values[index] { Some(&**text) } else { None });
            of_groups.push(Arc::new(values.collect::<StringViewArray>()));
        }
        let ages =
            groups.iter().map(|values| if let Some(Value::Int(age)) = values.last() { Some(*age) } else { None });
        of_groups.push(Arc::new(ages.collect::<Int64Array>()));

        let group_numbers = UInt32Array::from(group_numbers);
        let mut columns = vec![times(days_ms.into_iter())];
        for values in of_groups {
            columns.push(take(&values, &group_numbers, None)?);
        }
        columns.extend(counts.into_iter().map(|column| ints(column.into_iter())));
        columns.extend(amounts.into_iter().map(|column| floats(column.into_iter())));
        Ok(in_batches(&columns))
    }

    /// Accounts for the output `rows` so far and for `held_bytes`, once per batch.
    fn hold(&self, held_bytes: usize, rows: usize, row_bytes: usize) -> galoo_storage::Result<()> {
        let is_refused =
            rows.is_multiple_of(BATCH_ROWS_MAX) && (self.reserve)(held_bytes + rows * row_bytes) == Step::Cancel;
        if is_refused { Err(galoo_storage::Error::Cancelled) } else { Ok(()) }
    }

    fn activity(&self) -> galoo_storage::Result<Batches> {
        let rules = rules(self.scan);
        let times_ms = self.scan.from_ms.unwrap_or(i64::MIN)..self.scan.to_ms.unwrap_or(i64::MAX);
        let totals = match self.summary(Subject::Activity(&rules))?.read_stored(self.days(0), self.reserve)? {
            Some(totals) => totals,
            None => activity::compute(&self.selection, &rules, times_ms.clone(), self.reserve)?,
        };
        let mut minutes_ms = Vec::new();
        let mut counts = vec![Vec::new(); activity::MEASURES.len()];
        activity::for_each_minute(&totals, |start_ms, measures| {
            if times_ms.contains(&start_ms) {
                minutes_ms.push(start_ms);
                counts.iter_mut().zip(measures).for_each(|(column, count)| column.push(*count as i64));
            }
        })?;
        let counts = counts.into_iter().map(|column| ints(column.into_iter()));
        Ok(in_batches(&iter::once(times(minutes_ms.into_iter())).chain(counts).collect::<Vec<_>>()))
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

    /// Returns the totals of the sessions on the UTC `days`.
    fn session_totals(&self, days: Range<i64>) -> galoo_storage::Result<Packed> {
        let rules = rules(self.scan);
        if self.has_summary() {
            self.summary(Subject::Sessions(&rules))?.read(days, self.reserve)
        } else {
            sessions::compute(&self.selection, &rules, days, self.reserve)
        }
    }

    fn minutes(&self) -> galoo_storage::Result<Batches> {
        let first_day = self.days(0).start;
        let totals = self.session_totals(first_day..i64::MAX)?;
        let mut changes: Vec<(i64, i64)> = Vec::new();
        sessions::for_each_minute(&totals, |minute| changes.push((minute.start_ms, minute.started - minute.ended)))?;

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
        let totals = self.session_totals(self.days(1))?;
        let tier = self.selection.definition.and_then(|definition| definition.tiers.first());
        let mut days: Vec<(i64, i64, i128)> = Vec::new();
        sessions::for_each_minute(&totals, |minute| {
            if minute.started == 0 {
                return;
            }
            let day = tier.map_or(minute.start_ms.div_euclid(DAY_MS), |tier| tier.local_day(minute.start_ms));
            match days.last_mut() {
                Some(last) if last.0 == day => *last = (day, last.1 + minute.started, last.2 + minute.length_ms),
                _ => days.push((day, minute.started, minute.length_ms)),
            }
        })?;
        Ok(vec![vec![
            times(days.iter().map(|(day, ..)| day * DAY_MS)),
            ints(days.iter().map(|(_, started, _)| *started)),
            floats(days.iter().map(|(.., length_ms)| *length_ms as f64 / 1_000.0)),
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
        Ok(vec![vec![ints(1..=funnel.steps.len() as i64), names, ints(funnel.players(&totals)?.into_iter())]])
    }
}

/// Divides columns of equal length into batches.
fn in_batches(columns: &[ArrayRef]) -> Batches {
    let rows = columns[0].len();
    let batch =
        |start: usize| columns.iter().map(|column| column.slice(start, BATCH_ROWS_MAX.min(rows - start))).collect();
    (0..rows).step_by(BATCH_ROWS_MAX).map(batch).collect()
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
