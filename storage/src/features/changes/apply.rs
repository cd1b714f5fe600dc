//! Writes the [change log](crate::changes): appends the changes of tracked families, trims the log, and erases players.

use galoo_proto::{
    Token,
    command::{MaintainChanges, Outcome},
    data::{StateChange, state_change::Kind},
    record::{ChangeEntry, ChangeLog, TrackedFamilies, TrackedFamily},
};
use prost::Message;

use crate::{
    Error, Result,
    cell::{NEVER, Version},
    engine::Family,
    key::{self, PlayerHash, RowKind},
    shard::{apply_batch::ApplyBatch, decoded, done},
    state::transitions::CellTransition,
};

impl ApplyBatch {
    /// Returns whether any family is tracked.
    pub(crate) fn tracks_changes(&self) -> bool {
        self.state.changes.is_some_and(|log| log.families > 0)
    }

    /// Returns whether the changes of a family are logged.
    pub(crate) fn tracks_family(&self, family: &str) -> bool {
        self.families.get(family).is_some_and(|declared| declared.changes_retention_ms > 0)
    }

    pub(super) fn change_log(&mut self) -> &mut ChangeLog {
        self.state.changes.get_or_insert_default()
    }

    pub(super) fn tracked_families(&self) -> Result<Vec<TrackedFamily>> {
        let row = self.get(Family::Meta, &key::tracked_families(self.keyspace))?;
        Ok(decoded::<TrackedFamilies>("tracked families", row)?.unwrap_or_default().families)
    }

    pub(super) fn store_tracked_families(&mut self, families: Vec<TrackedFamily>) {
        self.set(Family::Meta, key::tracked_families(self.keyspace), TrackedFamilies { families }.encode_to_vec());
    }

    /// Starts or stops the tracking of a family whose declaration has just changed.
    pub(crate) fn update_tracking(&mut self, name: &str, was_tracked: bool) -> Result<()> {
        let is_tracked = self.tracks_family(name);
        if is_tracked == was_tracked {
            return Ok(());
        }
        self.state.version = self.state.version.max(12);

        // A stop and a restart each take a sequence number, so that a reader on either side of them notices the gap.
        let mut families = self.tracked_families()?;
        let mut gap_seq = 0;
        if families.iter().any(|family| family.name == name) {
            gap_seq = self.append_change_entry(ChangeEntry::default());
            self.change_log().gap_seq = gap_seq;
        }

        // No valid position precedes a gap that has been trimmed.
        let trimmed_seq = self.change_log().trimmed_seq;
        families.retain(|family| family.name != name && (family.since_hlc != 0 || family.gap_seq > trimmed_seq));
        let since_hlc = if is_tracked { self.hlc.0 } else { 0 };
        let is_backfilling = is_tracked && self.state.expires_hlc > self.hlc.0;
        families.push(TrackedFamily { name: name.to_owned(), since_hlc, gap_seq, is_backfilling });

        if is_backfilling {
            self.start_expiry_backfill();
        }
        let tracked = families.iter().filter(|family| family.since_hlc != 0).count();
        self.change_log().families = u32::try_from(tracked).unwrap_or(u32::MAX);
        self.store_tracked_families(families);
        Ok(())
    }

    /// Appends the transitions of a write that are in tracked families.
    pub(crate) fn log_transitions(&mut self, player: &str, transitions: &[CellTransition]) -> Result<()> {
        for transition in transitions {
            let CellTransition { family, qualifier, old, new, expired, .. } = transition;
            if !self.tracks_family(family) {
                continue;
            }
            let cell = (player, family.as_str(), qualifier.as_str());

            // The sweep may not have reached an expiry that this write follows.
            if let Some(expired) = expired {
                self.log_expiry_if_pending(cell, expired)?;
            }
            if let Some(old) = old.as_ref().filter(|old| old.expires != NEVER) {
                self.cancel_expiry(cell, old.expires);
            }

            let kind = if new.is_some() { Kind::Put } else { Kind::Delete };
            let value_of = |version: &Option<Version>| version.as_ref().map(|version| version.value.clone());
            let expiring = new.as_ref().filter(|new| new.expires != NEVER);
            self.log_change(StateChange {
                player_id: player.to_owned(),
                family: family.clone(),
                qualifier: qualifier.clone(),
                kind: kind.into(),
                version: self.hlc.0,
                old_value: value_of(old),
                new_value: value_of(new),
                expires_ms: expiring.map_or(0, |new| new.expires.millis()),
                seq: 0,
            });

            // The write of a value that has already expired is a deletion, so this time is after the write.
            if let Some(new) = expiring {
                self.schedule_expiry(cell, new.expires);
            }
        }
        Ok(())
    }

