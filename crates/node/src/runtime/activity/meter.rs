//! Counts operations per shard and estimates the busiest players, in bounded memory.
//!
//! Shard counts are exact. Players are sampled, and each interval keeps a Misra-Gries summary of its samples, which
//! undercounts a player by at most one in [`PLAYERS_MAX`] of the interval's operations.

use std::collections::{BTreeMap, HashMap};

use galoo_proto::{GameId, ShardId};

pub(super) const INTERVAL_MS: u64 = 10_000;
/// The intervals for which shard counts are kept: 15 minutes.
pub(super) const INTERVALS: u32 = 90;
/// The intervals for which players are kept: one minute.
pub(super) const PLAYER_INTERVALS: u64 = 6;
/// One in this many operations is attributed to its player.
pub(super) const SAMPLE_ONE_IN: usize = 16;
/// Maximum players per interval.
const PLAYERS_MAX: usize = 1_024;

/// The counts of one node. An interval's number is its start time divided by [`INTERVAL_MS`].
#[derive(Default)]
pub(super) struct Meter {
    pub(super) shards: BTreeMap<u64, HashMap<ShardId, u64>>,
    samples: BTreeMap<u64, HashMap<(GameId, String), u64>>,
}

impl Meter {
    /// Removes the intervals that are too old at the interval `now`, or that follow it because the clock was corrected.
    pub(super) fn expire(&mut self, now: u64) {
        self.shards.retain(|at, _| now.checked_sub(*at).is_some_and(|age| age < INTERVALS.into()));
        self.samples.retain(|at, _| now.checked_sub(*at).is_some_and(|age| age < PLAYER_INTERVALS));
    }

    pub(super) fn count(&mut self, now: u64, shard: ShardId, operations: u64) {
        *self.shards.entry(now).or_default().entry(shard).or_default() += operations;
    }

    pub(super) fn sample(&mut self, now: u64, game: GameId, player: &str) {
        let players = self.samples.entry(now).or_default();
        *players.entry((game, player.to_owned())).or_default() += 1;
        if players.len() > PLAYERS_MAX {
            players.retain(|_, samples| {
                *samples -= 1;
                *samples > 0
            });
        }
    }

    /// Returns the estimated operations of each sampled player.
    pub(super) fn players(&self) -> HashMap<(GameId, String), u64> {
        let mut all = HashMap::new();
        for (player, samples) in self.samples.values().flatten() {
            *all.entry(player.clone()).or_default() += samples * SAMPLE_ONE_IN as u64;
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_player_is_found_among_many_in_bounded_memory() {
        let mut meter = Meter::default();
        for index in 0..50_000 {
            meter.sample(7, GameId(1), &if index % 50 == 49 { "hot".to_owned() } else { index.to_string() });
        }
        let players = meter.players();
        assert!(players.len() <= PLAYERS_MAX);
        assert!((950..=1_000).contains(&(players[&(GameId(1), "hot".to_owned())] / SAMPLE_ONE_IN as u64)));
    }

    #[test]
    fn old_and_future_intervals_expire() {
        let mut meter = Meter::default();
        for at in [10, 11, 94, 95, 100, 101] {
            meter.count(at, ShardId(2), 1);
            meter.sample(at, GameId(1), "p");
        }
        meter.expire(100);
        assert_eq!(meter.shards.keys().copied().collect::<Vec<_>>(), [11, 94, 95, 100]);
        assert_eq!(meter.samples.keys().copied().collect::<Vec<_>>(), [95, 100]);
    }
}
