//! The keys of aliases and moved events. [`RowKind`] documents their layout.

use std::ops::Range;

use galoo_proto::{Keyspace, Seq, Token};

use super::{RowKind, prefix_range, push_text, with_numbers};

/// The byte that follows the player in the key of its identity row.
pub(crate) const IDENTITY_ROW: u8 = 0;
const LINK: u8 = 1;

fn of_player(keyspace: Keyspace, kind: RowKind, player: &str, suffix: &[u8]) -> Vec<u8> {
    let mut key = with_numbers(keyspace, kind, &[Token::of(player).0]);
    push_text(&mut key, player.as_bytes());
    key.extend(suffix);
    key
}

/// The key of a player's identity row.
pub(crate) fn identity(keyspace: Keyspace, player: &str) -> Vec<u8> {
    of_player(keyspace, RowKind::Identity, player, &[IDENTITY_ROW])
}

/// The range of a player's identity row and links.
pub(crate) fn identity_rows(keyspace: Keyspace, player: &str) -> Range<Vec<u8>> {
    prefix_range(of_player(keyspace, RowKind::Identity, player, &[]))
}

/// The key of the link whose first copy is `first`.
pub(crate) fn link(keyspace: Keyspace, player: &str, first: Seq) -> Vec<u8> {
    [links(keyspace, player).start.as_slice(), &first.0.to_be_bytes()].concat()
}

/// The range of a player's links, in sequence order.
pub(crate) fn links(keyspace: Keyspace, player: &str) -> Range<Vec<u8>> {
    prefix_range(of_player(keyspace, RowKind::Identity, player, &[LINK]))
}

/// The key that marks an alias as having events to move.
pub(crate) fn pending_alias(keyspace: Keyspace, player: &str) -> Vec<u8> {
    of_player(keyspace, RowKind::PendingAlias, player, &[])
}

/// The key of the bitmaps of one block of sequence numbers.
pub(crate) fn moved_block(keyspace: Keyspace, block: u64) -> Vec<u8> {
    with_numbers(keyspace, RowKind::MovedBlock, &[block])
}

/// The key of an entry of the move log.
pub(crate) fn move_entry(keyspace: Keyspace, number: u64) -> Vec<u8> {
    with_numbers(keyspace, RowKind::Move, &[number])
}