    /// Appends a change, and assigns its sequence number.
    pub(super) fn log_change(&mut self, change: StateChange) {
        let player = PlayerHash::of(&change.player_id);
        let seq = self.change_log().last_seq + 1;
        let row = StateChange { seq, ..change }.encode_to_vec();
        let entry = ChangeEntry { token: player.token, player_hash: player.hash, hlc: 0, bytes: row.len() as u64 };
        self.append_change_entry(entry);
        self.put(Family::Producers, key::state_change(self.keyspace, player, seq), row);
    }

    /// Appends an entry, and returns its sequence number.
    fn append_change_entry(&mut self, entry: ChangeEntry) -> u64 {
        let log = self.change_log();
        log.last_seq += 1;
        let seq = log.last_seq;

        // Unlike `self.hlc`, the shard's timestamp does not go back while an intent is applied.
        let entry = ChangeEntry { hlc: self.state.hlc, ..entry };
        self.set(Family::Producers, key::change_entry(self.keyspace, seq), entry.encode_to_vec());
        self.recent.note_change();
        seq
    }

    /// Deletes a player's changes and pending expiries, and tells subscribers. The caller must write the batch before
    /// the next command.
    pub(crate) fn forget_changes(&mut self, player: &str) {
        if self.state.changes.is_none() {
            return;
        }
        for kind in [RowKind::StateChange, RowKind::PendingExpiry] {
            self.delete_range(Family::Producers, key::change_rows_of(self.keyspace, kind, PlayerHash::of(player)));
        }
        if self.tracks_changes() {
            let player_id = player.to_owned();
            let version = self.hlc.0;
            self.log_change(StateChange { player_id, kind: Kind::Erasure.into(), version, ..StateChange::default() });
        }
    }

    /// Applies a [planned](crate::changes::maintenance) step.
    pub(crate) fn maintain_changes(&mut self, step: MaintainChanges) -> Result<Outcome> {
        if self.state.changes.is_none() {
            return Ok(done(false));
        }
        let mut changed = self.trim_changes(step.trim_through_seq)?;
        if let Some(backfill) = step.backfill {
            changed |= self.backfill_expiries(backfill)?;
        }
        if step.sweep {
            changed |= self.sweep_expiries()?;
        }
        Ok(done(changed))
    }

    /// Deletes the changes up to `through_seq`. Returns whether there were any.
    fn trim_changes(&mut self, through_seq: u64) -> Result<bool> {
        let log = *self.change_log();
        let through_seq = through_seq.min(log.last_seq);
        if through_seq <= log.trimmed_seq {
            return Ok(false);
        }
        let range = key::change_entries(self.keyspace, log.trimmed_seq + 1..=through_seq);
        for (entry_key, row) in self.rows_of(Family::Producers, &range)? {
            let entry = ChangeEntry::decode(row.as_slice()).map_err(|error| Error::row("change entry", error))?;
            if entry.bytes > 0 && self.owns(Token(entry.token)) {
                let player = PlayerHash { token: entry.token, hash: entry.player_hash };
                let seq = key::last_number(&entry_key)?;
                self.delete(Family::Producers, key::state_change(self.keyspace, player, seq));
            }
            self.delete(Family::Producers, entry_key);
        }
        self.change_log().trimmed_seq = through_seq;
        Ok(true)
    }
}
