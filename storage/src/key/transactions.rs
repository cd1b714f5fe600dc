//! The keys of invariants, idempotency keys and transactions. The parent module documents their layout.

use std::ops::Range;

use galoo_proto::{
    Keyspace, Token,
    command::{Idempotency, TransactionId},
};

use super::{INTENT, INVARIANTS, KEY_OUTCOME, LOCKS, TRANSACTION, prefix_end, push_text, tagged};

fn with_numbers(keyspace: Keyspace, tag: u8, numbers: &[u64]) -> Vec<u8> {
    let mut key = tagged(keyspace, tag);
    key.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
    key
}

/// The key of the game's invariants.
pub(crate) fn invariants(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, INVARIANTS)
}

/// The key of an idempotency key's first outcome.
pub(crate) fn key_outcome(keyspace: Keyspace, slice: u64, idempotency: Idempotency) -> Vec<u8> {
    with_numbers(keyspace, KEY_OUTCOME, &[slice, idempotency.key_high, idempotency.key_low])
}

/// The range of the idempotency keys in time slices `[slices.start, slices.end)`.
pub(crate) fn key_outcome_slices(keyspace: Keyspace, slices: Range<u64>) -> Range<Vec<u8>> {
    with_numbers(keyspace, KEY_OUTCOME, &[slices.start])..with_numbers(keyspace, KEY_OUTCOME, &[slices.end])
}

/// The key of the lock table.
pub(crate) fn locks(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, LOCKS)
}

/// The key of a locked player's intent.
pub(crate) fn intent(keyspace: Keyspace, player: &str) -> Vec<u8> {
    let mut key = with_numbers(keyspace, INTENT, &[Token::of(player).0]);
    push_text(&mut key, player.as_bytes());
    key
}

/// The range of the intents of all players with `token` or a higher one.
pub(crate) fn intents_from(keyspace: Keyspace, token: Token) -> Range<Vec<u8>> {
    with_numbers(keyspace, INTENT, &[token.0])..prefix_end(&tagged(keyspace, INTENT))
}

/// The key of a committed transaction's record.
pub(crate) fn transaction(keyspace: Keyspace, id: TransactionId) -> Vec<u8> {
    with_numbers(keyspace, TRANSACTION, &[id.started, id.nonce, id.epoch.into()])
}

/// The range of the records of attempts that started in `[started.start, started.end)`.
pub(crate) fn transactions(keyspace: Keyspace, started: Range<u64>) -> Range<Vec<u8>> {
    with_numbers(keyspace, TRANSACTION, &[started.start])..with_numbers(keyspace, TRANSACTION, &[started.end])
}
