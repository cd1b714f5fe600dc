//! Finds a player's best attempt at a funnel. Each mark is the condition of a step.

use datafusion::error::Result;

use super::{
    Analysis, MARKS_MAX,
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

    /// Returns the number of steps of the earliest attempt that gets furthest, and the index of each step's event.
    ///
    /// A later attempt never completes a step with an earlier event than an earlier attempt does. Each step therefore
    /// has a cursor that only advances, and the time is linear in the events, however many attempts there are.
    fn best_attempt(&self, events: &[Event]) -> (usize, [usize; MARKS_MAX]) {
        let mut cursors = [0; MARKS_MAX];
        let mut best = (0, cursors);
        for (start, first) in events.iter().enumerate().filter(|(_, event)| event.has(0)) {
            cursors[0] = start;
            let mut reached = 1;
            while reached < self.step_count {
                let from = cursors[reached].max(cursors[reached - 1] + 1);
                let Some(skipped) = events[from..].iter().position(|event| event.has(reached)) else {
                    // No later attempt finds this step either.
                    return if reached > best.0 { (reached, cursors) } else { best };
                };
                cursors[reached] = from + skipped;
                if events[from + skipped].time_ms - first.time_ms > self.within_ms {
                    break;
                }
                reached += 1;
            }
            if reached > best.0 {
                best = (reached, cursors);
            }
            if reached == self.step_count {
                break;
            }
        }
        best
    }
}

impl Analysis for Funnel {
    fn add_player(&self, events: &[Event], texts: &Texts, rows: &mut Rows) -> Result<()> {
        let (reached, indexes) = self.best_attempt(events);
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
