//! The leaderboards of a game in a read snapshot: their definitions, their periods, and the reads of the data API.

use std::{collections::BTreeSet, sync::Arc};

use galoo_proto::{
    Hlc,
    data::{PlayerScore, ReadLeaderboardRequest, ReadLeaderboardResponse, read_leaderboard_request::Query},
    value::Leaderboard,
};

use super::{
    Board, Boards, Ranking,
    cursor::Cursor,
    entry::{Entry, EntryId, decode_metadata, ranked},
    layout::Index,
    ranking::scan_entries,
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

    /// Returns the newest declaration with a name.
    pub fn definition(&self, name: &str) -> Option<&Leaderboard> {
        self.definitions().find(|declared| declared.name == name)
    }

    /// Returns whether every shard has the leaderboard and has finished its backfill.
    pub fn is_ready(&self, definition: &Leaderboard) -> bool {
        self.boards(definition).is_ok()
    }

    /// Returns each shard's state of a leaderboard, or an error unless it is ready.
    pub(super) fn boards(&self, definition: &Leaderboard) -> Result<Vec<&Board>> {
        let built = self.shards.iter().zip(self.views.iter()).map(|(shard, view)| {
            shard.boards.iter().find(|board| board.definition.id == definition.id && board.is_built(view.range()))
        });
        let building = || format!("leaderboard {:?} is still being built from the existing cells", definition.name);
        built.collect::<Option<_>>().ok_or_else(|| Error::LeaderboardNotReady(building()))
    }

    /// Returns the oldest period that is retained and that all shards have in full.
    fn oldest_period(&self, definition: &Leaderboard, boards: &[&Board]) -> u64 {
        // A period with an end event is readable until it is dropped, because the event may have been late.
        let retained = if definition.end_events { 0 } else { definition.oldest_period_at(unix_ms(self.now)) };
        boards.iter().map(|board| board.first_period).fold(retained, u64::max)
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

    /// Returns the period that a read selects.
    fn period_of(&self, definition: &Leaderboard, at_ms: Option<i64>, cursor: Option<&Cursor>) -> Result<u64> {
        match (at_ms.map(|at_ms| definition.period_at(at_ms)), cursor) {
            (Some(None), _) => Err(self.not_retained(definition, &self.boards(definition)?)),
            (Some(Some(period)), Some(cursor)) if cursor.period != period => Err(Error::Cursor),
            (Some(Some(period)), _) => Ok(period),
            // The current period may have changed since the first page.
            (None, Some(cursor)) => Ok(cursor.period),
            // Until the first season starts, it counts as the current one.
            (None, None) => Ok(definition.period_at(unix_ms(self.now)).unwrap_or(0)),
        }
    }

    /// Runs a request that has been validated, also [against](galoo_proto::leaderboard::check_read_partition) the
    /// definition.
    ///
    /// # Errors
    /// The same as [`Self::ranking`], and [`Error::Cursor`] for a cursor of another leaderboard, period or partition.
    pub fn read(&self, definition: &Leaderboard, request: &ReadLeaderboardRequest) -> Result<ReadLeaderboardResponse> {
        let cursor = match &request.query {
            Some(Query::Page(page)) if !page.cursor.is_empty() => Some(Cursor::decode(&page.cursor, definition)?),
            _ => None,
        };
        let period = self.period_of(definition, request.at_ms, cursor.as_ref())?;
        let mut ranking = self.ranking(definition, period)?;
        match (&request.partition, &request.query) {
            (Some(partition), _) => ranking.select(partition)?,
            (None, Some(Query::Around(window))) if definition.is_partitioned() => {
                ranking.select_partition_of(&window.player_id)?;
            }
            (None, _) => {}
        }

        let mut next_cursor = String::new();
        let entries = match &request.query {
            None => Vec::new(),
            Some(Query::Top(top)) => ranking.top(top.offset as usize, top.limit as usize)?,
            Some(Query::Around(window)) => {
                ranking.around(&window.player_id, window.before as usize, window.after as usize)?
            }
            Some(Query::Among(among)) => ranking.among(&among.player_ids)?,
            Some(Query::Page(page)) => {
                let page = ranking.page(cursor.as_ref().map(|cursor| cursor.after.as_slice()), page.limit as usize)?;
                if let Some(after) = page.continues_after {
                    next_cursor = Cursor { period, after }.encode(definition);
                }
                page.entries
            }
        };

        let finalized = if definition.end_events {
            Some(self.boards(definition)?.iter().any(|board| period < board.ended_before))
        } else {
            None
        };
        let (period_start_ms, period_end_ms) = definition.period_ms(period).map(|ms| (ms.start, ms.end)).unzip();
        let total = ranking.total();
        Ok(ReadLeaderboardResponse { entries, total, period_start_ms, period_end_ms, next_cursor, finalized })
    }
}

/// Returns a player's scores in all stored periods of all leaderboards. `view` must own the player.
pub fn entries_of_player(view: &View, player: &str) -> Result<Vec<PlayerScore>> {
    let mut scores = Vec::new();
    for Board { definition, periods, .. } in view.boards()?.boards {
        for period in periods {
            let index = Index::of_player(view.keyspace(), player, definition.id, period.number);
            let rows = if definition.partition_by_qualifier {
                scan_entries(view, &index, player)?
            } else {
                let key = index.entry_key(EntryId { player, qualifier: None });
                Vec::from_iter(view.reader().get(Family::Producers, &key)?)
            };
            for row in rows {
                let entry = Entry::decode(&row)?;
                if entry.expires <= view.read_time() {
                    continue;
                }
                let entry = ranked(&entry.sort_key, &definition, 0)?;
                let key = index.metadata_key(EntryId::new(&definition, player, entry.partition.as_deref()));
                let metadata =
                    if definition.has_metadata() { view.reader().get(Family::Producers, &key)? } else { None };
                scores.push(PlayerScore {
                    leaderboard: definition.name.clone(),
                    period_start_ms: definition.period_ms(period.number).map(|ms| ms.start),
                    score: entry.score,
                    achieved_ms: entry.achieved_ms,
                    partition: entry.partition,
                    metadata: metadata.as_deref().map(decode_metadata).transpose()?,
                });
            }
        }
    }
    Ok(scores)
}
