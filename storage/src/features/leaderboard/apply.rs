//! Applies declarations, removals, erasures and maintenance steps to a shard's leaderboards ([`crate::leaderboard`]).
//!
//! [`writes`] applies the changes of cells, and [`entries`] reads and replaces the rows of one entry.

mod entries;
mod writes;

use galoo_proto::{
    Hlc, Token, TokenRange,
    command::{
        MaintainLeaderboard, Outcome, RemoveLeaderboardEntries,
        maintain_leaderboard::{Backfill, EndPeriods, RemoveStale, Step},
        outcome,
        rejection::Reason,
    },
    leaderboard::{END_EVENT_PLAYER, PARTITION_BYTES_MAX},
    record::LeaderboardEnd,
    value::{
        Leaderboard, Leaderboards,
        leaderboard::{Mode, Period},
    },
};

use self::{
    entries::{Cause, Target},
    writes::entry_expiry,
};
use crate::{
    Result,
    cell::{CurrentCell, Version},
    engine::Family,
    key::{self, CellKey, Selection},
    leaderboard::{
        Board,
        entry::{Entry, EntryId, Score, Standing},
        layout,
        tree::ChangedNodes,
        unix_ms,
    },
    shard::{apply_batch::ApplyBatch, done, rejected},
};

/// Returns the value in a cell's row, unless the cell is deleted or has expired at `now`. Replicas differ in whether
/// the row of such a cell still exists.
fn live_version_in(row: &[u8], now: Hlc) -> Result<Option<Version>> {
    Ok(CurrentCell::decode(row)?.values.into_iter().next().filter(|newest| newest.expires > now))
}

impl ApplyBatch {
    /// Removes a player from every period of every leaderboard.
    pub(crate) fn forget_in_leaderboards(&mut self, player: &str) -> Result<()> {
        let mut nodes = ChangedNodes::new(self.format);
        for board in 0..self.leaderboards.boards.len() {
            for target in self.stored_targets(board) {
                self.remove_entries_of(&mut nodes, target, player, None, Cause::Erasure)?;
            }
        }
        self.store_leaderboard_nodes(nodes);
        Ok(())
    }

    /// Removes a player from the selected periods and partitions of one leaderboard.
    pub(crate) fn remove_leaderboard_entries(&mut self, remove: &RemoveLeaderboardEntries) -> Result<Outcome> {
        let player = remove.player_id.as_str();
        if !self.owns(Token::of(player)) {
            return Ok(rejected(Reason::Reroute, 0, format!("player {player:?} is not in the shard's range")));
        }

        // A prepared write and the backfill can both add an entry afterwards, even to a finished period.
        if let Some(locked) = self.locks.conflict([player]) {
            return Ok(locked);
        }
        let is_ready = |board: &Board| board.definition.id == remove.id && !board.is_ahead_of_backfill(player);
        let Some(board) = self.leaderboards.boards.iter().position(is_ready) else {
            return Ok(rejected(Reason::PreconditionFailed, 0, "the leaderboard is still being built".to_owned()));
        };

        let mut nodes = ChangedNodes::new(self.format);
        let mut removed = 0;
        for target in self.stored_targets(board) {
            if remove.period.is_none_or(|period| period == target.period) {
                removed +=
                    self.remove_entries_of(&mut nodes, target, player, remove.partition.as_deref(), Cause::Removal)?;
            }
        }
        self.store_leaderboard_nodes(nodes);
        Ok(Outcome { result: Some(outcome::Result::LeaderboardEntriesRemoved(removed)) })
    }

    /// Replaces the declarations, unless the shard has the same or a newer revision, and starts the history of entries
    /// if the command enables it.
    pub(crate) fn declare_leaderboards(&mut self, declared: Leaderboards) -> Result<Outcome> {
        let keeps_history = declared.keeps_history;
        let mut changed = declared.revision > self.leaderboards.revision;
        if changed {
            self.replace_leaderboards(declared)?;
        }
        for board in &mut self.leaderboards.boards {
            if keeps_history && board.history_from.is_none() {
                board.history_from = Some(self.hlc);
                changed = true;
            }
        }
        if changed {
            self.store_leaderboards();
        }
        Ok(done(changed))
    }

