//! The byte layout of every engine key. Integers are big-endian, so that byte order equals numeric order.
//!
//! ```text
//! every key   keyspace u64 | ...
//! meta        ... | 0x01                                              -> ShardState
//!             ... | 0x02 chunk u64                                    -> Chunk (sealed; events in the chunks family)
//!             ... | 0x03 segment u64                                  -> Segment
//!             ... | 0x04 property name                                -> Property
//!             ... | 0x05 family text, qualifier text                  -> kinds u8 (written up to format 11)
//!             ... | 0x06 rollup u64                                   -> Rollup (definition)
//!             ... | 0x07 family text                                  -> FamilyDefinition
//!             ... | 0x08 player text                                  -> Erasure
//!             ... | 0x09                                              -> PropertyDeclarations
//!             ... | 0x0a shard u64                                    -> Child (split off from this shard)
//!             ... | 0x0b shard u64                                    -> Fellow (co-located in this shard's group)
//!             ... | 0x0c                                              -> Invariants
//!             ... | 0x0d                                              -> Deletions
//!             ... | 0x17 0x00 group u64                               -> state u8 (see `columns`)
//!             ... | 0x17 0x01 group u64, family text, qualifier text  -> column (see `columns`)
//!             ... | 0x17 0x02 group u64, family text, hash u64        -> the same, for a removed qualifier
//!             ... | 0x17 0x03 hash u128                               -> Property that is not listed
//!             ... | 0x14                                              -> TrackedFamilies
//! cells       ... | token u64, player text, 0x00                      -> row header (see `cell`)
//!             ... | token u64, player text, 0x01, family text, qualifier text
//!                                                                     -> current values
//!             ... | token u64, player text, 0x02, family text, qualifier text
//!                                                                     -> the same, in an overflow family
//! history     ... | token u64, player text, 0x01, family text, qualifier text, !version u64
//!                                                                     -> former value
//!             ... | token u64, player text, 0x03, leaderboard u64, period u64, qualifier text, !version u64
//!                                                                     -> former entry (see `leaderboard::history`)
//! chunks      ... | chunk u64, first seq u64                          -> run of events (see `chunk`)
//! producers   ... | tag u8, ...                                       -> see `RowKind`
//! rollups     ... | 0x01 rollup u64                                   -> RollupMark (the watermark)
//!             ... | 0x02 rollup u64, tier u8, token u64, bucket u64, groups
//!                                                                     -> cell (see `rollup::aggregate::cell`)
//!             ... | 0x03 rollup u64, tier u8, token u64, bucket u64, groups
//!                                                                     -> packed cells, keyed by the last one
//!                                                                        (see `rollup::aggregate::packed`)
//!             ... | 0x04 rollup u64, subject u8, optional day u64     -> header or day (see `rollup::summary`)
//!             ... | 0x04 0 u64                                        -> fence of the summaries
//!             ... | 0x05 rollup u64, tier u8, 0 u64, bucket u64, groups
//!                                                                     -> debit (see `rollup::maintain::debits`)
//! ```
//!
//! A `text` is escaped so that order is preserved and no text is a prefix of another: 0x00 becomes 0x00 0xff, and 0x00
//! 0x01 is the terminator. Versions are stored inverted, so the newest sorts first. Signed numbers have their sign bit
//! flipped.
//!
//! A rollup cell's token is its player's token if the rollup groups by player, and 0 otherwise. Each group value is
//! either 0x00 (null), or 0x01 followed by a bool u8, an integer u64 or a text. Instead of group values, 0xfe denotes
//! the overflow group and 0xff the bucket's total.

mod aliases;
mod changes;
mod columns;
mod jobs;
mod kind;
mod large_tables;
mod partitions;
mod transactions;

use std::{borrow::Cow, ops::Range};

use galoo_proto::{ChunkId, Hlc, Keyspace, RollupId, SegmentId, Seq, ShardId, Token};

pub use self::kind::{Erasure, Expiry, Export, Feature, RowKind, Rules, Size, Split, TokenAt};
pub(crate) use self::{
    aliases::*, changes::*, columns::*, jobs::*, kind::PARTITION_BITS, large_tables::*, partitions::*, transactions::*,
};
use crate::{Error, Result};

