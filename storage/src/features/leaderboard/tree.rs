//! Changes to a counted B+ tree, which stores each node as an engine row. [`super::forest`] reads the trees.
//!
//! An inner node has a *separator* and the number of keys of each child, so one descent finds a key's position. A
//! separator is above the keys of the earlier children, and not above those of its own.
//!
//! Keys contain player ids that erasure must remove, so a separator is one of these:
//! - The child's smallest key, which is replaced when that key is removed. Shard format 11 writes only these.
//! - A prefix that ends before the player id. A *compact* edit (format 12) prefers the shortest one, which makes inner
//!   nodes so small that they can have more children.
//!
//! Nodes are not rebalanced: a node disappears when it is empty. All leaves have the same depth, which is logarithmic
//! in the number of insertions.

use std::collections::{BTreeMap, btree_map::Entry};

use smallvec::SmallVec;

use super::{
    entry::FIXED_BYTES,
    layout::Tree,
    node::{Node, corrupt, position_in},
};
use crate::Result;

/// The id of every tree's root. An empty tree has no row.
pub(super) const ROOT: u64 = 0;
/// A depth that only a corrupt tree reaches.
pub(super) const DEPTH_MAX: usize = 32;

/// The nodes that one command has changed, by tree and id. A node without keys is deleted.
pub(crate) struct ChangedNodes {
    trees: BTreeMap<Tree, BTreeMap<u64, Node>>,
    is_compact: bool,
}

/// Reads a row of the index.
pub(crate) type ReadRow<'a> = &'a dyn Fn(&[u8]) -> Result<Option<Vec<u8>>>;

/// Returns whether the stored `tree` contains `key`.
pub(crate) fn contains(read: ReadRow<'_>, tree: &Tree, key: &[u8]) -> Result<bool> {
    let mut id = ROOT;
    for _ in 0..DEPTH_MAX {
        let position = position_in(&read(&tree.node_key(id))?.unwrap_or_default(), key, id == ROOT)?;
        let Some(child) = position.child else { return Ok(position.is_present) };
        id = child;
    }
    Err(corrupt("it is too deep"))
}

/// Returns the shortest prefix of `upper` that is above `lower`, unless it would include part of a player id.
fn short_separator<'a>(lower: &[u8], upper: &'a [u8]) -> Option<&'a [u8]> {
    let common_bytes = lower.iter().zip(upper).take_while(|(lower, upper)| lower == upper).count();
    upper.get(..=common_bytes).filter(|prefix| prefix.len() <= FIXED_BYTES)
}

impl ChangedNodes {
    /// Begins the changes of a command of the shard format `format`.
    pub(crate) fn new(format: u32) -> Self {
        Self { trees: BTreeMap::new(), is_compact: format >= 12 }
    }

    fn edit<'a>(&'a mut self, read: ReadRow<'a>, tree: &'a Tree) -> Edit<'a> {
        Edit { nodes: self.trees.entry(tree.clone()).or_default(), read, tree, is_compact: self.is_compact }
    }

    /// Adds a key that `tree` does not contain.
    pub(crate) fn insert(&mut self, read: ReadRow<'_>, tree: &Tree, key: &[u8]) -> Result<()> {
        let mut edit = self.edit(read, tree);
        let (path, leaf) = edit.descend(key)?;
        let node = edit.node(leaf)?;
        let Err(at) = node.search(key) else { return Err(corrupt("a new key is already present")) };
        node.insert(at, key, 1, 0);
        edit.update_ancestors(path, leaf)?;
        edit.grow_root()
    }

    /// Removes a key that `tree` contains.
    pub(crate) fn remove(&mut self, read: ReadRow<'_>, tree: &Tree, key: &[u8]) -> Result<()> {
        let mut edit = self.edit(read, tree);
        let (path, leaf) = edit.descend(key)?;
        let node = edit.node(leaf)?;
        let at = node.search(key).map_err(|_| corrupt("a player's key is missing"))?;
        node.slots.remove(at);
        edit.update_ancestors(path, leaf)?;
        edit.shrink_root()
    }

    /// Returns the changed rows. `None` deletes a row.
    pub(crate) fn into_rows(self) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
        self.trees.into_iter().flat_map(|(tree, nodes)| {
            let row = |node: Node| (!node.slots.is_empty()).then(|| node.encode());
            nodes.into_iter().map(move |(id, node)| (tree.node_key(id).to_vec(), row(node)))
        })
    }
}

/// The inner nodes from the root to a leaf, each with the index of the next node among its children.
type Path = Vec<(u64, usize)>;

/// A copy of a separator.
type Key = SmallVec<u8, 64>;

