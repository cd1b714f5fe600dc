//! Reads many counted B+ trees ([`super::tree`]) together.
//!
//! All trees are descended in step, with one batched lookup per level and snapshot. The number of round trips to
//! another node therefore depends on the depth of the trees, and not on how many there are.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Range,
    sync::Arc,
};

use super::{
    layout::Tree,
    node::{Node, corrupt, position_in, size_of_root},
    tree::{DEPTH_MAX, ROOT},
};
use crate::{Result, engine::Family, view::View};

/// Maximum keys per lookup. With the longest player ids and partitions, their rows still fit in one gRPC message.
const LOOKUP_KEYS_MAX: usize = 192;
/// The number of fetched rows above which they are discarded.
const FETCHED_ROWS_MAX: usize = 2_048;

/// Looks up rows of leaderboard indexes. Each key comes with the index of its view.
pub(super) fn get_rows(views: &[View], mut keys: Vec<(usize, Vec<u8>)>) -> Result<Vec<Option<Vec<u8>>>> {
    // The views of the shards on one node share a snapshot.
    let mut by_snapshot: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (index, (view, _)) in keys.iter().enumerate() {
        let snapshot = std::ptr::from_ref(views[*view].reader()).cast::<()>().addr();
        by_snapshot.entry(snapshot).or_default().push(index);
    }
    let mut rows = vec![None; keys.len()];
    for indexes in by_snapshot.values().flat_map(|indexes| indexes.chunks(LOOKUP_KEYS_MAX)) {
        let batch: Vec<Vec<u8>> = indexes.iter().map(|index| std::mem::take(&mut keys[*index].1)).collect();
        let found = views[keys[indexes[0]].0].reader().get_many(Family::Producers, &batch)?;
        indexes.iter().zip(found).for_each(|(index, row)| rows[*index] = row);
    }
    Ok(rows)
}

/// A node of a forest: the index of its tree, and its id.
type NodeId = (usize, u64);

/// A list of trees in a read snapshot.
pub(super) struct Forest {
    views: Arc<[View]>,
    /// Each tree with the index of its view.
    trees: Vec<(usize, Tree)>,
    /// The rows that were not in the row cache. The root of an empty tree has an empty one.
    fetched: HashMap<NodeId, Vec<u8>, foldhash::fast::RandomState>,
}

impl Forest {
    pub(super) fn new(views: Arc<[View]>, trees: Vec<(usize, Tree)>) -> Self {
        Self { views, trees, fetched: HashMap::default() }
    }

    /// Passes the row of each node to `visit` with the node's index in `wanted`, in arbitrary order.
    fn visit(&mut self, wanted: &[NodeId], mut visit: impl FnMut(usize, &[u8]) -> Result<()>) -> Result<()> {
        if self.fetched.len() > FETCHED_ROWS_MAX {
            self.fetched.clear();
        }
        let mut missing = Vec::new();
        let mut keys = Vec::new();
        for (index, id) in wanted.iter().enumerate() {
            if let Some(row) = self.fetched.get(id) {
                visit(index, row)?;
                continue;
            }
            let (view, tree) = &self.trees[id.0];
            let key = tree.node_key(id.1);
            let mut visited = Ok(());
            let mut visit_row = |row: Option<&[u8]>| visited = visit(index, row.unwrap_or_default());
            if !self.views[*view].reader().visit_cached(Family::Producers, &key, &mut visit_row) {
                missing.push(index);
                keys.push((*view, key.to_vec()));
            }
            visited?;
        }

        for (index, row) in missing.into_iter().zip(get_rows(&self.views, keys)?) {
            let row = row.unwrap_or_default();
            visit(index, &row)?;
            self.fetched.insert(wanted[index], row);
        }
        Ok(())
    }

    fn nodes(&mut self, wanted: &[NodeId]) -> Result<Vec<Node>> {
        let mut nodes = vec![Node::default(); wanted.len()];
        self.visit(wanted, |index, row| {
            nodes[index] = Node::decode(Some(row.to_vec()), wanted[index].1 == ROOT)?;
            Ok(())
        })?;
        Ok(nodes)
    }

    fn roots(&self) -> Vec<NodeId> {
        (0..self.trees.len()).map(|tree| (tree, ROOT)).collect()
    }

    /// Returns the number of keys in each tree.
    pub(super) fn sizes(&mut self) -> Result<Vec<u64>> {
        let mut sizes = vec![0; self.trees.len()];
        self.visit(&self.roots(), |tree, row| size_of_root(row).map(|size| sizes[tree] = size))?;
        Ok(sizes)
    }

    /// Returns the number of keys below `key` in each tree.
    pub(super) fn positions(&mut self, key: &[u8]) -> Result<Vec<u64>> {
        let (mut positions, mut level) = (vec![0; self.trees.len()], self.roots());
        for _ in 0..DEPTH_MAX {
            let mut children = Vec::with_capacity(level.len());
            self.visit(&level, |index, row| {
                let (tree, id) = level[index];
                let position = position_in(row, key, id == ROOT)?;
                positions[tree] += position.skipped;
                children.extend(position.child.map(|child| (tree, child)));
                Ok(())
            })?;
            level = children;
            if level.is_empty() {
                return Ok(positions);
            }
        }
        Err(corrupt("it is too deep"))
    }

    /// Returns the keys at a range of positions in each tree, in order.
    pub(super) fn slices(&mut self, ranges: &[Range<u64>]) -> Result<Vec<Vec<Vec<u8>>>> {
        let mut slices = vec![Vec::new(); ranges.len()];
        // Each node with the position of its first key.
        let mut level: Vec<(NodeId, u64)> =
            (0..ranges.len()).filter(|tree| !ranges[*tree].is_empty()).map(|tree| ((tree, ROOT), 0)).collect();
        for _ in 0..DEPTH_MAX {
            let nodes = self.nodes(&level.iter().map(|(id, _)| *id).collect::<Vec<_>>())?;
            for (((tree, _), mut first), node) in std::mem::take(&mut level).into_iter().zip(nodes) {
                let range = &ranges[tree];
                if node.is_leaf() {
                    let keys = (first..).zip(node.keys()).filter(|(position, _)| range.contains(position));
                    slices[tree].extend(keys.map(|(_, key)| key.to_vec()));
                    continue;
                }
                for slot in &node.slots {
                    if first < range.end && range.start < first + slot.count {
                        level.push(((tree, slot.child), first));
                    }
                    first += slot.count;
                }
            }
            if level.is_empty() {
                let is_complete =
                    slices.iter().zip(ranges).all(|(keys, range)| keys.len() as u64 == range.end - range.start);
                return if is_complete { Ok(slices) } else { Err(corrupt("its counts are wrong")) };
            }
        }
        Err(corrupt("it is too deep"))
    }
}
