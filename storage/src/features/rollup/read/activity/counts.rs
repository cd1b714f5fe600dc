//! Player counts by day. Each player contributes independently, so counts add up over players and shards.

use std::collections::BTreeMap;

use crate::rollup::summary::{
    days::{NEW_PLAYERS, PLAYERS, RETAINED, WINDOWS},
    totals::Totals,
};

/// The days after a player's first day on which retention is measured.
pub const RETENTION_DAYS: [i64; 5] = [1, 3, 7, 14, 28];

/// The lengths in days of the windows in which distinct players are counted.
pub(in crate::features::rollup) const WINDOW_DAYS: [i64; 2] = [7, 30];

/// The player counts of one UTC day.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DayCounts {
    /// The players with an event on this day.
    pub active: i64,
    /// The players whose first active day this is.
    pub new: i64,
    /// The change from the previous day in the number of players active in the last 7 and 30 days.
    pub window_changes: [i64; 2],
    /// The new players who are active again after each of [`RETENTION_DAYS`].
    pub retained: [i64; 5],
}

/// The counts of all days, keyed by days since 1970-01-01. A day that is absent has only zeros.
#[derive(Clone, Debug, Default)]
pub struct Counts(BTreeMap<i64, DayCounts>);

impl Counts {
    /// Returns the days in ascending order.
    pub fn days(&self) -> impl Iterator<Item = (i64, &DayCounts)> {
        self.0.iter().map(|(day, counts)| (*day, counts))
    }

    /// Converts the totals of a summary, which have the players in each window instead of their changes.
    pub(super) fn of_summary(totals: &Totals) -> Self {
        let mut days = BTreeMap::<i64, DayCounts>::new();
        for (day, _, measures) in totals.rows() {
            let counts = days.entry(day).or_default();
            counts.active += measures[PLAYERS] as i64;
            counts.new += measures[NEW_PLAYERS] as i64;
            for (retained, measure) in counts.retained.iter_mut().zip(&measures[RETAINED..]) {
                *retained += *measure as i64;
            }
            for (window, players) in measures[WINDOWS..RETAINED].iter().enumerate() {
                days.entry(day).or_default().window_changes[window] += *players as i64;
                days.entry(day + 1).or_default().window_changes[window] -= *players as i64;
            }
        }
        Self(days)
    }

    /// Adds a player who is active on `days`, which must be ascending and distinct.
    pub(super) fn add(&mut self, days: &[i64]) {
        self.change(days, 1);
    }

    /// Reverts [`Self::add`].
    pub(super) fn remove(&mut self, days: &[i64]) {
        self.change(days, -1);
    }

    fn change(&mut self, days: &[i64], by: i64) {
        let Some(&first) = days.first() else { return };
        let cohort = self.0.entry(first).or_default();
        cohort.new += by;
        for (retained, after) in cohort.retained.iter_mut().zip(RETENTION_DAYS) {
            if days.binary_search(&(first + after)).is_ok() {
                *retained += by;
            }
        }
        for day in days {
            self.0.entry(*day).or_default().active += by;
        }
        for (window, length) in WINDOW_DAYS.into_iter().enumerate() {
            // A player enters the window on an active day, and leaves it after `length` days without another one.
            for run in days.chunk_by(|day, next| next - day <= length) {
                self.0.entry(run[0]).or_default().window_changes[window] += by;
                self.0.entry(run[run.len() - 1] + length).or_default().window_changes[window] -= by;
            }
        }
    }

    /// Returns the approximate memory usage in bytes. The nodes of a B-tree are at least half full.
    pub(super) fn memory_bytes(&self) -> usize {
        2 * self.0.len() * size_of::<(i64, DayCounts)>()
    }
}
