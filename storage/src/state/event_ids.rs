//! Deduplication by client-assigned event id. An event is not stored if the same player's id was stored within the
//! game's window, by any producer.
//!
//! Each id is stored as a 128-bit hash with the HLC timestamp of its event, and counts as a duplicate for one window
//! from then. The rows are partitioned into *slices*. The first id to arrive after the newest slice is one window old
//! starts a new slice, and all but these two are removed with a range delete. A lookup therefore reads two slices
//! regardless of the window's length. An id occupies its 41 bytes of key and value for about two windows at most while
//! ids keep arriving, and longer otherwise.
//!
//! The results of idempotency keys are stored in the same way. They contain player data, so by default they expire much
//! sooner than ids. Once a command has given the ids a window of their own, the slices of the two advance separately.
//!
//! Forgetting a player keeps the hashes until they expire, so that a late retry does not bring the player back. The
//! slices then also advance while no ids arrive ([`is_expiry_due`]), because they hold the results of idempotency keys.
//! They also do so after a transaction with a key, whose result can contain the data of players in other shards.
//!
//! Undoing an import *frees* its ids. They are found by the timestamps of the commands that stored them, so an id that
//! another client stored first stays. A row in the newest slice marks each such timestamp, and expires after its ids.

use galoo_proto::{
    Hlc, Token,
    command::{EventIdWindowSet, Outcome, SetEventIdWindow, outcome},
    limits::KEY_WINDOW_MS_DEFAULT,
    record,
    value::Event,
};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    Error, Result,
    engine::Family,
    key,
    shard::{HashMap, apply_batch::ApplyBatch},
};

/// Returns the deduplication window in milliseconds.
pub(crate) fn window_ms(ids: &record::EventIds) -> u64 {
    if ids.window_ms == 0 { KEY_WINDOW_MS_DEFAULT } else { ids.window_ms }
}

/// The first command format in which slices advance without new ids.
const IDLE_EXPIRY_SINCE_FORMAT: u32 = 11;

/// Returns whether a `SetEventIdWindow` command at `now` would bring ids and keys that must expire in an idle shard
/// closer to their deletion.
pub fn is_expiry_due(state: &record::ShardState, now: Hlc) -> bool {
    let is_old = |ids: record::EventIds| now.millis().saturating_sub(Hlc(ids.began_hlc).millis()) >= window_ms(&ids);
    state.erased_slice > 0 && state.event_ids.is_some_and(is_old)
}

/// Starts a new slice if the newest one is one window old, and returns whether it did.
fn advance(slices: &mut record::EventIds, now: Hlc) -> bool {
    let begins = slices.slice == 0 || now.millis() - Hlc(slices.began_hlc).millis() >= window_ms(slices);
    if begins {
        (slices.slice, slices.began_hlc) = (slices.slice + 1, now.0);
    }
    begins
}

/// Hashes an event's id together with its player, so that ids are scoped to a player.
fn hash(event: &Event) -> u128 {
    let mut hash = Xxh3::new();
    hash.update(&(event.player_id.len() as u64).to_le_bytes());
    hash.update(event.player_id.as_bytes());
    hash.update(event.event_id.as_bytes());
    hash.digest128()
}

impl ApplyBatch {
    /// Returns the slices that hold event ids.
    fn id_slices(&self) -> Option<record::EventIds> {
        self.state.id_slices.or(self.state.event_ids)
    }

    /// Flags the events whose ids are already known or occur earlier in `events`, and records the other ids.
    ///
    /// Returns one flag per event, true if it must not be stored. The result is empty if no event has an id.
    pub(crate) fn repeated(&mut self, events: &[Event]) -> Result<Vec<bool>> {
        let named: Vec<_> = (0..events.len()).filter(|position| !events[*position].event_id.is_empty()).collect();
        if named.is_empty() {
            return Ok(Vec::new());
        }
        let keyspace = self.keyspace;
        let slice = self.id_slice();
        let ids: Vec<_> =
            named.iter().map(|position| (Token::of(&events[*position].player_id), hash(&events[*position]))).collect();
        let keys = |slice| ids.iter().map(move |(token, id)| key::event_id(keyspace, slice, *token, *id));
        let found = self.engine.get_many(Family::Producers, &keys(slice).chain(keys(slice - 1)).collect::<Vec<_>>())?;
        let (newest, before) = found.split_at(ids.len());
        let window_ms = window_ms(&self.id_slices().unwrap_or_default());
        let mut repeated = vec![false; events.len()];
        let mut freed = HashMap::default();
        for (at, position) in named.iter().enumerate() {
            let stored = match self.event_ids.get(&ids[at].1) {
                Some(stored) => Some(*stored),
                None => newest[at].as_ref().or(before[at].as_ref()).map(|row| stored_at(row)).transpose()?,
            };
            if let Some(stored) = stored
                && self.hlc.millis().saturating_sub(stored.millis()) < window_ms
                && !self.is_freed(slice, stored, &mut freed)?
            {
                repeated[*position] = true;
                continue;
            }
            self.event_ids.insert(ids[at].1, self.hlc);
            let (token, id) = ids[at];
            self.put(Family::Producers, key::event_id(keyspace, slice, token, id), self.hlc.0.to_be_bytes().to_vec());
        }
        let count = repeated.iter().filter(|repeated| **repeated).count();
        self.state.event_ids.get_or_insert_default().repeated += count as u64;
        Ok(repeated)
    }

