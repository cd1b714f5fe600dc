//! The keys of invariants, idempotency keys and transactions. [`RowKind`] documents their layout.

use std::ops::Range;

use galoo_proto::{
    Keyspace, Token,
    command::{Idempotency, TransactionId},
};

use super::{INVARIANTS, RowKind, push_text, tagged, with_numbers};

/// The key of the game's invariants.
pub(crate) fn invariants(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, INVARIANTS)
}

/// The key of an idempotency key's first outcome.
pub(crate) fn key_outcome(keyspace: Keyspace, slice: u64, idempotency: Idempotency) -> Vec<u8> {
    with_numbers(keyspace, RowKind::KeyOutcome, &[slice, idempotency.key_high, idempotency.key_low])
}

/// The range of the idempotency keys in time slices `[slices.start, slices.end)`.
pub(crate) fn key_outcome_slices(keyspace: Keyspace, slices: Range<u64>) -> Range<Vec<u8>> {
    with_numbers(keyspace, RowKind::KeyOutcome, &[slices.start])
        ..with_numbers(keyspace, RowKind::KeyOutcome, &[slices.end])
}

/// The key of the lock table.
pub(crate) fn locks(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, RowKind::Locks)
}

/// The key of a locked player's intent.
pub(crate) fn intent(keyspace: Keyspace, player: &str) -> Vec<u8> {
    let mut key = with_numbers(keyspace, RowKind::Intent, &[Token::of(player).0]);
    push_text(&mut key, player.as_bytes());
    key
}

/// The key of a committed transaction's record.
pub(crate) fn transaction(keyspace: Keyspace, id: TransactionId) -> Vec<u8> {
    with_numbers(keyspace, RowKind::Transaction, &[id.started, id.nonce, id.epoch.into()])
}

/// The range of the records of attempts that started in `[started.start, started.end)`.
pub(crate) fn transactions(keyspace: Keyspace, started: Range<u64>) -> Range<Vec<u8>> {
    with_numbers(keyspace, RowKind::Transaction, &[started.start])
        ..with_numbers(keyspace, RowKind::Transaction, &[started.end])
}
