//! The engine keys of leaderboards. Integers are big-endian, and `text` is escaped as in [`crate::key`].
//!
//! ```text
//! meta        keyspace u64 | 0x10                                     -> LeaderboardStates
//! producers   keyspace u64 | 0x10 partition u8, leaderboard u64, period u64 | ...
//!             ... | 0x01 token u64, player text, [qualifier text]     -> expires u64, sort key (see `entry`)
//!             ... | 0x02 node u64                                     -> LeaderboardNode of the sort keys
//!             ... | 0x03 node u64                                     -> LeaderboardNode of (expires u64, sort key)
//!             ... | 0x04 token u64, player text, [qualifier text]     -> Value (the entry's metadata)
//! ```
//!
//! In this module, a partition is a token partition: the top five bits of the player's token. It comes first, so that a
//! split and the compaction after an erasure each need one key range. The second tree holds only the entries that
//! expire. Only the keys of a leaderboard that is partitioned by qualifier have a qualifier.

use std::ops::{Range, RangeInclusive};

use galoo_proto::{Keyspace, Token, TokenRange, record::LeaderboardNode};
use prost::Message;

use super::entry::{Entry, EntryId, decode_metadata};
use crate::{
    Error, Result,
    key::{LEADERBOARDS, PARTITION_BITS, RowKind, prefix_end, prefix_range, push_text, take_text, take_u64},
};

/// The length of a key up to and including the period.
const INDEX_PREFIX_BYTES: usize = 26;
/// The offset of the token in the key of a player's row.
pub(crate) const PLAYER_TOKEN_AT: usize = INDEX_PREFIX_BYTES + 1;

const PLAYER: u8 = 1;
const RANK_NODE: u8 = 2;
const EXPIRY_NODE: u8 = 3;
const METADATA: u8 = 4;

/// Returns the partition that contains a token.
pub(crate) fn partition_of(token: Token) -> u8 {
    (token.0 >> (u64::BITS - PARTITION_BITS)) as u8
}

/// Returns the partitions that overlap a token range.
pub(crate) fn partitions(range: TokenRange) -> RangeInclusive<u8> {
    partition_of(Token(range.start))..=partition_of(Token(range.end.wrapping_sub(1)))
}

/// The key of the shard's leaderboard states.
pub(crate) fn states_key(keyspace: Keyspace) -> Vec<u8> {
    [keyspace.0.to_be_bytes().as_slice(), &[LEADERBOARDS]].concat()
}

/// Returns whether a row of an index is that of a player, and not a node of a tree.
pub(crate) fn is_player_key(key: &[u8]) -> bool {
    matches!(key.get(INDEX_PREFIX_BYTES), Some(&(PLAYER | METADATA)))
}

/// The range of a partition's rows for the periods of a leaderboard that precede `period`.
pub(crate) fn periods_before(keyspace: Keyspace, partition: u8, board: u64, period: u64) -> Range<Vec<u8>> {
    let start = |period| Index::new(keyspace, partition, board, period).prefix.to_vec();
    start(0)..start(period)
}

/// The rows of one period of a leaderboard in one partition.
pub(crate) struct Index {
    partition: u8,
    prefix: [u8; INDEX_PREFIX_BYTES],
}

/// The location of a tree's nodes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tree([u8; INDEX_PREFIX_BYTES + 1]);

impl Index {
    pub(crate) fn new(keyspace: Keyspace, partition: u8, board: u64, period: u64) -> Self {
        let keyspace = keyspace.0.to_be_bytes();
        let tag = RowKind::Leaderboard.into();
        let prefix = joined(&[&keyspace, &[tag, partition], &board.to_be_bytes(), &period.to_be_bytes()]);
        Self { partition, prefix }
    }

    /// Returns the index that holds a player's entry.
    pub(crate) fn of_player(keyspace: Keyspace, player: &str, board: u64, period: u64) -> Self {
        Self::new(keyspace, partition_of(Token::of(player)), board, period)
    }

    fn token_prefix(&self, token: u64) -> Vec<u8> {
        [self.prefix.as_slice(), &[PLAYER], &token.to_be_bytes()].concat()
    }

    /// The key of an entry's row.
    pub(crate) fn entry_key(&self, id: EntryId<'_>) -> Vec<u8> {
        let mut key = self.token_prefix(Token::of(id.player).0);
        push_text(&mut key, id.player.as_bytes());
        if let Some(qualifier) = id.qualifier {
            push_text(&mut key, qualifier.as_bytes());
        }
        key
    }

