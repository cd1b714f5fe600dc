//! Sessions, computed from the end of each player's timeline instead of the whole history.
//!
//! An event's session can depend on much earlier events: on a chain of short gaps, or on a login whose logout is still
//! to come. A read from some time on therefore continues into the past, in growing steps, for the few players whose
//! events so far are not [anchored](Rules::is_anchored).
//!
//! The totals have one group per minute, with the sessions that started and ended in it.

use std::{collections::HashMap, ops::Range};

use galoo_proto::Seq;

use super::{
    ALL_DAYS, DAY_MS, Reserve, Since, check, minute_key, minute_start_ms,
    timelines::{Event, Selection, Timelines, slices},
    totals::{Packed, Totals},
};
use crate::{Result, scan::EventFilter};

/// The length of a minute in milliseconds.
pub const MINUTE_MS: i64 = 60_000;

/// The approximate number of events in a slice. They take about 20 MiB with their players.
pub(super) const SLICE_EVENTS: u64 = 250_000;
/// The factor by which each step into the past exceeds the previous one.
const STEP_GROWTH: i64 = 8;

/// The bits of [`Event::role`]. An event type can have both.
const LOGIN: u32 = 1;
const LOGOUT: u32 = 2;

const STARTED: usize = 0;
const ENDED: usize = 1;
const LENGTH_MS: usize = 2;
pub(super) const MEASURES: usize = 3;

/// The options that delimit sessions.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// The event types that start a session.
    pub login: Vec<String>,
    /// The event types that end a session.
    pub logout: Vec<String>,
    /// The other event types that belong to sessions. If there are none, all do but the `passive` ones.
    pub active: Vec<String>,
    /// The event types that do not belong to sessions.
    pub passive: Vec<String>,
    /// A longer time between two events ends a session, unless it is between a login and its logout.
    pub gap_ms: i64,
    /// If set, every session is shorter than this. It must be positive.
    pub max_ms: Option<i64>,
}

/// A player's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Session {
    /// The player's number, for [`Timelines::id`].
    pub player: u32,
    /// The position among the player's sessions that were read, from 1.
    pub number: i64,
    /// The time of the first event, in Unix milliseconds.
    pub started_ms: i64,
    /// The time of the last event, in Unix milliseconds.
    pub ended_ms: i64,
    /// The number of events.
    pub events: i64,
}

impl Rules {
    fn role(&self, event_type: &str) -> Option<u32> {
        let is_in = |types: &[String]| types.iter().any(|listed| listed == event_type);
        let role = (u32::from(is_in(&self.login)) * LOGIN) | (u32::from(is_in(&self.logout)) * LOGOUT);
        (role != 0 || self.is_activity(event_type)).then_some(role)
    }

    /// Returns whether an event of a type makes its player active.
    pub(super) fn is_activity(&self, event_type: &str) -> bool {
        let is_in = |types: &[String]| types.iter().any(|listed| listed == event_type);
        (self.active.is_empty() || is_in(&self.active)) && !is_in(&self.passive)
    }

    /// Appends the sessions of one player, as the view `sessions` defines them.
    fn add_sessions(&self, events: &[Event], sessions: &mut Vec<Session>) {
        let max_ms = self.max_ms.unwrap_or(i64::MAX).max(1);
        let mut number = 0;
        let mut is_logged_in = false;
        let mut before = None::<Event>;
        // The start of the run of events that would be one session without a maximum, and the current piece of it.
        let mut run_ms = 0;
        let mut piece = 0;
        for (position, event) in events.iter().enumerate() {
            let Event { player, time_ms, role, .. } = *event;
            let is_login = role & LOGIN != 0;
            let continues = before.is_some_and(|before| {
                !is_login && before.role != LOGOUT && (is_logged_in || time_ms - before.time_ms <= self.gap_ms)
            });
            if !continues {
                run_ms = time_ms;
            }
            let previous_piece = std::mem::replace(&mut piece, (time_ms - run_ms) / max_ms);
            if !continues || piece != previous_piece {
                number += 1;
                sessions.push(Session { player, number, started_ms: time_ms, ended_ms: time_ms, events: 0 });
            }
            if let Some(session) = sessions.last_mut() {
                session.ended_ms = time_ms;
                session.events += 1;
            }

            if is_login {
                // Only a login whose next login or logout is a logout bridges gaps.
                let next = events[position + 1..].iter().find(|next| next.role != 0);
                let closes = |next: &Event| next.role & LOGOUT != 0 && next.time_ms - time_ms < max_ms;
                is_logged_in = next.map_or(is_logged_in, closes);
            } else if role == LOGOUT {
                is_logged_in = false;
            }
            before = Some(*event);
        }
    }

