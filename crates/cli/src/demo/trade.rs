//! The demo's trade and rank. They use a game of their own, so they do not affect the checks of the loaded data.

use galoo_client::{
    Client,
    game::{self, Committed, Game, Reason, json},
};

use super::{cluster::Cluster, reporter::Reporter};
use crate::Failure;

const GAME: &str = "arena";
const LEADERBOARD: &str = "richest";
const INVARIANT: &str = "gold";
/// The players and their initial gold.
const PLAYERS: [(&str, i64); 3] = [("ann", 10), ("bob", 100), ("cid", 55)];
/// The price of the sword, which takes the seller from the last rank to the first.
const PRICE: i64 = 50;

/// Creates the game, and trades and checks the results.
pub(super) async fn run(cluster: &Cluster, reporter: &mut Reporter) -> Result<(), Failure> {
    let client = Client::connect(&cluster.addresses()).await?;
    client.create_game(GAME, 2, 0).await?;
    let cell = "wallet:gold";
    cluster.command(&["invariant", "set", GAME, INVARIANT, "--cell", cell, "--floor", "0", "--conserved"]).await?;
    cluster.command(&["leaderboard", "create", GAME, LEADERBOARD, "--cell", cell, "--mode", "latest"]).await?;
    for (name, holds, found) in checks(&client.game(GAME)).await.map_err(anyhow::Error::new)? {
        reporter.proof(name, holds, &found)?;
    }
    Ok(())
}

/// Sells a sword in one transaction.
async fn sell(game: &Game, seller: &str, buyer: &str, price: i64, key: &str) -> game::Result<Committed> {
    let mut trade = game.transaction();
    trade.player(seller).increment("items", "sword", -1).floor(0).increment("wallet", "gold", price);
    trade.player(buyer).increment("items", "sword", 1).increment("wallet", "gold", -price);
    trade.player(buyer).event("bought", json!({"item": "sword", "price": price}));
    trade.commit_with_key(key).await
}

/// Returns whether the gold invariant rejected a transaction.
fn violates_invariant(result: game::Result<Committed>) -> game::Result<bool> {
    match result {
        Ok(_) => Ok(false),
        Err(game::Error::Rejected(rejected)) => {
            Ok(rejected.reason == Reason::InvariantViolated && rejected.invariant.as_deref() == Some(INVARIANT))
        }
        Err(error) => Err(error),
    }
}

/// Returns the name, the result and the description of each check.
async fn checks(game: &Game) -> game::Result<[(&'static str, bool, String); 3]> {
    let mut grant = game.transaction();
    grant.source().player("ann").put("items", "sword", 1);
    for (player, gold) in PLAYERS {
        grant.player(player).increment("wallet", "gold", gold);
    }
    grant.commit().await?;
    let board = game.leaderboard(LEADERBOARD);
    let before = board.rank("ann").await?.map_or(0, |entry| entry.rank);

    let first = sell(game, "ann", "bob", PRICE, "trade-1").await?;
    let repeat = sell(game, "ann", "bob", PRICE, "trade-1").await?;
    let stops_overdraft = violates_invariant(sell(game, "bob", "cid", 1_000, "trade-2").await)?;
    let mut mint = game.transaction();
    mint.player("cid").increment("wallet", "gold", 1_000);
    let stops_mint = violates_invariant(mint.commit().await)?;

    let ids = PLAYERS.map(|(player, _)| player);
    let players = game.get_many(&ids).await?;
    let events = game.scan().all().await?.len();
    let after = board.rank("ann").await?.map_or(0, |entry| entry.rank);
    let ranked = board.top(10).await?.total;
    let amounts = |family: &str, qualifier: &str| -> Vec<i64> {
        players.iter().map(|player| player.int(family, qualifier).unwrap_or(0)).collect()
    };
    let (gold, swords) = (amounts("wallet", "gold"), amounts("items", "sword"));
    let is_once = repeat.duplicate && repeat.version == first.version && events == 1;
    let total: i64 = gold.iter().sum();
    let granted: i64 = PLAYERS.iter().map(|(_, gold)| gold).sum();
    let verdict = |is_rejected: bool| if is_rejected { "rejected" } else { "accepted" };
    Ok([
        (
            "trade",
            is_once && gold == [60, 50, 55] && swords == [0, 1, 0],
            format!("ann sold bob a sword for {PRICE} gold in game {GAME}; sent twice with one key, {events} applied"),
        ),
        (
            "gold conserved",
            stops_overdraft && stops_mint && total == granted,
            format!(
                "{total} of {granted} gold; an overdraft was {}, and gold without a source was {}",
                verdict(stops_overdraft),
                verdict(stops_mint)
            ),
        ),
        (
            "rank",
            (before, after, ranked) == (3, 1, 3),
            format!(
                "the trade took ann from rank {before} to rank {after} of {ranked} on the leaderboard {LEADERBOARD}"
            ),
        ),
    ])
}