    /// The range of the rows of all entries.
    pub(crate) fn entries(&self) -> Range<Vec<u8>> {
        prefix_range([self.prefix.as_slice(), &[PLAYER]].concat())
    }

    /// The range of the rows of all entries of a player.
    pub(crate) fn entries_of(&self, player: &str) -> Range<Vec<u8>> {
        prefix_range(self.entry_key(EntryId { player, qualifier: None }))
    }

    /// The key of an entry's metadata.
    pub(crate) fn metadata_key(&self, id: EntryId<'_>) -> Vec<u8> {
        let mut key = self.entry_key(id);
        key[INDEX_PREFIX_BYTES] = METADATA;
        key
    }

    /// The ranges of the rows of players outside `range`. There are none unless the range ends within the partition.
    pub(crate) fn players_outside(&self, range: TokenRange) -> Vec<Range<Vec<u8>>> {
        let is_inside = |bound: u64| bound << PARTITION_BITS != 0 && partition_of(Token(bound)) == self.partition;
        let before_range = is_inside(range.start).then(|| self.token_prefix(0)..self.token_prefix(range.start));
        let after_range =
            is_inside(range.end).then(|| self.token_prefix(range.end)..prefix_end(&self.token_prefix(u64::MAX)));
        before_range.into_iter().chain(after_range).collect()
    }

    /// The tree of all sort keys.
    pub(crate) fn ranks(&self) -> Tree {
        Tree(joined(&[&self.prefix, &[RANK_NODE]]))
    }

    /// The tree of the entries that expire, in order of expiry.
    pub(crate) fn expiries(&self) -> Tree {
        Tree(joined(&[&self.prefix, &[EXPIRY_NODE]]))
    }
}

impl Tree {
    pub(crate) fn node_key(&self, node: u64) -> [u8; INDEX_PREFIX_BYTES + 9] {
        joined(&[&self.0, &node.to_be_bytes()])
    }
}

/// Concatenates parts of `N` bytes in total. A rank builds hundreds of keys, so they are not allocated.
#[inline]
fn joined<const N: usize>(parts: &[&[u8]]) -> [u8; N] {
    let mut bytes = [0; N];
    let mut length = 0;
    for part in parts {
        bytes[length..length + part.len()].copy_from_slice(part);
        length += part.len();
    }
    assert_eq!(length, N, "the parts of a leaderboard key have fixed lengths");
    bytes
}

/// A row's kind, key components and decoded value.
type Description = (&'static str, Vec<(&'static str, String)>, String);

/// Decodes a row of an index for display. Consumes the part of its key that follows the tag.
pub(crate) fn describe(rest: &mut &[u8], value: &[u8]) -> Result<Description> {
    let malformed = || Error::row("leaderboard key", "malformed");
    let partition = rest.split_off_first().copied().ok_or_else(malformed)?;
    let (board, period) = take_u64(rest).zip(take_u64(rest)).ok_or_else(malformed)?;
    let kind = rest.split_off_first().copied().ok_or_else(malformed)?;
    let number = take_u64(rest).ok_or_else(malformed)?;
    let mut fields =
        vec![("partition", partition.to_string()), ("leaderboard", board.to_string()), ("period", period.to_string())];
    match kind {
        PLAYER | METADATA => {
            fields.extend([("token", format!("{number:016x}")), ("player", take_text(rest).ok_or_else(malformed)?)]);
            if !rest.is_empty() {
                fields.push(("qualifier", take_text(rest).ok_or_else(malformed)?));
            }
            if kind == METADATA {
                return Ok(("leaderboard metadata", fields, format!("{:?}", decode_metadata(value)?)));
            }
            Ok(("leaderboard entry", fields, format!("{:?}", Entry::decode(value)?)))
        }
        RANK_NODE | EXPIRY_NODE => {
            fields.push(("node", number.to_string()));
            let kind = if kind == RANK_NODE { "rank node" } else { "expiry node" };
            let node = LeaderboardNode::decode(value).map_err(|error| Error::row("leaderboard tree", error))?;
            Ok((kind, fields, format!("{node:?}")))
        }
        _ => Err(malformed()),
    }
}