    /// Returns whether a player's `events`, which are all from `read_ms` on, determine the sessions that reach
    /// `from_ms` or follow it. The same must hold for the events up to `old_seq`, which include all before `from_ms`.
    ///
    /// That is so if a session certainly starts between the two times.
    fn is_anchored(&self, events: &[Event], read_ms: i64, from_ms: i64, old_seq: u64) -> bool {
        if read_ms > from_ms {
            return false;
        }
        let (earlier, later) = events.split_at(events.partition_point(|event| event.time_ms < from_ms));
        if later.is_empty() || earlier.iter().any(|event| event.role != 0) {
            return true;
        }

        // A gap starts a session, unless the first login or logout is the logout of a login that has not been read.
        let may_bridge = |event: &Event| {
            event.role & LOGOUT != 0 && self.max_ms.is_none_or(|max_ms| event.time_ms < read_ms.saturating_add(max_ms))
        };
        let first = later.iter().find(|event| event.role != 0);
        let first_old = later.iter().find(|event| event.role != 0 && event.seq <= old_seq);
        if first.is_some_and(may_bridge) || first_old.is_some_and(may_bridge) {
            return false;
        }
        let mut previous_ms = read_ms.saturating_sub(1);
        let mut times_ms = earlier.iter().map(|event| event.time_ms).chain([from_ms]);
        times_ms.any(|time_ms| time_ms.saturating_sub(std::mem::replace(&mut previous_ms, time_ms)) > self.gap_ms)
    }

    /// Reads the events in `filter` from shortly before `start_ms` on, and further back until each player's are
    /// anchored at the time that `from_ms` returns for that player.
    fn read_anchored(
        &self,
        selection: &Selection<'_>,
        mut filter: EventFilter,
        start_ms: i64,
        from_ms: &dyn Fn(&str) -> i64,
        old_seq: u64,
        reserve: Reserve<'_>,
    ) -> Result<Timelines> {
        let sources = selection.view.sources()?.iter().filter(|source| source.rows() > 0);
        let oldest_ms = sources.map(|source| source.times().0).min().unwrap_or(i64::MAX);
        // An event that is both a login and a logout can bridge all later gaps, so nothing is anchored.
        let has_dual_type = self.login.iter().any(|login| self.logout.contains(login));
        let mut step_ms = self.gap_ms.max(MINUTE_MS).saturating_mul(2);
        let mut read_ms = if has_dual_type { i64::MIN } else { start_ms.saturating_sub(step_ms) };
        filter.time_ms = read_ms..i64::MAX;

        let mut timelines = Timelines::default();
        loop {
            timelines.read(selection, &filter, &|event_type| self.role(event_type), reserve)?;
            if read_ms <= oldest_ms {
                return Ok(timelines);
            }
            let mut pending = filter.players.take().unwrap_or_else(|| timelines.ids().to_vec());
            pending.retain(|id| !self.is_anchored(timelines.of(id), read_ms, from_ms(id), old_seq));
            if pending.is_empty() {
                return Ok(timelines);
            }
            step_ms = step_ms.saturating_mul(STEP_GROWTH);
            filter.players = Some(pending);
            filter.time_ms = read_ms.saturating_sub(step_ms)..read_ms;
            read_ms = filter.time_ms.start;
        }
    }

    /// Adds the sessions in one player's events to the totals if `sign` is 1, and subtracts them if it is -1.
    fn add_totals(&self, events: &[Event], sign: i128, totals: &mut Totals) {
        let mut sessions = Vec::new();
        self.add_sessions(events, &mut sessions);
        let mut add = |time_ms: i64, amounts: &[(usize, i128)]| {
            let (day, minute) = minute_key(time_ms);
            totals.add(day, &minute, amounts);
        };
        for Session { started_ms, ended_ms, .. } in sessions {
            add(started_ms, &[(STARTED, sign), (LENGTH_MS, sign * i128::from(ended_ms - started_ms))]);
            add(ended_ms, &[(ENDED, sign)]);
        }
    }
}

/// Returns the sessions that end at or after `from_ms`, of the players that the tokens and the players of `filter`
/// select. Their numbers are those of the whole history only if `from_ms` is `i64::MIN`.
pub fn read(
    selection: &Selection<'_>,
    rules: &Rules,
    filter: EventFilter,
    from_ms: i64,
    reserve: Reserve<'_>,
) -> Result<(Timelines, Vec<Session>)> {
    let timelines = rules.read_anchored(selection, filter, from_ms, &|_| from_ms, u64::MAX, reserve)?;
    let mut sessions = Vec::new();
    timelines.each().for_each(|events| rules.add_sessions(events, &mut sessions));
    sessions.retain(|session| session.ended_ms >= from_ms);
    Ok((timelines, sessions))
}

