//! A node of a counted B+ tree, and its row: the protobuf message `LeaderboardNode`.
//!
//! A rank reads about a hundred nodes, so it searches their rows in place. A score rewrites five, so a [`Node`] refers
//! to the keys in its row instead of allocating each one. The row is replicated state: [`Node::encode`] must produce the same bytes as prost.

use std::ops::Range;

use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};
use smallvec::SmallVec;

use crate::{Error, Result};

/// The tags of the message's fields, with their wire types.
const KEY: u8 = 1 << 3 | 2;
const COUNTS: u8 = 2 << 3 | 2;
const CHILDREN: u8 = 3 << 3 | 2;
const LAST_ID: u8 = 4 << 3;

/// The number of keys above which a node is split. Each change rewrites one node per level, so nodes are small.
const KEYS_MAX: usize = 32;
/// The same limit for a compact inner node, as long as its separators have at most [`SEPARATOR_BYTES_MAX`] together.
const COMPACT_KEYS_MAX: usize = 64;
const SEPARATOR_BYTES_MAX: usize = 1 << 10;

pub(super) fn corrupt(reason: &str) -> Error {
    Error::row("leaderboard tree", reason)
}

/// A key of a leaf, or a child of an inner node with its separator.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    /// The key's position in the node's bytes.
    key: Range<usize>,
    /// The number of keys in the child's subtree. 1 in a leaf.
    pub(super) count: u64,
    /// The child's id. 0 in a leaf, because the root is no child.
    pub(super) child: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    /// The row that the node was read from, followed by the keys inserted since.
    bytes: Vec<u8>,
    /// In key order.
    pub(super) slots: Vec<Slot>,
    /// Only in the root: the highest node id that the tree has used.
    pub(super) last_id: u64,
}

/// Consumes a varint. Nearly all have one byte.
#[inline]
fn take_number(rest: &mut &[u8]) -> Option<u64> {
    match rest.split_first()? {
        (byte @ ..0x80, others) => {
            *rest = others;
            Some((*byte).into())
        }
        _ => decode_varint(rest).ok(),
    }
}

/// Consumes a length, and the bytes that follow it.
#[inline]
fn take_delimited<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(take_number(rest)?).ok()?;
    rest.split_off(..length)
}

/// Consumes the field `tag`, which must have one number for each slot.
fn take_numbers(rest: &mut &[u8], tag: u8, slots: &mut [Slot], set: impl Fn(&mut Slot, u64)) -> Option<()> {
    *rest = rest.strip_prefix(&[tag])?;
    let mut packed = take_delimited(rest)?;
    for slot in slots {
        set(slot, take_number(&mut packed)?);
    }
    packed.is_empty().then_some(())
}

fn parse(row: Vec<u8>) -> Option<Node> {
    let mut slots = Vec::with_capacity(COMPACT_KEYS_MAX + 1);
    let mut rest = row.as_slice();
    while let Some(field) = rest.strip_prefix(&[KEY]) {
        rest = field;
        let length = take_delimited(&mut rest)?.len();
        let end = row.len() - rest.len();
        slots.push(Slot { key: end - length..end, count: 1, child: 0 });
    }
    if rest.first() == Some(&COUNTS) {
        take_numbers(&mut rest, COUNTS, &mut slots, |slot, count| slot.count = count)?;
        take_numbers(&mut rest, CHILDREN, &mut slots, |slot, child| slot.child = child)?;
    }
    let mut last_id = 0;
    if let Some(field) = rest.strip_prefix(&[LAST_ID]) {
        rest = field;
        last_id = decode_varint(&mut rest).ok()?;
    }
    rest.is_empty().then_some(Node { bytes: row, slots, last_id })
}

/// The position of a key within one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of smaller keys in a leaf. In an inner node, the number of keys in the children before `child`.
    pub(super) skipped: u64,
    /// The child in which the key belongs, unless the node is a leaf.
    pub(super) child: Option<u64>,
    /// Whether the node is a leaf with the key.
    pub(super) is_present: bool,
}

/// Finds the position of `key` in a node's row, without building the node.
pub(super) fn position_in(row: &[u8], key: &[u8], is_root: bool) -> Result<Position> {
    let find = || {
        // Comparisons cost more than parsing, so they use a binary search.
        let mut keys = SmallVec::<&[u8], COMPACT_KEYS_MAX>::new();
        let mut rest = row;
        while let Some(field) = rest.strip_prefix(&[KEY]) {
            rest = field;
            keys.push(take_delimited(&mut rest)?);
        }
        let found = keys.binary_search(&key);
        let Some(mut rest) = rest.strip_prefix(&[COUNTS]) else {
            let is_complete = (is_root || !keys.is_empty()) && matches!(rest.first(), None | Some(&LAST_ID));
            return is_complete.then(|| Position {
                skipped: found.unwrap_or_else(|smaller| smaller) as u64,
                child: None,
                is_present: found.is_ok(),
            });
        };

        let mut counts = take_delimited(&mut rest)?;
        let mut children = take_delimited(&mut rest.strip_prefix(&[CHILDREN])?)?;
        let mut skipped = 0;
        for _ in 0..found.unwrap_or_else(|smaller| smaller.saturating_sub(1)) {
            skipped = take_number(&mut counts)?.checked_add(skipped)?;
            take_number(&mut children)?;
        }
        Some(Position { skipped, child: Some(take_number(&mut children)?), is_present: false })
    };
    find().ok_or_else(|| corrupt(if row.is_empty() { "a node is missing" } else { "a node is malformed" }))
}