pub(crate) const STATE: u8 = 1;
pub(crate) const CHUNK: u8 = 2;
pub(crate) const SEGMENT: u8 = 3;
pub(crate) const PROPERTY: u8 = 4;
pub(crate) const QUALIFIER: u8 = 5;
pub(crate) const ROLLUP: u8 = 6;
pub(crate) const FAMILY: u8 = 7;
pub(crate) const ERASURE: u8 = 8;
pub(crate) const DECLARED: u8 = 9;
pub(crate) const CHILD: u8 = 10;
pub(crate) const COLOCATED: u8 = 11;
pub(crate) const INVARIANTS: u8 = 12;
pub(crate) const DELETIONS: u8 = 13;
pub(crate) const LEADERBOARDS: u8 = 0x10;

pub(crate) const ROW: u8 = 0;
pub(crate) const CELL: u8 = 1;
const OVERFLOW_CELL: u8 = 2;
pub(crate) const PAST_ENTRY: u8 = 3;

pub(crate) const WATERMARK: u8 = 1;
pub(crate) const ROLLUP_CELL: u8 = 2;
pub(crate) const PACKED: u8 = 3;
pub(crate) const SUMMARY: u8 = 4;
pub(crate) const DEBIT: u8 = 5;

fn key(keyspace: Keyspace, capacity: usize) -> Vec<u8> {
    let mut key = Vec::with_capacity(8 + capacity);
    key.extend_from_slice(&keyspace.0.to_be_bytes());
    key
}

/// The initial capacity for a tag and a typical key suffix, which avoids reallocation.
const TAGGED_BYTES: usize = 56;

fn tagged(keyspace: Keyspace, tag: impl Into<u8>) -> Vec<u8> {
    let mut key = key(keyspace, TAGGED_BYTES);
    key.push(tag.into());
    key
}

fn with_numbers(keyspace: Keyspace, kind: RowKind, numbers: &[u64]) -> Vec<u8> {
    let mut key = tagged(keyspace, kind);
    key.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
    key
}

/// The key that records the erasure of the player with a token and a [hash](crate::erasure::late::player_hash).
pub(crate) fn erased(keyspace: Keyspace, token: Token, player_hash: &[u8]) -> Vec<u8> {
    [with_numbers(keyspace, RowKind::Erased, &[token.0]).as_slice(), player_hash].concat()
}

/// The terminator of an escaped text.
const TEXT_END: [u8; 2] = [0, 1];

pub(crate) fn push_text(key: &mut Vec<u8>, text: &[u8]) {
    // Hardly any text has a zero, and a search without branches is vectorised.
    if text.iter().fold(false, |found, byte| found | (*byte == 0)) {
        for piece in text.split_inclusive(|byte| *byte == 0) {
            key.extend_from_slice(piece);
            key.extend(piece.ends_with(&[0]).then_some(0xff));
        }
    } else {
        key.extend_from_slice(text);
    }
    key.extend_from_slice(&TEXT_END);
}

/// Consumes an escaped text from the front of `bytes`.
pub(crate) fn take_text(bytes: &mut &[u8]) -> Option<String> {
    take_text_borrowed(bytes).map(Cow::into_owned)
}

/// Consumes an escaped text from the front of `bytes`. Borrows it unless it contains a zero byte.
pub(crate) fn take_text_borrowed<'a>(bytes: &mut &'a [u8]) -> Option<Cow<'a, str>> {
    let all = *bytes;
    let mut at = 0;
    let mut text = Vec::new();
    loop {
        let zero = at + all.get(at..)?.iter().position(|byte| *byte == 0)?;
        let piece = &all[at..zero];
        let then = all.get(zero + 1)?;
        at = zero + 2;
        match then {
            1 => {
                *bytes = &all[at..];
                if text.is_empty() {
                    return std::str::from_utf8(piece).ok().map(Cow::Borrowed);
                }
                text.extend_from_slice(piece);
                return String::from_utf8(text).ok().map(Cow::Owned);
            }
            0xff => {
                text.extend_from_slice(piece);
                text.push(0);
            }
            _ => return None,
        }
    }
}

pub(crate) fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    let (head, tail) = bytes.split_first_chunk::<8>()?;
    *bytes = tail;
    Some(u64::from_be_bytes(*head))
}

/// Returns the smallest key greater than every key that starts with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    vec![0xff; prefix.len() + 1]
}

/// Returns the range of all keys that start with `prefix`.
pub fn prefix_range(prefix: Vec<u8>) -> Range<Vec<u8>> {
    let end = prefix_end(&prefix);
    prefix..end
}

