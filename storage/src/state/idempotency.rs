//! Deduplication by idempotency key (P3, exactly once).
//!
//! The shard stores the first outcome of a key for the game's event id window, in the time slices of
//! [`super::event_ids`]. A split copies the keys to both shards: a part that was stored before the split included the
//! events of both.
//!
//! A node that retries only its own requests needs no row for each. It reuses a key with an increasing sequence number,
//! and the shard replaces the outcome.

use galoo_proto::{
    Hlc,
    command::{Idempotency, Outcome, outcome, rejection::Reason},
    record::KeyOutcome,
};
use prost::Message;

use super::{
    event_ids::window_ms,
    producers::{duplicate, stored_before_split},
};
use crate::{
    Result,
    engine::Family,
    key,
    shard::{apply_batch::ApplyBatch, decoded, rejected},
};

pub(super) fn key_conflict() -> Outcome {
    rejected(Reason::KeyConflict, 0, "the idempotency key was already used for a different request".to_owned())
}

impl ApplyBatch {
    /// Returns the row of a key that was used within the window.
    fn stored_outcome(&self, idempotency: Idempotency) -> Result<Option<KeyOutcome>> {
        let Some(ids) = self.state.event_ids else { return Ok(None) };

        // A key within the window is in the current time slice or the previous one.
        let read = |slice| self.get(Family::Producers, &key::key_outcome(self.keyspace, slice, idempotency));
        let row = match read(ids.slice)? {
            None if ids.slice > 1 => read(ids.slice - 1)?,
            row => row,
        };

        let is_current =
            |first: &KeyOutcome| self.hlc.millis().saturating_sub(Hlc(first.stored_at).millis()) < window_ms(&ids);
        Ok(decoded::<KeyOutcome>("idempotency key", row)?.filter(is_current))
    }

    /// Returns the outcome for a request whose key was used within the window: the first outcome, or a conflict.
    pub(crate) fn first_outcome_of(&self, idempotency: Option<Idempotency>) -> Result<Option<Outcome>> {
        let Some(idempotency) = idempotency else { return Ok(None) };
        let first = self.stored_outcome(idempotency)?.filter(|first| first.sequence >= idempotency.sequence);
        let Some(first) = first else { return Ok(None) };
        if (first.sequence, first.content_hash) != (idempotency.sequence, idempotency.content_hash) {
            return Ok(Some(key_conflict()));
        }

        let mut outcome = first.outcome.unwrap_or_default();
        if let Some(outcome::Result::Rejected(rejection)) = &mut outcome.result {
            rejection.duplicate = true;
        }
        Ok(Some(duplicate(if self.is_from_before_split(&outcome) { stored_before_split(&outcome) } else { outcome })))
    }

    /// Like [`Self::remember_outcome`] for a prepared transaction, which the sender's next request may have overtaken.
    pub(super) fn remember_resolved(&mut self, idempotency: Option<Idempotency>, outcome: &Outcome) -> Result<()> {
        if let Some(sequenced) = idempotency.filter(|idempotency| idempotency.sequence > 0)
            && self.stored_outcome(sequenced)?.is_some_and(|stored| stored.sequence > sequenced.sequence)
        {
            return Ok(());
        }
        self.remember_outcome(idempotency, outcome);
        Ok(())
    }

    /// Stores the outcome of a request, if it has a key.
    pub(crate) fn remember_outcome(&mut self, idempotency: Option<Idempotency>, outcome: &Outcome) {
        let Some(idempotency) = idempotency else { return };
        let first = KeyOutcome {
            stored_at: self.hlc.0,
            content_hash: idempotency.content_hash,
            outcome: Some(outcome.clone()),
            sequence: idempotency.sequence,
        };
        let slice = self.key_slice();
        self.set(Family::Producers, key::key_outcome(self.keyspace, slice, idempotency), first.encode_to_vec());
        // The outcome of a transaction can contain the data of a player whom another shard erases later.
        if !matches!(outcome.result, Some(outcome::Result::Appended(_))) {
            self.expire_ids_when_idle();
        }
    }
}
