//! Maintains the [column catalog](crate::columns) during apply.

use galoo_proto::{
    command::{AttributeColumns, AttributedColumn, Outcome},
    limits::ID_PREFIXES_MAX,
    topic::INTERNAL_FAMILY_PREFIX,
    value::PlayerWrite,
};

use crate::{
    Result,
    columns::{ATTRIBUTED, CellColumn, IdGroup},
    engine::Family,
    key,
    properties::Kinds,
    shard::{apply_batch::ApplyBatch, done},
};

/// The previous write of a command, and the kinds with which it is in the catalog. The writes of an import or a job
/// nearly all have the same columns.
#[derive(Default)]
pub(crate) struct PreviousWrite<'w>(pub(crate) Option<(&'w PlayerWrite, Vec<Option<Kinds>>)>);

impl PreviousWrite<'_> {
    /// Returns whether `write` would add nothing more to the catalog.
    pub(crate) fn has_same_columns(&self, write: &PlayerWrite, kinds: &[Option<Kinds>]) -> bool {
        let Some((previous, previous_kinds)) = &self.0 else { return false };
        let mut pairs = previous.mutations.iter().zip(&write.mutations).zip(kinds);
        previous_kinds == kinds
            && IdGroup::of_id(&previous.player_id) == IdGroup::of_id(&write.player_id)
            && pairs.all(|((old, new), kind)| {
                kind.is_none() || (old.family == new.family && old.qualifier == new.qualifier)
            })
    }
}

impl ApplyBatch {
    /// Adds the cells of a write to the catalog. `kinds` has the kind of each mutation's final value, if there is one.
    pub(crate) fn learn_columns(&mut self, write: &PlayerWrite, kinds: &[Option<Kinds>]) -> Result<()> {
        let mut group = IdGroup::of_id(&write.player_id);
        for (mutation, kinds) in write.mutations.iter().zip(kinds) {
            let Some(kinds) = *kinds else { continue };
            let family = mutation.family.as_str();
            let qualifier = mutation.qualifier.as_str();
            if self.format >= 11 && family.starts_with(INTERNAL_FAMILY_PREFIX) {
                continue;
            }
            if self.format < 12 {
                self.learn_unattributed(family, qualifier, kinds)?;
                continue;
            }

            // Only a new column can be the first of its group, so most writes take a single lookup.
            let mut key = key::group_column(self.keyspace, group, family, qualifier);
            let mut stored = self.stored_column(&key)?;
            if stored.is_none() && !self.admit_group(group)? {
                group = IdGroup::OVERFLOW;
                key = key::group_column(self.keyspace, group, family, qualifier);
                stored = self.stored_column(&key)?;
            }
            self.store_column(key, stored, CellColumn::new(kinds, self.hlc));
        }
        Ok(())
    }

    /// Adds a cell to the catalog as formats up to 11 do.
    fn learn_unattributed(&mut self, family: &str, qualifier: &str, kinds: Kinds) -> Result<()> {
        let key = key::qualifier(self.keyspace, family, qualifier);
        let stored = self.stored_column(&key)?.map(|column| column.kinds).unwrap_or_default();
        if !kinds.within(stored) {
            self.set(Family::Meta, key, vec![stored.with(kinds).0]);
        }
        Ok(())
    }

    pub(crate) fn stored_column(&self, key: &[u8]) -> Result<Option<CellColumn>> {
        self.get(Family::Meta, key)?.map(|row| CellColumn::decode(&row)).transpose()
    }

    fn store_column(&mut self, key: Vec<u8>, stored: Option<CellColumn>, added: CellColumn) {
        let mut column = stored.map_or(added, |stored| stored.with(added));
        if self.state.recount_hlc != 0 {
            column = column.noting(self.state.recount_hlc, added.kinds);
        }
        if stored != Some(column) {
            self.set(Family::Meta, key, column.encode());
        }
    }

    /// Returns whether the shard records the columns of `group`. It starts to if it is below its limit of groups.
    fn admit_group(&mut self, group: IdGroup) -> Result<bool> {
        let own = key::column_group(self.keyspace, group);
        if group == IdGroup::PLAIN || self.get(Family::Meta, &own)?.is_some() {
            return Ok(true);
        }
        // The row of the overflow group saves counting the groups on every such write.
        let overflow = key::column_group(self.keyspace, IdGroup::OVERFLOW);
        if self.get(Family::Meta, &overflow)?.is_some() {
            return Ok(false);
        }
        let is_admitted = self.rows_of(Family::Meta, &key::column_groups(self.keyspace))?.len() < ID_PREFIXES_MAX;
        self.set(Family::Meta, if is_admitted { own } else { overflow }, vec![0]);
        Ok(is_admitted)
    }

    /// Returns whether any row of this shard, or of a shard that it was split from, may have a cell.
    pub(crate) fn has_column(&self, family: &str, qualifier: &str) -> Result<bool> {
        let of_group = |group: IdGroup| key::group_column(self.keyspace, group, family, qualifier);
        let mut keys = vec![key::qualifier(self.keyspace, family, qualifier), of_group(IdGroup::PLAIN)];
        for group in self.rows_of(Family::Meta, &key::column_groups(self.keyspace))?.keys() {
            keys.push(of_group(IdGroup::of_key(group)?));
        }
        Ok(self.get_many(Family::Meta, &keys)?.iter().any(Option::is_some))
    }

    /// Applies a command from [`crate::columns::attribution_steps`]. Idempotent.
    pub(crate) fn attribute_columns(&mut self, command: AttributeColumns) -> Result<Outcome> {
        let group = IdGroup::of_prefix(&command.prefix);
        for AttributedColumn { family, qualifier, kinds } in command.columns {
            // A column that is not unattributed is internal, or its group has it already.
            let former = self.stored_column(&key::qualifier(self.keyspace, &family, &qualifier))?;
            let overflowed =
                self.stored_column(&key::group_column(self.keyspace, IdGroup::OVERFLOW, &family, &qualifier))?;
            let Some(CellColumn { first_written, .. }) = former.or(overflowed) else { continue };

            let key = key::group_column(self.keyspace, group, &family, &qualifier);
            let stored = self.stored_column(&key)?;
            let kinds = u8::try_from(kinds).map_or(Kinds::ALL, Kinds);
            self.store_column(key, stored, CellColumn::new(kinds, first_written));
        }

        // The limit of groups does not apply, because a kind's table depends on this row.
        let key = key::column_group(self.keyspace, group);
        if command.is_complete {
            self.set(Family::Meta, key, vec![ATTRIBUTED]);
        } else if self.get(Family::Meta, &key)?.is_none() {
            self.set(Family::Meta, key, vec![0]);
        }
        Ok(done(true))
    }
}
