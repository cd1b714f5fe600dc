//! A node of a counted B+ tree, and its row: the protobuf message `LeaderboardNode`.
//!
//! A rank reads over a hundred nodes and a score rewrites seven, so a node refers to the keys in its row instead of
//! allocating each one. The row is replicated state: [`Node::encode`] must produce the same bytes as prost.

use std::ops::Range;

use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use crate::{Error, Result};

/// The tags of the message's fields, with their wire types.
const KEY: u8 = 1 << 3 | 2;
const COUNTS: u8 = 2 << 3 | 2;
const CHILDREN: u8 = 3 << 3 | 2;
const LAST_ID: u8 = 4 << 3;

/// The number of keys above which a node is split. Each change rewrites one node per level, so nodes are small.
pub(super) const KEYS_MAX: usize = 32;

pub(super) fn corrupt(reason: &str) -> Error {
    Error::row("leaderboard tree", reason)
}

/// A key of a leaf, or a child of an inner node with its smallest key.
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

/// Consumes a length, and the bytes that follow it.
fn take_delimited<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
    rest.split_off(..length)
}

/// Consumes the field `tag`, which must have one number for each slot.
fn take_numbers(rest: &mut &[u8], tag: u8, slots: &mut [Slot], set: impl Fn(&mut Slot, u64)) -> Option<()> {
    *rest = rest.strip_prefix(&[tag])?;
    let mut packed = take_delimited(rest)?;
    for slot in slots {
        set(slot, decode_varint(&mut packed).ok()?);
    }
    packed.is_empty().then_some(())
}

fn parse(row: Vec<u8>) -> Option<Node> {
    let mut slots = Vec::with_capacity(KEYS_MAX + 1);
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

    /// Returns the number of keys in the node's subtree.
    pub(super) fn size(&self) -> u64 {
        self.slots.iter().map(|slot| slot.count).sum()
    }

    fn key(&self, slot: &Slot) -> &[u8] {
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
            slots in vec((vec(any::<u8>(), 0..200), any::<u64>(), 1..u64::MAX), 1..40),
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
            prop_assert_eq!(node.encode(), row);

            message.counts.push(1);
            prop_assert!(Node::decode(Some(message.encode_to_vec()), false).is_err());
        }
    }
}
