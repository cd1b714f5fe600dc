//! Applies declarations, cell changes, erasures and maintenance steps to a shard's leaderboards
//! ([`crate::leaderboard`]).
//!
//! Until the backfill has passed a player, the player's entry mirrors the cell in every mode. The leaderboard thus
//! starts from the value that the cell has at that moment, however writes and backfill steps interleave.

use galoo_proto::{
    Hlc, Token, TokenRange,
    command::{
        Done, MaintainLeaderboard, Outcome,
        maintain_leaderboard::{Backfill, RemoveStale, Step},
        outcome,
    },
    record::LeaderboardPeriod,
    value::{
        Leaderboard, Leaderboards, Mutation,
        leaderboard::{Mode, Period},
        mutation::Change,
    },
};

use super::{
    apply_batch::ApplyBatch,
    cells::{CellWrite, ChangedCell},
};
use crate::{
    Result,
    cell::{CurrentCell, NEVER},
    engine::Family,
    key,
    leaderboard::{
        Board,
        entry::{Entry, Score, Standing},
        layout::{self, Index},
        tree::{self, ChangedNodes},
        unix_ms,
    },
};

/// A leaderboard's position in the shard's list, and the number of one of its periods.
#[derive(Clone, Copy)]
struct Target {
    board: usize,
    period: u64,
}

fn affects(mutation: &Mutation, definition: &Leaderboard) -> bool {
    match mutation.change {
        Some(Change::DeleteRow(_)) => true,
        Some(Change::DeleteFamily(_)) => mutation.family == definition.family,
        _ => mutation.qualifier == definition.qualifier && mutation.family == definition.family,
    }
}

/// Returns a player's score after a write to the cell.
fn next_score(definition: &Leaderboard, mode: Mode, score: Option<Score>, write: &CellWrite<'_>) -> Option<Score> {
    let written = write.value.and_then(Score::of);
    match (mode, &write.mutation.change) {
        (_, Some(Change::Delete(_) | Change::DeleteFamily(_) | Change::DeleteRow(_))) => None,
        (Mode::Latest, _) => written,
        (Mode::Best, _) => score.into_iter().chain(written).min_by_key(|score| score.position(definition.order())),
        (Mode::Sum, Some(Change::Increment(by))) => score.into_iter().chain([Score::Int(*by)]).reduce(Score::plus),
        (Mode::Sum, _) => score.into_iter().chain(written).reduce(Score::plus),
    }
}

/// Returns when an entry expires if its cell expires at `expires`. The result of a finished period is final.
fn entry_expiry(definition: &Leaderboard, period: u64, expires: Hlc) -> Hlc {
    let is_in_period = definition.period_ms(period).is_none_or(|period_ms| unix_ms(expires) < period_ms.end);
    if definition.mode() == Mode::Latest && is_in_period { expires } else { NEVER }
}

fn done(changed: bool) -> Outcome {
    Outcome { result: Some(outcome::Result::Done(Done { changed })) }
}

