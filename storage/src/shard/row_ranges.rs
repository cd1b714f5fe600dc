//! Finds the key ranges in which a shard stores a [kind of row](RowKind).

use std::ops::{Range, RangeInclusive};

use galoo_proto::{Keyspace, record::ShardState};

use crate::{
    Result,
    engine::{Direction, Family, Reader},
    index,
    key::{self, Feature, RowKind},
    leaderboard::layout,
    view::View,
};

/// The stored rows of one shard.
#[derive(Clone, Copy)]
pub(crate) struct StoredRows<'a> {
    pub(crate) reader: &'a dyn Reader,
    pub(crate) keyspace: Keyspace,
    pub(crate) state: &'a ShardState,
}

impl<'a> StoredRows<'a> {
    pub(crate) fn of(view: &'a View) -> Self {
        Self { reader: view.reader(), keyspace: view.keyspace(), state: view.state() }
    }

    /// Returns the kinds of rows that the shard may have, or may have had.
    pub(crate) fn kinds(self) -> Result<Vec<RowKind>> {
        let has_row = |key: Vec<u8>| self.reader.get(Family::Meta, &key).map(|row| row.is_some());
        let has_indexes = has_row(index::layout::states_key(self.keyspace))?;
        let has_leaderboards = has_row(layout::states_key(self.keyspace))?;
        let is_used = |kind: &RowKind| match kind.rules().feature {
            Feature::Deduplication | Feature::Topics => true,
            Feature::Transactions => self.state.transactions.is_some(),
            Feature::Leaderboards => has_leaderboards,
            Feature::Aliases => self.state.has_aliases || self.state.has_tie_keys,
            Feature::Indexes => has_indexes,
            Feature::Changes => self.state.changes.is_some(),
            Feature::Jobs => self.state.jobs_hlc != 0,
            Feature::Tables => self.state.has_table_parts,
        };
        Ok(RowKind::ALL.iter().copied().filter(is_used).collect())
    }

    /// Returns the ranges with the rows of a kind that may belong to one of `tokens`: one for each index, job or part
    /// if the keys start with an id.
    pub(crate) fn ranges(self, kind: RowKind, tokens: &RangeInclusive<u64>) -> Result<Vec<Range<Vec<u8>>>> {
        let rules = kind.rules();
        if !rules.token.has_id() {
            return Ok(vec![kind.range(self.keyspace, None, tokens.clone())]);
        }
        let ids = match rules.feature {
            Feature::Indexes => index::read_ids(self.reader, self.keyspace)?,
            Feature::Jobs => self.ids(RowKind::JobPart)?,
            Feature::Tables => self.ids(RowKind::TablePart)?,
            Feature::Deduplication
            | Feature::Transactions
            | Feature::Leaderboards
            | Feature::Topics
            | Feature::Aliases
            | Feature::Changes => unreachable!("the keys of {kind:?} start with an id that no row lists"),
        };
        Ok(ids.into_iter().map(|id| kind.range(self.keyspace, Some(id), tokens.clone())).collect())
    }

    /// Returns the ids in the keys of a kind that has one row for each.
    pub(crate) fn ids(self, kind: RowKind) -> Result<Vec<u64>> {
        let range = kind.all(self.keyspace);
        let mut rows = self.reader.rows(Family::Producers, &range.start..&range.end, Direction::Forward)?;
        let mut ids = Vec::new();
        while let Some((key, _)) = rows.next()? {
            ids.push(key::last_number(key)?);
        }
        Ok(ids)
    }
}