/// The range of all keys of a keyspace, in any column family.
pub fn keyspace_range(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(key(keyspace, 0))
}

/// Returns the keyspace of a key, or `None` if the key is shorter than the keyspace prefix.
pub fn keyspace_of(key: &[u8]) -> Option<Keyspace> {
    key.first_chunk().map(|number| Keyspace(u64::from_be_bytes(*number)))
}

/// Returns the key that has `rest` after its keyspace.
pub(crate) fn in_keyspace(keyspace: Keyspace, rest: &[u8]) -> Vec<u8> {
    [&keyspace.0.to_be_bytes(), rest].concat()
}

/// Translates a key from keyspace `from` to keyspace `to`. The exclusive end of `from` maps to the end of `to`.
pub fn moved(key: &[u8], from: Keyspace, to: Keyspace) -> Vec<u8> {
    match key.strip_prefix(from.0.to_be_bytes().as_slice()) {
        Some(rest) => [&to.0.to_be_bytes(), rest].concat(),
        None => keyspace_range(to).end,
    }
}

/// The key of the shard state.
pub fn state(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, STATE)
}

/// The key of a sealed chunk's record.
pub fn chunk(keyspace: Keyspace, chunk: ChunkId) -> Vec<u8> {
    let mut key = tagged(keyspace, CHUNK);
    key.extend_from_slice(&chunk.0.to_be_bytes());
    key
}

/// The range of all sealed chunks' records, ordered by id.
pub fn chunks(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, CHUNK))
}

/// The key of a segment's record.
pub fn segment(keyspace: Keyspace, segment: SegmentId) -> Vec<u8> {
    let mut key = tagged(keyspace, SEGMENT);
    key.extend_from_slice(&segment.0.to_be_bytes());
    key
}

/// The range of all segment records, ordered by id.
pub fn segments(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, SEGMENT))
}

/// The key of a property's catalog entry.
pub fn property(keyspace: Keyspace, name: &str) -> Vec<u8> {
    let mut key = tagged(keyspace, PROPERTY);
    key.extend_from_slice(name.as_bytes());
    key
}

/// The range of all properties' catalog entries, ordered by name.
pub fn properties(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, PROPERTY))
}

/// The key of the property declarations.
pub fn declared(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, DECLARED)
}

/// Returns the name in a key of [`property`].
pub fn property_name(key: &[u8]) -> Result<String> {
    let name = key.get(9..).map(<[u8]>::to_vec).and_then(|name| String::from_utf8(name).ok());
    name.ok_or_else(|| Error::row("property key", "not UTF-8"))
}

/// The key of a qualifier's catalog entry.
pub fn qualifier(keyspace: Keyspace, family: &str, qualifier: &str) -> Vec<u8> {
    let mut key = tagged(keyspace, QUALIFIER);
    push_text(&mut key, family.as_bytes());
    push_text(&mut key, qualifier.as_bytes());
    key
}

/// The range of all qualifiers' catalog entries, ordered by family and name.
pub fn qualifiers(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, QUALIFIER))
}

/// The key of a rollup's definition.
pub fn rollup(keyspace: Keyspace, rollup: RollupId) -> Vec<u8> {
    let mut key = tagged(keyspace, ROLLUP);
    key.extend_from_slice(&rollup.0.to_be_bytes());
    key
}

/// The range of all rollup definitions, ordered by id.
pub fn rollups(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, ROLLUP))
}

/// The key of a cell family's definition.
pub fn family(keyspace: Keyspace, family: &str) -> Vec<u8> {
    let mut key = tagged(keyspace, FAMILY);
    push_text(&mut key, family.as_bytes());
    key
}

/// The range of all cell family definitions, ordered by name.
pub fn families(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, FAMILY))
}

/// The key of a player's erasure entry.
pub fn erasure(keyspace: Keyspace, player: &str) -> Vec<u8> {
    let mut key = tagged(keyspace, ERASURE);
    push_text(&mut key, player.as_bytes());
    key
}

/// The range of all erasure entries.
pub fn erasures(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, ERASURE))
}

/// The key of the pending deletions of events.
pub fn deletions(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, DELETIONS)
}

/// The key of the record of a child shard that was split off from this shard.
pub fn child(keyspace: Keyspace, shard: ShardId) -> Vec<u8> {
    let mut key = tagged(keyspace, CHILD);
    key.extend_from_slice(&shard.0.to_be_bytes());
    key
}

/// The range of all child shard records.
pub fn children(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, CHILD))
}

