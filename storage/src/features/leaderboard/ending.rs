//! Plans the end events of a game's leaderboards, and the retention that counts from them.
//!
//! A period is *final* once no command can change its entries, other than a removal or an erasure. That holds when
//! every shard has finished its backfill, has applied a timestamp after the period, and has no transaction that was
//! prepared before the period's end. A shard's timestamps only grow, and a transaction commits above its prepares
//! (INV-T1), so a final period stays final. The views therefore need not show one instant.
//!
//! The shard that owns [`END_EVENT_PLAYER`] stores an event and advances the leaderboard's `ended_before` in one
//! command, which it ignores unless `ended_before` is as planned. Each period thus has exactly one event, whichever
//! nodes propose it. A split or a restore takes the events and that number along together.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use galoo_proto::{
    Hlc, ShardId, Token,
    command::{
        MaintainLeaderboard, PropertyKinds,
        maintain_leaderboard::{EndPeriods, Step},
    },
    leaderboard::{END_EVENT_PLAYER, END_EVENT_TYPE},
    value::{Event, Leaderboard},
};
use serde_json::json;

use super::{Board, Leaderboards, unix_ms};
use crate::{
    Error, Result,
    properties::{Profile, check_profiles},
    view::View,
};

/// Maximum number of events in one step. More periods than that end together only after an outage.
const STEP_EVENTS_MAX: u64 = 1_000;

/// The pending work of a game's leaderboards with end events.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Endings {
    /// The commands to propose, each with its shard. They are independent of each other.
    pub steps: Vec<(ShardId, MaintainLeaderboard)>,
    /// A period may be over without being final.
    pub is_waiting: bool,
}

/// Plans the steps that are due at `now`, from views that cover a game's token ring.
///
/// Periods are dropped as of `expiry_time`, and not at all without one.
pub fn plan(views: &Arc<[View]>, now: Hlc, expiry_time: Option<Hlc>) -> Result<Endings> {
    let leaderboards = Leaderboards::open(views.clone())?;
    let home = views.iter().position(|view| view.range().contains(Token::of(END_EVENT_PLAYER)));
    let home = home.ok_or_else(|| Error::row("leaderboards", "no shard owns the end events"))?;
    let closed = closed_time(views)?;

    let mut planned = Endings::default();
    for definition in leaderboards.definitions().filter(|definition| definition.end_events) {
        let Ok(boards) = leaderboards.boards(definition) else {
            planned.is_waiting = true;
            continue;
        };
        let period_at = |time: Hlc| definition.period_at(unix_ms(time)).unwrap_or(0);
        let command = |step| MaintainLeaderboard { id: definition.id, step: Some(step) };

        // The shards receive a declaration at different times. A period that one of them lacks is never readable, so it
        // has no event.
        let oldest = boards.iter().map(|board| board.first_period).max().unwrap_or(0);
        let from = boards[home].ended_before;
        let next = from.max(oldest);
        let before = period_at(closed).min(next.saturating_add(STEP_EVENTS_MAX));
        if next < before {
            let events = end_events(definition, next..before, now);
            let properties = property_kinds(&events)?;
            let step = Step::EndPeriods(EndPeriods { from, before, events, properties });
            planned.steps.push((views[home].shard(), command(step)));
        }
        planned.is_waiting |= next.max(before) < period_at(now);

        // The home shard also records a drop that deletes none of its rows, so that reads refuse the period.
        let Some(expiry_time) = expiry_time else { continue };
        let retained = oldest.max(expired_before(boards[home], period_at(expiry_time)));
        for (position, (view, board)) in views.iter().zip(&boards).enumerate() {
            let has_rows = board.periods.first().is_some_and(|period| period.number < retained);
            if board.first_period < retained && (has_rows || position == home) {
                planned.steps.push((view.shard(), command(Step::DropPeriodsBefore(retained))));
            }
        }
    }
    Ok(planned)
}

/// Returns a time such that every write that the views lack commits after it.
fn closed_time(views: &[View]) -> Result<Hlc> {
    let mut closed = Hlc(u64::MAX);
    for view in views {
        let prepares = view.locks()?.into_iter().map(|lock| Hlc(lock.prepared_at));
        closed = prepares.fold(closed.min(view.hlc()), Hlc::min);
    }
    Ok(closed)
}

/// Returns the period before which all have outlived their retention in the period `current`.
///
/// A period is retained as if it had ended just before the period of its event. A late event therefore leaves the
/// backend as many periods to read the result as a punctual one.
fn expired_before(home: &Board, current: u64) -> u64 {
    let finished_retained = u64::from(home.definition.periods_retained.saturating_sub(1));
    let expired = home.ends.iter().filter(|end| end.in_period.saturating_add(finished_retained) <= current);
    expired.map(|end| end.before).max().unwrap_or(0)
}

/// Returns the events of `periods`. Their time is `now`, because event retention could hide an earlier one at once.
fn end_events(definition: &Leaderboard, periods: Range<u64>, now: Hlc) -> Vec<Event> {
    let event = |period_ms: Range<i64>| {
        // The prefix keeps these properties from changing the column types of the game's own.
        let properties = json!({
            "leaderboard_end_ms": period_ms.end,
            "leaderboard_name": definition.name,
            "leaderboard_start_ms": period_ms.start,
        });
        Event {
            player_id: END_EVENT_PLAYER.to_owned(),
            event_time_ms: unix_ms(now),
            event_type: END_EVENT_TYPE.to_owned(),
            properties: properties.to_string(),
            ..Event::default()
        }
    };
    periods.filter_map(|period| definition.period_ms(period)).map(event).collect()
}

fn property_kinds(events: &[Event]) -> Result<Vec<PropertyKinds>> {
    let mut profiles: BTreeMap<String, Profile> = BTreeMap::new();
    for event in events {
        for (name, profile) in check_profiles(&event.properties).map_err(|error| Error::row("end event", error))? {
            let merged = profiles.entry(name.into_owned()).or_default();
            *merged = merged.with(profile);
        }
    }
    Ok(profiles.into_iter().map(|(name, profile)| PropertyKinds { name, kinds: profile.bits() }).collect())
}