    /// Returns whether the ids of the command at `stored` are free. `cache` has the results of earlier calls.
    fn is_freed(&self, slice: u64, stored: Hlc, cache: &mut HashMap<Hlc, bool>) -> Result<bool> {
        if let Some(is_freed) = cache.get(&stored) {
            return Ok(*is_freed);
        }
        let keys = [slice, slice - 1].map(|slice| key::freed_ids(self.keyspace, slice, stored));
        let is_freed = self.get_many(Family::Producers, &keys)?.iter().any(Option::is_some);
        cache.insert(stored, is_freed);
        Ok(is_freed)
    }

    /// Frees the ids that the commands with the timestamps `hlcs` have stored.
    pub(super) fn free_event_ids(&mut self, hlcs: &[u64]) {
        let Some(ids) = self.id_slices().filter(|ids| ids.slice > 0) else { return };
        for hlc in hlcs {
            self.set(Family::Producers, key::freed_ids(self.keyspace, ids.slice, Hlc(*hlc)), Vec::new());
        }
    }

    /// Returns when an event's id was recorded, if that was within the window. Records nothing.
    pub(crate) fn time_of_id(&self, event: &Event) -> Result<Option<Hlc>> {
        let Some(ids) = self.id_slices().filter(|_| !event.event_id.is_empty()) else { return Ok(None) };
        let id = hash(event);
        let mut stored = self.event_ids.get(&id).copied();
        for slice in [ids.slice, ids.slice.saturating_sub(1)] {
            if stored.is_none() {
                let key = key::event_id(self.keyspace, slice, Token::of(&event.player_id), id);
                stored = self.engine.get(Family::Producers, &key)?.map(|row| stored_at(&row)).transpose()?;
            }
        }
        match stored.filter(|stored| self.hlc.millis().saturating_sub(stored.millis()) < window_ms(&ids)) {
            Some(stored) if !self.is_freed(ids.slice, stored, &mut HashMap::default())? => Ok(Some(stored)),
            _ => Ok(None),
        }
    }

    /// Returns the slice for new ids. If the newest slice is one window old, starts a new one and deletes expired
    /// slices.
    fn id_slice(&mut self) -> u64 {
        let Some(ids) = &mut self.state.id_slices else { return self.key_slice() };
        let retained_from = Hlc(ids.began_hlc);
        let begins = advance(ids, self.hlc);
        let slice = ids.slice;
        if begins {
            self.delete_ids(slice, retained_from);
        }
        slice
    }

    /// Deletes the ids that precede the slice before `newest`, which began at `retained_from`.
    fn delete_ids(&mut self, newest: u64, retained_from: Hlc) {
        // Also drop the buffered ids of deleted slices, so that the result does not depend on how commands are batched.
        self.event_ids.retain(|_, stored| *stored >= retained_from);
        if newest > 2 {
            let keyspace = self.keyspace;
            self.delete_range(Family::Producers, key::event_id_slices(keyspace, 0..newest - 1));
            let freed_start = |slice| key::freed_ids(keyspace, slice, Hlc(0));
            self.delete_range(Family::Producers, freed_start(0)..freed_start(newest - 1));
        }
    }

    /// Like [`Self::id_slice`] for idempotency keys, and for the ids that share their slices.
    pub(crate) fn key_slice(&mut self) -> u64 {
        let keys = self.state.event_ids.get_or_insert_default();
        let retained_from = Hlc(keys.began_hlc);
        let begins = advance(keys, self.hlc);
        let slice = keys.slice;
        if begins && self.state.id_slices.is_none() {
            self.delete_ids(slice, retained_from);
        }
        if begins && slice > 2 {
            self.delete_range(Family::Producers, key::key_outcome_slices(self.keyspace, 0..slice - 1));
        }
        if slice >= self.state.erased_slice + 2 {
            self.state.erased_slice = 0;
        }
        slice
    }

    /// Makes the ids and keys stored so far expire even if no new ones arrive.
    pub(crate) fn expire_ids_when_idle(&mut self) {
        if self.format >= IDLE_EXPIRY_SINCE_FORMAT {
            self.state.erased_slice = self.state.event_ids.map_or(0, |ids| ids.slice);
        }
    }

    /// Sets the deduplication windows for both stored and future keys and ids.
    pub(crate) fn set_event_id_window(
        &mut self,
        SetEventIdWindow { window_ms, id_window_ms }: SetEventIdWindow,
    ) -> Outcome {
        let keys = self.state.event_ids.get_or_insert_default();
        keys.window_ms = window_ms;
        if id_window_ms > 0 {
            // The stored ids stay where they are, so their slices continue the shared numbers.
            self.state.id_slices.get_or_insert(record::EventIds { repeated: 0, ..*keys }).window_ms = id_window_ms;
        }
        if self.state.erased_slice > 0 {
            self.key_slice();
        }
        Outcome { result: Some(outcome::Result::EventIdWindowSet(EventIdWindowSet { window_ms })) }
    }
}

fn stored_at(row: &[u8]) -> Result<Hlc> {
    let bytes = row.try_into().map_err(|_| Error::row("event id", "expected 8 bytes"))?;
    Ok(Hlc(u64::from_be_bytes(bytes)))
}
