//! The funnel of the game metrics: the players who reached each step.
//!
//! A funnel spans all retained events, so its totals have one day, 0, with one group per step.

use super::{
    ALL_DAYS, Reserve, Since,
    timelines::{Event, Selection, Timelines, slices},
    totals::{Packed, Totals},
};
use crate::{Result, scan::EventFilter};

/// The approximate number of events in a slice, including those of other types.
const SLICE_EVENTS: u64 = 1_000_000;
/// The number of new events above which the totals are computed again, which needs less memory than following them.
const ARRIVED_EVENTS_MAX: u64 = 250_000;

/// Maximum number of steps of a funnel.
pub const STEPS_MAX: usize = 32;

/// Returns the number of steps of the earliest attempt that gets furthest in a player's sorted events, and the index of
/// each step's event.
///
/// A later attempt never completes a step with an earlier event than an earlier attempt does. Each step therefore has a
/// cursor that only advances, and the time is linear in the events, however many attempts there are.
pub fn best_attempt<E>(
    events: &[E],
    step_count: usize,
    window_ms: i64,
    is_step: impl Fn(&E, usize) -> bool,
    time_ms: impl Fn(&E) -> i64,
) -> (usize, [usize; STEPS_MAX]) {
    let mut cursors = [0; STEPS_MAX];
    let mut best = (0, cursors);
    for (start, first) in events.iter().enumerate().filter(|(_, event)| is_step(event, 0)) {
        cursors[0] = start;
        let mut reached = 1;
        while reached < step_count {
            let from = cursors[reached].max(cursors[reached - 1] + 1);
            let Some(skipped) = events[from..].iter().position(|event| is_step(event, reached)) else {
                // No later attempt finds this step either.
                return if reached > best.0 { (reached, cursors) } else { best };
            };
            cursors[reached] = from + skipped;
            if time_ms(&events[from + skipped]) - time_ms(first) > window_ms {
                break;
            }
            reached += 1;
        }
        if reached > best.0 {
            best = (reached, cursors);
        }
        if reached == step_count {
            break;
        }
    }
    best
}

/// The options of a funnel.
#[derive(Clone, Debug)]
pub struct Funnel {
    /// The distinct event types of the steps, in order.
    pub steps: Vec<String>,
    /// If set, every step must follow within this time of the attempt's first step.
    pub window_ms: Option<i64>,
    /// Whether the attempt that gets furthest counts, as in `analyze_funnel`. Otherwise only the first one does.
    pub counts_best_attempt: bool,
}

impl Funnel {
    fn step_of(&self, event_type: &str) -> Option<u32> {
        self.steps.iter().position(|step| step == event_type).map(|step| step as u32)
    }

    fn filter(&self) -> EventFilter {
        EventFilter { event_types: Some(self.steps.clone()), ..EventFilter::default() }
    }

    /// Adds one player to the totals if `sign` is 1, and subtracts the player if it is -1.
    fn add(&self, events: &[Event], sign: i128, totals: &mut Totals) {
        let reached = if self.counts_best_attempt { self.best_attempt(events) } else { self.first_attempt(events) };
        for step in 0..reached as u32 {
            totals.add(0, &step.to_be_bytes(), &[(0, sign)]);
        }
    }

    fn best_attempt(&self, events: &[Event]) -> usize {
        let is_step = |event: &Event, step: usize| event.role as usize == step;
        let window_ms = self.window_ms.unwrap_or(i64::MAX);
        best_attempt(events, self.steps.len(), window_ms, is_step, |event| event.time_ms).0
    }

    /// Returns the steps of the first attempt. One counts at or after the time at which the player reached the previous.
    fn first_attempt(&self, events: &[Event]) -> usize {
        let mut allowed_ms = i64::MIN..=i64::MAX;
        for step in 0..self.steps.len() {
            let reached =
                events.iter().find(|event| event.role as usize == step && allowed_ms.contains(&event.time_ms));
            let Some(reached) = reached else { return step };
            let window_ms = self.window_ms.filter(|_| step == 0);
            let last_ms = window_ms.map_or(*allowed_ms.end(), |window_ms| reached.time_ms.saturating_add(window_ms));
            allowed_ms = reached.time_ms..=last_ms;
        }
        self.steps.len()
    }

    /// Computes the totals from the events.
    pub fn compute(&self, selection: &Selection<'_>, reserve: Reserve<'_>) -> Result<Packed> {
        let mut totals = Totals::new(ALL_DAYS, 1);
        for tokens in slices(selection.view, i64::MIN, SLICE_EVENTS)? {
            let mut timelines = Timelines::default();
            timelines.read(selection, &EventFilter { tokens, ..self.filter() }, &|name| self.step_of(name), reserve)?;
            timelines.each().for_each(|events| self.add(events, 1, &mut totals));
        }
        Ok(totals.pack())
    }

    /// Computes the change of the totals since a summary. Returns `None` if too many events have arrived.
    pub(super) fn changes(
        &self,
        selection: &Selection<'_>,
        since: &Since,
        reserve: Reserve<'_>,
    ) -> Result<Option<Totals>> {
        if selection.view.state().last_seq - since.seq > ARRIVED_EVENTS_MAX {
            return Ok(None);
        }
        let role = |event_type: &str| self.step_of(event_type);
        let mut totals = Totals::new(ALL_DAYS, 1);
        let mut add = |events: &[Event], sign: i128| self.add(events, sign, &mut totals);
        since.replace_timelines(selection, &self.filter(), &role, reserve, &mut add)?;

        let mut arrived = Timelines::default();
        arrived.read(selection, &EventFilter { seqs: since.seq + 1..=u64::MAX, ..self.filter() }, &role, reserve)?;
        let players: Vec<String> = arrived.ids().iter().filter(|id| !since.has_player(id)).cloned().collect();
        if !players.is_empty() {
            // A late event can be anywhere in a player's attempt, so all steps are read.
            let mut timelines = Timelines::default();
            timelines.read(selection, &EventFilter { players: Some(players), ..self.filter() }, &role, reserve)?;
            timelines.each().for_each(|events| since.replace_arrived(events, &mut add));
        }
        Ok(Some(totals))
    }

    /// Returns the players of each step in the totals.
    pub fn players(&self, totals: &Packed) -> Result<Vec<i64>> {
        // A player who reached a step reached all earlier ones, so only the last steps can lack a row.
        let mut players = Vec::new();
        totals.for_each(|_, _, measures| {
            players.push(measures[0] as i64);
            Ok(())
        })?;
        players.resize(self.steps.len(), 0);
        Ok(players)
    }
}