/// Computes the totals of the UTC `days` from the events.
pub fn compute(selection: &Selection<'_>, rules: &Rules, days: Range<i64>, reserve: Reserve<'_>) -> Result<Packed> {
    let from_ms = days.start.saturating_mul(DAY_MS);
    let mut totals = Totals::new(days, MEASURES);
    for tokens in slices(selection.view, from_ms, SLICE_EVENTS)? {
        let held_bytes = totals.memory_bytes();
        let filter = EventFilter { tokens, ..EventFilter::default() };
        let reserve_more = |bytes: usize| reserve(held_bytes + bytes);
        let timelines = rules.read_anchored(selection, filter, from_ms, &|_| from_ms, u64::MAX, &reserve_more)?;
        timelines.each().for_each(|events| rules.add_totals(events, 1, &mut totals));
    }
    check(reserve, totals.memory_bytes())?;
    Ok(totals.pack())
}

/// Computes the change of the totals since a summary.
pub(super) fn changes(selection: &Selection<'_>, rules: &Rules, since: &Since, reserve: Reserve<'_>) -> Result<Totals> {
    let role = |event_type: &str| rules.role(event_type);
    let mut totals = Totals::new(ALL_DAYS, MEASURES);
    let mut add = |events: &[Event], sign: i128| rules.add_totals(events, sign, &mut totals);
    since.replace_timelines(selection, &EventFilter::default(), &role, reserve, &mut add)?;

    let sources = selection.view.sources_after(Seq(since.seq))?;
    let Some(oldest_ms) = sources.iter().map(|source| source.times().0).min() else { return Ok(totals) };
    for tokens in slices(selection.view, oldest_ms, SLICE_EVENTS)? {
        let mut arrived = Timelines::default();
        let filter = EventFilter { tokens, seqs: since.seq + 1..=u64::MAX, ..EventFilter::default() };
        arrived.read(selection, &filter, &role, reserve)?;
        let firsts = arrived.each().map(|events| (arrived.id(events[0].player), events[0].time_ms));
        let from_ms: HashMap<&str, i64> = firsts.filter(|(id, _)| !since.has_player(id)).collect();

        // The read starts at a typical time, so that one very late event does not extend it for all players.
        let mut times_ms: Vec<i64> = from_ms.values().copied().collect();
        times_ms.sort_unstable();
        let Some(&start_ms) = times_ms.get(times_ms.len() / 2) else { continue };
        let players = Some(from_ms.keys().map(|id| (*id).to_owned()).collect());
        let filter = EventFilter { tokens, players, ..EventFilter::default() };
        let from_ms_of = |id: &str| from_ms.get(id).copied().unwrap_or(i64::MIN);
        let timelines = rules.read_anchored(selection, filter, start_ms, &from_ms_of, since.seq, reserve)?;

        // The sessions before a player's anchor may be incomplete, but they are the same in both terms.
        timelines.each().for_each(|events| since.replace_arrived(events, &mut add));
    }
    Ok(totals)
}

/// The totals of a minute in which a session started or ended.
#[derive(Clone, Copy, Debug)]
pub struct Minute {
    /// The start of the minute, in Unix milliseconds.
    pub start_ms: i64,
    /// The number of sessions that started.
    pub started: i64,
    /// The number of sessions that ended.
    pub ended: i64,
    /// The total length of the sessions that started, in milliseconds.
    pub length_ms: i128,
}

/// Calls `visit` with each minute in the totals of sessions, in order.
pub fn for_each_minute(totals: &Packed, mut visit: impl FnMut(Minute)) -> Result<()> {
    totals.for_each(|day, group, measures| {
        visit(Minute {
            start_ms: minute_start_ms(day, group)?,
            started: measures[STARTED] as i64,
            ended: measures[ENDED] as i64,
            length_ms: measures[LENGTH_MS],
        });
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn spans(rules: &Rules, events: &[Event], from_ms: i64) -> Vec<(i64, i64, i64)> {
        let mut sessions = Vec::new();
        rules.add_sessions(events, &mut sessions);
        sessions.retain(|session| session.ended_ms >= from_ms);
        sessions.iter().map(|session| (session.started_ms, session.ended_ms, session.events)).collect()
    }

    proptest! {
        #[test]
        fn anchored_events_give_the_sessions_of_the_whole_timeline(
            steps in prop::collection::vec((0_i64..6, prop::sample::select(vec![0, 0, 0, LOGIN, LOGOUT])), 0..30),
            max_ms in prop::option::of(1_i64..20),
            read_ms in 0_i64..60,
            margin_ms in 0_i64..20,
        ) {
            let rules = Rules { gap_ms: 3, max_ms, ..Rules::default() };
            let mut all = Vec::new();
            let mut time_ms = 0;
            for (seq, (pause_ms, role)) in (1..).zip(steps) {
                time_ms += pause_ms;
                all.push(Event { player: 0, time_ms, tie_key: 0, seq, role });
            }
            let read = &all[all.partition_point(|event| event.time_ms < read_ms)..];
            let from_ms = read_ms + margin_ms;
            if rules.is_anchored(read, read_ms, from_ms, u64::MAX) {
                prop_assert_eq!(spans(&rules, read, from_ms), spans(&rules, &all, from_ms));
            }
        }
    }
}
