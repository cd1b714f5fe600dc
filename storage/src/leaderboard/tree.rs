//! Changes to a counted B+ tree, which stores each node as an engine row. [`super::forest`] reads the trees.
//!
//! An inner node has the smallest key and the number of keys of each child, so one descent finds a key's position. It
//! never keeps a removed key as a separator, because keys contain player ids that erasure must remove.
//!
//! Nodes are not rebalanced: a node disappears when it is empty. All leaves have the same depth, which is logarithmic
//! in the number of insertions.

use std::collections::{BTreeMap, btree_map::Entry};

pub(super) use galoo_proto::record::LeaderboardNode as Node;
use prost::Message;

use super::layout::Tree;
use crate::{Error, Result};

/// The id of every tree's root. An empty tree has no row.
pub(super) const ROOT: u64 = 0;
/// The number of keys above which a node is split. Each change rewrites one node per level, so nodes are small.
const KEYS_MAX: usize = 32;
/// A depth that only a corrupt tree reaches.
pub(super) const DEPTH_MAX: usize = 32;

pub(super) fn corrupt(reason: &str) -> Error {
    Error::row("leaderboard tree", reason)
}

/// Decodes the row of the node `id`.
pub(super) fn decode(id: u64, row: Option<&[u8]>) -> Result<Node> {
    let node = Node::decode(row.unwrap_or_default()).map_err(|error| Error::row("leaderboard tree", error))?;
    if node.keys.is_empty() && id != ROOT {
        return Err(corrupt("a node is missing"));
    }
    if node.counts.len() != node.children.len() || !(is_leaf(&node) || node.children.len() == node.keys.len()) {
        return Err(corrupt("a node has different numbers of keys, counts and children"));
    }
    Ok(node)
}

pub(super) fn is_leaf(node: &Node) -> bool {
    node.children.is_empty()
}

/// Returns the number of keys in a node's subtree.
pub(super) fn size(node: &Node) -> u64 {
    if is_leaf(node) { node.keys.len() as u64 } else { node.counts.iter().sum() }
}

/// Returns the index of the child of an inner node in which `key` belongs.
pub(super) fn slot_of(node: &Node, key: &[u8]) -> usize {
    node.keys.partition_point(|first| first.as_slice() <= key).saturating_sub(1)
}

/// The nodes that one command has changed, by row key. A node without keys is deleted.
#[derive(Default)]
pub(crate) struct ChangedNodes(BTreeMap<Vec<u8>, Node>);

/// Reads a row of the index.
pub(crate) type ReadRow<'a> = &'a dyn Fn(&[u8]) -> Result<Option<Vec<u8>>>;

impl ChangedNodes {
    /// Adds a key that `tree` does not contain.
    pub(crate) fn insert(&mut self, read: ReadRow<'_>, tree: &Tree, key: Vec<u8>) -> Result<()> {
        let mut edit = Edit { nodes: &mut self.0, read, tree };
        let (path, leaf) = edit.descend(&key)?;
        let keys = &mut edit.node(leaf)?.keys;
        let Err(at) = keys.binary_search(&key) else { return Err(corrupt("a new key is already present")) };
        keys.insert(at, key);
        edit.update_ancestors(path, leaf)?;
        edit.grow_root()
    }

    /// Removes a key that `tree` contains.
    pub(crate) fn remove(&mut self, read: ReadRow<'_>, tree: &Tree, key: &[u8]) -> Result<()> {
        let mut edit = Edit { nodes: &mut self.0, read, tree };
        let (path, leaf) = edit.descend(key)?;
        let keys = &mut edit.node(leaf)?.keys;
        let at = keys.binary_search_by(|stored| stored.as_slice().cmp(key));
        keys.remove(at.map_err(|_| corrupt("a player's key is missing"))?);
        edit.update_ancestors(path, leaf)?;
        edit.shrink_root()
    }

