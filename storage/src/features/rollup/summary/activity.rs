//! Activity by minute: all events, and the players who were active in the minute and in the five minutes up to it.
//!
//! The totals have one group per minute. An event affects only its own minute and the next four, so a change reads only
//! the events that are that close to the new ones.

use std::{
    collections::{BTreeSet, HashMap},
    ops::Range,
    sync::Arc,
};

use arrow::{array::AsArray, datatypes::TimestampMillisecondType};
use galoo_proto::Seq;

use super::{
    ALL_DAYS, Reserve, Since, check, minute_key, minute_start_ms,
    sessions::{MINUTE_MS, Rules, SLICE_EVENTS},
    timelines::{Event, Selection, Timelines, slices},
    totals::{Packed, Totals},
};
use crate::{
    Result,
    scan::{Column, EventFilter},
    view::View,
};

/// The names of the measures.
pub const MEASURES: [&str; 3] = ["events", "players", "players_of_5_minutes"];
const EVENTS: usize = 0;
const PLAYERS: usize = 1;
const RECENT_PLAYERS: usize = 2;

/// The length of the window of [`RECENT_PLAYERS`].
const WINDOW_MINUTES: i64 = 5;
/// New events that are further apart than this are followed separately, so that a late one widens no other read.
const GAP_MINUTES: i64 = 60;

// A read must not reach the events of another one.
const _: () = assert!(GAP_MINUTES >= 2 * WINDOW_MINUTES);

fn minute_of(time_ms: i64) -> i64 {
    time_ms.div_euclid(MINUTE_MS)
}

fn add(totals: &mut Totals, minute: i64, measure: usize, amount: i128) {
    let (day, group) = minute_key(minute * MINUTE_MS);
    totals.add(day, &group, &[(measure, amount)]);
}

/// Adds one player's active events to the totals if `sign` is 1, and subtracts them if it is -1.
fn add_player(events: &[Event], sign: i128, totals: &mut Totals) {
    let mut minutes: Vec<i64> = events.iter().map(|event| minute_of(event.time_ms)).collect();
    minutes.dedup();
    for (position, &minute) in minutes.iter().enumerate() {
        add(totals, minute, PLAYERS, sign);
        // A minute counts towards the window until the player's next one takes over.
        let end = minutes.get(position + 1).map_or(i64::MAX, |next| *next).min(minute + WINDOW_MINUTES);
        (minute..end).for_each(|later| add(totals, later, RECENT_PLAYERS, sign));
    }
}

/// Adds the events in `filter` to the totals if `sign` is 1, and subtracts them if it is -1.
fn add_events(view: &View, filter: EventFilter, sign: i128, totals: &mut Totals, reserve: Reserve<'_>) -> Result<()> {
    let columns: Arc<[Column]> = Arc::new([Column::EventTime]);
    let filter = Arc::new(filter);
    let mut counts = HashMap::<i64, i128, foldhash::fast::RandomState>::default();
    for source in &view.sources_after(Seq(filter.seqs.start().saturating_sub(1)))? {
        for batch in view.source_batches(source, &columns, &filter)? {
            let batch = batch?;
            let times_ms = batch.column(0).as_primitive::<TimestampMillisecondType>().values();
            times_ms.iter().for_each(|time_ms| *counts.entry(minute_of(*time_ms)).or_default() += sign);
        }
        counts.drain().for_each(|(minute, count)| add(totals, minute, EVENTS, count));
        check(reserve, totals.memory_bytes())?;
    }
    Ok(())
}

/// Computes the totals from the events. Only the minutes that start within `times_ms` are complete.
pub fn compute(selection: &Selection<'_>, rules: &Rules, times_ms: Range<i64>, reserve: Reserve<'_>) -> Result<Packed> {
    let role = |event_type: &str| rules.is_activity(event_type).then_some(0);
    let time_ms = times_ms.start.saturating_sub(WINDOW_MINUTES * MINUTE_MS)..times_ms.end.saturating_add(MINUTE_MS);
    let filter = EventFilter { time_ms, ..EventFilter::default() };
    let mut totals = Totals::new(ALL_DAYS, MEASURES.len());
    add_events(selection.view, filter.clone(), 1, &mut totals, reserve)?;
    for tokens in slices(selection.view, filter.time_ms.start, SLICE_EVENTS)? {
        let held_bytes = totals.memory_bytes();
        let mut timelines = Timelines::default();
        timelines
            .read(selection, &EventFilter { tokens, ..filter.clone() }, &role, &|more| reserve(held_bytes + more))?;
        timelines.each().for_each(|events| add_player(events, 1, &mut totals));
    }
    check(reserve, totals.memory_bytes())?;
    Ok(totals.pack())
}

/// Computes the change of the totals since a summary.
pub(super) fn changes(selection: &Selection<'_>, rules: &Rules, since: &Since, reserve: Reserve<'_>) -> Result<Totals> {
    let view = selection.view;
    let role = |event_type: &str| rules.is_activity(event_type).then_some(0);
    let new = EventFilter { seqs: since.seq + 1..=u64::MAX, ..EventFilter::default() };
    let mut totals = Totals::new(ALL_DAYS, MEASURES.len());

    add_events(view, new.clone(), 1, &mut totals, reserve)?;
    if !since.players.is_empty() {
        let old = EventFilter { players: Some(since.players.clone()), seqs: 0..=since.seq, ..EventFilter::default() };
        add_events(&since.before(view)?, old.clone(), -1, &mut totals, reserve)?;
        add_events(view, old, 1, &mut totals, reserve)?;
    }

    let mut add = |events: &[Event], sign: i128| add_player(events, sign, &mut totals);
    since.replace_timelines(selection, &EventFilter::default(), &role, reserve, &mut add)?;
    let sources = view.sources_after(Seq(since.seq))?;
    let Some(oldest_ms) = sources.iter().map(|source| source.times().0).min() else { return Ok(totals) };
    for tokens in slices(view, oldest_ms, SLICE_EVENTS)? {
        let mut arrived = Timelines::default();
        arrived.read(selection, &EventFilter { tokens, ..new.clone() }, &role, reserve)?;
        let of_others = arrived.each().filter(|events| !since.has_player(arrived.id(events[0].player)));
        let visits: BTreeSet<_> = of_others.flatten().map(|event| (minute_of(event.time_ms), event.player)).collect();
        let visits: Vec<(i64, u32)> = visits.into_iter().collect();

        for run in visits.chunk_by(|previous, next| next.0 - previous.0 <= GAP_MINUTES) {
            let players: BTreeSet<&str> = run.iter().map(|(_, player)| arrived.id(*player)).collect();
            let players = Some(players.into_iter().map(str::to_owned).collect());
            let time_ms = (run[0].0 - WINDOW_MINUTES) * MINUTE_MS..(run[run.len() - 1].0 + WINDOW_MINUTES) * MINUTE_MS;
            let mut timelines = Timelines::default();
            let filter = EventFilter { tokens, players, time_ms, ..EventFilter::default() };
            timelines.read(selection, &filter, &role, reserve)?;
            // The minutes at the edges of the read may be incomplete, but they are the same in both terms.
            timelines.each().for_each(|events| since.replace_arrived(events, &mut add));
        }
    }
    Ok(totals)
}

/// Calls `visit` with the start in Unix milliseconds and the [`MEASURES`] of each minute in the totals, in order.
pub fn for_each_minute(totals: &Packed, mut visit: impl FnMut(i64, &[i128])) -> Result<()> {
    totals.for_each(|day, group, measures| minute_start_ms(day, group).map(|start_ms| visit(start_ms, measures)))
}
