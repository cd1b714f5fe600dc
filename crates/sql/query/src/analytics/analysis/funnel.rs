//! Finds a player's best attempt at a funnel. Each mark is the condition of a step.

use datafusion::error::Result;

use galoo_storage::rollup::summary::funnel::best_attempt;

use super::{
    Analysis,
    rows::{Layout, Rows},
    settings::Settings,
    timelines::{Event, Texts},
};

/// A row for each step that the player reached, with the times since the first and since the previous step.
pub(super) const LAYOUT: Layout = Layout { texts: &[], ints: &["step"], floats: &["seconds", "step_seconds"] };

pub(super) struct Funnel {
    step_count: usize,
    within_ms: i64,
}

impl Funnel {
    pub(super) fn new(settings: &Settings, step_count: usize) -> Result<Self> {
        Ok(Self { step_count, within_ms: settings.within_ms()? })
    }
}

impl Analysis for Funnel {
    fn add_player(&self, events: &[Event], texts: &Texts, rows: &mut Rows) -> Result<()> {
        let (reached, indexes) =
            best_attempt(events, self.step_count, self.within_ms, Event::has, |event| event.time_ms);
        let seconds = |from: usize, to: usize| (events[to].time_ms - events[from].time_ms) as f64 / 1_000.0;
        let first = indexes[0];
        let mut previous = first;
        for (step, index) in (1..).zip(indexes.into_iter().take(reached)) {
            rows.push(texts.get(events[first].label), &[], &[step], &[seconds(first, index), seconds(previous, index)]);
            previous = index;
        }
        Ok(())
    }
}
