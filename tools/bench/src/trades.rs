//! Measures trades of gold between random players, and checks every balance afterwards.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    time::SystemTime,
};

use anyhow::{anyhow, ensure};
use clap::{Args, ValueEnum};
use galoo_cli::load_loop::{Load, closed_loop};
use galoo_client::{Client, random_key};
use galoo_proto::{
    data::{MutateRequest, TransactRequest},
    value::{Event, Mutation, PlayerWrite, mutation::Change},
};
use serde_json::json;

use crate::players::{CellName, Players, player_id};

const GOLD: CellName = CellName("wallet", "gold");
/// The cell of [`Operation::Write`], which must not change the sum of gold.
const XP: CellName = CellName("stats", "xp");
/// Each player's first balance. It is large enough that no trade is rejected.
const INITIAL_GOLD: i64 = 1_000_000_000;
const PRICE_MAX: i64 = 100;

/// The request that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    /// A trade between any two players
    Trade,
    /// A trade between players of different shards
    TwoShardTrade,
    /// An increment of one player's cell, as a baseline
    Write,
}

/// Arguments of the trade benchmark.
#[derive(Args, Clone, Debug)]
pub struct Trades {
    /// Comma-separated gRPC addresses; each of the `--connections` clients connects to all of them
    #[arg(long)]
    addrs: String,
    /// An existing game; the players' wallet:gold cells are overwritten
    #[arg(long)]
    game: String,
    /// Number of players
    #[arg(long, default_value_t = 10_000)]
    players: usize,
    /// The request to measure
    #[arg(long, value_enum, default_value = "trade")]
    operation: Operation,
    /// Append one event for each player of a trade
    #[arg(long)]
    events: bool,
    /// Give each trade an idempotency key
    #[arg(long)]
    keys: bool,
    #[command(flatten)]
    load: Load,
}

/// The state that the workers share.
struct Market {
    args: Trades,
    event_time_ms: i64,
    /// The shard of each player.
    shards: Vec<usize>,
    /// The balance of each player after the acknowledged trades.
    balances: Vec<AtomicI64>,
    failed: AtomicU64,
}

impl Market {
    async fn call(&self, client: &Client) -> anyhow::Result<()> {
        let (buyer, seller) = pair(&self.shards, self.args.operation == Operation::TwoShardTrade);
        let (game, price) = (self.args.game.clone(), rand::random_range(1..=PRICE_MAX));
        if self.args.operation == Operation::Write {
            let mutations = vec![XP.mutation(Change::Increment(price))];
            let request = MutateRequest { game, player_id: player_id(buyer), mutations, ..Default::default() };
            client.mutate(request).await?.map_err(|rejection| anyhow!("write rejected: {}", rejection.detail))?;
            return Ok(());
        }
        let writes = vec![self.write(buyer, -price), self.write(seller, price)];
        let idempotency_key = if self.args.keys { random_key() } else { String::new() };
        let request = TransactRequest { game, writes, idempotency_key, ..Default::default() };
        client.transact(request).await?.map_err(|rejection| anyhow!("trade rejected: {}", rejection.detail))?;
        self.balances[buyer].fetch_sub(price, Relaxed);
        self.balances[seller].fetch_add(price, Relaxed);
        Ok(())
    }

    /// Returns one player's half of a trade.
    fn write(&self, player: usize, gold: i64) -> PlayerWrite {
        let event = || Event {
            player_id: player_id(player),
            event_time_ms: self.event_time_ms,
            event_type: "trade".to_owned(),
            properties: format!(r#"{{"gold":{gold}}}"#),
            ..Default::default()
        };
        PlayerWrite {
            player_id: player_id(player),
            mutations: vec![Mutation { floor: Some(0), ..GOLD.mutation(Change::Increment(gold)) }],
            events: self.args.events.then(event).into_iter().collect(),
            ..Default::default()
        }
    }
}

/// Draws two different players, of different shards if `crosses_shards`. Such a pair must exist.
fn pair(shards: &[usize], crosses_shards: bool) -> (usize, usize) {
    loop {
        let (buyer, seller) = (rand::random_range(0..shards.len()), rand::random_range(0..shards.len()));
        if buyer != seller && (!crosses_shards || shards[buyer] != shards[seller]) {
            return (buyer, seller);
        }
    }
}

/// Checks that gold is conserved. Without failed trades, whose outcome may be unknown, also checks each balance.
fn check(found: &[i64], expected: &[i64], failed: u64) -> anyhow::Result<()> {
    let (sum, expected_sum) = (found.iter().sum::<i64>(), expected.iter().sum::<i64>());
    ensure!(sum == expected_sum, "gold is not conserved: the sum is {sum}, expected {expected_sum}");
    if failed == 0 {
        for (player, (found, expected)) in found.iter().zip(expected).enumerate() {
            ensure!(found == expected, "{} has {found} gold, expected {expected}", player_id(player));
        }
    }
    Ok(())
}

/// Runs the benchmark. Failed calls, including those of the warm-up, are counted and subtracted from the rate.
pub async fn run(args: Trades) -> anyhow::Result<serde_json::Value> {
    let (load, count) = (args.load, args.players);
    ensure!(count >= 2, "--players is {count}; a trade needs at least 2");
    let players = Players::open(&args.addrs, &args.game).await?;
    let shards: Vec<usize> = (0..count).map(|player| players.shard(player)).collect();
    let has_two_shards = shards.iter().any(|shard| *shard != shards[0]);
    ensure!(has_two_shards || args.operation != Operation::TwoShardTrade, "all players are in one shard");
    players.put(0..count, GOLD, |_| INITIAL_GOLD).await?;
    let mut clients = Vec::new();
    for _ in 0..load.connections.max(1) {
        clients.push(Client::connect(&args.addrs).await?);
    }
    let balances = (0..count).map(|_| AtomicI64::new(INITIAL_GOLD)).collect();
    let event_time_ms = i64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_millis())?;
    let market = Arc::new(Market { args, event_time_ms, shards, balances, failed: AtomicU64::new(0) });
    let shared = Arc::clone(&market);
    let report = closed_loop(load, move |worker, _| {
        let (market, client) = (Arc::clone(&shared), clients[worker % clients.len()].clone());
        async move {
            if let Err(error) = market.call(&client).await
                && market.failed.fetch_add(1, Relaxed) == 0
            {
                eprintln!("first failed call: {error:#}");
            }
            anyhow::Ok(())
        }
    })
    .await?;
    let failed = market.failed.load(Relaxed);
    let expected: Vec<i64> = market.balances.iter().map(|balance| balance.load(Relaxed)).collect();
    check(&players.get(count, GOLD).await?, &expected, failed)?;
    let rate = report.calls.saturating_sub(failed) as f64 / report.seconds;
    Ok(json!({"calls_per_second": rate, "p50_ms": report.p50_ms, "p99_ms": report.p99_ms, "failed": failed}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_distinct_and_cross_shards_on_request() {
        for _ in 0..100 {
            assert!(matches!(pair(&[1, 1], false), (0, 1) | (1, 0)));
            assert!(matches!(pair(&[1, 1, 2], true), (0 | 1, 2) | (2, 0 | 1)));
        }
    }

    #[test]
    fn the_check_finds_half_a_trade_and_a_lost_trade() {
        assert!(check(&[7, 13], &[7, 13], 0).is_ok());
        assert!(check(&[7, 10], &[7, 13], 1).is_err());
        assert!(check(&[10, 10], &[7, 13], 0).is_err());
        assert!(check(&[7, 13], &[10, 10], 1).is_ok(), "a failed trade may have committed");
    }
}