/// The key of the record of a shard that is co-located in this shard's Raft group.
pub fn colocated_shard(keyspace: Keyspace, shard: ShardId) -> Vec<u8> {
    let mut key = tagged(keyspace, COLOCATED);
    key.extend_from_slice(&shard.0.to_be_bytes());
    key
}

/// The range of all co-located shard records.
pub fn colocated_shards(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, COLOCATED))
}

/// Returns the shard in a key of [`child`] or [`colocated_shard`].
pub fn named_shard(key: &[u8]) -> Result<ShardId> {
    let shard = key.get(9..).and_then(|shard| shard.try_into().ok());
    shard.map(|shard| ShardId(u64::from_be_bytes(shard))).ok_or_else(|| Error::row("key of a shard", "malformed"))
}

/// The key of a rollup's watermark.
pub fn rollup_watermark(keyspace: Keyspace, rollup: RollupId) -> Vec<u8> {
    let mut key = tagged(keyspace, WATERMARK);
    key.extend_from_slice(&rollup.0.to_be_bytes());
    key
}

/// The ranges of all rows of a rollup, except its watermark.
pub(crate) fn rollup_contents(keyspace: Keyspace, rollup: RollupId) -> [Range<Vec<u8>>; 4] {
    [ROLLUP_CELL, PACKED, SUMMARY, DEBIT].map(|tag| of_rollup(keyspace, tag, rollup, &[]))
}

/// The range of a rollup's unpacked cells, which have one row each.
pub fn rollup_cells(keyspace: Keyspace, rollup: RollupId) -> Range<Vec<u8>> {
    of_rollup(keyspace, ROLLUP_CELL, rollup, &[])
}

/// The range of a rollup's packed cells.
pub fn rollup_packed(keyspace: Keyspace, rollup: RollupId) -> Range<Vec<u8>> {
    of_rollup(keyspace, PACKED, rollup, &[])
}

/// The range of a rollup's [summaries](crate::rollup::summary).
pub fn rollup_summaries(keyspace: Keyspace, rollup: RollupId) -> Range<Vec<u8>> {
    of_rollup(keyspace, SUMMARY, rollup, &[])
}

/// The key of the fence of a shard's summaries. No rollup has the id 0.
pub(crate) fn summary_fence(keyspace: Keyspace) -> Vec<u8> {
    rollup_summaries(keyspace, RollupId(0)).start
}

/// The range of a tier's unpacked cells. Each key is the range's start plus the cell key: token, bucket, groups.
pub fn rollup_tier(keyspace: Keyspace, rollup: RollupId, tier: u8) -> Range<Vec<u8>> {
    of_rollup(keyspace, ROLLUP_CELL, rollup, &[tier])
}

/// The range of a tier's packed cells. Each key is the range's start plus the cell key of the row's last cell.
pub fn rollup_packed_tier(keyspace: Keyspace, rollup: RollupId, tier: u8) -> Range<Vec<u8>> {
    of_rollup(keyspace, PACKED, rollup, &[tier])
}

/// The range of a tier's debits. Each key is the range's start plus a cell key.
pub fn rollup_debit_tier(keyspace: Keyspace, rollup: RollupId, tier: u8) -> Range<Vec<u8>> {
    of_rollup(keyspace, DEBIT, rollup, &[tier])
}

fn of_rollup(keyspace: Keyspace, tag: u8, rollup: RollupId, rest: &[u8]) -> Range<Vec<u8>> {
    let mut key = tagged(keyspace, tag);
    key.extend_from_slice(&rollup.0.to_be_bytes());
    key.extend_from_slice(rest);
    prefix_range(key)
}

/// The range of a tier's cells for players with `token`. The rollup must group by player.
pub fn rollup_cells_of(keyspace: Keyspace, rollup: RollupId, tier: u8, token: Token) -> Range<Vec<u8>> {
    let mut key = rollup_tier(keyspace, rollup, tier).start;
    key.extend_from_slice(&token.0.to_be_bytes());
    prefix_range(key)
}

/// The range of a tier's cells for players with `token` or a higher one. The rollup must group by player.
pub fn rollup_cells_from(keyspace: Keyspace, rollup: RollupId, tier: u8, token: Token) -> Range<Vec<u8>> {
    let tier = rollup_tier(keyspace, rollup, tier);
    [&*tier.start, &token.0.to_be_bytes()].concat()..tier.end
}

