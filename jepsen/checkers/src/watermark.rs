//! Tracks the lower bound of a value that never decreases.

use crate::history::Operation;

/// The increasing values that operations have proved, each with the position of its operation in the history.
#[derive(Default)]
pub(crate) struct Watermark(Vec<(u64, usize)>);

impl Watermark {
    /// Records that operation `at` proved `value`. Calls must follow the order of [`completions`].
    pub(crate) fn raise(&mut self, value: u64, at: usize) {
        if value > self.0.last().map_or(0, |last| last.0) {
            self.0.push((value, at));
        }
    }

    /// Returns the highest value above 0 that was proved before operation `at` began, and the proving operation.
    pub(crate) fn before(&self, history: &[Operation], at: usize) -> Option<(u64, usize)> {
        self.0[..self.0.partition_point(|(_, proof)| history[*proof].precedes(&history[at]))].last().copied()
    }
}

/// Returns the position and the output of each successful operation, sorted by end time.
pub(crate) fn completions(history: &[Operation]) -> Vec<(usize, &serde_json::Value)> {
    let mut all: Vec<_> = history.iter().enumerate().filter_map(|(at, call)| Some((at, call.output()?))).collect();
    all.sort_by_key(|(at, _)| history[*at].ended_ns);
    all
}
