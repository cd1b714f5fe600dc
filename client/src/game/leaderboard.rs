//! Reads of leaderboards, and the removal of entries.

use std::time::Duration;

use galoo_proto::{
    admin::RemoveLeaderboardEntriesRequest,
    data::{
        LeaderboardEntry, ReadLeaderboardRequest,
        read_leaderboard_request::{Among, Around, Page, Query, Top, Write},
    },
};

use super::{Error, Game, Result, Value, non_empty, owned_names};

/// The type of the event that announces the final result of a period, if the leaderboard has end events. Its properties
/// are `leaderboard_name`, `leaderboard_start_ms` and `leaderboard_end_ms`.
pub const LEADERBOARD_PERIOD_ENDED: &str = galoo_proto::leaderboard::END_EVENT_TYPE;

/// A handle to a leaderboard. To submit a score, write the leaderboard's cell in a transaction.
///
/// ```no_run
/// # async fn example(game: galoo_client::game::Game) -> galoo_client::game::Result<()> {
/// for entry in game.leaderboard("weekly").top(10).await?.entries {
///     println!("{} {} {:?}", entry.rank, entry.player_id, entry.score);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Leaderboard {
    game: Game,
    name: String,
    at_ms: Option<i64>,
    partition: Option<String>,
    max_staleness: Duration,
    includes: Option<Write>,
}

/// A part of a leaderboard at one instant.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Standings {
    /// The requested entries, best first.
    pub entries: Vec<Entry>,
    /// The number of players on the leaderboard in this period, and in the partition if one is read.
    pub total: u64,
    /// The inclusive start of the period in Unix milliseconds, if the leaderboard has periods.
    pub period_start_ms: Option<i64>,
    /// The exclusive end of the period in Unix milliseconds, if the leaderboard has periods.
    pub period_end_ms: Option<i64>,
    /// Continues [`Leaderboard::entries`]. `None` after the last page, and for other reads.
    pub cursor: Option<String>,
    /// Whether the period's end event has been stored, if the leaderboard has end events.
    pub finalized: Option<bool>,
}

/// A player's position on a leaderboard.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Entry {
    /// The rank, starting at 1. No two entries of a partition have the same rank.
    pub rank: u64,
    /// The player.
    pub player_id: String,
    /// An integer or a float.
    pub score: Value,
    /// When the player reached the score, in Unix milliseconds.
    pub achieved_ms: i64,
    /// The partition, if the leaderboard is partitioned.
    pub partition: Option<String>,
    /// The value that the leaderboard's metadata cell had when the score was written.
    pub metadata: Option<Value>,
}

impl Game {
    /// Returns a handle to the current period of a leaderboard, without checking that the leaderboard exists.
    pub fn leaderboard(&self, name: &str) -> Leaderboard {
        Leaderboard {
            game: self.clone(),
            name: name.to_owned(),
            at_ms: None,
            partition: None,
            max_staleness: Duration::ZERO,
            includes: None,
        }
    }
}

impl Leaderboard {
    /// Selects the period that contains a time in Unix milliseconds.
    pub fn at_ms(self, time_ms: i64) -> Self {
        Self { at_ms: Some(time_ms), ..self }
    }

    /// Selects a partition. An integer is named by its decimal digits.
    ///
    /// A partitioned leaderboard needs one, except for [`Self::entries`] and removals, which then cover all partitions.
    /// If the partition is the value of a cell, [`Self::rank`] and [`Self::around`] default to the player's own.
    pub fn partition(self, partition: &str) -> Self {
        Self { partition: Some(partition.to_owned()), ..self }
    }

    /// Accepts standings of up to this age, at most a minute. Such reads usually share an earlier snapshot, which costs
    /// no message between nodes.
    pub fn max_staleness(self, max_staleness: Duration) -> Self {
        Self { max_staleness, ..self }
    }

    /// With [`Self::max_staleness`], accepts only standings that reflect the write to a player that returned `version`.
    pub fn including(self, player_id: &str, version: u64) -> Self {
        Self { includes: Some(Write { player_id: player_id.to_owned(), version }), ..self }
    }

