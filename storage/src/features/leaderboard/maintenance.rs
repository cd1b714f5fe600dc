//! Plans a shard's leaderboard maintenance: the backfill, the removal of stale entries and the retention of periods.
//!
//! The leader scans a view and proposes a command that names the affected players. Apply checks each of them again, so
//! a command from an outdated view is harmless, and the apply thread reads only the rows of those players.

use std::{ops::Range, sync::Arc};

use galoo_proto::{
    Hlc, Token, TokenRange,
    command::{
        MaintainLeaderboard,
        maintain_leaderboard::{Backfill, RemoveStale, Step},
    },
    record::LeaderboardPeriod,
    value::Leaderboard,
};

use super::{
    Board,
    entry::{Entry, SortKey},
    forest::Forest,
    layout::{self, Index},
    unix_ms,
};
use crate::{
    Result,
    engine::{Direction, Family},
    key::{self, CellKey},
    view::View,
};

/// The number of players per step in a running node. It bounds how long a step delays the shard's other commands.
pub const STEP_PLAYERS: usize = 500;
/// The number of scanned rows at which a backfill step ends, even if few players have the cell.
const SCAN_ROWS_MAX: usize = 100_000;

/// A shard's pending maintenance.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Maintenance {
    /// The commands to propose. They are independent of each other.
    pub steps: Vec<MaintainLeaderboard>,
    /// More steps may be due right after these.
    pub has_backlog: bool,
    /// Some entries have an expiry time, so steps become due even if the shard does not change.
    pub has_expiries: bool,
}

/// Returns at most one step of each kind for each leaderboard of a shard. A step names about `players_max` players at
/// most.
///
/// Periods are dropped as of `expiry_time`, and not at all without one. [`super::ending`] drops those of a leaderboard
/// with end events.
pub fn plan(view: &View, expiry_time: Option<Hlc>, players_max: usize) -> Result<Maintenance> {
    let mut planned = Maintenance::default();
    for board in view.boards()?.boards {
        let mut steps = Vec::new();
        let oldest = expiry_time.map_or(0, |now| board.definition.oldest_period_at(unix_ms(now)));
        if !board.definition.end_events && board.periods.first().is_some_and(|period| period.number < oldest) {
            steps.push(Step::DropPeriodsBefore(oldest));
        }
        // The newest period has the most reads.
        if let Some(period) = board.periods.iter().rfind(|period| !is_pruned(view, period)) {
            steps.push(Step::RemoveStale(foreign_step(view, &board, period, players_max)?));
        }
        if let Some(from) = board.backfill_from.filter(|_| !board.is_built(view.range())) {
            steps.push(Step::Backfill(backfill_step(view, &board.definition, from, players_max)?));
        }
        planned.has_backlog |= !steps.is_empty();
        for period in board.periods.iter().filter(|period| period.has_expiries) {
            let trees = indexes(view, &board, period).iter().map(|index| (0, index.expiries())).collect();
            let mut forest = Forest::new(Arc::from([view.clone()]), trees);
            planned.has_expiries |= forest.sizes()?.iter().any(|size| *size > 0);
            let expired = expired_entries(&mut forest, view.read_time(), players_max)?;
            if !expired.is_empty() {
                planned.has_backlog |= expired.len() == players_max;
                steps.push(Step::RemoveStale(removal(&board.definition, period, &expired)?));
                break;
            }
        }
        let id = board.definition.id;
        planned.steps.extend(steps.into_iter().map(|step| MaintainLeaderboard { id, step: Some(step) }));
    }
    Ok(planned)
}

fn indexes(view: &View, board: &Board, period: &LeaderboardPeriod) -> Vec<Index> {
    let index = |partition| Index::new(view.keyspace(), partition, board.definition.id, period.number);
    layout::partitions(view.range()).map(index).collect()
}