/// One insertion or removal.
struct Edit<'a> {
    nodes: &'a mut BTreeMap<u64, Node>,
    read: ReadRow<'a>,
    tree: &'a Tree,
    is_compact: bool,
}

impl Edit<'_> {
    fn node(&mut self, id: u64) -> Result<&mut Node> {
        Ok(match self.nodes.entry(id) {
            Entry::Occupied(stored) => stored.into_mut(),
            Entry::Vacant(vacant) => vacant.insert(Node::decode((self.read)(&self.tree.node_key(id))?, id == ROOT)?),
        })
    }

    /// Stores a new node and returns its id.
    fn add(&mut self, node: Node) -> Result<u64> {
        let root = self.node(ROOT)?;
        root.last_id += 1;
        let id = root.last_id;
        self.nodes.insert(id, node);
        Ok(id)
    }

    /// Returns the path to the leaf in which `key` belongs, and that leaf.
    fn descend(&mut self, key: &[u8]) -> Result<(Path, u64)> {
        let mut path = Path::new();
        let mut id = ROOT;
        while path.len() < DEPTH_MAX {
            let node = self.node(id)?;
            if node.is_leaf() {
                return Ok((path, id));
            }
            let slot = node.slot_of(key);
            path.push((id, slot));
            id = node.slots[slot].child;
        }
        Err(corrupt("it is too deep"))
    }

    /// Propagates a change of the node `id` up to the root. Splits full nodes and unlinks empty ones.
    fn update_ancestors(&mut self, mut path: Path, mut id: u64) -> Result<()> {
        while let Some((parent, slot)) = path.pop() {
            let sibling = self.split(id)?;
            let is_compact = self.is_compact;
            let inner = self.node(parent)?;
            let replaced = inner.slots.remove(slot);
            let short = Some(inner.key(&replaced)).filter(|key| is_compact && key.len() <= FIXED_BYTES).map(Key::from);

            if let Some((sibling, separator)) = sibling {
                let count = self.node(sibling)?.size();
                self.node(parent)?.insert(slot, &separator, count, sibling);
            }
            let node = self.node(id)?;
            let first = node.keys().next();
            if let Some(first) = first {
                // The first child also receives the keys below its separator.
                let separator = short.filter(|short| short.as_slice() <= first).unwrap_or_else(|| first.into());
                let count = node.size();
                self.node(parent)?.insert(slot, &separator, count, id);
            }
            id = parent;
        }
        Ok(())
    }

    /// Moves the upper half of a full node to a new node, and returns that node's id and separator.
    fn split(&mut self, id: u64) -> Result<Option<(u64, Key)>> {
        let is_compact = self.is_compact;
        let node = self.node(id)?;
        if !node.is_overfull(is_compact) {
            return Ok(None);
        }
        let middle = node.slots.len() / 2;
        let last_of_lower = node.key(&node.slots[middle - 1]);
        let first_of_upper = node.key(&node.slots[middle]);
        // The separators of an inner node do not tell its lower half's largest key.
        let short = short_separator(last_of_lower, first_of_upper).filter(|_| is_compact && node.is_leaf());
        let separator = Key::from(short.unwrap_or(first_of_upper));
        let upper = node.split_off(middle);
        Ok(Some((self.add(upper)?, separator)))
    }

    /// Adds a level if the root is full.
    fn grow_root(&mut self) -> Result<()> {
        let is_compact = self.is_compact;
        let root = self.node(ROOT)?;
        if !root.is_overfull(is_compact) {
            return Ok(());
        }
        let full = root.split_off(0);
        let child = self.add(full)?;
        // Updating the ancestors splits the child and corrects this slot.
        self.node(ROOT)?.insert(0, &[], 0, child);
        self.update_ancestors(vec![(ROOT, 0)], child)
    }

    /// Removes levels while the root has only one child.
    fn shrink_root(&mut self) -> Result<()> {
        loop {
            let root = self.node(ROOT)?;
            if root.is_leaf() || root.slots.len() > 1 {
                return Ok(());
            }
            let only = root.slots[0].child;
            let last_id = root.last_id;
            let mut child = std::mem::take(self.node(only)?);
            child.last_id = last_id;
            self.nodes.insert(ROOT, child);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use galoo_proto::Keyspace;
    use proptest::prelude::*;

    use super::*;
    use crate::leaderboard::layout::Index;

    /// A tree's rows, and the keys that it should have.
    struct Model {
        tree: Tree,
        rows: BTreeMap<Vec<u8>, Vec<u8>>,
        keys: BTreeSet<Vec<u8>>,
    }

    fn key(score: u32, player: u32) -> Vec<u8> {
        [&score.to_be_bytes()[..], &[0; FIXED_BYTES - 4], format!("player{player:07}").as_bytes()].concat()
    }

    impl Model {
        fn new() -> Self {
            Self { tree: Index::new(Keyspace(1), 0, 1, 0).ranks(), rows: BTreeMap::new(), keys: BTreeSet::new() }
        }

        /// Removes `removed` and inserts `inserted` in one command, and returns the size of the written rows.
        fn change(&mut self, format: u32, removed: Option<&[u8]>, inserted: Option<&[u8]>) -> usize {
            let read = |row: &[u8]| Ok(self.rows.get(row).cloned());
            let mut nodes = ChangedNodes::new(format);
            if let Some(key) = removed.filter(|key| self.keys.remove(*key)) {
                assert!(contains(&read, &self.tree, key).unwrap());
                nodes.remove(&read, &self.tree, key).unwrap();
            }
            if let Some(key) = inserted.filter(|key| self.keys.insert(key.to_vec())) {
                assert!(removed == inserted || !contains(&read, &self.tree, key).unwrap());
                nodes.insert(&read, &self.tree, key).unwrap();
            }
            let mut bytes = 0;
            for (key, row) in nodes.into_rows() {
                bytes += key.len() + row.as_ref().map_or(0, Vec::len);
                match row {
                    Some(row) => self.rows.insert(key, row),
                    None => self.rows.remove(&key),
                };
            }
            bytes
        }

        /// Checks a subtree's separators and counts, and returns its keys.
        fn check(&self, id: u64) -> Vec<Vec<u8>> {
            let node = Node::decode(self.rows.get(&self.tree.node_key(id)[..]).cloned(), id == ROOT).unwrap();
            assert!(node.keys().is_sorted());
            if node.is_leaf() {
                return node.keys().map(<[u8]>::to_vec).collect();
            }
            let mut all: Vec<Vec<u8>> = Vec::new();
            for slot in &node.slots {
                let (separator, keys) = (node.key(slot), self.check(slot.child));
                assert!(all.last().is_none_or(|before| before.as_slice() < separator) && separator <= &keys[0][..]);
                assert!(separator.len() <= FIXED_BYTES || separator == keys[0], "it names a removed player");
                assert_eq!(slot.count, keys.len() as u64);
                all.extend(keys);
            }
            all
        }
    }

    proptest! {
            #![proptest_config(ProptestConfig::with_cases(12))]
            #[test]
            fn separators_stay_valid_when_formats_alternate(
                scores in prop::sample::select(&[3, 300, 1 << 30][..]),
                runs in prop::collection::vec((11..=12u32, any::<u32>(), 1..2_000u32, 0..4u8), 4..10),
            ) {
                let mut model = Model::new();
                for (format, start, count, kind) in runs {
                    if kind == 0 {
                        // Adjacent keys, so that whole nodes disappear.
                        let skipped = start as usize % (model.keys.len() / 2 + 1) * (start as usize % 2);
                        let removed: Vec<_> = model.keys.iter().skip(skipped).take(count as usize).cloned().collect();
                        for key in removed {
     model.change(format, Some(&key), None);
    }
                    } else {
                        for number in (0..count).map(|number| start.wrapping_add(number).wrapping_mul(0x9e37_79b9)) {
                            model.change(format, None, Some(&key(number % scores, number % 100_003)));
                        }
                    }
                    prop_assert!(model.check(ROOT).iter().eq(&model.keys));
                }
            }
        }

    #[test]
    fn a_compact_tree_halves_the_bytes_of_a_score_write() {
        // The share of one partition in a leaderboard of a million players.
        const PLAYERS: u32 = 31_250;
        let bytes_per_write = |format| {
            let mut model = Model::new();
            let entry = |player: u32, round: u32| key((player + round * PLAYERS).wrapping_mul(0x9e37_79b9), player);
            for player in 0..PLAYERS {
                model.change(format, None, Some(&entry(player, 0)));
            }
            if format == 11 {
                // A node of release 0.2.0 must write the same rows.
                let mut nodes = model.rows.values().map(|row| Node::decode(Some(row.clone()), false).unwrap());
                assert!(nodes.all(|node| node.slots.len() <= 32 && node.keys().all(|key| model.keys.contains(key))));
            }
            let write = |player| model.change(format, Some(&entry(player, 0)), Some(&entry(player, 1)));
            (0..100).map(write).sum::<usize>() / 100
        };
        let (plain, compact) = (bytes_per_write(11), bytes_per_write(12));
        assert!(compact < plain * 6 / 10, "{compact} and {plain} bytes");
    }
}