    /// Returns the changed rows. `None` deletes a row.
    pub(crate) fn into_rows(self) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
        self.0.into_iter().map(|(key, node)| (key, (!node.keys.is_empty()).then(|| node.encode_to_vec())))
    }
}

/// The inner nodes from the root to a leaf, each with the index of the next node among its children.
type Path = Vec<(u64, usize)>;

/// One insertion or removal.
struct Edit<'a> {
    nodes: &'a mut BTreeMap<Vec<u8>, Node>,
    read: ReadRow<'a>,
    tree: &'a Tree,
}

impl Edit<'_> {
    fn node(&mut self, id: u64) -> Result<&mut Node> {
        Ok(match self.nodes.entry(self.tree.node_key(id)) {
            Entry::Occupied(stored) => stored.into_mut(),
            Entry::Vacant(vacant) => {
                let node = decode(id, (self.read)(vacant.key())?.as_deref())?;
                vacant.insert(node)
            }
        })
    }

    /// Stores a new node and returns its id.
    fn add(&mut self, node: Node) -> Result<u64> {
        let root = self.node(ROOT)?;
        root.last_id += 1;
        let id = root.last_id;
        self.nodes.insert(self.tree.node_key(id), node);
        Ok(id)
    }

    /// Returns the path to the leaf in which `key` belongs, and that leaf.
    fn descend(&mut self, key: &[u8]) -> Result<(Path, u64)> {
        let mut path = Path::new();
        let mut id = ROOT;
        while path.len() < DEPTH_MAX {
            let node = self.node(id)?;
            if is_leaf(node) {
                return Ok((path, id));
            }
            let slot = slot_of(node, key);
            path.push((id, slot));
            id = node.children[slot];
        }
        Err(corrupt("it is too deep"))
    }

    /// Propagates a change of the node `id` up to the root. Splits full nodes and unlinks empty ones.
    fn update_ancestors(&mut self, mut path: Path, mut id: u64) -> Result<()> {
        while let Some((parent, slot)) = path.pop() {
            let sibling = self.split(id)?;
            let node = self.node(parent)?;
            node.keys.remove(slot);
            node.counts.remove(slot);
            node.children.remove(slot);
            for child in sibling.into_iter().chain([id]) {
                let node = self.node(child)?;
                let Some(first) = node.keys.first().cloned() else { continue };
                let count = size(node);
                let node = self.node(parent)?;
                node.keys.insert(slot, first);
                node.counts.insert(slot, count);
                node.children.insert(slot, child);
            }
            id = parent;
        }
        Ok(())
    }

    /// Moves the upper half of a full node to a new node, and returns that node's id.
    fn split(&mut self, id: u64) -> Result<Option<u64>> {
        let node = self.node(id)?;
        if node.keys.len() <= KEYS_MAX {
            return Ok(None);
        }
        let half = node.keys.len() / 2;
        let mut upper = Node { keys: node.keys.split_off(half), ..Node::default() };
        if !is_leaf(node) {
            (upper.counts, upper.children) = (node.counts.split_off(half), node.children.split_off(half));
        }
        self.add(upper).map(Some)
    }

    /// Adds a level if the root is full.
    fn grow_root(&mut self) -> Result<()> {
        let root = self.node(ROOT)?;
        if root.keys.len() <= KEYS_MAX {
            return Ok(());
        }
        let full = std::mem::take(root);
        root.last_id = full.last_id;
        let child = self.add(Node { last_id: 0, ..full })?;
        let root = self.node(ROOT)?;
        // Updating the ancestors splits the child and fills in these placeholders.
        (root.keys, root.counts, root.children) = (vec![Vec::new()], vec![0], vec![child]);
        self.update_ancestors(vec![(ROOT, 0)], child)
    }

    /// Removes levels while the root has only one child.
    fn shrink_root(&mut self) -> Result<()> {
        while let &[only] = self.node(ROOT)?.children.as_slice() {
            let child = std::mem::take(self.node(only)?);
            let root = self.node(ROOT)?;
            *root = Node { last_id: root.last_id, ..child };
        }
        Ok(())
    }
}