impl ApplyBatch {
    /// Updates the leaderboards over the cells that an accepted change has written.
    pub(super) fn update_leaderboards(
        &mut self,
        player: &str,
        writes: &[CellWrite<'_>],
        changed: &[ChangedCell],
    ) -> Result<()> {
        let mut nodes = ChangedNodes::new(self.format);
        for board in 0..self.leaderboards.boards.len() {
            let state = &self.leaderboards.boards[board];
            let definition = &state.definition;
            if !writes.iter().any(|write| affects(write.mutation, definition)) {
                continue;
            }
            let Some(target) = self.leaderboard_target(board, self.hlc) else { continue };
            let is_ahead = state.backfill_from.is_some_and(|from| Token::of(player).0 >= from);
            let mode = if is_ahead { Mode::Latest } else { definition.mode() };
            let order = definition.order();
            let old = match self.entry_of_replaced_value(target, player, changed)? {
                None => self.leaderboard_entry(target, player)?,
                found => found,
            };
            let mut standing = match &old {
                Some(old) if old.expires > self.hlc => Some(Standing::parse(&old.sort_key, order)?.0),
                _ => None,
            };
            let mut expires = NEVER;
            for write in writes.iter().filter(|write| affects(write.mutation, definition)) {
                standing = next_score(definition, mode, standing.map(|previous| previous.score), write).map(|score| {
                    let same = standing.filter(|previous| previous.score.position(order) == score.position(order));
                    Standing { score, achieved_ms: same.map_or(self.hlc.millis(), |previous| previous.achieved_ms) }
                });
                expires = entry_expiry(definition, target.period, write.expires);
            }
            let new = standing.map(|standing| Entry { expires, sort_key: standing.sort_key(order, player) });
            self.replace_leaderboard_entry(&mut nodes, target, player, old, new)?;
        }
        self.store_leaderboard_nodes(nodes);
        Ok(())
    }

    /// Removes a player from every period of every leaderboard.
    pub(super) fn forget_in_leaderboards(&mut self, player: &str) -> Result<()> {
        let mut targets = Vec::new();
        for (board, state) in self.leaderboards.boards.iter().enumerate() {
            targets.extend(state.periods.iter().map(|period| Target { board, period: period.number }));
        }
        let mut nodes = ChangedNodes::new(self.format);
        for target in targets {
            let old = self.leaderboard_entry(target, player)?;
            self.replace_leaderboard_entry(&mut nodes, target, player, old, None)?;
        }
        self.store_leaderboard_nodes(nodes);
        Ok(())
    }

    /// Replaces the declarations, unless the shard has the same or a newer revision.
    pub(super) fn declare_leaderboards(&mut self, declared: Leaderboards) -> Result<Outcome> {
        if declared.revision <= self.leaderboards.revision {
            return Ok(done(false));
        }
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
        self.store_leaderboards();
        Ok(done(true))
    }

    fn new_leaderboard(&self, definition: Leaderboard) -> Result<Board> {
        // A cell's value does not tell how much of it was added in the current period.
        let starts_empty = definition.mode() == Mode::Sum && definition.period() != Period::AllTime;
        let catalog = key::qualifier(self.keyspace, &definition.family, &definition.qualifier);
        let needs_backfill = !starts_empty && self.get(Family::Meta, &catalog)?.is_some();
        Ok(Board {
            backfill_from: needs_backfill.then_some(self.range().start),
            first_period: definition.period_at(unix_ms(self.hlc)).unwrap_or(0),
            periods: Vec::new(),
            definition,
        })
    }

    /// Applies a step that [`crate::leaderboard::maintenance`] has planned.
    pub(super) fn maintain_leaderboard(&mut self, maintain: MaintainLeaderboard) -> Result<Outcome> {
        let board = self.leaderboards.boards.iter().position(|board| board.definition.id == maintain.id);
        let changed = match board.zip(maintain.step) {
            None => false,
            Some((board, Step::Backfill(step))) => self.backfill_leaderboard(board, &step)?,
            Some((board, Step::RemoveStale(step))) => self.remove_stale_entries(board, &step)?,
            Some((board, Step::DropPeriodsBefore(period))) => self.drop_leaderboard_periods(board, period),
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
            let cell = key::cell(self.keyspace, player, &definition.family, &definition.qualifier);
            let Some(row) = self.get(Family::Cells, &cell)? else { continue };
            // Replicas differ in whether the row of an expired or deleted cell still exists.
            if let Some(newest) = CurrentCell::decode(&row)?.values.first()
                && newest.expires > self.hlc
                && let Some(score) = Score::of(&newest.value)
                && let Some(target) = self.leaderboard_target(board, newest.at)
                && self.leaderboard_entry(target, player)?.is_none()
            {
                let sort_key = Standing { score, achieved_ms: newest.at.millis() }.sort_key(definition.order(), player);
                let entry = Entry { expires: entry_expiry(&definition, target.period, newest.expires), sort_key };
                self.replace_leaderboard_entry(&mut nodes, target, player, None, Some(entry))?;
            }
        }
        self.store_leaderboard_nodes(nodes);
        self.leaderboards.boards[board].backfill_from = step.next;
        self.store_leaderboards();
        Ok(true)
    }

    fn remove_stale_entries(&mut self, board: usize, step: &RemoveStale) -> Result<bool> {
        let target = Target { board, period: step.period };
        let range = self.range();
        let position =
            self.leaderboards.boards[board].periods.iter().position(|position| position.number == step.period);
        let Some(position) = position else { return Ok(false) };
        let mut nodes = ChangedNodes::new(self.format);
        let mut changed = false;
        for player in &step.player_ids {
            let token = Token::of(player);
            // A split since the step was planned may have deleted the whole partition.
            if layout::partitions(range).contains(&layout::partition_of(token))
                && let Some(old) = self.leaderboard_entry(target, player)?
                && (old.expires <= self.hlc || !range.contains(token))
            {
                self.replace_leaderboard_entry(&mut nodes, target, player, Some(old), None)?;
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

    fn drop_leaderboard_periods(&mut self, board: usize, before: u64) -> bool {
        let state = &mut self.leaderboards.boards[board];
        if before <= state.first_period {
            return false;
        }
        state.first_period = before;
        state.periods.retain(|period| period.number >= before);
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

    /// Returns the period in which a write at `at` counts, if the shard keeps it.
    fn leaderboard_target(&self, board: usize, at: Hlc) -> Option<Target> {
        let state = &self.leaderboards.boards[board];
        let period = state.definition.period_at(unix_ms(at)).filter(|period| *period >= state.first_period)?;
        Some(Target { board, period })
    }

    fn leaderboard_index(&self, target: Target, player: &str) -> Index {
        Index::of_player(self.keyspace, player, self.leaderboards.boards[target.board].definition.id, target.period)
    }

    /// Reads a player's entry, even if it is stale.
    fn leaderboard_entry(&self, target: Target, player: &str) -> Result<Option<Entry>> {
        let row = self.get(Family::Producers, &self.leaderboard_index(target, player).player_key(player))?;
        row.as_deref().map(Entry::decode).transpose()
    }

    /// Returns a player's entry if it is that of the cell's replaced value, as it usually is in the mode `latest`.
    ///
    /// The entry must leave the tree, whose nodes are therefore read anyway. Its own row is rarely cached.
    fn entry_of_replaced_value(&self, target: Target, player: &str, changed: &[ChangedCell]) -> Result<Option<Entry>> {
        let Board { definition, periods, .. } = &self.leaderboards.boards[target.board];
        // The tree does not tell when an entry expires.
        let is_permanent = periods.iter().any(|period| period.number == target.period && !period.has_expiries);
        if definition.mode() != Mode::Latest || !is_permanent {
            return Ok(None);
        }
        let cell = key::cell(self.keyspace, player, &definition.family, &definition.qualifier);
        let Some(standing) = changed.iter().find_map(|changed| changed.replaced_standing(&cell)) else {
            return Ok(None);
        };
        let sort_key = standing.sort_key(definition.order(), player);
        let read = |key: &[u8]| self.get(Family::Producers, key);
        let is_ranked = tree::contains(&read, &self.leaderboard_index(target, player).ranks(), &sort_key)?;
        Ok(is_ranked.then_some(Entry { expires: NEVER, sort_key }))
    }

    /// Replaces a player's stored entry `old`. The caller must store `nodes` before the command ends.
    fn replace_leaderboard_entry(
        &mut self,
        nodes: &mut ChangedNodes,
        target: Target,
        player: &str,
        old: Option<Entry>,
        new: Option<Entry>,
    ) -> Result<()> {
        if old == new {
            return Ok(());
        }
        let index = self.leaderboard_index(target, player);
        let read = |key: &[u8]| self.get(Family::Producers, key);
        if let Some(old) = old {
            nodes.remove(&read, &index.ranks(), &old.sort_key)?;
            if old.expires != NEVER {
                nodes.remove(&read, &index.expiries(), &old.encode())?;
            }
        }
        let Some(new) = new else {
            self.unset(Family::Producers, index.player_key(player));
            return Ok(());
        };
        let row = new.encode();
        let has_expiry = new.expires != NEVER;
        nodes.insert(&read, &index.ranks(), &new.sort_key)?;
        if has_expiry {
            nodes.insert(&read, &index.expiries(), &row)?;
        }
        self.set(Family::Producers, index.player_key(player), row);
        self.note_leaderboard_period(target, has_expiry);
        Ok(())
    }

    /// Records that a period has entries, and whether one of them expires.
    fn note_leaderboard_period(&mut self, Target { board, period: number }: Target, has_expiries: bool) {
        let pruned = Some(self.range().into());
        let periods = &mut self.leaderboards.boards[board].periods;
        match periods.binary_search_by_key(&number, |period| period.number) {
            Ok(at) if has_expiries && !periods[at].has_expiries => periods[at].has_expiries = true,
            Ok(_) => return,
            Err(at) => periods.insert(at, LeaderboardPeriod { number, pruned, has_expiries }),
        }
        self.store_leaderboards();
    }

    fn store_leaderboard_nodes(&mut self, nodes: ChangedNodes) {
        for (key, row) in nodes.into_rows() {
            match row {
                Some(row) => self.set(Family::Producers, key, row),
                None => self.unset(Family::Producers, key),
            }
        }
    }

    fn store_leaderboards(&mut self) {
        self.put(Family::Meta, layout::states_key(self.keyspace), self.leaderboards.encode());
    }
}