    fn replace_leaderboards(&mut self, declared: Leaderboards) -> Result<()> {
        let mut former = std::mem::take(&mut self.leaderboards.boards);
        for definition in declared.leaderboards {
            let board = match former.iter().position(|board| board.definition.id == definition.id) {
                Some(position) => former.swap_remove(position),
                None => self.new_leaderboard(definition)?,
            };
            self.leaderboards.boards.push(board);
        }
        for dropped in former {
            self.delete_leaderboard_periods(dropped.definition.id, u64::MAX);
        }
        self.leaderboards.revision = declared.revision;
        Ok(())
    }

    fn new_leaderboard(&self, definition: Leaderboard) -> Result<Board> {
        // A cell's value does not tell how much of it was added in the current period.
        let starts_empty = definition.mode() == Mode::Sum && definition.period() != Period::AllTime;
        let needs_backfill = !starts_empty
            && (definition.partition_by_qualifier || self.has_column(&definition.family, &definition.qualifier)?);
        Ok(Board {
            backfill_from: needs_backfill.then_some(self.range().start),
            first_period: definition.period_at(unix_ms(self.hlc)).unwrap_or(0),
            periods: Vec::new(),
            ended_before: 0,
            ends: Vec::new(),
            history_from: None,
            definition,
        })
    }

    /// Applies a step that [`crate::leaderboard::maintenance`] or [`crate::leaderboard::ending`] has planned.
    pub(crate) fn maintain_leaderboard(&mut self, maintain: MaintainLeaderboard) -> Result<Outcome> {
        let board = self.leaderboards.boards.iter().position(|board| board.definition.id == maintain.id);
        let changed = match board.zip(maintain.step) {
            None => false,
            Some((board, Step::Backfill(step))) => self.backfill_leaderboard(board, &step)?,
            Some((board, Step::RemoveStale(step))) => self.remove_stale_entries(board, &step)?,
            Some((board, Step::DropPeriodsBefore(period))) => self.drop_leaderboard_periods(board, period),
            Some((board, Step::EndPeriods(step))) => self.end_leaderboard_periods(board, &step)?,
        };
        Ok(done(changed))
    }

    fn backfill_leaderboard(&mut self, board: usize, step: &Backfill) -> Result<bool> {
        if self.leaderboards.boards[board].backfill_from != Some(step.from) {
            return Ok(false);
        }
        let definition = self.leaderboards.boards[board].definition.clone();
        let range = self.range();
        let mut nodes = ChangedNodes::new(self.format);
        for player in step.player_ids.iter().filter(|player| range.contains(Token::of(player))) {
            for (qualifier, newest) in self.score_cells(&definition, player)? {
                let id = EntryId::new(&definition, player, Some(qualifier.as_str()));
                if let Some(score) = Score::of(&newest.value)
                    && id.qualifier.is_none_or(|qualifier| qualifier.len() <= PARTITION_BYTES_MAX)
                    && let Some(target) = self.leaderboard_target(board, newest.at)
                    && self.leaderboard_entry(target, id)?.is_none()
                {
                    let partition = self.partition_of_entry(&definition, id, &[])?;
                    let standing = Standing { score, achieved_ms: newest.at.millis() };
                    let sort_key = standing.sort_key(definition.order(), partition.as_deref(), player);
                    let entry = Entry { expires: entry_expiry(&definition, target.period, newest.expires), sort_key };
                    self.replace_leaderboard_entry(&mut nodes, target, id, None, Some(entry))?;
                    self.capture_metadata(target, id, &[])?;
                }
            }
        }
        self.store_leaderboard_nodes(nodes);
        let state = &mut self.leaderboards.boards[board];
        state.backfill_from = step.next;
        // The entries of this step have no earlier state.
        state.history_from = state.history_from.and(Some(self.hlc));
        self.store_leaderboards();
        Ok(true)
    }

