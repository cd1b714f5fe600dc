//! Applies declarations, cell changes, erasures and maintenance steps to a shard's indexes ([`crate::index`]).
//!
//! Every change recomputes an entry from the row's current cells, so writes and backfill steps may interleave freely.

use std::collections::BTreeSet;

use galoo_proto::{
    Token,
    command::Outcome,
    index::{
        Claim, Index, IndexState, Indexes, Location, MaintainIndex,
        maintain_index::{Backfill, RemoveStale, Step},
    },
};
use prost::Message;

use crate::{
    Result,
    cell::{CurrentCell, NEVER},
    engine::Family,
    index::{
        layout::{self, Keys, Origin},
        values,
    },
    key::{self, Feature, RowKind},
    shard::{apply_batch::ApplyBatch, done},
    state::transitions::CellTransition,
};

/// The replacement of one of a player's entries.
pub(crate) struct EntryChange {
    /// The index's position in the shard's list.
    pub(crate) position: usize,
    pub(crate) qualifier: String,
    /// The stored entry, even if it has expired.
    pub(crate) old: Option<Origin>,
    pub(crate) new: Option<Origin>,
}

impl ApplyBatch {
    /// Returns the shard's indexes with their positions.
    pub(crate) fn index_definitions(&self) -> impl Iterator<Item = (usize, &Index)> {
        let states = self.indexes.indexes.iter().enumerate();
        states.filter_map(|(position, state)| Some((position, state.definition.as_ref()?)))
    }

    pub(super) fn index_at(&self, position: usize) -> &Index {
        self.indexes.indexes[position].definition.as_ref().expect("every index has a definition")
    }

    pub(super) fn index_position(&self, id: u64) -> Option<usize> {
        self.index_definitions().find(|(_, index)| index.id == id).map(|(position, _)| position)
    }

    pub(super) fn index_keys(&self, position: usize) -> Keys {
        Keys { keyspace: self.keyspace, id: self.index_at(position).id }
    }

    /// Returns how a write changes the entries of the indexes that `takes` accepts.
    pub(super) fn entry_changes(
        &self,
        player: &str,
        transitions: &[CellTransition],
        takes: impl Fn(&Index) -> bool,
    ) -> Result<Vec<EntryChange>> {
        let mut changes = Vec::new();
        for (position, index) in self.index_definitions().filter(|(_, index)| takes(index)) {
            let covered = transitions.iter().filter(|cell| index.covers(player, &cell.family, &cell.qualifier));
            let qualifiers: BTreeSet<&str> =
                covered.map(|cell| if index.is_per_cell() { cell.qualifier.as_str() } else { "" }).collect();
            for qualifier in qualifiers {
                let old = self.stored_origin(position, player, qualifier)?;
                let new = self.computed_origin(index, player, qualifier, transitions)?;
                changes.push(EntryChange { position, qualifier: qualifier.to_owned(), old, new });
            }
        }
        Ok(changes)
    }

    /// Updates the indexes for an accepted write. `claims` are those of its transaction in which the row takes part.
    pub(crate) fn update_indexes(
        &mut self,
        player: &str,
        transitions: &[CellTransition],
        claims: &[Claim],
    ) -> Result<()> {
        if self.indexes.indexes.is_empty() {
            return Ok(());
        }
        for change in self.entry_changes(player, transitions, |_| true)? {
            self.replace_entry(player, change, claims);
        }
        self.apply_claims(player, claims)
    }

    /// Removes a player's entries. The leader deletes the player's claims afterwards.
    pub(crate) fn forget_in_indexes(&mut self, player: &str) -> Result<()> {
        for position in 0..self.indexes.indexes.len() {
            let range = key::prefix_range(self.index_keys(position).of_player(RowKind::IndexOrigin, player));
            for (key, row) in self.rows_of(Family::Producers, &range)? {
                let qualifier = layout::parse_origin(&key)?.qualifier;
                let old = Some(Origin::decode(&row)?);
                self.replace_entry(player, EntryChange { position, qualifier, old, new: None }, &[]);
            }
        }
        Ok(())
    }