/// The length of the prefix that precedes the cell key in a rollup cell's engine key.
pub const ROLLUP_CELL_PREFIX_BYTES: usize = 18;

/// A selection of a player's cells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection<'a> {
    /// All cells of the row.
    Row,
    /// All cells of one family.
    Family(&'a str),
    /// One cell, by family and qualifier.
    Cell(&'a str, &'a str),
    /// The cells of a family whose qualifier starts with a prefix.
    Prefix(&'a str, &'a str),
    /// The cells of a family whose qualifier is in `[start, end)`. An empty `end` is unbounded.
    Range(&'a str, Range<&'a str>),
}

fn player_prefix(keyspace: Keyspace, player: &str, capacity: usize) -> Vec<u8> {
    let mut key = key(keyspace, 8 + player.len() + 2 + capacity);
    key.extend_from_slice(&Token::of(player).0.to_be_bytes());
    push_text(&mut key, player.as_bytes());
    key
}

/// The key of a player's row header.
pub fn row(keyspace: Keyspace, player: &str) -> Vec<u8> {
    let mut key = player_prefix(keyspace, player, 1);
    key.push(ROW);
    key
}

/// The range of a player's row: its header and its cells.
pub fn player(keyspace: Keyspace, player: &str) -> Range<Vec<u8>> {
    prefix_range(player_prefix(keyspace, player, 0))
}

/// The range of the rows of all players with `token`.
pub fn players(keyspace: Keyspace, token: Token) -> Range<Vec<u8>> {
    let mut key = key(keyspace, 8);
    key.extend_from_slice(&token.0.to_be_bytes());
    prefix_range(key)
}

/// The range of the rows of all players with `token` or a higher one.
pub fn players_from(keyspace: Keyspace, token: Token) -> Range<Vec<u8>> {
    players(keyspace, token).start..keyspace_range(keyspace).end
}

/// Returns the tag of a family's cells. Those of overflow families follow the row's other cells.
fn cell_tag(family: &str) -> u8 {
    if galoo_proto::overflow::is_family(family) { OVERFLOW_CELL } else { CELL }
}

/// The range of a player's cells in [overflow families](galoo_proto::overflow), which [`Selection::Row`] excludes.
pub fn overflow_cells(keyspace: Keyspace, player: &str) -> Range<Vec<u8>> {
    let mut key = player_prefix(keyspace, player, 1);
    key.push(OVERFLOW_CELL);
    prefix_range(key)
}

/// The range of a player's selected cells.
pub fn cells(keyspace: Keyspace, player: &str, selection: &Selection<'_>) -> Range<Vec<u8>> {
    let mut key = player_prefix(keyspace, player, 64);
    let family = match selection {
        Selection::Row => {
            key.push(CELL);
            return prefix_range(key);
        }
        Selection::Family(family)
        | Selection::Cell(family, _)
        | Selection::Prefix(family, _)
        | Selection::Range(family, _) => family,
    };
    key.push(cell_tag(family));
    push_text(&mut key, family.as_bytes());
    let qualified = |qualifier: &str| {
        let mut key = key.clone();
        push_text(&mut key, qualifier.as_bytes());
        key
    };
    match selection {
        Selection::Row | Selection::Family(_) => prefix_range(key),
        Selection::Cell(_, qualifier) => prefix_range(qualified(qualifier)),
        Selection::Prefix(_, prefix) => {
            let mut key = qualified(prefix);
            key.truncate(key.len() - TEXT_END.len());
            prefix_range(key)
        }
        Selection::Range(_, qualifiers) => {
            let end = if qualifiers.end.is_empty() { prefix_end(&key) } else { qualified(qualifiers.end) };
            qualified(qualifiers.start)..end
        }
    }
}

/// Returns the token in a key of the cells column family.
pub(crate) fn cell_token(key: &[u8]) -> Option<Token> {
    take_u64(&mut key.get(8..)?).map(Token)
}

/// Returns the part of a [cell's key](cell) that follows its player.
pub(crate) fn cell_name(family: &str, qualifier: &str) -> Vec<u8> {
    let mut name = vec![cell_tag(family)];
    push_text(&mut name, family.as_bytes());
    push_text(&mut name, qualifier.as_bytes());
    name
}

/// The key of a cell.
pub fn cell(keyspace: Keyspace, player: &str, family: &str, qualifier: &str) -> Vec<u8> {
    let mut key = player_prefix(keyspace, player, 1 + family.len() + qualifier.len() + 2 * TEXT_END.len());
    key.push(cell_tag(family));
    push_text(&mut key, family.as_bytes());
    push_text(&mut key, qualifier.as_bytes());
    key
}

