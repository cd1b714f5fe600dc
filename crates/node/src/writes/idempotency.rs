//! Hashes idempotency keys and the requests that they identify. Shards store the hashes, so they must not change.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use galoo_proto::{command::Idempotency, data::TransactRequest, limits::EVENT_TIME_UNSET, value::Event};
use prost::Message;
use ring::digest::{SHA256, digest};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

/// `scope` names the players of a transaction, and is empty for an append.
fn hashed(scope: &str, key: &str, content_hash: u64) -> Idempotency {
    let mut hash = Xxh3Default::new();
    hash.update(&(scope.len() as u64).to_le_bytes());
    hash.update(scope.as_bytes());
    hash.update(key.as_bytes());
    let hash = hash.digest128();
    #[allow(clippy::cast_possible_truncation, reason = "splits a number into its halves")]
    Idempotency { key_high: (hash >> 64) as u64, key_low: hash as u64, content_hash, sequence: 0 }
}

/// Returns the key that stands for `key` in a request with a token of `player`.
///
/// No header can carry its first byte, so a client with an ingest key cannot send it. The rest is a cryptographic hash,
/// because a client that chose the input of [`hashed`] could construct a collision.
pub(crate) fn scoped_to_player(player: &str, key: &str) -> String {
    let hash = digest(&SHA256, format!("{}:{player}{key}", player.len()).as_bytes());
    format!("\0player:{}", BASE64_STANDARD_NO_PAD.encode(hash))
}

pub(super) fn of_append(key: &str, events: &[Event]) -> Idempotency {
    let mut hash = Xxh3Default::new();
    let mut encoded = Vec::new();
    for event in events {
        encoded.clear();
        prost::encoding::message::encode(1, event, &mut encoded);
        hash.update(&encoded);
    }
    hashed("", key, hash.digest())
}

/// Hashes the key of a transaction on one player. Before cluster version 5, every transaction had this form.
pub(super) fn of_transaction(request: &TransactRequest) -> Option<Idempotency> {
    let first = request.writes.first().filter(|_| !request.idempotency_key.is_empty())?;
    Some(hashed(&first.player_id, &request.idempotency_key, xxh3_64(&request.encode_to_vec())))
}

/// Hashes the key of a transaction on several players, whatever their order. Returns `None` for other transactions.
///
/// The writes of one player keep their order, because it changes the result.
pub(super) fn of_player_set(request: &TransactRequest) -> Option<Idempotency> {
    let first = request.writes.first().filter(|_| !request.idempotency_key.is_empty())?;
    if request.writes.iter().all(|write| write.player_id == first.player_id) {
        return None;
    }

    let sorted = sorted(request);
    let players = sorted.writes.chunk_by(|left, right| left.player_id == right.player_id);
    let scope: String =
        players.map(|writes| format!("\0{}:{}", writes[0].player_id.len(), writes[0].player_id)).collect();
    Some(hashed(&scope, &request.idempotency_key, xxh3_64(&sorted.encode_to_vec())))
}

/// Returns a request with its players and marks in a fixed order.
fn sorted(request: &TransactRequest) -> Cow<'_, TransactRequest> {
    let mut sorted = Cow::Borrowed(request);
    if !(request.writes.is_sorted_by_key(|write| &write.player_id)
        && request.sources.is_sorted()
        && request.sinks.is_sorted())
    {
        let sorted = sorted.to_mut();
        sorted.writes.sort_by(|left, right| left.player_id.cmp(&right.player_id));
        sorted.sources.sort_unstable();
        sorted.sinks.sort_unstable();
    }
    sorted
}

/// Hashes a numbered key, `galoo-slot:SLOT:N`. Returns `None` for any other key.
pub(super) fn of_numbered(request: &TransactRequest) -> Option<Idempotency> {
    let (slot, number) = request.idempotency_key.strip_prefix("galoo-slot:")?.split_once(':')?;
    let sequence = number.parse().ok().filter(|number| *number > 0 && slot.len() == 32)?;
    Some(Idempotency { sequence, ..hashed("\0slot", slot, xxh3_64(&sorted(request).encode_to_vec())) })
}

/// Identifies a request by its sender, which the request's key names, and its number. No player is part of the hash, so
/// that a sender has one row per shard.
pub(super) fn in_sequence(request: &TransactRequest, sequence: u64) -> Idempotency {
    Idempotency { sequence, ..hashed("", &request.idempotency_key, xxh3_64(&request.encode_to_vec())) }
}

/// Gives `time_ms` to the events without a time. Call it after hashing, so that a later retry has the same hash.
pub(super) fn stamp_events(events: &mut [Event], time_ms: i64) {
    for event in events.iter_mut().filter(|event| event.event_time_ms == EVENT_TIME_UNSET) {
        event.event_time_ms = time_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scoped_key_is_stable_and_belongs_to_one_player() {
        assert_eq!(scoped_to_player("ann", "k1"), "\0player:64VTS3z0lY9zY2mk5e0DCFx/x0tqJhKH+FVWzPNLu7c");
        assert_ne!(scoped_to_player("ann", "k1"), scoped_to_player("annk", "1"));
    }
}