    /// Replaces the declarations, unless the shard has the same or a newer revision.
    pub(crate) fn declare_indexes(&mut self, declared: Indexes) -> Outcome {
        if declared.revision <= self.indexes.revision {
            return done(false);
        }
        let mut former = std::mem::take(&mut self.indexes.indexes);
        let id_of = |state: &IndexState| state.definition.as_ref().map_or(0, |index| index.id);
        for definition in declared.indexes {
            let state = match former.iter().position(|state| id_of(state) == definition.id) {
                Some(position) => former.swap_remove(position),
                None => IndexState {
                    definition: Some(definition),
                    declared_hlc: self.hlc.0,
                    backfill_from: Some(Vec::new()),
                    pruned_end: self.range().end,
                    ..IndexState::default()
                },
            };
            self.indexes.indexes.push(state);
        }

        // Ids are never reused, so no later command reads the rows of a dropped index.
        for dropped in &former {
            let keys = Keys { keyspace: self.keyspace, id: id_of(dropped) };
            RowKind::of_feature(Feature::Indexes).for_each(|kind| self.delete_range(Family::Producers, keys.all(kind)));
        }
        self.indexes.revision = declared.revision;
        self.store_index_states();
        done(true)
    }

    /// Applies a step that [`crate::index::maintenance`] has planned.
    pub(crate) fn maintain_index(&mut self, maintain: MaintainIndex) -> Result<Outcome> {
        let Some((position, step)) = self.index_position(maintain.id).zip(maintain.step) else {
            return Ok(done(false));
        };
        let before = self.indexes.indexes[position].clone();
        let mut has_removed = false;
        match step {
            Step::Backfill(step) => self.backfill_index(position, step)?,
            Step::RemoveStale(step) => has_removed = self.remove_stale_index_entries(position, &step)?,
            Step::Finish(_) => self.indexes.indexes[position].is_ready = true,
            Step::Resolved(revision) => {
                self.indexes.indexes[position].resolved_revision = before.resolved_revision.max(revision);
            }
        }

        let has_advanced = self.indexes.indexes[position] != before;
        if has_advanced {
            self.store_index_states();
        }
        Ok(done(has_advanced || has_removed))
    }

    fn backfill_index(&mut self, position: usize, step: Backfill) -> Result<()> {
        if self.indexes.indexes[position].backfill_from.as_ref() != Some(&step.from) {
            return Ok(());
        }
        for Location { player_id, qualifier } in step.rows {
            // The shard may have been split since the step was planned.
            if self.owns(Token::of(&player_id)) {
                let old = self.stored_origin(position, &player_id, &qualifier)?;
                let new = self.computed_origin(self.index_at(position), &player_id, &qualifier, &[])?;
                self.replace_entry(&player_id, EntryChange { position, qualifier, old, new }, &[]);
            }
        }

        // An ordered index has no claims to wait for.
        let is_ready = step.next.is_none() && !self.index_at(position).unique;
        let state = &mut self.indexes.indexes[position];
        state.backfill_from = step.next;
        state.is_ready = is_ready;
        Ok(())
    }

    /// Returns whether it has removed an entry.
    fn remove_stale_index_entries(&mut self, position: usize, step: &RemoveStale) -> Result<bool> {
        let mut has_removed = false;
        for Location { player_id, qualifier } in &step.rows {
            if let Some(old) = self.stored_origin(position, player_id, qualifier)?
                && (old.expires <= self.hlc || !self.owns(Token::of(player_id)))
            {
                let change = EntryChange { position, qualifier: qualifier.clone(), old: Some(old), new: None };
                self.replace_entry(player_id, change, &[]);
                has_removed = true;
            }
        }
        let end = self.range().end;
        if step.pruned_end == Some(end) {
            self.indexes.indexes[position].pruned_end = end;
        }
        Ok(has_removed)
    }

