//! The funnel of the game metrics: the players who reached each step in their first attempt.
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

/// The options of a funnel.
#[derive(Clone, Debug)]
pub struct Funnel {
    /// The distinct event types of the steps, in order.
    pub steps: Vec<String>,
    /// If set, every step must follow within this time of the player's first event of the first step.
    pub window_ms: Option<i64>,
}

impl Funnel {
    fn step_of(&self, event_type: &str) -> Option<u32> {
        self.steps.iter().position(|step| step == event_type).map(|step| step as u32)
    }

    fn filter(&self) -> EventFilter {
        EventFilter { event_types: Some(self.steps.clone()), ..EventFilter::default() }
    }

    /// Adds one player to the totals if `sign` is 1, and subtracts the player if it is -1. A step counts at or after
    /// the time at which the player reached the previous one.
    fn add(&self, events: &[Event], sign: i128, totals: &mut Totals) {
        let mut allowed_ms = i64::MIN..=i64::MAX;
        for step in 0..self.steps.len() as u32 {
            let reached = events.iter().find(|event| event.role == step && allowed_ms.contains(&event.time_ms));
            let Some(reached) = reached else { break };
            let window_ms = self.window_ms.filter(|_| step == 0);
            let last_ms = window_ms.map_or(*allowed_ms.end(), |window_ms| reached.time_ms.saturating_add(window_ms));
            allowed_ms = reached.time_ms..=last_ms;
            totals.add(0, &step.to_be_bytes(), &[(0, sign)]);
        }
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