/// The history key of a former value, given the cell's key and the value's version.
pub fn past(cell: &[u8], version: Hlc) -> Vec<u8> {
    let mut key = Vec::with_capacity(cell.len() + 8);
    key.extend_from_slice(cell);
    key.extend_from_slice(&(!version.0).to_be_bytes());
    key
}

/// The range of a cell's former values at or before `version`, newest first.
pub fn pasts(cell: &[u8], version: Hlc) -> Range<Vec<u8>> {
    past(cell, version)..prefix_end(cell)
}

/// The prefix of the history keys of a leaderboard entry. It stands for the cell's key in [`past`].
pub(crate) fn past_entries(keyspace: Keyspace, player: &str, board: u64, period: u64, qualifier: &str) -> Vec<u8> {
    let mut key = player_prefix(keyspace, player, 17 + qualifier.len() + TEXT_END.len());
    key.push(PAST_ENTRY);
    key.extend_from_slice(&board.to_be_bytes());
    key.extend_from_slice(&period.to_be_bytes());
    push_text(&mut key, qualifier.as_bytes());
    key
}

/// Returns whether a history key is that of a leaderboard entry, and not of a cell.
pub(crate) fn is_past_entry(key: &[u8]) -> bool {
    let mut rest = key.get(16..).unwrap_or_default();
    take_text_borrowed(&mut rest).is_some() && rest.first() == Some(&PAST_ENTRY)
}

/// Returns the version in a key of [`past`].
pub fn past_version(key: &[u8]) -> Result<Hlc> {
    let version = key.last_chunk::<8>().ok_or_else(|| Error::row("history key", "too short"))?;
    Ok(Hlc(!u64::from_be_bytes(*version)))
}

/// A decoded key of the cells column family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CellKey {
    /// The header of a player's row.
    Row {
        /// The player.
        player: String,
    },
    /// A cell.
    Cell {
        /// The player.
        player: String,
        /// The cell's family.
        family: String,
        /// The cell's name in the family.
        qualifier: String,
    },
}

/// Decodes a key of the cells column family.
pub fn parse_cell(key: &[u8]) -> Result<CellKey> {
    fn parse(key: &[u8]) -> Option<CellKey> {
        let mut rest = key.get(16..)?;
        let player = take_text(&mut rest)?;
        let (kind, mut rest) = rest.split_first()?;
        if *kind == ROW {
            return Some(CellKey::Row { player });
        }
        let family = take_text(&mut rest)?;
        let qualifier = take_text(&mut rest)?;
        Some(CellKey::Cell { player, family, qualifier })
    }
    parse(key).ok_or_else(|| Error::row("cell key", "malformed"))
}

/// The range of all runs of a chunk.
pub fn chunk_rows(keyspace: Keyspace, chunk: ChunkId) -> Range<Vec<u8>> {
    let mut key = key(keyspace, 8);
    key.extend_from_slice(&chunk.0.to_be_bytes());
    prefix_range(key)
}

/// The key of the run that starts at sequence number `first`.
pub fn run(keyspace: Keyspace, chunk: ChunkId, first: Seq) -> Vec<u8> {
    let mut key = key(keyspace, 16);
    key.extend_from_slice(&chunk.0.to_be_bytes());
    key.extend_from_slice(&first.0.to_be_bytes());
    key
}

/// The range of a chunk's runs that start at or after sequence number `first`.
pub fn runs(keyspace: Keyspace, chunk: ChunkId, first: Seq) -> Range<Vec<u8>> {
    run(keyspace, chunk, first)..chunk_rows(keyspace, chunk).end
}

/// Returns the first sequence number of a run, given its key.
pub fn run_seq(key: &[u8]) -> Option<Seq> {
    let seq = key.get(16..)?.try_into().ok()?;
    Some(Seq(u64::from_be_bytes(seq)))
}

/// The key of a producer's record.
pub fn producer(keyspace: Keyspace, producer: &str) -> Vec<u8> {
    let mut key = tagged(keyspace, RowKind::Producer);
    push_text(&mut key, producer.as_bytes());
    key
}

/// The key of the row that packs the records of producers that changed together.
pub fn packed_producers(keyspace: Keyspace) -> Vec<u8> {
    tagged(keyspace, RowKind::PackedProducers)
}