    /// Reads the best 1 to 1,000 entries.
    pub async fn top(&self, limit: u32) -> Result<Standings> {
        self.page(0, limit).await
    }

    /// Reads 1 to 1,000 entries after skipping the best `offset`, which is at most 10,000.
    pub async fn page(&self, offset: u32, limit: u32) -> Result<Standings> {
        self.read(Query::Top(Top { limit, offset })).await
    }

    /// Reads a page of 1 to 1,000 of all entries, ordered by partition and rank. `cursor` is the [`Standings::cursor`]
    /// of the previous page, or `None` for the first.
    ///
    /// Each page is read at its own instant, so an entry whose score changes meanwhile can be missed or repeated.
    pub async fn entries(&self, limit: u32, cursor: Option<&str>) -> Result<Standings> {
        self.read(Query::Page(Page { limit, cursor: cursor.unwrap_or_default().to_owned() })).await
    }

    /// Reads a player's entry, or `None` if the player has none.
    pub async fn rank(&self, player_id: &str) -> Result<Option<Entry>> {
        Ok(self.around(player_id, 0, 0).await?.entries.pop())
    }

    /// Reads a player's entry with up to 100 neighbours on each side. There are no entries if the player has none.
    pub async fn around(&self, player_id: &str, before: u32, after: u32) -> Result<Standings> {
        self.read(Query::Around(Around { player_id: player_id.to_owned(), before, after })).await
    }

    /// Ranks 1 to 1,000 players among themselves. Players without an entry are omitted.
    pub async fn among(&self, player_ids: &[impl AsRef<str>]) -> Result<Standings> {
        self.read(Query::Among(Among { player_ids: owned_names(player_ids) })).await
    }

    /// Removes a player from the selected period and partition.
    ///
    /// Returns the number of removed entries, which omits those that an interrupted attempt removed. The player's cells
    /// remain, and a later write of the score starts a new entry in the current period.
    pub async fn remove(&self, player_id: &str) -> Result<u64> {
        self.remove_entries(player_id, false).await
    }

    /// Like [`Self::remove`], for every retained period. Not allowed with [`Self::at_ms`].
    pub async fn remove_from_all_periods(&self, player_id: &str) -> Result<u64> {
        self.remove_entries(player_id, true).await
    }

    async fn remove_entries(&self, player_id: &str, all_periods: bool) -> Result<u64> {
        let client = &self.game.client;
        let request = RemoveLeaderboardEntriesRequest {
            game: self.game.name().to_owned(),
            leaderboard: self.name.clone(),
            player_id: player_id.to_owned(),
            at_ms: self.at_ms,
            all_periods,
            partition: self.partition.clone(),
        };
        let pending = client
            .call_admin(&request, |mut admin, request| async move { admin.remove_leaderboard_entries(request).await });
        Ok(pending.await.map_err(Error::of_idempotent_write)?.removed)
    }

    async fn read(&self, query: Query) -> Result<Standings> {
        let request = ReadLeaderboardRequest {
            game: self.game.name().to_owned(),
            leaderboard: self.name.clone(),
            at_ms: self.at_ms,
            query: Some(query),
            max_staleness_ms: self.max_staleness.as_millis().try_into().unwrap_or(u64::MAX),
            includes: self.includes.clone(),
            partition: self.partition.clone(),
        };
        let response = self.game.client.read_leaderboard(request).await?;
        let entry = |entry: LeaderboardEntry| Entry {
            rank: entry.rank,
            player_id: entry.player_id,
            score: entry.score.map_or(Value::Null, Value::from_proto),
            achieved_ms: entry.achieved_ms,
            partition: entry.partition,
            metadata: entry.metadata.map(Value::from_proto),
        };
        Ok(Standings {
            entries: response.entries.into_iter().map(entry).collect(),
            total: response.total,
            period_start_ms: response.period_start_ms,
            period_end_ms: response.period_end_ms,
            cursor: non_empty(response.next_cursor),
            finalized: response.finalized,
        })
    }
}
