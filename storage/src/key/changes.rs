//! The keys of the change log and of pending expiries. [`RowKind`] documents their layout.
//!
//! They contain hashes instead of names, so the rows that an erasure or a split leaves behind name no player.

use std::ops::{Range, RangeInclusive};

use galoo_proto::{Hlc, Keyspace, Token};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use super::{RowKind, prefix_end, prefix_range, push_text, tagged, take_u64, with_numbers};
use crate::{Error, Result};

/// The tag of the tracked families in the meta column family.
pub(crate) const TRACKED_FAMILIES: u8 = 0x14;

/// Makes a player's second hash independent of the token.
const PLAYER_SEED: u64 = 0x6368_616e_6765_7331;

/// Identifies a player with 128 bits, and sorts by token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PlayerHash {
    pub(crate) token: u64,
    pub(crate) hash: u64,
}

impl PlayerHash {
    pub(crate) fn of(player: &str) -> Self {
        Self { token: Token::of(player).0, hash: xxh3_64_with_seed(player.as_bytes(), PLAYER_SEED) }
    }
}

/// Identifies a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CellHash {
    player: PlayerHash,
    name: [u64; 2],
}

impl CellHash {
    pub(crate) fn of(player: &str, family: &str, qualifier: &str) -> Self {
        let mut name = Vec::with_capacity(family.len() + qualifier.len() + 2);
        push_text(&mut name, family.as_bytes());
        name.extend_from_slice(qualifier.as_bytes());
        let hash = xxh3_128(&name);
        Self { player: PlayerHash::of(player), name: [(hash >> 64) as u64, hash as u64] }
    }
}

/// The key of the families that are tracked, or were recently.
pub(crate) fn tracked_families(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, TRACKED_FAMILIES)
}

/// The key of the entry that locates the change `seq`.
pub(crate) fn change_entry(keyspace: Keyspace, seq: u64) -> Vec<u8> {
    with_numbers(keyspace, RowKind::ChangeEntry, &[seq])
}

/// The range of the entries of `seqs`.
pub(crate) fn change_entries(keyspace: Keyspace, seqs: RangeInclusive<u64>) -> Range<Vec<u8>> {
    change_entry(keyspace, *seqs.start())..prefix_end(&change_entry(keyspace, *seqs.end()))
}

/// The key of a change.
pub(crate) fn state_change(keyspace: Keyspace, player: PlayerHash, seq: u64) -> Vec<u8> {
    with_numbers(keyspace, RowKind::StateChange, &[player.token, player.hash, seq])
}

/// The range of a player's changes among `seqs`.
pub(crate) fn state_changes(keyspace: Keyspace, player: PlayerHash, seqs: RangeInclusive<u64>) -> Range<Vec<u8>> {
    state_change(keyspace, player, *seqs.start())..prefix_end(&state_change(keyspace, player, *seqs.end()))
}

/// The range of a player's changes or pending expiries.
pub(crate) fn change_rows_of(keyspace: Keyspace, kind: RowKind, player: PlayerHash) -> Range<Vec<u8>> {
    prefix_range(with_numbers(keyspace, kind, &[player.token, player.hash]))
}

/// The key of a cell's pending expiry.
pub(crate) fn pending_expiry(keyspace: Keyspace, CellHash { player, name }: CellHash) -> Vec<u8> {
    with_numbers(keyspace, RowKind::PendingExpiry, &[player.token, player.hash, name[0], name[1]])
}

/// The key that orders a cell's pending expiry by time.
pub(crate) fn scheduled_expiry(keyspace: Keyspace, expires: Hlc, CellHash { player, name }: CellHash) -> Vec<u8> {
    with_numbers(keyspace, RowKind::ScheduledExpiry, &[expires.0, player.token, player.hash, name[0], name[1]])
}

/// The range of the expiries that are scheduled at `from` or later.
pub(crate) fn scheduled_expiries(keyspace: Keyspace, from: Hlc) -> Range<Vec<u8>> {
    with_numbers(keyspace, RowKind::ScheduledExpiry, &[from.0])..prefix_end(&tagged(keyspace, RowKind::ScheduledExpiry))
}

/// Decodes a key of [`scheduled_expiry`].
pub(crate) fn parse_scheduled_expiry(key: &[u8]) -> Result<(Hlc, CellHash)> {
    let mut rest = key.get(9..).unwrap_or_default();
    let mut number = || take_u64(&mut rest).ok_or_else(|| Error::row("expiry key", "too short"));
    let expires = Hlc(number()?);
    let player = PlayerHash { token: number()?, hash: number()? };
    Ok((expires, CellHash { player, name: [number()?, number()?] }))
}
