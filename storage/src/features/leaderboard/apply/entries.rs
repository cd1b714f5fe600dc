//! Reads and replaces the rows of a leaderboard's entries during apply. [`crate::leaderboard::layout`] documents them.

use galoo_proto::{Hlc, record::LeaderboardPeriod};

use crate::{
    Result,
    cell::NEVER,
    engine::Family,
    key,
    leaderboard::{
        entry::{Entry, EntryId, SortKey},
        history::{self, EntryAddress},
        layout::Index,
        tree::ChangedNodes,
        unix_ms,
    },
    shard::apply_batch::ApplyBatch,
};

/// A leaderboard's position in the shard's list, and the number of one of its periods.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) board: usize,
    pub(super) period: u64,
}

/// The cause of an entry's change, which selects its row in the [history].
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// A write of the player's cells.
    Write,
    /// An operator removes the entry.
    Removal,
    /// The player is erased, along with the history.
    Erasure,
}

impl ApplyBatch {
    /// Returns the period in which a write at `at` counts, if the shard keeps it.
    pub(super) fn leaderboard_target(&self, board: usize, at: Hlc) -> Option<Target> {
        let state = &self.leaderboards.boards[board];
        let period = state.definition.period_at(unix_ms(at)).filter(|period| *period >= state.first_period)?;
        Some(Target { board, period })
    }

    /// Returns the periods of a leaderboard that may have entries.
    pub(super) fn stored_targets(&self, board: usize) -> Vec<Target> {
        self.leaderboards.boards[board].periods.iter().map(|period| Target { board, period: period.number }).collect()
    }

    pub(super) fn leaderboard_index(&self, target: Target, player: &str) -> Index {
        Index::of_player(self.keyspace, player, self.leaderboards.boards[target.board].definition.id, target.period)
    }

    /// Reads an entry, even if it is stale.
    pub(super) fn leaderboard_entry(&self, target: Target, id: EntryId<'_>) -> Result<Option<Entry>> {
        let row = self.get(Family::Producers, &self.leaderboard_index(target, id.player).entry_key(id))?;
        row.as_deref().map(Entry::decode).transpose()
    }

    /// Removes a player's entries from one partition of a period, or from all. Returns the number of those that had not
    /// expired.
    pub(super) fn remove_entries_of(
        &mut self,
        nodes: &mut ChangedNodes,
        target: Target,
        player: &str,
        partition: Option<&str>,
        cause: Cause,
    ) -> Result<u64> {
        let entries: Vec<Entry> = if self.leaderboards.boards[target.board].definition.partition_by_qualifier {
            let rows = self.rows_of(Family::Producers, &self.leaderboard_index(target, player).entries_of(player))?;
            rows.values().map(|row| Entry::decode(row)).collect::<Result<_>>()?
        } else {
            Vec::from_iter(self.leaderboard_entry(target, EntryId { player, qualifier: None })?)
        };

        let mut removed = 0;
        for entry in entries {
            let definition = &self.leaderboards.boards[target.board].definition;
            let key = SortKey::parse(&entry.sort_key, definition)?;
            if partition.is_none() || partition == key.partition.as_deref() {
                let id = EntryId::new(definition, player, key.partition.as_deref());
                removed += u64::from(entry.expires > self.hlc);
                self.record_entry(target, id, Some(&entry), cause)?;
                self.replace_leaderboard_entry(nodes, target, id, Some(entry), None)?;
            }
        }
        Ok(removed)
    }

    /// Adds the stored entry `old` to the history, before it or its metadata changes.
    pub(super) fn record_entry(
        &mut self,
        target: Target,
        id: EntryId<'_>,
        old: Option<&Entry>,
        cause: Cause,
    ) -> Result<()> {
        let board = &self.leaderboards.boards[target.board];
        if board.history_from.is_none() {
            return Ok(());
        }
        let definition = &board.definition;
        let address = EntryAddress { keyspace: self.keyspace, definition, period: target.period, id };
        let row_key = key::past(&address.history_prefix(), self.hlc);
        let row = match cause {
            Cause::Write => {
                let live = old.filter(|old| old.expires > self.hlc);
                let state = address.state(live, |key| self.get(Family::Producers, key))?;
                history::write_row(self.hlc, &state, live.map_or(NEVER, |live| live.expires))
            }
            Cause::Removal => history::removal_row(self.hlc),
            Cause::Erasure => return Ok(()),
        };
        self.put(Family::History, row_key, row);
        Ok(())
    }

    /// Replaces the stored entry `old`. The caller must store `nodes` before the command ends.
    pub(super) fn replace_leaderboard_entry(
        &mut self,
        nodes: &mut ChangedNodes,
        target: Target,
        id: EntryId<'_>,
        old: Option<Entry>,
        new: Option<Entry>,
    ) -> Result<()> {
        if old == new {
            return Ok(());
        }
        let index = self.leaderboard_index(target, id.player);
        let read = |key: &[u8]| self.get(Family::Producers, key);
        if let Some(old) = old {
            nodes.remove(&read, &index.ranks(), &old.sort_key)?;
            if old.expires != NEVER {
                nodes.remove(&read, &index.expiries(), &old.encode())?;
            }
        }
        let Some(new) = new else {
            self.unset(Family::Producers, index.entry_key(id));
            if self.leaderboards.boards[target.board].definition.has_metadata() {
                self.unset(Family::Producers, index.metadata_key(id));
            }
            return Ok(());
        };
        let row = new.encode();
        let has_expiry = new.expires != NEVER;
        nodes.insert(&read, &index.ranks(), &new.sort_key)?;
        if has_expiry {
            nodes.insert(&read, &index.expiries(), &row)?;
        }
        self.set(Family::Producers, index.entry_key(id), row);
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

    pub(super) fn store_leaderboard_nodes(&mut self, nodes: ChangedNodes) {
        for (key, row) in nodes.into_rows() {
            match row {
                Some(row) => self.set(Family::Producers, key, row),
                None => self.unset(Family::Producers, key),
            }
        }
    }
}
