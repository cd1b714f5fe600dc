//! Fills a leaderboard and measures reads of random players' ranks, each of which is compared with a sorted list.

use std::{cmp::Reverse, sync::Arc, time::Instant};

use anyhow::ensure;
use clap::Args;
use galoo_cli::load_loop::{Load, closed_loop};
use galoo_proto::data::{
    ReadLeaderboardRequest,
    read_leaderboard_request::{Around, Query},
};
use serde_json::json;

use crate::players::{CellName, Players, player_id};

const SCORE: CellName = CellName("stats", "score");
/// Players written between two checks of `--fill-seconds`.
const FILL_STEP: usize = 20_000;

/// Arguments of the rank benchmark.
#[derive(Args, Clone, Debug)]
pub struct Ranks {
    /// Comma-separated gRPC addresses
    #[arg(long)]
    addrs: String,
    /// An existing game without players
    #[arg(long)]
    game: String,
    /// An existing descending leaderboard over stats:score
    #[arg(long)]
    leaderboard: String,
    /// Number of players to write
    #[arg(long, default_value_t = 1_000_000)]
    players: u32,
    /// Stop writing players after this time, and measure with those written so far
    #[arg(long, default_value_t = 3_600.0)]
    fill_seconds: f64,
    /// Number of measurements
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    #[command(flatten)]
    load: Load,
}

/// Returns a player's score. An odd multiplier permutes 32-bit numbers, so scores are scattered and never tie.
fn score(player: usize) -> i64 {
    i64::from((player as u32).wrapping_mul(0x9e37_79b1))
}

/// Returns the ranks of the first `count` players.
fn expected_ranks(count: usize) -> Vec<u64> {
    let mut best_first: Vec<usize> = (0..count).collect();
    best_first.sort_unstable_by_key(|player| Reverse(score(*player)));
    let mut ranks = vec![0; count];
    for (rank, player) in (1..).zip(best_first) {
        ranks[player] = rank;
    }
    ranks
}

/// Reads the rank of a random player, and fails if it is wrong.
async fn read_rank(players: &Players, leaderboard: String, ranks: &[u64]) -> anyhow::Result<()> {
    let player = rand::random_range(0..ranks.len());
    let query = Some(Query::Around(Around { player_id: player_id(player), before: 0, after: 0 }));
    let request =
        ReadLeaderboardRequest { game: players.game.clone(), leaderboard, at_ms: None, query, ..Default::default() };
    let response = players.client.read_leaderboard(request).await?;
    let found = (response.entries.first().map(|entry| entry.rank), response.total);
    let expected = (Some(ranks[player]), ranks.len() as u64);
    ensure!(found == expected, "the rank and total of {} are {found:?}, expected {expected:?}", player_id(player));
    Ok(())
}

/// Runs the benchmark. The report has the number of players that were written, and the latencies of each round.
pub async fn run(args: Ranks) -> anyhow::Result<serde_json::Value> {
    let players = Arc::new(Players::open(&args.addrs, &args.game).await?);
    let (started, wanted, mut count) = (Instant::now(), args.players as usize, 0);
    while count < wanted && started.elapsed().as_secs_f64() < args.fill_seconds {
        let end = wanted.min(count + FILL_STEP);
        players.put(count..end, SCORE, score).await?;
        count = end;
    }
    ensure!(count > 0, "--players and --fill-seconds must be greater than 0");
    let scores_per_second = count as f64 / started.elapsed().as_secs_f64();
    let ranks = Arc::new(expected_ranks(count));
    let leaderboard = args.leaderboard;
    let read = move |_: usize, _: u64| {
        let (players, leaderboard, ranks) = (Arc::clone(&players), leaderboard.clone(), Arc::clone(&ranks));
        async move { read_rank(&players, leaderboard, &ranks).await }
    };
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        rounds.push(closed_loop(args.load, read.clone()).await?);
    }
    Ok(json!({"players": count, "scores_per_second": scores_per_second, "rounds": rounds}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rank_is_one_more_than_the_number_of_better_scores() {
        for (player, rank) in expected_ranks(100).into_iter().enumerate() {
            assert_eq!(rank, 1 + (0..100).filter(|other| score(*other) > score(player)).count() as u64);
        }
    }
}
