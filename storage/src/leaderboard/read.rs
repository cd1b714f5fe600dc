//! The leaderboards of a game in a read snapshot: their definitions, their periods, and the reads of the data API.

use std::{collections::BTreeSet, sync::Arc};

use galoo_proto::{
    Hlc,
    data::{PlayerScore, ReadLeaderboardRequest, ReadLeaderboardResponse, read_leaderboard_request::Query},
    value::Leaderboard,
};

use super::{
    Board, Boards, Ranking,
    entry::{Entry, ranked},
    layout::Index,
    unix_ms,
};
use crate::{Error, Result, engine::Family, view::View};

/// The leaderboards in views that cover a game's token ring.
pub struct Leaderboards {
    views: Arc<[View]>,
    /// The state of each view.
    shards: Vec<Boards>,
    /// The time that selects the current period and decides which entries have expired.
    now: Hlc,
}

impl Leaderboards {
    /// Reads each shard's leaderboard state.
    pub fn open(views: Arc<[View]>) -> Result<Self> {
        let shards = views.iter().map(View::boards).collect::<Result<_>>()?;
        let now = views.iter().map(View::read_time).max().unwrap_or_default();
        Ok(Self { views, shards, now })
    }

    /// Returns the newest declarations that any shard has, sorted by name.
    pub fn definitions(&self) -> impl Iterator<Item = &Leaderboard> {
        let newest = self.shards.iter().max_by_key(|shard| shard.revision);
        newest.into_iter().flat_map(|shard| &shard.boards).map(|board| &board.definition)
    }

    /// Returns whether every shard has the leaderboard and has finished its backfill.
    pub fn is_ready(&self, definition: &Leaderboard) -> bool {
        self.boards(definition).is_ok()
    }

    /// Returns each shard's state of a leaderboard, or an error unless it is ready.
    fn boards(&self, definition: &Leaderboard) -> Result<Vec<&Board>> {
        let built = self.shards.iter().zip(self.views.iter()).map(|(shard, view)| {
            shard.boards.iter().find(|board| board.definition.id == definition.id && board.is_built(view.range()))
        });
        let building = || format!("leaderboard {:?} is still being built from the existing cells", definition.name);
        built.collect::<Option<_>>().ok_or_else(|| Error::LeaderboardNotReady(building()))
    }

    /// Returns the oldest period that is retained and that all shards have in full.
    fn oldest_period(&self, definition: &Leaderboard, boards: &[&Board]) -> u64 {
        boards.iter().map(|board| board.first_period).fold(definition.oldest_period_at(unix_ms(self.now)), u64::max)
    }

    /// Returns the numbers of the retained periods that may have entries.
    ///
    /// # Errors
    /// [`Error::LeaderboardNotReady`] during the backfill.
    pub fn periods(&self, definition: &Leaderboard) -> Result<BTreeSet<u64>> {
        let boards = self.boards(definition)?;
        let oldest = self.oldest_period(definition, &boards);
        let numbers = boards.iter().flat_map(|board| &board.periods).map(|period| period.number);
        Ok(numbers.filter(|number| *number >= oldest).collect())
    }

    /// Opens the ranking of a period.
    ///
    /// # Errors
    /// [`Error::LeaderboardNotReady`] during the backfill, and [`Error::PeriodNotRetained`] for a period that is too
    /// old or precedes the leaderboard.
    pub fn ranking(&self, definition: &Leaderboard, period: u64) -> Result<Ranking> {
        let boards = self.boards(definition)?;
        if period < self.oldest_period(definition, &boards) {
            return Err(self.not_retained(definition, &boards));
        }
        let states: Vec<_> =
            boards.iter().map(|board| board.periods.iter().find(|state| state.number == period).copied()).collect();
        Ranking::open(self.views.clone(), self.now, definition, period, &states)
    }

    fn not_retained(&self, definition: &Leaderboard, boards: &[&Board]) -> Error {
        let from_ms = definition.period_ms(self.oldest_period(definition, boards)).unwrap_or_default().start;
        Error::PeriodNotRetained { leaderboard: definition.name.clone(), from_ms }
    }

    /// Answers a validated request. Returns `None` if the leaderboard does not exist.
    ///
    /// # Errors
    /// The same as [`Self::ranking`].
    pub fn read(&self, request: &ReadLeaderboardRequest) -> Result<Option<ReadLeaderboardResponse>> {
        let Some(definition) = self.definitions().find(|declared| declared.name == request.leaderboard) else {
            return Ok(None);
        };
        let period = match request.at_ms.map(|at_ms| definition.period_at(at_ms)) {
            // Until the first season starts, it counts as the current one.
            None => definition.period_at(unix_ms(self.now)).unwrap_or(0),
            Some(Some(period)) => period,
            Some(None) => return Err(self.not_retained(definition, &self.boards(definition)?)),
        };
        let mut ranking = self.ranking(definition, period)?;
        let entries = match &request.query {
            None => Vec::new(),
            Some(Query::Top(top)) => ranking.top(top.offset as usize, top.limit as usize)?,
            Some(Query::Around(window)) => {
                ranking.around(&window.player_id, window.before as usize, window.after as usize)?
            }
            Some(Query::Among(among)) => ranking.among(&among.player_ids)?,
        };
        let (period_start_ms, period_end_ms) = definition.period_ms(period).map(|ms| (ms.start, ms.end)).unzip();
        Ok(Some(ReadLeaderboardResponse { entries, total: ranking.total(), period_start_ms, period_end_ms }))
    }
}

/// Returns a player's scores in all stored periods of all leaderboards. `view` must own the player.
pub fn entries_of_player(view: &View, player: &str) -> Result<Vec<PlayerScore>> {
    let mut scores = Vec::new();
    for Board { definition, periods, .. } in view.boards()?.boards {
        let index = |period| Index::of_player(view.keyspace(), player, definition.id, period);
        let keys: Vec<_> = periods.iter().map(|period| index(period.number).player_key(player)).collect();
        for (period, row) in periods.iter().zip(view.reader().get_many(Family::Producers, &keys)?) {
            let entry = row.as_deref().map(Entry::decode).transpose()?;
            let Some(entry) = entry.filter(|entry| entry.expires > view.read_time()) else { continue };
            let entry = ranked(&entry.sort_key, definition.order(), 0)?;
            scores.push(PlayerScore {
                leaderboard: definition.name.clone(),
                period_start_ms: definition.period_ms(period.number).map(|ms| ms.start),
                score: entry.score,
                achieved_ms: entry.achieved_ms,
            });
        }
    }
    Ok(scores)
}