/// The range of a producer's outcomes with numbers in `[numbers.start, numbers.end)`.
pub fn outcomes(keyspace: Keyspace, producer: &str, numbers: Range<u64>) -> Range<Vec<u8>> {
    outcome(keyspace, producer, numbers.start)..outcome(keyspace, producer, numbers.end)
}

/// The key of the outcome of a producer's batch `number`.
pub fn outcome(keyspace: Keyspace, producer: &str, number: u64) -> Vec<u8> {
    numbered(keyspace, RowKind::Outcome, producer, number)
}

/// The range of a producer's outcome runs whose last number is in `[numbers.start, numbers.end)`.
pub fn outcome_runs(keyspace: Keyspace, producer: &str, numbers: Range<u64>) -> Range<Vec<u8>> {
    outcome_run(keyspace, producer, numbers.start)..outcome_run(keyspace, producer, numbers.end)
}

/// The key of the producer's outcome run that ends at `last_number`.
pub fn outcome_run(keyspace: Keyspace, producer: &str, last_number: u64) -> Vec<u8> {
    numbered(keyspace, RowKind::OutcomeRun, producer, last_number)
}

fn numbered(keyspace: Keyspace, kind: RowKind, producer: &str, number: u64) -> Vec<u8> {
    let mut key = tagged(keyspace, kind);
    push_text(&mut key, producer.as_bytes());
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// Returns the number at the end of a key, such as one of [`outcome`].
pub fn last_number(key: &[u8]) -> Result<u64> {
    let number = key.last_chunk::<8>().ok_or_else(|| Error::row("key", "too short"))?;
    Ok(u64::from_be_bytes(*number))
}

/// The range of all producers' individually stored outcomes.
pub fn all_outcomes(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, RowKind::Outcome))
}

/// The key of a producer's entry in the eviction order.
pub fn eviction(keyspace: Keyspace, used_index: u64, producer: &str) -> Vec<u8> {
    let mut key = tagged(keyspace, RowKind::Eviction);
    key.extend_from_slice(&used_index.to_be_bytes());
    push_text(&mut key, producer.as_bytes());
    key
}

/// Returns the producer id in a key of [`eviction`].
pub fn evicted_producer(key: &[u8]) -> Result<String> {
    let parse = |key: &[u8]| take_text(&mut key.get(evictions(Keyspace(0)).start.len() + 8..)?);
    parse(key).ok_or_else(|| Error::row("eviction", "malformed"))
}

/// The range of all eviction entries, least recently used first.
pub fn evictions(keyspace: Keyspace) -> Range<Vec<u8>> {
    prefix_range(tagged(keyspace, RowKind::Eviction))
}

/// The key of an event id's deduplication entry, given the id's hash.
pub fn event_id(keyspace: Keyspace, slice: u64, token: Token, hash: u128) -> Vec<u8> {
    let mut key = event_id_slice(keyspace, slice);
    key.extend_from_slice(&token.0.to_be_bytes());
    key.extend_from_slice(&hash.to_be_bytes());
    key
}

/// The range of the event ids in time slices `[slices.start, slices.end)`.
pub fn event_id_slices(keyspace: Keyspace, slices: Range<u64>) -> Range<Vec<u8>> {
    event_id_slice(keyspace, slices.start)..event_id_slice(keyspace, slices.end)
}

fn event_id_slice(keyspace: Keyspace, slice: u64) -> Vec<u8> {
    let mut key = tagged(keyspace, RowKind::EventId);
    key.extend_from_slice(&slice.to_be_bytes());
    key
}

/// The key that marks the event ids of the command at `stored` as free, in a time slice.
pub fn freed_ids(keyspace: Keyspace, slice: u64, stored: Hlc) -> Vec<u8> {
    let mut key = tagged(keyspace, RowKind::FreedIds);
    key.extend_from_slice(&slice.to_be_bytes());
    key.extend_from_slice(&stored.0.to_be_bytes());
    key
}

/// The key of a named source's append at the time `at`.
pub fn source_append(keyspace: Keyspace, producer: &str, at: Hlc) -> Vec<u8> {
    numbered(keyspace, RowKind::SourceAppend, producer, at.0)
}

/// The range of all appends of a named source.
pub fn source_appends(keyspace: Keyspace, producer: &str) -> Range<Vec<u8>> {
    source_append(keyspace, producer, Hlc(0))..source_append(keyspace, producer, Hlc(u64::MAX))
}

