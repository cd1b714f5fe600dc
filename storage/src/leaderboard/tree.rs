//! Changes to a counted B+ tree, which stores each node as an engine row. [`super::forest`] reads the trees.
//!
//! An inner node has the smallest key and the number of keys of each child, so one descent finds a key's position. It
//! never keeps a removed key as a separator, because keys contain player ids that erasure must remove.
//!
//! Nodes are not rebalanced: a node disappears when it is empty. All leaves have the same depth, which is logarithmic
//! in the number of insertions.

use std::collections::{BTreeMap, btree_map::Entry};

use super::{
    layout::Tree,
    node::{KEYS_MAX, Node, corrupt},
};
use crate::Result;

/// The id of every tree's root. An empty tree has no row.
pub(super) const ROOT: u64 = 0;
/// A depth that only a corrupt tree reaches.
pub(super) const DEPTH_MAX: usize = 32;

/// The nodes that one command has changed, by tree and id. A node without keys is deleted.
#[derive(Default)]
pub(crate) struct ChangedNodes(BTreeMap<Tree, BTreeMap<u64, Node>>);

/// Reads a row of the index.
pub(crate) type ReadRow<'a> = &'a dyn Fn(&[u8]) -> Result<Option<Vec<u8>>>;

impl ChangedNodes {
    /// Adds a key that `tree` does not contain.
    pub(crate) fn insert(&mut self, read: ReadRow<'_>, tree: &Tree, key: &[u8]) -> Result<()> {
        let mut edit = Edit { nodes: self.0.entry(tree.clone()).or_default(), read, tree };
        let (path, leaf) = edit.descend(key)?;
        let node = edit.node(leaf)?;
        let Err(at) = node.search(key) else { return Err(corrupt("a new key is already present")) };
        node.insert(at, key, 1, 0);
        edit.update_ancestors(path, leaf)?;
        edit.grow_root()
    }

    /// Removes a key that `tree` contains.
    pub(crate) fn remove(&mut self, read: ReadRow<'_>, tree: &Tree, key: &[u8]) -> Result<()> {
        let mut edit = Edit { nodes: self.0.entry(tree.clone()).or_default(), read, tree };
        let (path, leaf) = edit.descend(key)?;
        let node = edit.node(leaf)?;
        let at = node.search(key).map_err(|_| corrupt("a player's key is missing"))?;
        node.slots.remove(at);
        edit.update_ancestors(path, leaf)?;
        edit.shrink_root()
    }

    /// Returns the changed rows. `None` deletes a row.
    pub(crate) fn into_rows(self) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
        self.0.into_iter().flat_map(|(tree, nodes)| {
            let row = |node: Node| (!node.slots.is_empty()).then(|| node.encode());
            nodes.into_iter().map(move |(id, node)| (tree.node_key(id), row(node)))
        })
    }
}

/// The inner nodes from the root to a leaf, each with the index of the next node among its children.
type Path = Vec<(u64, usize)>;

/// One insertion or removal.
struct Edit<'a> {
    nodes: &'a mut BTreeMap<u64, Node>,
    read: ReadRow<'a>,
    tree: &'a Tree,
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
            self.node(parent)?.slots.remove(slot);
            for child in sibling.into_iter().chain([id]) {
                let node = self.node(child)?;
                let Some(first) = node.keys().next().map(<[u8]>::to_vec) else { continue };
                let count = node.size();
                self.node(parent)?.insert(slot, &first, count, child);
            }
            id = parent;
        }
        Ok(())
    }

    /// Moves the upper half of a full node to a new node, and returns that node's id.
    fn split(&mut self, id: u64) -> Result<Option<u64>> {
        let node = self.node(id)?;
        if node.slots.len() <= KEYS_MAX {
            return Ok(None);
        }
        let upper = node.split_off(node.slots.len() / 2);
        self.add(upper).map(Some)
    }

    /// Adds a level if the root is full.
    fn grow_root(&mut self) -> Result<()> {
        let root = self.node(ROOT)?;
        if root.slots.len() <= KEYS_MAX {
            return Ok(());
        }
        let full = root.split_off(0);
        let child = self.add(full)?;
        // Updating the ancestors splits the child and replaces this placeholder.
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