    pub(super) fn stored_origin(&self, position: usize, player: &str, qualifier: &str) -> Result<Option<Origin>> {
        let row = self.get(Family::Producers, &self.index_keys(position).origin(player, qualifier))?;
        row.as_deref().map(Origin::decode).transpose()
    }

    /// Returns the entry that a row has after `transitions`, which take precedence over its stored cells.
    pub(super) fn computed_origin(
        &self,
        index: &Index,
        player: &str,
        entry_qualifier: &str,
        transitions: &[CellTransition],
    ) -> Result<Option<Origin>> {
        let mut origin = Origin { expires: NEVER, values: Vec::new() };
        for column in &index.columns {
            let family = column.family.as_str();
            let qualifier = if column.qualifier.is_empty() { entry_qualifier } else { column.qualifier.as_str() };
            let found = transitions
                .binary_search_by(|cell| (cell.family.as_str(), cell.qualifier.as_str()).cmp(&(family, qualifier)));
            let stored;
            let version = match found {
                Ok(position) => transitions[position].new.as_ref(),
                Err(_) => {
                    let row = self.get(Family::Cells, &key::cell(self.keyspace, player, family, qualifier))?;
                    stored = row.as_deref().map(CurrentCell::decode).transpose()?;
                    stored.as_ref().and_then(|cell| cell.values.first())
                }
            };

            // Replicas differ in whether the row of an expired cell still exists.
            let Some(version) = version.filter(|version| version.expires > self.hlc) else { return Ok(None) };
            if !values::push_column(&mut origin.values, index, column, &version.value) {
                return Ok(None);
            }
            origin.expires = origin.expires.min(version.expires);
        }
        Ok(Some(origin))
    }

    /// Stores a change, and notes the claims that it leaves to the leader because they are not among `claims`.
    fn replace_entry(&mut self, player: &str, change: EntryChange, claims: &[Claim]) {
        let EntryChange { position, qualifier, old, new } = change;
        if old == new {
            return;
        }
        let keys = self.index_keys(position);
        let old_values = old.map(|old| old.values);
        let is_same = old_values.as_ref() == new.as_ref().map(|new| &new.values);
        // After a split, the claims of a departed player are the other shard's concern.
        let has_claims = self.index_at(position).unique && !is_same && self.owns(Token::of(player));
        let is_claimed = |values: &[u8]| claims.iter().any(|claim| claim.index == keys.id && claim.values == values);

        if let Some(values) = old_values.filter(|_| !is_same) {
            self.unset(Family::Producers, keys.entry(&values, player, &qualifier));
            if has_claims && !is_claimed(&values) {
                self.note_pending_claim(position, player, &values, false);
            }
        }
        let Some(new) = new else { return self.unset(Family::Producers, keys.origin(player, &qualifier)) };

        self.set(Family::Producers, keys.entry(&new.values, player, &qualifier), new.expires.0.to_be_bytes().to_vec());
        self.set(Family::Producers, keys.origin(player, &qualifier), new.encode());
        if has_claims && !is_claimed(&new.values) {
            self.note_pending_claim(position, player, &new.values, true);
        }
        if new.expires != NEVER && !self.indexes.indexes[position].has_expiries {
            self.indexes.indexes[position].has_expiries = true;
            self.store_index_states();
        }
    }

    /// Marks the states as changed. They are stored once, when the batch ends.
    pub(super) fn store_index_states(&mut self) {
        self.has_changed_indexes = true;
    }

    /// Adds the states to the batch if they have changed.
    pub(crate) fn stage_index_states(&mut self) {
        if std::mem::take(&mut self.has_changed_indexes) {
            self.put(Family::Meta, layout::states_key(self.keyspace), self.indexes.encode_to_vec());
        }
    }
}