/// Returns the step that removes `entries` if they are stale.
fn removal(definition: &Leaderboard, period: &LeaderboardPeriod, entries: &[Entry]) -> Result<RemoveStale> {
    let mut step = RemoveStale { period: period.number, ..RemoveStale::default() };
    for entry in entries {
        let SortKey { partition, player, .. } = SortKey::parse(&entry.sort_key, definition)?;
        step.player_ids.push(player);
        step.qualifiers.extend(partition.filter(|_| definition.partition_by_qualifier));
    }
    Ok(step)
}

fn is_pruned(view: &View, period: &LeaderboardPeriod) -> bool {
    period.pruned.map(TokenRange::from) == Some(view.range())
}

/// Returns up to `count_max` entries of an index whose players belong to another shard since a split.
pub(super) fn foreign_entries(
    view: &View,
    period: &LeaderboardPeriod,
    index: &Index,
    count_max: usize,
) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    // The ranges are empty after pruning, but scanning their tombstones would be slow.
    if is_pruned(view, period) {
        return Ok(entries);
    }
    for range in index.players_outside(view.range()) {
        let mut rows = view.reader().rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        while entries.len() < count_max
            && let Some((_, row)) = rows.next()?
        {
            entries.push(Entry::decode(row)?);
        }
    }
    Ok(entries)
}

fn foreign_step(view: &View, board: &Board, period: &LeaderboardPeriod, players_max: usize) -> Result<RemoveStale> {
    let mut entries = Vec::new();
    for index in indexes(view, board, period) {
        let found = foreign_entries(view, period, &index, players_max - entries.len())?;
        entries.extend(found);
    }
    let pruned = (entries.len() < players_max).then(|| view.range().into());
    Ok(RemoveStale { pruned, ..removal(&board.definition, period, &entries)? })
}

/// Returns the number of entries that have expired at `now` in each tree of expiries.
pub(super) fn expired_counts(expiries: &mut Forest, now: Hlc) -> Result<Vec<u64>> {
    expiries.positions(&now.0.saturating_add(1).to_be_bytes())
}

fn expired_entries(expiries: &mut Forest, now: Hlc, count_max: usize) -> Result<Vec<Entry>> {
    let (mut ranges, mut left) = (Vec::<Range<u64>>::new(), count_max as u64);
    for count in expired_counts(expiries, now)? {
        let count = count.min(left);
        ranges.push(0..count);
        left -= count;
    }
    expiries.slices(&ranges)?.iter().flatten().map(|key| Entry::decode(key)).collect()
}

/// Lists the next players from the token `from` on who have a score cell, until they have about `players_max` of those.
fn backfill_step(view: &View, definition: &Leaderboard, from: u64, players_max: usize) -> Result<Backfill> {
    let mut suffix = Vec::new();
    if !definition.partition_by_qualifier {
        key::push_text(&mut suffix, definition.family.as_bytes());
        key::push_text(&mut suffix, definition.qualifier.as_bytes());
    }
    let range = key::players_from(view.keyspace(), Token(from));
    let mut rows = view.reader().rows(Family::Cells, &range.start..&range.end, Direction::Forward)?;
    let mut player_ids = Vec::new();
    let mut cells = 0;
    let mut scanned = 0;
    let mut previous = None;
    while let Some((row_key, _)) = rows.next()? {
        let token = key::take_u64(&mut row_key.get(8..).unwrap_or_default());
        // A step ends only between tokens, because the cursor is a token.
        if token != previous && (cells >= players_max || scanned >= SCAN_ROWS_MAX) {
            return Ok(Backfill { from, next: token, player_ids });
        }
        (previous, scanned) = (token, scanned + 1);
        if row_key.ends_with(&suffix)
            && let CellKey::Cell { player, family, qualifier } = key::parse_cell(row_key)?
            && definition.is_score_cell(&family, &qualifier)
        {
            cells += 1;
            if player_ids.last() != Some(&player) {
                player_ids.push(player);
            }
        }
    }
    Ok(Backfill { from, next: None, player_ids })
}