    /// Returns the qualifier and the value of each of a player's score cells.
    fn score_cells(&self, definition: &Leaderboard, player: &str) -> Result<Vec<(String, Version)>> {
        let Leaderboard { family, qualifier, .. } = definition;
        if !definition.partition_by_qualifier {
            let newest = self.live_version(player, family, qualifier, &[])?;
            return Ok(Vec::from_iter(newest.map(|newest| (qualifier.clone(), newest))));
        }
        let mut cells = Vec::new();
        for (cell, row) in
            self.rows_of(Family::Cells, &key::cells(self.keyspace, player, &Selection::Family(family)))?
        {
            if let Some(newest) = live_version_in(&row, self.hlc)?
                && let CellKey::Cell { qualifier, .. } = key::parse_cell(&cell)?
            {
                cells.push((qualifier, newest));
            }
        }
        Ok(cells)
    }

    fn remove_stale_entries(&mut self, board: usize, step: &RemoveStale) -> Result<bool> {
        let target = Target { board, period: step.period };
        let range = self.range();
        let position =
            self.leaderboards.boards[board].periods.iter().position(|position| position.number == step.period);
        let Some(position) = position else { return Ok(false) };
        let mut nodes = ChangedNodes::new(self.format);
        let mut changed = false;
        for (index, player) in step.player_ids.iter().enumerate() {
            let id = EntryId { player, qualifier: step.qualifiers.get(index).map(String::as_str) };
            let token = Token::of(player);
            // A split since the step was planned may have deleted the whole token partition.
            if layout::partitions(range).contains(&layout::partition_of(token))
                && let Some(old) = self.leaderboard_entry(target, id)?
                && (old.expires <= self.hlc || !range.contains(token))
            {
                self.replace_leaderboard_entry(&mut nodes, target, id, Some(old), None)?;
                changed = true;
            }
        }
        self.store_leaderboard_nodes(nodes);
        if step.pruned.map(TokenRange::from) == Some(range) {
            self.leaderboards.boards[board].periods[position].pruned = step.pruned;
            self.store_leaderboards();
            changed = true;
        }
        Ok(changed)
    }

    fn end_leaderboard_periods(&mut self, board: usize, step: &EndPeriods) -> Result<bool> {
        // After a split, only the owner of the events may advance its copy of `ended_before`.
        let is_home = self.owns(Token::of(END_EVENT_PLAYER));
        let now_ms = unix_ms(self.hlc);
        let state = &mut self.leaderboards.boards[board];
        if !is_home || state.ended_before != step.from {
            return Ok(false);
        }

        let in_period = state.definition.period_at(now_ms).unwrap_or(0);
        state.ended_before = step.before;
        state.ends.retain(|end| end.in_period < in_period);
        state.ends.push(LeaderboardEnd { before: step.before, in_period });
        self.store_leaderboards();
        self.learn_properties(&step.properties)?;
        step.events.iter().for_each(|event| self.store(event));
        Ok(true)
    }

    fn drop_leaderboard_periods(&mut self, board: usize, before: u64) -> bool {
        let state = &mut self.leaderboards.boards[board];
        if before <= state.first_period {
            return false;
        }
        state.first_period = before;
        state.periods.retain(|period| period.number >= before);
        state.ends.retain(|end| end.before > before);
        let id = state.definition.id;
        self.delete_leaderboard_periods(id, before);
        self.store_leaderboards();
        true
    }

    /// Deletes the rows of the periods that precede `before`. No later command reads them.
    fn delete_leaderboard_periods(&mut self, id: u64, before: u64) {
        for partition in layout::partitions(self.range()) {
            self.delete_range(Family::Producers, layout::periods_before(self.keyspace, partition, id, before));
        }
    }

    fn store_leaderboards(&mut self) {
        self.put(Family::Meta, layout::states_key(self.keyspace), self.leaderboards.encode());
    }
}
