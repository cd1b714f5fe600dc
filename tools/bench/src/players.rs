//! The numbered players of a benchmark's game: their ids, their shards, and bulk writes of one integer cell.

use std::{collections::BTreeMap, ops::Range};

use anyhow::{Context, anyhow};
use futures::{StreamExt, TryStreamExt, stream};
use galoo_client::Client;
use galoo_proto::{
    Token,
    data::TransactRequest,
    limits::TRANSACTION_PLAYERS_MAX,
    value::{Mutation, PlayerWrite, Value, mutation::Change, value::Kind},
};

/// Transactions in flight during a bulk write.
const WRITES_IN_FLIGHT: usize = 32;

/// The family and qualifier of a cell.
#[derive(Clone, Copy)]
pub struct CellName(pub &'static str, pub &'static str);

impl CellName {
    /// Returns a mutation of this cell.
    pub fn mutation(self, change: Change) -> Mutation {
        Mutation { family: self.0.into(), qualifier: self.1.into(), change: Some(change), ..Default::default() }
    }
}

/// Returns the id of a player.
pub fn player_id(player: usize) -> String {
    format!("player-{player}")
}

/// An existing game, with the shards that it had when it was opened.
pub struct Players {
    /// The client for bulk writes and reads.
    pub client: Client,
    /// The game's name.
    pub game: String,
    /// The first token of each shard.
    starts: Vec<u64>,
}

impl Players {
    /// Connects to `addrs`, a comma-separated list, and reads the game's shards.
    pub async fn open(addrs: &str, game: &str) -> anyhow::Result<Self> {
        let client = Client::connect(addrs).await?;
        let found = client.topology().await?.games.into_iter().find(|found| found.name == game);
        let shards = found.with_context(|| format!("game {game} does not exist"))?.shards;
        Ok(Self { client, game: game.to_owned(), starts: shards.iter().map(|shard| shard.start).collect() })
    }

    /// Returns a number that two players share exactly if they are in the same shard.
    pub fn shard(&self, player: usize) -> usize {
        let token = Token::of(&player_id(player));
        self.starts.iter().filter(|start| **start <= token.0).count()
    }

    /// Sets a cell of each player to `value(player)`, in transactions of one shard each.
    pub async fn put(&self, players: Range<usize>, cell: CellName, value: impl Fn(usize) -> i64) -> anyhow::Result<()> {
        let mut by_shard: BTreeMap<usize, Vec<PlayerWrite>> = BTreeMap::new();
        for player in players {
            let put = cell.mutation(Change::Put(Value { kind: Some(Kind::Int(value(player))) }));
            let write = PlayerWrite { player_id: player_id(player), mutations: vec![put], ..Default::default() };
            by_shard.entry(self.shard(player)).or_default().push(write);
        }
        let batches: Vec<Vec<PlayerWrite>> =
            by_shard.values().flat_map(|writes| writes.chunks(TRANSACTION_PLAYERS_MAX)).map(<[_]>::to_vec).collect();
        let commits = stream::iter(batches).map(|writes| self.commit(writes));
        commits.buffer_unordered(WRITES_IN_FLIGHT).try_collect::<Vec<()>>().await?;
        Ok(())
    }

    async fn commit(&self, writes: Vec<PlayerWrite>) -> anyhow::Result<()> {
        let request = TransactRequest { game: self.game.clone(), writes, ..Default::default() };
        self.client.transact(request).await?.map_err(|rejection| anyhow!("write rejected: {}", rejection.detail))?;
        Ok(())
    }
}