/// The key of a named source's registration.
pub fn source(keyspace: Keyspace, group: &str, producer: &str) -> Vec<u8> {
    let mut key = sources(keyspace, group).start;
    push_text(&mut key, producer.as_bytes());
    key
}

/// The range of one group's source registrations.
pub fn sources(keyspace: Keyspace, group: &str) -> Range<Vec<u8>> {
    let mut key = tagged(keyspace, RowKind::Source);
    push_text(&mut key, group.as_bytes());
    prefix_range(key)
}

/// Returns the producer id in a key of [`source`].
pub fn source_producer(key: &[u8]) -> Result<String> {
    let mut rest = key.get(9..).unwrap_or_default();
    let producer = take_text(&mut rest).and_then(|_group| take_text(&mut rest));
    producer.ok_or_else(|| Error::row("source key", "malformed"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const K: Keyspace = Keyspace(7);

    /// If a keyspace id ends in 0xff bytes, the end of its range is shorter than the keyspace prefix.
    #[test]
    fn moving_a_keyspace_range_preserves_its_end_bound() {
        for (from, to) in [(7, 8), (255, 7), (7, 0xffff)].map(|(from, to)| (Keyspace(from), Keyspace(to))) {
            let Range { start, end } = keyspace_range(from);
            assert_eq!(moved(&start, from, to)..moved(&end, from, to), keyspace_range(to));
            assert_eq!(moved(&row(from, "ann"), from, to), row(to, "ann"));
            assert_eq!(keyspace_of(&row(to, "ann")), Some(to));
        }
    }

    proptest! {
        #[test]
        fn text_encoding_preserves_order_and_round_trips(a in "[\0-\u{2}a]{0,6}", b in "[\0-\u{2}a]{0,6}") {
            let escaped = |text: &str| {
                let mut bytes = Vec::new();
                push_text(&mut bytes, text.as_bytes());
                bytes
            };
            prop_assert_eq!(a.cmp(&b), escaped(&a).cmp(&escaped(&b)));
            let mut bytes = escaped(&a);
            bytes.push(9);
            let mut rest = bytes.as_slice();
            prop_assert_eq!(take_text(&mut rest), Some(a));
            prop_assert_eq!(rest, &[9]);
        }

        #[test]
        fn cell_keys_round_trip_and_sort_newest_version_first(player in ".{1,9}", family in ".{1,9}", qualifier in ".{1,9}", a: u64, b: u64) {
            let key = cell(K, &player, &family, &qualifier);
            let parsed = parse_cell(&key).expect("parses");
            prop_assert_eq!(parsed, CellKey::Cell { player: player.clone(), family: family.clone(), qualifier: qualifier.clone() });
            let (a, b) = (Hlc(a), Hlc(b));
            prop_assert_eq!(a.cmp(&b), past(&key, b).cmp(&past(&key, a)));
            prop_assert_eq!(past_version(&past(&key, a)).expect("parses"), a);
            prop_assert_eq!(pasts(&key, a).contains(&past(&key, b)), b <= a);
        }

        #[test]
        fn selection_ranges_contain_exactly_their_cells(
            (family, other) in ("[\0\u{1}a]{1,2}", "[\0\u{1}a]{1,2}"), qualifier in "[\0-\u{2}a]{1,4}",
            part in "[\0-\u{2}a]{0,2}", end in "[\0-\u{2}a]{0,2}",
        ) {
            let key = cell(K, "p", &family, &qualifier);
            let holds = |selection| cells(K, "p", &selection).contains(&key);
            let same = family == other;
            prop_assert!(holds(Selection::Row) && !cells(K, "q", &Selection::Row).contains(&key));
            prop_assert_eq!(holds(Selection::Family(&other)), same);
            prop_assert_eq!(holds(Selection::Cell(&other, &part)), same && qualifier == part);
            prop_assert_eq!(holds(Selection::Prefix(&other, &part)), same && qualifier.starts_with(&part));
            let inside = part <= qualifier && (end.is_empty() || qualifier < end);
            prop_assert_eq!(holds(Selection::Range(&other, part.as_str()..&end)), same && inside);
        }
    }

    #[test]
    fn a_prefix_ends_before_the_next() {
        assert_eq!(prefix_end(&[1, 0xff]), vec![2]);
        assert!(prefix_end(&[0xff, 0xff]) > vec![0xff, 0xff, 0xff - 1]);
    }
}
