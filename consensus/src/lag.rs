//! Decides how much log a leader retains for lagging voters.
//!
//! The leader retains the log for a voter whose lag is within limits on entries and bytes, so that the voter can catch
//! up without a snapshot. It does not for a voter further behind, or a dead node would fill the disks of the others.
//! There are two exceptions, which end when the voter catches up, stalls or reaches a time limit:
//!
//! - A voter that has just installed a snapshot. Otherwise the log could be truncated past each snapshot during its
//!   transfer, and the voter would never catch up.
//! - Every voter of a new leader, which does not know their progress yet.

use std::collections::{BTreeMap, VecDeque};

use crate::snapshot::Limits;

/// The bytes of entries between two samples of the log's size.
const SAMPLE_INTERVAL_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(crate) struct LagTracker {
    /// Bytes appended since the process started.
    bytes: u64,
    /// `(log index, bytes)`, recorded every [`SAMPLE_INTERVAL_BYTES`].
    samples: VecDeque<(u64, u64)>,
    /// The voters for which the lag limits are suspended.
    exempt: BTreeMap<u64, LaggingVoter>,
    /// The entries up to this index are retained for no voter.
    pub(crate) released_index: u64,
}

struct LaggingVoter {
    since: u64,
    matched: u64,
    moved_at: u64,
}

impl LagTracker {
    /// Records that `bytes` of entries were appended, ending at `index`.
    pub(crate) fn appended(&mut self, index: u64, bytes: u64) {
        self.bytes += bytes;
        if self.samples.back().is_none_or(|(_, at)| self.bytes - at >= SAMPLE_INTERVAL_BYTES) {
            self.samples.push_back((index, self.bytes));
        }
    }

    /// Drops the samples that are obsolete once the log is truncated up to `index`.
    pub(crate) fn truncate_log(&mut self, index: u64) {
        // Keep the last sample at or below `index`, because `bytes_after` measures from it.
        while self.samples.get(1).is_some_and(|(sampled_index, _)| *sampled_index <= index) {
            self.samples.pop_front();
        }
    }

    /// Returns the bytes appended after `index`, accurate to [`SAMPLE_INTERVAL_BYTES`].
    fn bytes_after(&self, index: u64) -> u64 {
        let sample_count = self.samples.partition_point(|(sampled_index, _)| *sampled_index <= index);
        self.bytes - sample_count.checked_sub(1).map_or(0, |sample| self.samples[sample].1)
    }

    /// Exempts a voter from the lag limits for as long as it makes progress.
    pub(crate) fn exempt_voter(&mut self, voter: u64, matched: u64, now: u64) {
        self.exempt.insert(voter, LaggingVoter { since: now, matched, moved_at: now });
    }

    /// Updates the progress of exempt voters and ends the exemptions that are complete or expired. Called once per
    /// tick.
    pub(crate) fn observe(&mut self, matched: &[(u64, u64)], last: u64, now: u64, limits: &Limits) {
        self.exempt.retain(|voter, wait| {
            let Some((_, matched)) = matched.iter().find(|(other, _)| other == voter) else { return false };
            if *matched > wait.matched {
                (wait.matched, wait.moved_at) = (*matched, now);
            }

            let idle = now - wait.moved_at > limits.idle_ticks_max || now - wait.since > limits.offer_ticks_max;
            *matched < last && !idle
        });
    }

    /// Ends all exemptions from the lag limits.
    pub(crate) fn clear_exemptions(&mut self) {
        self.exempt.clear();
    }

    /// Returns the highest index that can be truncated without hurting a voter that is within the limits or exempt.
    pub(crate) fn truncation_limit(&self, matched: &[(u64, u64)], start: u64, last: u64, limits: &Limits) -> u64 {
        let retained = matched.iter().filter(|(voter, matched)| {
            // A voter that has not responded yet has `matched` 0. Measure its lag from the start of the log.
            let matched = (*matched).max(start);
            let near =
                last - matched.min(last) <= limits.lag_entries_max && self.bytes_after(matched) <= limits.lag_bytes_max;
            near || self.exempt.contains_key(voter)
        });
        retained.map(|(_, matched)| *matched).min().unwrap_or(last).max(self.released_index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        lag_entries_max: 10,
        lag_bytes_max: 4 << 20,
        idle_ticks_max: 5,
        offer_ticks_max: 20,
        resend_ticks: 2,
        hibernate_ticks: u64::MAX,
    };

    #[test]
    fn log_is_retained_for_a_voter_within_the_entry_and_byte_limits() {
        let mut lag = LagTracker::default();
        assert_eq!(lag.truncation_limit(&[(1, 100), (2, 90)], 50, 100, &LIMITS), 90);
        assert_eq!(lag.truncation_limit(&[(1, 100), (2, 89)], 50, 100, &LIMITS), 100);
        let released = LagTracker { released_index: 95, ..LagTracker::default() };
        assert_eq!(released.truncation_limit(&[(1, 100), (2, 90)], 50, 100, &LIMITS), 95);
        for index in 91..=100 {
            lag.appended(index, 1 << 20);
        }
        assert_eq!(lag.truncation_limit(&[(1, 100), (2, 96)], 50, 100, &LIMITS), 96);
        assert_eq!(lag.truncation_limit(&[(1, 100), (2, 95)], 50, 100, &LIMITS), 100);
        lag.truncate_log(95);
        assert_eq!(lag.truncation_limit(&[(1, 100), (2, 96)], 95, 100, &LIMITS), 96);
    }

    #[test]
    fn a_voter_that_never_responded_lags_by_the_length_of_the_log() {
        let lag = LagTracker::default();
        assert_eq!(lag.truncation_limit(&[(1, 100), (2, 0)], 90, 100, &LIMITS), 0, "nothing is truncated");
        assert_eq!(lag.truncation_limit(&[(1, 100), (2, 0)], 89, 100, &LIMITS), 100);
    }

    #[test]
    fn a_lag_exemption_ends_when_the_voter_stalls_or_times_out() {
        let mut lag = LagTracker::default();
        lag.exempt_voter(2, 10, 0);
        let truncation_limit =
            |lag: &LagTracker, matched| lag.truncation_limit(&[(1, 1000), (2, matched)], 0, 1000, &LIMITS);
        for now in 1..=20 {
            lag.observe(&[(1, 1000), (2, 10 + now)], 1000, now, &LIMITS);
            assert_eq!(truncation_limit(&lag, 10 + now), 10 + now);
        }
        lag.observe(&[(1, 1000), (2, 31)], 1000, 21, &LIMITS);
        assert_eq!(truncation_limit(&lag, 31), 1000, "the exemption has timed out");
        lag.exempt_voter(2, 31, 21);
        lag.observe(&[(1, 1000), (2, 31)], 1000, 27, &LIMITS);
        assert_eq!(truncation_limit(&lag, 31), 1000, "the voter has stalled");
    }
}
