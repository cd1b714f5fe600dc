//! Reads a shard's locks, transaction records and invariants.

use std::sync::Arc;

use galoo_proto::{
    Keyspace,
    command::{Committed, Lock, ResolveTransaction, TransactionId},
    value::Invariants,
};

use crate::{
    Result,
    engine::{Family, Reader},
    key,
    shard::{decoded, read_invariants, read_locks},
    state::preview::Preview,
    view::View,
};

/// Returns whether a transaction has locked a player, without a snapshot.
pub fn is_locked(reader: &dyn Reader, keyspace: Keyspace, player: &str) -> Result<bool> {
    // The lock table is usually empty, and unlike a player's intent it stays in the row cache.
    if reader.get(Family::Producers, &key::locks(keyspace))?.is_none_or(|table| table.is_empty()) {
        return Ok(false);
    }
    Ok(reader.get(Family::Producers, &key::intent(keyspace, player))?.is_some())
}

impl View {
    /// Returns whether any player is locked. Reads nothing.
    pub fn has_locks(&self) -> bool {
        self.state.transactions.is_some_and(|transactions| transactions.locks > 0)
    }

    /// Returns one lock per locked player, oldest first. The view shows those players without the prepared changes.
    pub fn locks(&self) -> Result<Vec<Lock>> {
        let entries = read_locks(self.reader.as_ref(), self.keyspace, &self.state)?.entries;
        Ok(entries.into_iter().filter_map(|entry| entry.lock).collect())
    }

    /// Returns the record of a transaction that this shard has committed and not yet collected.
    pub fn transaction(&self, id: TransactionId) -> Result<Option<Committed>> {
        decoded("transaction", self.reader.get(Family::Producers, &key::transaction(self.keyspace, id))?)
    }

    /// Like [`Self::transaction`] for each id, with one batched lookup.
    pub fn transactions(&self, ids: &[TransactionId]) -> Result<Vec<Option<Committed>>> {
        let keys: Vec<_> = ids.iter().map(|id| key::transaction(self.keyspace, *id)).collect();
        self.reader.get_many(Family::Producers, &keys)?.into_iter().map(|row| decoded("transaction", row)).collect()
    }

    /// Returns a view in which committed transactions have changed the player state, and whether they also have
    /// events in this shard. The view never shows those events.
    pub fn with_resolved(&self, resolutions: &[ResolveTransaction]) -> Result<(Self, bool)> {
        let Preview { reader, state, omits_events } =
            Preview::new(self.reader.clone(), self.keyspace, *self.state, resolutions)?;
        Ok((Self { reader, state: Arc::new(state), ..self.clone() }.at(self.now), omits_events))
    }

    /// Returns the invariants that the shard enforces.
    pub fn invariants(&self) -> Result<Invariants> {
        read_invariants(self.reader.as_ref(), self.keyspace)
    }
}