/// Returns the number of keys in the subtree of a root's row, without building the node.
pub(super) fn size_of_root(row: &[u8]) -> Result<u64> {
    let count = || {
        let mut rest = row;
        let mut keys = 0;
        while let Some(field) = rest.strip_prefix(&[KEY]) {
            rest = field;
            take_delimited(&mut rest)?;
            keys += 1;
        }
        let Some(mut rest) = rest.strip_prefix(&[COUNTS]) else {
            return matches!(rest.first(), None | Some(&LAST_ID)).then_some(keys);
        };
        let mut counts = take_delimited(&mut rest)?;
        (0..keys).try_fold(0, |sum, _| take_number(&mut counts)?.checked_add(sum))
    };
    count().ok_or_else(|| corrupt("a node is malformed"))
}

impl Node {
    /// Decodes a row. Only the root of an empty tree has none.
    pub(super) fn decode(row: Option<Vec<u8>>, is_root: bool) -> Result<Self> {
        let node = parse(row.unwrap_or_default()).ok_or_else(|| corrupt("a node is malformed"))?;
        if node.slots.is_empty() && !is_root { Err(corrupt("a node is missing")) } else { Ok(node) }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut row = Vec::with_capacity(self.bytes.len() + 4 * self.slots.len());
        for key in self.keys() {
            row.push(KEY);
            encode_varint(key.len() as u64, &mut row);
            row.extend_from_slice(key);
        }
        if !self.is_leaf() {
            self.push_numbers(&mut row, COUNTS, |slot| slot.count);
            self.push_numbers(&mut row, CHILDREN, |slot| slot.child);
        }
        if self.last_id != 0 {
            row.push(LAST_ID);
            encode_varint(self.last_id, &mut row);
        }
        row
    }

    fn push_numbers(&self, row: &mut Vec<u8>, tag: u8, number: impl Fn(&Slot) -> u64) {
        row.push(tag);
        encode_varint(self.slots.iter().map(|slot| encoded_len_varint(number(slot)) as u64).sum(), row);
        self.slots.iter().for_each(|slot| encode_varint(number(slot), row));
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.slots.first().is_none_or(|slot| slot.child == 0)
    }

    /// Returns whether the node must be split.
    pub(super) fn is_overfull(&self, is_compact: bool) -> bool {
        let may_be_wide =
            || is_compact && !self.is_leaf() && self.keys().map(<[u8]>::len).sum::<usize>() <= SEPARATOR_BYTES_MAX;
        self.slots.len() > KEYS_MAX && (self.slots.len() > COMPACT_KEYS_MAX || !may_be_wide())
    }

    /// Returns the number of keys in the node's subtree.
    pub(super) fn size(&self) -> u64 {
        self.slots.iter().map(|slot| slot.count).sum()
    }

    pub(super) fn key(&self, slot: &Slot) -> &[u8] {
        &self.bytes[slot.key.clone()]
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.slots.iter().map(|slot| self.key(slot))
    }

    /// Returns the index of `key`, or else the number of smaller keys.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.slots.binary_search_by(|slot| self.key(slot).cmp(key))
    }

    /// Returns the index of the child of an inner node in which `key` belongs.
    pub(super) fn slot_of(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|smaller| smaller.saturating_sub(1))
    }

    /// Inserts a slot at `index`. A leaf's key has the count 1 and the child 0.
    pub(super) fn insert(&mut self, index: usize, key: &[u8], count: u64, child: u64) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.slots.insert(index, Slot { key: start..self.bytes.len(), count, child });
    }

    /// Moves the slots from `index` on to a new node.
    pub(super) fn split_off(&mut self, index: usize) -> Self {
        let mut upper = Self::default();
        for (position, slot) in self.slots.split_off(index).iter().enumerate() {
            upper.insert(position, self.key(slot), slot.count, slot.child);
        }
        upper
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::record::LeaderboardNode;
    use proptest::{collection::vec, prelude::*};
    use prost::Message;

    use super::*;

    proptest! {
        #[test]
        fn a_node_has_the_bytes_of_its_message(
            slots in vec((vec(any::<u8>(), 0..200), prop_oneof![30 => 0..1_000u64, 1 => any::<u64>()], 1..u64::MAX), 1..40),
            is_leaf: bool,
            last_id in prop_oneof![Just(0), any::<u64>()],
        ) {
            let mut message = LeaderboardNode { last_id, ..Default::default() };
            for (key, count, child) in slots {
                message.keys.push(key);
                message.counts.extend((!is_leaf).then_some(count));
                message.children.extend((!is_leaf).then_some(child));
            }
            let row = message.encode_to_vec();
            let node = Node::decode(Some(row.clone()), false).unwrap();
            prop_assert!(node.keys().eq(&message.keys) && node.is_leaf() == is_leaf);
            prop_assert_eq!(&node.encode(), &row);

            if let Ok(size) = size_of_root(&row) {
                prop_assert_eq!(size, node.size());
                for key in message.keys.iter().map(Vec::as_slice).chain([&[][..], &[0x80]]) {
                    let slot = if is_leaf { node.search(key).unwrap_or_else(|at| at) } else { node.slot_of(key) };
                    let skipped = node.slots[..slot].iter().map(|slot| slot.count).sum();
                    let is_present = is_leaf && node.search(key).is_ok();
                    let child = (!is_leaf).then(|| node.slots[slot].child);
                    prop_assert_eq!(position_in(&row, key, false).unwrap(), Position { skipped, child, is_present });
                }
            } else {
                prop_assert!(message.counts.iter().try_fold(0, |sum, count| count.checked_add(sum)).is_none());
            }

            message.counts.push(1);
            prop_assert!(Node::decode(Some(message.encode_to_vec()), false).is_err());
        }
    }
}
